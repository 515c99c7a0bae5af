//! Copies for a learner, one batch after the other. For each layer: hold the chunk, drain it, capture, send, let go;
//! from then on the layer is live.

use mdm_api::epoch::Seq;
use mdm_api::ids::DeviceId;
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::{Answer, StoreError, StoreResult};
use sds_api::block::{BlockRange, CHUNK_BLOCKS, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::entry::EntryBody;
use sds_api::peer::{LAYERS_PER_MESSAGE_MAX, PeerBody};
use sds_api::store::{LayerContent, Request};
use sds_api::stripe::CodedLayer;

use super::patch::cut;
use super::{Current, Phase, Resync, StripeCheck};
use crate::bad_blocks::Requester;
use crate::budget::charge;
use crate::fetch::{Extent, Fetch};
use crate::leader::{Member, Stage};
use crate::limits::{COPY_BATCH_LAYERS, COPY_REPAIRS_AT_ONCE, COPY_WINDOW};
use crate::overlap::Mode;
use crate::replica::{Cx, Purpose, Replica};

/// A layer on its way to a learner.
enum Captured {
    Plain(LayerContent),
    Coded(Box<CodedLayer>),
}

impl Captured {
    fn plain(&self) -> &LayerContent {
        match self {
            Self::Plain(copy) => copy,
            Self::Coded(copy) => &copy.plain,
        }
    }
}

impl Replica {
    /// Goes on with every learner as far as window and budget allow.
    pub(crate) fn feed_resync(&mut self, cx: &mut Cx<'_>) {
        let members = self.lead().members.iter();
        let learners: Vec<(DeviceId, u64)> = members
            .filter(|(_, member)| member.stage == Stage::Streaming)
            .filter_map(|(device, member)| Some((*device, member.resync.as_ref()?.stream)))
            .collect();
        for (learner, stream) in learners {
            self.return_slots(cx, learner, stream);
            self.send_removals(cx, learner, stream);
            self.advance_join(cx, learner, stream);
            self.start_batch(cx, learner, stream);
            self.complete(cx, learner, stream);
        }
    }

    /// Gives back the slots of operations that are done, and those of a learner that stands still: its device may be full, and copies
    /// to empty ones must not wait for it.
    fn return_slots(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64) {
        let now = self.now;
        let Some(member) = self.lead().members.get_mut(&learner) else { return };
        let returned = if member.stands_still(now) { member.operations_sent } else { member.operations_done };
        let (sent, pool) = (member.sent, self.me.pg.pool);
        let Some(resync) = self.resync(learner, stream) else { return };
        while let Some((_, slot)) = resync.slots.pop_front_if(|(operation, _)| *operation <= returned) {
            cx.budget(pool).give_back(slot);
        }
        resync.copied.retain(|_, covered| *covered > sent);
    }

    /// True if the learner may get one more batch of so many operations.
    fn has_window(&mut self, learner: DeviceId, batch: u64) -> bool {
        let member = self.lead().members.get(&learner);
        member.is_some_and(|member| member.operations_sent - member.operations_done + batch <= COPY_WINDOW * batch)
    }

    /// Numbers the next operation of the stream; returns (number in the stream, number of the operation).
    fn next_operation(&mut self, learner: DeviceId) -> Option<(u64, u64)> {
        let member = self.lead().members.get_mut(&learner)?;
        member.operations_sent += 1;
        if member.operations_sent == member.operations_done + 1 {
            member.progress_at = member.progress_at.max(member.enrolled_at);
        }
        Some((member.next_number(), member.operations_sent))
    }

    /// Removals come before all copies, so that none takes a copy away.
    fn send_removals(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64) {
        while self.has_window(learner, 1) {
            let term = self.lead().term;
            let Some(resync) = self.resync(learner, stream) else { return };
            if resync.removing.is_empty() {
                return;
            }
            let layers: Vec<LayerKey> = resync.removing.iter().take(LAYERS_PER_MESSAGE_MAX).copied().collect();
            for layer in &layers {
                resync.removing.remove(layer);
            }
            let Some((number, _)) = self.next_operation(learner) else { return };
            self.send(cx, learner, term, PeerBody::RemoveLayers { stream, number, layers });
        }
    }

    /// Stuck layers get their turn when no other layer is left.
    fn retry_stuck_layers(&mut self, cx: &Cx<'_>, learner: DeviceId, stream: u64) {
        let now = self.now;
        let is_due = |resync: &Resync| resync.pending.is_empty() && resync.join.is_none() && resync.stuck.is_due(now);
        if !self.resync(learner, stream).is_some_and(|resync| is_due(resync)) {
            return;
        }
        let sources = self.in_sync_peers().into_iter().chain(self.stale_copies(cx)).collect();
        if let Some(resync) = self.resync(learner, stream) {
            resync.pending = resync.stuck.take(sources);
        }
    }

    fn start_batch(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64) {
        let now = self.now;
        let stands_still = self.lead().members.get(&learner).is_some_and(|member| member.stands_still(now));
        if stands_still || !self.has_window(learner, COPY_BATCH_LAYERS) {
            return;
        }
        self.retry_stuck_layers(cx, learner, stream);
        let urgency = self.urgency;
        let budget = cx.budget(self.me.pg.pool);
        let Some(resync) = self.resync(learner, stream) else { return };
        let is_busy = !resync.batch.is_empty() || resync.slots.len() as u64 >= COPY_WINDOW;
        if resync.phase != Phase::Copying || is_busy || !resync.removing.is_empty() {
            return;
        }
        resync.batch_slot = if resync.pending.is_empty() { None } else { budget.take(urgency, now) };
        if resync.batch_slot.is_none() {
            return;
        }
        let fitting = resync.pending.iter().scan(CHUNK_BLOCKS, |room, (layer, wanted)| {
            *room = room.checked_sub(wanted.blocks)?;
            Some(*layer)
        });
        for layer in Vec::from_iter(fitting.take(COPY_BATCH_LAYERS as usize)) {
            let lock = self.number();
            let Some(resync) = self.resync(learner, stream) else { return };
            resync.batch.push(Current {
                layer,
                lock,
                capturing: false,
                repairs: 0,
                salvaging: false,
                stripe: StripeCheck::Due,
                is_dropped: false,
            });
            if mutants::is_on(Mutant::CopyWithoutDrain)
                || self.lead().overlaps.claim(layer.chunk, lock, BlockRange::WHOLE, Mode::Exclusive)
            {
                self.chunk_locked(cx, lock);
            }
        }
    }

    /// The chunk is held and every write to it committed.
    pub(crate) fn chunk_locked(&mut self, cx: &mut Cx<'_>, lock: u64) {
        let Some(leader) = &mut self.leader else { return };
        let members = leader.members.iter_mut();
        let mut resyncs = members.filter_map(|(device, member)| Some((*device, member.resync.as_mut()?)));
        let found = resyncs.find_map(|(device, resync)| {
            let stream = resync.stream;
            let current = resync.batch.iter_mut().find(|current| current.lock == lock && !current.capturing)?;
            current.capturing = true;
            let mut uncommitted = self.log.range(self.log.committed(), self.log.last().seq);
            current.is_dropped = uncommitted
                .any(|entry| matches!(entry.body, EntryBody::Drop { layers } if layers.contains(current.layer)));
            Some((device, stream, current.layer))
        });
        drop(resyncs);
        if let Some((learner, stream, layer)) = found {
            self.store(cx, Purpose::Capture { learner, stream, layer }, Request::Capture { layer });
        }
    }

    pub(crate) fn captured(
        &mut self,
        cx: &mut Cx<'_>,
        learner: DeviceId,
        stream: u64,
        layer: LayerKey,
        result: StoreResult,
    ) {
        let Some(current) = self.resync(learner, stream).and_then(|resync| resync.current(layer).copied()) else {
            return;
        };
        match result {
            Ok(_) | Err(StoreError::NotFound) if current.is_dropped => {
                self.send_copy(cx, learner, stream, current, None)
            }
            Ok(Answer::Captured(_)) | Err(StoreError::NotFound) if current.stripe == StripeCheck::Reading => {
                self.capture_again(cx, (learner, stream), layer, StripeCheck::Passed)
            }
            Err(StoreError::NotFound) => self.send_copy(cx, learner, stream, current, None),
            Ok(Answer::Captured(copy)) => self.copy_captured(cx, (learner, stream), current, Captured::Plain(copy)),
            Ok(Answer::Coded(copy)) => self.coded_layer_captured(cx, (learner, stream), current, copy),
            Err(StoreError::Unavailable) => self.put_off(cx, learner, stream, current),
            Err(StoreError::BadBlocks { blocks, .. } | StoreError::LostStripe { blocks, .. })
                if current.salvaging || self.stays_stuck(learner, stream, layer, blocks) =>
            {
                self.put_off(cx, learner, stream, current)
            }
            Err(StoreError::BadBlocks { blocks, .. }) => {
                self.repair_for_copy(cx, (learner, stream), layer, blocks, Extent::Blocks)
            }
            Err(StoreError::LostStripe { blocks, .. }) => {
                self.repair_for_copy(cx, (learner, stream), layer, blocks, Extent::StripeBeforeCopy)
            }
            _ => {}
        }
    }

    /// True if no other copy had these blocks at the last try, and they are too many to be copied as lost yet.
    fn stays_stuck(&mut self, learner: DeviceId, stream: u64, layer: LayerKey, bad: BlockMap) -> bool {
        let now = self.now;
        self.resync(learner, stream).is_some_and(|resync| {
            resync.pending.get(&layer).is_some_and(|wanted| wanted.has_no_source)
                && resync.waits_with(bad.count().into(), now)
        })
    }

    /// A learner that has the layer may have the last plain blocks of its stripe (I46). So the stripe is read first, and lost blocks
    /// are repaired from the learner.
    fn coded_layer_captured(
        &mut self,
        cx: &mut Cx<'_>,
        (learner, stream): (DeviceId, u64),
        current: Current,
        copy: Box<CodedLayer>,
    ) {
        let Some(resync) = self.resync(learner, stream) else { return };
        let (layer, last_of_learner) = (current.layer, resync.last_of_learner);
        let Some(state) = resync.current(layer) else { return };
        if Some(layer) <= last_of_learner
            && !state.salvaging
            && state.stripe == StripeCheck::Due
            && !mutants::is_on(Mutant::ReplaceUnread)
        {
            state.stripe = StripeCheck::Reading;
            return self.decode(cx, Purpose::Capture { learner, stream, layer }, layer, copy);
        }
        self.copy_captured(cx, (learner, stream), current, Captured::Coded(copy));
    }

    fn copy_captured(&mut self, cx: &mut Cx<'_>, (learner, stream): (DeviceId, u64), current: Current, copy: Captured) {
        let lost: BlockMap = copy.plain().lost().collect();
        // An error that an earlier capture has met may have passed.
        self.bad.are_good(current.layer, copy.plain().present.difference(lost));
        let (now, lost) = (self.now, usize::from(lost.count()));
        let Some(resync) = self.resync(learner, stream) else { return };
        if resync.waits_with(lost, now) {
            return self.put_off(cx, learner, stream, current);
        }
        resync.blocks_lost += lost;
        self.send_copy(cx, learner, stream, current, Some(copy));
    }

    /// Captures the layer once more, after its stripe was read or its blocks were repaired.
    fn capture_again(
        &mut self,
        cx: &mut Cx<'_>,
        (learner, stream): (DeviceId, u64),
        layer: LayerKey,
        stripe: StripeCheck,
    ) {
        let Some(current) = self.resync(learner, stream).and_then(|resync| resync.current(layer)) else { return };
        current.stripe = stripe;
        let current = *current;
        // The repair of a coded block is a write, so the chunk must be drained again.
        if self.lead().overlaps.newest_write(layer.chunk, BlockRange::WHOLE).is_some()
            && !mutants::is_on(Mutant::CopyWithoutDrain)
        {
            return self.let_go(cx, learner, stream, current);
        }
        let request = if current.salvaging { Request::Salvage { layer } } else { Request::Capture { layer } };
        self.store(cx, Purpose::Capture { learner, stream, layer }, request);
    }

    /// Divides many blocks among several repairs. A single one would take minutes for a few layers on a hard disk, and writes may be
    /// waiting for this copy. A stripe has one repair, so that the members are asked for it once.
    fn repair_for_copy(
        &mut self,
        cx: &mut Cx<'_>,
        (learner, stream): (DeviceId, u64),
        layer: LayerKey,
        blocks: BlockMap,
        extent: Extent,
    ) {
        let Some(current) = self.resync(learner, stream).and_then(|resync| resync.current(layer)) else { return };
        let most = if extent == Extent::Blocks { COPY_REPAIRS_AT_ONCE } else { 1 };
        let repairs = (usize::from(blocks.count()) / COPY_REPAIRS_AT_ONCE).clamp(1, most);
        current.repairs = repairs;
        for first in 0..repairs {
            let part = blocks.iter().skip(first).step_by(repairs).collect();
            self.start_repair(cx, Requester::Copy { learner, stream }, layer, Fetch::new(part, extent), None);
        }
    }

    fn send_copy(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64, current: Current, copy: Option<Captured>) {
        let covered = self.log.last().seq;
        let (term, pool) = (self.lead().term, self.me.pg.pool);
        let layer = current.layer;
        // A patch costs the learner a read, so it must save something.
        let saves_blocks = |(_, blocks): &(_, BlockMap)| matches!(&copy, Some(Captured::Plain(copy)) if !copy.present.is_within(blocks));
        let part = self.blocks_to_send(learner, stream, layer).filter(saves_blocks);
        let Some((number, _)) = self.next_operation(learner) else { return };
        let Some(resync) = self.resync(learner, stream) else { return };
        resync.pending.remove(&layer);
        resync.copied.insert(layer, covered);
        resync.layers_copied += 1;
        let mut count = |copy: &LayerContent| {
            let bytes: usize = copy.data.iter().map(bytes::Bytes::len).sum();
            resync.bytes_copied += bytes as u64;
            cx.budget(pool).copied += bytes as u64;
            cx.budget(pool).charged += charge(bytes);
        };
        let body = match copy {
            Some(Captured::Plain(whole)) => {
                let copy = part.map_or_else(|| whole.clone(), |(_, blocks)| cut(&whole, blocks));
                count(&copy);
                match part {
                    Some((base, blocks)) => PeerBody::Patch { stream, number, layer, base, blocks, copy },
                    None => PeerBody::Copy { stream, number, layer, copy },
                }
            }
            Some(Captured::Coded(copy)) => {
                count(&copy.plain);
                PeerBody::CodedCopy { stream, number, layer, copy }
            }
            // Dropped since the lists were compared.
            None => PeerBody::RemoveLayers { stream, number, layers: vec![layer] },
        };
        self.send(cx, learner, term, body);
        self.let_go(cx, learner, stream, current);
    }

    fn let_go(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64, current: Current) {
        let last_operation = self.lead().members.get(&learner).map_or(0, |member| member.operations_sent);
        if let Some(resync) = self.resync(learner, stream) {
            resync.batch.retain(|other| other.lock != current.lock);
            if resync.batch.is_empty() {
                resync.slots.extend(resync.batch_slot.take().map(|slot| (last_operation, slot)));
                self.end_batch(cx, learner, stream);
            }
        }
        let granted = self.lead().overlaps.release(current.layer.chunk, current.lock);
        self.entered(cx, granted);
    }

    /// Tells the learner to install the small copies that it has gathered.
    fn end_batch(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64) {
        let term = self.lead().term;
        let commit = self.log.committed();
        if let Some(number) = self.lead().members.get_mut(&learner).map(Member::next_number) {
            self.send(cx, learner, term, PeerBody::Replicate { stream, number, commit, entries: Vec::new() });
        }
    }

    /// A repair of blocks that stood in the way of a copy has ended. Those that are lost travel as such: the learner is no worse
    /// off than everybody else, and the group has its copies (F16).
    pub(crate) fn copy_repaired(
        &mut self,
        cx: &mut Cx<'_>,
        learner: DeviceId,
        stream: u64,
        layer: LayerKey,
        good: bool,
    ) {
        let Some(current) = self.resync(learner, stream).and_then(|resync| resync.current(layer)) else { return };
        current.salvaging |= !good;
        current.repairs -= 1;
        if current.repairs == 0 {
            self.capture_again(cx, (learner, stream), layer, StripeCheck::Due);
        }
    }

    /// Postpones a copy with too many unreadable blocks: the device may recover, and a copy without them would pass as complete.
    fn put_off(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64, current: Current) {
        let now = self.now;
        let Some(resync) = self.resync(learner, stream) else { return };
        if let Some(mut wanted) = resync.pending.remove(&current.layer) {
            wanted.has_no_source |= current.salvaging;
            resync.stuck.add(now, current.layer, wanted);
        }
        self.let_go(cx, learner, stream, current);
    }

    /// Everything is live, durable and sent: says so, and ends when the learner has recorded it.
    fn complete(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64) {
        let term = self.lead().term;
        let Some(member) = self.lead().members.get(&learner) else { return };
        let (done, sent) = (member.operations_done == member.operations_sent, member.sent);
        let Some(resync) = self.resync(learner, stream) else { return };
        let idle = resync.removing.is_empty() && resync.pending.is_empty() && resync.stuck.count() == 0;
        let covered = resync.copied.values().copied().max().unwrap_or(Seq(0)) <= sent;
        if !done || !idle || resync.join.is_some() || !resync.batch.is_empty() || !covered {
            return;
        }
        match resync.phase {
            Phase::Copying => {
                resync.phase = Phase::Completing;
                let Some((number, _)) = self.next_operation(learner) else { return };
                self.send(cx, learner, term, PeerBody::Complete { stream, number });
            }
            Phase::Completing => {
                let is_fresh = resync.last_of_learner.is_none() && resync.blocks_lost == 0;
                self.fresh_copy = is_fresh.then_some((learner, self.now));
                self.end_resync(cx, learner);
            }
            Phase::Survey => {}
        }
    }
}
