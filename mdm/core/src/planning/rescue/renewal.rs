//! The state that a lone manager goes on with.

use std::collections::BTreeMap;

use mdm_api::audit::{AuditLine, By};
use mdm_api::config::PgConfig;
use mdm_api::control::LOG_RULES;
use mdm_api::epoch::{Epoch, Revision, Term};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, KeyId, MdmId, PgId, ProcessIncarnation};
use mdm_api::map::{ClusterMap, MapKey, MapObject};
use mdm_api::model::{Device, DomainKey, Mdm, MdmRole, Sds, System};
use mdm_api::recollection::{CopyContent, RESCUE_REVISIONS};

use super::Rescue;
use crate::replicated::apply::copies::Growing;
use crate::replicated::state::{Appointment, Changes, Devices, Groups, JoinStatus, PgRecord, State, Volumes};

/// How far ids go on beyond the highest that was heard of: no process and no volume among those that are left was made
/// later.
const IDS: u64 = 1 << 24;

impl State {
    /// This state with what is in a newer map. What only managers know stays as it was, where it still has an object.
    pub(super) fn with_map(&self, map: &ClusterMap) -> Self {
        let mut state = self.clone();
        state.revision = map.revision();
        state.mdms.clear();
        state.domains.clear();
        state.fault_sets.clear();
        state.pools.clear();
        state.sds.clear();
        state.devices = Devices::default();
        state.sdcs.clear();
        state.volumes = Volumes::default();
        state.mappings.clear();
        state.nvme.targets.clear();
        state.nvme.namespaces.clear();
        state.replication = Default::default();
        state.pgs = Groups::default();
        for object in map.objects().cloned() {
            match object {
                MapObject::System(system) => {
                    if let Some(record) = &mut state.system {
                        // A stored map may lack the notes.
                        let rescue_notes = system.rescue_notes.clone().or(record.system.rescue_notes.take());
                        record.system = System { rescue_notes, ..system };
                    }
                }
                MapObject::Mdm(mdm) => drop(state.mdms.insert(mdm.id, mdm)),
                MapObject::ProtectionDomain(domain) => drop(state.domains.insert(domain.id, domain)),
                MapObject::FaultSet(set) => drop(state.fault_sets.insert(set.id, set)),
                MapObject::StoragePool(pool) => drop(state.pools.insert(pool.id, pool)),
                MapObject::Sds(sds) => drop(state.sds.insert(sds.id, sds)),
                MapObject::Device(device) => state.devices.put(device),
                MapObject::Sdc(sdc) => drop(state.sdcs.insert(sdc.id, sdc)),
                MapObject::Volume(volume) => state.volumes.put(volume),
                MapObject::Mapping(mapping) => drop(state.mappings.insert((mapping.volume, mapping.sdc), mapping)),
                MapObject::Pg(config) => {
                    let known = self.pgs.get(&config.pg).filter(|known| known.config == config).cloned();
                    state.pgs.put(known.unwrap_or_else(|| record_of(config)));
                }
                MapObject::Sdt(target) => drop(state.nvme.targets.insert(target.id, target)),
                MapObject::Namespace(namespace) => drop(state.nvme.namespaces.insert(namespace.volume, namespace)),
                MapObject::Peer(peer) => drop(state.replication.peers.insert(peer.id, *peer)),
                MapObject::Group(group) => drop(state.replication.groups.insert(group.id, *group)),
                // Each server knows only the keys of its own domain, and no secrets of hosts.
                MapObject::DomainKey(_) | MapObject::HostSecrets(_) => {}
            }
        }
        // A working device that alone is in sync is left without its role only if its copy is suspect.
        let is_suspect = |device: &DeviceId| state.is_fit(*device) && state.devices[device].suspect;
        let waiting = state.pgs.unled().filter(|record| matches!(&record.config.isr[..], [only] if is_suspect(only)));
        for pg in Vec::from_iter(waiting.map(|record| record.config.pg)) {
            state.pgs.edit(pg, |record| record.suspects.extend(&record.config.isr));
        }
        let State { sds, .. } = &state;
        state.registrations =
            sds.keys().map(|id| (*id, self.registrations.get(id).cloned().unwrap_or_default())).collect();
        if let Some(MapObject::System(System { rescue_notes: Some(notes), .. })) = map.object(MapKey::System) {
            let growing = notes.growing.iter().map(|(pool, &(from, min_isr))| (*pool, Growing { from, min_isr }));
            (state.growing, state.replaced) = (growing.collect(), notes.replaced.clone());
            state.registrations.iter_mut().for_each(|(sds, known)| known.removing = notes.removing.contains(sds));
        }
        state.forget_tasks();
        state
    }

    /// This state plus the rest of the log. The roles of groups, devices and servers stay unchanged: the lost MDMs may have used the same
    /// numbers for other roles, and only the copies show the outcome.
    pub(super) fn with_end(&self, end: &Self) -> Self {
        if end.revision == self.revision {
            return self.clone();
        }
        let mut state = end.clone();
        let State { pools, domains, .. } = end;
        // The groups of a local tree have gone with it.
        let is_used = |pg: &PgId| pools.contains_key(&pg.pool) && (!pg.is_local() || end.pgs.contains_key(pg));
        let groups = self.pgs.iter().filter(|(pg, _)| is_used(pg));
        groups.for_each(|(_, record)| state.pgs.put(record.clone()));
        let devices = self.devices.iter().filter(|(_, device)| pools.contains_key(&device.pool));
        devices.for_each(|(_, device)| state.devices.put(device.clone()));
        let is_in_domain = |domain| domains.contains_key(domain);
        let servers = self.sds.iter().filter(|(_, sds)| is_in_domain(&sds.protection_domain));
        // Zones are no roles.
        let zone_of =
            |sds: &Sds| end.sds.get(&sds.id).unwrap_or(sds).zone.filter(|id| end.zones().names.contains_key(id));
        state.sds.extend(servers.clone().map(|(id, sds)| (*id, Sds { zone: zone_of(sds), ..sds.clone() })));
        let registrations = servers.filter_map(|(id, _)| Some((*id, self.registrations.get(id)?.clone())));
        state.registrations.extend(registrations);
        let sets = self.fault_sets.iter().filter(|(_, set)| is_in_domain(&set.protection_domain));
        state.fault_sets.extend(sets.map(|(id, set)| (*id, set.clone())));
        state.forget_tasks();
        state
    }

    /// Only tasks remain whose pools and devices are there.
    fn forget_tasks(&mut self) {
        self.job_runners.retain(|sdc| self.sdcs.contains_key(sdc));
        self.nvme.secrets.retain(|host, _| self.sdcs.contains_key(host));
        let Self { pools, devices, growing, replaced, disks, comparisons, .. } = self;
        growing.retain(|pool, _| pools.contains_key(pool));
        comparisons.retain(|pool, _| pools.contains_key(pool));
        replaced.retain(|new, old| devices.contains_key(new) && devices.contains_key(old));
        disks.retain(|device, _| devices.contains_key(device));
    }
}

impl State {
    /// The manager has a new log. Its record.
    pub fn name_log(&mut self, mdm: MdmId, store_id: u64) -> Result<Mdm, CommandError> {
        let gone = || CommandError::new(ErrorCode::MdmNotFound, format!("There is no MDM {mdm} any more"), "");
        let record = self.mdms.get_mut(&mdm).ok_or_else(gone)?;
        record.store_id = store_id;
        Ok(record.clone())
    }
}

/// A group of which nothing but the configuration is known: the rest is what makes a new primary wait longest.
fn record_of(config: PgConfig) -> PgRecord {
    let leader = config.primary.map(|device| Appointment { device, incarnation: config.primary_incarnation });
    PgRecord {
        appointed_at: Revision(config.term.0),
        config,
        leader,
        earlier_leases_over: false,
        uncertain: BTreeMap::new(),
        suspects: Default::default(),
        replacing: None,
        new_copies: Default::default(),
        is_doubled: false,
        is_crowded: false,
    }
}

impl Rescue {
    /// Only where nothing stands in the way. `secret`: see [`Rescue::finish`].
    pub(super) fn renewed(&self, at_s: u64, secret: &[u8; 32]) -> State {
        let mut state = self.state.clone();
        state.raise_log_rules(LOG_RULES, at_s);
        let highest = self.highest_revision();
        state.revision = Revision(highest.0 + RESCUE_REVISIONS);
        state.ids.skip(self.highest_id(), IDS);
        let unknown_ids = self.first_unknown_id()..state.ids.counter();
        let (changed, _) = self.judge_groups();
        for (pg, isr) in changed.iter().filter(|(pg, _)| !self.state.pgs.contains_key(pg)) {
            state.pgs.put(PgRecord::fresh(*pg, isr, None, state.revision));
        }
        self.mark_outdated(&mut state);
        self.renew_groups(&mut state, changed);
        self.renew_servers(&mut state);
        self.keep_unnamed_copies(&mut state);
        self.renew_rows(&mut state);
        state.withdraw_unsafe_erasures();
        self.note_losses(&mut state, secret);
        self.renew_keys(&mut state, secret);
        self.renew_access(&mut state);
        self.adopt_layers(&mut state, at_s);
        self.complete_local_trees(&mut state);
        state.add_lost_projects();
        state.nvme.skip_lost_nsids();
        state.fail_jobs("the metadata managers were rescued while it ran", at_s);
        state.pause_rescued_groups(at_s);
        state.doubt_backup_bases(|_| true);
        state.doubt_share_leases();
        if let Some(record) = &mut state.system {
            let notes = record.system.rescue_notes.get_or_insert_default();
            notes.rescued_at = state.revision;
            notes.unknown_ids.push(unknown_ids);
        }
        let mut former: Vec<MdmId> = state.mdms.keys().copied().filter(|id| *id != self.mdm).collect();
        // A new manager may have the id of the only lost one, whose removal must count too.
        former.extend(self.is_from_map.then_some(MdmId(0)));
        state.mdms.retain(|id, _| *id == self.mdm);
        state.settle_zones();
        state.mark_all_crowded();
        for mdm in state.mdms.values_mut() {
            (mdm.role, mdm.voter) = (MdmRole::Manager, true);
        }
        // The operators of the former MDMs may have kept keys. Dating the keys before the MDMs' removal causes them to be rotated.
        let (made, now) = (Revision(state.revision.0 - 1), state.revision);
        state.changes = Changes::beginning_at(now);
        map_keys(&state).into_iter().for_each(|key| state.changes.touch(key, made));
        former.into_iter().for_each(|id| state.changes.add_tombstone(MapKey::Mdm(id), now));
        state.changed_s = state.changed_s.max(at_s);
        let by = By { account: "root".to_owned(), address: String::new() };
        let line = AuditLine { number: state.events.next_number(), ..AuditLine::new(by, at_s, "rescue") };
        state.audit.push(line);
        state
    }

    /// Nothing that anybody holds is newer.
    fn highest_revision(&self) -> Revision {
        let copies = self.told.values().flat_map(|told| &told.copies);
        let terms = copies.map(|copy| copy.tail.term.max(copy.promised).0).max().unwrap_or_default();
        let branches = self.reported_layers().map(|layer| State::branch_revision(layer.snap_seq));
        branches.fold(Revision(terms).max(self.state.revision).max(self.log.end.revision), Revision::max)
    }

    /// Ids grow with the number that they are made of.
    fn highest_id(&self) -> u64 {
        let state = &self.state;
        let sds = state.sds.values().flat_map(|sds| [sds.id.0, sds.incarnation.unwrap_or_default().0]);
        let devices = state.devices.values().flat_map(|device| [device.id.0, device.incarnation.0]);
        let volumes = state.volumes.values().flat_map(|volume| [volume.id.0, volume.vtree.0]);
        let told = self.told.values().map(|told| told.incarnation.unwrap_or_default().0);
        let keys = self.keys.values().flat_map(|(_, keys)| keys).map(|key| key.id.0);
        let rest = state.sdcs.keys().map(|id| id.0).chain(state.mdms.keys().map(|id| id.0));
        let rest = rest.chain(state.targets().keys().map(|id| id.0));
        let trees = self.reported_layers().map(|layer| layer.vtree.0);
        let all = sds.chain(trees).chain(devices).chain(volumes).chain(told).chain(keys).chain(rest);
        all.max_by_key(|id| id.rotate_right(32)).unwrap_or_default()
    }

    /// Groups whose last configurations are lost have no primary until a replica that has every write is appointed.
    fn renew_groups(&self, state: &mut State, changed: BTreeMap<PgId, Vec<DeviceId>>) {
        let damaged = self.told.values().flat_map(|told| &told.copies);
        let damaged = damaged.filter(|copy| copy.content == CopyContent::Damaged).map(|copy| (copy.pg, copy.device));
        for (pg, device) in damaged {
            state.pgs.edit(pg, |record| record.suspects.extend(record.config.names(device).then_some(device)));
        }
        for (pg, isr) in changed {
            let revision = state.revision;
            state.pgs.edit(pg, |record| leave_unled(record, isr, revision));
        }
        // Maps do not say which groups a change of fault sets has left unfinished.
        let doubled = state.pgs.values().filter(|record| state.is_doubled(&record.config.isr));
        for pg in doubled.map(|record| record.config.pg).collect::<Vec<_>>() {
            state.pgs.edit(pg, |record| record.is_doubled = true);
        }
    }

    /// Lost configurations may have named these copies, so they stay until a primary has checked its group (I46).
    ///
    /// Such a group gets a new term. Its old one may be below a term that the copy has promised to a lost primary (I1, I7).
    fn keep_unnamed_copies(&self, state: &mut State) {
        let revision = state.revision;
        let copies = self.told.values().flat_map(|told| &told.copies);
        for copy in copies.filter(|copy| state.devices.contains_key(&copy.device)) {
            if state.pgs.get(&copy.pg).is_some_and(|record| record.config.holders().all(|device| device != copy.device))
            {
                state.pgs.edit(copy.pg, |record| {
                    if record.config.primary.is_some() {
                        leave_unled(record, record.config.isr.clone(), revision);
                    }
                    record.config.keep(copy.device, false);
                    (record.config.epoch, record.config.term) = (Epoch(revision.0), Term(revision.0));
                });
            }
        }
    }

    /// A server may have registered with managers that are lost.
    fn renew_servers(&self, state: &mut State) {
        for (id, told) in &self.told {
            if state.join_status.get(&id.0) != Some(&JoinStatus::Reset) {
                state.join_status.remove(&id.0);
            }
            let Some(sds) = state.sds.get_mut(id) else { continue };
            let is_newer = |process: ProcessIncarnation| {
                sds.incarnation.is_none_or(|known| known.0.rotate_right(32) < process.0.rotate_right(32))
            };
            if let Some(process) = told.incarnation.filter(|process| is_newer(*process)) {
                sds.incarnation = Some(process);
                // It presents its devices once it hears that it is the one.
                let own: Vec<Device> = state.devices.of(*id).cloned().collect();
                own.into_iter().for_each(|device| state.devices.put(Device { opened_by: None, ..device }));
            }
        }
        let is_over = |record: &&PgRecord| {
            let process = |primary| state.sds_of(primary).and_then(|sds| sds.incarnation);
            record.config.primary.is_some_and(|primary| {
                process(primary) != Some(record.config.primary_incarnation) || record.suspects.contains(&primary)
            })
        };
        let over: Vec<PgId> = state.pgs.values().filter(is_over).map(|record| record.config.pg).collect();
        let revision = state.revision;
        for pg in over {
            state.pgs.edit(pg, |record| leave_unled(record, record.config.isr.clone(), revision));
        }
    }

    fn renew_keys(&self, state: &mut State, secret: &[u8; 32]) {
        let own =
            |domain| self.log.end.keys.values().filter(move |key| key.protection_domain == domain).cloned().collect();
        let mut keys: BTreeMap<KeyId, DomainKey> = BTreeMap::new();
        for domain in state.domains.keys() {
            let told = self.keys.get(domain).filter(|(revision, _)| *revision > self.log.committed.revision);
            let mut held: Vec<DomainKey> = told.map_or_else(|| own(*domain), |(_, keys)| keys.clone());
            if held.is_empty() {
                // None of its servers remembers the one that it had.
                let secret = *blake3::keyed_hash(secret, &domain.0.to_le_bytes()).as_bytes();
                held.push(DomainKey { id: KeyId(state.ids.allocate()), protection_domain: *domain, secret });
            }
            keys.extend(held.into_iter().map(|key| (key.id, key)));
        }
        state.trust.replaced.retain(|key, _| keys.contains_key(key));
        state.keys = keys;
    }
}

/// The keys of everything that followers see.
fn map_keys(state: &State) -> Vec<MapKey> {
    let mut keys = vec![MapKey::System];
    keys.extend(state.mdms.keys().map(|id| MapKey::Mdm(*id)));
    keys.extend(state.domains.keys().map(|id| MapKey::ProtectionDomain(*id)));
    keys.extend(state.fault_sets.keys().map(|id| MapKey::FaultSet(*id)));
    keys.extend(state.pools.keys().map(|id| MapKey::StoragePool(*id)));
    keys.extend(state.sds.keys().map(|id| MapKey::Sds(*id)));
    keys.extend(state.devices.keys().map(|id| MapKey::Device(*id)));
    keys.extend(state.sdcs.keys().map(|id| MapKey::Sdc(*id)));
    keys.extend(state.volumes.keys().map(|id| MapKey::Volume(*id)));
    keys.extend(state.mappings.keys().map(|(volume, sdc)| MapKey::Mapping(*volume, *sdc)));
    keys.extend(state.pgs.keys().map(|id| MapKey::Pg(*id)));
    keys.extend(state.keys.keys().map(|id| MapKey::DomainKey(*id)));
    keys.extend(state.nvme.keys());
    keys.extend(state.replication.keys());
    keys
}

/// These members are in sync, and nobody leads until one of them is appointed.
fn leave_unled(record: &mut PgRecord, isr: Vec<DeviceId>, revision: Revision) {
    let before = &record.config;
    let mut learners: Vec<DeviceId> =
        before.isr.iter().chain(&before.learners).copied().filter(|device| !isr.contains(device)).collect();
    learners.sort_unstable();
    let kept = before.extra.kept.iter().copied().filter(|kept| !isr.contains(&kept.device)).collect();
    let mut extra = before.extra.clone();
    extra.kept = kept;
    let config = PgConfig {
        pg: before.pg,
        epoch: Epoch(revision.0),
        term: Term(revision.0),
        primary: None,
        primary_incarnation: ProcessIncarnation::default(),
        isr,
        learners,
        previous_certified_dead: false,
        transfer_target: None,
        rest_given_up: false,
        extra,
    };
    let suspects = std::mem::take(&mut record.suspects);
    *record = PgRecord { suspects, is_doubled: record.is_doubled, ..record_of(config) };
}
