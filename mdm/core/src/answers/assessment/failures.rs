//! The system without some of its parts. `scli can stop`, `scli can lose` and the line "Failures" of `scli status` share this evaluation.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::assessment::CRITICAL_HOSTS_MAX;
use mdm_api::control::PeerRole;
use mdm_api::ids::{DeviceId, FaultSetId, MdmId};
use mdm_api::mutants::{self, Mutant};
use mdm_api::remedy::{Condition, Remedy};

use super::Facts;
use crate::observed::topology::{Host, Hosts};
use crate::replicated::state::PgRecord;

/// The metadata managers that vote, and those of them that run.
#[derive(Clone, Copy)]
pub(crate) struct Majority {
    pub(crate) all: usize,
    pub(crate) running: usize,
}

impl Majority {
    /// How many more can fail. `None`: there is no majority.
    pub(crate) fn spare(self) -> Option<usize> {
        self.running.checked_sub(self.all / 2 + 1)
    }
}

impl<'a> Facts<'a> {
    pub(crate) fn majority_without(&self, is_leaving: impl Fn(&MdmId) -> bool) -> Majority {
        let voters = self.view.cluster.members.iter().filter(|member| member.mdm.voter);
        let running = voters.clone().filter(|member| member.connected && !is_leaving(&member.mdm.id));
        Majority { running: running.count(), all: voters.count() }
    }

    /// What brings back a manager that counts as disconnected.
    pub(crate) fn manager_comeback(&self, mdm: MdmId) -> Remedy {
        if self.view.stalled_managers.contains(&mdm) {
            Remedy::RepairManagerDisk { mdm }
        } else {
            Remedy::Start { daemon: PeerRole::Mdm(mdm) }
        }
    }

    /// The remedy if a client or an NVMe host cannot reach the server of the device.
    fn cut_from_client(&self, device: DeviceId) -> Option<Remedy> {
        if self.hangs.is_empty() && self.out_of_reach.is_empty() {
            return None;
        }
        let sds = self.state.sds_of(device)?.id;
        let client = self.hangs.iter().find(|hang| hang.unreachable.contains(&sds)).map(|hang| hang.requester);
        let from = client.or_else(|| self.out_of_reach.get(&sds).copied().map(PeerRole::Sdt))?;
        Some(Remedy::FixLink { from, to: PeerRole::Sds(sds) })
    }

    /// Why a device cannot be relied on in any role.
    pub(super) fn device_doubt(&self, device: DeviceId) -> Option<Remedy> {
        let sds = self.state.sds_of(device)?;
        (self.causes.devices.get(&device).copied())
            .or_else(|| self.causes.unheard.get(&sds.id).copied())
            .or_else(|| self.causes.stopping.get(&sds.id).copied())
            .or_else(|| self.causes.unsteady(sds.id))
            .or_else(|| sds.maintenance.map(|_| Remedy::EndMaintenance { sds: sds.id }))
            .or_else(|| self.unreported.all.contains(&device).then_some(Remedy::Wait { until: Condition::Reported }))
    }

    /// Why an in-sync member cannot be relied on to carry its group.
    pub(crate) fn doubt(&self, record: &PgRecord, device: DeviceId) -> Option<Remedy> {
        let is_unsure = record.suspects.contains(&device) || record.uncertain.contains_key(&device);
        self.device_doubt(device)
            .or_else(|| record.config.isr.iter().find_map(|other| self.causes.link(self.state, device, *other)))
            .or_else(|| self.cut_from_client(device))
            .or(is_unsure.then_some(Remedy::Wait { until: Condition::FailedOver }))
    }

    /// True if the group can still be read and written without some devices, or has nothing on them.
    pub(crate) fn survives(&self, record: &PgRecord, is_leaving: &dyn Fn(DeviceId) -> bool) -> bool {
        let isr = record.config.isr.iter().copied();
        let pool = self.state.storage_pools().get(&record.config.pg.pool);
        let needed = pool.filter(|_| !mutants::is_on(Mutant::StopBelowMinimum)).map_or(1, |pool| pool.min_isr.max(1));
        let left = isr.clone().filter(|device| !is_leaving(*device) && self.doubt(record, *device).is_none());
        // Any member that stays can become the next primary.
        let may_lose_client = || {
            record.config.primary.is_some_and(is_leaving)
                && isr.clone().any(|device| !is_leaving(device) && self.cut_from_client(device).is_some())
        };
        // A distrusted copy takes writes like any other, but its reads may need another one.
        let has_good_copy = left.clone().any(|device| self.distrust(device).is_none());
        (!isr.clone().any(is_leaving)
            || self.state.spread(left) >= usize::from(needed) && has_good_copy && !may_lose_client())
            && self.rows_survive(&record.config, is_leaving)
    }

    /// The groups that depend on a server which sends no heartbeats. Only its leases with other servers delay its being declared dead,
    /// so the stop of any server can stop these groups.
    pub(crate) fn groups_of_unheard(&self) -> impl Iterator<Item = &'a PgRecord> {
        let is_unheard =
            |device| self.state.sds_of(device).is_some_and(|sds| self.causes.unheard.contains_key(&sds.id));
        let troubled = [&self.troubled, &self.troubled_rows].into_iter().filter(|_| !self.causes.unheard.is_empty());
        troubled.flatten().copied().filter(move |record| !self.survives(record, &is_unheard))
    }

    fn is_on(&self, host: &Host<'_>, device: DeviceId) -> bool {
        self.state.devices().get(&device).is_some_and(|device| host.servers.binary_search(&device.sds).is_ok())
    }

    /// The groups that have two of their copies on a host. A group may come more than once.
    pub(crate) fn doubled_on(&self, host: &Host<'_>) -> impl Iterator<Item = &'a PgRecord> {
        let state = self.state;
        let mut pools: BTreeMap<_, Vec<DeviceId>> = BTreeMap::new();
        for device in host.servers.iter().filter(|_| host.servers.len() > 1).flat_map(|sds| state.devices.of(*sds)) {
            pools.entry(device.pool).or_default().push(device.id);
        }
        // In these pools, a group without any trouble has no more copies in one zone than it can lose.
        pools.retain(|pool, _| host.zone.is_none() || !state.storage_pools()[pool].outlives_a_zone());
        let devices = pools.into_values().filter(|devices| state.spread(devices.iter().copied()) > 1).flatten();
        devices.flat_map(|device| state.pgs.naming(device)).filter(move |record| {
            state.spread(record.config.isr.iter().copied().filter(|device| self.is_on(host, *device))) > 1
        })
    }

    /// The groups with shards on a host that has several fault units. A group may come more than once.
    fn rows_across(&self, host: &Host<'_>) -> impl Iterator<Item = &'a PgRecord> {
        let state = self.state;
        let devices = host.servers.iter().filter(|_| host.servers.len() > 1).flat_map(|sds| state.devices.of(*sds));
        let devices = Vec::from_iter(devices.map(|device| device.id).filter(|device| state.has_position(*device)));
        let has_several = state.spread(devices.iter().copied()) > 1;
        devices.into_iter().filter(move |_| has_several).flat_map(|device| state.pgs.with_shards_on(device))
    }

    /// Some hosts whose failure would stop volumes; none if there is no such host.
    pub(super) fn critical_hosts(&self) -> Vec<String> {
        let labels = BTreeSet::from_iter(self.critical(&self.hosts).map(Host::label));
        labels.into_iter().map(str::to_owned).collect()
    }

    /// The same for fault sets of several hosts.
    pub(super) fn critical_fault_sets(&self) -> Vec<FaultSetId> {
        if self.fault_sets.all.is_empty() || mutants::is_on(Mutant::NoCriticalFaultSets) {
            return Vec::new();
        }
        self.critical(&self.fault_sets).filter_map(|set| set.fault_set).collect()
    }

    /// Only data servers have a fault set. Nobody knows with which one the managers on other hosts would fail.
    pub(super) fn unplaced_managers(&self) -> Vec<MdmId> {
        let hosts = self.hosts.all.iter().filter(|host| host.servers.is_empty() && !self.fault_sets.all.is_empty());
        let is_unplaced = |mdm: &MdmId| self.state.mdms().get(mdm).is_some_and(|mdm| mdm.voter && mdm.zone.is_none());
        hosts.flat_map(|host| &host.managers).copied().filter(is_unplaced).collect()
    }

    /// Groups without any trouble are visited only where the pool's settings or the hosts leave them no margin.
    pub(super) fn critical<'h>(&self, hosts: &'h Hosts<'a>) -> impl Iterator<Item = &'h Host<'a>> {
        let state = self.state;
        let stops = |host: &Host<'_>, record: &PgRecord| !self.survives(record, &|device| self.is_on(host, device));
        // Without a majority, no group can go on without a member.
        let ends_failover = |host: &Host<'_>| {
            let mut devices = host.servers.iter().flat_map(|sds| state.devices.of(*sds));
            !host.managers.is_empty()
                && self.majority_without(|mdm| host.managers.contains(mdm)).spare().is_none()
                && devices.any(|device| state.pgs.holdings().get(&device.id).is_some_and(|held| held.in_sync() > 0))
        };
        let needs_witnesses = self.groups_of_unheard().next().is_some();
        let is_witness = |host: &Host<'_>| needs_witnesses && host.servers.iter().any(|sds| state.sds()[sds].connected);
        let has_last_path = |host: &Host<'_>| {
            let own: BTreeSet<_> = state.targets().values().filter(|sdt| host.runs(sdt)).map(|sdt| sdt.id).collect();
            !own.is_empty() && self.paths().check_stop(&own).is_err()
        };
        let by_layout = hosts.all.iter().enumerate().filter(|(_, host)| {
            is_witness(host)
                || ends_failover(host)
                || has_last_path(host)
                || self.doubled_on(host).chain(self.rows_across(host)).any(|record| stops(host, record))
        });
        let most = if hosts.all.iter().any(|host| host.zone.is_some()) { hosts.all.len() } else { CRITICAL_HOSTS_MAX };
        let mut found: BTreeSet<usize> = by_layout.map(|(at, _)| at).take(most).collect();
        let strict = state.storage_pools().values().filter(|pool| pool.min_isr >= pool.copies);
        let groups = self.troubled.iter().copied().chain(strict.flat_map(|pool| state.pgs_of(pool.id)));
        let members = groups.flat_map(|record| record.config.isr.iter().map(move |id| (record, *id)));
        // A row that has a shard to spare beside each holder makes no host critical.
        let is_tight = |record: &&PgRecord| {
            let (config, works) = (&record.config, |holder| self.holder_doubt(&record.config, holder).is_none());
            let mut rows = config.extra.rows.iter();
            rows.any(|row| row.is_doubled || row.spare_shards(works) <= state.stop_margin(config, row) as isize)
        };
        let holders = self.troubled_rows.iter().copied().filter(is_tight).flat_map(|record| {
            let holders = record.config.extra.rows.iter().flat_map(|row| row.holders());
            holders.chain(record.config.primary).map(move |id| (record, id))
        });
        for (record, device) in members.chain(holders) {
            if found.len() == most {
                break;
            }
            let running = state.sds_of(device).filter(|sds| sds.connected || self.causes.is_unmanaged(device));
            let at = running.and_then(|sds| hosts.number_of(sds.id));
            found.extend(at.filter(|at| !found.contains(at) && stops(&hosts.all[*at], record)));
        }
        found.into_iter().map(|at| &hosts.all[at])
    }
}
