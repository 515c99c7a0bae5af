//! What the rows of groups can do without. Commands, refusals and answers to people share these rules.

use std::collections::BTreeSet;

use mdm_api::coding::{PositionId, Row};
use mdm_api::config::PgConfig;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::model::DeviceState;
use mdm_api::mutants::{self, Mutant};

use super::{FaultUnit, PgRecord, State};

/// The rows of a group in which one of these devices is a holder.
pub(crate) fn rows_on(config: &PgConfig, is_meant: impl Fn(DeviceId) -> bool) -> impl Iterator<Item = &Row> {
    config.extra.rows.iter().filter(move |row| row.holders().any(&is_meant))
}

impl State {
    /// The groups that have a copy or shards on one of the devices, in order.
    pub(crate) fn pgs_using(&self, devices: &BTreeSet<DeviceId>) -> Vec<PgId> {
        let mut all = self.pgs_naming(devices);
        all.extend(devices.iter().flat_map(|device| self.pgs.shards().groups_on(*device)));
        all.sort();
        all.dedup();
        all
    }

    /// The groups with a row that shows something missing or under way, or that names one of these devices; in order.
    pub(crate) fn busy_rows_or_naming(&self, devices: impl Iterator<Item = DeviceId>) -> Vec<&PgRecord> {
        self.pgs.shards().busy_or(devices).iter().map(|pg| &self.pgs[pg]).collect()
    }

    /// The fault units of the other positions of a row.
    pub(crate) fn units_beside(&self, row: &Row, id: PositionId) -> BTreeSet<FaultUnit> {
        let others = row.iter().filter(|(other, _)| *other != id).flat_map(|(_, position)| position.members());
        others.filter_map(|device| self.fault_unit(device)).collect()
    }

    /// True if two holders of the row are in one fault unit.
    pub(crate) fn is_row_doubled(&self, row: &Row) -> bool {
        self.spread(row.holders()) < row.holders().count()
    }

    /// True if each position has a complete holder that `works`, in a fault unit of its own.
    pub(crate) fn is_row_whole(&self, row: &Row, works: impl Fn(DeviceId) -> bool) -> bool {
        !row.is_doubled && row.spare_shards(works) == row.scheme.parity() as isize
    }

    /// True if the device is the holder of a position, or is being filled for one.
    pub(crate) fn has_position(&self, device: DeviceId) -> bool {
        self.pgs.shards().positions_on(device).member > 0
    }

    /// The spare shards that a row must keep during a stop: one fewer than the copies that writes need. A whole row can always do
    /// without one holder.
    pub(crate) fn stop_margin(&self, config: &PgConfig, row: &Row) -> usize {
        let min_isr = self.pools.get(&config.pg.pool).map_or(1, |pool| usize::from(pool.min_isr));
        min_isr.clamp(1, row.scheme.parity()) - 1
    }

    /// True if the rows of a group allow the stop of some devices. Only holders that `works` are relied on.
    pub(crate) fn rows_allow_stop(
        &self,
        config: &PgConfig,
        is_leaving: impl Fn(DeviceId) -> bool,
        works: impl Fn(DeviceId) -> bool,
    ) -> bool {
        let stays = |holder| !is_leaving(holder) && works(holder);
        rows_on(config, &is_leaving).all(|row| row.spare_shards(stays) >= self.stop_margin(config, row) as isize)
            || mutants::is_on(Mutant::StopIgnoresHolders)
    }

    /// True if stripes may be lost with these devices. A holder that is only away is expected back.
    pub(crate) fn loses_stripes(&self, config: &PgConfig, is_leaving: impl Fn(DeviceId) -> bool) -> bool {
        let is_intact = |holder| self.devices.get(&holder).is_some_and(|own| own.state != DeviceState::Failed);
        rows_on(config, &is_leaving).any(|row| row.spare_shards(|holder| !is_leaving(holder) && is_intact(holder)) < 0)
    }

    /// The same without that hope, unless the leaving holders have failed: nobody knows whether a server is switched off or dead.
    pub(crate) fn may_lose_stripes(&self, config: &PgConfig, is_leaving: impl Fn(DeviceId) -> bool) -> bool {
        let has_failed = |holder| self.devices.get(&holder).is_none_or(|own| own.state == DeviceState::Failed);
        let mut rows = rows_on(config, |holder| is_leaving(holder) && !has_failed(holder));
        let needs_them = rows.any(|row| row.spare_shards(|holder| !is_leaving(holder) && self.is_fit(holder)) < 0);
        needs_them && !mutants::is_on(Mutant::ExpectHoldersBack) || self.loses_stripes(config, &is_leaving)
    }

    /// True if stripes may be unreadable until this device, which does not work, returns.
    pub(crate) fn are_shards_awaited(&self, device: DeviceId) -> bool {
        let mut rows = self.pgs.with_shards_on(device).flat_map(|record| &record.config.extra.rows);
        rows.any(|row| row.needs_shards_of(device, |holder| self.is_fit(holder)))
    }
}
