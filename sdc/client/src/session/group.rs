//! A placement group as a session knows it: the numbers of its requests there, and who leads.
//!
//! Always true (I16): numbers are dense from 1 and never given twice; every number below `oldest_unacked` was answered;
//! no number is [`REQUEST_WINDOW`] or more above it, so that the servers' table can hold them all.

use std::collections::VecDeque;

use mdm_api::config::PgConfig;
use mdm_api::epoch::{Nanos, RequestNumber, Revision};
use mdm_api::ids::{PgId, SdsId};
use mdm_api::location::{Distance, Location};
use mdm_api::map::ClusterMap;
use smallvec::SmallVec;

use super::piece::Slot;
use crate::limits::REQUEST_WINDOW;
use crate::route::{Route, newest, route, secondaries};

#[derive(Debug)]
pub(super) struct Group {
    next: RequestNumber,
    /// In order. Few groups have more than two at a time.
    unanswered: SmallVec<RequestNumber, 2>,
    /// Changes that wait for room in the window, in order.
    pub queue: VecDeque<Slot>,
    /// A configuration newer than the map's, to which a server redirected.
    pub redirected: Option<PgConfig>,
    /// Where requests went last.
    pub route: Option<Route>,
    /// The servers of the members that may serve reads besides the primary. True: it is in this client's zone, and the primary is not.
    pub secondaries: SmallVec<(SdsId, bool), 3>,
    /// Such a server is in a named zone, which reads should not leave.
    pub is_led_in_other_zone: bool,
    /// The map that both were read from.
    pub routed_by: Option<Revision>,
    /// No read goes to a secondary before this.
    pub local_again: Nanos,
}

impl Default for Group {
    fn default() -> Self {
        Self {
            next: RequestNumber(1),
            unanswered: SmallVec::new(),
            queue: VecDeque::new(),
            redirected: None,
            route: None,
            secondaries: SmallVec::new(),
            is_led_in_other_zone: false,
            routed_by: None,
            local_again: Nanos(0),
        }
    }
}

impl Group {
    /// Looks its members up.
    pub fn find_route(&mut self, map: &ClusterMap, pg: PgId, location: &Location) {
        let config = newest(map, pg, self.redirected.as_ref());
        self.route = config.and_then(|config| route(map, config));
        let is_near =
            |sds| map.sds(sds).is_some_and(|sds| location.distance(sds, |id| map.sds(id)) < Distance::Elsewhere);
        let is_led_far = self.route.is_some_and(|route| !is_near(route.sds));
        let others = config.into_iter().flat_map(|config| secondaries(map, config));
        self.secondaries = others.map(|sds| (sds, is_led_far && is_near(sds))).collect();
        let is_named = |sds| map.sds(sds).is_some_and(|sds| sds.zone.is_some());
        self.is_led_in_other_zone = self.secondaries.iter().any(|(sds, is_nearer)| *is_nearer && is_named(*sds));
        self.routed_by = Some(map.revision());
    }

    /// All below were answered.
    pub fn oldest_unacked(&self) -> RequestNumber {
        self.unanswered.first().copied().unwrap_or(self.next)
    }

    /// A number for a change, if the window has room.
    pub fn admit(&mut self) -> Option<RequestNumber> {
        if self.next.0 - self.oldest_unacked().0 >= REQUEST_WINDOW {
            return None;
        }
        let number = self.next;
        self.next = number.next();
        self.unanswered.push(number);
        Some(number)
    }

    /// The change with this number was answered for good.
    pub fn answered(&mut self, number: RequestNumber) {
        let place = self.unanswered.binary_search(&number);
        self.unanswered.remove(place.expect("I16: a request is answered once"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_counts_from_the_oldest_unanswered_request() {
        let mut group = Group::default();
        let numbers: Vec<_> = std::iter::from_fn(|| group.admit()).collect();
        assert_eq!(numbers.len() as u64, REQUEST_WINDOW);
        assert_eq!((numbers[0], group.oldest_unacked()), (RequestNumber(1), RequestNumber(1)));
        group.answered(RequestNumber(2));
        assert_eq!(group.admit(), None, "request 1 still holds the window");
        group.answered(RequestNumber(1));
        assert_eq!(group.oldest_unacked(), RequestNumber(3));
        assert_eq!(group.admit(), Some(RequestNumber(REQUEST_WINDOW + 1)));
    }
}
