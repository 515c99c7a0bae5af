//! A data server whose network link goes down again and again.

use super::Undo;
use crate::clock::{SECOND, Time};
use crate::net::NodeId;
use crate::world::World;

const DOWN: Time = 2 * SECOND;
const UP: Time = 4 * SECOND;
/// No seed has enough relapses for a longer time.
const KEPT_OUT_MAX: Time = 300 * SECOND;
/// The managers have noticed the flapping after this time.
pub(crate) const NOTICED_WITHIN: Time = 4 * (DOWN + UP);

impl World {
    /// The link goes down so many times, or until it is repaired. False if it flaps already.
    pub(crate) fn flap(&mut self, server: NodeId, times: u64) -> bool {
        let is_new = self.faults.flapping.insert(server, times).is_none();
        if is_new {
            self.link_down(server);
        }
        is_new
    }

    pub(crate) fn is_flapping(&self, server: NodeId) -> bool {
        self.faults.flapping.contains_key(&server)
    }

    /// The present outage is the last one.
    pub(crate) fn end_flapping(&mut self, server: NodeId) {
        self.faults.flapping.remove(&server);
    }

    /// Waits until no server is kept out any more. Commands that need such a server are refused.
    pub(crate) fn await_steady_servers(&mut self) -> Result<(), String> {
        let end = self.core.now + KEPT_OUT_MAX;
        while self.view().is_some_and(|view| view.alerts.iter().any(|alert| alert.code == "sds_flapping")) {
            if self.core.now >= end {
                return Err("S9: `sds_flapping` does not end".to_owned());
            }
            self.run_for(SECOND);
            if let Some((_, failure)) = &self.core.watch.failure {
                return Err(failure.clone());
            }
        }
        Ok(())
    }

    pub(super) fn link_down(&mut self, server: NodeId) {
        let Some(left) = self.faults.flapping.get_mut(&server).filter(|left| **left > 0) else {
            return self.end_flapping(server);
        };
        *left -= 1;
        let others = self.everybody().into_iter().filter(|other| *other != server);
        let links = others.flat_map(|other| [(server, other), (other, server)]);
        let working = links.filter(|(from, to)| !self.core.net.is_cut(*from, *to)).collect();
        self.cut_for(working, DOWN);
        self.undo_after(DOWN + UP, Undo::Flap(server));
    }
}
