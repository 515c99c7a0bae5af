//! Whether volumes keep working while something is stopped.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::advice::{Advice, Finding, Plan};
use mdm_api::copies::writes_on_one_disk;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::remedy::Remedy;
use mdm_api::text::size;

use super::{Asked, refused};
use crate::answers::alerts::remedies::Daemon;
use crate::replicated::names::named;
use crate::replicated::state::PgRecord;

impl Asked<'_> {
    pub(super) fn stop(&self) -> Advice {
        let names = &self.names;
        if let Err(error) = self.check_distrusted() {
            return refused(format!("Do not stop {names}. Some reads may fail during the stop."), &error);
        }
        let stopped = self.stopped_groups();
        if let Err(error) = self.check_copies(&stopped) {
            let message = match self.volumes_in(&stopped).as_str() {
                "" => format!("Do not stop {names}."),
                volumes => format!("Do not stop {names}. Parts of the volumes {volumes} would become unavailable."),
            };
            return refused(message, &error);
        }
        if let Err(error) = self.check_majority() {
            return refused(format!("Do not stop {names}. The metadata managers would lose their majority."), &error);
        }
        if let Err(error) = self.check_paths() {
            return refused(format!("Do not stop {names}. Volumes of NVMe hosts would become unavailable."), &error);
        }
        if let Err(error) = self.check_shares() {
            return refused(format!("Do not stop {names}. Shares would become unavailable."), &error);
        }
        let mut findings: Vec<Finding> = self.neighbours().into_iter().collect();
        if !self.devices.is_empty() {
            let thinned = self.thinned();
            let copies = match (thinned.alone, thinned.all) {
                (0, 0) => "No data loses a copy.".to_owned(),
                (0, bytes) if self.parts.servers.len() > 1 => {
                    format!("About {} of data have fewer copies during the stop.", size(bytes))
                }
                (0, bytes) => format!("About {} of data have one copy fewer during the stop.", size(bytes)),
                (bytes, _) => format!("About {} of data have only one copy during the stop.", size(bytes)),
            };
            findings.push(Finding::new("Copies", copies));
            findings.extend(self.lone_writes());
            findings.extend(self.thinned_rows());
            findings.extend(self.rebuild(Plan::Stop, thinned.all));
        }
        findings.extend(self.managers_left());
        findings.extend(self.volumes_in_use());
        findings.extend(self.moving_shares());
        findings.extend(self.more());
        let effect = if self.facts.volumes.is_empty() {
            "All volumes stay available"
        } else {
            "Some data is unavailable already (see `scli status`), and the rest stays available"
        };
        Advice { may: true, message: format!("You can stop {names}. {effect}."), findings }
    }

    /// The pools in which a single copy would confirm writes. That holds also for those that have no data yet.
    fn lone_writes(&self) -> Option<Finding> {
        let state = self.facts.state;
        let alone = self.groups().filter(|record| self.copies_in(record) > 0 && self.copies_left(record) == 1);
        let pools: BTreeSet<_> = alone.map(|record| record.config.pg.pool).collect();
        let pools: Vec<_> = pools.iter().filter_map(|pool| state.storage_pools().get(pool)).collect();
        let remedy = match pools.first()? {
            pool if self.parts.is_zone && pool.copies < 4 => {
                format!("keep four copies: `scli storage-pool set {} --copies 4`", pool.name)
            }
            pool if pool.copies > 2 => "wait until all copies are in sync".to_owned(),
            pool if state.fault_units_of(pool) > 2 => {
                format!("keep three copies: `scli storage-pool set {} --copies 3`", pool.name)
            }
            _ => "add a third server or fault set, and keep three copies".to_owned(),
        };
        let names: Vec<&str> = pools.iter().map(|pool| pool.name.as_str()).collect();
        Some(Finding::new("Writes", format!("{} To avoid that, {remedy}.", writes_on_one_disk(&names))))
    }

    /// The groups that could not go on.
    pub(super) fn stopped_groups(&self) -> Vec<&PgRecord> {
        let own = self.groups().filter(|record| !self.facts.survives(record, &|device| self.devices.contains(&device)));
        let of_unheard = self.facts.groups_of_unheard().filter(|_| !self.parts.servers.is_empty());
        let all: BTreeMap<_, _> = own.chain(of_unheard).map(|record| (record.config.pg, record)).collect();
        all.into_values().collect()
    }

    pub(super) fn check_copies(&self, stopped: &[&PgRecord]) -> Result<(), CommandError> {
        let pools = self.facts.state.storage_pools();
        let Some(pool) = stopped.first().and_then(|record| pools.get(&record.config.pg.pool)) else { return Ok(()) };
        self.check_distrusted()?;
        let own = stopped.iter().filter(|record| record.config.pg.pool == pool.id);
        let has_no_margin = |record: &&PgRecord| {
            self.copies_in(record) + usize::from(pool.min_isr) > pool.copies.into()
                || self.has_too_many_shards(record, |row| self.facts.state.stop_margin(&record.config, row))
        };
        let shards = if own.clone().any(|record| !record.config.extra.rows.is_empty()) { " or shards" } else { "" };
        let remedy = if pool.min_isr >= pool.copies {
            let (name, fewer) = (&pool.name, pool.copies - 1);
            format!("allow writes with one copy fewer: `scli storage-pool set {name} --min-in-sync {fewer}`")
        } else if self.is_one_zone() && own.clone().any(has_no_margin) {
            "a zone holds too many copies of the same data: `scli alert list` says how to spread them".to_owned()
        } else if own.clone().any(has_no_margin) {
            format!("these data servers hold copies{shards} of the same data: stop only one of them at a time")
        } else {
            self.remedy_for(stopped)
        };
        let message = format!(
            "Without {}, {} placement groups of storage pool '{}' would have too few working copies{shards}",
            self.names,
            own.count(),
            pool.name
        );
        Err(CommandError::new(ErrorCode::WrongState, message, remedy))
    }

    fn is_one_zone(&self) -> bool {
        let zones = self.devices.iter().filter_map(|device| self.facts.state.slot_of(*device)).map(|slot| slot.zone);
        self.parts.is_zone && BTreeSet::from_iter(zones).len() == 1
    }

    /// Each NVMe host must keep a path.
    pub(super) fn check_paths(&self) -> Result<(), CommandError> {
        self.facts.paths().check_stop(&self.parts.targets)
    }

    /// More than half of the managers must stay.
    pub(super) fn check_majority(&self) -> Result<(), CommandError> {
        let left = self.facts.majority_without(|mdm| self.parts.managers.contains(mdm));
        if self.parts.managers.is_empty() || left.spare().is_some() {
            return Ok(());
        }
        let members = self.facts.view.cluster.members.iter();
        let away = members.filter(|one| one.mdm.voter && !one.connected && !self.parts.managers.contains(&one.mdm.id));
        let starts: Vec<Remedy> = away.map(|member| self.facts.manager_comeback(member.mdm.id)).collect();
        let (running, all) = (left.running, left.all);
        let remedy = if 2 * (running + starts.len()) > all {
            self.in_words(starts)
        } else if all < 3 {
            "add metadata managers with `mdm join`, until there are three".to_owned()
        } else {
            format!("keep at least {} of the {all} managers running", all / 2 + 1)
        };
        let message = format!(
            "Only {running} of {all} metadata managers would be running: no failover, no repair and no changes"
        );
        Err(CommandError::new(ErrorCode::WrongState, message, remedy))
    }

    pub(super) fn managers_left(&self) -> Option<Finding> {
        self.parts.managers.first()?;
        let left = self.facts.majority_without(|mdm| self.parts.managers.contains(mdm));
        let more = match left.spare()? {
            0 => "No other manager may fail during this time".to_owned(),
            more => format!("{more} more can fail"),
        };
        // Followers speak only to the leader.
        let election = if self.parts.managers.contains(&self.facts.view.cluster.answered_by) {
            " They must reach each other to elect a new leader; this is not checked."
        } else {
            ""
        };
        Some(Finding::new("Managers", format!("{} of {} keep running. {more}.{election}", left.running, left.all)))
    }

    /// The other daemons on the same hosts, and whether they can be stopped too.
    pub(super) fn neighbours(&self) -> Option<Finding> {
        let state = self.facts.state;
        let whole = Asked::new(self.facts, self.parts.with_hosts(state, &self.facts.hosts), "the host".to_owned());
        let others = whole.parts.daemons().filter(|daemon| self.parts.daemons().all(|own| own != *daemon));
        let others = Some(named(others.map(|other| Daemon::of(state, other).title()))).filter(|all| !all.is_empty())?;
        let checked = whole.check_copies(&whole.stopped_groups()).and_then(|()| whole.check_majority());
        let verdict = match checked.and_then(|()| whole.check_paths()).and_then(|()| whole.check_shares()) {
            Ok(()) => "You can stop the whole host".to_owned(),
            Err(error) => format!("Do not stop the whole host. {}", error.message),
        };
        Some(Finding::new("Host", format!("The host also runs {others}. {verdict}.")))
    }

    /// Volumes on clients that are stopped.
    fn volumes_in_use(&self) -> Option<Finding> {
        let state = self.facts.state;
        let mappings = state.mappings().values().filter(|mapping| self.parts.clients.contains(&mapping.sdc));
        let in_use = mappings.filter(|mapping| !mapping.revoked && mapping.opened_by != 0);
        let volumes = in_use.filter_map(|mapping| state.volumes().get(&mapping.volume));
        let shares = state.volumes.shares();
        let used = shares.filter(|(_, share)| self.parts.clients.iter().any(|sdc| share.active_user(*sdc).is_some()));
        let volumes = volumes.filter(|volume| volume.share().is_none()).chain(used.map(|(volume, _)| volume));
        let names = volumes.map(|volume| &volume.name).collect::<BTreeSet<_>>();
        let text = match names.len() {
            0 => return None,
            1 => format!("Volume {} is in use there: first stop the programs that use it.", named(names)),
            _ => format!("The volumes {} are in use there: first stop the programs that use them.", named(names)),
        };
        Some(Finding::new("Clients", text))
    }

    /// Servers that could be stopped at the same time, added one by one for as long as all volumes stay available.
    fn more(&self) -> Option<Finding> {
        self.parts.servers.first()?;
        let (facts, state) = (self.facts, self.facts.state);
        let (mut stopped, mut more) = (self.devices.clone(), Vec::new());
        let mut managers = self.parts.with_hosts(state, &facts.hosts).managers;
        for sds in state.sds().values().filter(|sds| sds.connected && !self.parts.servers.contains(&sds.id)) {
            // Its name may stand for its host.
            let (own, beside) = (state.devices_of(sds.id), &facts.hosts.of_server(sds.id)?.managers);
            let is_leaving = |device| stopped.contains(&device) || own.contains(&device);
            let majority = facts.majority_without(|mdm| managers.contains(mdm) || beside.contains(mdm));
            let mut groups =
                own.iter().flat_map(|device| state.pgs.naming(*device).chain(state.pgs.with_shards_on(*device)));
            if !own.is_empty() && majority.spare().is_some() && groups.all(|record| facts.survives(record, &is_leaving))
            {
                stopped.extend(&own);
                managers.extend(beside);
                more.push(&sds.name);
            }
        }
        (!more.is_empty()).then(|| Finding::new("More", format!("You can stop {} at the same time.", named(more))))
    }
}
