//! Finds blocks again that have failed their checksums, although their holders took all pages for good (P3).
//!
//! Nobody knows which shard is wrong. So it reads the same pages of all shards, and decodes from each sufficient set of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use sds_api::blockmap::BlockMap;
use sds_api::shards::ShardBody;
use sds_api::stripe::Stripe;

use crate::calls::Calls;
use crate::code::Decoder;
use crate::cx::GroupCx;
use crate::gather::pages_in;
use crate::image::{self, PagePlace};

pub(crate) struct CrossCheck {
    /// With only the blocks that have failed, and their checksums.
    stripe: Stripe,
    checksums: Vec<u32>,
    calls: Calls<(usize, BlockMap)>,
    pages: BTreeMap<PagePlace, Bytes>,
    is_unanswered: bool,
}

impl CrossCheck {
    /// `None` if no cold block of the stripe is missing from `blocks`.
    pub(crate) fn begin(
        cx: &mut GroupCx<'_, '_>,
        (stripe, checksums): (&Stripe, &[u32]),
        blocks: &[Option<Bytes>],
    ) -> Option<Self> {
        blocks.contains(&None).then_some(())?;
        let failed = stripe.cold.iter().zip(checksums).zip(blocks).filter(|(_, bytes)| bytes.is_none());
        let (failed, checksums): (Vec<u16>, Vec<u32>) = failed.map(|(block, _)| block).unzip();
        let stripe = stripe.restricted_to(failed.into_iter().collect())?;
        let pages = image::needed_pages(&stripe).into_iter().fold(BlockMap::EMPTY, BlockMap::union);
        let mut calls = Calls::default();
        for (position, at) in cx.config()?.row(stripe.scheme())?.iter() {
            let question = ShardBody::Read { position, batch: stripe.batch(), pages };
            at.holder.into_iter().for_each(|holder| calls.ask(cx, (position.index(), pages), holder, question.clone()));
        }
        Some(Self { stripe, checksums, calls, pages: BTreeMap::new(), is_unanswered: false })
    }

    /// Takes the answers. False while questions are open.
    pub(crate) fn advance(&mut self, cx: &mut GroupCx<'_, '_>) -> bool {
        for ((shard, asked), _, answer) in self.calls.take_ended(cx) {
            match pages_in(answer, asked) {
                Some(pages) => self.pages.extend(pages.into_iter().map(|(page, bytes)| ((shard, page), bytes))),
                None => self.is_unanswered = true,
            }
        }
        self.calls.open().next().is_none()
    }

    /// Fills the gaps in `blocks`, as far as it can. False if one is left that an absent holder might fill.
    pub(crate) fn complete(&self, decoder: &mut Decoder, blocks: &mut [Option<Bytes>]) -> bool {
        let found = image::cross_checked_blocks(&self.stripe, &self.checksums, decoder, |place| self.pages.get(&place));
        blocks.iter_mut().filter(|block| block.is_none()).zip(found).for_each(|(block, found)| *block = found);
        !self.is_unanswered || !blocks.contains(&None)
    }

    pub(crate) fn close(self, cx: &mut GroupCx<'_, '_>) {
        self.calls.close(cx);
    }
}
