//! The end of a turn: the work that many events share.
//!
//! A turn is all that the event loop finds at once. Its appends share journal frames, its messages share frames to other servers,
//! and its disk operations are handed out together. The event loop writes to sockets and disks only then, so nothing waits longer.

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use sds_store::io::DiskRequest;

use crate::action::Action;
use crate::devices::{Device, Stage};
use crate::limits::STORE_TICK_MS;
use crate::node::Node;
use crate::stores::OpenStore;

impl Node {
    /// Completes the events that [`Node::handle`] has taken since the last call.
    pub fn finish_turn(&mut self, now: Nanos, out: &mut Vec<Action>) {
        self.now = self.now.max(now);
        self.stepped.clear();
        self.complete_turn(out);
    }

    pub(crate) fn complete_turn(&mut self, out: &mut Vec<Action>) {
        if self.stopped {
            return;
        }
        self.run_stores(out);
        self.run_slice(out);
        self.flush_outbox(out);
        self.flush_disk_requests(out);
        if std::mem::take(&mut self.has_store_requests) {
            self.next_store_tick = self.next_store_tick.min(self.now.plus_ms(STORE_TICK_MS));
        }
        self.count_step();
    }

    /// Runs the upkeep of the stores, and all that follows from it.
    pub(crate) fn run_stores(&mut self, out: &mut Vec<Action>) {
        while let Some(device) = self.run_store_upkeep() {
            self.queue_outcomes(device);
            self.share_out(device);
            self.run(out);
        }
    }

    /// Runs the upkeep of one store that needs it, and names its device.
    fn run_store_upkeep(&mut self) -> Option<DeviceId> {
        self.devices
            .iter_mut()
            .find_map(|(device, slot)| slot.stage.store_mut()?.upkeep(self.now, &mut self.outcomes).then_some(*device))
    }

    /// Hands out operations, one batch for each device.
    fn flush_disk_requests(&mut self, out: &mut Vec<Action>) {
        for (&device, slot) in &mut self.devices {
            let new = slot.take_disk_requests();
            if new.is_empty() && !slot.queue.has_waiting() {
                continue;
            }
            if let Some(space) = slot.open().filter(|_| slot.queue.is_limited()).map(|open| open.store.space()) {
                let used_percent = 100 - 100 * space.journal_free / space.journal_total;
                // Writes stop when three quarters of the journal are used, or all of its memory.
                slot.queue.journal_percent = used_percent.max(space.log_percent * 3 / 4);
            }
            let requests = slot.queue.release(self.now, new, slot.meter.load(self.now));
            if let Some(store) = slot.stage.store_mut() {
                store.set_slow_disk(slot.queue.is_limited());
            }
            if !requests.is_empty() {
                slot.meter.began(self.now, &requests);
                out.push(Action::Disk { device, requests });
            }
        }
    }
}

impl Stage {
    pub(crate) fn store_mut(&mut self) -> Option<&mut OpenStore> {
        match self {
            Self::Open(open) => Some(&mut open.store),
            Self::Loading { store, .. } => Some(store),
            _ => None,
        }
    }
}

impl Device {
    fn take_disk_requests(&mut self) -> Vec<DiskRequest> {
        let mut none = Vec::new();
        let of_store = self.stage.store_mut().map_or(&mut none, |store| &mut store.disk_requests);
        let mut all = Vec::with_capacity(self.outbox.len() + of_store.len());
        all.append(&mut self.outbox);
        all.append(of_store);
        all
    }
}
