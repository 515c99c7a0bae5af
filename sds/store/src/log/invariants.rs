//! Counts what the logs hold, and compares their books with their entries and records.

use mdm_api::epoch::Seq;

use crate::census::{Census, tally};
use crate::log::GroupLogs;
use crate::log::control::Control;
use crate::log::frames::Item;
use crate::log::group::LogEntry;
use crate::placement::DataPlace;

impl GroupLogs {
    fn entries(&self) -> impl Iterator<Item = &LogEntry> {
        self.pgs.iter().flat_map(|(_, pg)| pg.log.iter_from(Seq(0)).map(|(_, log)| log))
    }

    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn count(&self, census: &mut Census) {
        for log in self.entries() {
            census.frames.extend(log.lsn);
            census
                .places
                .extend(log.direct.iter().flat_map(|direct| direct.owned()).map(|(_, unit)| DataPlace::Unit(unit)));
        }
        for (_, pg) in self.pgs.iter() {
            census.frames.extend(pg.promise.as_ref().map(|kept| kept.lsn));
            census.frames.extend(pg.state.as_ref().map(|kept| kept.lsn));
            census.frames.extend(pg.commit_durable.as_ref().map(|kept| kept.lsn));
            pg.queued_records.iter().for_each(|queued| queued.count(census));
        }
        census.frames.extend(self.controls.iter().map(|(lsn, _)| *lsn));
        for (lsn, item) in self.journal.open_items() {
            let needs_frame = !matches!(item, Item::Entry { again: false, .. } | Item::Truncate);
            census.frames.extend(lsn.filter(|_| needs_frame));
            census.open_controls += u32::from(matches!(item, Item::Control(_) | Item::Truncate));
        }
    }

    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn check_invariants(&self, census: &Census) {
        assert_eq!(self.journal.needed_frames(), tally(census.frames.iter().copied()), "I20: what needs each frame");
        assert_eq!(self.resident, self.entries().map(|log| log.resident).sum::<usize>() + census.repair_bytes);
        assert_eq!(self.log_bytes, self.entries().map(LogEntry::index_bytes).sum());
        assert_eq!(self.direct_units, self.entries().map(LogEntry::owned_units).sum());
        assert_eq!(self.state_bytes, self.pgs.iter().map(|(_, pg)| pg.state_bytes()).sum());
        assert_eq!(self.open_controls, census.open_controls + self.controls.len() as u32, "what delays checkpoints");
        let wants_mark = self.pgs.iter().filter(|(_, pg)| pg.wants_commit_mark).map(|(id, _)| *id);
        assert_eq!(tally(self.commit_dirty.iter().copied()), tally(wants_mark), "the commit marks that are due");
        let open = self.journal.open_items().filter_map(|(_, item)| match item {
            Item::Control(control) => Some(control),
            _ => None,
        });
        let controls = open.chain(self.controls.iter().map(|(_, control)| control));
        let to_remove =
            controls.map(|control| if let Control::Remove { layers, .. } = &**control { layers.len() } else { 0 });
        assert_eq!(self.layers_to_remove, to_remove.sum());
    }
}
