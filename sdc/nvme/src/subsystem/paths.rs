//! The paths of controllers to volumes: which exist by the map, and what hosts are told about each.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::io::Waiting;
use mdm_api::model::{AccessMode, KEY_LABEL, Mapping};
use mdm_api::nvme::rank;
use sdc_client::cipher::HEADER_BYTES;
use sdc_client::io::IoId;

use super::connect::find_host;
use super::events::Notice;
use super::memory::Share;
use super::take_over::Stage;
use super::{Step, Target, pages};
use crate::command::{AnaState, Status};
use crate::limits::FIRST_CHOICE_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PathKey {
    pub(super) controller: u16,
    pub(super) nsid: u32,
}

/// What the map says about a host's volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Facts {
    pub(super) host: SdcId,
    pub(super) volume: VolumeId,
    /// Without the header of an encrypted volume.
    pub(super) size_bytes: u64,
    pub(super) is_read_only: bool,
    pub(super) is_encrypted: bool,
    /// Its label names a key that this target does not have.
    pub(super) lacks_key: bool,
}

pub(super) struct Path {
    pub(super) facts: Facts,
    pub(super) ana: AnaState,
    pub(super) stage: Stage,
    /// Commands that wait for the session or for memory. Some may have ended since.
    pub(super) queue: VecDeque<IoId>,
    /// Writes that wait for memory while the path serves. Other commands pass them.
    pub(super) starved_writes: VecDeque<IoId>,
    /// One for each lane.
    pub(super) shares: [Share; 2],
    /// When it last got or lost the session.
    pub(super) changed_at: Option<Nanos>,
    /// The next opening is not before this.
    pub(super) retry_at: Nanos,
    /// Until then the host is sent to other paths.
    pub(super) avoided_until: Nanos,
    /// It was avoided, and no command has succeeded since. This target may be cut off, and its map stale.
    pub(super) is_doubted: bool,
    /// Why the volume could not be decrypted.
    pub(super) problem: Option<String>,
    /// What hangs in its session.
    pub(super) waiting: Option<Waiting>,
    /// How a write of this host has failed. Its flushes get the same answer.
    pub(super) write_failure: Option<Status>,
}

impl Path {
    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty() || !self.starved_writes.is_empty()
    }

    fn new(facts: Facts) -> Self {
        Self {
            facts,
            ana: AnaState::Inaccessible,
            stage: Stage::Idle,
            queue: VecDeque::new(),
            starved_writes: VecDeque::new(),
            shares: Default::default(),
            changed_at: None,
            retry_at: Nanos(0),
            avoided_until: Nanos(0),
            is_doubted: false,
            problem: None,
            waiting: None,
            write_failure: None,
        }
    }
}

/// The volumes of each host, by namespace id.
fn volumes_of_hosts(step: &Step<'_>, keys: &BTreeSet<String>) -> BTreeMap<SdcId, BTreeMap<u32, Facts>> {
    let facts = |mapping: &Mapping| {
        let volume = step.map.volume(mapping.volume).filter(|volume| !volume.removing && !mapping.revoked)?;
        let key = volume.labels.get(KEY_LABEL);
        let (is_encrypted, lacks_key) = (key.is_some(), key.is_some_and(|key| !keys.contains(key)));
        let size_bytes = volume.size_bytes.saturating_sub(if is_encrypted { HEADER_BYTES } else { 0 });
        let is_read_only = mapping.access == AccessMode::ReadOnly;
        let facts = Facts { host: mapping.sdc, volume: volume.id, size_bytes, is_read_only, is_encrypted, lacks_key };
        Some((step.map.namespace(volume.id)?.nsid, facts))
    };
    let mut all: BTreeMap<SdcId, BTreeMap<u32, Facts>> = BTreeMap::new();
    for (nsid, facts) in step.map.mappings().filter_map(facts) {
        all.entry(facts.host).or_default().insert(nsid, facts);
    }
    all
}

impl Target {
    pub(super) fn paths_of(&self, controller: u16) -> impl Iterator<Item = (&PathKey, &Path)> {
        self.paths.range(PathKey { controller, nsid: 0 }..=PathKey { controller, nsid: u32::MAX })
    }

    pub(super) fn keys_of(&self, controller: u16) -> Vec<PathKey> {
        self.paths_of(controller).map(|(key, _)| *key).collect()
    }

    /// The host will read them without an event.
    pub(super) fn add_first_paths(&mut self, step: &mut Step<'_>, id: u16) {
        let own = self.controllers[&id].host.and_then(|host| volumes_of_hosts(step, &self.keys).remove(&host));
        for (nsid, facts) in own.unwrap_or_default() {
            let (key, path) = (PathKey { controller: id, nsid }, Path::new(facts));
            self.paths.insert(key, Path { ana: self.ana_state(step, key, &path), ..path });
        }
    }

    pub(super) fn follow_map(&mut self, step: &mut Step<'_>) {
        let (volumes, none) = (volumes_of_hosts(step, &self.keys), BTreeMap::new());
        let mapped = volumes.values().flat_map(BTreeMap::values).filter_map(|facts| step.map.volume(facts.volume));
        self.links.follow(step, &mapped.map(|volume| volume.pool).collect());
        for id in self.controllers.keys().copied().collect::<Vec<_>>() {
            let Some(controller) = self.controllers.get_mut(&id) else { continue };
            let (admin, host) = (controller.admin, controller.host.filter(|host| step.map.sdc(*host).is_some()));
            if controller.is_discovery {
                let entries =
                    pages::discovery_entries(step.map, host.or_else(|| find_host(step, &controller.host_nqn)));
                if std::mem::replace(&mut controller.discovery_entries, entries) != controller.discovery_entries {
                    controller.log_generation += 1;
                    controller.events.raise(Notice::Discovery);
                }
            } else if let Some(host) = host.filter(|_| controller.is_admitted) {
                self.follow_volumes(step, id, volumes.get(&host).unwrap_or(&none));
            } else if host.is_none() {
                self.close(step, admin);
            }
        }
        self.end_fenced_sessions(step);
        self.resume_confirmed(step);
        self.update_all_paths(step);
    }

    fn follow_volumes(&mut self, step: &mut Step<'_>, controller: u16, volumes: &BTreeMap<u32, Facts>) {
        let is_gone =
            |(key, path): &(&PathKey, &Path)| volumes.get(&key.nsid).is_none_or(|now| now.volume != path.facts.volume);
        let mut changed: Vec<u32> = self.paths_of(controller).filter(is_gone).map(|(key, _)| key.nsid).collect();
        for key in changed.iter().map(|nsid| PathKey { controller, nsid: *nsid }) {
            self.give_up_all(step, key, Status::INVALID_NAMESPACE);
            self.end_session(step, key);
            self.paths.remove(&key);
        }
        for (nsid, facts) in volumes {
            let key = PathKey { controller, nsid: *nsid };
            if self.paths.get(&key).is_none_or(|path| path.facts != *facts) {
                self.paths.entry(key).or_insert_with(|| Path::new(*facts)).facts = *facts;
                changed.push(*nsid);
            }
        }
        if let Some(controller) = self.controllers.get_mut(&controller).filter(|_| !changed.is_empty()) {
            controller.changed_namespaces.extend(changed);
            controller.events.raise(Notice::Namespaces);
        }
    }

    /// Brings all ANA states up to date, and lets waiting paths go on.
    pub(super) fn update_all_paths(&mut self, step: &mut Step<'_>) {
        let states = self.paths.iter().map(|(key, path)| (*key, path.ana, self.ana_state(step, *key, path)));
        for (key, _, state) in states.filter(|(_, before, now)| before != now).collect::<Vec<_>>() {
            self.set_ana_state(step, key, state);
        }
        self.ready.extend(self.paths.iter().filter(|(_, path)| path.has_queued()).map(|(key, _)| *key));
        for controller in self.controllers.keys().copied().collect::<Vec<_>>() {
            self.send_event(step, controller);
        }
    }

    fn set_ana_state(&mut self, step: &mut Step<'_>, key: PathKey, state: AnaState) {
        self.paths.entry(key).and_modify(|path| path.ana = state);
        if let Some(controller) = self.controllers.get_mut(&key.controller) {
            controller.log_generation += 1;
            controller.events.raise(Notice::Ana);
        }
        if state == AnaState::Inaccessible {
            self.give_up_all(step, key, Status::INACCESSIBLE);
        }
    }

    fn ana_state(&self, step: &Step<'_>, key: PathKey, path: &Path) -> AnaState {
        let Facts { host, volume, .. } = path.facts;
        let is_in_service = step.map.target(self.id).is_some_and(|own| !own.is_in_maintenance) && !self.is_stopping;
        if !is_in_service || path.facts.lacks_key || step.now < path.avoided_until {
            return AnaState::Inaccessible;
        }
        let preferred = step.map.namespace(volume).and_then(|namespace| namespace.preferred.get(&host).copied());
        let first_choice = || {
            let candidates = step.map.targets().filter(|target| target.has_joined && !target.is_in_maintenance);
            candidates.map(|target| target.id).max_by_key(|target| rank(*target, host, volume))
        };
        let is_new = || step.now.ms_since(self.controllers[&key.controller].created_at) < FIRST_CHOICE_MS;
        match preferred.or_else(first_choice) {
            Some(best) if best == self.id && !path.is_doubted && self.rival(step, key, path).is_none() => {
                AnaState::Optimized
            }
            Some(best) if best != self.id && preferred.is_none() && is_new() => AnaState::Inaccessible,
            _ => AnaState::NonOptimized,
        }
    }

    /// Another path of this target that has the session.
    pub(super) fn rival(&self, step: &Step<'_>, key: PathKey, path: &Path) -> Option<&Path> {
        let holder = self.sessions.get(&step.map.mapping(path.facts.volume, path.facts.host)?.opened_by)?;
        self.paths.get(holder).filter(|_| *holder != key)
    }
}
