//! The daemons and devices that the words of a question mean.

use std::collections::BTreeSet;

use mdm_api::advice::Plan;
use mdm_api::command::ObjectRef;
use mdm_api::control::PeerRole;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, MdmId, SdcId, SdsId, SdtId, ZoneId};

use crate::observed::topology::Hosts;
use crate::replicated::state::State;
use crate::replicated::state::resolve::is_at;

/// What a question is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Parts {
    pub(super) servers: BTreeSet<SdsId>,
    pub(super) devices: BTreeSet<DeviceId>,
    pub(super) managers: BTreeSet<MdmId>,
    pub(super) clients: BTreeSet<SdcId>,
    pub(super) targets: BTreeSet<SdtId>,
    /// A whole zone is among them.
    pub(super) is_zone: bool,
}

/// By what a server, manager or client may be called.
struct Part<'a> {
    id: String,
    name: &'a str,
    addresses: Vec<&'a str>,
}

impl Parts {
    /// All that a text means. An address, a name that several daemons have, a zone and a fault set mean whole hosts.
    pub(super) fn meant(state: &State, hosts: &Hosts<'_>, plan: Plan, text: &str) -> Result<Self, CommandError> {
        let named = Self::with(state, |part| part.name == text || text.strip_prefix("0x").unwrap_or(text) == part.id);
        let with_port = Self::with(state, |part| text.contains(':') && part.addresses.contains(&text));
        let mut found = match named.daemons().count() {
            0 if with_port.clients.is_empty() && with_port.daemons().count() == 1 => return Ok(with_port),
            0 => Self::with(state, |part| part.addresses.iter().any(|address| is_at(address, text))),
            1 => return Ok(named.clone()),
            _ => named.clone(),
        };
        let device = (plan != Plan::Stop).then(|| state.find_device(&ObjectRef::from(text)));
        if let Some(zone) = state.zones().find(text).filter(|_| found == Self::default()) {
            let mut parts = Self::in_zone(state, zone).with_hosts(state, hosts);
            parts.is_zone = true;
            return Ok(parts);
        }
        if found == Self::default() && !matches!(device, Some(Ok(_))) {
            let is_meant = |set| state.fault_sets().get(&set).is_some_and(|set| set.name == text);
            found.servers.extend(state.sds().values().filter(|sds| sds.fault_set.is_some_and(is_meant)).map(|s| s.id));
        }
        match device {
            _ if found != Self::default() => Ok(found.with_hosts(state, hosts)),
            Some(device) => Ok(Self { devices: BTreeSet::from([device?.id]), ..found }),
            None => Err(CommandError::new(
                ErrorCode::NotFound,
                format!("There is no data server, manager, client, NVMe target, host, fault set or zone '{text}'"),
                "`scli sds list`, `scli mdm list` and `scli sdc list` show all",
            )),
        }
    }

    pub(super) fn in_zone(state: &State, zone: ZoneId) -> Self {
        Self {
            servers: state.servers_in(zone).map(|sds| sds.id).collect(),
            managers: state.mdms().values().filter(|mdm| mdm.zone == Some(zone)).map(|mdm| mdm.id).collect(),
            clients: state.sdcs().values().filter(|sdc| sdc.zone == Some(zone)).map(|sdc| sdc.id).collect(),
            ..Self::default()
        }
    }

    /// These, and all other daemons on their hosts.
    pub(super) fn with_hosts(&self, state: &State, hosts: &Hosts<'_>) -> Self {
        let clients: Vec<&str> = self.clients.iter().filter_map(|id| Some(state.sdcs().get(id)?.host())).collect();
        let targets = || self.targets.iter().filter_map(|id| state.targets().get(id));
        let own = hosts.all.iter().filter(|host| {
            host.servers.iter().any(|sds| self.servers.contains(sds))
                || host.managers.iter().any(|mdm| self.managers.contains(mdm))
                || host.addresses.iter().any(|address| clients.contains(address))
                || targets().any(|sdt| host.runs(sdt))
        });
        let mut all = self.clone();
        for host in own {
            all.servers.extend(&host.servers);
            all.managers.extend(&host.managers);
            let there = state.sdcs().values().filter(|sdc| {
                sdc.name.as_deref() == Some(host.name) || host.addresses.iter().any(|address| sdc.is_at(address))
            });
            all.clients.extend(there.map(|sdc| sdc.id));
            all.targets.extend(state.targets().values().filter(|sdt| host.runs(sdt)).map(|sdt| sdt.id));
        }
        all
    }

    pub(super) fn daemons(&self) -> impl Iterator<Item = PeerRole> {
        let servers = self.servers.iter().copied().map(PeerRole::Sds);
        let managers = self.managers.iter().copied().map(PeerRole::Mdm);
        let targets = self.targets.iter().copied().map(PeerRole::Sdt);
        servers.chain(managers).chain(targets).chain(self.clients.iter().copied().map(PeerRole::Sdc))
    }

    /// Servers, managers and clients that are meant.
    fn with(state: &State, mut is_meant: impl FnMut(Part<'_>) -> bool) -> Self {
        let servers = state.sds().values().filter(|sds| {
            let addresses = sds.addresses.iter().map(String::as_str).collect();
            is_meant(Part { id: sds.id.to_string(), name: &sds.name, addresses })
        });
        let servers = servers.map(|sds| sds.id).collect();
        let managers = state
            .mdms()
            .values()
            .filter(|mdm| is_meant(Part { id: mdm.id.to_string(), name: &mdm.name, addresses: vec![&mdm.address] }));
        let managers = managers.map(|mdm| mdm.id).collect();
        let clients = state.sdcs().values().filter(|sdc| {
            let name = sdc.name.as_deref().unwrap_or_default();
            is_meant(Part { id: sdc.id.to_string(), name, addresses: vec![sdc.host()] })
        });
        let clients = clients.map(|sdc| sdc.id).collect();
        let targets = state.targets().values().filter(|sdt| {
            let addresses: Vec<String> = sdt.addresses().map(|address| address.to_string()).collect();
            is_meant(Part {
                id: sdt.id.to_string(),
                name: &sdt.name,
                addresses: addresses.iter().map(String::as_str).collect(),
            })
        });
        let targets = targets.map(|sdt| sdt.id).collect();
        Self { servers, managers, clients, targets, ..Self::default() }
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.servers.extend(other.servers);
        self.devices.extend(other.devices);
        self.managers.extend(other.managers);
        self.clients.extend(other.clients);
        self.targets.extend(other.targets);
        self.is_zone |= other.is_zone;
    }

    pub(super) fn all_devices(&self, state: &State) -> BTreeSet<DeviceId> {
        let of_servers = self.servers.iter().flat_map(|sds| state.devices_of(*sds));
        of_servers.chain(self.devices.iter().copied()).collect()
    }
}
