//! Which actions apply to a volume. The managers decide by the same roles.

use mdm_api::footprint::Use;
use mdm_api::model::{AccessMode, Volume};

use crate::seen::Seen;

/// False if this verb of volumes or snapshots could only be refused, or would change nothing.
pub fn applies(seen: &Seen<'_>, volume: &Volume, verb: &str) -> bool {
    let view = seen.view;
    let allows = |usage| !volume.removing && view.allows(volume, usage, seen.now_s);
    let mut tree = view.volumes.iter().filter(|other| other.vtree == volume.vtree && !other.removing);
    match verb {
        "add" | "clone" => allows(Use::Snapshot),
        "restore" => {
            let origin = volume.origin.and_then(|origin| view.volume(origin.volume));
            let takes_it =
                |origin: &Volume| origin.vtree == volume.vtree && view.allows(origin, Use::Overwrite, seen.now_s);
            allows(Use::RestoreFrom) && origin.is_none_or(takes_it)
        }
        "flatten" => {
            let is_copy = volume.is_copy(|id| view.volume(id));
            let is_no_child = |other: &Volume| other.origin.is_none_or(|origin| origin.volume != volume.id);
            allows(Use::Flatten) && is_copy && tree.any(|other| other.id != volume.id && is_no_child(other))
        }
        "move" => {
            let mut members = tree.filter(|other| other.replica.is_some());
            let can_follow = members.all(|member| view.allows(member, Use::MoveAlong, seen.now_s));
            allows(Use::Move) && allows(Use::Switch) && can_follow
        }
        "set-provisioning" | "set-coding" if view.locality(volume).is_some() => false,
        "set-provisioning" => allows(if volume.is_thick { Use::MakeThin } else { Use::MakeThick }),
        "set-coding" => allows(Use::SetCoding),
        "set-access-limit" => allows(if volume.is_read_only() { Use::AllowWrites } else { Use::ForbidWrites }),
        "label" => allows(Use::Label) || volume.is_read_only() && allows(Use::Lock),
        "map" => allows(Use::Map(AccessMode::ReadOnly)),
        "set-access" => allows(Use::SetAccess(AccessMode::ReadOnly)),
        "backup" => allows(Use::Backup),
        "attach" => allows(Use::AttachPolicy),
        "resize" => allows(Use::Resize),
        "rename" => allows(Use::Rename),
        "set-project" => allows(Use::SetProject),
        "remove" => allows(Use::Remove),
        _ => true,
    }
}
