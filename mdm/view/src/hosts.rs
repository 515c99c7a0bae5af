//! The data servers of one host, as one server.
//!
//! Hosts are not stored. Data servers share a host if they are in one fault set and their first addresses differ only in the port. A
//! data server without a fault set is a host of its own: it may hold a copy of the same data as its neighbour.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::address::is_localhost;
use mdm_api::advice::{Advice, Plan, Question};
use mdm_api::command::{AdminCommand, DeviceView, ObjectRef, SystemView};
use mdm_api::control::PeerRole;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::SdsId;
use mdm_api::model::Sds;
use mdm_api::verbs::HostMaintenance;
use serde_json::{Value, json};

use crate::rows::{Row, disk_rates, domain_name, fault_set_name, maintenance_in_words};

/// A host with its data servers.
#[derive(Clone, Debug)]
pub struct Host<'a> {
    /// In the order of their ports; never empty.
    processes: Vec<&'a Sds>,
}

/// The host and the port of a data server's first address.
fn place(sds: &Sds) -> Option<(&str, u16)> {
    let (host, port) = sds.addresses.first()?.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// All hosts that have data servers.
pub fn hosts(view: &SystemView) -> Vec<Host<'_>> {
    let (mut hosts, mut known) = (Vec::<Host<'_>>::new(), BTreeMap::new());
    for sds in &view.sds {
        let key = sds.fault_set.zip(place(sds)).map(|(set, (host, _))| (set, host));
        let at = key.map_or(hosts.len(), |key| *known.entry(key).or_insert(hosts.len()));
        match hosts.get_mut(at) {
            Some(host) => host.processes.push(sds),
            None => hosts.push(Host { processes: vec![sds] }),
        }
    }
    hosts.iter_mut().for_each(|host| host.processes.sort_by_key(|sds| place(sds)));
    hosts
}

/// The host of a data server.
pub fn of(view: &SystemView, id: SdsId) -> Option<Host<'_>> {
    hosts(view).into_iter().find(|host| host.has(id))
}

/// The host that a text means: the id or name of any of its data servers, or its address.
pub fn find<'a>(view: &'a SystemView, object: &ObjectRef) -> Result<Host<'a>, CommandError> {
    let text = object.0.as_str();
    let id = text.strip_prefix("0x").unwrap_or(text);
    let by_id = view.sds.iter().find(|sds| sds.id.to_string().eq_ignore_ascii_case(id));
    let named = by_id.or_else(|| view.sds.iter().find(|sds| sds.name == text));
    let mut found = hosts(view);
    found.retain(|host| named.map_or(host.address() == Some(text), |sds| host.has(sds.id)));
    if found.len() > 1 {
        let names: Vec<&str> = found.iter().map(Host::name).collect();
        let message = format!("Several servers have the address {text}");
        return Err(CommandError::new(
            ErrorCode::InvalidArgument,
            message,
            format!("name one of {}", names.join(", ")),
        ));
    }
    let missing =
        || CommandError::new(ErrorCode::SdsNotFound, format!("There is no host '{text}'"), "see `scli host list`");
    found.pop().ok_or_else(missing)
}

impl<'a> Host<'a> {
    /// Its data servers, in the order of their ports.
    pub fn processes(&self) -> &[&'a Sds] {
        &self.processes
    }

    /// The data server that gives it its id and its name.
    pub fn first(&self) -> &'a Sds {
        self.processes[0]
    }

    /// The name of its first data server.
    pub fn name(&self) -> &'a str {
        &self.first().name
    }

    /// True if it has more than one data server.
    pub fn has_several(&self) -> bool {
        self.processes.len() > 1
    }

    /// True if this data server runs on it.
    pub fn has(&self, id: SdsId) -> bool {
        self.processes.iter().any(|sds| sds.id == id)
    }

    /// Its address, without a port.
    pub fn address(&self) -> Option<&'a str> {
        place(self.first()).map(|(host, _)| host)
    }

    /// The devices of all its data servers.
    pub fn devices<'v>(&self, view: &'v SystemView) -> Vec<&'v DeviceView> {
        view.devices.iter().filter(|view| self.has(view.device.sds)).collect()
    }

    fn count(&self, is_meant: fn(&Sds) -> bool) -> usize {
        self.processes.iter().filter(|sds| is_meant(sds)).count()
    }

    /// The worst state of its data servers, with their number if they differ: `connected`, `3 of 4 connected`, `in maintenance`.
    pub fn state(&self) -> String {
        let (all, connected) = (self.processes.len(), self.count(|sds| sds.connected));
        let has_failed = self.count(|sds| !sds.connected && sds.maintenance.is_none()) > 0;
        match (has_failed, self.count(|sds| sds.maintenance.is_some())) {
            (true, _) if connected == 0 => "disconnected".to_owned(),
            (true, _) => format!("{connected} of {all} connected"),
            (false, 0) => "connected".to_owned(),
            (false, some) if some == all => "in maintenance".to_owned(),
            (false, some) => format!("{some} of {all} in maintenance"),
        }
    }

    /// When the first of its data servers leaves maintenance mode.
    pub fn maintenance_until_s(&self) -> Option<u64> {
        self.processes.iter().filter_map(|sds| sds.maintenance).map(|maintenance| maintenance.until_s).min()
    }

    /// Its fields. Figures are the sums of its data servers.
    pub fn row(&self, view: &SystemView) -> Row {
        let (first, devices) = (self.first(), self.devices(view));
        let is_protected = self.processes.iter().filter_map(|sds| sds.maintenance).all(|one| one.protected);
        let maintenance = self.maintenance_until_s().map(|until_s| maintenance_in_words(is_protected, until_s));
        let versions = self.processes.iter().filter_map(|sds| view.version_of(PeerRole::Sds(sds.id)));
        let versions: Vec<&str> = versions.collect::<BTreeSet<_>>().into_iter().collect();
        let mut row = Row(vec![
            ("id", json!(first.id.to_string())),
            ("name", json!(first.name)),
            ("protection_domain", domain_name(view, first.protection_domain)),
            ("fault_set", fault_set_name(view, first)),
            ("state", json!(self.state())),
            ("maintenance", json!(maintenance)),
            ("address", json!(self.address())),
            ("processes", json!(self.processes.len())),
            ("devices", json!(devices.len())),
            ("capacity_bytes", json!(devices.iter().map(|view| view.device.size_bytes).sum::<u64>())),
            ("used_bytes", json!(devices.iter().map(|view| view.used_bytes).sum::<u64>())),
        ]);
        row.0.extend(disk_rates(view, |device| self.has(device.sds)));
        row.0.push(("zone", crate::zones::name(view, first.zone)));
        row.0.push(("version", if versions.is_empty() { Value::Null } else { json!(versions.join(", ")) }));
        row
    }

    /// Its fields, and the names of its data servers.
    pub fn details(&self, view: &SystemView) -> Row {
        let mut row = self.row(view);
        row.0.push(("sds", self.processes.iter().map(|sds| sds.name.as_str()).collect()));
        row
    }

    /// Asks whether it can be stopped with all its daemons. Its names and its address also mean its manager and its client.
    pub fn stop_question(&self) -> Question {
        let names = self.processes.iter().map(|sds| sds.name.as_str());
        let address = self.address().filter(|address| !is_localhost(address));
        Question { plan: Plan::Stop, objects: names.chain(address).map(ObjectRef::from).collect() }
    }

    /// The check that must pass before [`Self::commands`] are sent, so that no host enters maintenance mode in part.
    ///
    /// It covers the data servers that the managers would check one by one. Protected maintenance needs none: the managers check it for
    /// the whole fault set.
    pub fn check(&self, change: HostMaintenance) -> Option<Question> {
        let HostMaintenance::Start { protected: false, .. } = change else { return None };
        let entering = self.processes.iter().filter(|sds| sds.maintenance.is_none_or(|present| present.protected));
        let objects: Vec<ObjectRef> = entering.map(|sds| ObjectRef(sds.id.to_string())).collect();
        (self.has_several() && !objects.is_empty()).then_some(Question { plan: Plan::Stop, objects })
    }

    /// Turns a "no" to [`Self::check`] into a refusal that names the host instead of ids.
    pub fn demand(&self, question: &Question, advice: &Advice) -> Result<(), CommandError> {
        if advice.may {
            return Ok(());
        }
        let ids: Vec<&str> = question.objects.iter().map(|object| object.0.as_str()).collect();
        let named = |text: &str| text.trim_end_matches('.').replace(&ids.join(", "), self.name());
        let findings: Vec<String> = advice.findings.iter().map(|finding| named(&finding.text)).collect();
        Err(CommandError::new(ErrorCode::WrongState, named(&advice.message), findings.join(". ")))
    }

    /// One command for each data server. Send them at the same time: each answer waits until other servers have taken over.
    pub fn commands(&self, change: HostMaintenance) -> impl Iterator<Item = AdminCommand> {
        self.processes.iter().map(move |sds| {
            let sds = ObjectRef(sds.id.to_string());
            match change {
                HostMaintenance::Start { for_s, protected } => AdminCommand::MaintainSds { sds, for_s, protected },
                HostMaintenance::End => AdminCommand::EndMaintenance { sds },
            }
        })
    }
}

#[cfg(test)]
mod tests;
