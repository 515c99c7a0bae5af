//! Snapshots that are being taken: complete when every primary has their layers (I18).
//!
//! Where writes are held, no server may resume them before the last server knows of the snapshot. Servers resume automatically after
//! [`mdm_api::timing::SNAPSHOT_HELD_MS`], so that I/O continues without any MDM (P5). So the leader that began the snapshot abandons it
//! long before that, and a new leader abandons it at once.

use std::collections::BTreeSet;

use mdm_api::epoch::{Nanos, Revision};
use mdm_api::model::Volume;

use crate::observed::Observed;
use crate::observed::groups::Fenced;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::limits::SNAPSHOT_HOLD_MS;
use crate::replicated::state::State;

/// Snapshots that are complete, and those for which writes have been held long enough.
pub fn propose(state: &State, observed: &Observed, now: Nanos) -> Vec<Command> {
    let under_way: BTreeSet<Revision> = state.volumes.transient().filter_map(|volume| volume.cut).collect();
    let mut fenced = Fenced::default();
    let decide = |taken: Revision| {
        let volumes: Vec<&Volume> = state.volumes.transient().filter(|volume| volume.cut == Some(taken)).collect();
        let is_held = volumes.iter().any(|volume| !volume.is_incomplete());
        let is_late = is_held && observed.snapshot_ms(taken, now).is_none_or(|ms| ms >= SNAPSHOT_HOLD_MS);
        if is_late {
            return Some(LeaderCommand::SnapshotsAbandoned { taken });
        }
        if volumes.iter().all(|volume| fenced.through(state, observed, volume) >= taken) {
            return Some(LeaderCommand::SnapshotsComplete { taken });
        }
        None
    };
    under_way.into_iter().filter_map(decide).map(Command::Leader).collect()
}
