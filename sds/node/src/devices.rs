//! The devices of this server, from path to open store and to their end.
//!
//! ```text
//!               OpenDevice          not formatted, Adding
//!   (new) ──▶ Asked ──▶ Formatting ──▶ Opening ──▶ Loading ──▶ Open ──▶ Stopped
//!               │  └──────────────────▶                          ▲
//!               └──▶ Absent (tried again)          presented by PresentDevice, DeviceReady or RegisterSds
//! ```
//!
//! A device is used by replicas only while it is `Open` and the map says that this very process holds it. A device that has
//! failed can go from `Stopped` to `Asked` again: see [`crate::returning`]. One that leaves the system ends in `Erasing`: see
//! [`crate::erasure`].

use std::collections::BTreeMap;

use mdm_api::command::{PresentedDevice, StoreVerdict};
use mdm_api::disk::DiskLabel;
use mdm_api::epoch::{JournalPosition, Nanos};
use mdm_api::erasure::ErasureProgress;
use mdm_api::health::DiskHealth;
use mdm_api::ids::{DeviceId, DeviceIncarnation, PgId};
use mdm_api::model::{self, DeviceState};
use mdm_api::usage::Latency;
use sds_api::answer::Answer;
use sds_api::block::AU_BYTES;
use sds_replica::Recovered;
use sds_store::error::FormatError;
use sds_store::format::{FormatParameters, Formatter};
use sds_store::io::{DiskDone, DiskError, DiskRequest};
use sds_store::open::{OpenParameters, Opened, Opener};
use sds_store::recovered::Verdict;
use sds_store::store::Options;

use crate::action::{Action, Severity};
use crate::commands::Purpose;
use crate::disk_meter::DiskMeter;
use crate::disk_queue::DiskQueue;
use crate::doubts::Doubts;
use crate::event::KnownDevice;
use crate::fast_reads::FastReads;
use crate::layer_use::LayerCount;
use crate::loading::Loading;
use crate::new_disks::Next;
use crate::node::{Node, Process, Work};
use crate::opening::{Opening, OpeningMeter};
use crate::report::DeviceStats;
use crate::returning::Failure;
use crate::stall::Stalls;
use crate::stores::{OpenStore, Outcome};

/// How often a device that could not be opened is tried again.
const REOPEN_MS: u64 = 2000;
/// How long a device waits while another one is being opened at the same path.
const PATH_BUSY_MS: u64 = 200;
/// How long a starting server waits for a device that is being opened: the others are needed.
const OPEN_TIMEOUT_MS: u64 = 8000;

/// What the store said when it was opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    incarnation: DeviceIncarnation,
    pub(crate) open_count: u64,
    pub(crate) verdict: Verdict,
}

/// A device that replicas can use.
pub(crate) struct Open {
    pub(crate) store: OpenStore,
    pub(crate) facts: Facts,
    /// What was found of groups for which there is no replica yet.
    pub(crate) recovered: BTreeMap<PgId, Recovered>,
    /// What is still to be done about the verdict.
    pub(crate) doubts: Doubts,
    /// The system has accepted this opening. Until then its journal is held, so that openings of which no manager hears
    /// cannot hide that the disk was rolled back (I62).
    is_accepted: bool,
    /// Of the clients' reads and writes that were led here.
    pub(crate) latency: Latency,
    pub(crate) fast_reads: FastReads,
    /// The estimate of compression that it has begun last.
    pub(crate) estimate: Option<mdm_api::capacity::Estimate>,
}

impl Open {
    /// How far its journal is durable, once the system has accepted this opening.
    pub(crate) fn journal_position(&self) -> Option<JournalPosition> {
        self.is_accepted.then(|| self.store.inner().journal_position())
    }
}

pub(crate) enum Stage {
    Requested,
    /// `ended`: how it ended, while operations are still in flight.
    Formatting {
        formatter: Box<Formatter>,
        size_bytes: u64,
        ended: Option<Result<(), FormatError>>,
    },
    Opening {
        opening: Opening,
    },
    Loading {
        store: Box<OpenStore>,
        loading: Loading,
        facts: Facts,
    },
    Open(Box<Open>),
    /// It could not be opened; tried again at that time.
    Absent {
        again: Nanos,
    },
    /// Its store is closed for good.
    Erasing(ErasureProgress),
    /// Closed after a failure or a refusal.
    Stopped {
        reason: String,
    },
}

/// A device and where it stands.
pub(crate) struct Device {
    pub(crate) path: String,
    pub(crate) stage: Stage,
    pub(crate) outbox: Vec<DiskRequest>,
    /// When it was asked for.
    since: Nanos,
    /// Why it could not be opened the last time, until it can be.
    refused: Option<String>,
    label: Option<DiskLabel>,
    pub(crate) stalls: Stalls,
    pub(crate) meter: DiskMeter,
    pub(crate) queue: DiskQueue,
    /// When an operation last ended, or its opening last advanced.
    pub(crate) progress_at: Option<Nanos>,
    pub(crate) opening_meter: OpeningMeter,
    pub(crate) is_rotational: bool,
    pub(crate) uses_threads: bool,
    /// The present size of its disk.
    pub(crate) disk_bytes: u64,
    pub(crate) can_discard: bool,
    /// Why discards have stopped.
    pub(crate) discard_error: Option<DiskError>,
    pub(crate) layer_count: LayerCount,
    /// Operations of a formatter that have not ended. What comes after it uses the same numbers.
    format_operations: usize,
    /// Set from a failure until the device is in use again.
    pub(crate) failure: Option<Failure>,
    /// The highest open count of the openings that have ended.
    pub(crate) last_open_count: u64,
}

impl Device {
    pub(crate) fn new(path: String, stage: Stage, now: Nanos) -> Self {
        Self {
            path,
            stage,
            outbox: Vec::new(),
            since: now,
            refused: None,
            label: None,
            stalls: Stalls::default(),
            meter: DiskMeter::default(),
            queue: DiskQueue::default(),
            progress_at: None,
            opening_meter: OpeningMeter::new(now),
            is_rotational: false,
            uses_threads: false,
            disk_bytes: 0,
            can_discard: false,
            discard_error: None,
            layer_count: LayerCount::default(),
            format_operations: 0,
            failure: None,
            last_open_count: 0,
        }
    }

    /// True if it is neither open nor being opened.
    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.stage, Stage::Absent { .. } | Stage::Stopped { .. })
    }

    pub(crate) fn open(&self) -> Option<&Open> {
        match &self.stage {
            Stage::Open(open) => Some(open),
            _ => None,
        }
    }

    pub(crate) fn stats(&self, device: DeviceId, health: Option<DiskHealth>, now: Nanos) -> DeviceStats {
        let store = self.open().map(|open| (open.store.space(), open.store.counters()));
        DeviceStats {
            device,
            path: self.path.clone(),
            store,
            trouble: self.problem(now),
            latency: self.meter.histogram,
            health,
        }
    }

    /// Why it is of no use at present.
    pub(crate) fn problem(&self, now: Nanos) -> Option<String> {
        match &self.stage {
            Stage::Stopped { reason } => Some(reason.clone()),
            _ => self.refused.clone().or_else(|| self.stalls.problem(now)),
        }
    }

    /// True if its [`Device::problem`] is a lack of space under it.
    pub(crate) fn is_file_system_full(&self) -> bool {
        !self.is_closed() && self.refused.is_none() && self.stalls.is_file_system_full()
    }

    /// True while its store is being read in, and that advances.
    pub(crate) fn is_opening(&self, now: Nanos) -> bool {
        matches!(self.stage, Stage::Opening { .. } | Stage::Loading { .. })
            && self.failure.is_none()
            && self.problem(now).is_none()
            && self.progress_at.is_some_and(|at| now.ms_since(at) < OPEN_TIMEOUT_MS)
    }

    /// True if a registration need not wait for it.
    fn may_register(&self, now: Nanos) -> bool {
        matches!(self.stage, Stage::Open(_) | Stage::Absent { .. } | Stage::Stopped { .. })
            || self.stalls.is_stalled()
            || now.ms_since(self.since) >= OPEN_TIMEOUT_MS
    }
}

impl Node {
    pub(crate) fn boot(&mut self, devices: Vec<KnownDevice>, out: &mut Vec<Action>) {
        for known in devices {
            self.open_device(known.device, known.path, out);
        }
        self.register_when_ready(out);
    }

    pub(crate) fn open_device(&mut self, device: DeviceId, path: String, out: &mut Vec<Action>) {
        let mut slot = Device::new(path.clone(), Stage::Requested, self.now);
        if let Some(before) = self.devices.remove(&device) {
            (slot.refused, slot.failure, slot.last_open_count) =
                (before.refused, before.failure, before.last_open_count);
        }
        // A new disk may have the path of the device that it replaces. Only one of them can lock it at a time.
        let is_in_the_way = |other: &Device| other.path == path && !other.is_closed() && other.open().is_none();
        if self.devices.values().any(is_in_the_way) {
            slot.stage = Stage::Absent { again: self.now.plus_ms(PATH_BUSY_MS) };
        } else {
            out.push(Action::OpenDevice { device, path });
        }
        self.devices.insert(device, slot);
    }

    pub(crate) fn register_when_ready(&mut self, out: &mut Vec<Action>) {
        let now = self.now;
        if self.process == Process::Opening && self.devices.values().all(|slot| slot.may_register(now)) {
            self.process = Process::Registering;
            self.command(Purpose::Register, out);
        }
    }

    /// Compares with the map: new devices, failed ones, removed ones.
    pub(crate) fn adopt_devices(&mut self, out: &mut Vec<Action>) {
        let sds = self.settings.sds;
        if !self.is_current() {
            return;
        }
        let mine = self.map.devices().filter(|device| device.sds == sds);
        let wanted: BTreeMap<DeviceId, model::Device> = mine.map(|device| (device.id, device.clone())).collect();
        let gone: Vec<DeviceId> = self.devices.keys().filter(|device| !wanted.contains_key(device)).copied().collect();
        for device in gone {
            self.drop_device(device, out);
        }
        for (device, record) in wanted {
            if self.devices.contains_key(&device) {
                self.present(device, out);
            } else if record.state == DeviceState::Failed {
                let stage = Stage::Stopped { reason: record.error.unwrap_or_else(|| "it has failed".to_owned()) };
                self.devices.insert(device, Device::new(record.path, stage, self.now));
            } else {
                self.open_device(device, record.path, out);
            }
        }
        self.attend_failed_devices(out);
    }

    /// Tells the system that this process holds the device, if it does not know.
    fn present(&mut self, device: DeviceId, out: &mut Vec<Action>) {
        let (Some(open_count), Some(record)) = (self.open_count(device), self.map.device(device)) else { return };
        let has_failed = self.devices.get(&device).is_some_and(|slot| slot.failure.is_some());
        let is_due = record.state == DeviceState::Failed || !has_failed && record.opened_by != self.incarnation();
        if !is_due || !self.is_current() {
            return;
        }
        let is_new = record.state == DeviceState::Adding;
        self.command(if is_new { Purpose::Ready(device) } else { Purpose::Present(device, open_count) }, out);
    }

    /// Which opening of the device this is, while it is open.
    pub(crate) fn open_count(&self, device: DeviceId) -> Option<u64> {
        Some(self.devices.get(&device)?.open()?.facts.open_count)
    }

    pub(crate) fn reopen_devices(&mut self, out: &mut Vec<Action>) {
        let now = self.now;
        let due =
            |slot: &Device| slot.failure.is_none() && matches!(slot.stage, Stage::Absent { again } if again <= now);
        let due: Vec<(DeviceId, String)> =
            self.devices.iter().filter(|(_, slot)| due(slot)).map(|(id, slot)| (*id, slot.path.clone())).collect();
        for (device, path) in due {
            // The map may know a better path by now.
            let path = self.map.device(device).map_or(path, |record| record.path.clone());
            self.open_device(device, path, out);
        }
    }

    /// The device is not where the map has it.
    pub(crate) fn device_moved(&mut self, device: DeviceId, path: String, out: &mut Vec<Action>) {
        let Some(slot) = self.devices.get_mut(&device).filter(|slot| slot.path != path) else { return };
        let text = format!("device {device} is not at {}: it was found at {path}", slot.path);
        out.push(Action::notice(Severity::Warning, text));
        slot.path = path;
    }

    pub(crate) fn device_labelled(&mut self, device: DeviceId, label: DiskLabel) {
        if let Some(slot) = self.devices.get_mut(&device) {
            slot.label = Some(label);
        }
    }

    pub(crate) fn follow_media(&mut self) {
        for (device, slot) in &mut self.devices {
            let pool = self.map.device(*device).and_then(|record| self.map.storage_pool(record.pool));
            slot.queue.is_hard_disk = pool.is_some_and(|pool| !pool.media.is_ssd());
        }
    }

    pub(crate) fn health_of(&self, slot: &Device) -> Option<DiskHealth> {
        self.disk_health.get(&slot.label.as_ref()?.serial_number).copied()
    }

    pub(crate) fn device_is_rotational(&mut self, device: DeviceId) {
        if let Some(slot) = self.devices.get_mut(&device) {
            slot.is_rotational = true;
        }
    }

    pub(crate) fn device_uses_threads(&mut self, device: DeviceId) {
        if let Some(slot) = self.devices.get_mut(&device) {
            slot.uses_threads = true;
        }
    }

    pub(crate) fn device_opened(&mut self, device: DeviceId, result: Result<u64, String>, out: &mut Vec<Action>) {
        if !self.devices.get(&device).is_some_and(|slot| matches!(slot.stage, Stage::Requested)) {
            if result.is_ok() && !self.devices.contains_key(&device) {
                out.push(Action::CloseDevice { device }); // it was removed while it was being opened
            }
            return;
        }
        if let (Some(slot), Ok(size_bytes)) = (self.devices.get_mut(&device), &result) {
            slot.disk_bytes = *size_bytes;
        }
        match result {
            Err(reason) => self.not_opened(device, reason, out),
            Ok(size_bytes) if self.is_adding(device) => {
                match self.check_wwn(device, self.devices.get(&device).and_then(|slot| slot.label.as_ref())) {
                    Ok(()) => self.format(device, size_bytes, false, out),
                    Err(reason) => self.not_opened(device, reason, out),
                }
            }
            Ok(size_bytes) => self.read_in(device, size_bytes, out),
        }
        self.register_when_ready(out);
    }

    pub(crate) fn is_adding(&self, device: DeviceId) -> bool {
        self.map.device(device).is_some_and(|record| record.state == DeviceState::Adding)
    }

    pub(crate) fn not_opened(&mut self, device: DeviceId, reason: String, out: &mut Vec<Action>) {
        if self.is_adding(device) {
            self.command(Purpose::Refuse(device, reason.clone()), out);
            self.stop_device(device, reason, out);
        } else if let Some(slot) = self.devices.get_mut(&device) {
            if slot.refused.as_ref() != Some(&reason) {
                out.push(Action::notice(Severity::Error, format!("device {device}: {reason}")));
                slot.refused = Some(reason);
            }
            self.slices.close(std::mem::replace(&mut slot.stage, Stage::Absent { again: self.now.plus_ms(REOPEN_MS) }));
        }
    }

    fn format(&mut self, device: DeviceId, size_bytes: u64, forced: bool, out: &mut Vec<Action>) {
        let Some(record) = self.map.device(device) else { return };
        // Salts need only differ between lives of devices: the device's incarnation and the process's seed see to that.
        let mixed = blake3::hash(&[self.settings.seed.to_le_bytes(), record.incarnation.0.to_le_bytes()].concat());
        let salt = mixed.as_bytes()[..8].iter().fold(0_u64, |salt, byte| salt << 8 | u64::from(*byte));
        let parameters = FormatParameters {
            system: self.settings.system,
            device,
            incarnation: record.incarnation,
            size_bytes,
            salt,
            journal_bytes: self.settings.journal_bytes,
            force: forced,
        };
        let format = if self.keeps_first_format { Formatter::of_first_format } else { Formatter::new };
        match format(parameters) {
            Ok(mut formatter) => {
                let mut requests = Vec::new();
                formatter.start(&mut requests);
                let Some(slot) = self.devices.get_mut(&device) else { return };
                slot.format_operations = requests.len();
                let stage = Stage::Formatting { formatter: Box::new(formatter), size_bytes, ended: None };
                self.enter(device, stage, requests);
            }
            Err(error) => self.not_opened(device, error.to_string(), out),
        }
    }

    fn read_in(&mut self, device: DeviceId, size_bytes: u64, out: &mut Vec<Action>) {
        let incarnation = self.map.device(device).map(|record| record.incarnation);
        let system = Some(self.settings.system);
        let options = Options {
            scrub_period_ms: self.settings.scrub_period_ms,
            searches_journal: self.searches_journals,
            slice_layers: self.slices.limits.slice_layers,
            dirty_pages_max: self.slices.limits.dirty_pages_max,
            ..Options::default()
        };
        let after_open_count = self.outdated_record(device).map_or(0, |record| record.open_count);
        let parameters =
            OpenParameters { size_bytes, system, device: Some(device), incarnation, after_open_count, options };
        let mut opener = Opener::new(parameters);
        let mut requests = Vec::new();
        match opener.start(&mut requests) {
            Ok(()) => self.enter(device, Stage::Opening { opening: Opening::new(Box::new(opener)) }, requests),
            Err(error) => {
                out.push(Action::CloseDevice { device });
                self.not_opened(device, error.to_string(), out);
            }
        }
    }

    fn enter(&mut self, device: DeviceId, stage: Stage, requests: Vec<DiskRequest>) {
        if let Some(slot) = self.devices.get_mut(&device) {
            slot.stage = stage;
            slot.outbox.extend(requests);
        }
    }

    pub(crate) fn device_disk(&mut self, device: DeviceId, done: Vec<DiskDone>, out: &mut Vec<Action>) {
        if let Some(slot) = self.devices.get_mut(&device) {
            for done in &done {
                slot.meter.ended(self.now, done.id);
                slot.queue.ended(done.id);
            }
            slot.progress_at = Some(self.now);
        }
        for done in done {
            let Some(slot) = self.devices.get_mut(&device) else { return };
            match &mut slot.stage {
                Stage::Open(open) => match open.fast_reads.remove(done.id.0) {
                    Some(read) => self.end_fast_read(device, read, done, out),
                    None => open.store.disk(self.now, done, &mut self.outcomes),
                },
                Stage::Formatting { .. } => self.format_step(device, done, out),
                Stage::Opening { .. } => self.open_step(device, done, out),
                Stage::Loading { store, .. } => store.disk(self.now, done, &mut self.outcomes),
                Stage::Requested | Stage::Absent { .. } | Stage::Erasing(_) | Stage::Stopped { .. } => {}
            }
        }
        self.run_outcomes(device, out);
        self.release_held_requests(device);
    }

    /// What came out of the store is work to be done.
    #[inline(always)]
    pub(crate) fn queue_outcomes(&mut self, device: DeviceId) {
        if !self.outcomes.is_empty() {
            self.work.extend(self.outcomes.drain(..).map(|outcome| Work::Store { device, outcome }));
        }
    }

    pub(crate) fn release_held_requests(&mut self, device: DeviceId) {
        if let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage)
            && open.store.is_holding()
        {
            open.store.release_held(self.now, &mut self.outcomes);
            self.queue_outcomes(device);
        }
    }

    fn format_step(&mut self, device: DeviceId, done: DiskDone, out: &mut Vec<Action>) {
        let Some(slot) = self.devices.get_mut(&device) else { return };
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
            Some(Ok(())) => self.read_in(device, size_bytes, out),
            Some(Err(error)) => match self.after_refused_format(device, &error) {
                Next::Open => self.read_in(device, size_bytes, out),
                Next::Erase => self.format(device, size_bytes, true, out),
                Next::Refuse(reason) => self.not_opened(device, reason, out),
            },
        }
    }

    pub(crate) fn open_step(&mut self, device: DeviceId, done: DiskDone, out: &mut Vec<Action>) {
        let Some(slot) = self.devices.get_mut(&device) else { return };
        let Stage::Opening { opening } = &mut slot.stage else { return };
        let mut requests = Vec::new();
        let result = opening.handle(done, &mut requests);
        slot.outbox.extend(requests);
        match result {
            None => {}
            Some(Err(error)) => self.end_opening(device, error.to_string(), out),
            Some(Ok(Opened { mut store, recovered })) => {
                store.hold_journal(true);
                let incarnation = store.super_block().incarnation;
                slot.queue.data_offset = Some(store.super_block().geometry.data_offset);
                let facts = Facts { incarnation, open_count: recovered.open_count, verdict: recovered.verdict };
                let mut store = Box::new(OpenStore::new(store));
                let mut loading = Loading::new(recovered);
                loading.proceed(self.now, &mut store, &mut self.outcomes);
                slot.stage = Stage::Loading { store, loading, facts };
                self.queue_outcomes(device);
                self.loaded(device, out);
            }
        }
    }

    /// The opening has failed.
    pub(crate) fn end_opening(&mut self, device: DeviceId, reason: String, out: &mut Vec<Action>) {
        self.devices.entry(device).and_modify(|slot| slot.outbox.clear());
        out.push(Action::CloseDevice { device });
        self.not_opened(device, reason, out);
        self.register_when_ready(out);
    }

    /// An entry was read back while loading.
    pub(crate) fn entry_loaded(&mut self, device: DeviceId, outcome: Outcome, out: &mut Vec<Action>) {
        let Some(slot) = self.devices.get_mut(&device) else { return };
        let Stage::Loading { store, loading, .. } = &mut slot.stage else { return };
        match outcome {
            Outcome::Entry { pg, result: Ok(Answer::Entry(entry)), .. } => loading.arrived(pg, entry),
            Outcome::Entry { pg, seq, result: Err(error) } => {
                if loading.lost(pg, seq) {
                    let text = format!("device {device}: entry {seq} of group {pg} is lost: {error}");
                    out.push(Action::notice(Severity::Error, text));
                }
            }
            _ => return,
        }
        loading.proceed(self.now, store, &mut self.outcomes);
        self.queue_outcomes(device);
        self.loaded(device, out);
    }

    fn loaded(&mut self, device: DeviceId, out: &mut Vec<Action>) {
        let branches = self.branches();
        let Some(slot) = self.devices.get_mut(&device) else { return };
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
        store.follow_branches(branches);
        let (latency, fast_reads) = (Latency::default(), FastReads::default());
        let open = Open { store, facts, recovered, doubts, is_accepted: false, latency, fast_reads, estimate: None };
        slot.stage = Stage::Open(Box::new(open));
        let text = format!("device {device} at {}: open, {}", slot.path, describe(verdict));
        let severity = if verdict == Verdict::Clean { Severity::Information } else { Severity::Warning };
        out.push(Action::notice(severity, text));
        self.save_device_list(out);
        self.register_when_ready(out);
        self.present(device, out);
    }

    fn save_device_list(&self, out: &mut Vec<Action>) {
        let open = self.devices.iter().filter(|(_, slot)| !matches!(slot.stage, Stage::Stopped { .. }));
        let list = open.map(|(device, slot)| KnownDevice { device: *device, path: slot.path.clone() }).collect();
        out.push(Action::SaveDeviceList(list));
    }

    /// The medium does nothing any more (F19).
    pub(crate) fn device_gone(&mut self, device: DeviceId, cause: DiskError, out: &mut Vec<Action>) {
        let Some(slot) = self.devices.get_mut(&device) else { return };
        match &mut slot.stage {
            Stage::Open(open) => open.store.device_gone(cause, &mut self.outcomes),
            Stage::Loading { store, .. } => store.device_gone(cause, &mut self.outcomes),
            Stage::Formatting { .. } | Stage::Opening { .. } => self.end_opening(device, cause.to_string(), out),
            Stage::Requested | Stage::Absent { .. } | Stage::Erasing(_) | Stage::Stopped { .. } => {}
        }
        self.queue_outcomes(device);
    }

    /// Ends everything on the device, and closes it.
    pub(crate) fn stop_device(&mut self, device: DeviceId, reason: String, out: &mut Vec<Action>) {
        self.end_groups_of(device, out);
        let Some(slot) = self.devices.get_mut(&device) else { return };
        if matches!(slot.stage, Stage::Stopped { .. }) {
            return;
        }
        out.push(Action::notice(Severity::Error, format!("device {device} at {}: {reason}", slot.path)));
        if let Stage::Loading { facts, .. } = &slot.stage {
            slot.last_open_count = slot.last_open_count.max(facts.open_count);
        }
        slot.last_open_count = slot.last_open_count.max(slot.open().map_or(0, |open| open.facts.open_count));
        slot.outbox.clear();
        slot.queue = DiskQueue::default();
        self.slices.close(std::mem::replace(&mut slot.stage, Stage::Stopped { reason }));
        out.push(Action::CloseDevice { device });
    }

    /// The system does not know the device any more.
    fn drop_device(&mut self, device: DeviceId, out: &mut Vec<Action>) {
        self.end_groups_of(device, out);
        if let Some(slot) = self.devices.remove(&device)
            && !slot.is_closed()
        {
            let text = format!("device {device} at {}: no longer part of the system", slot.path);
            out.push(Action::notice(Severity::Information, text));
            out.push(Action::CloseDevice { device });
            self.slices.close(slot.stage);
        }
        self.save_device_list(out);
    }

    /// True if any of them had something to do.
    pub(crate) fn tick_stores(&mut self) -> bool {
        let devices: Vec<DeviceId> = self.devices.keys().copied().collect();
        let mut works = false;
        for device in devices {
            if let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) {
                open.store.tick(self.now, &mut self.outcomes);
                if open.store.is_holding() {
                    open.store.release_held(self.now, &mut self.outcomes);
                    works = true;
                }
                works |= !self.outcomes.is_empty()
                    || open.store.inner().is_sweeping()
                    || open.store.inner().is_handling_damage();
                self.queue_outcomes(device);
            }
        }
        works
    }

    pub(crate) fn presented_devices(&self) -> Vec<PresentedDevice> {
        self.devices.keys().filter_map(|device| self.presented_device(*device)).collect()
    }

    pub(crate) fn presented_device(&self, device: DeviceId) -> Option<PresentedDevice> {
        let slot = self.devices.get(&device)?;
        let open = slot.open()?;
        let is_moved = self.map.device(device).is_none_or(|record| record.path != slot.path);
        let is_rolled_back = open.facts.open_count <= slot.last_open_count;
        Some(PresentedDevice {
            device,
            incarnation: open.facts.incarnation,
            open_count: open.facts.open_count,
            size_bytes: open.store.space().aus_total * AU_BYTES as u64,
            verdict: if is_rolled_back { StoreVerdict::Suspect } else { open.facts.verdict.summary() },
            path: is_moved.then(|| slot.path.clone()),
            disk: slot.label.clone(),
            journal: Some(open.store.inner().journal_position()),
            is_rolled_back,
        })
    }

    /// True if replicas may use the device: it is open, and the map says that this process holds it.
    pub(crate) fn is_usable(&self, device: DeviceId) -> bool {
        let (Some(slot), Some(record)) = (self.devices.get(&device), self.map.device(device)) else { return false };
        let Some(open) = slot.open() else { return false };
        // After a failure the map may still describe an earlier opening by this process.
        let is_new = open.facts.open_count > slot.last_open_count;
        let is_meant = slot.failure.is_none() || is_new && record.open_count == open.facts.open_count;
        record.state != DeviceState::Failed && record.opened_by == self.incarnation() && is_meant
    }

    /// Lets a usable device write to its journal.
    pub(crate) fn release_journal(&mut self, device: DeviceId) {
        if let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage)
            && !std::mem::replace(&mut open.is_accepted, true)
        {
            open.store.inner_mut().hold_journal(false);
            open.store.tick(self.now, &mut self.outcomes);
            self.queue_outcomes(device);
        }
    }

    /// Applies and checkpoints everything, for an orderly stop.
    pub(crate) fn drain(&mut self) {
        self.is_stopping = true;
        let devices: Vec<DeviceId> = self.devices.keys().copied().collect();
        for device in devices {
            if let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage)
                && open.is_accepted
            {
                open.store.checkpoint(self.now, &mut self.outcomes);
                self.queue_outcomes(device);
            }
        }
    }

    /// True once no open store has anything left to apply of what [`crate::Event::Drain`] asked for.
    pub fn is_drained(&self) -> bool {
        self.devices.values().filter_map(Device::open).all(|open| !open.store.is_draining())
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
