//! Tells which layers and stripes are old, from where the group's log stood at earlier times. That takes no memory for a layer.
//!
//! After an opening, everything counts as just changed.

use std::collections::VecDeque;

use mdm_api::epoch::Nanos;
use mdm_api::epoch::{Seq, Version};
use sds_api::stripe::BatchId;
use sds_replica::Replica;

use crate::cx::GroupCx;

/// Marks in the time after which data is cold.
pub(super) const MARKS: u64 = 4;

#[derive(Clone, Copy)]
struct Mark {
    at: Nanos,
    committed: Seq,
    /// Batches before this one were there by then.
    next_batch: BatchId,
}

#[derive(Default)]
pub(super) struct Ages {
    /// The newest mark that is old enough.
    old: Option<Mark>,
    young: VecDeque<Mark>,
    after_ms: u64,
}

impl Ages {
    pub(super) fn mark(&mut self, cx: &GroupCx<'_, '_>, replica: &Replica, next_batch: Option<BatchId>) {
        let coding = cx.server().map().storage_pool(cx.pg.pool).and_then(|pool| pool.extra.coding).unwrap_or_default();
        self.after_ms = coding.code_after_s.saturating_mul(1000);
        let now = cx.now();
        if self.young.back().is_none_or(|last| now.ms_since(last.at) >= self.after_ms / MARKS) {
            // A secondary knows only that the batches of earlier terms are there.
            let of_term = BatchId::new(0, replica.promised());
            self.young.push_back(Mark {
                at: now,
                committed: replica.committed(),
                next_batch: next_batch.unwrap_or(of_term),
            });
        }
        // The pool's time may have become longer.
        self.old
            .take_if(|mark| now.ms_since(mark.at) < self.after_ms)
            .into_iter()
            .for_each(|mark| self.young.push_front(mark));
        while let Some(mark) = self.young.pop_front_if(|mark| now.ms_since(mark.at) >= self.after_ms) {
            self.old = Some(mark);
        }
    }

    pub(super) fn after_ms(&self) -> u64 {
        self.after_ms
    }

    /// True if a layer of this version has not changed for the pool's time.
    pub(super) fn is_cold(&self, version: Version) -> bool {
        self.old.is_some_and(|mark| version.seq <= mark.committed)
    }

    /// True if the stripes of this batch are that old. A write does not reset this age.
    pub(super) fn is_old(&self, batch: BatchId) -> bool {
        self.old.is_some_and(|mark| !batch.is_from(mark.next_batch))
    }
}
