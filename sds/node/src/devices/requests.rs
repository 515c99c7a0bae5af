//! The way of requests into the open stores, and of their disk operations out of them and back.

use std::collections::BTreeMap;

use bytes::Bytes;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::client::Checksums;
use sds_api::stripe::shard_group;
use sds_replica::Recovered;
use sds_store::fast_read::FastRead;
use sds_store::io::DiskDone;
use sds_store::pack::PackDone;

use super::Devices;
use super::cx::Cx;
use super::device::{Device, Doubts, Open, Read, Stage};
use super::store::OpenStore;
use crate::action::Action;
use crate::limits::{FAST_READS_MAX, STORE_TICK_IDLE_MS, STORE_TICK_MS};
use crate::work::{Outcome, WorkQueue};

/// For whom a disk operation has ended.
pub(crate) enum Ended {
    /// A store has taken it.
    ForStore,
    FastRead(Read, FastRead, DiskDone),
    /// For [`Devices::opening_operation_done`].
    ForOpening(DiskDone),
}

impl Devices {
    /// Calls the store of an open device, and queues what comes out of it. False if the device is not open.
    pub(crate) fn call_store(
        &mut self,
        device: DeviceId,
        work: &mut WorkQueue,
        call: impl FnOnce(&mut OpenStore, &mut Vec<Outcome>),
    ) -> bool {
        self.open_mut(device).map(|open| work.call_store(device, |outcomes| call(&mut open.store, outcomes))).is_some()
    }

    /// The store has got a request in this turn, so its next tick must come soon.
    #[inline(always)]
    pub(crate) fn note_request(&mut self) {
        self.has_store_requests = true;
    }

    /// A replica begins. Returns what the store has kept of its group, or `None` if the device is not open.
    pub(crate) fn begin_copy(&mut self, pg: PgId, device: DeviceId) -> Option<Option<Recovered>> {
        let open = self.open_mut(device)?;
        let recovered = open.recovered.remove(&pg);
        if recovered.is_none() {
            open.store.new_copies.insert(pg);
        }
        Some(recovered)
    }

    /// The blocks that the device remembers as lost, for a replica that begins.
    pub(crate) fn take_losses(&mut self, pg: PgId, device: DeviceId) -> Vec<(LayerKey, BlockMap)> {
        let Some(open) = self.open_mut(device) else { return Vec::new() };
        let losses = open.losses.get_or_insert_with(|| {
            let mut by_group: BTreeMap<PgId, Vec<_>> = BTreeMap::new();
            for (pg, layer, blocks) in open.store.inner().remembered_losses() {
                by_group.entry(pg).or_default().push((layer, blocks));
            }
            by_group
        });
        losses.remove(&pg).unwrap_or_default()
    }

    /// The device's copy of the group is in sync, or gone.
    pub(crate) fn end_new_copy(&mut self, pg: PgId, device: DeviceId) {
        if let Some(open) = self.open_mut(device) {
            open.store.new_copies.remove(&pg);
        }
    }

    /// The group is gone: what the store keeps of it goes too.
    pub(crate) fn forget_group(&mut self, cx: &mut Cx<'_>, (pg, device): (PgId, DeviceId), had_replica: bool) {
        let Some(open) = self.open_mut(device) else { return };
        if had_replica || open.recovered.remove(&pg).is_some() {
            cx.work.call_store(device, |outcomes| open.store.forget(cx.process.now(), pg, outcomes));
        }
    }

    /// The stripes of the device begin, and look after its shard layers from now on.
    pub(crate) fn begin_stripes(&mut self, device: DeviceId, pool: StoragePoolId) -> Option<&Open> {
        let open = self.open_mut(device)?;
        open.recovered.remove(&shard_group(pool));
        Some(open)
    }

    /// Records that only so much is left to do about the verdict of the opening.
    pub(crate) fn settle(&mut self, cx: &mut Cx<'_>, device: DeviceId, left: Doubts) {
        let Some(open) = self.open_mut(device) else { return };
        open.doubts = left;
        cx.work.call_store(device, |outcomes| match left {
            Doubts::Settled => open.store.clear_verdict(cx.process.now(), outcomes),
            _ => open.store.doubts_saved(cx.process.now(), outcomes),
        });
    }

    /// Tells each store its lost blocks. One without a list has none.
    pub(crate) fn remember_losses(
        &mut self,
        cx: &mut Cx<'_>,
        mut lists: BTreeMap<DeviceId, Vec<(LayerKey, BlockMap)>>,
    ) {
        for (device, open) in self.all.iter_mut().filter_map(|(device, slot)| Some((*device, slot.open_mut()?))) {
            if open.store.inner_mut().remember_losses(&lists.remove(&device).into_iter().flatten().collect()) {
                cx.work.call_store(device, |outcomes| open.store.tick(cx.process.now(), outcomes));
            }
        }
    }

    /// A client's read or write has taken so long. Returns how long the latest append to the journal took.
    pub(crate) fn count_latency(&mut self, device: DeviceId, took_ns: u64) -> Option<u64> {
        let open = self.open_mut(device)?;
        open.latency.count(took_ns / 1000);
        Some(open.store.last_append_ns)
    }

    /// Hands out the one disk operation of a read, if the read needs no more than that.
    pub(crate) fn begin_fast_read(
        &mut self,
        now: Nanos,
        device: DeviceId,
        read: Read,
        blocks: BlockRange,
    ) -> Option<()> {
        let slot = self.all.get_mut(&device)?;
        let open = slot.open_mut()?;
        let store = open.store.for_fast_reads().filter(|_| open.fast_reads.len() < FAST_READS_MAX)?;
        let (request, planned) = store.plan_fast_read(now, read.layer, blocks)?;
        open.fast_reads.insert(request.id.0, (read, planned));
        slot.outbox.push(request);
        Some(())
    }

    /// The checksums of these bytes, if they are what the read wanted.
    pub(crate) fn check_fast_read(&mut self, device: DeviceId, planned: FastRead, bytes: &Bytes) -> Option<Checksums> {
        self.open_mut(device)?.store.for_fast_reads()?.check_fast_read(planned, bytes)
    }

    /// Takes back the fast reads of a group.
    pub(crate) fn cancel_fast_reads(&mut self, pg: PgId, device: DeviceId) -> Vec<Read> {
        let Some(open) = self.open_mut(device).filter(|open| !open.fast_reads.is_empty()) else { return Vec::new() };
        open.fast_reads.extract(|(read, _)| read.pg == pg).into_iter().map(|(_, (read, _))| read).collect()
    }

    /// Measures the operations that have ended. Each must then be passed to [`Self::operation_done`].
    #[inline(always)]
    pub(crate) fn measure(&mut self, now: Nanos, device: DeviceId, done: &[DiskDone]) {
        if let Some(slot) = self.all.get_mut(&device) {
            for done in done {
                slot.meter.ended(now, done.id);
                slot.queue.ended(done.id);
            }
            slot.progress_at = Some(now);
        }
    }

    #[inline(always)]
    pub(crate) fn operation_done(
        &mut self,
        now: Nanos,
        device: DeviceId,
        done: DiskDone,
        outcomes: &mut Vec<Outcome>,
    ) -> Ended {
        match self.all.get_mut(&device).map(|slot| &mut slot.stage) {
            Some(Stage::Open(open)) => match open.fast_reads.remove(done.id.0) {
                Some((read, planned)) => return Ended::FastRead(read, planned, done),
                None => open.store.disk(now, done, outcomes),
            },
            Some(Stage::Loading { store, .. }) => store.disk(now, done, outcomes),
            Some(Stage::Formatting { .. } | Stage::Opening { .. }) => return Ended::ForOpening(done),
            Some(Stage::Requested | Stage::Absent { .. } | Stage::Erasing(_) | Stage::Stopped { .. }) | None => {}
        }
        Ended::ForStore
    }

    /// False if the device is not open any more.
    pub(crate) fn packed(&mut self, now: Nanos, device: DeviceId, done: Box<PackDone>, work: &mut WorkQueue) -> bool {
        self.call_store(device, work, |store, outcomes| store.packed(now, done, outcomes))
    }

    /// Submits what has waited for room in the store.
    #[inline(always)]
    pub(crate) fn release_held_requests(&mut self, now: Nanos, device: DeviceId, work: &mut WorkQueue) {
        if let Some(open) = self.open_mut(device).filter(|open| open.store.is_holding()) {
            work.call_store(device, |outcomes| open.store.release_held(now, outcomes));
        }
    }

    /// Gives the time to the stores if that is due. `is_busy`: clients were served a moment ago.
    pub(crate) fn tick_stores(&mut self, now: Nanos, is_busy: bool, work: &mut WorkQueue) {
        if now < self.next_store_tick {
            return;
        }
        let mut works = is_busy;
        for (device, open) in self.all.iter_mut().filter_map(|(device, slot)| Some((*device, slot.open_mut()?))) {
            works |= work.call_store(device, |outcomes| {
                open.store.tick(now, outcomes);
                let is_holding = open.store.is_holding();
                if is_holding {
                    open.store.release_held(now, outcomes);
                }
                let store = open.store.inner();
                is_holding || !outcomes.is_empty() || store.is_sweeping() || store.is_handling_damage()
            });
        }
        self.next_store_tick = now.next_of_every(if works { STORE_TICK_MS } else { STORE_TICK_IDLE_MS });
    }

    /// Runs the upkeep of one store that needs it, and names its device.
    #[inline(always)]
    pub(crate) fn run_store_upkeep(&mut self, now: Nanos, work: &mut WorkQueue) -> Option<DeviceId> {
        let outcomes = work.outcomes();
        let device = self
            .all
            .iter_mut()
            .find_map(|(device, slot)| slot.stage.store_mut()?.upkeep(now, outcomes).then_some(*device))?;
        work.queue_outcomes(device);
        Some(device)
    }

    /// Ends a turn: hands out operations, one batch for each device.
    #[inline]
    pub(crate) fn flush(&mut self, now: Nanos, out: &mut Vec<Action>) {
        for (&device, slot) in &mut self.all {
            let new = slot.take_disk_requests();
            if new.is_empty() && !slot.queue.has_waiting() {
                continue;
            }
            if let Some(space) = slot.open().filter(|_| slot.queue.is_limited()).map(|open| open.store.space()) {
                let used_percent = 100 - 100 * space.journal_free / space.journal_total;
                // Writes stop when three quarters of the journal are used, or all of its memory.
                slot.queue.journal_percent = used_percent.max(space.log_percent * 3 / 4);
            }
            let requests = slot.queue.release(now, new, slot.meter.load(now));
            if let Some(store) = slot.stage.store_mut() {
                store.set_slow_disk(slot.queue.is_limited());
            }
            if !requests.is_empty() {
                slot.meter.began(now, &requests);
                out.push(Action::Disk { device, requests });
            }
        }
        if std::mem::take(&mut self.has_store_requests) {
            self.next_store_tick = self.next_store_tick.min(now.plus_ms(STORE_TICK_MS));
        }
    }

    /// Lets a usable device write to its journal.
    pub(crate) fn release_journal(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        if let Some(Stage::Open(open)) = self.all.get_mut(&device).map(|slot| &mut slot.stage)
            && !std::mem::replace(&mut open.is_accepted, true)
        {
            open.store.inner_mut().hold_journal(false);
            open.store.tick(cx.process.now(), cx.work.outcomes());
            cx.work.queue_outcomes(device);
        }
    }

    /// Applies and checkpoints everything, for an orderly stop.
    pub(crate) fn drain(&mut self, cx: &mut Cx<'_>) {
        let devices: Vec<DeviceId> = self.all.keys().copied().collect();
        for device in devices {
            if let Some(Stage::Open(open)) = self.all.get_mut(&device).map(|slot| &mut slot.stage)
                && open.is_accepted
            {
                open.store.checkpoint(cx.process.now(), cx.work.outcomes());
                cx.work.queue_outcomes(device);
            }
        }
    }

    /// True once no open store has anything left to apply of what [`crate::Event::Drain`] asked for.
    pub(crate) fn is_drained(&self) -> bool {
        self.all.values().filter_map(Device::open).all(|open| !open.store.is_draining())
    }
}
