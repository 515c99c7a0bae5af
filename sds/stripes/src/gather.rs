//! Gets some pages of one stripe: from their holders, or else decoded from the same pages of other shards (F35, F38).
//!
//! A page is *lost* only if enough holders have said that they lack it. While one of them cannot be asked, it is *unavailable*.

use std::collections::BTreeMap;

use bytes::Bytes;
use mdm_api::coding::{Position, PositionId, Row, SHARDS_MAX};
use mdm_api::ids::DeviceId;
use sds_api::block::BLOCK_BYTES;
use sds_api::blockmap::BlockMap;
use sds_api::shards::{ShardBody, ShardMessage};
use sds_api::stripe::Stripe;

use crate::calls::Calls;
use crate::code::Decoder;
use crate::cx::GroupCx;
use crate::image::PagePlace;
use crate::limits::{HEDGE_HARD_DISK_MS, HEDGE_MS};

/// For each shard some pages.
pub(crate) type ShardPages = [BlockMap; SHARDS_MAX];

/// How a search has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Complete,
    /// Some pages are lost. All others are there.
    Lost,
    Unavailable,
}

pub(crate) struct Gather {
    stripe: Stripe,
    wanted: ShardPages,
    pages: BTreeMap<PagePlace, Bytes>,
    found: ShardPages,
    /// What each device was asked for, by shard.
    asked: BTreeMap<(usize, DeviceId), BlockMap>,
    /// What holders may have that have not answered.
    unanswered: ShardPages,
    calls: Calls<(usize, BlockMap)>,
    /// A complete holder has lacked a page.
    has_gap: bool,
}

impl Gather {
    pub(crate) fn new(stripe: Stripe, wanted: ShardPages) -> Self {
        let (pages, asked, calls) = Default::default();
        Self {
            stripe,
            wanted,
            pages,
            found: Default::default(),
            asked,
            unanswered: Default::default(),
            calls,
            has_gap: false,
        }
    }

    pub(crate) fn stripe(&self) -> &Stripe {
        &self.stripe
    }

    pub(crate) fn page(&self, place: PagePlace) -> Option<Bytes> {
        self.pages.get(&place).cloned()
    }

    /// True if it has every page that is wanted.
    pub(crate) fn is_complete(&self) -> bool {
        self.wanted.iter().zip(&self.found).all(|(wanted, found)| wanted.is_within(found))
    }

    pub(crate) fn has_gap(&self) -> bool {
        self.has_gap
    }

    pub(crate) fn wanted_bytes(&self) -> usize {
        self.wanted.iter().map(|pages| usize::from(pages.count()) * BLOCK_BYTES).sum()
    }

    /// Questions may still be open, to holders that were too slow.
    pub(crate) fn close(self, cx: &mut GroupCx<'_, '_>) {
        self.calls.close(cx);
    }

    /// Takes the answers, and asks for what is still missing. `None` while questions are open.
    pub(crate) fn advance(&mut self, cx: &mut GroupCx<'_, '_>, decoder: &mut Decoder) -> Option<Outcome> {
        let Some(row) = cx.config().and_then(|config| config.row(self.stripe.scheme())) else {
            return Some(Outcome::Lost);
        };
        self.take_answers(cx, row);
        let missing = self.missing();
        if missing.iter().any(|pages| !pages.is_empty()) {
            self.ask_more(cx, row, missing);
            if self.calls.open().next().is_some() {
                return None;
            }
        }
        self.decode(cx, decoder);
        let left = missing.into_iter().fold(BlockMap::EMPTY, BlockMap::union);
        let possible = self.enough(&std::array::from_fn(|shard| self.found[shard].union(self.unanswered[shard])));
        let may_return = left.intersects(&possible)
            || missing.iter().zip(&self.unanswered).any(|(one, other)| one.intersects(other));
        Some(match (left.is_empty(), may_return) {
            (true, _) => Outcome::Complete,
            (false, true) => Outcome::Unavailable,
            (false, false) => Outcome::Lost,
        })
    }

    fn take_answers(&mut self, cx: &mut GroupCx<'_, '_>, row: &Row) {
        for ((shard, asked), device, answer) in self.calls.take_ended(cx) {
            let position = &row.positions[shard];
            let Some(found) = pages_in(answer, asked) else {
                self.note_silence(position, shard, device, asked);
                continue;
            };
            let pages: BlockMap = found.iter().map(|(page, _)| *page).collect();
            self.pages.extend(found.into_iter().map(|(page, bytes)| ((shard, page), bytes)));
            self.found[shard] = self.found[shard].union(pages);
            self.has_gap |= pages != asked && position.complete_holder() == Some(device);
            cx.shared.counters.read_pages += u64::from(pages.count());
        }
    }

    /// Former holders and incoming devices are not waited for.
    fn note_silence(&mut self, position: &Position, shard: usize, device: DeviceId, pages: BlockMap) {
        if position.holder == Some(device) {
            self.unanswered[shard] = self.unanswered[shard].union(pages);
        }
    }

    /// The pages that enough of these shards have to give all others.
    fn enough(&self, shards: &ShardPages) -> BlockMap {
        // `at_least[n]` has the pages that n of the shards so far have.
        let mut at_least = [BlockMap::EMPTY; SHARDS_MAX + 1];
        at_least[0] = BlockMap::ALL;
        for pages in shards {
            for count in (1..=SHARDS_MAX).rev() {
                at_least[count] = at_least[count].union(at_least[count - 1].intersection(*pages));
            }
        }
        at_least[self.stripe.scheme().data()]
    }

    /// The wanted pages that are neither here nor can be decoded.
    fn missing(&self) -> ShardPages {
        let decodable = self.enough(&self.found);
        std::array::from_fn(|shard| self.wanted[shard].difference(self.found[shard]).difference(decodable))
    }

    fn ask_more(&mut self, cx: &mut GroupCx<'_, '_>, row: &Row, missing: ShardPages) {
        let map = cx.server().map();
        let is_hard_disk = map.storage_pool(cx.pg.pool).is_some_and(|pool| !pool.media.is_ssd());
        let hedge_ms = if is_hard_disk { HEDGE_HARD_DISK_MS } else { HEDGE_MS };
        let mut expected = self.found;
        let now = cx.now();
        for ((shard, pages), device, sent_at) in self.calls.open() {
            if now.ms_since(sent_at) < hedge_ms {
                expected[*shard] = expected[*shard].union(*pages);
            } else {
                cx.shared.silence.note(device, now);
            }
        }
        // Complete holders that are quick come first, and everybody else only if those are not enough.
        for (is_choosy, is_direct) in [(true, true), (true, false), (false, true), (false, false)] {
            for (id, position) in row.iter() {
                for device in position.devices() {
                    if !is_choosy || is_best(cx, position, device) {
                        let shard = id.index();
                        let pages = self.needed(shard, is_direct, &missing, &expected);
                        expected[shard] = expected[shard].union(self.ask(cx, (id, position), device, pages));
                    }
                }
            }
        }
    }

    /// The pages to ask of a shard: those that it lacks itself if `is_direct`, or else those that help to decode any shard.
    fn needed(&self, shard: usize, is_direct: bool, missing: &ShardPages, expected: &ShardPages) -> BlockMap {
        let open = |shard: usize| missing[shard].difference(expected[shard]);
        let needed =
            if is_direct { open(shard) } else { (0..SHARDS_MAX).map(open).fold(BlockMap::EMPTY, BlockMap::union) };
        needed.difference(expected[shard]).difference(self.enough(expected))
    }

    /// Asks a device for those of the pages that it was not asked for yet, and returns them. None, if it cannot be reached.
    fn ask(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        (id, position): (PositionId, &Position),
        device: DeviceId,
        pages: BlockMap,
    ) -> BlockMap {
        if pages.is_empty() {
            return pages;
        }
        let asked = self.asked.entry((id.index(), device)).or_default();
        let pages = pages.difference(*asked);
        *asked = asked.union(pages);
        if pages.is_empty() || cx.server().link(device).is_none() {
            self.note_silence(position, id.index(), device, pages);
            return BlockMap::EMPTY;
        }
        self.calls.ask(
            cx,
            (id.index(), pages),
            device,
            ShardBody::Read { position: id, batch: self.stripe.batch(), pages },
        );
        pages
    }

    fn decode(&mut self, cx: &mut GroupCx<'_, '_>, decoder: &mut Decoder) {
        let (scheme, decodable) = (self.stripe.scheme(), self.enough(&self.found));
        for shard in 0..scheme.width() {
            let lacking = self.wanted[shard].difference(self.found[shard]).intersection(decodable);
            for page in lacking.iter() {
                let sources = (0..scheme.width()).filter_map(|source| Some((source, self.pages.get(&(source, page))?)));
                let decoded = decoder.decode(scheme, &Vec::from_iter(sources.take(scheme.data())), shard);
                self.pages.insert((shard, page), decoded);
            }
            self.found[shard] = self.found[shard].union(lacking);
            cx.shared.counters.decoded_pages += u64::from(lacking.count());
        }
    }
}

/// The pages in a holder's answer to a read. `None` unless it is a good answer.
pub(crate) fn pages_in(answer: Option<ShardMessage>, asked: BlockMap) -> Option<Vec<(u16, Bytes)>> {
    let ShardMessage { body: ShardBody::Pages(pages), content, .. } = answer? else { return None };
    (pages.is_within(&asked) && content.verify(pages.count().into())).then_some(())?;
    let data = content
        .data
        .iter()
        .flat_map(|piece| piece.as_chunks::<BLOCK_BYTES>().0.iter().map(|page| piece.slice_ref(page)));
    Some(pages.iter().zip(data).collect())
}

/// True if the device has all of its position, and is known neither as slow nor as silent.
fn is_best(cx: &GroupCx<'_, '_>, position: &Position, device: DeviceId) -> bool {
    position.complete_holder() == Some(device)
        && cx.server().map().device(device).is_some_and(|device| !device.slow.is_set())
        && !cx.shared.silence.includes(device, cx.now())
}
