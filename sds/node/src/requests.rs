//! A client's request, from the wire to the replica that serves it: every right that it needs is checked here, against the map
//! of this moment. The bytes of a write are verified by the replica, once.

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::{DeviceId, PgId, VolumeId};
use mdm_api::model::Volume;
use mdm_api::placement::{CHUNK_BYTES, pg_index};
use sds_api::block::LayerKey;
use sds_api::client::{CHANGED_CHUNKS_MAX, ClientError, ClientOperation, ClientReply, ClientRequest};
use sds_api::entry::WriteIdentity;
use sds_replica::{ClientRef, Event as ReplicaEvent, Role};
use sds_store::store::Store;

use crate::action::Action;
use crate::clients::{Handle, InFlight};
use crate::devices::Device;
use crate::fast_reads::Read;
use crate::limits::REQUESTS_PER_CLIENT_MAX;
use crate::node::{Node, Work};
use crate::report::OperationKind;
use crate::rights::Rights;

impl Handle {
    /// The same over every connection that the session ever has (I16).
    fn identity(&self, operation: &ClientOperation) -> Option<WriteIdentity> {
        match operation {
            ClientOperation::Write { identity, .. }
            | ClientOperation::Zero { identity, .. }
            | ClientOperation::CompareWrite { identity, .. } => Some(WriteIdentity {
                volume: self.volume,
                sdc: self.sdc,
                session: self.generation,
                request: identity.request,
                oldest_unacked: identity.oldest_unacked,
            }),
            ClientOperation::Read { .. } | ClientOperation::Status { .. } | ClientOperation::Changed { .. } => None,
        }
    }
}

/// A request that may be carried out.
struct Admitted {
    volume: VolumeId,
    device: DeviceId,
    is_at_secondary: bool,
    layer: LayerKey,
    since: Option<SnapSeq>,
    identity: Option<WriteIdentity>,
}

impl Node {
    pub(crate) fn client_request(&mut self, connection: u64, mut request: ClientRequest, out: &mut Vec<Action>) {
        let (tag, pg) = (request.tag, request.pg);
        let Admitted { volume, device, is_at_secondary, layer, since, identity } =
            match self.admit(connection, &request) {
                Ok(admitted) => admitted,
                Err(error) => {
                    self.counters.refused(&error);
                    out.push(Action::Reply { connection, reply: ClientReply { tag, result: Err(error) } });
                    return;
                }
            };
        self.throttles.served(self.now);
        let (kind, (_, bytes)) = (OperationKind::of(&request.operation), request.operation.range());
        if !self.clients.began(
            connection,
            tag,
            InFlight { volume, pg, device, kind, bytes, since: self.now, is_at_secondary },
        ) {
            let text = format!("two requests with the tag {tag} at once");
            out.push(Action::CloseClient { connection, text });
            return;
        }
        let client = ClientRef { connection, tag };
        if let ClientOperation::Read { offset, length } = request.operation
            && self.begin_fast_read(device, Read { client, pg, layer, offset, length }, out).is_some()
        {
            return;
        }
        if let Some(identity) = &identity
            && self.short_step(pg, device, out, |replica, now, context, actions| {
                replica.step_write(now, client, &mut request.operation, identity, layer, context, actions)
            })
        {
            return;
        }
        let event = ReplicaEvent::Client { client, operation: request.operation, identity, layer, since };
        self.work.push_back(Work::Replica { pg, device, event });
    }

    fn admit(&mut self, connection: u64, request: &ClientRequest) -> Result<Admitted, ClientError> {
        let client = self.clients.get_mut(connection).ok_or(ClientError::UnknownHandle)?;
        let handle = client.handles.get_mut(&request.handle).ok_or(ClientError::UnknownHandle)?;
        if client.in_flight.len() >= REQUESTS_PER_CLIENT_MAX {
            return Err(ClientError::Retry);
        }
        let (rights, identity) = (handle.rights(&self.map)?, handle.identity(&request.operation));
        let volume = handle.volume;
        self.check_place(&rights, request)?;
        let (layer, since) =
            (LayerKey { chunk: request.chunk, snap_seq: rights.snap_seq }, self.compared_with(request)?);
        let (device, is_at_secondary) = match self.leader(request) {
            Ok(device) => (device, false),
            Err(error) => (self.secondary(request).ok_or(error)?, true),
        };
        // Such an entry would hold up its group, and with it the drops that free records.
        let lacks_record = |store: &Store| !store.accepts_zeros(layer);
        if matches!(request.operation, ClientOperation::Zero { .. })
            && self.devices.get(&device).and_then(Device::store).is_some_and(lacks_record)
        {
            return Err(ClientError::Retry);
        }
        Ok(Admitted { volume, device, is_at_secondary, layer, since, identity })
    }

    /// For observers: the identity under which a client's change is ordered (I16). None for what changes nothing, and for
    /// a handle that is not open.
    pub fn identity_of(&self, connection: u64, request: &ClientRequest) -> Option<WriteIdentity> {
        self.clients.get(connection)?.handles.get(&request.handle)?.identity(&request.operation)
    }

    /// The bytes lie within the volume, the group is the one that keeps them, and the client may act on them now.
    fn check_place(&self, rights: &Rights, request: &ClientRequest) -> Result<(), ClientError> {
        let is_change = is_change(&request.operation);
        if is_change && rights.is_read_only {
            return Err(ClientError::ReadOnly);
        }
        let (offset, length) = request.operation.range();
        let end = u64::from(offset) + u64::from(length);
        let start = request.chunk.index.checked_mul(CHUNK_BYTES).ok_or(ClientError::OutOfRange)?;
        let is_within = end <= CHUNK_BYTES && start.checked_add(end).is_some_and(|end| end <= rights.size_bytes);
        let group = PgId { pool: rights.pool, index: pg_index(rights.vtree, request.chunk.index, rights.pg_count) };
        if !is_within || request.chunk.vtree != rights.vtree || request.pg != group {
            return Err(ClientError::OutOfRange);
        }
        // Each round of `pg_count` chunks has one in this group.
        let groups = u64::from(rights.pg_count);
        if let ClientOperation::Changed { end, .. } = request.operation
            && end > (request.chunk.index / groups + CHANGED_CHUNKS_MAX) * groups
        {
            return Err(ClientError::OutOfRange);
        }
        if request.snap_seq > rights.snap_seq {
            return Err(ClientError::Retry); // the map is behind the client's
        }
        if request.snap_seq < rights.snap_seq && is_change {
            return Err(ClientError::StaleSnap(rights.snap_seq)); // I18
        }
        if is_change && self.is_held(rights.cut) || self.read_grants.holds_back(self.now, rights.vtree) {
            return Err(ClientError::Retry);
        }
        Ok(())
    }

    /// The layer that a volume is compared with: of another one that shares layers with it, for as long as that is there.
    fn compared_with(&self, request: &ClientRequest) -> Result<Option<SnapSeq>, ClientError> {
        let (ClientOperation::Status { since: Some(since), .. } | ClientOperation::Changed { since: Some(since), .. }) =
            request.operation
        else {
            return Ok(None);
        };
        let is_relative = |other: &&Volume| !other.removing && other.vtree == request.chunk.vtree;
        let other = self.map.volume(since).filter(is_relative).ok_or(ClientError::OutOfRange)?;
        Ok(Some(other.snap_seq))
    }

    /// The device of this server that leads the group.
    fn leader(&self, request: &ClientRequest) -> Result<DeviceId, ClientError> {
        // A replica that serves has the map's configuration, and it is needed next anyway.
        if let Some(settled) = self.groups.settled(request.pg).filter(|_| self.has_fast_reads)
            && request.epoch <= settled.epoch
        {
            return Ok(settled.device);
        }
        if let Some((device, group)) = self.groups.first_of(request.pg)
            && group.replica.role() == Role::Primary
            && group.replica.config().is_some_and(|config| request.epoch <= config.epoch)
        {
            return Ok(device);
        }
        let config = self.map.pg(request.pg).ok_or(ClientError::Retry)?;
        if request.epoch > config.epoch {
            return Err(ClientError::Retry); // F12: the map is behind the client's
        }
        let wrong = || {
            let newer = (config.epoch > request.epoch).then(|| Box::new(config.clone()));
            ClientError::WrongPrimary(newer)
        };
        let primary = config.primary.ok_or_else(wrong)?;
        let record = self.map.device(primary).ok_or(ClientError::Retry)?;
        if record.sds != self.settings.sds {
            return Err(wrong());
        }
        if Some(config.primary_incarnation) != self.incarnation() || self.groups.get(request.pg, primary).is_none() {
            return Err(ClientError::Retry);
        }
        Ok(primary)
    }

    /// The secondary here that may serve a read. A client that knows the present configuration has chosen it on purpose.
    fn secondary(&mut self, request: &ClientRequest) -> Option<DeviceId> {
        let (device, group) = self.groups.only_of(request.pg)?;
        let is_read = matches!(request.operation, ClientOperation::Read { .. });
        let is_chosen = group.replica.config().is_some_and(|config| config.epoch == request.epoch);
        if !is_read || !is_chosen || group.replica.role() != Role::Secondary {
            return None;
        }
        if self.map.device(device).is_some_and(|record| record.slow.is_set()) {
            return None;
        }
        group.read_at = self.now;
        if group.replica.holds_read_grants(self.now) {
            return Some(device);
        }
        self.read_grants.want(request.pg, device);
        None
    }
}

fn is_change(operation: &ClientOperation) -> bool {
    matches!(
        operation,
        ClientOperation::Write { .. } | ClientOperation::Zero { .. } | ClientOperation::CompareWrite { .. }
    )
}
