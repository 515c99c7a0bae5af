//! What a copy answers its primary: the digests of layers before they are encoded, and the stripes that it names.

use std::collections::BTreeMap;

use mdm_api::ids::DeviceId;
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::Answer;
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;
use sds_api::digest::LayerDigest;
use sds_api::listing::{Page, Query};
use sds_api::shards::ShardBody;
use sds_api::store::Request;
use sds_api::stripe::{BatchId, NamedStripe};

use crate::cx::GroupCx;
use crate::limits::BATCH_LAYERS;

/// Who has asked, and under which number.
pub(crate) type Asker = (DeviceId, u64);

enum Question {
    /// The layers that are left, the last one first, and the digests so far.
    Digests(Vec<LayerKey>, Vec<LayerDigest>),
    Names,
    /// The answer waits for a checkpoint, so that no torn journal can bring a name back (I60).
    Settling(ShardBody),
}

/// The questions that wait for the store, by the numbers of their requests.
#[derive(Default)]
pub(crate) struct Member(BTreeMap<u64, (Asker, Question)>);

/// The pages that these stripes have in each batch.
pub(crate) fn named_pages<'a>(stripes: impl IntoIterator<Item = &'a NamedStripe>) -> BTreeMap<BatchId, BlockMap> {
    let mut named = BTreeMap::<_, BlockMap>::new();
    for NamedStripe { stripe, .. } in stripes {
        named.entry(stripe.batch()).or_default().insert_range(stripe.pages());
    }
    named
}

impl Member {
    pub(crate) fn ask_names(&mut self, cx: &mut GroupCx<'_, '_>, asker: Asker, from: u32, through: u32) {
        let ask = cx.ask_store(Request::List { pg: cx.pg, query: Query::Stripes { from, through } });
        self.0.insert(ask, (asker, Question::Names));
    }

    pub(crate) fn ask_digests(&mut self, cx: &mut GroupCx<'_, '_>, asker: Asker, layers: Vec<LayerKey>) {
        self.next_digest(cx, asker, layers.into_iter().take(BATCH_LAYERS).rev().collect(), Vec::new());
    }

    fn next_digest(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        asker: Asker,
        mut left: Vec<LayerKey>,
        found: Vec<LayerDigest>,
    ) {
        match left.pop() {
            Some(layer) => {
                self.0.insert(cx.ask_store(Request::Digest { layer }), (asker, Question::Digests(left, found)));
            }
            None => cx
                .answer(asker, ShardBody::Digests(found.iter().map(|found| (found.version, found.digest.0)).collect())),
        }
    }

    /// The store has answered this request.
    pub(crate) fn resume(&mut self, cx: &mut GroupCx<'_, '_>, ask: u64) {
        let Some((asker, question)) = self.0.remove(&ask) else { return };
        match (question, cx.take_result(ask)) {
            (Question::Digests(left, mut found), Some(Ok(Answer::Digest(digest)))) => {
                found.push(digest);
                self.next_digest(cx, asker, left, found);
            }
            (Question::Names, Some(Ok(Answer::Page(Page::Stripes { stripes, next })))) => {
                let names = ShardBody::Names { batches: named_pages(&stripes).into_iter().collect(), next };
                if mutants::is_on(Mutant::NamesBeforeCheckpoint) {
                    return cx.answer(asker, names);
                }
                self.0.insert(cx.ask_store(Request::AwaitCheckpoint), (asker, Question::Settling(names)));
            }
            (Question::Settling(names), Some(Ok(_))) => cx.answer(asker, names),
            _ => cx.answer(asker, ShardBody::Refused),
        }
    }
}
