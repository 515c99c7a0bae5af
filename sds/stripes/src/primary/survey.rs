//! Lists a range of batches twice: the stripes that the primary names, and then the shards that each holder has.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::PositionId;
use mdm_api::epoch::Epoch;
use mdm_api::ids::DeviceId;
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::Answer;
use sds_api::listing::{Page, Query};
use sds_api::shards::{HeldBatch, HolderRequest, ShardBody};
use sds_api::store::Request;
use sds_api::stripe::{BatchId, NamedStripe};

use super::Group;
use crate::calls::Calls;
use crate::cx::{GroupCx, Link};

/// A holder or an incoming device that can be reached. Whatever could take shards from it changes one of these fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) position: PositionId,
    pub(super) device: DeviceId,
    since: Epoch,
    link: Link,
}

impl Target {
    pub(super) fn all(cx: &GroupCx<'_, '_>, group: &Group<'_>) -> BTreeSet<Self> {
        let members =
            group.config.positions().flat_map(|(id, at)| at.members().map(move |device| (id, device, at.since)));
        members
            .filter_map(|(position, device, since)| {
                let since = if mutants::is_on(Mutant::CompleteDespiteChange) { Epoch(0) } else { since };
                Some(Self { position, device, since, link: cx.server().link(device)? })
            })
            .collect()
    }

    #[cfg(test)]
    pub(super) fn example() -> Self {
        let position = mdm_api::coding::Scheme::ALL[0].positions().next().unwrap();
        Self { position, device: DeviceId(1), since: Epoch(1), link: Link { connection: 1, opening: 1 } }
    }

    pub(super) fn order(&self, group: &Group<'_>, request: HolderRequest) -> ShardBody {
        ShardBody::Order { position: self.position, epoch: group.config.epoch, request }
    }
}

/// Both lists, for the batch numbers from `from` to before `next`.
pub(super) struct Listing {
    pub(super) from: u32,
    pub(super) next: Option<u32>,
    pub(super) stripes: Vec<NamedStripe>,
    /// `None` for a target that has not answered.
    pub(super) held: BTreeMap<Target, Option<BTreeMap<BatchId, HeldBatch>>>,
}

impl Listing {
    pub(super) fn through(&self) -> u32 {
        self.next.map_or(u32::MAX, |next| next.saturating_sub(1))
    }
}

pub(super) struct Survey {
    listing: Listing,
    /// The targets, each with whether it reads its pages. Empty once they are asked.
    to_ask: Vec<(Target, bool)>,
    /// The request to the own store, until it is answered.
    ask: Option<u64>,
    calls: Calls<Target>,
}

impl Survey {
    pub(super) fn begin(cx: &mut GroupCx<'_, '_>, from: u32, to_ask: Vec<(Target, bool)>) -> Self {
        let ask = cx.ask_store(Request::List { pg: cx.pg, query: Query::Stripes { from, through: u32::MAX } });
        let listing = Listing { from, next: None, stripes: Vec::new(), held: BTreeMap::new() };
        Self { listing, to_ask, ask: Some(ask), calls: Calls::default() }
    }

    /// `None` while it goes on.
    pub(super) fn advance(&mut self, cx: &mut GroupCx<'_, '_>, group: &Group<'_>) -> Option<Listing> {
        let listing = &mut self.listing;
        if let Some(ask) = self.ask {
            // The store refuses a list only if it has failed, and that ends the group here.
            let Ok(Answer::Page(Page::Stripes { stripes, next })) = cx.take_result(ask)? else { return None };
            (self.ask, listing.stripes, listing.next) = (None, stripes, next);
        }
        for (target, reads) in self.to_ask.drain(..) {
            let request = HolderRequest::List { from: listing.from, through: listing.through(), reads };
            self.calls.ask(cx, target, target.device, target.order(group, request));
        }
        for (target, _, answer) in self.calls.take_all(cx)? {
            let held = match answer.map(|answer| answer.body) {
                Some(ShardBody::Listed { batches, next }) if next.is_none_or(|next| next > listing.from) => {
                    listing.next = listing.next.into_iter().chain(next).min();
                    Some(batches.into_iter().map(|held| (held.batch, held)).collect())
                }
                _ => None,
            };
            listing.held.insert(target, held);
        }
        let numbers = listing.from..=listing.through();
        listing.stripes.retain(|named| numbers.contains(&named.stripe.batch().number));
        listing.held.values_mut().flatten().for_each(|held| held.retain(|batch, _| numbers.contains(&batch.number)));
        let (stripes, held) = (std::mem::take(&mut listing.stripes), std::mem::take(&mut listing.held));
        Some(Listing { stripes, held, ..*listing })
    }
}

/// Asks every in-sync copy which pages of these batches it names. Each answers after its next checkpoint.
pub(super) fn ask_names(cx: &mut GroupCx<'_, '_>, group: &Group<'_>, from: u32, through: u32) -> Calls<()> {
    let mut calls = Calls::default();
    let committed = group.replica.committed();
    group
        .config
        .isr
        .iter()
        .for_each(|member| calls.ask(cx, (), *member, ShardBody::AskNames { from, through, committed }));
    calls
}
