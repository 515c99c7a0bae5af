//! The way of a device, from path to open store and to their end.
//!
//! ```text
//!               OpenDevice          not formatted, Adding
//!   (new) ──▶ Asked ──▶ Formatting ──▶ Opening ──▶ Loading ──▶ Open ──▶ Stopped
//!               │  └──────────────────▶                          ▲
//!               └──▶ Absent (tried again)          presented by PresentDevice, DeviceReady or RegisterSds
//! ```
//!
//! A device is used by replicas only while it is `Open` and the map says that this very process holds it. A device that has
//! failed can go from `Stopped` to `Asked` again: see [`super::returning`]. One that leaves the system ends in `Erasing`: see
//! [`super::erasure`].

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use mdm_api::ids::DeviceId;
use mdm_api::model::{self, DeviceState};
use mdm_api::usage::Latency;
use sds_api::answer::Answer;
use sds_api::id_table::IdTable;
use sds_store::format::{FormatParameters, Formatter};
use sds_store::io::{DiskDone, DiskError, DiskRequest};
use sds_store::open::{OpenParameters, Opened, Opener};
use sds_store::recovered::Verdict;
use sds_store::store::Options;

use super::Devices;
use super::cx::{Cx, DeviceNews, Due};
use super::device::{Device, Doubts, Facts, Open, Stage};
use super::disk_queue::DiskQueue;
use super::loading::Loading;
use super::new_disks::{Next, after_refused_format, check_wwn};
use super::opening::Opening;
use super::store::OpenStore;
use crate::action::{Action, Severity};
use crate::event::KnownDevice;
use crate::work::Outcome;

/// How often a device that could not be opened is tried again.
const REOPEN_MS: u64 = 2000;
/// How long a device waits while another one is being opened at the same path.
const PATH_BUSY_MS: u64 = 200;

impl Devices {
    pub(crate) fn boot(&mut self, cx: &mut Cx<'_>, devices: Vec<KnownDevice>) {
        for known in devices {
            self.open_device(cx, known.device, known.path);
        }
        cx.due.push(Due::Register);
    }

    pub(super) fn open_device(&mut self, cx: &mut Cx<'_>, device: DeviceId, path: String) {
        let mut slot = Device::new(path.clone(), Stage::Requested, cx.now());
        if let Some(before) = self.all.remove(&device) {
            (slot.refused, slot.failure, slot.last_open_count) =
                (before.refused, before.failure, before.last_open_count);
        }
        // A new disk may have the path of the device that it replaces. Only one of them can lock it at a time.
        let is_in_the_way = |other: &Device| other.path == path && !other.is_closed() && other.open().is_none();
        if self.all.values().any(is_in_the_way) {
            slot.stage = Stage::Absent { again: cx.now().plus_ms(PATH_BUSY_MS) };
        } else {
            cx.act(Action::OpenDevice { device, path });
        }
        self.all.insert(device, slot);
    }

    /// Compares with the map: new devices, failed ones, removed ones.
    pub(crate) fn adopt_devices(&mut self, cx: &mut Cx<'_>) {
        let sds = cx.process.sds();
        if !cx.process.is_current() {
            return;
        }
        let mine = cx.map().devices().filter(|device| device.sds == sds);
        let wanted: BTreeMap<DeviceId, model::Device> = mine.map(|device| (device.id, device.clone())).collect();
        let gone: Vec<DeviceId> = self.all.keys().filter(|device| !wanted.contains_key(device)).copied().collect();
        for device in gone {
            self.drop_device(cx, device);
        }
        for (device, record) in wanted {
            match self.all.entry(device) {
                Entry::Occupied(_) => self.present(cx, device),
                Entry::Vacant(slot) if record.state == DeviceState::Failed => {
                    let stage = Stage::Stopped { reason: record.error.unwrap_or_else(|| "it has failed".to_owned()) };
                    slot.insert(Device::new(record.path, stage, cx.now()));
                }
                Entry::Vacant(_) => self.open_device(cx, device, record.path),
            }
        }
        self.attend_failed_devices(cx);
    }

    /// Tells the system that this process holds the device, if it does not know.
    fn present(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        let (Some(open_count), Some(record)) = (self.open_count(device), cx.map().device(device)) else { return };
        let has_failed = self.all.get(&device).is_some_and(|slot| slot.failure.is_some());
        let is_due = record.state == DeviceState::Failed || !has_failed && record.opened_by != cx.process.incarnation();
        if !is_due || !cx.process.is_current() {
            return;
        }
        let is_new = record.state == DeviceState::Adding;
        cx.tell(device, if is_new { DeviceNews::Ready } else { DeviceNews::Present(open_count) });
    }

    pub(crate) fn reopen_devices(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now();
        let due =
            |slot: &Device| slot.failure.is_none() && matches!(slot.stage, Stage::Absent { again } if again <= now);
        let due: Vec<(DeviceId, String)> =
            self.all.iter().filter(|(_, slot)| due(slot)).map(|(id, slot)| (*id, slot.path.clone())).collect();
        for (device, path) in due {
            // The map may know a better path by now.
            let path = cx.map().device(device).map_or(path, |record| record.path.clone());
            self.open_device(cx, device, path);
        }
    }

    /// The device is not where the map has it.
    pub(crate) fn device_moved(&mut self, cx: &mut Cx<'_>, device: DeviceId, path: String) {
        let Some(slot) = self.all.get_mut(&device).filter(|slot| slot.path != path) else { return };
        let text = format!("device {device} is not at {}: it was found at {path}", slot.path);
        cx.act(Action::notice(Severity::Warning, text));
        slot.path = path;
    }

    pub(crate) fn device_opened(&mut self, cx: &mut Cx<'_>, device: DeviceId, result: Result<u64, String>) {
        if !self.all.get(&device).is_some_and(|slot| matches!(slot.stage, Stage::Requested)) {
            if result.is_ok() && !self.all.contains_key(&device) {
                cx.act(Action::CloseDevice { device }); // it was removed while it was being opened
            }
            return;
        }
        if let (Some(slot), Ok(size_bytes)) = (self.all.get_mut(&device), &result) {
            slot.disk_bytes = *size_bytes;
        }
        match result {
            Err(reason) => self.not_opened(cx, device, reason),
            Ok(size_bytes) if cx.process.is_adding(device) => {
                match check_wwn(cx.process, device, self.all.get(&device).and_then(|slot| slot.label.as_ref())) {
                    Ok(()) => self.format(cx, device, size_bytes, false),
                    Err(reason) => self.not_opened(cx, device, reason),
                }
            }
            Ok(size_bytes) => self.read_in(cx, device, size_bytes),
        }
        cx.due.push(Due::Register);
    }

    pub(super) fn not_opened(&mut self, cx: &mut Cx<'_>, device: DeviceId, reason: String) {
        if cx.process.is_adding(device) {
            cx.tell(device, DeviceNews::Refuse(reason.clone()));
            self.stop_device(cx, device, reason);
        } else if let Some(slot) = self.all.get_mut(&device) {
            if slot.refused.as_ref() != Some(&reason) {
                cx.act(Action::notice(Severity::Error, format!("device {device}: {reason}")));
                slot.refused = Some(reason);
            }
            self.slices.close(std::mem::replace(&mut slot.stage, Stage::Absent { again: cx.now().plus_ms(REOPEN_MS) }));
        }
    }

    fn format(&mut self, cx: &mut Cx<'_>, device: DeviceId, size_bytes: u64, forced: bool) {
        let Some(record) = cx.map().device(device) else { return };
        // Salts need only differ between lives of devices: the device's incarnation and the process's seed see to that.
        let mixed =
            blake3::hash(&[cx.process.settings().seed.to_le_bytes(), record.incarnation.0.to_le_bytes()].concat());
        let salt = mixed.as_bytes()[..8].iter().fold(0_u64, |salt, byte| salt << 8 | u64::from(*byte));
        let parameters = FormatParameters {
            system: cx.process.settings().system,
            device,
            incarnation: record.incarnation,
            size_bytes,
            salt,
            journal_bytes: cx.process.settings().journal_bytes,
            force: forced,
        };
        let format = if self.keeps_first_format { Formatter::of_first_format } else { Formatter::new };
        match format(parameters) {
            Ok(mut formatter) => {
                let mut requests = Vec::new();
                formatter.start(&mut requests);
                let Some(slot) = self.all.get_mut(&device) else { return };
                slot.format_operations = requests.len();
                let stage = Stage::Formatting { formatter: Box::new(formatter), size_bytes, ended: None };
                self.enter(device, stage, requests);
            }
            Err(error) => self.not_opened(cx, device, error.to_string()),
        }
    }

    fn read_in(&mut self, cx: &mut Cx<'_>, device: DeviceId, size_bytes: u64) {
        let incarnation = cx.map().device(device).map(|record| record.incarnation);
        let system = Some(cx.process.settings().system);
        let options = Options {
            scrub_period_ms: cx.process.settings().scrub_period_ms,
            searches_journal: !self.skips_journal_search,
            slice_layers: cx.process.limits().slice_layers,
            dirty_pages_max: cx.process.limits().dirty_pages_max,
            ..Options::default()
        };
        let after_open_count = self.outdated_record(cx.process, device).map_or(0, |record| record.open_count);
        let parameters =
            OpenParameters { size_bytes, system, device: Some(device), incarnation, after_open_count, options };
        let mut opener = Opener::new(parameters);
        let mut requests = Vec::new();
        match opener.start(&mut requests) {
            Ok(()) => self.enter(device, Stage::Opening { opening: Opening::new(Box::new(opener)) }, requests),
            Err(error) => {
                cx.act(Action::CloseDevice { device });
                self.not_opened(cx, device, error.to_string());
            }
        }
    }

    fn enter(&mut self, device: DeviceId, stage: Stage, requests: Vec<DiskRequest>) {
        if let Some(slot) = self.all.get_mut(&device) {
            slot.stage = stage;
            slot.outbox.extend(requests);
        }
    }

    fn format_step(&mut self, cx: &mut Cx<'_>, device: DeviceId, done: DiskDone) {
        let Some(slot) = self.all.get_mut(&device) else { return };
        let Stage::Formatting { formatter, size_bytes, ended } = &mut slot.stage else { return };
        slot.format_operations = slot.format_operations.saturating_sub(1);
        if ended.is_none() {
            let mut requests = Vec::new();
            *ended = formatter.step(done, &mut requests).map(|result| result.map(|_| ()));
            slot.format_operations += requests.len();
            slot.outbox.extend(requests);
        }
        if slot.format_operations > 0 {
            return;
        }
        let size_bytes = *size_bytes;
        match ended.take() {
            None => {}
            Some(Ok(())) => self.read_in(cx, device, size_bytes),
            Some(Err(error)) => match after_refused_format(cx.process, device, &error) {
                Next::Open => self.read_in(cx, device, size_bytes),
                Next::Erase => self.format(cx, device, size_bytes, true),
                Next::Refuse(reason) => self.not_opened(cx, device, reason),
            },
        }
    }

    pub(super) fn open_step(&mut self, cx: &mut Cx<'_>, device: DeviceId, done: DiskDone) {
        let Some(slot) = self.all.get_mut(&device) else { return };
        let Stage::Opening { opening } = &mut slot.stage else { return };
        let mut requests = Vec::new();
        let result = opening.handle(done, &mut requests);
        slot.outbox.extend(requests);
        match result {
            None => {}
            Some(Err(error)) => self.end_opening(cx, device, error.to_string()),
            Some(Ok(Opened { mut store, recovered })) => {
                store.hold_journal(true);
                let incarnation = store.super_block().incarnation;
                slot.queue.data_offset = Some(store.super_block().geometry.data_offset);
                let facts = Facts { incarnation, open_count: recovered.open_count, verdict: recovered.verdict };
                let mut store = Box::new(OpenStore::new(store));
                let mut loading = Loading::new(recovered);
                loading.proceed(cx.process.now(), &mut store, cx.work.outcomes());
                slot.stage = Stage::Loading { store, loading, facts };
                cx.work.queue_outcomes(device);
                self.loaded(cx, device);
            }
        }
    }

    /// The opening has failed.
    pub(super) fn end_opening(&mut self, cx: &mut Cx<'_>, device: DeviceId, reason: String) {
        self.all.entry(device).and_modify(|slot| slot.outbox.clear());
        cx.act(Action::CloseDevice { device });
        self.not_opened(cx, device, reason);
        cx.due.push(Due::Register);
    }

    /// An entry was read back while loading.
    pub(crate) fn entry_loaded(&mut self, cx: &mut Cx<'_>, device: DeviceId, outcome: Outcome) {
        let Some(slot) = self.all.get_mut(&device) else { return };
        let Stage::Loading { store, loading, .. } = &mut slot.stage else { return };
        match outcome {
            Outcome::Entry { pg, result: Ok(Answer::Entry(entry)), .. } => loading.arrived(pg, entry),
            Outcome::Entry { pg, seq, result: Err(error) } => {
                if loading.lost(pg, seq) {
                    let text = format!("device {device}: entry {seq} of group {pg} is lost: {error}");
                    cx.act(Action::notice(Severity::Error, text));
                }
            }
            _ => return,
        }
        loading.proceed(cx.process.now(), store, cx.work.outcomes());
        cx.work.queue_outcomes(device);
        self.loaded(cx, device);
    }

    fn loaded(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        let Some(slot) = self.all.get_mut(&device) else { return };
        if !matches!(&slot.stage, Stage::Loading { loading, .. } if loading.is_done()) {
            return;
        }
        let stage = std::mem::replace(&mut slot.stage, Stage::Requested);
        let Stage::Loading { store, loading, mut facts } = stage else { return };
        let (verdict, recovered) = loading.finish();
        facts.verdict = verdict;
        let doubts = Doubts::of(verdict);
        slot.refused = None;
        let mut store = *store;
        store.follow_branches(self.branches.clone());
        let (latency, fast_reads) = (Latency::default(), IdTable::default());
        let open = Open {
            store,
            facts,
            recovered,
            losses: None,
            doubts,
            is_accepted: false,
            latency,
            fast_reads,
            estimate: None,
        };
        slot.stage = Stage::Open(Box::new(open));
        let text = format!("device {device} at {}: open, {}", slot.path, describe(verdict));
        let severity = if verdict == Verdict::Clean { Severity::Information } else { Severity::Warning };
        cx.act(Action::notice(severity, text));
        self.save_device_list(cx);
        cx.due.push(Due::Register);
        self.present(cx, device);
    }

    fn save_device_list(&self, cx: &mut Cx<'_>) {
        let open = self.all.iter().filter(|(_, slot)| !matches!(slot.stage, Stage::Stopped { .. }));
        let list = open.map(|(device, slot)| KnownDevice { device: *device, path: slot.path.clone() }).collect();
        cx.act(Action::SaveDeviceList(list));
    }

    /// The medium does nothing any more (F19).
    pub(crate) fn device_gone(&mut self, cx: &mut Cx<'_>, device: DeviceId, cause: DiskError) {
        let Some(slot) = self.all.get_mut(&device) else { return };
        match &mut slot.stage {
            Stage::Open(open) => open.store.device_gone(cause, cx.work.outcomes()),
            Stage::Loading { store, .. } => store.device_gone(cause, cx.work.outcomes()),
            Stage::Formatting { .. } | Stage::Opening { .. } => self.end_opening(cx, device, cause.to_string()),
            Stage::Requested | Stage::Absent { .. } | Stage::Erasing(_) | Stage::Stopped { .. } => {}
        }
        cx.work.queue_outcomes(device);
    }

    /// Ends everything on the device, and closes it.
    pub(super) fn stop_device(&mut self, cx: &mut Cx<'_>, device: DeviceId, reason: String) {
        cx.due.push(Due::EndGroups(device));
        let Some(slot) = self.all.get_mut(&device) else { return };
        if matches!(slot.stage, Stage::Stopped { .. }) {
            return;
        }
        cx.act(Action::notice(Severity::Error, format!("device {device} at {}: {reason}", slot.path)));
        if let Stage::Loading { facts, .. } = &slot.stage {
            slot.last_open_count = slot.last_open_count.max(facts.open_count);
        }
        slot.last_open_count = slot.last_open_count.max(slot.open().map_or(0, |open| open.facts.open_count));
        slot.outbox.clear();
        slot.queue = DiskQueue::default();
        self.slices.close(std::mem::replace(&mut slot.stage, Stage::Stopped { reason }));
        cx.act(Action::CloseDevice { device });
    }

    /// The system does not know the device any more.
    fn drop_device(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        cx.due.push(Due::EndGroups(device));
        if let Some(slot) = self.all.remove(&device)
            && !slot.is_closed()
        {
            let text = format!("device {device} at {}: no longer part of the system", slot.path);
            cx.act(Action::notice(Severity::Information, text));
            cx.act(Action::CloseDevice { device });
            self.slices.close(slot.stage);
        }
        self.save_device_list(cx);
    }

    /// Takes the end of an operation of a device that is being formatted or opened.
    pub(crate) fn opening_operation_done(&mut self, cx: &mut Cx<'_>, device: DeviceId, done: DiskDone) {
        match self.all.get(&device).map(|slot| &slot.stage) {
            Some(Stage::Formatting { .. }) => self.format_step(cx, device, done),
            _ => self.open_step(cx, device, done),
        }
    }

    /// The managers have refused a device that was presented to them.
    pub(crate) fn rejected(&mut self, cx: &mut Cx<'_>, device: DeviceId, why: &str) {
        let reason = format!("the system rejects the device: {why}");
        if cx.process.is_adding(device) {
            self.not_opened(cx, device, reason); // The user who adds it is waiting for the result.
        } else {
            self.stop_device(cx, device, reason);
        }
    }

    /// The same at the registration of this process.
    pub(crate) fn rejected_at_start(&mut self, cx: &mut Cx<'_>, device: DeviceId, why: &str) {
        self.stop_device(cx, device, format!("the system rejects the device: {why}"));
    }
}

fn describe(verdict: Verdict) -> String {
    match verdict {
        Verdict::Clean => "clean".to_owned(),
        Verdict::TailUncertain => "clean, but its last journal record is incomplete".to_owned(),
        Verdict::CopiesInDoubt { .. } => {
            "some of its copies were marked SUSPECT at an earlier start; they are rebuilt from other \
             devices that have a good copy"
                .to_owned()
        }
        Verdict::Suspect { why } => {
            format!("damaged: {why}; its copies are rebuilt from other devices that have a good copy")
        }
    }
}
