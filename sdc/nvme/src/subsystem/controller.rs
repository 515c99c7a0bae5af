//! The state of a controller, and its end.

use core::net::{IpAddr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{SdcId, SdtId};
use mdm_api::map::ClusterMap;
use mdm_api::nvme::HostPath;

use super::events::Events;
use super::{Action, ConnectionId, Step, Target};

pub(super) struct Controller {
    /// Discovery also answers hosts that nobody has added.
    pub(super) host: Option<SdcId>,
    pub(super) host_nqn: String,
    pub(super) host_id: [u8; 16],
    pub(super) subsystem_nqn: String,
    pub(super) is_discovery: bool,
    /// False until the host has authenticated.
    pub(super) is_admitted: bool,
    pub(super) from: IpAddr,
    pub(super) to: SocketAddr,
    pub(super) admin: ConnectionId,
    pub(super) queues: BTreeMap<u16, ConnectionId>,
    pub(super) created_at: Nanos,
    pub(super) keep_alive_ms: u32,
    /// The last Keep Alive.
    pub(super) alive_at: Nanos,
    /// The property CC.
    pub(super) configuration: u32,
    /// The number of I/O queues that it may have.
    pub(super) queues_granted: u16,
    pub(super) events: Events,
    pub(super) changed_namespaces: BTreeSet<u32>,
    /// The generation of its ANA log or discovery log, and the last one that the host has read.
    pub(super) log_generation: u64,
    pub(super) log_generation_read: u64,
    pub(super) has_read_ana_log: bool,
    /// The entries of the discovery log.
    pub(super) discovery_entries: Vec<u8>,
}

impl Controller {
    pub(super) fn is_shut_down(&self) -> bool {
        self.configuration >> 14 & 3 != 0
    }

    pub(super) fn is_ready(&self) -> bool {
        self.configuration & 1 != 0 && !self.is_shut_down()
    }

    pub(super) fn knows_ana_states(&self) -> bool {
        self.log_generation_read == self.log_generation || !self.events.are_used()
    }

    pub(super) fn path(&self, target: SdtId, controller: u16) -> Option<HostPath> {
        Some(HostPath { host: self.host?, target, controller, from: self.from, to: self.to, host_id: self.host_id })
    }

    /// `NVMe host web1 at 10.0.0.7`.
    pub(super) fn title(&self, map: &ClusterMap) -> String {
        let name = self.host.and_then(|host| map.sdc(host)?.name.clone());
        format!("NVMe host {} at {}", name.unwrap_or_else(|| format!("{:?}", self.host_nqn)), self.from)
    }
}

impl Target {
    pub(super) fn remove_controller(&mut self, step: &mut Step<'_>, id: u16) {
        self.stop_io(step, id);
        self.keys_of(id).into_iter().for_each(|key| _ = self.paths.remove(&key));
        if let Some(controller) = self.controllers.remove(&id).filter(|one| one.is_admitted && !one.is_discovery) {
            step.out.push(Action::Info(format!("{} has disconnected", controller.title(step.map))));
        }
    }

    /// Closes the I/O queues and the sessions of a controller.
    pub(super) fn stop_io(&mut self, step: &mut Step<'_>, id: u16) {
        let Some(controller) = self.controllers.get_mut(&id) else { return };
        controller.events = Events::default();
        for queue in std::mem::take(&mut controller.queues).into_values() {
            self.close(step, queue);
        }
        self.keys_of(id).into_iter().for_each(|key| self.end_session(step, key));
    }
}
