//! Refuses to exclude a volume from erasure coding if the copies of its coded data would not fit.

use std::collections::BTreeMap;

use mdm_api::coding::CodingCommand;
use mdm_api::command::AdminCommand as Admin;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::model::Volume;
use mdm_api::text::size;

use super::refuse;
use crate::observed::room;
use crate::observed::survey::Survey;
use crate::observed::trash::lasting_bytes;
use crate::observed::volume_use::volume_use;
use crate::{Observed, State};

pub(super) fn check_room(state: &State, observed: &Observed, command: &Admin) -> Result<(), CommandError> {
    let Admin::Coding(CodingCommand::SetVolume { volume, stays_mirrored: true }) = command else { return Ok(()) };
    // The log refuses an unknown volume.
    let Some(volume) = state.find_volume(volume).ok().filter(|own| own.may_be_coded()) else { return Ok(()) };
    let Some(pool) = state.storage_pools().get(&volume.pool).filter(|pool| pool.scheme().is_some()) else {
        return Ok(());
    };
    let survey = Survey::of(state, observed);
    if !survey.has_heard_all(pool.id) {
        return refuse(
            ErrorCode::Busy,
            "Not all data servers have reported their free space yet".to_owned(),
            "try again in a moment",
        );
    }
    let (coded, saved) = (room::coded_bytes(&survey, pool), room::growth_if_mirrored(&survey, pool));
    let growth = u128::from(saved) * u128::from(to_mirror(state, observed, volume, coded)) / u128::from(coded.max(1));
    let growth = u64::try_from(growth).unwrap_or(saved);
    // Shards become copies, which may divide less evenly among the devices.
    let fits = room::fits_mix(state, &survey, pool, |_| true).min(room::fits(state, pool, |_| true));
    let free = fits.saturating_sub(lasting_bytes(state, observed, &survey, pool));
    if growth <= free {
        return Ok(());
    }
    let (name, pool, growth, free) = (&volume.name, &pool.name, size(growth), size(free));
    refuse(
        ErrorCode::WrongState,
        format!(
            "Volume '{name}' needs up to {growth} more without erasure coding, but storage pool '{pool}' has space for only {free}"
        ),
        "add devices first, or remove volumes or snapshots",
    )
}

/// How much of a pool's `coded` bytes would be mirrored again. Servers do not report which trees have them, so all of this one counts.
fn to_mirror(state: &State, observed: &Observed, volume: &Volume, coded: u64) -> u64 {
    let uses = volume_use(state, observed);
    let used = uses.iter().filter_map(|used| Some((state.volumes().get(&used.volume)?, used.tree_bytes)));
    let included = used.filter(|(other, _)| other.pool == volume.pool && other.may_be_coded());
    let mut trees = BTreeMap::from_iter(included.map(|(other, bytes)| (other.vtree, bytes)));
    let own = trees.remove(&volume.vtree).unwrap_or(0);
    // What the other trees cannot account for belongs to those that were excluded a moment ago, and needs space too.
    own.min(coded).max(coded.saturating_sub(trees.values().sum()))
}
