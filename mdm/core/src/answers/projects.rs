//! What an account with a project sees: its volumes, and what it needs to place and map them.

use mdm_api::assessment::{Assessment, Safety};
use mdm_api::command::SystemView;
use mdm_api::command::ViewExtra;
use mdm_api::epoch::Revision;
use mdm_api::ids::VolumeId;
use mdm_api::model::Volume;
use mdm_api::nvme::NvmeView;
use mdm_api::policy::PolicyView;

use crate::State;

/// As [`crate::answers::view::volumes_since`], for one project.
pub fn volumes_since(state: &State, name: &str, from: Revision) -> Option<(Vec<Volume>, Vec<VolumeId>)> {
    let project = state.projects.get(name).filter(|project| from >= project.horizon)?;
    let (mut changed, _) = crate::answers::view::volumes_since(state, from)?;
    changed.retain(|volume| volume.project.as_deref() == Some(name));
    let left = project.departures.iter().filter(|(at, volume)| *at > from && !state.is_in_project(*volume, name));
    Some((changed, left.map(|(_, volume)| *volume).collect()))
}

/// The part of a view that the project may see. Every field is named, so a new one cannot pass unnoticed.
pub fn restrict(state: &State, project: &str, view: SystemView) -> SystemView {
    fn kept<T>(mut all: Vec<T>, is_kept: impl FnMut(&T) -> bool) -> Vec<T> {
        all.retain(is_kept);
        all
    }
    let is_own = |volume: &VolumeId| state.is_in_project(*volume, project);
    let mut system = view.system;
    (system.rescue_notes, system.zones) = (None, Default::default());
    let mut storage_pools = view.storage_pools;
    for pool in &mut storage_pools {
        (pool.awaited, pool.comparison) = (Vec::new(), None);
    }
    let mut extra = ViewExtra::default();
    extra.shares = kept(view.extra.shares, |one| is_own(&one.volume));
    extra.snapshot_gains = view.extra.snapshot_gains.into_iter().filter(|(snapshot, _)| is_own(snapshot)).collect();
    extra.trash = view.extra.trash.map(|trash| kept(trash, |one| one.project.as_deref() == Some(project)));
    let own_trees = state.volumes().values().filter(|own| own.is_local() && is_own(&own.id));
    let own_trees = std::collections::BTreeSet::from_iter(own_trees.map(|volume| volume.vtree));
    extra.localities = kept(view.extra.localities, |one| own_trees.contains(&one.vtree));
    extra.local_groups = view.extra.local_groups;
    extra.file_systems = view.extra.file_systems;
    extra.file_systems.iter_mut().for_each(|all| all.volumes.retain(|one| is_own(&one.volume)));
    SystemView {
        system,
        extra,
        revision: view.revision,
        cluster: view.cluster,
        protection_domains: view.protection_domains,
        storage_pools,
        sdcs: view.sdcs,
        job_runners: view.job_runners,
        volumes: kept(view.volumes, |volume| volume.project.as_deref() == Some(project)),
        mappings: kept(view.mappings, |mapping| is_own(&mapping.volume)),
        io: kept(view.io, |recent| is_own(&recent.io.volume)),
        volume_use: kept(view.volume_use, |one| is_own(&one.volume)),
        unavailable_volumes: kept(view.unavailable_volumes, is_own),
        jobs: kept(view.jobs, |job| is_own(&job.volume)),
        policies: view.policies.into_iter().map(|policy| restrict_policy(policy, is_own)).collect(),
        assessment: restrict_assessment(view.assessment, is_own),
        projects: kept(view.projects, |one| one.name == project),
        scope: Some(project.to_owned()),
        nvme: NvmeView { namespaces: kept(view.nvme.namespaces, |one| is_own(&one.volume)), ..view.nvme },
        replication: Default::default(),
        fault_sets: Vec::new(),
        sds: Vec::new(),
        devices: Vec::new(),
        device_io: Vec::new(),
        blank_disks: Vec::new(),
        versions: Vec::new(),
        hour: Vec::new(),
        // Their texts name the volumes of all projects.
        alerts: Vec::new(),
        alerts_since_s: Vec::new(),
        mutes: Vec::new(),
    }
}

/// The option `policy` of a container's volume needs the names and schedules.
fn restrict_policy(all: PolicyView, is_own: impl Fn(&VolumeId) -> bool) -> PolicyView {
    let mut own = PolicyView { policy: all.policy, ..PolicyView::default() };
    own.policy.attached.retain(is_own);
    (own.policy.failure_count, own.policy.last_failure_s) = (0, None);
    own
}

fn restrict_assessment(all: Assessment, is_own: impl Fn(&VolumeId) -> bool) -> Assessment {
    let mut own = Assessment::default();
    own.volumes = all.volumes.into_iter().filter(|(volume, _)| is_own(volume)).collect();
    own.safety = if own.volumes.is_empty() { all.safety.min(Safety::AtRisk) } else { all.safety };
    (own.unreported_devices, own.is_provisional) = (all.unreported_devices, all.is_provisional);
    own.pools = all.pools;
    own.pools.iter_mut().for_each(|pool| pool.copying_needs = None);
    own
}
