//! Answers to people who ask before they stop, remove or lose something. The checks are those of the commands themselves, so an answer
//! and what then happens agree.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::advice::{Advice, Finding, Plan, Question};
use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, MdmId, PgId, SdcId, SdsId, StoragePoolId};
use mdm_api::text::size;

use crate::affected::volumes_in;
use crate::alerts::{LeaderView, named};
use crate::command::{Command, LogEntry};
use crate::room::{data_bytes, fits};
use crate::state::resolve::is_at;
use crate::state::{PgRecord, State};
use crate::survey::Survey;
use crate::{admit, apply};

/// What a question is about.
#[derive(Debug, Default, PartialEq, Eq)]
struct Parts {
    servers: BTreeSet<SdsId>,
    devices: BTreeSet<DeviceId>,
    managers: BTreeSet<MdmId>,
    clients: BTreeSet<SdcId>,
}

/// Answers a question. `now_s`: what time it is.
pub fn advise(state: &State, view: &LeaderView<'_>, now_s: u64, question: &Question) -> Result<Advice, CommandError> {
    let mut parts = Parts::default();
    for object in &question.objects {
        parts.extend(Parts::meant(state, question.plan, &object.0)?);
    }
    let names: Vec<&str> = question.objects.iter().map(|object| object.0.as_str()).collect();
    let asked = Asked { state, view, devices: parts.all_devices(state), parts, names: names.join(", ") };
    Ok(match question.plan {
        Plan::Stop => asked.stop(),
        Plan::Remove => asked.remove(now_s),
        Plan::Lose => asked.lose(),
    })
}

impl Parts {
    /// All that a text means. Servers, managers and clients of one name are a host, to which everything at its address belongs.
    fn meant(state: &State, plan: Plan, text: &str) -> Result<Self, CommandError> {
        let is_named = |id: String, name: &str| name == text || text.strip_prefix("0x").unwrap_or(text) == id;
        let own = Self::with(state, |part| is_named(part.id, part.name));
        let kinds = [own.servers.is_empty(), own.managers.is_empty(), own.clients.is_empty()];
        let found = match kinds.into_iter().filter(|is_none| !is_none).count() {
            0 => Self::with(state, |part| part.addresses.iter().any(|address| is_at(address, text))),
            1 => own,
            _ => {
                let mut hosts = BTreeSet::new();
                Self::with(state, |part| {
                    let is_own = is_named(part.id, part.name);
                    hosts.extend(
                        part.addresses.into_iter().filter(|_| is_own).map(host_of).filter(|host| !is_loopback(host)),
                    );
                    is_own
                });
                let mut all =
                    Self::with(state, |part| part.addresses.iter().any(|address| hosts.contains(&host_of(address))));
                all.extend(own);
                all
            }
        };
        if found != Self::default() {
            return Ok(found);
        }
        if plan == Plan::Stop {
            return Err(CommandError::new(
                ErrorCode::NotFound,
                format!("There is no data server, manager, client or host '{text}'"),
                "`scli sds list`, `scli mdm list` and `scli sdc list` show all",
            ));
        }
        let device = state.find_device(&ObjectRef::from(text))?.id;
        Ok(Self { devices: BTreeSet::from([device]), ..Self::default() })
    }

    /// Servers, managers and clients that are meant.
    fn with<'a>(state: &'a State, mut is_meant: impl FnMut(Part<'a>) -> bool) -> Self {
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
        Self { servers, managers, clients, devices: BTreeSet::new() }
    }

    fn extend(&mut self, other: Self) {
        self.servers.extend(other.servers);
        self.devices.extend(other.devices);
        self.managers.extend(other.managers);
        self.clients.extend(other.clients);
    }

    fn all_devices(&self, state: &State) -> BTreeSet<DeviceId> {
        let of_servers = self.servers.iter().flat_map(|sds| state.devices_of(*sds));
        of_servers.chain(self.devices.iter().copied()).collect()
    }
}

/// By what a server, manager or client may be called.
struct Part<'a> {
    id: String,
    name: &'a str,
    addresses: Vec<&'a str>,
}

pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Where a whole system runs on one host to try it out, an address says nothing.
pub(crate) fn is_loopback(host: &&str) -> bool {
    host.starts_with("127.") || ["localhost", "[::1]", "::1"].contains(host)
}

/// Data that loses copies: bytes, each counted once, however many copies there are.
#[derive(Default)]
struct Thinned {
    /// With one copy left.
    alone: u64,
    /// With fewer copies than their pool keeps, those with one copy included.
    all: u64,
}

struct Asked<'a> {
    state: &'a State,
    view: &'a LeaderView<'a>,
    parts: Parts,
    /// Those of the servers included.
    devices: BTreeSet<DeviceId>,
    /// As they were typed.
    names: String,
}

impl Asked<'_> {
    fn stop(&self) -> Advice {
        let (state, names) = (self.state, &self.names);
        let shortage = state.shortage_without(&self.devices, state.pgs().values());
        if let Err(error) = state.refuse_shortage(names, &shortage) {
            let volumes = named(volumes_in(state, &shortage.groups).map(|volume| volume.name.clone()));
            let message = match volumes.as_str() {
                "" => format!("Do not stop {names}."),
                volumes => format!("Do not stop {names}. Parts of the volumes {volumes} would become unavailable."),
            };
            return refused(message, &error);
        }
        if let Err(error) = self.check_majority() {
            return refused(format!("Do not stop {names}. The metadata managers would lose their majority."), &error);
        }
        let mut findings = Vec::new();
        if !self.devices.is_empty() {
            let thinned = self.thinned();
            findings.push(Finding::new(
                "Copies",
                match (thinned.alone, thinned.all) {
                    (0, 0) => "No data loses a copy.".to_owned(),
                    (0, bytes) => format!("About {} of data have one copy fewer during the stop.", size(bytes)),
                    (bytes, _) => format!("About {} of data have only one copy during the stop.", size(bytes)),
                },
            ));
            if thinned.all > 0 {
                findings.push(Finding::new("Rebuild", self.rebuild(thinned.all)));
            }
        }
        findings.extend(self.managers_left());
        findings.extend(self.volumes_in_use());
        findings.extend(self.more());
        Advice { may: true, message: format!("You can stop {names}. All volumes stay available."), findings }
    }

    fn lose(&self) -> Advice {
        let (state, names) = (self.state, &self.names);
        let configs = state.pgs().values().map(|record| &record.config);
        let lost = configs.filter(|config| config.isr.iter().all(|device| self.devices.contains(device)));
        let lost: BTreeSet<PgId> = lost.map(|config| config.pg).collect();
        let volumes = named(volumes_in(state, &lost).map(|volume| volume.name.clone()));
        if !volumes.is_empty() {
            let remedy =
                "wait until all copies are rebuilt (`scli alert list`), then check again; back up important data";
            let reason = format!("{} placement groups have no other copy that is in sync", lost.len());
            let error = CommandError::new(ErrorCode::WrongState, reason, remedy);
            return refused(format!("Parts of the volumes {volumes} would be lost with {names}."), &error);
        }
        if let Err(error) = self.check_majority() {
            return refused(format!("Without {names} the metadata managers have no majority."), &error);
        }
        let shortage = state.shortage_without(&self.devices, state.pgs().values());
        let mut findings = Vec::new();
        if let Err(error) = state.refuse_shortage(names, &shortage) {
            findings.push(Finding::new("Until then", format!("{}: {}.", error.message, error.remedy)));
        }
        let bytes = self.thinned().all;
        if bytes > 0 {
            findings.push(Finding::new("Rebuild", self.rebuild(bytes)));
        }
        findings.extend(self.managers_left());
        Advice { may: true, message: format!("No data is lost with {names}."), findings }
    }

    /// Does it to a copy of the state.
    fn remove(&self, now_s: u64) -> Advice {
        let servers = self.parts.servers.iter().map(|sds| AdminCommand::RemoveSds {
            sds: ObjectRef(sds.to_string()),
            force: false,
            accept_loss: Vec::new(),
        });
        let devices = self.parts.devices.iter().map(|device| AdminCommand::RemoveDevice {
            device: ObjectRef(device.to_string()),
            force: false,
            accept_loss: Vec::new(),
        });
        let managers =
            self.parts.managers.iter().map(|mdm| AdminCommand::RemoveMdm { mdm: ObjectRef(mdm.to_string()) });
        let clients = self.parts.clients.iter().map(|sdc| AdminCommand::RemoveSdc { sdc: ObjectRef(sdc.to_string()) });
        let connected = self.view.cluster.members.iter().filter(|member| member.connected);
        let connected: BTreeSet<MdmId> = connected.map(|member| member.mdm.id).collect();
        let mut trial = self.state.clone();
        let mut attempt = |command| {
            let command = admit::person(&trial, &connected, now_s, command)?;
            let command = Command::Admin(admit::by_servers(&trial, self.view.observed, command)?);
            apply(&mut trial, &LogEntry { request_id: 0, at_s: now_s, random: [0; 32], command, by: None }).result
        };
        for command in servers.chain(devices).chain(managers).chain(clients) {
            if let Err(error) = attempt(command) {
                return refused(format!("{} cannot be removed now.", self.names), &error);
            }
        }
        let survey = Survey::of(self.state, self.view.observed);
        let moved =
            self.devices.iter().filter_map(|device| survey.report(*device)).map(|report| report.used_bytes).sum();
        let data = match moved {
            0 => "There is no data to move.".to_owned(),
            bytes => format!("About {} are moved to other devices first.", size(bytes)),
        };
        let findings = if self.devices.is_empty() { Vec::new() } else { vec![Finding::new("Data", data)] };
        Advice { may: true, message: format!("You can remove {}.", self.names), findings }
    }

    /// More than half of the managers must stay.
    fn check_majority(&self) -> Result<(), CommandError> {
        let voters = self.view.cluster.members.iter().filter(|member| member.mdm.voter);
        let all = voters.clone().count();
        let left = voters.filter(|member| member.connected && !self.parts.managers.contains(&member.mdm.id)).count();
        if self.parts.managers.is_empty() || 2 * left > all {
            return Ok(());
        }
        Err(CommandError::new(
            ErrorCode::WrongState,
            format!("Only {left} of {all} metadata managers would be running: no failover, no repair and no changes"),
            if all == 1 {
                "add more metadata managers with `mdm join`"
            } else {
                "start the disconnected managers: see `scli mdm list`"
            },
        ))
    }

    fn managers_left(&self) -> Option<Finding> {
        let voters = self.view.cluster.members.iter().filter(|member| member.mdm.voter);
        let all = voters.clone().count();
        let left = voters.filter(|member| member.connected && !self.parts.managers.contains(&member.mdm.id)).count();
        let more = match left.saturating_sub(all / 2 + 1) {
            0 => "No other manager may fail during this time".to_owned(),
            more => format!("{more} more can fail"),
        };
        (!self.parts.managers.is_empty())
            .then(|| Finding::new("Managers", format!("{left} of {all} keep running. {more}.")))
    }

    /// Volumes on clients that are stopped.
    fn volumes_in_use(&self) -> Option<Finding> {
        let mappings = self.state.mappings().values().filter(|mapping| self.parts.clients.contains(&mapping.sdc));
        let in_use = mappings.filter(|mapping| !mapping.revoked && mapping.opened_by != 0);
        let volumes: BTreeSet<&str> =
            in_use.filter_map(|mapping| self.state.volumes().get(&mapping.volume)).map(|v| v.name.as_str()).collect();
        let names = named(volumes.into_iter().map(str::to_owned));
        let text = format!("The volumes {names} are mapped to it: first stop the programs that use them.");
        (!names.is_empty()).then(|| Finding::new("Clients", text))
    }

    fn rebuild(&self, bytes: u64) -> String {
        let pools: BTreeSet<StoragePoolId> = self
            .devices
            .iter()
            .filter_map(|device| self.state.devices().get(device))
            .map(|device| device.pool)
            .collect();
        let survey = Survey::of(self.state, self.view.observed);
        let units: BTreeSet<_> = self.devices.iter().filter_map(|device| self.state.fault_unit(*device)).collect();
        let stays = |device| self.state.fault_unit(device).is_some_and(|unit| !units.contains(&unit));
        let mut room = pools.iter().filter_map(|pool| self.state.storage_pools().get(pool)).map(|pool| {
            let room = fits(self.state, pool, stays);
            (room > 0, data_bytes(&survey, pool) <= room)
        });
        let (bytes, first) = (size(bytes), "If it is back within a minute, nothing is copied.");
        match room.clone().find(|(has_servers, fits)| !has_servers || !fits) {
            None => format!("{first} Otherwise about {bytes} are copied to the other servers."),
            Some((false, _)) => "Too few other servers are left to rebuild the copies.".to_owned(),
            Some((true, _)) if room.any(|(_, fits)| fits) => {
                format!(
                    "{first} Otherwise its copies are rebuilt on other servers, but one pool does not have enough space for them."
                )
            }
            Some((true, _)) => format!("{first} The other servers do not have enough space for all copies."),
        }
    }

    /// Data that has fewer copies without the devices, by the average group of each pool.
    fn thinned(&self) -> Thinned {
        let survey = Survey::of(self.state, self.view.observed);
        let mut groups: BTreeMap<StoragePoolId, (u64, u64)> = BTreeMap::new();
        for record in self.state.pgs().values() {
            let is_there = |device: &&DeviceId| self.state.can_lead(record, **device);
            let has = record.config.isr.iter().filter(is_there);
            let left = has.clone().filter(|device| !self.devices.contains(device)).count();
            if left < has.count() {
                let (alone, all) = groups.entry(record.config.pg.pool).or_default();
                *alone += u64::from(left == 1);
                *all += 1;
            }
        }
        let mut thinned = Thinned::default();
        for (pool, (alone, all)) in groups {
            let Some(pool) = self.state.storage_pools().get(&pool) else { continue };
            let bytes = u128::from(data_bytes(&survey, pool));
            let of =
                |count: u64| u64::try_from(bytes * u128::from(count) / u128::from(pool.pg_count)).unwrap_or(u64::MAX);
            thinned.alone += of(alone);
            thinned.all += of(all);
        }
        thinned
    }

    /// Servers that could be stopped at the same time, added one by one for as long as all volumes stay available.
    fn more(&self) -> Option<Finding> {
        if self.parts.servers.is_empty() {
            return None;
        }
        let mut groups: BTreeMap<SdsId, Vec<&PgRecord>> = BTreeMap::new();
        for record in self.state.pgs().values() {
            for sds in record.config.isr.iter().filter_map(|device| self.state.sds_of(*device)) {
                groups.entry(sds.id).or_default().push(record);
            }
        }
        let (mut stopped, mut more) = (self.devices.clone(), Vec::new());
        for (sds, own) in groups.iter().filter(|(sds, _)| !self.parts.servers.contains(sds)) {
            let Some(record) = self.state.sds().get(sds).filter(|sds| sds.connected) else { continue };
            let mut with = stopped.clone();
            with.extend(self.state.devices_of(*sds));
            if self.state.shortage_without(&with, own.iter().copied()).groups.is_empty() {
                stopped = with;
                more.push(record.name.clone());
            }
        }
        (!more.is_empty()).then(|| Finding::new("More", format!("You can stop {} at the same time.", named(more))))
    }
}

fn refused(message: String, error: &CommandError) -> Advice {
    let sentence = |text: &str| {
        let (first, rest) = text.split_at(text.chars().next().map_or(0, char::len_utf8));
        format!("{}{}.", first.to_uppercase(), rest.trim_end_matches('.'))
    };
    let mut findings = vec![Finding::new("Reason", sentence(&error.message))];
    if !error.remedy.is_empty() {
        findings.push(Finding::new("What to do", sentence(&error.remedy)));
    }
    Advice { may: false, message, findings }
}

#[cfg(test)]
mod tests;
