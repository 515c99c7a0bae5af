//! Placement groups: fail-over, the primary's own changes, and the leader's.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::CommandResult;
use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::epoch::{Epoch, Term};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation};
use mdm_api::limits::PG_CHANGES_MAX;
use mdm_api::map::MapKey;
use mdm_api::model::DeviceState;
use mdm_api::mutants::{self, Mutant};

use super::rows::{change_rows, hold_shards};
use super::{done, refuse};
use crate::replicated::command::{PgUpdate, PgUpdateKind};
use crate::replicated::limits::PG_UPDATES_MAX;
use crate::replicated::rules::{NEW_COPIES, SPREAD_COPIES};
use crate::replicated::state::{Appointment, PgRecord, Replacement, State};

/// How many groups each device leads.
pub(crate) type Leads = BTreeMap<DeviceId, u32>;

impl State {
    /// How many groups each device leads now.
    pub(crate) fn leads(&self) -> Leads {
        let leading = self.pgs.holdings().iter().filter(|(_, holding)| holding.leads() > 0);
        leading.map(|(device, holding)| (*device, u32::try_from(holding.leads()).unwrap_or(u32::MAX))).collect()
    }

    /// The same for the in-sync members of one group.
    fn leads_in(&self, record: &PgRecord) -> Leads {
        let leads = |device: &DeviceId| Some((*device, u32::try_from(self.pgs.holdings().get(device)?.leads()).ok()?));
        record.config.isr.iter().filter_map(leads).collect()
    }

    /// True if the member may be made primary: in sync (I5), held by a living process, its copy not in doubt (I12).
    pub(crate) fn can_lead(&self, record: &PgRecord, device: DeviceId) -> bool {
        record.config.isr.contains(&device) && self.is_fit(device) && !record.suspects.contains(&device)
    }

    /// True if the appointed process is certainly gone: a newer one of its server holds the very device, and devices are
    /// held exclusively until a process ends. A server's silence proves nothing.
    pub(crate) fn is_certified_dead(&self, leader: Appointment) -> bool {
        let current = self.sds_of(leader.device).and_then(|sds| sds.incarnation);
        let holder = self.devices.get(&leader.device).and_then(|device| device.opened_by);
        holder.is_some() && holder == current && holder != Some(leader.incarnation)
    }

    /// True if the appointed process orders and serves nothing of the group any more: it is certainly gone, or its device
    /// has failed, which only the process itself says, after all on that device has ended there (F13).
    pub(crate) fn is_over(&self, leader: Appointment) -> bool {
        self.is_certified_dead(leader)
            || self.devices.get(&leader.device).is_some_and(|device| device.state == DeviceState::Failed)
    }

    /// Makes a member primary in its server's present process, or nobody. Over with any planned move.
    pub(super) fn appoint(&self, record: &mut PgRecord, device: Option<DeviceId>) {
        record.config.transfer_target = None;
        let appointment = device.and_then(|device| {
            let incarnation = self.sds_of(device)?.incarnation?;
            Some(Appointment { device, incarnation })
        });
        let Some(appointment) = appointment else {
            record.config.primary = None;
            record.config.primary_incarnation = ProcessIncarnation::default();
            record.config.previous_certified_dead = false;
            return;
        };
        // I14: only if nobody but the dead process can hold a grant does its death free the new primary from waiting.
        let certified = record.earlier_leases_over && record.leader.is_none_or(|leader| self.is_over(leader));
        record.config.primary = Some(appointment.device);
        record.config.primary_incarnation = appointment.incarnation;
        record.config.previous_certified_dead = certified;
        record.earlier_leases_over = certified;
        record.leader = Some(appointment);
    }

    /// Puts an edited group in place: a new epoch if anything that others see has changed (I1), a new term with it if the
    /// appointment has (I2).
    pub(super) fn put_pg(&mut self, record: PgRecord) {
        self.put_pg_of_term(record, false);
    }

    /// As [`Self::put_pg`]; `renewed`: a new term in any case, for a primary that serves no more under its last one.
    fn put_pg_of_term(&mut self, mut record: PgRecord, renewed: bool) {
        let pg = record.config.pg;
        let revision = self.next_revision();
        record.is_doubled = record.is_doubled && self.is_doubled(&record.config.isr);
        record.config.extra.rows.iter_mut().for_each(|row| row.is_doubled = row.is_doubled && self.is_row_doubled(row));
        let Some(before) = self.pgs.get(&pg) else { return };
        if renewed || record.config != before.config {
            let epoch = Epoch(revision.0.max(before.config.epoch.0 + 1));
            record.config.epoch = epoch;
            let appointed = |record: &PgRecord| (record.config.primary, record.config.primary_incarnation);
            let keeps = mutants::is_on(Mutant::KeepTermOverRestart) && record.config.primary == before.config.primary;
            if (renewed || appointed(&record) != appointed(before)) && !keeps {
                record.config.term = Term(epoch.0);
                record.appointed_at = revision;
            }
            if let Err(violation) = record.config.check() {
                panic!("{violation}: {:?}", record.config);
            }
            self.touch(MapKey::Pg(pg));
        }
        self.pgs.put(record);
    }

    /// Chooses the primary among the eligible members whose log is not in doubt: `prefer` if it is one, else by preference one that is
    /// not in maintenance mode, leaving or slow, and leads the fewest groups. If all are in doubt, `None`, unless the ISR has only one member:
    /// the MDM leader then asks all for the ends of their logs.
    pub(crate) fn choose_primary(
        &self,
        record: &PgRecord,
        prefer: Option<DeviceId>,
        leads: &Leads,
    ) -> Option<DeviceId> {
        let able = || record.config.isr.iter().copied().filter(|device| self.can_lead(record, *device));
        let sure = || able().filter(|device| !record.uncertain.contains_key(device));
        if let Some(prefer) = prefer.filter(|prefer| sure().any(|device| device == *prefer)) {
            return Some(prefer);
        }
        let leaves =
            |device: DeviceId| (self.is_in_maintenance(device), !self.is_staying(device), self.is_slow(device));
        let rank = |device: &DeviceId| (leaves(*device), leads.get(device).copied().unwrap_or(0), *device);
        sure().min_by_key(rank).or_else(|| able().find(|_| record.config.isr.len() == 1))
    }

    /// Brings these groups in line, and then the marks of suspect devices.
    pub(super) fn repoint_each(&mut self, groups: &[PgId]) {
        if !groups.is_empty() {
            groups.iter().for_each(|pg| self.repoint(*pg));
            self.refresh_suspicion();
        }
    }

    /// Brings a group in line with what has become of its members: failed and doubtful ones leave the ISR unless they are
    /// the last (I3, I12), and a primary that is not there any more is replaced at once, or the group becomes unavailable. A group
    /// that was unavailable before stays so until the leader appoints somebody, unless its only member is back.
    fn repoint(&mut self, pg: PgId) {
        let Some(mut record) = self.pgs.get(&pg).cloned() else { return };
        let before = record.config.primary;
        let failed =
            |device: DeviceId| self.devices.get(&device).is_none_or(|device| device.state == DeviceState::Failed);
        for device in record.config.isr.clone() {
            let doubtful = record.suspects.contains(&device);
            if (failed(device) || doubtful) && record.remove_isr(device) {
                if failed(device) {
                    self.retire(&mut record, device);
                } else {
                    record.add_learner(device);
                }
            }
        }
        for device in record.config.learners.clone() {
            if failed(device) {
                self.retire(&mut record, device);
            }
        }
        if record.config.transfer_target.is_some_and(|target| !self.can_lead(&record, target)) {
            record.config.transfer_target = None;
        }
        // What an operator has accepted was less than what is found to be missing now.
        record.config.rest_given_up &= record.config.isr.iter().all(|device| !record.suspects.contains(device));
        let present = record.config.primary.is_some_and(|primary| {
            let process = self.sds_of(primary).and_then(|sds| sds.incarnation);
            self.can_lead(&record, primary) && process == Some(record.config.primary_incarnation)
        });
        if !present && (before.is_some() || record.config.isr.len() == 1) {
            let chosen = self.choose_primary(&record, before, &self.leads_in(&record));
            self.appoint(&mut record, chosen);
        }
        self.put_pg(record);
    }

    /// Notes in each of its groups what a device's store said of itself when it was opened.
    pub(super) fn note_doubt(&mut self, device: DeviceId, suspect: bool) {
        if suspect {
            self.doubt_shards(device);
        }
        let revision = self.next_revision();
        for pg in self.pgs_naming(&BTreeSet::from([device])) {
            self.pgs.edit(pg, |record| {
                if suspect {
                    record.suspects.insert(device);
                } else if record.config.isr.contains(&device) {
                    record.uncertain.insert(device, revision);
                }
            });
        }
    }

    /// A device is suspect for as long as it is in any of its groups.
    pub(super) fn refresh_suspicion(&mut self) {
        for id in self.devices.suspects() {
            if self.pgs.busy().any(|record| record.suspects.contains(&id)) {
                continue;
            }
            if let Some(device) = self.devices.get_mut(&id) {
                device.suspect = false;
            }
            self.journals.trust_again(id);
            self.touch(MapKey::Device(id));
        }
    }

    /// What a primary asks for. Compare-and-set on the epoch, and by the appointed process alone.
    pub(super) fn change_pg(&mut self, change: &PgChange) -> CommandResult {
        let Some(mut record) = self.pgs.get(&change.pg).cloned() else {
            return refuse(
                ErrorCode::Stale,
                format!("There is no placement group {}", change.pg),
                "retry with the current cluster map",
            );
        };
        let config = &record.config;
        let is_primary = config.primary == Some(change.proposer) && config.primary_incarnation == change.incarnation;
        if config.epoch != change.epoch || !is_primary {
            return refuse(
                ErrorCode::Stale,
                format!("Placement group {} has changed and is now at epoch {}", change.pg, config.epoch),
                "retry with the current cluster map",
            );
        }
        match change.kind {
            PgChangeKind::HandOver => {
                self.hand_over(record);
                return done();
            }
            PgChangeKind::RemoveIsr(device) => {
                if device == change.proposer || !config.isr.contains(&device) {
                    return wrong_member(change.pg, device, "not an in-sync secondary copy");
                }
                record.remove_isr(device);
                record.add_learner(device);
            }
            PgChangeKind::Release(device) => {
                if !config.keeps(device) || config.keeps_newer(device) {
                    return wrong_member(change.pg, device, "not an older copy that is set aside");
                }
                record.config.release(device);
            }
            PgChangeKind::KeepNewer(device) => {
                if !config.keeps(device) && !config.learners.contains(&device) {
                    return wrong_member(change.pg, device, "neither catching up nor set aside");
                }
                record.drop_learner(device);
                record.config.keep(device, true);
                hold_shards(&mut record.config);
            }
            PgChangeKind::ShardsComplete(..)
            | PgChangeKind::ReleaseShards(..)
            | PgChangeKind::RowEmptied(_)
            | PgChangeKind::ShardsIncomplete(..) => {
                if change_rows(&mut record.config, change.kind).is_none() {
                    let message = format!("The rows of placement group {} do not allow this change", change.pg);
                    return refuse(ErrorCode::WrongState, message, "retry with the current cluster map");
                }
            }
            PgChangeKind::AddIsr(device) => {
                self.check_add_isr(&record, device)?;
                record.add_isr(device);
                // A learner is fed by an active primary alone: it has waited out all earlier leases.
                record.earlier_leases_over = true;
            }
        }
        self.put_pg(record);
        self.refresh_suspicion();
        done()
    }

    /// A refused change does not hold up the others. Its primary goes by the map, and asks again for what it still needs.
    pub(super) fn change_pgs(&mut self, changes: &[PgChange]) -> CommandResult {
        if changes.len() > PG_CHANGES_MAX {
            return refuse(ErrorCode::TooMany, "Too many changes in one command", "");
        }
        for change in changes {
            let _skipped = self.change_pg(change);
        }
        done()
    }

    /// The primary was active, so earlier leases are over, and has released its own: nobody holds any, and the next one
    /// need not wait (I14).
    fn hand_over(&mut self, mut record: PgRecord) {
        let chosen = self.choose_primary(&record, record.config.transfer_target, &self.leads_in(&record));
        (record.leader, record.earlier_leases_over) = (None, true);
        self.appoint(&mut record, chosen);
        self.put_pg_of_term(record, true);
    }

    fn check_add_isr(&self, record: &PgRecord, device: DeviceId) -> Result<(), CommandError> {
        let pg = record.config.pg;
        if !record.config.learners.contains(&device) {
            return wrong_member(pg, device, "not a copy that is catching up");
        }
        if !self.is_fit(device) {
            // I4: failed, or of another incarnation; or its process is taken to be dead.
            return wrong_member(pg, device, "not a usable copy");
        }
        if !self.is_separate(record, device) {
            return wrong_member(pg, device, "in the same fault unit as an in-sync copy");
        }
        let copies = usize::from(self.pools.get(&pg.pool).map_or(0, |pool| pool.copies));
        let replacing = record.replacing.is_some_and(|replacing| replacing.to == device);
        // One in maintenance, or in a zone that was away, catches up although another copy was made for it.
        let is_needed = replacing || self.is_in_maintenance(device) || self.relieves_zone(record, device);
        if !is_needed && self.count_copies(self.counted_isr(record)) >= copies {
            return wrong_member(pg, device, "not needed any more");
        }
        Ok(())
    }

    /// In-sync members that are to stay.
    pub(crate) fn staying_isr<'a>(&'a self, record: &'a PgRecord) -> impl Iterator<Item = DeviceId> + 'a {
        record.config.isr.iter().copied().filter(|device| self.is_staying(*device))
    }

    /// In-sync members that are copies which the pool demands.
    pub(crate) fn counted_isr<'a>(&'a self, record: &'a PgRecord) -> impl Iterator<Item = DeviceId> + 'a {
        record.config.isr.iter().copied().filter(|device| self.is_counted(*device))
    }

    /// How many copies these devices count as: those in one fault unit fail together (P6). A group has two such copies while one
    /// moves within a server or fault set.
    pub fn spread(&self, devices: impl Iterator<Item = DeviceId>) -> usize {
        devices.filter_map(|device| self.fault_unit(device)).collect::<BTreeSet<_>>().len()
    }

    /// The same by the rules that are in force.
    pub(super) fn count_copies(&self, devices: impl Iterator<Item = DeviceId>) -> usize {
        if self.log_rules >= SPREAD_COPIES { self.spread(devices) } else { devices.count() }
    }

    /// True if the device shares no fault unit with an in-sync member that stays beside it.
    pub(crate) fn is_separate(&self, record: &PgRecord, device: DeviceId) -> bool {
        let unit = self.fault_unit(device);
        let leaving = record.replacing.filter(|replacing| replacing.to == device).map(|replacing| replacing.from);
        self.staying_isr(record)
            .filter(|member| Some(*member) != leaving && *member != device)
            .all(|member| self.fault_unit(member) != unit)
    }

    /// True if a replacement was planned between two in-sync members that are both needed by now: another one has left the group.
    pub(crate) fn is_moot(&self, record: &PgRecord) -> bool {
        let Some(Replacement { from, to }) = record.replacing else { return false };
        let copies = usize::from(self.pools.get(&record.config.pg.pool).map_or(0, |pool| pool.copies));
        let is_copy = |device: DeviceId| record.config.isr.contains(&device) && self.is_counted(device);
        is_copy(from)
            && is_copy(to)
            && self.fault_unit(from) != self.fault_unit(to)
            && self.counted_isr(record).count() <= copies
    }

    /// The leader's changes. Each stands alone; one that is out of date is skipped.
    pub(super) fn update_pgs(&mut self, updates: &[PgUpdate]) -> CommandResult {
        if updates.len() > PG_UPDATES_MAX {
            return refuse(ErrorCode::TooMany, "Too many changes in one command", "");
        }
        for update in updates {
            let Some(mut record) = self.pgs.get(&update.pg).cloned() else { continue };
            if record.config.epoch == update.epoch && self.update_pg(&mut record, update.kind) {
                self.put_pg(record);
            }
        }
        self.refresh_suspicion();
        done()
    }

    /// Edits the group; false if the change is not allowed as things are.
    fn update_pg(&self, record: &mut PgRecord, kind: PgUpdateKind) -> bool {
        match kind {
            PgUpdateKind::AppointPrimary { device, incarnation } => {
                let process = self.sds_of(device).and_then(|sds| sds.incarnation);
                let allowed =
                    self.can_lead(record, device) && process == Some(incarnation) && record.config.primary.is_none();
                if allowed {
                    self.appoint(record, Some(device));
                }
                allowed
            }
            PgUpdateKind::ReplacePrimary { device, incarnation } => {
                let process = self.sds_of(device).and_then(|sds| sds.incarnation);
                let is_another = record.config.primary.is_some_and(|primary| primary != device);
                let allowed = is_another && self.can_lead(record, device) && process == Some(incarnation);
                if allowed {
                    self.appoint(record, Some(device));
                }
                allowed
            }
            PgUpdateKind::SetAside { device } => {
                let leads = record.config.primary.filter(|primary| *primary != device);
                let allowed = leads.is_some_and(|primary| self.can_lead(record, primary)) && record.remove_isr(device);
                if allowed {
                    record.add_learner(device);
                }
                allowed
            }
            PgUpdateKind::MovePrimary { device } => {
                let config = &record.config;
                let moves = config.primary.is_some_and(|primary| primary != device) && config.transfer_target.is_none();
                let allowed = moves && self.can_lead(record, device);
                if allowed {
                    record.config.transfer_target = Some(device);
                }
                allowed
            }
            PgUpdateKind::AddLearner { device, replaces } => {
                let pool = self.devices.get(&device).map(|device| device.pool);
                let known = replaces.is_none_or(|from| record.config.names(from));
                let is_taken = record.config.names(device) || record.config.keeps_newer(device);
                if !known || is_taken || pool != Some(record.config.pg.pool) {
                    return false;
                }
                let mut trial = record.clone();
                if let Some(from) = replaces {
                    if record.replacing.is_some() {
                        return false;
                    }
                    trial.replacing = Some(Replacement { from, to: device });
                }
                trial.add_learner(device);
                if self.log_rules >= NEW_COPIES {
                    trial.new_copies.insert(device);
                }
                let allowed = self.is_fit(device) && self.is_staying(device) && self.is_separate(&trial, device);
                if allowed {
                    *record = trial;
                }
                allowed
            }
            PgUpdateKind::DropLearner { device } => {
                let allowed = record.config.learners.contains(&device);
                if allowed {
                    self.retire(record, device);
                }
                allowed
            }
            PgUpdateKind::DropLearnersBefore { device } => {
                let place = record.config.learners.iter().position(|learner| *learner == device).unwrap_or_default();
                // Those that are not there are in nobody's way, and perhaps needed if the removal is refused.
                let before = record.config.learners[..place].iter().copied().filter(|learner| self.is_fit(*learner));
                let before: Vec<DeviceId> = before.collect();
                before.iter().for_each(|learner| self.retire(record, *learner));
                !before.is_empty()
            }
            PgUpdateKind::RemoveSurplus { device } => {
                let copies = usize::from(self.pools.get(&record.config.pg.pool).map_or(u8::MAX, |pool| pool.copies));
                let left = self.counted_isr(record).filter(|member| *member != device && self.is_fit(*member));
                let left = self.count_copies(left);
                let allowed = record.config.primary.is_some_and(|primary| primary != device)
                    && record.config.isr.contains(&device)
                    && left >= copies;
                if allowed {
                    record.remove_isr(device);
                    self.retire(record, device);
                }
                allowed
            }
            PgUpdateKind::ForgetReplacement => {
                let allowed = self.is_moot(record);
                if allowed {
                    record.replacing = None;
                }
                allowed
            }
        }
    }

    /// The primaries of these groups are active: they have brought their members to their log, and earlier primaries hold
    /// no lease any more.
    pub(super) fn pgs_active(&mut self, groups: &[(PgId, Epoch)]) -> CommandResult {
        if groups.len() > PG_UPDATES_MAX {
            return refuse(ErrorCode::TooMany, "Too many changes in one command", "");
        }
        for (pg, epoch) in groups {
            let Some(mut record) = self.pgs.get(pg).cloned() else { continue };
            if record.config.epoch == *epoch && record.config.primary.is_some() {
                record.earlier_leases_over = true;
                record.uncertain.clear();
                record.config.rest_given_up = false;
                self.put_pg(record);
            }
        }
        done()
    }
}

fn wrong_member<T>(pg: PgId, device: DeviceId, what: &str) -> Result<T, CommandError> {
    refuse(
        ErrorCode::WrongState,
        format!("Device {device} is {what} in placement group {pg}"),
        "retry with the current cluster map",
    )
}
