//! What the stop, loss or removal of devices means for the rows that have shards on them.

use std::collections::BTreeSet;

use mdm_api::advice::Finding;
use mdm_api::coding::Row;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::DeviceId;
use mdm_api::remedy::Remedy;

use super::Asked;
use crate::answers::alerts::shards::{end_of_hold, hold_remedy};
use crate::replicated::state::{FaultUnit, PgRecord, rows_on};

impl Asked<'_> {
    fn rows<'r>(&self, record: &'r PgRecord) -> impl Iterator<Item = &'r Row> {
        rows_on(&record.config, |holder| self.devices.contains(&holder))
    }

    /// The least number of spare shards that the group's rows have without the devices. `None` if it has no holder among them.
    pub(super) fn spare_shards(&self, record: &PgRecord) -> Option<isize> {
        let works =
            |holder| !self.devices.contains(&holder) && self.facts.view.observed.responds(self.facts.state, holder);
        self.rows(record).map(|row| row.spare_shards(works)).min()
    }

    /// True if even a whole row would have too few shards without the devices. `margin`: the spare shards that a row must keep.
    pub(super) fn has_too_many_shards(&self, record: &PgRecord, margin: impl Fn(&Row) -> usize) -> bool {
        let own = |row: &Row| row.holders().filter(|holder| self.devices.contains(holder)).count();
        self.rows(record).any(|row| own(row) + margin(row) > row.scheme.parity())
    }

    /// What makes the other holders of the group reliable.
    pub(super) fn holder_doubts(&self, record: &PgRecord) -> impl Iterator<Item = Remedy> {
        let others =
            record.config.extra.rows.iter().flat_map(Row::holders).filter(|holder| !self.devices.contains(holder));
        others.filter_map(|holder| self.facts.holder_doubt(&record.config, holder))
    }

    /// What the shards on the devices take.
    pub(super) fn shard_bytes(&self) -> u64 {
        self.devices.iter().filter_map(|device| self.facts.survey.row(*device)).map(|row| row.shard_bytes()).sum()
    }

    pub(super) fn thinned_rows(&self) -> Option<Finding> {
        let spare = Vec::from_iter(self.groups().filter_map(|record| self.spare_shards(record)));
        let (groups, what) = match spare.iter().filter(|spare| **spare <= 0).count() {
            0 => (spare.len(), "one spare shard fewer"),
            groups => (groups, "no spare shard"),
        };
        let text =
            format!("The coded data of {groups} placement groups has {what} during the stop, and is read more slowly.");
        (groups > 0).then(|| Finding::new("Shards", text))
    }

    /// The remedy if shards on the devices could be sent to a fault unit that their primary does not reach.
    pub(super) fn link_for_shards(&self, record: &PgRecord, units: &BTreeSet<FaultUnit>) -> Option<Remedy> {
        let (state, isr) = (self.facts.state, &record.config.isr);
        self.rows(record).next()?;
        units.iter().find_map(|unit| self.facts.causes.link_to_all(state, isr, std::iter::once(*unit)))
    }

    /// A device is not removed while it has shards that are held for a person.
    pub(super) fn check_holds(&self) -> Result<(), CommandError> {
        let state = self.facts.state;
        let works = |device: &&DeviceId| self.facts.view.observed.responds(state, **device);
        let mut groups = self.devices.iter().filter(works).flat_map(|device| state.pgs.with_shards_on(*device));
        let held = groups.find(|record| record.config.extra.holds_shards).map(|record| record.config.pg.pool);
        let own = self.facts.pools.iter().find(|own| Some(own.pool.id) == held);
        let Some(device) = own.and_then(|own| end_of_hold(self.facts, own)) else { return Ok(()) };
        let message = "Its shards are held, because copies that were given up or set aside may need them";
        Err(CommandError::new(ErrorCode::WrongState, message, hold_remedy(self.facts, device)))
    }
}
