//! Connects the devices with the other parts: what is due after a call of theirs, the ends of disk operations, and slices of work.

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use sds_store::io::DiskDone;
use sds_store::pack::PackDone;
use smallvec::SmallVec;

use super::Node;
use crate::action::Action;
use crate::devices::Devices;
use crate::devices::cx::{Cx, Due};
use crate::devices::memory::MemoryLimits;
use crate::devices::new_disks::{NewDisk, new_disk};
use crate::devices::opening::OpeningTask;
use crate::devices::requests::Ended;
use crate::tasks::commands::Purpose;
use crate::tasks::doubts;

impl Node {
    /// Before [`crate::Event::Boot`].
    pub fn set_memory_limits(&mut self, limits: MemoryLimits) {
        self.state.devices.set_memory_limits(limits);
    }

    /// Before [`crate::Event::Boot`]: so many [`OpeningTask`]s may run at once. With 0, the default, the event loop does their work.
    pub fn set_opening_threads(&mut self, count: usize) {
        self.state.devices.set_opening_threads(count);
    }

    /// For tests, before [`crate::Event::Boot`]: lost blocks stay lost, as if the journals had been overwritten since they were written.
    pub fn disable_journal_search(&mut self) {
        self.state.devices.skip_journal_search();
    }

    /// For tests, before [`crate::Event::Boot`]: new devices get format 1, as stored devices may have it. Only a merge or a later
    /// process upgrades them.
    pub fn keep_first_format(&mut self) {
        self.state.devices.keep_first_format();
    }

    /// Calls the devices, and carries out what is due.
    pub(super) fn with_devices(&mut self, out: &mut Vec<Action>, call: impl FnOnce(&mut Devices, &mut Cx<'_>)) {
        let mut cx =
            Cx { process: &self.state.process, work: &mut self.work, counters: &mut self.counters, due: Vec::new() };
        call(&mut self.state.devices, &mut cx);
        for due in cx.due {
            match due {
                Due::Action(action) => out.push(action),
                Due::Tell(device, news) => self.commands.ask(&self.state, Purpose::Device(device, news), out),
                Due::Register => self.register_when_ready(out),
                Due::EndGroups(device) => self.end_groups_of(device, out),
            }
        }
    }

    pub(super) fn disk_done(&mut self, device: DeviceId, done: Vec<DiskDone>, out: &mut Vec<Action>) {
        let now = self.now();
        self.state.devices.measure(now, device, &done);
        for done in done {
            match self.state.devices.operation_done(now, device, done, self.work.outcomes()) {
                Ended::ForStore => {}
                Ended::FastRead(read, planned, done) => self.end_fast_read(device, (read, planned), done, out),
                Ended::ForOpening(done) => {
                    self.with_devices(out, |devices, cx| devices.opening_operation_done(cx, device, done))
                }
            }
        }
        self.run_outcomes(device, out);
        self.state.devices.release_held_requests(now, device, &mut self.work);
    }

    pub(super) fn packed(&mut self, device: DeviceId, done: Box<PackDone>, out: &mut Vec<Action>) {
        let now = self.now();
        if self.state.devices.packed(now, device, done, &mut self.work) {
            self.run(out);
            self.state.devices.release_held_requests(now, device, &mut self.work);
        }
    }

    /// Runs the upkeep of the stores, and all that follows from it.
    pub(super) fn run_stores(&mut self, out: &mut Vec<Action>) {
        while let Some(device) = self.state.devices.run_store_upkeep(self.now(), &mut self.work) {
            self.credit.give_out(&mut self.state, device, &mut self.work);
            self.run(out);
        }
    }

    /// Runs a slice if one is due, with all that follows from it.
    pub(super) fn run_slice(&mut self, out: &mut Vec<Action>) {
        let now = self.now();
        let Some(device) = self.state.devices.next_slice(now, || self.throttles.has_spare_time(now)) else { return };
        self.with_devices(out, |devices, cx| devices.begin_slice(cx, device));
        self.run_stores(out);
        self.state.devices.end_slice(device);
    }

    /// The next task, if a thread is idle. Ask after each turn until there is none, and pass each to [`Node::opening_task_done`].
    pub fn take_opening_task(&mut self) -> Option<OpeningTask> {
        if self.stopped || self.state.process.is_stopping() {
            return None;
        }
        let now = self.now();
        self.state.devices.take_opening_task(|| self.throttles.has_spare_time(now))
    }

    /// A task has run. As after [`Node::handle`], [`Node::finish_turn`] must follow.
    pub fn opening_task_done(&mut self, now: Nanos, task: OpeningTask, out: &mut Vec<Action>) {
        if self.begin_step(now) {
            self.with_devices(out, |devices, cx| devices.opening_task_done(cx, task));
            self.run(out);
            self.state.devices.end_step();
        }
    }

    /// The stores that the last step has closed. Freeing a large index takes seconds, so another thread should do it.
    /// Otherwise the next step does.
    pub fn take_closed_stores(&mut self) -> Option<impl Send + 'static> {
        self.state.devices.take_closed_stores()
    }

    pub(super) fn settle_doubts(&mut self, out: &mut Vec<Action>) {
        for device in SmallVec::<DeviceId, 32>::from_iter(self.state.devices.ids()) {
            if let Some(left) = doubts::advance(&self.state, device, &mut self.work) {
                self.with_devices(out, |devices, cx| devices.settle(cx, device, left));
            }
        }
    }

    pub(super) fn drain(&mut self, out: &mut Vec<Action>) {
        self.state.process.begin_to_stop();
        self.with_devices(out, |devices, cx| devices.drain(cx));
    }

    /// True once no open store has anything left to apply of what [`crate::Event::Drain`] asked for.
    pub fn is_drained(&self) -> bool {
        self.state.devices.is_drained()
    }

    /// `None` if the device is not being added.
    pub fn new_disk(&self, device: DeviceId) -> Option<NewDisk> {
        new_disk(&self.state.process, device)
    }

    /// True if reads of the device may have to decompress.
    pub fn has_compressed_data(&self, device: DeviceId) -> bool {
        self.state.devices.open(device).is_some_and(|open| open.store().inner().has_compressed_data())
    }
}
