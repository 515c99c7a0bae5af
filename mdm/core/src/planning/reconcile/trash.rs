//! Deletes volumes in the trash: when their time is over, and earlier when space runs short.
//!
//! Anonymous volumes give way first, and then the oldest.

#[cfg(test)]
mod tests;

use mdm_api::control::DeviceReport;
use mdm_api::ids::VolumeId;
use mdm_api::model::{StoragePool, Volume};
use mdm_api::trash::{FULL_PERCENT, Trashed};

use super::local;
use crate::observed::Observed;
use crate::observed::room::{CopySpace, needs_target, room};
use crate::observed::survey::Survey;
use crate::observed::trash::use_of;
use crate::observed::volume_use::volume_use;
use crate::replicated::command::{Command, LeaderCommand, PurgeReason};
use crate::replicated::limits::{STATE_BYTES_FULL, TRASH_VOLUMES_MAX};
use crate::replicated::state::{State, of_pool};

/// Servers count the space of volumes with a delay, so one round deletes at most this part of the trash.
const ROUND_PART: usize = 8;
/// The time in which the reports of devices show what a round has freed.
const ROUND_S: u64 = 3;

type Entry<'a> = (&'a Volume, &'a Trashed);

/// The pace of the deletions.
#[derive(Clone, Debug, Default)]
pub struct Purger {
    /// When the trash last gave way.
    round_s: Option<u64>,
}

impl Purger {
    /// To be asked once a second. `state_bytes`: the size of the state when it was last saved.
    pub fn propose(&mut self, state: &State, observed: &Observed, state_bytes: usize, wall_s: u64) -> Vec<Command> {
        let is_over = |(volume, trashed): &Entry<'_>| {
            trashed.removed_s.saturating_add(state.pools[&volume.pool].trash_keep_s()) <= wall_s
        };
        let (expired, mut kept): (Vec<_>, Vec<_>) = state.volumes.trash().partition(is_over);
        kept.sort_by_key(|(volume, _)| !volume.is_anonymous());
        let mut commands = Vec::from_iter(purge(&expired, PurgeReason::Expired));
        let rests = self.round_s.is_some_and(|round_s| round_s.abs_diff(wall_s) < ROUND_S);
        if kept.is_empty() || rests {
            return commands;
        }
        let is_state_full = state_bytes as u64 >= STATE_BYTES_FULL as u64 / 100 * FULL_PERCENT;
        let surplus =
            if is_state_full { kept.len().div_ceil(ROUND_PART) } else { kept.len().saturating_sub(TRASH_VOLUMES_MAX) };
        let mut early = Vec::from_iter(purge(&kept[..surplus], PurgeReason::Metadata));
        let survey = Survey::of(state, observed);
        for pool in state.pools.values() {
            let mut own = Vec::from_iter(kept[surplus..].iter().copied().filter(|(volume, _)| volume.pool == pool.id));
            // The next round shows whether these have freed enough.
            if own.first().is_some_and(|(volume, _)| volume.is_anonymous()) {
                own.retain(|(volume, _)| volume.is_anonymous());
            }
            if !own.is_empty() {
                let count = count_in_the_way(state, observed, &survey, pool, &own);
                early.extend(purge(&own[..count], PurgeReason::Space));
            }
        }
        self.round_s = (!early.is_empty()).then_some(wall_s);
        commands.extend(early);
        commands
    }
}

fn purge(entries: &[Entry<'_>], reason: PurgeReason) -> Option<Command> {
    let volumes: Vec<(VolumeId, u64)> = entries.iter().map(|(volume, own)| (volume.id, own.removed_s)).collect();
    (!volumes.is_empty()).then_some(Command::Leader(LeaderCommand::PurgeTrash { volumes, reason }))
}

/// How many volumes must go now, from the start of this part of a pool's trash.
fn count_in_the_way(
    state: &State,
    observed: &Observed,
    survey: &Survey<'_>,
    pool: &StoragePool,
    trash: &[Entry<'_>],
) -> usize {
    let room = room(survey, pool);
    let mut missing = room.used_bytes().saturating_sub(room.capacity_bytes / 100 * FULL_PERCENT);
    let is_urgent = is_blocked(state, observed, survey, pool);
    if missing == 0 && !is_urgent {
        return 0;
    }
    let uses = volume_use(state, observed);
    let deleted = state.volumes.transient().filter(|volume| volume.removing && volume.pool == pool.id);
    missing = missing.saturating_sub(deleted.map(|volume| use_of(&uses, volume.id).own_bytes).sum());
    missing = missing.max(is_urgent.into());
    let mut count = 0;
    while missing > 0 && count < trash.len().div_ceil(ROUND_PART) {
        missing = missing.saturating_sub(use_of(&uses, trash[count].0.id).own_bytes);
        count += 1;
    }
    count
}

/// True if writes, reservations or new copies lack space, whatever the pool's sums say.
fn is_blocked(state: &State, observed: &Observed, survey: &Survey<'_>, pool: &StoragePool) -> bool {
    let is_short = |report: &DeviceReport| {
        let is_full = report.full || report.nearly_full || report.file_system_full || report.copies_wait;
        is_full || report.capacity.is_overcommitted || report.places_percent >= FULL_PERCENT
    };
    let mut short = survey.in_pool(pool.id).filter(|row| row.is_fit && row.report.is_some_and(is_short));
    if short.any(|row| !local::relieves(observed, survey, pool, row.id)) {
        return true;
    }
    let is_known = survey.has_heard_all(pool.id);
    let unsettled = state.unsettled_pgs();
    let space = CopySpace::of(observed, survey, pool);
    let mut lacking = of_pool(&unsettled, pool.id).iter().filter(|own| needs_target(state, observed, pool, own));
    is_known && lacking.any(|record| space.is_awaited_by(state, record))
}
