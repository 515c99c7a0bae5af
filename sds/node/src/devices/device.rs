//! One device, and the stage that it is in.

use std::collections::BTreeMap;

use mdm_api::capacity::Estimate;
use mdm_api::disk::DiskLabel;
use mdm_api::epoch::{JournalPosition, Nanos};
use mdm_api::erasure::ErasureProgress;
use mdm_api::ids::{DeviceIncarnation, PgId};
use mdm_api::usage::Latency;
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;
use sds_api::id_table::IdTable;
use sds_replica::{ClientRef, Recovered};
use sds_store::error::FormatError;
use sds_store::fast_read::FastRead;
use sds_store::format::Formatter;
use sds_store::io::{DiskError, DiskRequest};
use sds_store::recovered::Verdict;
use sds_store::store::Store;

use super::disk_meter::DiskMeter;
use super::disk_queue::DiskQueue;
use super::loading::Loading;
use super::opening::Opening;
use super::opening_meter::OpeningMeter;
use super::stall::Stalls;
use super::store::OpenStore;

/// How long a starting server waits for a device that is being opened: the others are needed.
const OPEN_TIMEOUT_MS: u64 = 8000;

/// What is still to be done about the verdict of an opening.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubts {
    /// Each copy is to save its doubt; the super block remembers it for all.
    OfDevice,
    /// The copies are to come in line with their peers.
    OfCopies,
    /// Nothing.
    Settled,
}

impl Doubts {
    pub(super) fn of(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Clean => Self::Settled,
            // That passes as soon as a primary has compared logs.
            Verdict::TailUncertain | Verdict::CopiesInDoubt { .. } => Self::OfCopies,
            Verdict::Suspect { .. } => Self::OfDevice,
        }
    }
}

/// What a server remembers of a failed device until it is in use again.
pub(super) struct Failure {
    pub(super) reason: String,
    pub(super) next_attempt: Nanos,
    /// The map showed an error at the last look.
    pub(super) had_error: bool,
    /// The device was being opened, or open, at the last look.
    pub(super) is_attempted: bool,
}

/// What the store said when it was opened.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    pub(super) incarnation: DeviceIncarnation,
    pub(super) open_count: u64,
    pub(super) verdict: Verdict,
}

/// A device that replicas can use.
pub(crate) struct Open {
    pub(super) store: OpenStore,
    pub(super) facts: Facts,
    /// What was found of groups for which there is no replica yet.
    pub(super) recovered: BTreeMap<PgId, Recovered>,
    /// The lost blocks of these groups. They are sorted by group once, when the first replica begins.
    pub(super) losses: Option<BTreeMap<PgId, Vec<(LayerKey, BlockMap)>>>,
    /// What is still to be done about the verdict.
    pub(super) doubts: Doubts,
    /// The system has accepted this opening. Until then its journal is held, so that openings of which no manager hears
    /// cannot hide that the disk was rolled back (I62).
    pub(super) is_accepted: bool,
    /// Of the clients' reads and writes that were led here.
    pub(super) latency: Latency,
    pub(super) fast_reads: IdTable<(Read, FastRead)>,
    /// The estimate of compression that it has begun last.
    pub(super) estimate: Option<Estimate>,
}

impl Open {
    pub(crate) fn store(&self) -> &OpenStore {
        &self.store
    }

    /// Counts the openings of the device.
    pub(crate) fn open_count(&self) -> u64 {
        self.facts.open_count
    }

    /// What was found of groups for which there is no replica yet.
    pub(crate) fn recovered(&self) -> &BTreeMap<PgId, Recovered> {
        &self.recovered
    }

    pub(crate) fn doubts(&self) -> Doubts {
        self.doubts
    }

    /// The estimate of compression that it has begun last.
    pub(crate) fn estimate(&self) -> Option<Estimate> {
        self.estimate
    }

    /// How far its journal is durable, once the system has accepted this opening.
    pub(super) fn journal_position(&self) -> Option<JournalPosition> {
        self.is_accepted.then(|| self.store.inner().journal_position())
    }
}

/// A read that was admitted.
#[derive(Clone, Copy)]
pub(crate) struct Read {
    pub(crate) client: ClientRef,
    pub(crate) pg: PgId,
    pub(crate) layer: LayerKey,
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

pub(super) enum Stage {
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

impl Stage {
    pub(super) fn store_mut(&mut self) -> Option<&mut OpenStore> {
        match self {
            Self::Open(open) => Some(&mut open.store),
            Self::Loading { store, .. } => Some(store),
            _ => None,
        }
    }
}

/// A device and where it stands.
pub(crate) struct Device {
    pub(super) path: String,
    pub(super) stage: Stage,
    pub(super) outbox: Vec<DiskRequest>,
    /// When it was asked for.
    pub(super) since: Nanos,
    /// Why it could not be opened the last time, until it can be.
    pub(super) refused: Option<String>,
    pub(super) label: Option<DiskLabel>,
    pub(super) stalls: Stalls,
    pub(super) meter: DiskMeter,
    pub(super) queue: DiskQueue,
    /// When an operation last ended, or its opening last advanced.
    pub(super) progress_at: Option<Nanos>,
    pub(super) opening_meter: OpeningMeter,
    pub(super) is_rotational: bool,
    pub(super) uses_threads: bool,
    /// The present size of its disk.
    pub(super) disk_bytes: u64,
    pub(super) can_discard: bool,
    /// Why discards have stopped.
    pub(super) discard_error: Option<DiskError>,
    /// Operations of a formatter that have not ended. What comes after it uses the same numbers.
    pub(super) format_operations: usize,
    /// Set from a failure until the device is in use again.
    pub(super) failure: Option<Failure>,
    /// The highest open count of the openings that have ended.
    pub(super) last_open_count: u64,
}

impl Device {
    pub(super) fn new(path: String, stage: Stage, now: Nanos) -> Self {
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
            format_operations: 0,
            failure: None,
            last_open_count: 0,
        }
    }

    /// True if it is neither open nor being opened.
    pub(super) fn is_closed(&self) -> bool {
        matches!(self.stage, Stage::Absent { .. } | Stage::Stopped { .. })
    }

    pub(crate) fn open(&self) -> Option<&Open> {
        match &self.stage {
            Stage::Open(open) => Some(open),
            _ => None,
        }
    }

    pub(super) fn open_mut(&mut self) -> Option<&mut Open> {
        match &mut self.stage {
            Stage::Open(open) => Some(open),
            _ => None,
        }
    }

    /// When its present opening was asked for.
    pub(crate) fn since(&self) -> Nanos {
        self.since
    }

    /// Its store, also while it is being opened, unless another thread has it.
    pub(crate) fn store(&self) -> Option<&Store> {
        match &self.stage {
            Stage::Opening { opening } => opening.store(),
            Stage::Loading { store, .. } => Some(store.inner()),
            Stage::Open(open) => Some(open.store.inner()),
            _ => None,
        }
    }

    pub(super) fn store_mut(&mut self) -> Option<&mut Store> {
        match &mut self.stage {
            Stage::Opening { opening } => opening.store_mut(),
            Stage::Loading { store, .. } => Some(store.inner_mut()),
            Stage::Open(open) => Some(open.store.inner_mut()),
            _ => None,
        }
    }

    pub(super) fn wants_slice(&self, runs_openings: bool) -> bool {
        match &self.stage {
            Stage::Opening { opening } => runs_openings && opening.wants_slice(),
            Stage::Open(open) => open.store.inner().wants_slice(),
            _ => false,
        }
    }

    pub(super) fn erasure(&self) -> Option<ErasureProgress> {
        match self.stage {
            Stage::Erasing(progress) => Some(progress),
            _ => None,
        }
    }

    /// Why it is of no use at present.
    pub(super) fn problem(&self, now: Nanos) -> Option<String> {
        match &self.stage {
            Stage::Stopped { reason } => Some(reason.clone()),
            _ => self.refused.clone().or_else(|| self.stalls.problem(now)),
        }
    }

    /// True if its [`Device::problem`] is a lack of space under it.
    pub(super) fn is_file_system_full(&self) -> bool {
        !self.is_closed() && self.refused.is_none() && self.stalls.is_file_system_full()
    }

    /// True while its store is being read in, and that advances.
    pub(super) fn is_opening(&self, now: Nanos) -> bool {
        matches!(self.stage, Stage::Opening { .. } | Stage::Loading { .. })
            && self.failure.is_none()
            && self.problem(now).is_none()
            && self.progress_at.is_some_and(|at| now.ms_since(at) < OPEN_TIMEOUT_MS)
    }

    /// True if a registration need not wait for it.
    pub(super) fn may_register(&self, now: Nanos) -> bool {
        matches!(self.stage, Stage::Open(_) | Stage::Absent { .. } | Stage::Stopped { .. })
            || self.stalls.is_stalled()
            || now.ms_since(self.since) >= OPEN_TIMEOUT_MS
    }

    pub(super) fn take_disk_requests(&mut self) -> Vec<DiskRequest> {
        let mut none = Vec::new();
        let of_store = self.stage.store_mut().map_or(&mut none, |store| &mut store.disk_requests);
        let mut all = Vec::with_capacity(self.outbox.len() + of_store.len());
        all.append(&mut self.outbox);
        all.append(of_store);
        all
    }
}
