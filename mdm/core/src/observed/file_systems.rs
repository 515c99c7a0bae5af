//! What hosts have reported of their volumes' file systems and users.
//!
//! Bounded: one measurement for each volume, and its users and stale mounts on at most [`HOSTS_MAX`] hosts.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::file_system::{
    FileSystemView, FileSystems, Fill, HostReport, LONG_SILENT_MS, REPORT_MS, Users, VolumeReport, VolumeUser,
};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::Volume;

use super::Observed;
use crate::State;

/// A measurement that was not repeated for so long is of a volume that is no longer mounted.
const FRESH_MS: u64 = 6 * REPORT_MS;
/// A new leader has heard all hosts after this time.
const COMPLETE_MS: u64 = 2 * REPORT_MS;
/// The users of one volume are kept for so many hosts.
const HOSTS_MAX: usize = 16;

/// What is known of one volume.
#[derive(Clone, Debug, Default)]
struct Reported {
    fill: Option<(Nanos, Fill)>,
    users: BTreeMap<SdcId, (Nanos, Users)>,
    /// The hosts on which a container has a stale mount of it, and when they last said so.
    stale: BTreeMap<SdcId, Nanos>,
}

impl Reported {
    /// A container that fills its volume often ends, and the volume is then unmounted. So the last measurement counts for as
    /// long as any container has the volume in its configuration.
    fn forget_old(&mut self, state: &State, now: Nanos) {
        self.users.retain(|sdc, (at, _)| now.ms_since(*at) < LONG_SILENT_MS && state.sdcs().contains_key(sdc));
        self.stale.retain(|sdc, at| now.ms_since(*at) < FRESH_MS && state.sdcs().contains_key(sdc));
        self.fill.take_if(|(at, _)| now.ms_since(*at) >= FRESH_MS && self.users.is_empty());
    }

    fn view(&self, volume: VolumeId) -> FileSystemView {
        let mut view = FileSystemView {
            volume,
            fill: self.fill.as_ref().map(|(_, fill)| fill.clone()),
            users: self.users.iter().map(|(sdc, (_, users))| (*sdc, users.clone())).collect(),
        };
        view.users.sort_by_key(|(_, users)| users.named.iter().all(|user| user.is_stopped));
        view
    }
}

/// The last reports, by volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileSystemReports {
    volumes: BTreeMap<VolumeId, Reported>,
    /// Volumes whose file systems need room: on which size of device, and since when they may grow.
    short: BTreeMap<VolumeId, (u64, Nanos)>,
    swept_at: Nanos,
}

impl FileSystemReports {
    /// Forgets removed volumes and old reports, now and then.
    pub(crate) fn sweep(&mut self, state: &State, now: Nanos) {
        if now.ms_since(self.swept_at) < REPORT_MS {
            return;
        }
        self.swept_at = now;
        self.volumes.retain(|volume, own| {
            own.forget_old(state, now);
            listed(state, *volume).is_some() && (own.fill.is_some() || !own.users.is_empty() || !own.stale.is_empty())
        });
        self.short.retain(|volume, _| self.volumes.contains_key(volume));
    }

    /// Each volume with its last measurement.
    pub(crate) fn fills<'a>(&'a self, state: &'a State) -> impl Iterator<Item = (&'a Volume, &'a Fill)> {
        self.volumes.iter().filter_map(|(id, own)| Some((listed(state, *id)?, &own.fill.as_ref()?.1)))
    }

    /// Each volume and host with a stale mount, and the users on that host.
    pub(crate) fn stale_mounts<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = (&'a Volume, SdcId, Option<&'a Users>)> {
        self.volumes.iter().flat_map(move |(id, own)| {
            let users = |sdc| own.users.get(sdc).map(|(_, users)| users);
            own.stale.keys().filter_map(move |sdc| Some((listed(state, *id)?, *sdc, users(sdc))))
        })
    }

    /// Those that are mounted, need room, and are below their maximum size.
    pub(crate) fn due<'a>(&'a self, state: &'a State, now: Nanos) -> impl Iterator<Item = (&'a Volume, &'a Fill)> {
        self.short.keys().filter_map(move |id| {
            let (volume, (at, fill)) = (listed(state, *id)?, self.volumes.get(id)?.fill.as_ref()?);
            let is_due = now.ms_since(*at) < FRESH_MS && fill.is_of_whole(volume);
            (is_due && volume.max_size_bytes()? > volume.size_bytes).then_some((volume, fill))
        })
    }

    /// For how long a volume has waited for its next step.
    pub(crate) fn due_ms(&self, volume: VolumeId, now: Nanos) -> u64 {
        self.short.get(&volume).map_or(0, |(_, since)| now.ms_since(*since))
    }

    /// The containers, services and pods that use the volume, each with its host.
    pub(crate) fn users_of(&self, volume: VolumeId) -> impl Iterator<Item = (SdcId, &VolumeUser)> {
        let hosts = self.volumes.get(&volume).into_iter().flat_map(|own| &own.users);
        hosts.flat_map(|(sdc, (_, users))| users.named.iter().map(|user| (*sdc, user)))
    }

    pub(crate) fn view_of(&self, volume: VolumeId) -> Option<FileSystemView> {
        self.volumes.get(&volume).map(|own| own.view(volume))
    }

    fn note(&mut self, state: &State, sdc: SdcId, volume: &Volume, report: VolumeReport, now: Nanos) {
        let has_stale_mount = report.has_stale_mount;
        let VolumeReport { fill, users, .. } = VolumeReport::new(report.volume, report.fill, report.users);
        let own = self.volumes.entry(volume.id).or_default();
        // A host that has lost the volume still has its old mount.
        let holders = Vec::from_iter(state.mappings_of(volume.id).filter(|own| !own.revoked).map(|own| own.sdc));
        if let Some(fill) = fill.filter(|_| holders.is_empty() || holders.contains(&sdc)) {
            if fill.needs_room() {
                let can_grow = volume.max_size_bytes() > Some(volume.size_bytes);
                let known = self.short.get(&volume.id).filter(|(bytes, _)| can_grow && *bytes == fill.device_bytes);
                self.short.insert(volume.id, known.copied().unwrap_or((fill.device_bytes, now)));
            } else {
                self.short.remove(&volume.id);
            }
            own.fill = Some((now, fill));
        }
        if users.is_some() {
            own.stale.remove(&sdc);
            if has_stale_mount && own.stale.len() < HOSTS_MAX {
                own.stale.insert(sdc, now);
            }
        }
        match users {
            Some(users) if users.named.is_empty() => drop(own.users.remove(&sdc)),
            Some(users) => drop(own.users.insert(sdc, (now, users))),
            None => {}
        }
        if own.users.len() > HOSTS_MAX {
            let idlest = own.users.iter().min_by_key(|(_, (at, users))| (!users.named[0].is_stopped, *at));
            let idlest = idlest.map_or(sdc, |(sdc, _)| *sdc);
            own.users.remove(&idlest);
        }
    }
}

fn listed(state: &State, volume: VolumeId) -> Option<&Volume> {
    state.volumes().get(&volume).filter(|volume| !volume.is_removed())
}

/// Who sends a report.
#[derive(Clone, Copy, Debug)]
pub enum Reporter<'a> {
    /// A data client. It speaks of the volumes that are mapped to it.
    Client(SdcId),
    /// The account of a plugin, with its project. It speaks of the volumes that it sees.
    Account(Option<&'a str>),
}

/// Takes a host's report. What the reporter may not speak of is ignored.
pub fn report(state: &State, observed: &mut Observed, reporter: Reporter<'_>, report: HostReport, now: Nanos) {
    let sdc = report.sdc;
    let may_speak_of = |volume: &&Volume| match reporter {
        Reporter::Client(own) => own == sdc && state.mappings().contains_key(&(volume.id, sdc)),
        Reporter::Account(project) => project.is_none() || volume.project.as_deref() == project,
    };
    for one in report.volumes.into_iter().filter(|_| state.sdcs().contains_key(&sdc)) {
        if let Some(volume) = listed(state, one.volume).filter(may_speak_of) {
            observed.file_systems.note(state, sdc, volume, one, now);
        }
    }
}

/// False until every host has had its turn to report to this leader.
pub(crate) fn are_complete(observed: &Observed, now: Nanos) -> bool {
    now.ms_since(observed.leader_since()) >= COMPLETE_MS
}

/// All that is known.
pub fn views(state: &State, observed: &Observed, now: Nanos) -> FileSystems {
    let known = observed.file_systems.volumes.iter().filter(|(volume, _)| listed(state, **volume).is_some());

    FileSystems {
        is_complete: are_complete(observed, now),
        volumes: known.map(|(volume, own)| own.view(*volume)).collect(),
    }
}
