//! The rows of placement groups: the leader's changes, the primary's, and what becomes of them when a device is in doubt or goes.
//!
//! Always true: a device that leaves a position is kept until the primary has released it, or a person has (I46). Only a change of fault
//! sets puts two positions of a row into one fault unit, and the row is marked for as long as that lasts.

use mdm_api::coding::{Position, PositionId, ROWS_MAX, Row, Scheme};
use mdm_api::config::{PgChangeKind, PgConfig};
use mdm_api::epoch::Epoch;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use mdm_api::model::StoragePool;
use mdm_api::text::fault_units;

use super::{CommandResult, done, refuse};
use crate::replicated::command::{RowChange, RowUpdate};
use crate::replicated::limits::PG_UPDATES_MAX;
use crate::replicated::state::State;

fn position_mut(config: &mut PgConfig, id: PositionId) -> Option<&mut Position> {
    config.extra.rows.iter_mut().find(|row| row.scheme == id.scheme())?.positions.get_mut(id.index())
}

fn set_target(config: &mut PgConfig, scheme: Option<Scheme>) {
    config.extra.rows.iter_mut().for_each(|row| row.is_target = Some(row.scheme) == scheme);
}

fn cancel_move(position: &mut Position) {
    position.kept.extend(position.incoming.take());
    position.is_balancing = false;
}

/// Carries out what a primary asks for. `None` if it does not fit the rows.
pub(super) fn change_rows(config: &mut PgConfig, change: PgChangeKind) -> Option<()> {
    let is_held = config.extra.holds_shards;
    match change {
        PgChangeKind::ShardsComplete(id, device) => {
            let position =
                position_mut(config, id).filter(|position| position.members().any(|member| member == device))?;
            if position.incoming == Some(device) {
                position.kept.extend(position.holder.replace(device));
                (position.incoming, position.is_balancing) = (None, false);
            }
            position.is_incomplete = false;
        }
        PgChangeKind::ShardsIncomplete(id, device) => {
            position_mut(config, id).filter(|position| position.holder == Some(device))?.is_incomplete = true;
        }
        PgChangeKind::ReleaseShards(id, device) if !is_held => {
            position_mut(config, id).filter(|position| position.is_settled())?.kept.retain(|kept| *kept != device);
        }
        PgChangeKind::RowEmptied(scheme) if !is_held => {
            config.row(scheme).filter(|row| !row.is_target)?;
            config.extra.rows.retain(|row| row.scheme != scheme);
        }
        _ => return None,
    }
    Some(())
}

/// The refusal to remove a working device by force.
pub(crate) fn needed_shards(device: DeviceId) -> CommandError {
    CommandError::new(
        ErrorCode::WrongState,
        format!("Device {device} works, and some data cannot be read without its shards"),
        "start the servers that are away and wait for the rebuild, or remove it without --force. To lose that data for good, stop its SDS first and repeat the command",
    )
}

/// A copy that the group gives up may name stripes that its other copies do not know.
pub(crate) fn hold_shards(config: &mut PgConfig) {
    config.extra.holds_shards |= !config.extra.rows.is_empty();
}

impl State {
    pub(super) fn update_rows(&mut self, updates: &[RowUpdate]) -> CommandResult {
        if updates.len() > PG_UPDATES_MAX {
            return refuse(ErrorCode::TooMany, "Too many changes in one command", "");
        }
        for update in updates {
            let Some(mut record) = self.pgs.get(&update.pg).cloned() else { continue };
            if record.config.epoch == update.epoch && self.update_row(&mut record.config, &update.kind).is_some() {
                self.put_pg(record);
            }
        }
        done()
    }

    /// What [`Position::since`] becomes in this command.
    fn next_since(&self, config: &PgConfig) -> Epoch {
        Epoch(self.next_revision().0.max(config.epoch.0 + 1))
    }

    /// `None` if the change is not allowed as things are.
    fn update_row(&self, config: &mut PgConfig, change: &RowChange) -> Option<()> {
        let (pool, since) = (self.pools.get(&config.pg.pool)?, self.next_since(config));
        let is_usable = |device: &DeviceId| {
            self.is_staying(*device) && self.devices.get(device).is_some_and(|own| own.pool == pool.id)
        };
        match change {
            RowChange::Add(scheme, holders) => {
                let is_new = config.row(*scheme).is_none() && config.extra.rows.len() < ROWS_MAX;
                let is_apart = holders.len() == scheme.width() && self.spread(holders.iter().copied()) == holders.len();
                (is_new && is_apart && holders.iter().all(is_usable) && pool.scheme() == Some(*scheme)).then_some(())?;
                config
                    .extra
                    .rows
                    .push(Row::new(*scheme, holders.iter().map(|holder| Position::new(*holder, since)).collect()));
                set_target(config, Some(*scheme));
            }
            RowChange::Target(scheme) => {
                scheme
                    .is_none_or(|scheme| pool.scheme() == Some(scheme) && config.row(scheme).is_some())
                    .then_some(())?;
                set_target(config, *scheme);
            }
            &RowChange::Move { position: id, to, is_balancing } => {
                let taken = self.units_beside(config.row(id.scheme())?, id);
                let is_apart = is_usable(&to) && self.fault_unit(to).is_some_and(|unit| !taken.contains(&unit));
                let position =
                    position_mut(config, id).filter(|at| is_apart && at.incoming.is_none() && at.holder != Some(to))?;
                position.kept.retain(|kept| *kept != to);
                (position.incoming, position.is_balancing, position.since) = (Some(to), is_balancing, since);
            }
            RowChange::CancelMove(id) => cancel_move(position_mut(config, *id)?),
        }
        Some(())
    }

    /// Changes the groups in which a device has shards. `edit` gets each position, and the next value of its `since`.
    fn edit_positions(&mut self, device: DeviceId, edit: impl Fn(&mut Position, Epoch)) {
        for mut record in Vec::from_iter(self.pgs.with_shards_on(device).cloned()) {
            let since = self.next_since(&record.config);
            record
                .config
                .extra
                .rows
                .iter_mut()
                .flat_map(|row| &mut row.positions)
                .for_each(|position| edit(position, since));
            self.put_pg(record);
        }
    }

    /// The device was found damaged, so it may lack shards (I59).
    pub(super) fn doubt_shards(&mut self, device: DeviceId) {
        self.edit_positions(device, |position, since| {
            if position.members().any(|member| member == device) {
                position.is_incomplete |= position.holder == Some(device);
                position.since = since;
            }
        });
    }

    /// The device leaves the system.
    pub(super) fn remove_shards(&mut self, device: DeviceId) {
        self.edit_positions(device, |position, _| {
            if position.incoming == Some(device) {
                cancel_move(position);
            }
            position.is_incomplete |= position.holder.take_if(|holder| *holder == device).is_some();
            position.kept.retain(|kept| *kept != device);
        });
    }

    /// A person gives up what is kept on the device: its shards here, and its copies after this. False if nothing changes.
    ///
    /// A hold ends with the copy that it was for. A device that has nothing to give up stands for the holds of its whole pool. Kept
    /// shards outlast their hold: the primary releases them once it has checked their successors.
    pub(super) fn drop_kept_shards(&mut self, device: DeviceId, pool: StoragePoolId) -> bool {
        let dropped = Vec::from_iter(self.droppable_shards(device));
        for pg in &dropped {
            let mut record = self.pgs[pg].clone();
            let positions = record.config.extra.rows.iter_mut().flat_map(|row| &mut row.positions);
            positions.for_each(|position| position.kept.retain(|kept| *kept != device));
            self.put_pg(record);
        }
        let is_for_pool = dropped.is_empty() && self.pgs.kept_count(device) == 0;
        let ends = |pg: &PgId| {
            let config = &self.pgs[pg].config;
            (is_for_pool || config.keeps(device))
                && config.extra.kept.iter().all(|kept| !kept.is_newer || kept.device == device)
        };
        let ended = Vec::from_iter(self.pgs.shards().held_in(pool).filter(ends));
        for pg in &ended {
            let mut record = self.pgs[pg].clone();
            record.config.extra.holds_shards = false;
            self.put_pg(record);
        }
        !dropped.is_empty() || !ended.is_empty()
    }

    /// The groups without a hold that keep shards on the device.
    pub(crate) fn droppable_shards(&self, device: DeviceId) -> impl Iterator<Item = PgId> {
        let configs = self.pgs.with_shards_on(device).map(|record| &record.config);
        let keeps = move |config: &&PgConfig| config.positions().any(|(_, position)| position.kept.contains(&device));
        configs.filter(|config| !config.extra.holds_shards).filter(keeps).map(|config| config.pg)
    }

    /// The device has changed its fault unit. A move into the unit of another position is given up.
    pub(super) fn note_doubled_rows(&mut self, device: DeviceId) {
        for mut record in Vec::from_iter(self.pgs.with_shards_on(device).cloned()) {
            for row in &mut record.config.extra.rows {
                row.is_doubled = true; // `put_pg` checks it
                for id in row.scheme.positions() {
                    let unit = row.positions[id.index()].incoming.and_then(|incoming| self.fault_unit(incoming));
                    if unit.is_some_and(|unit| self.units_beside(row, id).contains(&unit)) {
                        cancel_move(&mut row.positions[id.index()]);
                    }
                }
            }
            self.put_pg(record);
        }
    }

    /// Refuses to leave a pool with fewer fault units than its rows have positions. `what`: how that would come about.
    pub(super) fn check_units_for_rows(
        &self,
        pool: &StoragePool,
        units: usize,
        what: &str,
    ) -> Result<(), CommandError> {
        let (name, width) = (&pool.name, self.pgs.shards().widest_row(pool.id));
        if units >= width {
            return Ok(());
        }
        let has_narrower = Scheme::new(2, pool.copies - 1).is_some_and(|narrowest| narrowest.width() <= units);
        let change = if has_narrower { "change to a narrower scheme" } else { "switch erasure coding off" };
        refuse(
            ErrorCode::TooFewFaultUnits,
            format!(
                "{what}, storage pool '{name}' has devices in only {}, but its erasure coding needs {width}",
                fault_units(units)
            ),
            format!("add a device on another server first, or {change} and wait until the data has moved"),
        )
    }
}
