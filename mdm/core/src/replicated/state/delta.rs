//! The map as followers see it, and the deltas between its revisions.
//!
//! A data server sees everything but the keys of other protection domains. A client sees no keys or rows, and of clients, mappings and volumes
//! only its own; an NVMe target sees those of all NVMe hosts. So most of a delta is the same for all followers, and is built only once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mdm_api::epoch::Revision;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::map::{MapDelta, MapKey, MapObject, MapView};
use mdm_api::map_parts::{Part, Parts, joined};

use super::State;

/// Up to this many objects go to each follower directly: sharing them would cost more than it saves.
const UNSHARED_MAX: usize = 4;
/// Objects in one part. It takes a few milliseconds to compress.
const PART_MAX: usize = 4096;
/// The whole map is built again once one in this many objects has changed.
const STALE_SHARE: usize = 4;

/// Objects that changed or went, as they are sent.
#[derive(Clone, Default)]
struct Shared {
    parts: Vec<Arc<Part>>,
    /// Those that are in no part. Its revisions are not set.
    rest: MapDelta,
}

impl Shared {
    fn of(objects: MapDelta, unshared_max: usize) -> Self {
        if objects.changed.len() + objects.removed.len() <= unshared_max {
            return Self { parts: Vec::new(), rest: objects };
        }
        let (mut changed, mut removed, mut parts) = (objects.changed.into_iter(), objects.removed, Vec::new());
        while changed.len() + removed.len() > 0 {
            parts.push(Arc::new(Part::new(changed.by_ref().take(PART_MAX).collect(), std::mem::take(&mut removed))));
        }
        Self { parts, rest: MapDelta::default() }
    }

    /// These, and then the others.
    fn then(&self, next: &Self) -> Self {
        let mut both = self.clone();
        both.parts.extend(next.parts.iter().cloned());
        append(&mut both.rest, &next.rest);
        both
    }
}

fn append(delta: &mut MapDelta, more: &MapDelta) {
    delta.changed.extend_from_slice(&more.changed);
    delta.removed.extend_from_slice(&more.removed);
}

/// What every client gets, and what every data server gets.
struct Common {
    clients: Shared,
    servers: Shared,
    objects: usize,
}

/// The deltas from one revision.
struct Since {
    clients: (Parts, MapDelta),
    servers: (Parts, MapDelta),
    /// What clients get besides. Empty for the whole map.
    own: BTreeMap<SdcId, MapDelta>,
    /// For the whole map: all mappings, in order of clients.
    mappings: Vec<(SdcId, VolumeId)>,
    /// Keys of protection domains.
    keys: Vec<MapKey>,
    /// What NVMe targets get besides, once one has asked.
    targets: Option<MapDelta>,
}

/// Builds the deltas of a state for many followers, and keeps what they share.
#[derive(Default)]
pub struct Deltas {
    /// The revision that all of `since` lead to.
    to: Revision,
    /// By the revision that they start from.
    since: BTreeMap<Revision, Since>,
    /// The whole map at some revision. With the changes since then, it serves new followers while the map keeps changing.
    whole: Option<(Revision, Common)>,
}

impl Deltas {
    /// [`State::delta`] in two pieces: the shared parts, and the rest with the revisions.
    pub fn of(&mut self, state: &State, view: MapView, from: Revision) -> (Parts, MapDelta) {
        let to = state.revision;
        if from >= to {
            return (Parts::default(), MapDelta { from, to, ..MapDelta::default() });
        }
        if std::mem::replace(&mut self.to, to) != to {
            self.since.clear();
        }
        let from = if state.changes.reaches_back_to(from) { from } else { Revision(0) };
        let is_whole = from == Revision(0);
        let since = self.since.entry(from).or_insert_with(|| match from {
            Revision(0) => state.since_nothing(&mut self.whole),
            _ => state.since(from),
        });
        let (parts, common) = if matches!(view, MapView::Sds(_)) { &since.servers } else { &since.clients };
        let mut rest = MapDelta { from, to, ..MapDelta::default() };
        append(&mut rest, common);
        match view {
            MapView::Sds(sds) => {
                let domain = || state.sds.get(&sds).map(|sds| sds.protection_domain);
                let is_own = |key: &MapObject| matches!(key, MapObject::DomainKey(key) if Some(key.protection_domain) == domain());
                rest.changed.extend(since.keys.iter().filter_map(|key| state.object(*key)).filter(is_own));
            }
            MapView::Sdc(sdc) if is_whole => rest.changed.extend(state.objects_of(sdc, &since.mappings)),
            MapView::Sdc(sdc) => since.own.get(&sdc).into_iter().for_each(|own| append(&mut rest, own)),
            MapView::Sdt(_) => append(&mut rest, since.targets.get_or_insert_with(|| state.of_targets(from))),
        }
        (parts.clone(), rest)
    }
}

/// True if every follower sees the object.
fn is_public(key: &MapKey) -> bool {
    !matches!(key, MapKey::Sdc(_) | MapKey::Volume(_) | MapKey::Mapping(..) | MapKey::Sdt(_) | MapKey::Namespace(_))
        && !is_secret(key)
        && !matches!(key, MapKey::Peer(_) | MapKey::Group(_))
}

fn is_secret(key: &MapKey) -> bool {
    matches!(key, MapKey::DomainKey(_) | MapKey::HostSecrets(_))
}

/// Rows would double the map of a client, which speaks only to primaries. `None` if there are none.
fn without_rows(objects: &MapDelta) -> Option<MapDelta> {
    objects.changed.iter().find(|object| matches!(object, MapObject::Pg(config) if !config.extra.rows.is_empty()))?;
    let mut objects = objects.clone();
    for object in &mut objects.changed {
        if let MapObject::Pg(config) = object {
            config.extra.rows = Vec::new();
        }
    }
    Some(objects)
}

fn sent(shared: Shared) -> (Parts, MapDelta) {
    (shared.parts.into(), shared.rest)
}

impl State {
    /// The delta that brings a follower from revision `from` to this state's. Everything anew if `from` is 0 or too long
    /// ago; nothing at all (`to` not after `from`) if the follower is ahead of this member, which is itself behind.
    pub fn delta(&self, view: MapView, from: Revision) -> MapDelta {
        let (parts, rest) = Deltas::default().of(self, view, from);
        joined(&parts, rest)
    }

    /// The revision in which an object was last changed.
    pub fn last_change(&self, key: MapKey) -> Option<Revision> {
        self.changes.last_change(key)
    }

    fn since(&self, from: Revision) -> Since {
        let (changed, removed) = self.keys_since(from);
        let Common { clients, servers, .. } = self.common(&changed, &removed, UNSHARED_MAX);
        let keys = changed.iter().copied().filter(|key| matches!(key, MapKey::DomainKey(_))).collect();
        Since {
            clients: sent(clients),
            servers: sent(servers),
            own: self.of_clients(&changed, &removed),
            mappings: Vec::new(),
            keys,
            targets: None,
        }
    }

    fn since_nothing(&self, whole: &mut Option<(Revision, Common)>) -> Since {
        let is_recent = |(at, whole): &(Revision, Common)| {
            *at <= self.revision
                && self.changes.reaches_back_to(*at)
                && self.changes.changed_since(*at).nth(whole.objects / STALE_SHARE).is_none()
        };
        // All in parts, so that later changes come after them.
        let fresh = || (self.revision, self.common(&self.changes.all().collect::<Vec<_>>(), &[], 0));
        let kept = whole.take().filter(is_recent);
        let (at, whole) = whole.insert(kept.unwrap_or_else(fresh));
        let (changed, removed) = self.keys_since(*at);
        let mut mappings: Vec<_> = self.mappings.keys().map(|(volume, sdc)| (*sdc, *volume)).collect();
        mappings.sort();
        let later = self.common(&changed, &removed, UNSHARED_MAX);
        Since {
            clients: sent(whole.clients.then(&later.clients)),
            servers: sent(whole.servers.then(&later.servers)),
            own: BTreeMap::new(),
            mappings,
            keys: self.keys.keys().copied().map(MapKey::DomainKey).collect(),
            targets: None,
        }
    }

    /// What has changed and what was removed. Neighbours in order of keys compress better.
    fn keys_since(&self, from: Revision) -> (Vec<MapKey>, Vec<MapKey>) {
        let mut changed: Vec<MapKey> = self.changes.changed_since(from).collect();
        changed.sort();
        (changed, self.changes.removed_since(from).collect())
    }

    fn common(&self, changed: &[MapKey], removed: &[MapKey], unshared_max: usize) -> Common {
        let objects = |is_for_all: bool| {
            let is_meant = |key: &MapKey| is_public(key) == is_for_all;
            let changed = changed.iter().copied().filter(|key| is_meant(key) && !is_secret(key));
            let changed = changed.filter_map(|key| self.object(key)).collect();
            let removed = removed.iter().copied().filter(is_meant).collect();
            MapDelta { changed, removed, ..MapDelta::default() }
        };
        let public = objects(true);
        let of_clients = without_rows(&public).map(|objects| Shared::of(objects, unshared_max));
        let public = Shared::of(public, unshared_max);
        let servers = public.then(&Shared::of(objects(false), unshared_max));
        Common { servers, clients: of_clients.unwrap_or(public), objects: changed.len() }
    }

    /// What each client sees of these changes, apart from public objects. Its volumes come and go with its mappings.
    fn of_clients(&self, changed: &[MapKey], removed: &[MapKey]) -> BTreeMap<SdcId, MapDelta> {
        let own = |key: &MapKey| match *key {
            MapKey::Sdc(sdc) => vec![(sdc, *key)],
            MapKey::Mapping(volume, sdc) => vec![(sdc, MapKey::Volume(volume)), (sdc, *key)],
            _ => Vec::new(),
        };
        let mut seen: Vec<(SdcId, MapKey)> = changed.iter().flat_map(own).collect();
        for key in changed {
            if let MapKey::Volume(volume) = key {
                seen.extend(self.mappings_of(*volume).map(|mapping| (mapping.sdc, *key)));
            }
        }
        seen.sort();
        seen.dedup();
        let mut all: BTreeMap<SdcId, MapDelta> = BTreeMap::new();
        seen.into_iter().for_each(|(sdc, key)| all.entry(sdc).or_default().changed.extend(self.object(key)));
        removed.iter().flat_map(own).for_each(|(sdc, key)| all.entry(sdc).or_default().removed.push(key));
        all
    }

    /// What NVMe targets see of the changes after a revision, apart from public objects. A volume comes with its namespace.
    fn of_targets(&self, from: Revision) -> MapDelta {
        let own = |key: MapKey| match key {
            MapKey::Sdt(_) | MapKey::HostSecrets(_) => [Some(key), None],
            MapKey::Namespace(volume) => [Some(key), Some(MapKey::Volume(volume))],
            MapKey::Volume(volume) => [self.nvme.namespaces.contains_key(&volume).then_some(key), None],
            MapKey::Sdc(sdc) | MapKey::Mapping(_, sdc) => [self.is_nvme_host(sdc).then_some(key), None],
            _ => [None, None],
        };
        let changed: BTreeSet<MapKey> = self.changes.changed_since(from).flat_map(own).flatten().collect();
        let is_meant = |key: &MapKey| {
            from != Revision(0)
                && !is_public(key)
                && !matches!(key, MapKey::DomainKey(_) | MapKey::Peer(_) | MapKey::Group(_))
        };
        MapDelta {
            changed: changed.into_iter().filter_map(|key| self.object(key)).collect(),
            removed: self.changes.removed_since(from).filter(is_meant).collect(),
            ..MapDelta::default()
        }
    }

    /// All that a client sees, apart from public objects.
    fn objects_of(&self, sdc: SdcId, mappings: &[(SdcId, VolumeId)]) -> impl Iterator<Item = MapObject> {
        let own =
            mappings[mappings.partition_point(|(to, _)| *to < sdc)..].iter().take_while(move |(to, _)| *to == sdc);
        let keys = own.flat_map(|(sdc, volume)| [MapKey::Volume(*volume), MapKey::Mapping(*volume, *sdc)]);
        keys.chain([MapKey::Sdc(sdc)]).filter_map(|key| self.object(key))
    }

    fn object(&self, key: MapKey) -> Option<MapObject> {
        Some(match key {
            MapKey::System => MapObject::System(self.system.as_ref()?.system.clone()),
            MapKey::Mdm(id) => MapObject::Mdm(self.mdms.get(&id)?.clone()),
            MapKey::ProtectionDomain(id) => MapObject::ProtectionDomain(self.domains.get(&id)?.clone()),
            MapKey::FaultSet(id) => MapObject::FaultSet(self.fault_sets.get(&id)?.clone()),
            MapKey::StoragePool(id) => MapObject::StoragePool(self.pools.get(&id)?.clone()),
            MapKey::Sds(id) => MapObject::Sds(self.sds.get(&id)?.clone()),
            MapKey::Device(id) => MapObject::Device(self.devices.get(&id)?.clone()),
            MapKey::Sdc(id) => MapObject::Sdc(self.sdcs.get(&id)?.clone()),
            MapKey::Volume(id) => MapObject::Volume(self.volumes.get(&id)?.clone()),
            MapKey::Mapping(volume, sdc) => MapObject::Mapping(self.mappings.get(&(volume, sdc))?.clone()),
            MapKey::Pg(id) => MapObject::Pg(self.pgs.get(&id)?.config.clone()),
            MapKey::DomainKey(id) => MapObject::DomainKey(self.keys.get(&id)?.clone()),
            MapKey::Sdt(_) | MapKey::Namespace(_) | MapKey::HostSecrets(_) => self.nvme.object(key)?,
            MapKey::Peer(_) | MapKey::Group(_) => self.replication.object(key)?,
        })
    }
}
