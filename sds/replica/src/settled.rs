//! What a read needs to know of a primary that has nothing under way. It fits in a few words; the replica itself spans kilobytes.

use mdm_api::epoch::{Epoch, Nanos, Term};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId};

use crate::leader::TransferState;
use crate::lease::Leases;
use crate::replica::Replica;
use crate::role::Role;

/// Other members that a summary can name. Groups with more copies have none.
const OTHERS_MAX: usize = 2;

/// The summary of a primary whose entries are all committed, and whose members are all in sync. It is valid until the replica changes.
#[derive(Clone, Copy, Debug)]
pub struct Settled {
    pub pg: PgId,
    pub device: DeviceId,
    pub epoch: Epoch,
    term: Term,
    others: [Option<(SdsId, ProcessIncarnation)>; OTHERS_MAX],
}

impl Settled {
    /// The same as [`Replica::is_current`] (I13).
    pub fn is_current(&self, now: Nanos, leases: &Leases) -> bool {
        self.others.iter().flatten().all(|(server, process)| leases.covers(now, *server, *process, self.pg, self.term))
    }

    /// The servers of the other members.
    pub fn servers(&self) -> impl Iterator<Item = SdsId> {
        self.others.iter().flatten().map(|(server, _)| *server)
    }
}

impl Replica {
    /// Its summary, if it is a settled primary.
    pub fn settled(&self) -> Option<Settled> {
        if self.role != Role::Primary || self.log.committed() != self.log.last().seq || self.lost_blocks() > 0 {
            return None;
        }
        let (leader, config) = (self.leader.as_ref()?, self.config.as_ref()?);
        if leader.transfer != TransferState::Idle || leader.adding.is_some() || !config.learners.is_empty() {
            return None;
        }
        let mut others = [None; OTHERS_MAX];
        for (place, device) in config.isr.iter().filter(|device| **device != self.me.device).enumerate() {
            *others.get_mut(place)? = Some((self.locations.get(device)?.server, leader.members.get(device)?.enrolled?));
        }
        Some(Settled { pg: self.me.pg, device: self.me.device, epoch: config.epoch, term: leader.term, others })
    }
}
