//! Decides for which devices the kernel resends late requests.
//!
//! A resend begins again on a new connection, so a queue that needs longer than the time-out would never end. Therefore the kernel
//! normally waits, and resends only what was sent on a socket that has been replaced. But while it waits, it logs every late request at
//! every time-out. So a device that stands still gets resends until it moves again.

use std::collections::{BTreeMap, BTreeSet};

use super::motion::Motion;

/// What the kernel does with a late request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Late {
    /// It waits for the answer.
    Awaited,
    /// It gives the socket up, and sends the request again.
    Resent,
}

/// Follows the counters of all devices.
#[derive(Debug)]
pub(super) struct Resends {
    counters: BTreeMap<u32, Motion>,
    /// The devices that may have [`Late::Resent`].
    resending: BTreeSet<u32>,
}

impl Resends {
    /// An earlier process may have left these devices in either state.
    pub(super) fn new(adopted: BTreeSet<u32>) -> Self {
        Self { counters: BTreeMap::new(), resending: adopted }
    }

    /// Takes the present counters. Returns the devices that stand still, and those that move again.
    pub(super) fn check(&mut self, counters: BTreeMap<u32, Motion>) -> BTreeMap<u32, Late> {
        let before = std::mem::replace(&mut self.counters, counters);
        self.resending.retain(|index| self.counters.contains_key(index));
        let mut orders = BTreeMap::new();
        for (index, now) in &self.counters {
            let Some(before) = before.get(index) else { continue };
            if now.stands_still_since(*before) {
                self.resending.insert(*index);
                orders.insert(*index, Late::Resent);
            } else if now.has_moved_since(*before) && self.resending.contains(index) {
                orders.insert(*index, Late::Awaited);
            }
        }
        orders
    }

    /// The kernel waits for this device again.
    pub(super) fn note_awaited(&mut self, index: u32) {
        self.resending.remove(&index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(resends: &mut Resends, answered: u64, in_flight: u64) -> Option<Late> {
        resends.check([(0, Motion { answered, in_flight })].into()).remove(&0)
    }

    #[test]
    fn requests_are_resent_only_while_their_device_stands_still() {
        let mut resends = Resends::new(BTreeSet::new());
        let orders = [(0, 128), (9, 128), (9, 128), (9, 128), (10, 128), (11, 128)]
            .map(|(answered, in_flight)| check(&mut resends, answered, in_flight));
        assert_eq!(
            orders,
            [None, None, Some(Late::Resent), Some(Late::Resent), Some(Late::Awaited), Some(Late::Awaited)]
        );
        resends.note_awaited(0);
        assert_eq!(check(&mut resends, 12, 0), None);
    }

    #[test]
    fn the_device_of_an_earlier_process_is_changed_when_it_is_used() {
        let mut resends = Resends::new([0].into());
        assert_eq!([5, 5, 6].map(|answered| check(&mut resends, answered, 0)), [None, None, Some(Late::Awaited)]);
    }
}
