//! The short way of the common read: from the request to one disk read, and from its completion to the answer, without a step of
//! the replica or the store.
//!
//! It has no error handling. If anything is unusual, before or after the disk read, the replica gets the request as if it had just
//! arrived. A property test compares both ways (`tests/server/fast_reads.rs`).

use std::collections::BTreeMap;

use mdm_api::ids::{DeviceId, PgId};
use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::client::{ClientAnswer, ClientError, ClientOperation};
use sds_replica::{ClientRef, Event as ReplicaEvent, Role};
use sds_store::fast_read::FastRead;
use sds_store::io::{DiskDone, OpId};

use crate::action::Action;
use crate::devices::{Open, Stage};
use crate::limits::FAST_READS_MAX;
use crate::node::{Node, Work};

/// A read that was admitted.
#[derive(Clone, Copy)]
pub(crate) struct Read {
    pub(crate) client: ClientRef,
    pub(crate) pg: PgId,
    pub(crate) layer: LayerKey,
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

impl Read {
    fn whole_blocks(&self) -> Option<BlockRange> {
        let is_aligned = ((self.offset | self.length) as usize).is_multiple_of(BLOCK_BYTES);
        BlockRange::touching(self.offset, self.length).filter(|_| is_aligned)
    }

    /// The general way.
    fn for_replica(self, device: DeviceId) -> Work {
        let Self { client, pg, layer, offset, length } = self;
        let operation = ClientOperation::Read { offset, length };
        Work::Replica {
            pg,
            device,
            event: ReplicaEvent::Client { client, operation, identity: None, layer, since: None },
        }
    }
}

/// The reads that a device has in hand.
#[derive(Default)]
pub(crate) struct FastReads(BTreeMap<OpId, (Read, FastRead)>);

impl Node {
    /// For tests: every read goes through the replica from now on.
    pub fn disable_fast_reads(&mut self) {
        self.has_fast_reads = false;
    }

    /// Hands the disk read out, if the read can go this way.
    pub(crate) fn begin_fast_read(&mut self, device: DeviceId, read: Read, out: &mut Vec<Action>) -> Option<()> {
        let blocks = read.whole_blocks().filter(|_| self.has_fast_reads)?;
        let (now, group, context) = (self.now, self.groups.get(read.pg, device)?, self.context.as_mut()?);
        if !group.replica.is_current(now, context) || group.replica.is_changing(read.layer, blocks) {
            return None;
        }
        let slot = self.devices.get_mut(&device)?;
        let Stage::Open(open) = &mut slot.stage else { return None };
        let store = open.store.for_fast_reads().filter(|_| open.fast_reads.0.len() < FAST_READS_MAX)?;
        let (request, planned) = store.plan_fast_read(now, read.layer, blocks)?;
        open.fast_reads.0.insert(request.id, (read, planned));
        slot.outbox.push(request);
        self.touched.insert(device);
        if group.replica.role().leads() {
            for location in group.locations() {
                self.peers.want_lease(now, location.server, (read.pg, device), &mut context.leases, out);
            }
        }
        self.stepped.push((read.pg, device));
        Some(())
    }

    /// Takes the completion if it is that of a fast read; gives it back otherwise.
    pub(crate) fn end_fast_read(
        &mut self,
        device: DeviceId,
        done: DiskDone,
        out: &mut Vec<Action>,
    ) -> Option<DiskDone> {
        let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) else {
            return Some(done);
        };
        let Open { store, fast_reads, .. } = &mut **open;
        let Some((read, planned)) = fast_reads.0.remove(&done.id) else { return Some(done) };
        // I13, I25: checked with the bytes in hand.
        let replica = self.groups.get(read.pg, device).map(|group| &group.replica).zip(self.context.as_ref());
        let is_current = replica.is_some_and(|(replica, context)| replica.is_current(self.now, context));
        let answer = done.result.ok().filter(|_| is_current).and_then(|bytes| {
            let checksums = store.for_fast_reads()?.check_fast_read(planned, &bytes)?;
            Some(ClientAnswer::Data { checksums, data: vec![bytes] })
        });
        match answer {
            Some(answer) => {
                self.counters.fast_reads += 1;
                self.reply(read.client, Ok(answer), out);
            }
            None => self.work.push_back(read.for_replica(device)),
        }
        None
    }

    /// The group has a new configuration. A replica that does not go on as primary refuses its reads at once, as it does those that
    /// it has itself: the disk may be stalled.
    pub(crate) fn refuse_fast_reads(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        let Some(replica) = self.groups.get(pg, device).map(|group| &group.replica) else { return };
        let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) else { return };
        if replica.role() == Role::Primary || open.fast_reads.0.is_empty() {
            return;
        }
        let error = ClientError::WrongPrimary(replica.config().cloned().map(Box::new));
        let of_group = open.fast_reads.0.extract_if(.., |_, (read, _)| read.pg == pg);
        for client in of_group.map(|(_, (read, _))| read.client).collect::<Vec<_>>() {
            self.reply(client, Err(error.clone()), out);
        }
    }
}
