//! The devices of this server, with their stores. [`Devices`] owns them, and knows nothing of replicas, peers or clients.
//!
//! A call that concerns other parts gets a [`cx::Cx`], and notes there what is due.

pub(crate) mod cx;
pub(crate) mod device;
pub(crate) mod disk_meter;
mod disk_queue;
mod disks;
mod erasure;
mod lifecycle;
pub(crate) mod loading;
pub(crate) mod memory;
pub(crate) mod new_disks;
pub(crate) mod opening;
mod opening_meter;
pub(crate) mod reports;
pub(crate) mod requests;
mod returning;
mod room;
mod settings;
mod sliced_work;
mod slices;
mod stall;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::sync::Arc;

use mdm_api::epoch::Nanos;
use mdm_api::health::DiskHealth;
use mdm_api::ids::DeviceId;
use mdm_api::memory::MemoryReport;
use mdm_api::model::DeviceState;
use sds_api::branches::Branches;
use sds_store::store::Store;

use self::cx::Cx;
use self::device::{Device, Open, Stage};
use self::memory::{Memory, MemoryLimits};
use self::opening::OpeningThreads;
use self::slices::Slices;
use self::store::OpenStore;
use crate::limits::FAST_READS_MAX;
use crate::process::Process;

#[derive(Default)]
pub(crate) struct Devices {
    all: BTreeMap<DeviceId, Device>,
    /// By serial number.
    disk_health: BTreeMap<String, DiskHealth>,
    /// Reads go by these.
    branches: Arc<Branches>,
    slices: Slices,
    opening_threads: OpeningThreads,
    memory: Memory,
    next_probe: Nanos,
    next_store_tick: Nanos,
    /// A store was asked in this turn.
    has_store_requests: bool,
    /// These two are for tests.
    skips_journal_search: bool,
    keeps_first_format: bool,
}

impl Devices {
    pub(crate) fn skip_journal_search(&mut self) {
        self.skips_journal_search = true;
    }

    pub(crate) fn keep_first_format(&mut self) {
        self.keeps_first_format = true;
    }

    /// When a slice, or the next tick of the stores, is due.
    pub(crate) fn deadline(&self) -> Nanos {
        self.next_store_tick.min(self.slices.deadline())
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = DeviceId> {
        self.all.keys().copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (DeviceId, &Device)> {
        self.all.iter().map(|(device, slot)| (*device, slot))
    }

    pub(crate) fn open(&self, device: DeviceId) -> Option<&Open> {
        self.all.get(&device)?.open()
    }

    #[inline(always)]
    fn open_mut(&mut self, device: DeviceId) -> Option<&mut Open> {
        self.all.get_mut(&device)?.open_mut()
    }

    pub(crate) fn all_open(&self) -> impl Iterator<Item = (DeviceId, &Open)> {
        self.iter().filter_map(|(device, slot)| Some((device, slot.open()?)))
    }

    /// The store of a device, also while it is being opened, unless another thread has it.
    pub(crate) fn store(&self, device: DeviceId) -> Option<&Store> {
        self.all.get(&device)?.store()
    }

    /// All of these.
    pub(crate) fn stores(&self) -> impl Iterator<Item = (DeviceId, &Store)> {
        self.iter().filter_map(|(device, slot)| Some((device, slot.store()?)))
    }

    pub(crate) fn stores_mut(&mut self) -> impl Iterator<Item = (DeviceId, &mut Store)> {
        self.all.iter_mut().filter_map(|(device, slot)| Some((*device, slot.store_mut()?)))
    }

    /// The store of a device that takes requests.
    #[inline(always)]
    pub(crate) fn store_mut(&mut self, device: DeviceId) -> Option<&mut OpenStore> {
        self.all.get_mut(&device)?.stage.store_mut()
    }

    pub(crate) fn open_stores_mut(&mut self) -> impl Iterator<Item = (DeviceId, &mut OpenStore)> {
        self.all.iter_mut().filter_map(|(device, slot)| Some((*device, &mut slot.open_mut()?.store)))
    }

    /// Which opening of the device this is, while it is open.
    pub(crate) fn open_count(&self, device: DeviceId) -> Option<u64> {
        Some(self.open(device)?.facts.open_count)
    }

    /// True if replicas may use the device: it is open, and the map says that this process holds it.
    pub(crate) fn is_usable(&self, process: &Process, device: DeviceId) -> bool {
        let (Some(slot), Some(record)) = (self.all.get(&device), process.map().device(device)) else { return false };
        let Some(open) = slot.open() else { return false };
        // After a failure the map may still describe an earlier opening by this process.
        let is_new = open.facts.open_count > slot.last_open_count;
        let is_meant = slot.failure.is_none() || is_new && record.open_count == open.facts.open_count;
        record.state != DeviceState::Failed && record.opened_by == process.incarnation() && is_meant
    }

    /// True if a registration need not wait for any of them.
    pub(crate) fn may_register(&self, now: Nanos) -> bool {
        self.all.values().all(|slot| slot.may_register(now))
    }

    /// True if each is open, or has failed.
    pub(crate) fn are_at_rest(&self) -> bool {
        self.all.values().all(|slot| slot.open().is_some() || slot.failure.is_some())
    }

    /// The devices whose queues are kept short.
    pub(crate) fn slow_count(&self) -> usize {
        self.all.values().filter(|slot| slot.queue.is_limited()).count()
    }

    pub(crate) fn follow_branches(&mut self, branches: Arc<Branches>) {
        self.open_stores_mut().for_each(|(_, store)| store.follow_branches(branches.clone()));
        self.branches = branches;
    }

    pub(crate) fn set_memory_limits(&mut self, limits: MemoryLimits) {
        self.memory.set_limits(limits);
    }

    pub(crate) fn divide_memory(&mut self, cx: &Cx<'_>) {
        self.memory.divide(cx, &mut self.all);
    }

    pub(crate) fn memory(&self) -> MemoryReport {
        self.memory.report()
    }

    /// Panics if more openers are away than tasks are under way, or a store's requests are out of order.
    pub(crate) fn check_invariants(&self) {
        let is_away = |slot: &&Device| matches!(&slot.stage, Stage::Opening { opening } if opening.is_away());
        assert!(self.all.values().filter(is_away).count() <= self.opening_threads.busy(), "an opener is lost");
        for (device, open) in self.all_open() {
            assert!(open.fast_reads.len() <= FAST_READS_MAX, "the fast reads of device {device}");
            open.store.check_invariants();
        }
    }
}
