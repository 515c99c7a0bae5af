//! What comes from the metadata managers: answers to commands, and changes of the map, which reach each part in turn.

use std::collections::BTreeSet;

use mdm_api::command::CommandAnswer;
use mdm_api::epoch::Revision;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::limits::REHEARSAL_MS;
use mdm_api::map::{ClusterMap, MapDelta, MapKey, MapObject};
use mdm_api::model::StoragePool;
use sds_api::stripe::shard_group;
use sds_replica::LeftLayer;

use super::Node;
use crate::action::{Action, Severity};
use crate::event::{CommandFailure, CommandId};
use crate::groups::group::GroupConfig;
use crate::tasks::commands::{Decision, Purpose};

/// Which groups to look at again.
pub(super) enum Scope {
    None,
    Some(BTreeSet<PgId>),
    /// All that this server has or should have a copy of.
    All,
}

impl Node {
    pub(super) fn register_when_ready(&mut self, out: &mut Vec<Action>) {
        if self.state.devices.may_register(self.now()) && self.state.process.begin_to_register() {
            self.commands.ask(&self.state, Purpose::Register, out);
        }
    }

    pub(super) fn command_done(
        &mut self,
        id: CommandId,
        result: Result<CommandAnswer, CommandFailure>,
        out: &mut Vec<Action>,
    ) {
        match self.commands.done(&self.state, id, result, out) {
            None => {}
            Some(Decision::DeviceRejected(device, why)) => {
                self.with_devices(out, |devices, cx| devices.rejected(cx, device, &why))
            }
            Some(Decision::Registered { incarnation, revision, refused }) => {
                self.state.process.registered(incarnation, revision);
                let text = format!("registered as process {incarnation} at revision {revision}");
                out.push(Action::notice(Severity::Information, text));
                for (device, why) in refused {
                    self.with_devices(out, |devices, cx| devices.rejected_at_start(cx, device, &why));
                }
                self.map_moved(out);
            }
        }
    }

    pub(super) fn delta(&mut self, delta: &MapDelta, out: &mut Vec<Action>) {
        let scope = scope(self.map(), delta, self.unlisted.groups());
        match self.state.process.apply(delta) {
            Ok(false) => return,
            Ok(true) => {}
            Err(error) => {
                out.push(Action::notice(Severity::Warning, format!("{error}: reloading the cluster map")));
                out.push(Action::FollowAnew);
                return;
            }
        }
        if self.map().system().is_some_and(|system| system != self.state.process.settings().system) {
            self.stop("the metadata manager belongs to a different system".to_owned(), out);
            return;
        }
        if !self.state.process.has_begun() {
            self.map_moved(out);
            return;
        }
        if self.is_superseded(out) {
            return;
        }
        self.note_rights(delta, out);
        let left = self.follow_volumes(delta);
        self.with_devices(out, |devices, cx| devices.adopt_devices(cx));
        self.update_groups(&scope, out);
        self.run(out);
        if matches!(scope, Scope::All | Scope::Some(_)) {
            self.choose_peers(out);
        }
        self.fences.fence_layers(&self.state, left, &mut self.work);
        self.note_fences(delta, out);
        self.drops.follow_map(&self.state, &mut self.work);
        self.state.clients.close_invalid_openings(&self.state.process, delta, out);
        self.state.clients.retry_opens(&self.state.process, out);
        self.rehearse(out);
    }

    /// The map has moved, or the process has registered: perhaps replicas may act from now on.
    fn map_moved(&mut self, out: &mut Vec<Action>) {
        if self.state.process.has_begun() || !self.state.process.is_current() || self.is_superseded(out) {
            return;
        }
        self.state.process.begin();
        self.state.groups.begin(&self.state.process, self.state.peers.connected());
        self.credit.outdate();
        self.note_rights(&MapDelta::default(), out);
        // Nothing was admitted yet that could be late for a snapshot.
        self.follow_volumes(&MapDelta::default());
        out.push(Action::notice(Severity::Information, format!("in service at revision {}", self.map().revision())));
        self.with_devices(out, |devices, cx| devices.adopt_devices(cx));
        self.update_groups(&Scope::All, out);
        self.run(out);
        self.choose_peers(out);
        let everything = MapDelta {
            from: Revision(0),
            to: self.map().revision(),
            changed: self.map().mappings().map(|mapping| MapObject::Mapping(mapping.clone())).collect(),
            removed: Vec::new(),
        };
        self.note_fences(&everything, out);
        self.drops.follow_map(&self.state, &mut self.work);
        self.state.clients.retry_opens(&self.state.process, out);
    }

    /// True if this process must end, and does.
    fn is_superseded(&mut self, out: &mut Vec<Action>) -> bool {
        let reason = self.state.process.why_superseded();
        reason.map(|reason| self.stop(reason.to_owned(), out)).is_some()
    }

    fn stop(&mut self, reason: String, out: &mut Vec<Action>) {
        let all: Vec<DeviceId> = self.state.devices.ids().collect();
        for device in all {
            self.end_groups_of(device, out);
        }
        self.stopped = true;
        out.push(Action::Stop { reason });
    }

    /// Before anything acts on the delta (I28).
    fn note_rights(&mut self, delta: &MapDelta, out: &mut Vec<Action>) {
        if self.state.read_grants.note_rights(&self.state.process, &mut self.state.groups, delta) {
            self.ask_read_grants(out);
        }
    }

    /// Returns the layers that volumes have left.
    fn follow_volumes(&mut self, delta: &MapDelta) -> Vec<LeftLayer> {
        let changes = self.state.volumes.follow(&self.state.process, delta);
        if changes.has_new_reservations {
            self.credit.outdate();
            self.credit.renew(&mut self.state, &mut self.work);
        }
        self.tidying.follow(&self.state, &changes);
        if let Some(branches) = changes.branches {
            self.state.devices.follow_branches(branches);
        }
        changes.left
    }

    fn note_fences(&mut self, delta: &MapDelta, out: &mut Vec<Action>) {
        self.fences.follow_mappings(&self.state, delta, &mut self.work);
        self.run(out);
        self.fences.advance(&self.state);
    }

    /// Falls silent if it was told to since it last looked.
    fn rehearse(&mut self, out: &mut Vec<Action>) {
        if !self.state.process.must_rehearse() {
            return;
        }
        let text = format!(
            "failure rehearsal started by an operator: this server does not respond for {} s",
            REHEARSAL_MS / 1000
        );
        out.push(Action::notice(Severity::Warning, text));
        out.push(Action::FallSilent { for_ms: REHEARSAL_MS });
    }

    /// Makes and ends replicas, and sends each what has changed for it. All replicas of a group get a configuration
    /// before any of them gets another event: their events are queued behind each other here.
    pub(super) fn update_groups(&mut self, scope: &Scope, out: &mut Vec<Action>) {
        let pgs: BTreeSet<PgId> = match scope {
            Scope::None => return,
            Scope::Some(pgs) => pgs.clone(),
            Scope::All => {
                let kept = BTreeSet::from_iter(
                    self.state.devices.all_open().flat_map(|(_, open)| open.recovered().keys().copied()),
                );
                let led = self.state.groups.keys().into_iter().map(|(pg, _)| pg);
                let kept = kept.into_iter().filter(|pg| *pg != shard_group(pg.pool));
                self.state
                    .process
                    .own_groups()
                    .keys()
                    .chain(self.state.process.coded_groups())
                    .copied()
                    .chain(led)
                    .chain(kept)
                    .collect()
            }
        };
        let usable: Vec<DeviceId> = self.state.devices.ids().filter(|device| self.state.is_usable(*device)).collect();
        self.with_devices(out, |devices, cx| usable.iter().for_each(|device| devices.release_journal(cx, *device)));
        for &pg in &pgs {
            let Some(current) = GroupConfig::of(&self.state.process, pg) else {
                self.forget_group(pg, &usable, out);
                continue;
            };
            for device in &usable {
                if self.unlisted.is_superseded(&self.state, pg, *device) {
                    self.erase_copy(pg, *device, out);
                }
                let kept = self.state.devices.open(*device);
                let is_kept =
                    current.config().keeps(*device) || kept.is_some_and(|open| open.recovered().contains_key(&pg));
                if self.state.groups.get(pg, *device).is_none() && (current.config().names(*device) || is_kept) {
                    self.begin_group(pg, *device);
                }
            }
            for device in self.state.groups.of_pg(pg) {
                if self.state.groups.send_config(pg, device, &current, &mut self.work)
                    && current.config().isr.contains(&device)
                {
                    self.state.devices.end_new_copy(pg, device);
                }
            }
            for device in self.state.groups.of_pg(pg) {
                self.send_connections(pg, device);
            }
        }
        for &device in &usable {
            if self.coding.lacks_stripes(&self.state, device) {
                self.with_stripes(device, out, |_, _| {});
            }
        }
        self.coding.follow_groups(&mut self.state, pgs.into_iter(), &usable);
        // I24: a new primary asks at once, and must not be sent an empty credit that nobody has set yet.
        self.credit.outdate();
        self.credit.renew(&mut self.state, &mut self.work);
    }

    /// The map lacks the group. A striped one has gone with all volumes of its pool.
    fn forget_group(&mut self, pg: PgId, usable: &[DeviceId], out: &mut Vec<Action>) {
        for &device in usable {
            let is_recovered = self.state.devices.open(device).is_some_and(|open| open.recovered().contains_key(&pg));
            if pg.is_local() && is_recovered {
                self.begin_group(pg, device);
            }
            let is_local_copy = pg.is_local() && self.state.groups.get(pg, device).is_some();
            if is_local_copy && self.unlisted.keep(&self.state, pg, device) {
                self.state.groups.send_unlisted(pg, device, &mut self.work);
            } else {
                self.erase_copy(pg, device, out);
            }
        }
    }

    fn erase_copy(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        let had_replica = self.state.groups.get(pg, device).is_some();
        self.end_group(pg, device, out);
        self.with_devices(out, |devices, cx| devices.forget_group(cx, (pg, device), had_replica));
    }
}

/// `map`: before the delta. `also`: groups that any delta may concern.
fn scope(map: &ClusterMap, delta: &MapDelta, also: impl Iterator<Item = PgId>) -> Scope {
    if delta.from == Revision(0) {
        return Scope::All;
    }
    let mut pgs = BTreeSet::from_iter(also);
    // Each new local tree changes the record of its pool.
    let is_new_tree = |object: &&MapObject| {
        let MapObject::StoragePool(new) = object else { return false };
        let is_same =
            |old: &StoragePool| old.local != new.local && StoragePool { local: new.local, ..old.clone() } == *new;
        map.storage_pool(new.id).is_some_and(is_same)
    };
    let changed = delta.changed.iter().filter(|object| !is_new_tree(object)).map(MapObject::key);
    for key in changed.chain(delta.removed.iter().copied()) {
        match key {
            MapKey::Pg(pg) => {
                pgs.insert(pg);
            }
            MapKey::Sds(_) | MapKey::Device(_) | MapKey::StoragePool(_) => return Scope::All,
            _ => {}
        }
    }
    if pgs.is_empty() { Scope::None } else { Scope::Some(pgs) }
}
