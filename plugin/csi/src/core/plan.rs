//! What a request to create a volume asks for, and whether a volume matches it.

use mdm_api::command::{AdminCommand, NewSnapshot, SystemView};
use mdm_api::layout::LayoutKind;
use mdm_api::model::{CSI_NAME_LABEL, KEY_LABEL, Volume};
use plugin_volumes::core::labels::{CSI_STATE, FileSystem, MakeState, Owner, Spec};
use plugin_volumes::core::options::{Given, XFS_BYTES_MIN, default_of};
use plugin_volumes::core::placement;
use plugin_volumes::core::record::Purpose;
use plugin_volumes::volume_task::reference;
use sdc_client::cipher::HEADER_BYTES;
use tonic::Status;

use super::capability::{Access, needs_ext4};
use super::size::{Range, usable};
use super::status::{of_option, required};
use super::{names, parameters, show};
use crate::proto::{CreateVolumeRequest, Map};

/// The size that a clone was requested with. It is created with the size of its source, and then grown.
const SIZE_LABEL: &str = "csi.size";
/// The options by which a volume's first pool was chosen.
const PLACE_LABEL: &str = "csi.place";

/// For requests that say nothing.
#[derive(Clone, Copy, Debug)]
pub struct Defaults {
    pub size_bytes: u64,
    pub filesystem: FileSystem,
}

/// Where the content comes from, by id.
#[derive(Clone, Debug)]
enum Source {
    Snapshot(String),
    Volume(String),
}

/// A valid request.
#[derive(Clone, Debug)]
pub struct Plan {
    pub name: String,
    given: Given,
    range: Range,
    source: Option<Source>,
    /// The file system that the parameters or the capabilities name.
    filesystem: Option<FileSystem>,
    /// The mount flags; none if it is only used as a raw block device.
    mount_flags: Option<String>,
    /// `None`: that of the pool.
    layout: Option<LayoutKind>,
    claim: Option<(String, String)>,
}

impl Plan {
    /// Checks a request.
    pub fn of(request: &CreateVolumeRequest) -> Result<Self, Status> {
        names::check(&request.name)?;
        let accesses = Access::of_all(&request.volume_capabilities)?;
        let given = parameters::of_volume(&request.parameters, &request.mutable_parameters)?;
        let by_parameter =
            given.get("fstype").map(|name| if name == "xfs" { FileSystem::Xfs } else { FileSystem::Ext4 });
        let mut named = by_parameter.into_iter().chain(accesses.iter().filter_map(Access::filesystem));
        let filesystem = named.next();
        if named.any(|other| Some(other) != filesystem) {
            return Err(Status::invalid_argument("the request names both ext4 and xfs: choose one file system"));
        }
        let is_share = accesses.iter().any(Access::is_share);
        if is_share && filesystem == Some(FileSystem::Xfs) {
            return Err(needs_ext4());
        }
        let filesystem = filesystem.or(is_share.then_some(FileSystem::Ext4));
        let source = match request.volume_content_source.as_ref().map(|source| (&source.snapshot, &source.volume)) {
            None => None,
            Some((Some(snapshot), None)) => Some(Source::Snapshot(required("snapshot id", &snapshot.id)?.to_owned())),
            Some((None, Some(volume))) => Some(Source::Volume(required("source volume id", &volume.id)?.to_owned())),
            Some(_) => {
                return Err(Status::invalid_argument("the content source must be either a snapshot or a volume"));
            }
        };
        // A share has one owner at a time. Other volumes for many nodes have no home.
        let is_for_many = !is_share && accesses.iter().any(Access::is_for_many_nodes);
        let layout = given.layout().or(is_for_many.then_some(LayoutKind::Striped));
        let mount_flags = accesses.into_iter().find_map(|access| match access.purpose {
            Purpose::Block => None,
            Purpose::FileSystem { options, .. } => Some(options),
        });
        let (range, claim) =
            (Range::of(request.capacity_range.as_ref())?, parameters::claim(&request.parameters, "pvc"));
        Ok(Self { name: request.name.clone(), given, range, source, filesystem, mount_flags, layout, claim })
    }

    /// The command that creates the volume.
    pub fn command(&self, view: &SystemView, defaults: Defaults) -> Result<AdminCommand, Status> {
        let name = names::of_volume(&self.name);
        let source = match &self.source {
            None => return self.blank(view, name, defaults),
            Some(Source::Snapshot(id)) => show::find_snapshot(view, id)?,
            Some(Source::Volume(id)) => show::find_volume(view, id)?,
        };
        if let Some(has) = self.inherited_difference(view, source) {
            return Err(Status::invalid_argument(format!(
                "a clone inherits from its source, and '{}' {has}: use the storage class of the source",
                source.name
            )));
        }
        let size_bytes = self.range.choose(usable(source), usable(source))?;
        // The metadata manager adds the labels of the source as they are at that moment, among them the state of its file system.
        let mut labels = Map::from([(CSI_NAME_LABEL.to_owned(), self.name.clone())]);
        labels.insert(SIZE_LABEL.to_owned(), size_bytes.to_string());
        let not_inherited = parameters::MUTABLE.into_iter().filter_map(|name| Some((name, default_of(name)?)));
        let options = not_inherited.chain(self.given.kept());
        labels.extend(options.map(|(name, value)| (Owner::Csi.label(name), value.to_owned())));
        labels.extend(self.claim.clone());
        let snapshots = vec![NewSnapshot { volume: reference(source.id), name, labels }];
        Ok(AdminCommand::AddSnapshots { snapshots, is_clone: true, is_read_only: false })
    }

    fn blank(&self, view: &SystemView, name: String, defaults: Defaults) -> Result<AdminCommand, Status> {
        let pool = placement::choose(view, &self.given, &placement::Defaults::default()).map_err(of_option)?;
        if let Some(full) = view.storage_pools.iter().find(|view| view.pool.id == pool.id && view.free_for_data() == 0)
        {
            let name = &full.pool.name;
            return Err(Status::resource_exhausted(format!(
                "storage pool '{name}' has no free space: add disks, or remove volumes"
            )));
        }
        let filesystem = self.filesystem.unwrap_or(defaults.filesystem);
        let is_xfs = self.mount_flags.is_some() && filesystem == FileSystem::Xfs;
        let size_bytes = self.range.choose(defaults.size_bytes, if is_xfs { XFS_BYTES_MIN } else { 0 })?;
        let size_bytes = size_bytes + self.given.get("encryption-key").map_or(0, |_| HEADER_BYTES);
        let mut labels = Owner::Csi.labels_of_new(&self.name, &self.given, filesystem.name());
        if self.mount_flags.is_none() {
            labels.remove(CSI_STATE);
        }
        labels.extend(self.claim.clone());
        labels.extend(place_of(&self.given).map(|place| (PLACE_LABEL.to_owned(), place)));
        Ok(AdminCommand::AddVolume { name, storage_pool: Some(reference(pool.id)), size_bytes, labels }
            .thick_if(self.is_thick())
            .with_layout_in(pool, self.layout))
    }

    /// True if the volume must be thick. A clone becomes so after it was created.
    pub fn is_thick(&self) -> bool {
        self.given.is_thick() == Some(true)
    }

    /// How a volume with these labels would be formatted and mounted, unless it is a raw one.
    pub fn spec(&self, labels: &Map) -> Option<Spec> {
        let mut spec = Spec::for_owner(Owner::Csi, labels);
        spec.mount_options = format!("{},{}", spec.mount_options, self.mount_flags.as_ref()?);
        Some(spec)
    }

    /// How a volume differs from the request in what a clone cannot change.
    fn inherited_difference(&self, view: &SystemView, volume: &Volume) -> Option<String> {
        let has = [Owner::Csi, Owner::Docker].into_iter().find_map(|owner| volume.labels.get(&owner.label("fstype")));
        let is_formatted = MakeState::of_volume(volume) == MakeState::Made && self.mount_flags.is_some();
        let other = has.filter(|has| is_formatted && self.filesystem.is_some_and(|wanted| wanted.name() != *has));
        other.map(|has| format!("has the file system {has}")).or_else(|| place_or_key(view, volume, &self.given))
    }

    /// The usable size that an existing volume of this name must end with, if it is what the request asks for.
    pub fn accepts(&self, view: &SystemView, volume: &Volume) -> Result<u64, Status> {
        let requested =
            volume.labels.get(SIZE_LABEL).filter(|_| self.source.is_some()).and_then(|size| size.parse().ok());
        let size_bytes = usable(volume).max(requested.unwrap_or_default());
        let origin = volume.origin.filter(|origin| origin.is_clone).map(|origin| origin.volume);
        let source = self.source.as_ref().map(|(Source::Snapshot(id) | Source::Volume(id))| id.parse().ok());
        let difference = if !self.range.contains(size_bytes) {
            Some(format!("has {size_bytes} bytes"))
        } else if source != origin.map(Some) {
            Some("has another content source".to_owned())
        } else if source.is_none() && volume.is_thick != self.is_thick() {
            Some(format!("has thick={}", volume.is_thick))
        } else if source.is_none() && self.given.layout().is_some_and(|asked| asked != LayoutKind::of(volume)) {
            Some(format!("has layout={}", LayoutKind::of(volume).word()))
        } else {
            difference(view, volume, &self.given).or_else(|| self.inherited_difference(view, volume))
        };
        match difference {
            Some(has) => {
                Err(Status::already_exists(format!("volume {:?} exists and {has}: choose another name", self.name)))
            }
            None => Ok(size_bytes),
        }
    }
}

/// How a volume differs from these options, if it does.
pub fn difference(view: &SystemView, volume: &Volume, given: &Given) -> Option<String> {
    let option = Owner::Csi.difference(volume, given).map(|(option, has)| format!("has {option}={has}"));
    option.or_else(|| place_or_key(view, volume, given))
}

/// The options that choose a pool, as one text.
fn place_of(given: &Given) -> Option<String> {
    let options = ["protection-domain", "pool", "copies"].into_iter();
    let all: Vec<String> = options.filter_map(|name| Some(format!("{name}={}", given.get(name)?))).collect();
    (!all.is_empty()).then(|| all.join(" "))
}

fn place_or_key(view: &SystemView, volume: &Volume, given: &Given) -> Option<String> {
    let key = volume.labels.get(KEY_LABEL).map(String::as_str);
    if given.get("encryption-key").is_some_and(|wanted| Some(wanted) != key) {
        return Some(key.map_or("is not encrypted".to_owned(), |key| format!("is encrypted with the key '{key}'")));
    }
    // It was created with these options, and may have been moved since.
    if volume.labels.get(PLACE_LABEL) == place_of(given).as_ref() {
        return None;
    }
    let pool = &view.storage_pools.iter().find(|pool| pool.pool.id == volume.pool)?.pool;
    (!placement::matches(view, pool, given)).then(|| format!("is in pool '{}' with {} copies", pool.name, pool.copies))
}
