//! Lets volumes with a maximum size grow before their file systems are full.
//!
//! Always true: a volume takes its next step only after its file system has followed the last one. A step promises no
//! space that the pool lacks now, because a full pool stops all its volumes, and a full volume only itself.

#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::collections::BTreeMap;

use mdm_api::command::VolumeUse;
use mdm_api::epoch::Nanos;
use mdm_api::file_system::Fill;
use mdm_api::ids::{StoragePoolId, VolumeId};
use mdm_api::limits::VOLUME_GRANULE_BYTES;
use mdm_api::model::Volume;
use mdm_api::text::size;

use crate::observed::Observed;
use crate::observed::room::room;
use crate::observed::survey::Survey;
use crate::observed::trash::{trash_bytes, use_of};
use crate::observed::volume_use::volume_use;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::state::State;

/// A small volume grows by this much, so that it does not need a step every second.
const STEP_BYTES_USUAL_MIN: u64 = 256 << 20;
/// A step that the quota or the pool would cut down to less than this is not taken.
const STEP_BYTES_MIN: u64 = 32 << 20;
/// Growth leaves this part of a pool free.
const POOL_RESERVE_PERCENT: u64 = 10;
/// The pause before a step that was not taken is tried again.
const RETRY_MS: u64 = 2000;
/// So many volumes grow in one pass. The others follow in the next ones.
const PASS_VOLUMES_MAX: usize = 16;

/// Why a volume cannot grow, and what helps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Obstacle {
    pub(crate) reason: String,
    pub(crate) remedy: String,
}

/// What pools and projects have left for growth. Each step that is planned takes its part.
pub(crate) struct Budget<'a> {
    state: &'a State,
    /// A pool is left out until all its devices have reported to this leader.
    pools: BTreeMap<StoragePoolId, u64>,
    /// Those with a quota of bytes.
    projects: BTreeMap<String, u64>,
    /// What each volume takes in its pool.
    uses: Vec<VolumeUse>,
}

impl<'a> Budget<'a> {
    pub(crate) fn of(state: &'a State, observed: &Observed, survey: &Survey<'_>) -> Self {
        let known = state.pools.values().filter(|pool| survey.has_heard_all(pool.id));
        let pools = known.map(|pool| {
            let room = room(survey, pool);
            let free_bytes = room.free_bytes + trash_bytes(state, observed, survey, pool);
            (pool.id, free_bytes.saturating_sub(room.capacity_bytes / 100 * POOL_RESERVE_PERCENT))
        });
        let limited = state.project_views().into_iter().filter(|project| project.quota.bytes > 0);
        let projects = limited.map(|own| (own.name, own.quota.bytes.saturating_sub(own.used.bytes)));
        Self { state, pools: pools.collect(), projects: projects.collect(), uses: volume_use(state, observed) }
    }

    /// The size that a volume gets next. `None` while the pool's free space is not known.
    pub(crate) fn next_size(&mut self, volume: &Volume, fill: &Fill, at_s: u64) -> Option<Result<u64, Obstacle>> {
        let to_max = volume.max_size_bytes()?.saturating_sub(volume.size_bytes);
        let usual = if fill.is_rushing() { volume.size_bytes } else { volume.size_bytes / 2 };
        let wanted = usual.max(STEP_BYTES_USUAL_MIN).min(to_max);
        let in_pool = self.pools.get_mut(&volume.pool)?;
        // A thin volume's free space has no place in the pool yet. Nor has the data that is still in its host's memory.
        let stored = use_of(&self.uses, volume.id);
        let unwritten = volume.size_bytes.saturating_sub(stored.own_bytes + stored.shared_bytes);
        let by_pool = in_pool.saturating_sub(if volume.is_thick { 0 } else { unwritten.max(fill.available_bytes) });
        let project = volume.project.as_deref().unwrap_or_default();
        let in_quota = self.projects.get_mut(project);
        let by_quota = in_quota.as_deref().copied().unwrap_or(u64::MAX);
        let step = wanted.min(by_pool).min(by_quota) / VOLUME_GRANULE_BYTES * VOLUME_GRANULE_BYTES;
        if step < STEP_BYTES_MIN.min(to_max) {
            return Some(Err(if by_quota <= by_pool {
                let reason = format!("The quota of project '{project}' has only {} left", size(by_quota));
                Obstacle { reason, remedy: format!("raise it with `scli project set {project} --max-size SIZE`") }
            } else {
                let pool = &self.state.pools[&volume.pool].name;
                let reason = format!("Storage pool '{pool}' would be more than {} % full", 100 - POOL_RESERVE_PERCENT);
                Obstacle { reason, remedy: "add devices, or remove volumes or snapshots".to_owned() }
            }));
        }
        *in_pool -= step;
        in_quota.into_iter().for_each(|left| *left -= step);
        let size_bytes = volume.size_bytes + step;
        let checked = self.state.check_growth(volume, size_bytes, at_s);
        Some(checked.map(|()| size_bytes).map_err(|error| Obstacle { reason: error.message, remedy: error.remedy }))
    }
}

/// The pace of the steps.
#[derive(Clone, Debug, Default)]
pub struct Grower {
    /// When a step from this size was last considered.
    tried_at: BTreeMap<(VolumeId, u64), Nanos>,
}

impl Grower {
    /// To be asked at every pass of the leader.
    pub fn propose(&mut self, state: &State, observed: &mut Observed, now: Nanos, wall_s: u64) -> Vec<Command> {
        observed.file_systems.sweep(state, now);
        let observed = &*observed;
        self.tried_at.retain(|_, at| now.ms_since(*at) < RETRY_MS);
        let due = observed.file_systems.due(state, now);
        let due = due.filter(|(volume, _)| !self.tried_at.contains_key(&(volume.id, volume.size_bytes)));
        let due = Vec::from_iter(due);
        let mut budget = LazyCell::new(|| Budget::of(state, observed, &Survey::of(state, observed)));
        let mut commands = Vec::new();
        for (volume, fill) in due {
            if commands.len() == PASS_VOLUMES_MAX {
                break;
            }
            self.tried_at.insert((volume.id, volume.size_bytes), now);
            if let Some(Ok(to_bytes)) = budget.next_size(volume, fill, wall_s) {
                let from_bytes = volume.size_bytes;
                commands.push(Command::Leader(LeaderCommand::GrowVolume { volume: volume.id, from_bytes, to_bytes }));
            }
        }
        commands
    }
}
