//! The short way of the common read: from the request to one disk read, and from its completion to the answer, without a step of
//! the replica or the store.
//!
//! It has no error handling. If anything is unusual, before or after the disk read, the replica gets the request as if it had just
//! arrived. A property test compares both ways (`tests/server/fast_reads.rs`).

use mdm_api::ids::{DeviceId, PgId};
use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::client::{ClientAnswer, ClientError, ClientOperation};
use sds_api::id_table::IdTable;
use sds_replica::{ClientRef, Event as ReplicaEvent, Role, Settled};
use sds_store::fast_read::FastRead;
use sds_store::io::DiskDone;

use crate::action::Action;
use crate::devices::Stage;
use crate::groups::Group;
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
pub(crate) type FastReads = IdTable<(Read, FastRead)>;

impl Node {
    /// For tests: every read goes through the replica from now on.
    pub fn disable_fast_reads(&mut self) {
        self.has_fast_reads = false;
    }

    /// Hands the disk read out, if the read can go this way.
    pub(crate) fn begin_fast_read(&mut self, device: DeviceId, read: Read, out: &mut Vec<Action>) -> Option<()> {
        let blocks = read.whole_blocks().filter(|_| self.has_fast_reads)?;
        let settled = self.groups.settled(read.pg).filter(|settled| settled.device == device).copied();
        // A replica with lost blocks must see its reads, to learn that an error has passed.
        let needs_replica =
            |group: &Group| group.replica.lost_blocks() > 0 || group.replica.is_changing(read.layer, blocks);
        if !self.is_replica_current(read.pg, device)
            || settled.is_none() && self.groups.get(read.pg, device).is_none_or(needs_replica)
        {
            return None;
        }
        let slot = self.devices.get_mut(&device)?;
        let Stage::Open(open) = &mut slot.stage else { return None };
        let store = open.store.for_fast_reads().filter(|_| open.fast_reads.len() < FAST_READS_MAX)?;
        let (request, planned) = store.plan_fast_read(self.now, read.layer, blocks)?;
        open.fast_reads.insert(request.id.0, (read, planned));
        slot.outbox.push(request);
        self.keep_leases(read.pg, device, settled, out);
        self.stepped.push((read.pg, device));
        Some(())
    }

    /// True if the committed content of the replica's store is the group's at this moment (I13, I25).
    fn is_replica_current(&self, pg: PgId, device: DeviceId) -> bool {
        let Some(context) = &self.context else { return false };
        match self.groups.settled(pg).filter(|settled| settled.device == device) {
            Some(settled) => settled.is_current(self.now, &context.leases),
            None => self.groups.get(pg, device).is_some_and(|group| group.replica.is_current(self.now, context)),
        }
    }

    /// A primary that serves reads goes on asking for leases.
    fn keep_leases(&mut self, pg: PgId, device: DeviceId, settled: Option<Settled>, out: &mut Vec<Action>) {
        let Some(context) = &mut self.context else { return };
        let want = |server| self.peers.want_lease(self.now, server, (pg, device), &mut context.leases, out);
        if let Some(settled) = settled {
            settled.servers().for_each(want);
        } else if let Some(group) = self.groups.get(pg, device).filter(|group| group.replica.role().leads()) {
            group.locations().iter().map(|location| location.server).for_each(want);
            self.groups.summarise(pg, device);
        }
    }

    /// Its disk read has ended.
    pub(crate) fn end_fast_read(
        &mut self,
        device: DeviceId,
        (read, planned): (Read, FastRead),
        done: DiskDone,
        out: &mut Vec<Action>,
    ) {
        // I13, I25: checked with the bytes in hand.
        let answer = done.result.ok().filter(|_| self.is_replica_current(read.pg, device)).and_then(|bytes| {
            let Stage::Open(open) = &mut self.devices.get_mut(&device)?.stage else { return None };
            let checksums = open.store.for_fast_reads()?.check_fast_read(planned, &bytes)?;
            Some(ClientAnswer::Data { checksums, data: vec![bytes] })
        });
        match answer {
            Some(answer) => {
                self.counters.fast_reads += 1;
                self.reply(read.client, Ok(answer), out);
            }
            None => self.work.push_back(read.for_replica(device)),
        }
    }

    /// The group has a new configuration. A replica that does not go on as primary refuses its reads at once, as it does those that
    /// it has itself: the disk may be stalled.
    pub(crate) fn refuse_fast_reads(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        let Some(replica) = self.groups.get(pg, device).map(|group| &group.replica) else { return };
        let Some(Stage::Open(open)) = self.devices.get_mut(&device).map(|slot| &mut slot.stage) else { return };
        if replica.role() == Role::Primary || open.fast_reads.is_empty() {
            return;
        }
        let error = ClientError::WrongPrimary(replica.config().cloned().map(Box::new));
        for (_, (read, _)) in open.fast_reads.extract(|(read, _)| read.pg == pg) {
            self.reply(read.client, Err(error.clone()), out);
        }
    }
}
