//! Digests of the own copy, for a comparison that this replica leads or another one does.
//!
//! The store gives them a page of layers at a time, from metadata alone. A replica hands over those of one question at
//! a time: a newer one takes the place of an older one.

use std::collections::BTreeSet;

use mdm_api::epoch::{Seq, Term};
use mdm_api::ids::DeviceId;
use sds_api::answer::{Answer, StoreResult};
use sds_api::block::LayerKey;
use sds_api::digest::LayerDigest;
use sds_api::listing::{Page, Query};
use sds_api::peer::{LAYERS_PER_MESSAGE_MAX, PeerBody};
use sds_api::store::Request;

use crate::action::Action;
use crate::comparison::{Comparison, Step};
use crate::leader::Stage;
use crate::limits::{LAYERS_PER_LOOK, LAYERS_PER_LOOK_HARD_DISK};
use crate::replica::{Cx, Purpose, Replica};
use crate::role::Role;

/// A primary that waits for digests.
#[derive(Clone, Copy, Debug)]
struct Asker {
    device: DeviceId,
    term: Term,
    ask: u64,
}

/// Digests on their way out of the store.
#[derive(Debug)]
pub(crate) struct Gathering {
    number: u64,
    /// None: the own comparison.
    asker: Option<Asker>,
    from: LayerKey,
    through: LayerKey,
    /// Digests of the last page that the store still owes, and where the next page begins.
    left: usize,
    next: Option<LayerKey>,
    found: Vec<LayerDigest>,
}

/// A digest request to the other members. Each one in `to_ask` is asked once it knows that `commit` is committed.
#[derive(Debug)]
pub(crate) struct Question {
    ask: u64,
    from: LayerKey,
    through: LayerKey,
    commit: Seq,
    to_ask: Vec<DeviceId>,
}

impl Replica {
    /// Compares the copies of the group; ignored unless this is the serving primary: the server asks again when roles change.
    pub(crate) fn on_compare(&mut self, number: u64, members: BTreeSet<DeviceId>) {
        if self.role == Role::Primary {
            let leader = self.lead();
            (leader.comparison, leader.question) = (Some(Box::new(Comparison::new(number, members))), None);
        }
    }

    /// Goes on with the comparison.
    pub(crate) fn advance_comparison(&mut self, cx: &mut Cx<'_>) {
        if self.role != Role::Primary || self.lead().comparison.is_none() {
            return;
        }
        self.ask_digests(cx);
        let (now, isr) = (self.now, self.config.as_ref().map(|config| config.isr.clone()).unwrap_or_default());
        let Some(comparison) = &mut self.lead().comparison else { return };
        comparison.keep(&isr);
        comparison.spare_percent = cx.context.background.spare_percent;
        match comparison.step(now) {
            Step::Wait => {}
            Step::Look(from, through) => self.gather(cx, None, from, through),
            Step::End { is_complete } => {
                let Some(Comparison { number, differences, .. }) = self.lead().comparison.take().map(|done| *done)
                else {
                    return;
                };
                cx.out.push(Action::Compared { number, is_complete, differences });
            }
        }
    }

    /// Asks the members that know by now what was committed when the own copy was looked at: what they have is not older then.
    fn ask_digests(&mut self, cx: &mut Cx<'_>) {
        let term = self.lead().term;
        let Some(mut question) = self.lead().question.take() else { return };
        let leader = self.lead();
        let knows = |device: &DeviceId| {
            leader.members.get(device).is_some_and(|m| m.stage == Stage::Streaming && m.knows_commit(question.commit))
        };
        let (ready, left): (Vec<_>, Vec<_>) = question.to_ask.into_iter().partition(knows);
        for device in ready {
            let (ask, from, through) = (question.ask, question.from, question.through);
            self.send(cx, device, term, PeerBody::AskDigests { ask, from, through });
        }
        question.to_ask = left;
        self.lead().question = Some(question);
    }

    /// The primary of the group wants to compare this copy with its own.
    pub(crate) fn on_ask_digests(
        &mut self,
        cx: &mut Cx<'_>,
        (device, term, ask): (DeviceId, Term, u64),
        from: LayerKey,
        through: LayerKey,
    ) {
        if self.is_fed() && self.trust.is_whole() {
            self.gather(cx, Some(Asker { device, term, ask }), from, through);
        }
    }

    fn gather(&mut self, cx: &mut Cx<'_>, asker: Option<Asker>, from: LayerKey, through: LayerKey) {
        let number = self.number();
        let gathering = Gathering { number, asker, from, through, left: 0, next: Some(from), found: Vec::new() };
        self.gathering = Some(Box::new(gathering));
        self.advance_gathering(cx);
    }

    pub(crate) fn layers_to_digest(&mut self, cx: &mut Cx<'_>, number: u64, result: StoreResult) {
        let (Ok(Answer::Page(Page::Layers { layers, next })), Some(gathering)) = (result, &mut self.gathering) else {
            return;
        };
        if gathering.number != number {
            return;
        }
        gathering.left = layers.len();
        gathering.next = next;
        // The own copy decides how far a look goes: one page. A member answers for the same range, as far as it fits.
        let is_full = gathering.found.len() + 2 * LAYERS_PER_LOOK > LAYERS_PER_MESSAGE_MAX;
        if let (Some(last), Some(_)) = (layers.last(), next)
            && (gathering.asker.is_none() || is_full)
        {
            gathering.through = last.key;
            gathering.next = None;
        }
        for layer in layers {
            self.store(cx, Purpose::Digest { number }, Request::Digest { layer: layer.key });
        }
        self.advance_gathering(cx);
    }

    pub(crate) fn digest_found(&mut self, cx: &mut Cx<'_>, number: u64, result: &StoreResult) {
        let (Ok(Answer::Digest(found)), Some(gathering)) = (result, &mut self.gathering) else { return };
        if gathering.number == number {
            gathering.found.push(*found);
            gathering.left -= 1;
            self.advance_gathering(cx);
        }
    }

    fn advance_gathering(&mut self, cx: &mut Cx<'_>) {
        let Some(gathering) = &mut self.gathering else { return };
        if gathering.left > 0 {
            return;
        }
        gathering.found.sort_by_key(|found| found.layer);
        if let Some(from) = gathering.next.take() {
            let purpose = Purpose::DigestListing { number: gathering.number };
            let has_hard_disk = self.locations.values().any(|location| location.is_hard_disk);
            let most = if has_hard_disk { LAYERS_PER_LOOK_HARD_DISK } else { LAYERS_PER_LOOK };
            let query = Query::Layers { from, through: gathering.through, most };
            self.store(cx, purpose, Request::List { pg: self.me.pg, query });
            return;
        }
        let Some(Gathering { number, asker, from, through, found, .. }) = self.gathering.take().map(|done| *done)
        else {
            return;
        };
        if let Some(Asker { device, term, ask }) = asker {
            self.send(cx, device, term, PeerBody::Digests { ask, layers: found });
            return;
        }
        let commit = self.log.committed();
        let Some(leader) = &mut self.leader else { return };
        let Some(comparison) = &mut leader.comparison else { return };
        let to_ask = comparison.own_found(through, found);
        leader.question = Some(Box::new(Question { ask: number, from, through, commit, to_ask }));
    }

    /// A member has told its digests.
    pub(crate) fn on_digests(&mut self, member: DeviceId, ask: u64, layers: Vec<LayerDigest>) {
        let leader = self.lead();
        if leader.question.as_ref().is_some_and(|question| question.ask == ask)
            && let Some(comparison) = &mut leader.comparison
        {
            comparison.member_found(member, layers);
        }
    }
}

const _: () = assert!(LAYERS_PER_LOOK < LAYERS_PER_MESSAGE_MAX);
