//! Which data servers and metadata managers fail together, because they run on one host, in one fault set or in one zone.
//!
//! Hosts are not stored. Daemons share a host if they have an address or their name in common.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::address::{host_of, is_localhost};
use mdm_api::ids::{FaultSetId, MdmId, SdsId, ZoneId};
use mdm_api::nvme::Target;
use mdm_api::zone::Zone;

use crate::replicated::state::State;

#[derive(Debug, Default)]
pub(crate) struct Host<'a> {
    /// That of its first data server, or else of its first manager.
    pub(crate) name: &'a str,
    /// Without ports.
    pub(crate) addresses: Vec<&'a str>,
    /// In order.
    pub(crate) servers: Vec<SdsId>,
    pub(crate) managers: Vec<MdmId>,
    /// Set if this stands for a whole fault set, or a whole zone.
    pub(crate) fault_set: Option<FaultSetId>,
    pub(crate) zone: Option<ZoneId>,
    /// The names of the hosts that it then has.
    parts: Vec<&'a str>,
}

impl<'a> Host<'a> {
    /// A word for the whole host: its address, if its name would mean only one of its data servers.
    pub(crate) fn label(&self) -> &'a str {
        self.addresses.first().filter(|_| self.servers.len() > 1).unwrap_or(&self.name)
    }

    /// True if the NVMe target has this host's name or one of its addresses.
    pub(crate) fn runs(&self, target: &Target) -> bool {
        let is_own = |ip: String| self.addresses.iter().any(|address| address.trim_matches(['[', ']']) == ip);
        let is_namesake =
            if self.parts.is_empty() { target.name == self.name } else { self.parts.contains(&target.name.as_str()) };
        is_namesake || target.ips.iter().any(|(ip, _)| is_own(ip.to_string()))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Hosts<'a> {
    pub(crate) all: Vec<Host<'a>>,
    /// All daemons have one address, as in a trial system. Each then stands for a host.
    pub(crate) is_single: bool,
    /// Places in `all`.
    by_server: BTreeMap<SdsId, usize>,
    by_address: BTreeMap<&'a str, usize>,
}

impl<'a> Hosts<'a> {
    pub(crate) fn of(state: &'a State) -> Self {
        let of_servers = state.sds().values().filter_map(|sds| sds.addresses.first());
        let mut all = of_servers.chain(state.mdms().values().map(|mdm| &mdm.address)).map(|address| host_of(address));
        let first = all.next();
        let mut hosts = Self { is_single: all.all(|host| Some(host) == first), ..Self::default() };
        for sds in state.sds().values() {
            let at = hosts.place(None, &sds.name, &sds.addresses);
            hosts.all[at].servers.push(sds.id);
            hosts.by_server.insert(sds.id, at);
        }
        for mdm in state.mdms().values() {
            let namesake = state.sds_by_name(&mdm.name).map(|sds| hosts.by_server[&sds.id]);
            let at = hosts.place(namesake, &mdm.name, [&mdm.address, &mdm.peer_address]);
            hosts.all[at].managers.push(mdm.id);
        }
        hosts
    }

    /// Finds or adds the host of a daemon.
    fn place(&mut self, known: Option<usize>, name: &'a str, addresses: impl IntoIterator<Item = &'a String>) -> usize {
        let addresses = addresses.into_iter().map(|address| host_of(address));
        let addresses: BTreeSet<&str> = addresses.filter(|host| !self.is_single && !is_localhost(host)).collect();
        let known = known.or_else(|| addresses.iter().find_map(|address| self.by_address.get(address).copied()));
        let at = known.unwrap_or(self.all.len());
        if known.is_none() {
            self.all.push(Host { name, ..Host::default() });
        }
        for address in addresses {
            if self.by_address.insert(address, at) != Some(at) {
                self.all[at].addresses.push(address);
            }
        }
        at
    }

    /// The fault sets of several hosts, each with all daemons of these hosts.
    pub(crate) fn by_fault_set(&self, state: &'a State) -> Self {
        let mut members: BTreeMap<FaultSetId, Vec<SdsId>> = BTreeMap::new();
        for (set, sds) in state.sds().values().filter_map(|sds| Some((sds.fault_set?, sds.id))) {
            members.entry(set).or_default().push(sds);
        }
        let mut sets = Self::default();
        for (id, servers) in members {
            let places = BTreeSet::from_iter(servers.iter().filter_map(|sds| self.number_of(*sds)));
            let Some(record) = state.fault_sets().get(&id).filter(|_| places.len() > 1) else { continue };
            sets.by_server.extend(servers.into_iter().map(|sds| (sds, sets.all.len())));
            sets.all.push(Host { fault_set: Some(id), ..self.joined(&record.name, &places) });
        }
        sets
    }

    /// The named zones, each with all daemons of its hosts.
    pub(crate) fn by_zone(&self, state: &'a State) -> Self {
        let mut zones = Self::default();
        for (id, name) in &state.zones().names {
            let has_it = |mdm: &MdmId| state.mdms()[mdm].zone == Some(*id);
            let of_managers = self.all.iter().enumerate().filter(|(_, host)| host.managers.iter().any(has_it));
            let of_servers = state.servers_in(*id).filter_map(|sds| self.number_of(sds.id));
            let places = BTreeSet::from_iter(of_servers.chain(of_managers.map(|(at, _)| at)));
            zones.by_server.extend(state.servers_in(*id).map(|sds| (sds.id, zones.all.len())));
            zones.all.push(Host { zone: Some(*id), ..self.joined(name, &places) });
        }
        zones
    }

    fn joined(&self, name: &'a str, places: &BTreeSet<usize>) -> Host<'a> {
        let hosts = || places.iter().map(|at| &self.all[*at]);
        Host {
            name,
            addresses: hosts().flat_map(|host| &host.addresses).copied().collect(),
            servers: Vec::from_iter(BTreeSet::from_iter(hosts().flat_map(|host| &host.servers).copied())),
            managers: hosts().flat_map(|host| &host.managers).copied().collect(),
            parts: hosts().map(|host| host.name).collect(),
            ..Host::default()
        }
    }

    /// The zone of a manager: its own, or else that of its host's data servers.
    pub(crate) fn zone_of(&self, state: &State, mdm: MdmId) -> Option<Zone> {
        state.mdms().get(&mdm)?.zone.map(Zone::Named).or_else(|| {
            let host = self.all.iter().find(|host| host.managers.contains(&mdm))?;
            Some(Zone::of(&state.sds()[host.servers.first()?]))
        })
    }

    /// The place of a server's host in `all`.
    pub(crate) fn number_of(&self, sds: SdsId) -> Option<usize> {
        self.by_server.get(&sds).copied()
    }

    pub(crate) fn of_server(&self, sds: SdsId) -> Option<&Host<'a>> {
        self.number_of(sds).map(|at| &self.all[at])
    }
}
