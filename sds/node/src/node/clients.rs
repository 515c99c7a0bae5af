//! A client's request, from the wire to the replica that serves it, and its answer on the way back.
//!
//! The common read takes a short way: from the request to one disk read, and from its completion to the answer, without a step of
//! the replica or the store. That has no error handling. If anything is unusual, before or after the disk read, the replica gets the
//! request as if it had just arrived. A property test compares both ways (`tests/server/fast_reads.rs`).

use mdm_api::ids::{DeviceId, PgId};
use mdm_api::model::Transport;
use sds_api::block::{BLOCK_BYTES, BlockRange};
use sds_api::client::{ClientAnswer, ClientError, ClientOperation, ClientReply, ClientRequest};
use sds_api::entry::WriteIdentity;
use sds_api::open::{OpenRefusal, admit};
use sds_api::seal::SealKeys;
use sds_replica::{ClientRef, Event as ReplicaEvent, Role};
use sds_store::fast_read::FastRead;
use sds_store::io::DiskDone;

use super::Node;
use crate::action::Action;
use crate::clients::InFlight;
use crate::clients::transport::ClientBind;
use crate::counters::OperationKind;
use crate::devices::device::Read;
use crate::state::{Admitted, State};
use crate::work::Work;

impl Node {
    /// What the map wants of connections to this server; `None` while the map does not know it.
    pub fn transport(&self) -> Option<Transport> {
        self.map().transport(self.state.process.sds())
    }

    /// Whether a connection with this protection may carry data; if not, why, for people.
    pub fn admits(&self, offered: Transport) -> Result<(), String> {
        admit(self.transport().ok_or("this server is missing from its cluster map")?, offered)
    }

    /// The keys of a client's connection, and this server's proof. A ticket that has run out is good enough: it opens nothing
    /// here, it only says who the client is.
    pub fn bind(&self, bind: &ClientBind<'_>) -> Result<(SealKeys, [u8; 32]), (OpenRefusal, String)> {
        bind.check(&self.state.process)
    }

    /// For observers: the identity under which a client's change is sequenced (I16). None for what changes nothing, and for
    /// a handle that is not open.
    pub fn identity_of(&self, connection: u64, request: &ClientRequest) -> Option<WriteIdentity> {
        self.state.clients.identity_of(connection, request)
    }

    pub(super) fn client_gone(&mut self, connection: u64) {
        for (pg, device) in self.state.clients.gone(connection) {
            self.work.for_replica(pg, device, ReplicaEvent::ClientGone { connection });
        }
    }

    pub(super) fn client_request(&mut self, connection: u64, mut request: ClientRequest, out: &mut Vec<Action>) {
        let (tag, pg) = (request.tag, request.pg);
        let Admitted { volume, device, is_at_secondary, layer, since, identity } =
            match self.state.admit(connection, &request) {
                Ok(admitted) => admitted,
                Err(error) => {
                    self.counters.refused(&error);
                    out.push(Action::Reply { connection, reply: ClientReply { tag, result: Err(error) } });
                    return;
                }
            };
        self.throttles.served(self.now());
        let (kind, (_, bytes)) = (OperationKind::of(&request.operation), request.operation.range());
        if !self.state.clients.began(
            connection,
            tag,
            InFlight { volume, pg, device, kind, bytes, since: self.now(), is_at_secondary },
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
        self.work.for_replica(pg, device, event);
    }

    /// A replica has answered.
    pub(super) fn reply(
        &mut self,
        client: ClientRef,
        result: Result<ClientAnswer, ClientError>,
        out: &mut Vec<Action>,
    ) {
        let Some(request) = self.state.clients.ended(client.connection, client.tag) else { return };
        // Such a list takes several steps, and holds only for the layers that the volumes had at its start.
        let is_stale = matches!(result, Ok(ClientAnswer::Changed { .. }))
            && self.tidying.has_tree_changed(&self.state, request.volume, request.since);
        let result = if is_stale { Err(ClientError::Retry) } else { result };
        match &result {
            Ok(_) => {
                let took_ns = self.now().0.saturating_sub(request.since.0);
                self.counters.served(request.kind, request.bytes, took_ns);
                if request.kind == OperationKind::Zero {
                    self.tidying.note_trim(&self.state, request.volume);
                }
                self.counters.secondary_reads += u64::from(request.is_at_secondary);
                if matches!(request.kind, OperationKind::Read | OperationKind::Write)
                    && let Some(append_ns) = self.state.devices.count_latency(request.device, took_ns)
                {
                    match request.kind {
                        OperationKind::Read => self.latencies.count_read(request.volume, took_ns),
                        _ => self.latencies.count_write(request.volume, took_ns, append_ns),
                    }
                }
            }
            Err(error) => {
                self.counters.refused(error);
                if *error == ClientError::NoSpace {
                    self.tidying.note_lack_of_space(&self.state);
                }
            }
        }
        out.push(Action::Reply { connection: client.connection, reply: ClientReply { tag: client.tag, result } });
    }

    /// A replica is gone: tells the clients that waited for it to retry.
    pub(super) fn abandon_requests(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        for (connection, tag) in self.state.clients.held_by(pg, device) {
            self.reply(ClientRef { connection, tag }, Err(ClientError::Retry), out);
        }
    }

    /// Hands the disk read out, if the read can go the short way.
    fn begin_fast_read(&mut self, device: DeviceId, read: Read, out: &mut Vec<Action>) -> Option<()> {
        let (now, key) = (self.now(), (read.pg, device));
        let State { devices, groups, peers, .. } = &mut self.state;
        let blocks = whole_blocks(&read).filter(|blocks| groups.allows_fast_read(now, key, read.layer, *blocks))?;
        devices.begin_fast_read(now, device, read, blocks)?;
        groups.note_fast_read(read.pg, device, |server, leases| peers.want_lease(now, server, key, leases, out));
        Some(())
    }

    /// Its disk read has ended.
    pub(super) fn end_fast_read(
        &mut self,
        device: DeviceId,
        (read, planned): (Read, FastRead),
        done: DiskDone,
        out: &mut Vec<Action>,
    ) {
        // I13, I25: checked with the bytes in hand.
        let answer =
            done.result.ok().filter(|_| self.state.groups.is_current(self.now(), read.pg, device)).and_then(|bytes| {
                let checksums = self.state.devices.check_fast_read(device, planned, &bytes)?;
                Some(ClientAnswer::Data { checksums, data: vec![bytes] })
            });
        match answer {
            Some(answer) => {
                self.counters.fast_reads += 1;
                self.reply(read.client, Ok(answer), out);
            }
            None => self.work.push(for_replica(read, device)),
        }
    }

    /// The group has a new configuration. A replica that does not go on as primary refuses its reads at once, as it does those that
    /// it has itself: the disk may be stalled.
    pub(super) fn refuse_fast_reads(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        let Some(replica) = self.state.groups.replica(pg, device).filter(|replica| replica.role() != Role::Primary)
        else {
            return;
        };
        let error = ClientError::WrongPrimary(replica.config().cloned().map(Box::new));
        for read in self.state.devices.cancel_fast_reads(pg, device) {
            self.reply(read.client, Err(error.clone()), out);
        }
    }
}

fn whole_blocks(read: &Read) -> Option<BlockRange> {
    let is_aligned = ((read.offset | read.length) as usize).is_multiple_of(BLOCK_BYTES);
    BlockRange::touching(read.offset, read.length).filter(|_| is_aligned)
}

/// The general way.
fn for_replica(read: Read, device: DeviceId) -> Work {
    let Read { client, pg, layer, offset, length } = read;
    let operation = ClientOperation::Read { offset, length };
    Work::Replica { pg, device, event: ReplicaEvent::Client { client, operation, identity: None, layer, since: None } }
}
