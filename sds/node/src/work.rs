//! What is to be done before a step ends: events for replicas, and what has come out of stores.

use std::collections::VecDeque;

use mdm_api::epoch::Seq;
use mdm_api::ids::{DeviceId, PgId};
use sds_api::answer::{Piece, StoreResult};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::store::Token;
use sds_replica::Event as ReplicaEvent;
use sds_store::action::Damage;
use sds_store::pack::PackTask;

/// What came out of a store.
pub(crate) enum Outcome {
    /// What a replica has asked to be journaled is durable.
    Durable { pg: PgId, token: Token },
    /// To be run beside the event loop.
    Pack(Box<PackTask>),
    /// For a replica.
    Replica { pg: PgId, token: Token, result: StoreResult },
    /// A replica has read these blocks, and some of them are in stripes.
    Coded { pg: PgId, token: Token, layer: LayerKey, blocks: BlockRange, pieces: Vec<Piece> },
    /// For the stripes of the device.
    Stripes { pg: PgId, ask: u64, result: StoreResult },
    /// The store wants the replica's state.
    WantState(PgId),
    /// A scrub found a bad block.
    BadBlock { pg: PgId, layer: LayerKey, block: u16 },
    /// The store has repaired a block by itself.
    Restored { pg: PgId, layer: LayerKey, block: u16 },
    /// A scrub found something else damaged.
    Damaged { damage: Damage },
    /// An entry that was read back while opening.
    Entry { pg: PgId, seq: Seq, result: StoreResult },
    /// The copies are in line with their peers, and the verdict of the opening is cleared.
    VerdictCleared,
    /// The device has failed, for good.
    Failed { reason: String },
}

/// Something to be done before the step ends.
pub(crate) enum Work {
    Replica { pg: PgId, device: DeviceId, event: sds_replica::Event },
    Store { device: DeviceId, outcome: Outcome },
}

#[derive(Default)]
pub(crate) struct WorkQueue {
    queue: VecDeque<Work>,
    /// Where a store puts its outcomes during one call.
    outcomes: Vec<Outcome>,
}

impl WorkQueue {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn pop(&mut self) -> Option<Work> {
        self.queue.pop_front()
    }

    pub(crate) fn push(&mut self, work: Work) {
        self.queue.push_back(work);
    }

    pub(crate) fn for_replica(&mut self, pg: PgId, device: DeviceId, event: ReplicaEvent) {
        self.push(Work::Replica { pg, device, event });
    }

    /// The same before everything else that waits.
    pub(crate) fn first_for_replica(&mut self, pg: PgId, device: DeviceId, event: ReplicaEvent) {
        self.queue.push_front(Work::Replica { pg, device, event });
    }

    /// Calls the store of a device, and queues what comes out of it.
    pub(crate) fn call_store<T>(&mut self, device: DeviceId, call: impl FnOnce(&mut Vec<Outcome>) -> T) -> T {
        let result = call(&mut self.outcomes);
        self.queue_outcomes(device);
        result
    }

    /// For a call of a store whose outcomes the caller then queues or carries out.
    #[inline(always)]
    pub(crate) fn outcomes(&mut self) -> &mut Vec<Outcome> {
        &mut self.outcomes
    }

    /// What came out of the store is work to be done.
    #[inline(always)]
    pub(crate) fn queue_outcomes(&mut self, device: DeviceId) {
        if !self.outcomes.is_empty() {
            self.queue.extend(self.outcomes.drain(..).map(|outcome| Work::Store { device, outcome }));
        }
    }
}
