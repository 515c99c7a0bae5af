//! Gives the holders of one batch the pages that they lack: copied from a former holder, or decoded (F35, F38).
//!
//! A whole shard is checked against its checksum in the record before any page of it is sent (I61). The checksums of blocks would not
//! do: the page of an overwritten block still serves to decode others.

use std::collections::BTreeMap;

use mdm_api::ids::DeviceId;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::shards::{HolderRequest, ShardMessage, SpaceLimit};
use sds_api::stripe::BatchId;

use super::Group;
use super::survey::Target;
use crate::calls::{Calls, is_done};
use crate::code::Decoder;
use crate::cx::GroupCx;
use crate::gather::{Gather, Outcome, ShardPages};
use crate::image::shard_checksum;

/// The pages of one stripe that targets lack.
pub(super) struct Gap {
    pub(super) layer: LayerKey,
    pub(super) stripe: sds_api::stripe::Stripe,
    pub(super) missing: BTreeMap<Target, BlockMap>,
}

impl Gap {
    /// False if its stripe has ended or passed to another layer since the list.
    pub(super) fn is_needed(&self, cx: &GroupCx<'_, '_>) -> bool {
        cx.server().stripe_of(self.layer).is_some_and(|now| now.id() == self.stripe.id())
    }

    /// True if enough other holders can be asked. If not, the repair is urgent, and its result says whether the stripe is lost.
    pub(super) fn has_sources(&self, cx: &GroupCx<'_, '_>, group: &Group<'_>) -> bool {
        let has_shard = |device: &DeviceId| {
            cx.server().link(*device).is_some() && self.missing.keys().all(|target| target.device != *device)
        };
        let row = group.config.row(self.stripe.scheme());
        row.is_some_and(|row| row.holders().filter(has_shard).count() >= row.scheme.data())
    }
}

/// What came of a repair.
#[derive(Default)]
pub(super) struct Repaired {
    /// They still lack pages that may be had later.
    pub(super) unfilled: Vec<Target>,
    /// They lack pages of a stripe that has ended or passed to another layer since the list. The next pass sees which.
    pub(super) outdated: Vec<Target>,
    /// The layers whose stripes cannot be rebuilt.
    pub(super) lost: Vec<LayerKey>,
    pub(super) pages: usize,
}

pub(super) struct Repair {
    batch: BatchId,
    /// Empty once the pages are sent.
    gaps: Vec<(Gap, Gather)>,
    puts: Calls<Target>,
    result: Repaired,
}

impl Repair {
    pub(super) fn new(batch: BatchId, gaps: Vec<Gap>) -> Self {
        let with_gather = |gap: Gap| {
            let mut wanted = ShardPages::default();
            gap.missing.keys().for_each(|target| wanted[source_of(target)] = gap.stripe.pages().into());
            let gather = Gather::new(gap.stripe.clone(), wanted);
            (gap, gather)
        };
        Self {
            batch,
            gaps: gaps.into_iter().map(with_gather).collect(),
            puts: Calls::default(),
            result: Repaired::default(),
        }
    }

    pub(super) fn batch(&self) -> BatchId {
        self.batch
    }

    /// `None` while it goes on.
    pub(super) fn advance(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        group: &Group<'_>,
        decoder: &mut Decoder,
    ) -> Option<Repaired> {
        let outcomes = Vec::from_iter(self.gaps.iter_mut().map(|(_, gather)| gather.advance(cx, decoder)));
        let outcomes: Vec<Outcome> = outcomes.into_iter().collect::<Option<_>>()?;
        let mut puts = BTreeMap::<Target, BTreeMap<u16, _>>::new();
        for ((gap, gather), outcome) in self.gaps.drain(..).zip(outcomes) {
            let is_needed = gap.is_needed(cx);
            for (target, missing) in gap.missing {
                let shard = source_of(&target);
                let pages = gap
                    .stripe
                    .pages()
                    .iter()
                    .map(|page| gather.page((shard, page)).map(|bytes| (page, (crc32c(&bytes), bytes))));
                let is_right = |pages: &Vec<(u16, (u32, _))>| {
                    let checksums = Vec::from_iter(pages.iter().map(|(_, (checksum, _))| *checksum));
                    shard_checksum(&checksums) == gap.stripe.shard_checksum(shard)
                };
                match pages.collect::<Option<Vec<_>>>().filter(is_right) {
                    Some(pages) => puts
                        .entry(target)
                        .or_default()
                        .extend(pages.into_iter().filter(|(page, _)| missing.contains(*page))),
                    None if outcome == Outcome::Unavailable => self.result.unfilled.push(target),
                    None if !is_needed => self.result.outdated.push(target),
                    None => self.result.lost.push(gap.layer),
                }
            }
            gather.close(cx);
        }
        for (target, pages) in puts {
            let request = HolderRequest::Put {
                batch: self.batch,
                pages: pages.keys().copied().collect(),
                limit: SpaceLimit::Copies,
            };
            let mut message = ShardMessage::new(0, target.order(group, request));
            self.result.pages += pages.len();
            (message.content.checksums, message.content.data) = pages.into_values().unzip();
            self.puts.send(cx, target, target.device, message);
        }
        let refused = self.puts.take_all(cx)?.into_iter().filter(|answer| !is_done(answer));
        self.result.unfilled.extend(refused.map(|(target, ..)| target));
        self.result.lost.dedup();
        Some(std::mem::take(&mut self.result))
    }
}

/// The shard that a target gets.
fn source_of(target: &Target) -> usize {
    if mutants::is_on(Mutant::RebuildUnchecked) { 0 } else { target.position.index() }
}
