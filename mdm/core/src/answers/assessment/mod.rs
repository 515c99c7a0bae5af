//! The one assessment of the system: which volumes work, why others do not, what may fail, and what is being copied.
//!
//! A pure function of the state and of the leader's observations. Alerts, answers to `scli can` and the [`Assessment`] that tools show
//! are made from the same facts. The simulator checks them against what clients experience (S1 to S9 in docs/internals/simulation.md).

mod causes;
mod coding;
mod damage;
mod failures;
mod nvme;
mod pools;
mod reports;
mod rows;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::assessment::{Assessment, Impact, Safety};
use mdm_api::backlog::Backlog;
use mdm_api::command::Alert;
use mdm_api::ids::{DeviceId, PgId, SdcId, SdsId, SdtId, VolumeId};
use mdm_api::model::Volume;

use crate::answers::alerts;
use crate::answers::alerts::LeaderView;
use crate::observed::nvme::Paths;
use crate::observed::shares::ShareFacts;
use crate::observed::survey::Survey;
use crate::observed::topology::Hosts;
use crate::observed::waits::Hang;
use crate::replicated::affected::volumes_in;
use crate::replicated::state::{PgRecord, State, of_pool};

pub(crate) use causes::{Causes, fix_link};
pub(crate) use coding::space_percent;
pub(crate) use pools::{ADVISED_BYTES_MIN, PoolFacts};
use reports::Unreported;
use zones::ZoneFacts;

/// The result of one assessment.
pub struct Report {
    /// Every alert, the most severe first.
    pub all_alerts: Vec<Alert>,
    /// What lists show.
    pub summary: Summary,
}

/// The alerts, with repeated ones summed up, and the facts that belong to them.
#[derive(Clone, Debug)]
pub struct Summary {
    pub alerts: Vec<Alert>,
    pub assessment: Assessment,
}

/// Assesses the system.
pub fn assess(state: &State, view: &LeaderView<'_>) -> Report {
    Facts::of(state, view, &Survey::of(state, view.observed)).report()
}

/// All that is known, without any text.
pub(crate) struct Facts<'a> {
    pub(crate) state: &'a State,
    pub(crate) view: &'a LeaderView<'a>,
    pub(crate) survey: &'a Survey<'a>,
    pub(crate) hosts: Hosts<'a>,
    /// The fault sets of several hosts, each as if it were one host.
    pub(crate) fault_sets: Hosts<'a>,
    pub(crate) zones: ZoneFacts<'a>,
    pub(crate) causes: Causes,
    pub(crate) unreported: Unreported,
    pub(crate) pools: Vec<PoolFacts<'a>>,
    /// The volumes that do not work.
    pub(crate) volumes: BTreeMap<VolumeId, Impact>,
    /// Requests that hang at clients, for a reason that the pools do not show.
    pub(crate) hangs: Vec<Hang>,
    /// NVMe hosts without a working target, each with a target that it has used, and its volumes.
    pub(crate) pathless: BTreeMap<SdcId, (SdtId, Vec<VolumeId>)>,
    /// The volumes of NVMe hosts that none of their targets can decrypt.
    pub(crate) locked: BTreeSet<(SdcId, VolumeId)>,
    /// Devices with blocks that no copy has, how many, and the volumes that show them.
    pub(crate) lost_blocks: BTreeMap<DeviceId, (u64, Vec<&'a Volume>)>,
    /// Data servers that an NVMe host cannot reach, each with a target of that host. No request may have hung yet.
    out_of_reach: BTreeMap<SdsId, SdtId>,
    /// Devices that have needed repairs, and whose scrub has not ended.
    distrusted: BTreeSet<DeviceId>,
    /// All other devices are fit and counted.
    unsound: BTreeSet<DeviceId>,
    /// All other groups have their copies in sync, on devices without any trouble.
    pub(crate) troubled: Vec<&'a PgRecord>,
    /// The same for the holders of rows.
    troubled_rows: Vec<&'a PgRecord>,
    /// The groups with stripes that cannot be rebuilt, each with their number.
    lost_stripes: BTreeMap<PgId, u64>,
}

impl<'a> Facts<'a> {
    pub(crate) fn of(state: &'a State, view: &'a LeaderView<'a>, survey: &'a Survey<'a>) -> Self {
        let hangs = view.observed.waits.hangs(state, view.observed, view.now);
        let causes = Causes::of(state, view, survey);
        let (hosts, unreported) = (Hosts::of(state), Unreported::of(view, survey));
        let out_of_reach = Paths::of(state, view.observed, view.now).servers_out_of_reach();
        let ends = causes.broken_links.iter().flat_map(|(from, to)| [from, to]);
        let cut_off: BTreeSet<_> = ends
            .chain(causes.unheard.keys())
            .chain(causes.stopping.keys())
            .chain(causes.flapping.keys())
            .chain(out_of_reach.keys())
            .copied()
            .collect();
        let unsound = survey.all().iter().filter(|row| {
            !row.is_fit
                || row.slot.is_none()
                || row.report.is_some_and(|report| report.full || report.problem.is_some())
                || row.sds.is_some_and(|sds| sds.maintenance.is_some() || cut_off.contains(&sds.id))
        });
        let distrusted = damage::distrusted(survey);
        let unsound =
            BTreeSet::from_iter(unsound.map(|row| row.id).chain(unreported.all.iter().chain(&distrusted).copied()));
        let mut facts = Self {
            state,
            view,
            survey,
            fault_sets: hosts.by_fault_set(state),
            zones: ZoneFacts::of(state, &hosts, &causes),
            hosts,
            causes,
            unreported,
            pools: Vec::new(),
            volumes: BTreeMap::new(),
            hangs,
            pathless: BTreeMap::new(),
            locked: BTreeSet::new(),
            lost_blocks: BTreeMap::new(),
            out_of_reach,
            distrusted,
            troubled: state.busy_pgs_or_naming(unsound.iter().copied()),
            troubled_rows: state.busy_rows_or_naming(unsound.iter().copied()),
            unsound,
            lost_stripes: crate::observed::kept::lost_stripes(state, view.observed),
        };
        let pools = state.storage_pools().values();
        facts.pools = pools.map(|pool| PoolFacts::of(&facts, pool, of_pool(&facts.troubled, pool.id))).collect();
        facts.find_volumes();
        facts
    }

    /// As [`crate::observed::Observed::responds`], with fewer look-ups. A troubled row has mostly sound holders.
    fn responds(&self, device: DeviceId) -> bool {
        let is_fit = !self.unsound.contains(&device) || self.state.is_fit(device);
        is_fit && self.view.observed.stalled().get(&device) != Some(&true)
    }

    /// The same for [`State::is_counted`].
    fn is_counted(&self, device: DeviceId) -> bool {
        !self.unsound.contains(&device) || self.state.is_counted(device)
    }

    pub(crate) fn shares(&self) -> impl Iterator<Item = ShareFacts<'a>> + use<'a> {
        ShareFacts::all(self.state, self.view.observed, self.view.now)
    }

    fn find_volumes(&mut self) {
        let state = self.state;
        for pool in &self.pools {
            let thin = volumes_in(state, &pool.full).filter(|volume| !volume.is_thick);
            self.volumes.extend(thin.map(|volume| (volume.id, Impact::WritesHang)));
            for (groups, impact) in [
                (&pool.overcommitted, Impact::WritesHang),
                (&pool.read_only.groups, Impact::WritesHang),
                (&pool.unserved.groups, Impact::Hangs),
                (&pool.rows.unreadable.groups, Impact::Hangs),
            ] {
                self.volumes.extend(volumes_in(state, groups).map(|volume| (volume.id, impact)));
            }
        }
        self.find_unopened();
        self.hangs.retain(|hang| !hang.unreachable.is_empty() || !self.volumes.contains_key(&hang.volume));
        for hang in &self.hangs {
            self.volumes.entry(hang.volume).or_insert(Impact::HangsAtClient);
        }
        self.find_pathless();
        for share in self.shares().filter(|share| share.outage().is_some() || !share.cut_off_users().is_empty()) {
            self.volumes.entry(share.volume.id).or_insert(Impact::HangsAtClient);
        }
        for volume in volumes_in(state, &self.lost_stripes.keys().copied().collect()) {
            self.volumes.entry(volume.id).or_insert(Impact::ReadsFail);
        }
        for row in self.survey.all() {
            let Some((count, volumes)) = self.losses_of(row) else { continue };
            for volume in &volumes {
                self.volumes.entry(volume.id).or_insert(Impact::ReadsFail);
            }
            self.lost_blocks.insert(row.id, (count, volumes));
        }
    }

    /// A client can open a volume only after all primaries of its pool have confirmed the fence. A server confirms it for all its groups
    /// at once, so one stalled primary also delays the server's other pools.
    fn find_unopened(&mut self) {
        let state = self.state;
        for own in &mut self.pools {
            let servers = own.stalled_primaries.iter().filter_map(|device| state.sds_of(*device));
            let mut stuck: BTreeSet<_> = servers.flat_map(|sds| state.devices.of(sds.id)).map(|one| one.pool).collect();
            stuck.extend(own.unserved.groups.first().map(|pg| pg.pool));
            if stuck.is_empty() {
                continue;
            }
            let opening = state.mappings().values().filter(|mapping| !mapping.fenced && !mapping.revoked);
            for volume in opening.filter_map(|mapping| state.volumes().get(&mapping.volume)) {
                if stuck.contains(&volume.pool) && self.volumes.insert(volume.id, Impact::Hangs) != Some(Impact::Hangs)
                {
                    own.unopened.insert(volume.id);
                }
            }
        }
    }

    /// What follows from the known faults.
    fn safety(&self) -> Safety {
        let mut unheard = self.causes.unheard.keys().flat_map(|sds| self.state.devices.of(*sds));
        let least = if !self.volumes.is_empty() {
            Safety::Unavailable
        } else if unheard
            .any(|device| self.state.pgs.naming(device.id).next().is_some() || self.state.has_position(device.id))
            || crate::observed::kept::has_newer_copies(self.state)
            || self
                .state
                .groups()
                .values()
                .any(|own| self.view.observed.replicators.may_be_outdated(own, self.view.now))
            || !self.distrusted.is_empty()
        {
            Safety::AtRisk
        } else {
            Safety::Safe
        };
        self.pools.iter().map(PoolFacts::safety).fold(least, Safety::max)
    }

    pub(crate) fn report(&self) -> Report {
        let problems = alerts::problems(self);
        let (alerts, remedies) = alerts::listed(&problems).into_iter().map(|one| (one.alert, one.remedies)).unzip();
        let mut assessment = Assessment {
            safety: self.safety(),
            unreported_devices: self.unreported.all.len() as u64,
            ..Assessment::default()
        };
        if assessment.safety == Safety::Safe && !self.unreported.all.is_empty() {
            (assessment.safety, assessment.is_provisional) = (Safety::AtRisk, self.unreported.late.is_empty());
        }
        assessment.volumes = self.volumes.iter().map(|(volume, impact)| (*volume, *impact)).collect();
        assessment.pools = self.pools.iter().map(PoolFacts::assessment).collect();
        for pool in &mut assessment.pools {
            pool.copying_needs = pool.copying_needs.map(|remedy| self.for_zone(remedy));
        }
        if assessment.safety != Safety::Unavailable {
            assessment.critical_hosts = self.critical_hosts();
            assessment.critical_fault_sets = self.critical_fault_sets();
        }
        assessment.zones = self.zone_assessments(assessment.safety);
        assessment.unplaced_managers = self.unplaced_managers();
        assessment.is_single_host = self.hosts.is_single;
        assessment.remedies = remedies;
        let backlogs = self.view.observed.connected_records(self.state).map(|(_, last)| last.heartbeat.extra.backlog);
        assessment.backlog = backlogs.fold(Backlog::default(), Backlog::plus);
        let all_alerts = problems.into_iter().map(|problem| problem.alert).collect();
        Report { all_alerts, summary: Summary { alerts, assessment } }
    }
}
