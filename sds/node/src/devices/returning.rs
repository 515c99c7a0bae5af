//! Devices that fail, and how they are opened again (I22, F13, F14).
//!
//! A store stops at its first write or flush error. The device is then opened again as after a power cut: every 10 s while I/O hangs
//! without it or no manager answers, and once whenever an operator clears its error.
//!
//! The managers refuse a device that has counted fewer openings than they have, as a restored image has, and distrust its copies. It is
//! then opened once more with a higher count, so that its copies can catch up (I62).
//!
//! Always true: a new opening is presented only after the map has shown the device as failed. So every group that it led has a new
//! term before a new replica on it acts (I2).

use mdm_api::ids::DeviceId;
use mdm_api::model::{self, DeviceState};

use super::Devices;
use super::cx::{Cx, DeviceNews, Due};
use super::device::{Failure, Stage};
use crate::process::Process;

/// Time between two attempts.
const RETRY_MS: u64 = 10_000;

impl Devices {
    /// The store has failed. Everything on it ends here, and the system is told.
    pub(crate) fn device_failed(&mut self, cx: &mut Cx<'_>, device: DeviceId, reason: String) {
        cx.counters.device_failures += 1;
        self.stop_device(cx, device, reason.clone());
        if let Some(slot) = self.all.get_mut(&device) {
            let next_attempt = cx.now().plus_ms(RETRY_MS);
            slot.failure = Some(Failure { reason, next_attempt, had_error: false, is_attempted: false });
        }
        self.report_failure(cx, device);
        cx.due.push(Due::Register);
    }

    fn report_failure(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        let Some(slot) = self.all.get(&device) else { return };
        let Some(failure) = &slot.failure else { return };
        let open_count = slot.last_open_count.max(cx.map().device(device).map_or(0, |record| record.open_count));
        cx.tell(device, DeviceNews::Fail(open_count, failure.reason.clone()));
    }

    /// Takes the next step for each failed device.
    pub(crate) fn attend_failed_devices(&mut self, cx: &mut Cx<'_>) {
        if !cx.process.is_current() {
            return self.retry_unregistered(cx);
        }
        let has_failed =
            |record: &&model::Device| record.state == DeviceState::Failed || self.all[&record.id].failure.is_some();
        let own = self.all.keys().filter_map(|device| cx.map().device(*device));
        for record in own.filter(has_failed).cloned().collect::<Vec<_>>() {
            self.attend(cx, &record);
        }
        let stopped = self.all.iter().filter(|(_, slot)| matches!(slot.stage, Stage::Stopped { .. }));
        let outdated = stopped.filter(|(device, _)| self.outdated_record(cx.process, **device).is_some());
        for (device, path) in Vec::from_iter(outdated.map(|(device, slot)| (*device, slot.path.clone()))) {
            self.open_device(cx, device, path);
        }
    }

    /// The record of a device whose last opening the managers have refused for its low count.
    pub(super) fn outdated_record<'a>(&self, process: &'a Process, device: DeviceId) -> Option<&'a model::Device> {
        let (slot, record) = (self.all.get(&device)?, process.map().device(device)?);
        let is_distrusted = record.suspect && record.state != DeviceState::Failed && record.sds == process.sds();
        let is_refused = slot.failure.is_none() && record.opened_by != process.incarnation();
        (is_distrusted && is_refused && (1..=record.open_count).contains(&slot.last_open_count)).then_some(record)
    }

    /// No manager has accepted this process yet. The managers may be lost, and their rescue waits for all devices.
    fn retry_unregistered(&mut self, cx: &mut Cx<'_>) {
        let (now, mut due) = (cx.now(), Vec::new());
        for (device, slot) in self.all.iter_mut().filter(|(_, slot)| slot.is_closed()) {
            if let Some(failure) = slot.failure.as_mut().filter(|failure| failure.next_attempt <= now) {
                failure.next_attempt = now.plus_ms(RETRY_MS);
                due.push((*device, slot.path.clone()));
            }
        }
        due.into_iter().for_each(|(device, path)| self.open_device(cx, device, path));
    }

    fn attend(&mut self, cx: &mut Cx<'_>, record: &model::Device) {
        let (now, device, is_usable) = (cx.now(), record.id, self.is_usable(cx.process, record.id));
        let Some(slot) = self.all.get_mut(&device) else { return };
        if is_usable {
            slot.failure = None;
            return;
        }
        let (is_closed, problem) = (slot.is_closed(), slot.problem(now));
        if is_closed {
            slot.last_open_count = slot.last_open_count.max(record.open_count);
        }
        let failure = slot.failure.get_or_insert_with(|| {
            let reason = record.error.clone().unwrap_or_default();
            Failure { reason, next_attempt: now, had_error: false, is_attempted: false }
        });
        let is_failed = record.state == DeviceState::Failed;
        let is_cleared = is_failed && record.error.is_none();
        let was_just_cleared = std::mem::replace(&mut failure.had_error, record.error.is_some()) && is_cleared;
        if std::mem::replace(&mut failure.is_attempted, !is_closed) && is_closed {
            failure.next_attempt = now.plus_ms(RETRY_MS);
            if let Some(problem) = problem {
                failure.reason = problem;
            }
            if is_cleared {
                self.report_failure(cx, device); // The operator is waiting for the result.
            }
            return;
        }
        if now < failure.next_attempt && !was_just_cleared {
            return;
        }
        failure.next_attempt = now.plus_ms(RETRY_MS);
        if !is_failed {
            // The managers may be lost. Their rescue needs to know what is on the device, and may lose an earlier report.
            self.report_failure(cx, device);
        }
        if is_closed && (!is_failed || record.may_return() || is_awaited(cx.process, record)) {
            self.open_device(cx, device, record.path.clone());
            if let Some(failure) = self.all.get_mut(&device).and_then(|slot| slot.failure.as_mut()) {
                failure.is_attempted = true;
            }
        }
    }
}

/// True if I/O hangs until this failed device returns.
fn is_awaited(process: &Process, device: &model::Device) -> bool {
    let min_isr = process.map().storage_pool(device.pool).map_or(1, |pool| pool.min_isr);
    let mut configs = process.map().pgs().filter(|config| config.pg.pool == device.pool);
    let works = |holder: DeviceId| {
        let holder = process.map().device(holder).filter(|holder| holder.state != DeviceState::Failed);
        holder.is_some_and(|holder| {
            process.map().sds(holder.sds).is_some_and(|sds| sds.connected && sds.incarnation == holder.opened_by)
        })
    };
    configs.any(|config| {
        config.waits_for(device.id, min_isr, |devices| process.spread(devices))
            || config.extra.rows.iter().any(|row| row.needs_shards_of(device.id, works))
    })
}
