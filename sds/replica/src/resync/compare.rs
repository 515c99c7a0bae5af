//! Joins the primary's list of layers with the learner's, page by page.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::{SnapSeq, Version};
use mdm_api::ids::{DeviceId, VtreeId};
use sds_api::answer::{Answer, StoreResult};
use sds_api::block::{ChunkId, LayerKey};
use sds_api::entry::{Entry, EntryBody};
use sds_api::listing::{LAST_LAYER, ListedLayer, Page, Query, key_after};
use sds_api::peer::PeerBody;
use sds_api::store::Request;

use super::{Phase, Resync, Wanted};
use crate::replica::{Cx, Purpose, Replica};

#[derive(Debug, Default, PartialEq, Eq)]
enum Waiting {
    #[default]
    Nothing,
    Learner {
        after: Option<LayerKey>,
    },
    /// With the layers whose entries the page may not show.
    OwnStore {
        touched: BTreeSet<LayerKey>,
    },
}

/// One run through both lists.
#[derive(Debug, Default)]
pub(super) struct Join {
    /// The layers before this one are compared.
    pub(super) from: LayerKey,
    /// The rest of the learner's last page, and the last key that the page speaks for.
    theirs: BTreeMap<LayerKey, Version>,
    theirs_through: Option<LayerKey>,
    waiting: Waiting,
}

impl Join {
    pub(super) fn note(&mut self, layer: LayerKey) {
        if let Waiting::OwnStore { touched } = &mut self.waiting {
            touched.insert(layer);
        }
    }
}

fn changed_layers(entry: &Entry) -> impl Iterator<Item = LayerKey> {
    let source = if let EntryBody::Merge { source, .. } = entry.body { Some(source) } else { None };
    entry.layer().into_iter().chain(source)
}

/// The key that comes before this one in a list.
fn key_before(key: LayerKey) -> Option<LayerKey> {
    if let Some(older) = key.snap_seq.0.checked_sub(1) {
        return Some(LayerKey { snap_seq: SnapSeq(older), ..key });
    }
    let chunk = match key.chunk.index.checked_sub(1) {
        Some(index) => ChunkId { index, ..key.chunk },
        None => ChunkId { vtree: VtreeId(key.chunk.vtree.0.checked_sub(1)?), index: u64::MAX },
    };
    Some(LayerKey { chunk, ..LAST_LAYER })
}

impl Resync {
    /// Compares a page of the own store, which ends before `next` or with the learner's page.
    fn join_page(&mut self, own: &[ListedLayer], next: Option<LayerKey>) {
        let Some(mut join) = self.join.take() else { return };
        let Waiting::OwnStore { mut touched } = std::mem::take(&mut join.waiting) else { return };
        let next = next.or(join.theirs_through.filter(|through| *through != LAST_LAYER).map(key_after));
        let end = next.unwrap_or(LAST_LAYER);
        if self.phase == Phase::Copying {
            self.deferred_from = next;
        }
        for layer in own {
            let base = join.theirs.remove(&layer.key);
            // I23: equal versions, equal content.
            if touched.remove(&layer.key) || base != Some(layer.version) {
                self.found(layer.key, Wanted { base, blocks: layer.blocks, has_no_source: false });
            }
        }
        touched.range(join.from..end).for_each(|layer| self.found(*layer, Wanted::WHOLE));
        self.removing.extend(join.theirs.extract_if(..end, |_, _| true).map(|(layer, _)| layer));
        self.join = next.map(|from| Join { from, ..join });
        if next.is_none() {
            self.phase = Phase::Copying;
            self.join = self.deferred_from.map(|from| Join { from, ..Join::default() });
        }
    }
}

impl Replica {
    /// Asks for the next page of one of the lists, if there is room for what it may bring.
    pub(super) fn advance_join(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64) {
        let Some(leader) = &mut self.leader else { return };
        let term = leader.term;
        let Some(resync) = leader.members.get_mut(&learner).and_then(|member| member.resync.as_mut()) else { return };
        let is_survey = resync.phase == Phase::Survey;
        let has_room = resync.removing.is_empty() && (is_survey || resync.pending.len() < resync.page_layers);
        let Some(join) = resync.join.as_mut().filter(|join| has_room && join.waiting == Waiting::Nothing) else {
            return;
        };
        // The learner has no layers from here on, so it is not asked.
        if !is_survey && resync.last_of_learner < Some(join.from) {
            join.theirs_through = Some(LAST_LAYER);
        }
        let Some(through) = join.theirs_through.filter(|through| join.from <= *through) else {
            let after = key_before(join.from);
            join.waiting = Waiting::Learner { after };
            return self.send(cx, learner, term, PeerBody::ListChunks { stream, after });
        };
        let uncommitted = self.log.range(self.log.committed(), self.log.last().seq);
        join.waiting = Waiting::OwnStore { touched: uncommitted.flat_map(changed_layers).collect() };
        let query = Query::Layers { from: join.from, through, most: resync.page_layers };
        self.store(cx, Purpose::OwnListing { learner, stream }, Request::List { pg: self.me.pg, query });
    }

    /// The own store has listed a page.
    pub(crate) fn own_listing_done(&mut self, learner: DeviceId, stream: u64, result: StoreResult) {
        if let (Ok(Answer::Page(Page::Layers { layers, next })), Some(resync)) = (result, self.resync(learner, stream))
        {
            resync.join_page(&layers, next);
        }
    }

    /// A page of the learner's list.
    pub(crate) fn on_chunk_versions(
        &mut self,
        cx: &mut Cx<'_>,
        learner: DeviceId,
        stream: u64,
        after: Option<LayerKey>,
        layers: &[(LayerKey, Version)],
        last: bool,
    ) {
        let Some(resync) = self.resync(learner, stream) else { return };
        let Some(join) = resync.join.as_mut().filter(|join| join.waiting == Waiting::Learner { after }) else { return };
        join.theirs = layers.iter().copied().filter(|(layer, _)| *layer >= join.from).collect();
        let last_key = join.theirs.keys().next_back().copied();
        if last_key.is_none() && !last {
            return self.restart_member(cx, learner); // A page without layers that is not the last: no list.
        }
        join.theirs_through = if last { Some(LAST_LAYER) } else { last_key };
        join.waiting = Waiting::Nothing;
        resync.last_of_learner = resync.last_of_learner.max(last_key);
    }
}
