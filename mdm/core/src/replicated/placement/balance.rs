//! Moves that even out a table, and no more than that.

use mdm_api::ids::{DeviceId, PgId};

use super::{ONE, PoolTable, Slot, Taken, mix};

/// One replica that should lie elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub pg: PgId,
    /// The member to go.
    pub from: DeviceId,
    /// The device to come.
    pub to: DeviceId,
}

impl PoolTable {
    /// The next move that evens out the table, or none if it is even to within two replicas: it gives to the device that
    /// has the most too few, and takes from the one that has the most too many of those whose place it may take. So a replica
    /// is moved that did not have to be only where the constraint leaves no straight way. `groups` are those that may be
    /// touched, with their members; `may` says which devices may receive. Counts the move in.
    pub fn next_move<'a>(
        &mut self,
        groups: impl Iterator<Item = (PgId, &'a [DeviceId])> + Clone,
        may: impl Fn(DeviceId) -> bool,
    ) -> Option<Move> {
        let two = 2 * i64::try_from(ONE).unwrap_or(i64::MAX);
        // Most of the time a table is even: nobody looks through all groups then.
        let most = self.usable().map(|(.., deficit)| -deficit).max().unwrap_or_default();
        let receivers =
            self.usable().filter(|(device, _, deficit)| *deficit > 0 && most + deficit >= two && may(*device));
        let mut receivers: Vec<(DeviceId, Slot, i64)> = receivers.collect();
        receivers.sort_by_key(|(device, _, deficit)| (std::cmp::Reverse(*deficit), *device));
        for (to, slot, deficit) in receivers {
            let mut best: Option<(i64, u64, Move)> = None;
            for (pg, members) in groups.clone() {
                for from in members {
                    let surplus = -self.deficit(*from);
                    let key = (surplus, mix(u64::from(pg.index) ^ to.0));
                    // Hysteresis: a smaller gain is not worth the copying, and could go back and forth.
                    let is_better =
                        surplus + deficit >= two && best.as_ref().is_none_or(|(most, seed, _)| (*most, *seed) < key);
                    if is_better && self.slots.contains_key(from) && self.fits(members, *from, slot) {
                        best = Some((key.0, key.1, Move { pg, from: *from, to }));
                    }
                }
            }
            if let Some((_, _, found)) = best {
                self.unplace(found.from);
                self.place(found.to);
                return Some(found);
            }
        }
        None
    }

    /// True if that device may take the place of `from` among the members.
    fn fits(&self, members: &[DeviceId], from: DeviceId, to: Slot) -> bool {
        let others = || members.iter().filter(|member| **member != from).map(|member| self.slots.get(member));
        others().all(|slot| slot.is_some_and(|slot| slot.unit != to.unit))
            && (to.zone.is_none() || !Taken::from_iter(others().flatten().copied()).is_full(to.zone))
    }
}
