//! Data loss that an operator accepts: copies that will not return, and data missing from the last remaining copy.
//!
//! See docs/internals/architecture.md, "Damaged copies".

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{Alert, CommandResult, ObjectRef, Severity};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, PgId};

use super::pg::Leads;
use super::rows::hold_shards;
use super::{object, refuse};
use crate::replicated::affected::volumes_in;
use crate::replicated::names::named;
use crate::replicated::rules::{GIVEN_UP, KEPT_COPIES, LOSS_EVENTS};
use crate::replicated::state::{PgRecord, State};

impl State {
    /// Runs a command that may give up last copies, and records an event if it does. The state stores its text, so the text must be the
    /// same in all releases that apply these rules.
    pub(super) fn noting_loss(&mut self, at_s: u64, command: impl FnOnce(&mut Self) -> CommandResult) -> CommandResult {
        let last_copies = |record: &PgRecord| (record.config.isr.clone(), record.config.rest_given_up);
        let before: Vec<_> = self.pgs.busy().map(|record| (record.config.pg, last_copies(record))).collect();
        let answer = command(self)?;
        let given_up = self.pgs.busy().filter(|record| record.config.rest_given_up && self.log_rules >= LOSS_EVENTS);
        let new = given_up.filter(|record| before.binary_search(&(record.config.pg, last_copies(record))).is_err());
        let lost: BTreeSet<PgId> = new.map(|record| record.config.pg).collect();
        let pools = lost.iter().map(|pg| pg.pool).collect();
        self.note_replicated_loss(&pools, at_s);
        self.doubt_backup_bases(|pool| pools.contains(&pool));
        self.purge_damaged_trash(&lost, at_s);
        let volumes = named(volumes_in(self, &lost).map(|volume| &volume.name));
        if !volumes.is_empty() {
            let alert = Alert {
                severity: Severity::Critical,
                code: "data_lost".to_owned(),
                message: format!(
                    "An operator accepted data loss: parts of the volumes {volumes} may hold older data or zeros"
                ),
                object: format!("volumes {volumes}"),
                remedy: "check their file systems, or restore them from backups".to_owned(),
            };
            self.events.push(at_s, false, alert);
            self.fail_jobs("an operator accepted data loss while it ran", at_s);
        }
        Ok(answer)
    }

    /// Takes a device out of a group by force. The last copy is given up for the best learner, or for nothing: the
    /// operator has said that the device will not come back.
    pub(super) fn force_out(&mut self, pg: PgId, device: DeviceId, leads: &mut Leads) -> Result<(), CommandError> {
        let Some(mut record) = self.pgs.get(&pg).cloned() else { return Ok(()) };
        let is_last = record.config.isr == [device];
        if is_last {
            let target = record.config.holders().find(|other| *other != device && self.is_fit(*other));
            let target = target.or_else(|| {
                let mut table = crate::replicated::placement::PoolTable::of(self, pg.pool);
                table.choose(&Default::default(), u64::from(pg.index), |other| other != device && self.is_fit(other))
            });
            let Some(target) = target else {
                return refuse(
                    ErrorCode::TooFewFaultUnits,
                    format!(
                        "Device {device} holds the only copy of placement group {pg}, and there is no other device"
                    ),
                    "add a device first",
                );
            };
            if self.log_rules >= GIVEN_UP && record.suspects.contains(&target) {
                drop_comparable(&mut record);
            }
            record.add_isr(target);
            self.note_accepted(&mut record);
        }
        record.remove_isr(device);
        record.drop_learner(device);
        record.forget(device);
        record.config.rest_given_up |= is_last && self.log_rules >= GIVEN_UP;
        if record.config.primary.is_none() {
            self.lead(&mut record, leads);
        }
        self.put_pg(record);
        Ok(())
    }

    /// Where a damaged device has the only copy that was in sync, it leads with what it has. In the groups of `newer`, that learner does.
    pub(super) fn accept_loss(&mut self, device: &ObjectRef, newer: &[(PgId, DeviceId)]) -> CommandResult {
        let device = self.find_device(device)?;
        let (id, name) = (device.id, device.name.clone());
        let waits = |record: &&PgRecord| record.config.isr == [id] && record.suspects.contains(&id);
        let waiting: Vec<PgRecord> = self.pgs.naming(id).filter(waits).cloned().collect();
        if waiting.is_empty() {
            return refuse(
                ErrorCode::WrongState,
                format!("Device '{name}' has no data loss to accept: it is intact, or other copies exist"),
                "see `scli alert list` for current problems",
            );
        }
        if !self.is_fit(id) {
            return refuse(
                ErrorCode::WrongState,
                format!("Device '{name}' is offline"),
                "start its SDS, or reconnect the device",
            );
        }
        let mut leads = self.leads();
        let newer = BTreeMap::from_iter(newer.iter().copied());
        for mut record in waiting {
            let works = |learner: &&DeviceId| record.config.learners.contains(learner) && self.is_fit(**learner);
            if let Some(learner) = newer.get(&record.config.pg).filter(works) {
                record.add_isr(*learner);
                record.remove_isr(id);
                record.add_learner(id);
            } else {
                drop_comparable(&mut record);
                record.suspects.remove(&id);
            }
            self.note_accepted(&mut record);
            record.config.rest_given_up = true;
            self.lead(&mut record, &mut leads);
            self.put_pg(record);
        }
        self.refresh_suspicion();
        object(id.0)
    }

    /// Nothing is kept for the sake of what a person has given up.
    fn note_accepted(&self, record: &mut PgRecord) {
        if self.log_rules >= KEPT_COPIES {
            record.config.extra.loss_accepted = record.config.term;
            record.config.extra.kept.retain(|kept| kept.is_newer);
            hold_shards(&mut record.config);
        }
    }

    fn lead(&self, record: &mut PgRecord, leads: &mut Leads) {
        let chosen = self.choose_primary(record, None, leads);
        self.appoint(record, chosen);
        if let Some(device) = chosen {
            *leads.entry(device).or_insert(0) += 1;
        }
    }
}

/// A resync sends only the chunks whose version differs from the primary's. In a damaged copy a chunk may have its version but only part
/// of its content: a learner with the same version would keep the whole chunk, and the copies would differ. So only suspect learners
/// stay, because they receive everything.
fn drop_comparable(record: &mut PgRecord) {
    for learner in record.config.learners.clone() {
        if !record.suspects.contains(&learner) {
            record.drop_learner(learner);
        }
    }
}
