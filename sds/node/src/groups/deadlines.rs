//! When each replica wants a tick.
//!
//! A write makes an idle replica busy for a moment, and it then wants a tick [`RECHECK_MS`] later. Such deadlines come
//! in order, so they wait in a queue. The replica keeps its entry in the tree meanwhile: a write changes no tree.

use std::collections::{BTreeSet, VecDeque};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use sds_replica::limits::RECHECK_MS;

use crate::limits::TICKS_AT_ONCE;

/// The deadline of one replica, and its entries. An entry may be too early, but one of them is never too late.
#[derive(Clone, Copy)]
pub(super) struct Timer {
    due: Nanos,
    /// These two are [`Nanos::NEVER`] where it has no entry.
    in_tree: Nanos,
    in_queue: Nanos,
    position: u64,
}

impl Timer {
    pub(super) const UNSET: Self =
        Self { due: Nanos::NEVER, in_tree: Nanos::NEVER, in_queue: Nanos::NEVER, position: 0 };
}

/// Bounds the time that ticks take, however many replicas want them. Those that are left wait for the next period, the oldest first.
#[derive(Default)]
pub(super) struct TickBudget {
    period_end: Nanos,
    taken: usize,
}

impl TickBudget {
    /// From when on the next tick may be given.
    pub(super) fn opens_at(&self) -> Nanos {
        if self.taken < TICKS_AT_ONCE { Nanos(0) } else { self.period_end }
    }

    pub(super) fn take(&mut self, now: Nanos) {
        if now >= self.period_end {
            *self = Self { period_end: now.plus_ms(RECHECK_MS), taken: 0 };
        }
        self.taken += 1;
    }
}

type Key = (PgId, DeviceId);

#[derive(Default)]
pub(super) struct Deadlines {
    tree: BTreeSet<(Nanos, Key)>,
    /// Ascending. A cancelled entry has no key, and is never the first.
    queue: VecDeque<(Nanos, Option<Key>)>,
    first_position: u64,
}

impl Deadlines {
    /// The earliest entry.
    pub(super) fn first(&self) -> Option<(Nanos, Key)> {
        let queued = self.queue.front().and_then(|(at, key)| Some((*at, (*key)?)));
        queued.into_iter().chain(self.tree.first().copied()).min_by_key(|(at, _)| *at)
    }

    #[cold]
    fn move_in_tree(&mut self, key: Key, timer: &mut Timer, to: Nanos) {
        self.tree.remove(&(std::mem::replace(&mut timer.in_tree, to), key));
        if to != Nanos::NEVER {
            self.tree.insert((to, key));
        }
    }

    fn leave_queue(&mut self, timer: &mut Timer) {
        if std::mem::replace(&mut timer.in_queue, Nanos::NEVER) != Nanos::NEVER {
            self.queue[(timer.position - self.first_position) as usize].1 = None;
            while self.queue.pop_front_if(|(_, key)| key.is_none()).is_some() {
                self.first_position += 1;
            }
        }
    }

    /// [`Nanos::NEVER`] removes the replica's entries.
    pub(super) fn set(&mut self, now: Nanos, key: Key, timer: &mut Timer, due: Nanos) {
        timer.due = due;
        let is_near = due <= now.plus_ms(RECHECK_MS);
        if is_near && timer.in_queue.min(timer.in_tree) <= due {
            return;
        }
        self.leave_queue(timer);
        if is_near && self.queue.back().is_none_or(|(last, _)| *last <= due) {
            timer.in_queue = due;
            timer.position = self.first_position + self.queue.len() as u64;
            self.queue.push_back((due, Some(key)));
        } else if timer.in_tree != due {
            self.move_in_tree(key, timer, due);
        }
    }

    /// An entry of the replica has expired. True if the replica is due: it then has no deadline until it gets a new one.
    pub(super) fn expire(&mut self, now: Nanos, key: Key, timer: &mut Timer) -> bool {
        let due = timer.due;
        self.set(now, key, timer, Nanos::NEVER);
        if due > now {
            self.set(now, key, timer, due);
        }
        due <= now
    }
}

#[cfg(test)]
mod tests {
    use random::Random;

    use super::*;

    #[test]
    fn a_replica_is_due_exactly_when_its_last_deadline_has_come() {
        let (mut random, mut deadlines, mut now) = (Random(1), Deadlines::default(), Nanos(0));
        let key = |index: usize| (PgId { index: index as u32, ..PgId::default() }, DeviceId(1));
        let (mut timers, mut wanted) = ([Timer::UNSET; 4], [Nanos::NEVER; 4]);
        for _ in 0..20_000 {
            let index = random.below(4) as usize;
            wanted[index] =
                [now.plus_ms(RECHECK_MS), now.plus_ms(random.below(60)), Nanos::NEVER][random.below(3) as usize];
            deadlines.set(now, key(index), &mut timers[index], wanted[index]);
            now = now.plus_ms(random.below(8));
            while let Some((_, key)) = deadlines.first().filter(|(at, _)| *at <= now) {
                let index = key.0.index as usize;
                if deadlines.expire(now, key, &mut timers[index]) {
                    assert!(std::mem::replace(&mut wanted[index], Nanos::NEVER) <= now);
                }
            }
            assert!(wanted.iter().all(|at| *at > now));
        }
    }
}
