//! Read grants between servers: one message for all groups, and what the cluster maps of both have to do with them (I28).
//!
//! A secondary checks rights and chooses layers by its own map. So a grant needs maps that agree on all volumes, and a granter whose
//! map moves on waits until its readers have followed, or their grants have run out. Until then it confirms no fence, merges and
//! drops no layers, and holds back requests to the volumes that changed. A reader that gets such a change asks again at once, so the
//! wait is normally one message long.
//!
//! A striped volume lies in all groups of its pool, and a scan may read each of them only once. So when clients read from two of them, the
//! server asks for the grants of all.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::{Epoch, Nanos, Revision};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId, StoragePoolId, VtreeId};
use mdm_api::map::{MapDelta, MapKey, MapObject};
use mdm_api::mutants::{self, Mutant};
use sds_api::client::{ClientError, ClientOperation, ClientRequest};
use sds_api::peer::{LEASE_GROUPS_MAX, PeerFrame, ReadGrantKind, ReadGrantMessage};
use sds_replica::Role;

use super::Groups;
use crate::action::Action;
use crate::limits::READ_GRANTS_WANTED_MS;
use crate::process::Process;

/// A process that this server has given grants to.
#[derive(Clone, Copy, Default)]
struct Reader {
    until: Nanos,
    /// Its map, as of its last question.
    revision: Revision,
}

/// The recent reads from this server's secondaries in the striped groups of one pool.
#[derive(Clone, Copy)]
struct PoolReads {
    first: PgId,
    last_at: Nanos,
    /// Another group than the first one was read too, so all are wanted.
    is_spread: bool,
}

/// What a server knows as a holder and as a granter.
#[derive(Default)]
pub(crate) struct ReadGrants {
    /// Secondaries here that clients have asked for reads, or are likely to.
    wanted: BTreeSet<(PgId, DeviceId)>,
    pools: BTreeMap<StoragePoolId, PoolReads>,
    /// Many were added to `wanted` since the last round, or one that a client waits for.
    is_round_due: bool,
    /// Servers that were asked, and until when they may wait for news of this server's map.
    granters: BTreeMap<SdsId, Nanos>,
    readers: BTreeMap<(SdsId, ProcessIncarnation), Reader>,
    /// The last revision that changed a volume.
    volumes_changed: Revision,
    /// The last revision that changed a volume or a mapping.
    rights_changed: Revision,
    /// Trees with a volume whose change not all readers know of.
    changed_trees: BTreeSet<VtreeId>,
}

impl ReadGrants {
    /// True while a secondary elsewhere may serve reads by a map whose volumes or mappings are out of date.
    pub(crate) fn has_reader_behind(&self, now: Nanos) -> bool {
        self.readers.values().any(|reader| now < reader.until && self.is_behind(reader.revision))
    }

    /// True if the next round of questions should not wait for its time.
    pub(crate) fn is_round_due(&self) -> bool {
        self.is_round_due
    }

    /// True if requests to that tree must wait for readers.
    pub(crate) fn holds_back(&self, now: Nanos, vtree: VtreeId) -> bool {
        self.changed_trees.contains(&vtree) && self.has_reader_behind(now)
    }

    fn is_behind(&self, revision: Revision) -> bool {
        revision < self.rights_changed && !mutants::is_on(Mutant::ReadUnderOldMap)
    }

    /// The map has taken a delta. To be called before anything acts on it. True if a round of questions is due.
    pub(crate) fn note_rights(&mut self, process: &Process, replicas: &mut Groups, delta: &MapDelta) -> bool {
        let keys = || delta.changed.iter().map(MapObject::key).chain(delta.removed.iter().copied());
        let has_volumes = delta.from == Revision(0) || keys().any(|key| matches!(key, MapKey::Volume(_)));
        if !has_volumes && !keys().any(|key| matches!(key, MapKey::Mapping(..))) {
            return false;
        }
        self.rights_changed = process.map().revision();
        if has_volumes {
            self.volumes_changed = process.map().revision();
            for (pg, device) in &self.wanted {
                if let Some(group) = replicas.get_mut(*pg, *device) {
                    group.replica.forget_read_grants();
                }
            }
        }
        if self.has_reader_behind(process.now()) {
            let tree =
                |object: &MapObject| if let MapObject::Volume(volume) = object { Some(volume.vtree) } else { None };
            self.changed_trees.extend(delta.changed.iter().filter_map(tree));
        }
        true
    }

    /// One round of questions, for the secondaries that clients still read from.
    pub(crate) fn ask(
        &mut self,
        process: &Process,
        replicas: &mut Groups,
        is_up: impl Fn(SdsId) -> bool,
        out: &mut Vec<Action>,
    ) {
        let now = process.now();
        self.readers.retain(|_, reader| now < reader.until);
        self.granters.retain(|_, until| now < *until);
        self.pools.retain(|_, reads| now.ms_since(reads.last_at) < READ_GRANTS_WANTED_MS);
        self.is_round_due = false;
        if !self.has_reader_behind(now) {
            self.changed_trees.clear();
        }
        let mut questions: BTreeMap<SdsId, Vec<(PgId, Epoch)>> =
            self.granters.keys().map(|granter| (*granter, Vec::new())).collect();
        self.wanted.retain(|(pg, device)| {
            let Some(group) = replicas.get_mut(*pg, *device) else { return false };
            let is_likely = !pg.is_local() && self.pools.get(&pg.pool).is_some_and(|reads| reads.is_spread);
            if !is_likely && now.ms_since(group.read_at) >= READ_GRANTS_WANTED_MS {
                group.replica.forget_read_grants();
                return false;
            }
            if let Some((epoch, granters)) = group.replica.read_granters() {
                granters.for_each(|granter| questions.entry(granter).or_default().push((*pg, epoch)));
            }
            true
        });
        for (sds, asked) in questions.into_iter().filter(|(sds, _)| is_up(*sds)) {
            self.ask_server(process, sds, &asked, out);
        }
    }

    /// A question without groups only says how new this server's map is.
    fn ask_server(&mut self, process: &Process, sds: SdsId, groups: &[(PgId, Epoch)], out: &mut Vec<Action>) {
        let Some(holder) = process.incarnation() else { return };
        if !groups.is_empty() {
            self.granters.insert(sds, process.now().plus_ms(process.timing().lease_ms));
        }
        let (sent_at, revision) = (process.now(), process.map().revision());
        for groups in groups.chunks(LEASE_GROUPS_MAX).chain(groups.is_empty().then_some(groups)) {
            let ask = ReadGrantMessage { kind: ReadGrantKind::Ask, holder, sent_at, revision, groups: groups.to_vec() };
            out.push(Action::SendPeer { sds, frame: PeerFrame::ReadGrant(ask) });
        }
    }

    /// Answers a question. False if its sender is behind.
    pub(crate) fn give(
        &mut self,
        process: &Process,
        replicas: &mut Groups,
        sds: SdsId,
        ask: ReadGrantMessage,
        out: &mut Vec<Action>,
    ) -> bool {
        let ReadGrantMessage { holder, sent_at, revision, mut groups, .. } = ask;
        if self.is_behind(revision) {
            return false;
        }
        let span_ms = process.timing().read_grant_ms();
        let (now, until) = (process.now(), process.now().plus_ms(span_ms));
        groups.retain(|(pg, epoch)| {
            replicas.only_of(*pg).is_some_and(|(_, group)| group.replica.give_read_grant(now, *epoch, sds, until))
        });
        let reader = self.readers.entry((sds, holder)).or_default();
        reader.revision = revision;
        if !groups.is_empty() {
            reader.until = until;
            let kind = ReadGrantKind::Grant { span_ms };
            let grant = ReadGrantMessage { kind, holder, sent_at, revision: process.map().revision(), groups };
            out.push(Action::SendPeer { sds, frame: PeerFrame::ReadGrant(grant) });
        }
        true
    }

    pub(crate) fn take(
        &mut self,
        process: &Process,
        replicas: &mut Groups,
        sds: SdsId,
        span_ms: u64,
        grant: &ReadGrantMessage,
    ) {
        // A granter that is behind may still serve the old content of a volume that was restored.
        if grant.revision < self.volumes_changed && !mutants::is_on(Mutant::ReadUnderOldMap) {
            return;
        }
        let timing = process.timing();
        let until = grant.sent_at.plus_ms(timing.usable_ms(span_ms.min(timing.read_grant_ms())));
        for (pg, epoch) in &grant.groups {
            if let Some((device, group)) = replicas.only_of(*pg)
                && self.wanted.contains(&(*pg, device))
            {
                group.replica.take_read_grant(process.now(), *epoch, sds, until);
            }
        }
    }

    /// The secondary here that may serve a read. A client that knows the present configuration has chosen it on purpose. In a named
    /// zone, it is told to wait for the grants.
    pub(crate) fn secondary(
        &mut self,
        process: &Process,
        replicas: &mut Groups,
        request: &ClientRequest,
    ) -> Option<Result<DeviceId, ClientError>> {
        let (device, group) = replicas.only_of(request.pg)?;
        let is_read = matches!(request.operation, ClientOperation::Read { .. });
        let is_chosen = group.replica.config().is_some_and(|config| config.epoch == request.epoch);
        if !is_read || !is_chosen || group.replica.role() != Role::Secondary {
            return None;
        }
        if process.map().device(device).is_some_and(|record| record.slow.is_set()) {
            return None;
        }
        group.read_at = process.now();
        let may_serve = group.replica.holds_read_grants(process.now());
        let is_awaited = !may_serve && process.map().sds(process.sds()).is_some_and(|own| own.zone.is_some());
        if !may_serve && self.wanted.insert((request.pg, device)) {
            self.is_round_due |= is_awaited;
        }
        if !request.pg.is_local() {
            self.note_striped_read(process.now(), replicas, request.pg);
        }
        if is_awaited { Some(Err(ClientError::Retry)) } else { may_serve.then_some(Ok(device)) }
    }

    fn note_striped_read(&mut self, now: Nanos, replicas: &Groups, pg: PgId) {
        let reads = self.pools.entry(pg.pool).or_insert(PoolReads { first: pg, last_at: now, is_spread: false });
        reads.last_at = now;
        if !reads.is_spread && reads.first != pg {
            (reads.is_spread, self.is_round_due) = (true, true);
            let striped = PgId::striped(pg.pool);
            let of_pool = replicas.iter_from((striped.start, DeviceId(0))).take_while(|(own, ..)| *own < striped.end);
            let secondaries = of_pool.filter(|(.., group)| group.replica.role() == Role::Secondary);
            self.wanted.extend(secondaries.map(|(own, device, _)| (own, device)));
        }
    }
}
