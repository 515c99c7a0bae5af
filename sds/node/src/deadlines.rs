//! When each replica wants a tick.
//!
//! A write makes an idle replica busy for a moment, and each of its steps postpones the deadline. So near deadlines are kept apart from
//! the others, and are not moved when they are postponed. A write then adds and removes one entry of a small set.

use std::collections::BTreeSet;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use sds_replica::limits::RECHECK_MS;

/// The deadline of one replica, and its entries in the two sets. An entry may be too early, but one of them is never too late.
#[derive(Clone, Copy)]
pub(crate) struct Timer {
    due: Nanos,
    /// [`Nanos::NEVER`] where it has no entry.
    entries: [Nanos; 2],
}

impl Timer {
    pub(crate) const UNSET: Self = Self { due: Nanos::NEVER, entries: [Nanos::NEVER; 2] };
}

const NEAR: usize = 0;
const FAR: usize = 1;

type Key = (PgId, DeviceId);

#[derive(Default)]
pub(crate) struct Deadlines([BTreeSet<(Nanos, Key)>; 2]);

impl Deadlines {
    /// The earliest entry.
    pub(crate) fn first(&self) -> Option<(Nanos, Key)> {
        self.0.iter().filter_map(BTreeSet::first).min().copied()
    }

    fn move_entry(&mut self, set: usize, key: Key, timer: &mut Timer, to: Nanos) {
        let from = std::mem::replace(&mut timer.entries[set], to);
        if from != to && from != Nanos::NEVER {
            self.0[set].remove(&(from, key));
        }
        if from != to && to != Nanos::NEVER {
            self.0[set].insert((to, key));
        }
    }

    /// [`Nanos::NEVER`] removes the replica's entries.
    pub(crate) fn set(&mut self, now: Nanos, key: Key, timer: &mut Timer, due: Nanos) {
        timer.due = due;
        if due <= now.plus_ms(RECHECK_MS) {
            self.move_entry(NEAR, key, timer, due.min(timer.entries[NEAR]));
        } else {
            self.move_entry(NEAR, key, timer, Nanos::NEVER);
            self.move_entry(FAR, key, timer, due);
        }
    }

    /// An entry of the replica has expired. True if the replica is due: it then has no deadline until it gets a new one.
    pub(crate) fn expire(&mut self, now: Nanos, key: Key, timer: &mut Timer) -> bool {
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
