//! Fences (I17): when nothing of an older generation of a mapping can be ordered any more.
//!
//! A fence holds when each group of the volume's layout either has an active primary that has followed the map up to the fence, or has no
//! primary and the last one has certainly stopped. The next primary starts with all fences known.

use mdm_api::epoch::Revision;
use mdm_api::ids::{SdsId, VolumeId};

use crate::observed::Observed;
use crate::observed::groups::{Fenced, pg_through};
use crate::replicated::command::{Command, FenceDone, LeaderCommand};
use crate::replicated::limits::FENCES_MAX;
use crate::replicated::state::State;

/// Fences that hold, as many as fit in a command; the rest follows at the next tick.
pub fn propose(state: &State, observed: &Observed) -> Vec<Command> {
    let pending: Vec<_> = state.mappings().values().filter(|mapping| !mapping.fenced).collect();
    let mut fenced = Fenced::default();
    let mut done = Vec::new();
    for mapping in pending {
        let Some(volume) = state.volumes().get(&mapping.volume) else { continue };
        if mapping.fence_revision <= fenced.through(state, observed, volume) {
            done.push(FenceDone { volume: mapping.volume, sdc: mapping.sdc, fence_revision: mapping.fence_revision });
        }
        if done.len() == FENCES_MAX {
            break;
        }
    }
    if done.is_empty() { Vec::new() } else { vec![Command::Leader(LeaderCommand::FencesDone(done))] }
}

/// What a fence waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waiting {
    /// Groups in which it does not hold yet.
    pub pgs: u32,
    /// The servers that have to say so, or to be found dead.
    pub sds: Vec<SdsId>,
}

/// What fences of the volume up to this revision wait for: for people, when it takes long.
pub fn waiting_for(state: &State, observed: &Observed, volume: VolumeId, revision: Revision) -> Waiting {
    let mut waiting = Waiting::default();
    let Some(volume) = state.volumes().get(&volume) else { return waiting };
    let mut servers = std::collections::BTreeSet::new();
    for record in state.pgs.within(state.range_of(volume)) {
        if pg_through(state, observed, record) < revision {
            waiting.pgs += 1;
            let device = record.config.primary.or(record.leader.map(|leader| leader.device));
            servers.extend(device.and_then(|device| state.sds_of(device)).map(|sds| sds.id));
        }
    }
    waiting.sds = servers.into_iter().collect();
    waiting
}
