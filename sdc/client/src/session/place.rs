//! Switches a moved volume to its new placement groups.

use super::strays::Strays;
use super::{Action, Session, Step};
use crate::route::Geometry;

impl Session {
    /// True if the volume is not where it was.
    pub(super) fn is_elsewhere(&self, new: &Geometry) -> bool {
        new.layout != self.geometry.layout
    }

    /// Switches to the new location. Returns false if a request is in flight, since the copy may or may not include it. The
    /// caller must drain all I/O first.
    pub(super) fn go_on_at(&mut self, step: &mut Step<'_>, new: &Geometry) -> bool {
        if self.pieces.iter().next().is_some() {
            return false;
        }
        if new.layout.pool() != self.geometry.layout.pool() {
            // Its groups remember the numbers of this session, and it may come back (I16).
            let groups = self.left.remove(&new.layout.pool()).unwrap_or_default();
            self.left.insert(self.geometry.layout.pool(), std::mem::replace(&mut self.groups, groups));
            // A ticket names the pool.
            step.out.push(Action::RenewCredential);
        }
        self.strays = Strays::default();
        (self.snap_seq, self.switching) = (new.snap_seq, None);
        true
    }
}
