//! Answers to people who ask before they stop, remove or lose something. They come from the facts of the assessment and from the checks
//! of the commands themselves, so an answer and what then happens agree.

mod damage;
mod parts;
mod shards;
mod shares;
mod snapshots;
mod stop;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::advice::{Advice, Finding, Healing, Plan, Question};
use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::PgId;
use mdm_api::ids::{DeviceId, MdmId, StoragePoolId};
use mdm_api::remedy::{Condition, Remedy};
use mdm_api::text::{sentence, size};

use crate::answers::admit;
use crate::answers::alerts::{LeaderView, remedies};
use crate::answers::assessment::{Facts, PoolFacts};
use crate::observed::healing::Prospects;
use crate::observed::room::{fits_mix, table_bytes};
use crate::observed::survey::Survey;
use crate::observed::topology::Hosts;
use crate::replicated::affected::volumes_in;
use crate::replicated::apply::apply;
use crate::replicated::command::{Command, LogEntry};
use crate::replicated::names::named;
use crate::replicated::state::{FaultUnit, PgRecord, State};
use parts::Parts;

/// Answers a question. `now_s`: what time it is.
pub fn advise(state: &State, view: &LeaderView<'_>, now_s: u64, question: &Question) -> Result<Advice, CommandError> {
    let survey = Survey::of(state, view.observed);
    let facts = Facts::of(state, view, &survey);
    if let Some(advice) = snapshots::advise(&facts, now_s, question)? {
        return Ok(advice);
    }
    let (mut parts, mut names) = (Parts::default(), Vec::new());
    for ObjectRef(text) in &question.objects {
        let own = match Parts::meant(state, &facts.hosts, question.plan, text) {
            Err(error) if question.plan == Plan::Remove => Err(snapshots::not_found(state, text, error)),
            meant => meant,
        }?;
        let before = parts.clone();
        parts.extend(own.clone());
        // A host stands for its daemons.
        if parts != before {
            names.retain(|_| parts != own);
            names.push(name_for(state, text));
        }
    }
    let asked = Asked::new(&facts, parts, names.join(", "));
    Ok(match question.plan {
        Plan::Stop => asked.stop(),
        Plan::Remove => asked.remove(now_s),
        Plan::Lose => asked.lose(),
    })
}

/// People know servers and zones by their names, even if a program has asked by id.
fn name_for<'a>(state: &'a State, text: &'a str) -> &'a str {
    let sds = text.parse().ok().and_then(|id| state.sds().get(&id)).map(|sds| &sds.name);
    let zone = || text.parse().ok().and_then(|id| state.zones().names.get(&id));
    sds.or_else(zone).map_or(text, String::as_str)
}

/// Refuses maintenance and rehearsals for a server that `scli can stop` would refuse. These commands check the state themselves, but
/// only the leader knows of stalled devices and broken links.
pub fn check_stop(state: &State, view: &LeaderView<'_>, sds: &ObjectRef) -> Result<(), CommandError> {
    let Ok(sds) = state.find_sds(sds) else { return Ok(()) };
    if sds.maintenance.is_some() || state.check_copies_beside(sds).is_err() {
        return Ok(());
    }
    let survey = Survey::of(state, view.observed);
    let facts = Facts::of(state, view, &survey);
    let parts = Parts { servers: BTreeSet::from([sds.id]), ..Parts::default() };
    let asked = Asked::new(&facts, parts, format!("SDS '{}'", sds.name));
    asked.check_copies(&asked.stopped_groups())
}

/// The same for the maintenance of a zone, which stops its managers and NVMe targets too.
pub fn check_zone_stop(state: &State, view: &LeaderView<'_>, zone: &ObjectRef) -> Result<(), CommandError> {
    let zone = state.find_zone(zone)?;
    if state.servers_in(zone).all(|sds| sds.maintenance.is_some()) {
        return Ok(());
    }
    let survey = Survey::of(state, view.observed);
    let facts = Facts::of(state, view, &survey);
    let parts = Parts { is_zone: true, ..Parts::in_zone(state, zone).with_hosts(state, &facts.hosts) };
    let advice = Asked::new(&facts, parts, format!("zone {}", state.zones().name(zone))).stop();
    if advice.may {
        return Ok(());
    }
    let findings = Vec::from_iter(advice.findings.iter().map(|finding| finding.text.trim_end_matches('.')));
    Err(CommandError::new(ErrorCode::WrongState, advice.message.trim_end_matches('.'), findings.join(". ")))
}

/// The ids of the data servers, managers and data clients on the hosts that a text means.
pub(crate) fn daemons_on(state: &State, hosts: &Hosts<'_>, text: &str) -> Result<Vec<u64>, CommandError> {
    let parts = Parts::meant(state, hosts, Plan::Stop, text)?.with_hosts(state, hosts);
    let clients = parts.clients.iter().filter(|sdc| !state.is_nvme_host(**sdc)).map(|sdc| sdc.0);
    let all = Vec::from_iter(
        parts.servers.iter().map(|sds| sds.0).chain(parts.managers.iter().map(|mdm| mdm.0)).chain(clients),
    );
    if all.is_empty() {
        let message = format!("'{text}' runs no data server, metadata manager or data client");
        return Err(CommandError::new(ErrorCode::NotFound, message, "only such hosts have a zone"));
    }
    Ok(all)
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
    facts: &'a Facts<'a>,
    parts: Parts,
    /// Those of the servers included.
    devices: BTreeSet<DeviceId>,
    names: String,
}

impl<'a> Asked<'a> {
    fn new(facts: &'a Facts<'a>, parts: Parts, names: String) -> Self {
        Self { facts, devices: parts.all_devices(facts.state), parts, names }
    }

    /// The groups that have a copy or shards on one of the devices.
    fn groups(&self) -> impl Iterator<Item = &'a PgRecord> {
        let state = self.facts.state;
        state.pgs_using(&self.devices).into_iter().map(move |pg| &state.pgs()[&pg])
    }

    /// How many in-sync copies of a group are on the devices.
    fn copies_in(&self, record: &PgRecord) -> usize {
        self.facts.state.spread(record.config.isr.iter().copied().filter(|device| self.devices.contains(device)))
    }

    /// How many working in-sync copies of a group are elsewhere.
    fn copies_left(&self, record: &PgRecord) -> usize {
        let state = self.facts.state;
        let others = record.config.isr.iter().copied().filter(|device| !self.devices.contains(device));
        state.spread(others.filter(|device| state.can_lead(record, *device)))
    }

    fn volumes_in(&self, groups: &[&PgRecord]) -> String {
        let groups = groups.iter().map(|record| record.config.pg).collect();
        named(volumes_in(self.facts.state, &groups).map(|volume| &volume.name))
    }

    /// What gives these groups their other copies back.
    fn remedy_for(&self, groups: &[&PgRecord]) -> String {
        let mut found = BTreeSet::new();
        for record in groups {
            let others = record.config.isr.iter().filter(|device| !self.devices.contains(device));
            found.extend(others.filter_map(|device| self.facts.doubt(record, *device)));
            found.extend(self.holder_doubts(record));
        }
        for affected in self.facts.pools.iter().flat_map(|pool| [&pool.unserved, &pool.lacking, &pool.rows.lacking]) {
            if groups.iter().any(|record| affected.groups.contains(&record.config.pg)) {
                found.extend(&affected.remedies);
            }
        }
        if found != BTreeSet::from([Remedy::Wait { until: Condition::Reported }]) {
            found.insert(Remedy::Wait { until: Condition::Copied });
        }
        format!("{}. Then try again", self.in_words(remedies::best(&found)))
    }

    fn in_words(&self, remedies: Vec<Remedy>) -> String {
        remedies::text(self.facts.state, self.facts.view.observed, &self.facts.for_zones(remedies))
    }

    fn lose(&self) -> Advice {
        let (state, names) = (self.facts.state, &self.names);
        let is_lost = |record: &&PgRecord| {
            let mut others = record.config.isr.iter().copied().filter(|device| !self.devices.contains(device));
            let works = |device| state.can_lead(record, device) && self.facts.view.observed.responds(state, device);
            self.copies_in(record) > 0 && !others.any(works) || self.spare_shards(record).is_some_and(|spare| spare < 0)
        };
        let lost: Vec<&PgRecord> = self.groups().filter(is_lost).collect();
        let volumes = self.volumes_in(&lost);
        if !volumes.is_empty() {
            let has_all = |record: &&PgRecord| {
                let pool = state.storage_pools().get(&record.config.pg.pool);
                pool.is_some_and(|pool| self.copies_in(record) >= usize::from(pool.copies))
                    || self.has_too_many_shards(record, |_| 0)
            };
            let remedy = if lost.iter().any(has_all) {
                "keep a backup. To retire servers or disks, remove them: that moves their data first".to_owned()
            } else {
                self.remedy_for(&lost)
            };
            let has_rows = lost.iter().any(|record| self.spare_shards(record).is_some_and(|spare| spare < 0));
            let shards = if has_rows { ", or too few other shards" } else { "" };
            let reason = format!("{} placement groups have no other working copy that is in sync{shards}", lost.len());
            let error = CommandError::new(ErrorCode::WrongState, reason, remedy);
            return refused(format!("Parts of the volumes {volumes} would be lost with {names}."), &error);
        }
        if let Err(error) =
            self.check_distrusted().and_then(|()| self.check_kept_copies()).and_then(|()| self.check_reports())
        {
            return refused(format!("Data may be lost with {names}."), &error);
        }
        if let Err(error) = self.check_majority() {
            return refused(format!("Without {names} the metadata managers have no majority."), &error);
        }
        let mut findings: Vec<Finding> = self.neighbours().into_iter().collect();
        findings.extend(self.rebuild(Plan::Lose, self.thinned().all));
        if let Err(error) = self.check_copies(&self.stopped_groups()) {
            let requests = if self.shard_bytes() > 0 { "requests could" } else { "writes would" };
            findings.push(Finding::new("Until then", format!("{}, so their {requests} hang.", error.message)));
        }
        findings.extend(self.managers_left());
        Advice { may: true, message: format!("No data is lost with {names}."), findings }
    }

    /// Each group must keep a copy, and enough shards, on devices of which the leader has a report.
    fn check_reports(&self) -> Result<(), CommandError> {
        let unreported = &self.facts.unreported.all;
        let is_known = |device| !self.devices.contains(&device) && !unreported.contains(&device);
        let is_unknown = |record: &&PgRecord| {
            self.copies_in(record) > 0 && !record.config.isr.iter().copied().any(is_known)
                || record.config.extra.rows.iter().any(|row| {
                    row.holders().any(|holder| unreported.contains(&holder)) && row.spare_shards(is_known) < 0
                })
        };
        let unknown: Vec<&PgRecord> = self.groups().filter(|_| !unreported.is_empty()).filter(is_unknown).collect();
        if unknown.is_empty() {
            return Ok(());
        }
        let message = format!("{} placement groups would depend on devices without a recent report", unknown.len());
        Err(CommandError::new(ErrorCode::WrongState, message, self.remedy_for(&unknown)))
    }

    fn check_kept_copies(&self) -> Result<(), CommandError> {
        admit::check_dispensable(self.facts.state, self.facts.view.observed, &self.devices)
    }

    /// Does it to a copy of the state.
    fn remove(&self, now_s: u64) -> Advice {
        let servers = self.parts.servers.iter().map(|sds| AdminCommand::RemoveSds {
            sds: ObjectRef(sds.to_string()),
            force: false,
            accept_loss: Vec::new(),
            erase: false,
        });
        let devices = self.parts.devices.iter().map(|device| AdminCommand::RemoveDevice {
            device: ObjectRef(device.to_string()),
            force: false,
            accept_loss: Vec::new(),
            erase: false,
        });
        let managers =
            self.parts.managers.iter().map(|mdm| AdminCommand::RemoveMdm { mdm: ObjectRef(mdm.to_string()) });
        let clients = self.parts.clients.iter().map(|sdc| AdminCommand::RemoveSdc { sdc: ObjectRef(sdc.to_string()) });
        let connected = self.facts.view.cluster.members.iter().filter(|member| member.connected);
        let connected: BTreeSet<MdmId> = connected.map(|member| member.mdm.id).collect();
        let mut trial = self.facts.state.clone();
        let mut attempt = |command| {
            let command = admit::person(&trial, &connected, now_s, command)?;
            let command = Command::Admin(admit::by_servers(&trial, self.facts.view.observed, command)?);
            apply(
                &mut trial,
                &LogEntry {
                    request_id: 0,
                    at_s: now_s,
                    random: [0; 32],
                    command,
                    by: None,
                    project: None,
                    thick_room: Vec::new(),
                },
            )
            .result
        };
        for command in servers.chain(devices).chain(managers).chain(clients) {
            if let Err(error) = attempt(command) {
                return refused(format!("{} cannot be removed now.", self.names), &error);
            }
        }
        if let Err(error) =
            self.check_kept_copies().and_then(|()| self.check_targets()).and_then(|()| self.check_holds())
        {
            return refused(format!("The removal of {} would not finish now.", self.names), &error);
        }
        if let Err(error) = self.check_distrusted() {
            return refused(format!("Do not remove {} yet.", self.names), &error);
        }
        let survey = self.facts.survey;
        let state = self.facts.state;
        let holding = self
            .devices
            .iter()
            .filter(|device| state.pgs.holdings().contains_key(device) || state.has_position(**device));
        let moved = holding.filter_map(|device| survey.report(*device)).map(|report| report.used_bytes).sum();
        let data = match moved {
            0 => "There is no data to move.".to_owned(),
            bytes => format!("About {} are moved to other devices first.", size(bytes)),
        };
        let mut findings = if self.devices.is_empty() { Vec::new() } else { vec![Finding::new("Data", data)] };
        findings.extend(self.lost_healing(&trial));
        Advice { may: true, message: format!("You can remove {}.", self.names), findings }
    }

    /// Names the pools that can rebuild a failed server now, and cannot in the state `after`.
    fn lost_healing(&self, after: &State) -> Option<Finding> {
        let (facts, survey) = (self.facts, Survey::of(after, self.facts.view.observed));
        let can_heal = |survey, pool| {
            let prospects = Prospects::of(survey, pool, |sds| facts.hosts.number_of(sds));
            prospects.of_server.or(prospects.of_unit) == Some(Healing::Possible)
        };
        let used = BTreeSet::from_iter(self.groups().map(|record| record.config.pg.pool));
        let pools = facts.pools.iter().map(|own| own.pool).filter(|pool| used.contains(&pool.id));
        let names =
            named(pools.filter(|pool| can_heal(facts.survey, pool) && !can_heal(&survey, pool)).map(|pool| &pool.name));
        let text = format!("Storage pool {names} can then no longer rebuild the copies of a failed server.");
        (!names.is_empty()).then(|| Finding::new(Finding::RISK, text))
    }

    /// A pool whose copies on the devices would not fit on the others that work now, and how much data fits there.
    fn crowded_pool(&self) -> Option<(&PoolFacts<'a>, u64)> {
        let facts = self.facts;
        let pools: BTreeSet<StoragePoolId> = self.groups().map(|record| record.config.pg.pool).collect();
        let stays = |device| {
            !self.devices.contains(&device)
                && !facts.causes.devices.contains_key(&device)
                && !facts.state.is_in_maintenance(device)
        };
        // After the loss of a zone, the other one may have all copies already, although they are more than its share.
        let has_all_copies = |own: &PoolFacts<'_>| {
            let mut groups = self.groups().filter(|record| record.config.pg.pool == own.pool.id);
            own.pool.extra.zone_copies_max.is_some()
                && groups.all(|record| self.copies_left(record) >= usize::from(own.pool.copies))
        };
        let used = facts.pools.iter().filter(|own| pools.contains(&own.pool.id) && !has_all_copies(own));
        let used = used.filter(|own| facts.state.volumes.listed().any(|volume| volume.pool == own.pool.id));
        used.map(|own| (own, fits_mix(facts.state, facts.survey, own.pool, stays)))
            .find(|(own, room)| *room == 0 || own.data_bytes.max(table_bytes(facts.survey, own.pool)) > *room)
    }

    /// The remedy if a group could place the copy that it loses only behind broken links.
    fn blocking_link(&self) -> Option<Remedy> {
        let (state, causes) = (self.facts.state, &self.facts.causes);
        causes.broken_links.first()?;
        let stays = |device: &DeviceId| !self.devices.contains(device) && !causes.devices.contains_key(device);
        let units_of = |own: &PoolFacts<'_>| {
            let devices = self.facts.survey.in_pool(own.pool.id).map(|row| row.id).filter(stays);
            (
                own.pool.id,
                devices.filter_map(|device| state.slot_of(device)).map(|slot| (slot.unit, slot.zone)).collect(),
            )
        };
        let units: BTreeMap<StoragePoolId, BTreeMap<FaultUnit, _>> = self.facts.pools.iter().map(units_of).collect();
        self.groups().find_map(|record| {
            let kept: Vec<DeviceId> = record.config.isr.iter().copied().filter(stays).collect();
            let (taken, units) = (state.taken_by(kept.iter().copied()), units.get(&record.config.pg.pool)?);
            let free = units.iter().filter(|(unit, zone)| taken.is_free(**unit, **zone)).map(|(unit, _)| *unit);
            let has_copy = record.members().any(|member| self.devices.contains(&member));
            let of_copy = || causes.link_to_all(state, &kept, free);
            has_copy.then(of_copy).flatten().or_else(|| self.link_for_shards(record, &units.keys().copied().collect()))
        })
    }

    /// The command accepts a removal that has to wait for other servers.
    fn check_targets(&self) -> Result<(), CommandError> {
        let is_unserved = |record: &&PgRecord| {
            let mut stopped = self.facts.pools.iter().flat_map(|own| [&own.unserved, &own.rows.unreadable]);
            stopped.any(|affected| affected.groups.contains(&record.config.pg))
        };
        let unserved: Vec<&PgRecord> = self.groups().filter(is_unserved).collect();
        if !unserved.is_empty() {
            let message = format!("{} placement groups are unavailable, so their data cannot be moved", unserved.len());
            return Err(CommandError::new(ErrorCode::WrongState, message, self.remedy_for(&unserved)));
        }
        if let Some(link) = self.blocking_link() {
            let message = "The data servers that would keep its copies cannot reach each other";
            return Err(CommandError::new(ErrorCode::WrongState, message, self.in_words(vec![link])));
        }
        let Some((own, _)) = self.crowded_pool() else { return Ok(()) };
        let others = self.facts.survey.in_pool(own.pool.id).filter(|row| !self.devices.contains(&row.id));
        let found = others.filter_map(|row| self.facts.causes.outage(row)).chain([own.more_space()]).collect();
        let shards = if self.facts.survey.widest_row(own.pool.id) > 0 { " and shards" } else { "" };
        let message =
            format!("The other working devices of storage pool '{}' cannot hold all copies{shards}", own.pool.name);
        Err(CommandError::new(ErrorCode::WrongState, message, self.in_words(remedies::best(&found))))
    }

    fn rebuild(&self, plan: Plan, bytes: u64) -> Option<Finding> {
        let bytes = bytes.saturating_add(self.shard_bytes());
        let is_announced = self.devices.iter().all(|device| self.facts.state.is_in_maintenance(*device));
        let (first, then) = match plan {
            _ if is_announced => {
                ("Nothing is copied while it is in maintenance mode. ", "If it stays off longer, about")
            }
            Plan::Stop => ("If it is back within a minute, nothing is copied. ", "Otherwise about"),
            _ => ("", "About"),
        };
        let text = match self.crowded_pool() {
            None if self.blocking_link().is_some() => {
                format!("{first}Not all copies can be rebuilt while the other data servers cannot reach each other.")
            }
            None => format!("{first}{then} {} are copied to other devices.", size(bytes)),
            Some((own, 0)) if own.pool.extra.zone_copies_max.is_some() => {
                let lack = if self.parts.is_zone {
                    "The other zones do not take over all copies"
                } else {
                    "Its zone has too few other servers to rebuild the copies"
                };
                format!("{lack}. Data with only one copy gets a second one within 30 minutes, where there is space.")
            }
            Some((own, 0)) => {
                let mut devices = self.facts.survey.in_pool(own.pool.id);
                let has_sets = devices.any(|row| self.facts.fault_sets.of_server(row.device.sds).is_some());
                let units = if has_sets { "fault sets" } else { "servers" };
                let parts = if self.facts.survey.widest_row(own.pool.id) > 0 { "shards" } else { "copies" };
                format!("Too few other {units} are left to rebuild the {parts}.")
            }
            Some((own, _)) => {
                format!("{first}Storage pool {} has too little space to rebuild all copies.", own.pool.name)
            }
        };
        (bytes > 0).then(|| Finding::new("Rebuild", text))
    }

    /// Data that has fewer copies without the devices.
    fn thinned(&self) -> Thinned {
        let mut groups: BTreeMap<StoragePoolId, Vec<(PgId, usize)>> = BTreeMap::new();
        for record in self.groups().filter(|record| self.copies_in(record) > 0) {
            groups.entry(record.config.pg.pool).or_default().push((record.config.pg, self.copies_left(record)));
        }
        let mut thinned = Thinned::default();
        for (own, left) in self.facts.pools.iter().filter_map(|own| Some((own, groups.get(&own.pool.id)?))) {
            let below = |copies: u8| {
                own.mirrored_bytes_in(left.iter().filter(|(_, left)| *left < copies.into()).map(|(pg, _)| *pg))
            };
            thinned.alone += below(2);
            thinned.all += below(own.pool.copies);
        }
        thinned
    }
}

fn refused(message: String, error: &CommandError) -> Advice {
    let mut findings = vec![Finding::new("Reason", sentence(&error.message))];
    if !error.remedy.is_empty() {
        findings.push(Finding::new("What to do", sentence(&error.remedy)));
    }
    Advice { may: false, message, findings }
}
