//! Tracks the verdict that a store reported when it was opened, until it is resolved.
//!
//! The super block keeps one verdict for the whole device, so that it survives a restart. Rebuilding every copy on a suspect
//! device takes time, so each copy first saves the suspect flag in its own state, and the super block records that. After a
//! restart only the copies still to be rebuilt are suspect, and a rebuilt copy may lead again. For what a suspect copy may do
//! meanwhile, see docs/internals/architecture.md, "Damaged copies".

use mdm_api::ids::DeviceId;
use sds_replica::{Event as ReplicaEvent, Replica, Role};

use crate::devices::device::{Doubts, Open};
use crate::state::State;
use crate::work::WorkQueue;

/// Has the copies of a device save their doubt. Returns what is left to do about its verdict, if that has become less: nothing, once all
/// copies are in line with their peers.
pub(crate) fn advance(state: &State, device: DeviceId, work: &mut WorkQueue) -> Option<Doubts> {
    let is_waiting =
        |open: &&Open| open.doubts() != Doubts::Settled && open.recovered().is_empty() && !open.store().is_forgetting();
    // The metadata managers know of the verdict once they say that this process has the device.
    let open = state.devices.open(device).filter(is_waiting).filter(|_| state.is_usable(device))?;
    let groups = || state.groups.iter().filter(|(_, on, _)| *on == device);
    let is_settled = state.map().device(device).is_some_and(|record| !record.suspect);
    if is_settled && groups().all(|(.., group)| is_in_line(group.replica())) {
        return Some(Doubts::Settled);
    }
    if open.doubts() != Doubts::OfDevice {
        return None;
    }
    let unsaved = Vec::from_iter(groups().filter(|(.., group)| !group.replica().keeps_its_doubt()).map(|(pg, ..)| pg));
    let space = open.store().space();
    // All states take an 8th at most: the copies' way back into line, which frees the journal, keeps its room.
    if space.journal_free > space.journal_total / 4 {
        unsaved.iter().for_each(|pg| work.for_replica(*pg, device, ReplicaEvent::SaveDoubt));
    }
    unsaved.is_empty().then_some(Doubts::OfCopies)
}

fn is_in_line(replica: &Replica) -> bool {
    // Nobody rebuilds a retired copy, or one whose group the map lacks.
    if replica.is_kept() || replica.config().is_none() {
        return replica.keeps_its_doubt();
    }
    let status = replica.status();
    status.complete && !status.suspect && matches!(status.role, Role::Primary | Role::Secondary)
}
