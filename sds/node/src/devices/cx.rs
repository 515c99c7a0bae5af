//! What a call of the devices may know of their server, and what follows from it for the other parts.

use mdm_api::disk::DeviceGrowth;
use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use mdm_api::map::ClusterMap;

use crate::action::Action;
use crate::counters::Counters;
use crate::process::Process;
use crate::work::WorkQueue;

/// What the managers are told about a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DeviceNews {
    /// With the open count of the opening.
    Present(u64),
    /// A copy on this opening of the device lacks committed entries.
    RolledBack(u64),
    Ready,
    Refuse(String),
    /// With the open count of the last opening that has ended.
    Fail(u64, String),
    Grown(DeviceGrowth),
}

/// What the server does after the call, in this order.
pub(crate) enum Due {
    Action(Action),
    Tell(DeviceId, DeviceNews),
    /// The process registers, unless it still waits for a device.
    Register,
    /// The device is closed: its replicas and its stripes end.
    EndGroups(DeviceId),
}

pub(crate) struct Cx<'a> {
    pub(crate) process: &'a Process,
    pub(crate) work: &'a mut WorkQueue,
    pub(crate) counters: &'a mut Counters,
    pub(crate) due: Vec<Due>,
}

impl<'a> Cx<'a> {
    pub(super) fn now(&self) -> Nanos {
        self.process.now()
    }

    pub(super) fn map(&self) -> &'a ClusterMap {
        self.process.map()
    }

    pub(super) fn act(&mut self, action: Action) {
        self.due.push(Due::Action(action));
    }

    pub(super) fn tell(&mut self, device: DeviceId, news: DeviceNews) {
        self.due.push(Due::Tell(device, news));
    }
}
