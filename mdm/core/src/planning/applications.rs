//! Applications: the volumes that one container, Compose project, service, pod or VM uses. A policy takes them at one moment (I64).

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::backup_set::SET_VOLUMES_MAX;
use mdm_api::file_system::{UserKind, VolumeUser};
use mdm_api::ids::SdcId;
use mdm_api::labels::GUEST_LABEL;
use mdm_api::model::Volume;

use crate::{Observed, State};

/// Volumes that belong together.
pub(crate) struct Application<'a> {
    /// At most [`SET_VOLUMES_MAX`].
    pub(crate) volumes: Vec<&'a Volume>,
    /// False if no running user of them is known. They may then serve several applications, or be only a part of one.
    pub(crate) is_known: bool,
}

/// What ties volumes together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tie<'a> {
    Container(SdcId, &'a str),
    ComposeProject(SdcId, &'a str),
    SwarmService(&'a str),
    Pod(&'a str),
    /// The project of a Proxmox cluster, and the guest's kind and number.
    Guest(Option<&'a str>, &'a str),
    Host(SdcId),
}

impl<'a> Tie<'a> {
    fn of_user(sdc: SdcId, user: &'a VolumeUser) -> Self {
        match (user.kind, user.name.split_once('/')) {
            (UserKind::Service, Some((project, _))) => Self::ComposeProject(sdc, project),
            (UserKind::Service, None) => Self::SwarmService(&user.name),
            (UserKind::Pod, _) => Self::Pod(&user.name),
            (UserKind::Container, _) => Self::Container(sdc, &user.name),
        }
    }

    fn known(observed: &'a Observed, volume: &'a Volume) -> impl Iterator<Item = Self> {
        // The guest's name in brackets may have changed between two of its disks.
        let guest =
            volume.labels.get(GUEST_LABEL).map(|title| title.split_once(" (").map_or(&**title, |parts| parts.0));
        let users = observed.file_systems.users_of(volume.id).map(|(sdc, user)| Self::of_user(sdc, user));
        users.chain(guest.map(|guest| Self::Guest(volume.project.as_deref(), guest)))
    }
}

/// Divides the volumes into applications, in the order of their first volumes. Two that share a volume are one.
pub(crate) fn applications<'a>(
    state: &'a State,
    observed: &'a Observed,
    volumes: &[&'a Volume],
) -> Vec<Application<'a>> {
    let (mut groups, mut first_with) = (Groups((0..volumes.len()).collect()), BTreeMap::new());
    let mut known = Vec::new();
    for (at, volume) in volumes.iter().enumerate() {
        let mut ties = Vec::from_iter(Tie::known(observed, volume));
        let is_running = observed.file_systems.users_of(volume.id).any(|(_, user)| !user.is_stopped);
        if is_running || volume.labels.contains_key(GUEST_LABEL) {
            known.push(at);
        } else {
            ties.extend(state.writers_of(volume).map(Tie::Host));
        }
        for tie in ties {
            groups.join(*first_with.entry(tie).or_insert(at), at);
        }
    }
    let known = BTreeSet::from_iter(known.into_iter().map(|at| groups.first_of(at)));
    let mut members: BTreeMap<usize, Vec<&Volume>> = BTreeMap::new();
    for (at, volume) in volumes.iter().enumerate() {
        members.entry(groups.first_of(at)).or_default().push(volume);
    }
    let parts = members.iter().flat_map(|(first, all)| all.chunks(SET_VOLUMES_MAX).map(move |part| (*first, part)));
    parts.map(|(first, part)| Application { volumes: part.to_vec(), is_known: known.contains(&first) }).collect()
}

/// Disjoint sets of positions. Each points to an earlier one of its set, and the first to itself.
struct Groups(Vec<usize>);

impl Groups {
    fn first_of(&mut self, mut at: usize) -> usize {
        while self.0[at] != at {
            self.0[at] = self.0[self.0[at]];
            at = self.0[at];
        }
        at
    }

    fn join(&mut self, one: usize, other: usize) {
        let (one, other) = (self.first_of(one), self.first_of(other));
        self.0[one.max(other)] = one.min(other);
    }
}
