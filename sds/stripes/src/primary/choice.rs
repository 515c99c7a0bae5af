//! Chooses between copies and shards for one layer, by the space that each would take in the pool.

use mdm_api::coding::Scheme;
use sds_api::block::CHUNK_BLOCKS;
use sds_api::stripe::{LayerSpace, Stripe};

use crate::image::needed_pages;
use crate::limits::BATCH_LAYERS;

/// An encoding must save this part of the space.
const SAVED_PART_MIN: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// Nothing changes until the layer or the settings do.
    Stay,
    /// It may be due when more time has passed.
    Wait,
    Encode,
    Mirror,
}

/// What is known beside the layer's sizes.
#[derive(Clone, Copy)]
pub(super) struct Situation {
    pub(super) copies: usize,
    /// `None` if the layer must not be coded.
    pub(super) scheme: Option<Scheme>,
    pub(super) saved_blocks_min: usize,
    /// It has not changed for the pool's time.
    pub(super) is_cold: bool,
    /// Its stripe is that old, or the pool is full.
    pub(super) may_renew: bool,
    /// There is space for its copies beside its shards.
    pub(super) has_spare_room: bool,
}

/// The pages of the image that the stripe's cold blocks need.
pub(super) fn live_pages(stripe: &Stripe) -> usize {
    needed_pages(stripe).iter().map(|pages| usize::from(pages.count())).sum()
}

/// How many of the first layers, which have so many blocks, fit one shard layer.
pub(super) fn batch_layers(scheme: Scheme, blocks: impl Iterator<Item = u16>) -> usize {
    let fitting = blocks.take(BATCH_LAYERS).scan(usize::from(CHUNK_BLOCKS), |room, blocks| {
        *room = room.checked_sub(usize::from(blocks).div_ceil(scheme.data()))?;
        Some(())
    });
    fitting.count()
}

pub(super) fn choose(layer: &LayerSpace, situation: Situation) -> Choice {
    let Situation { copies, scheme, saved_blocks_min, is_cold, may_renew, has_spare_room } = situation;
    let (blocks, stored, unpacked) =
        (usize::from(layer.blocks), usize::from(layer.stored), usize::from(layer.unpacked));
    let coded = |scheme: Scheme, image: usize| scheme.width() * image.div_ceil(scheme.data()).max(1);
    let pays = |before: usize, after: usize| {
        let saved = before.saturating_sub(after);
        saved >= saved_blocks_min.max(1) && saved * SAVED_PART_MIN >= before
    };
    let Some(stripe) = &layer.stripe else {
        // A compressed layer gives an image of about its present size.
        let is_wanted = scheme.is_some_and(|scheme| pays(copies * stored, coded(scheme, blocks.min(stored))));
        return match (is_wanted, is_cold) {
            (false, _) => Choice::Stay,
            (true, false) => Choice::Wait,
            (true, true) => Choice::Encode,
        };
    };
    let Some(scheme) = scheme else { return Choice::Mirror };
    let cold = usize::from(stripe.cold.count());
    let image = live_pages(stripe) + blocks.saturating_sub(cold);
    let present = copies * stored + stripe.scheme().width() * usize::from(stripe.pages().count());
    // Copies would be compressed as well as the stripe is.
    let (mirrored, fresh) = (copies * unpacked * image.min(blocks) / blocks.max(1), coded(scheme, image));
    let is_worn = 2 * present.saturating_sub(fresh) >= mirrored.saturating_sub(fresh) && present > fresh;
    let is_elsewhere = stripe.scheme() != scheme;
    // A stripe that is still whole stays. The size of its copies is only an estimate, and they would be encoded again.
    let is_wasteful = present > mirrored.max(fresh) && has_spare_room;
    if is_wasteful && !is_cold || (is_wasteful || is_elsewhere) && !pays(mirrored, fresh) {
        Choice::Mirror
    } else if is_elsewhere || is_worn && may_renew && pays(mirrored, fresh) {
        Choice::Encode
    } else if is_worn {
        Choice::Wait
    } else {
        Choice::Stay
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::Term;
    use sds_api::block::BlockRange;
    use sds_api::blockmap::BlockMap;
    use sds_api::stripe::{BatchId, ImageLayout};

    use super::*;

    fn scheme(text: &str) -> Option<Scheme> {
        text.parse().ok()
    }

    fn cold() -> Situation {
        Situation {
            copies: 2,
            scheme: scheme("4+1"),
            saved_blocks_min: 32,
            is_cold: true,
            may_renew: true,
            has_spare_room: true,
        }
    }

    fn plain(blocks: u16, stored: u16) -> LayerSpace {
        let mut layer = LayerSpace::default();
        (layer.blocks, layer.stored, layer.unpacked) = (blocks, stored, blocks.next_multiple_of(16));
        layer
    }

    /// A whole chunk in 4+1, of which so many segments were overwritten.
    fn coded(segments: u16) -> LayerSpace {
        let (cold, place) =
            ((16 * segments..256).collect(), (BatchId::new(1, Term(1)), BlockRange::new(0, 64).unwrap()));
        let mut layer = plain(256, 16 * segments);
        layer.stripe =
            Some(Box::new(Stripe::new(cold, ImageLayout::Plain(BlockMap::ALL), place, scheme("4+1").unwrap(), [0; 6])));
        layer
    }

    #[test]
    fn a_cold_layer_is_encoded_if_that_saves_a_fifth_and_two_units() {
        assert_eq!(choose(&plain(256, 256), cold()), Choice::Encode);
        assert_eq!(choose(&plain(256, 256), Situation { is_cold: false, ..cold() }), Choice::Wait);
        assert_eq!(choose(&plain(256, 256), Situation { scheme: None, ..cold() }), Choice::Stay);
        assert_eq!(choose(&plain(32, 32), cold()), Choice::Stay);
        assert_eq!(choose(&plain(256, 32), cold()), Choice::Stay, "its pack is too small");
    }

    #[test]
    fn a_stripe_is_renewed_once_overwrites_have_taken_half_of_its_saving() {
        assert_eq!(
            [0, 2, 3].map(|segments| choose(&coded(segments), cold())),
            [Choice::Stay, Choice::Stay, Choice::Encode]
        );
        assert_eq!(choose(&coded(3), Situation { may_renew: false, ..cold() }), Choice::Wait);
    }

    #[test]
    fn a_layer_is_mirrored_again_if_it_is_hot_and_takes_more_than_copies_or_if_coding_is_off() {
        let hot = Situation { is_cold: false, ..cold() };
        assert_eq!([6, 7].map(|segments| choose(&coded(segments), hot)), [Choice::Encode, Choice::Mirror]);
        assert_eq!(choose(&coded(7), cold()), Choice::Encode);
        assert_eq!(choose(&coded(7), Situation { has_spare_room: false, ..hot }), Choice::Encode);
        assert_eq!(choose(&coded(0), Situation { scheme: None, ..cold() }), Choice::Mirror);
    }

    #[test]
    fn a_layer_that_was_just_encoded_stays_so_at_every_size() {
        for (scheme, blocks) in
            Scheme::ALL.into_iter().flat_map(|scheme| (1..=256_u16).map(move |blocks| (scheme, blocks)))
        {
            let place = (BatchId::new(1, Term(1)), BlockRange::new(0, blocks.div_ceil(scheme.data() as u16)).unwrap());
            let (all, mut layer) = (BlockMap::from_iter(0..blocks), plain(blocks, 0));
            layer.unpacked = blocks;
            layer.stripe = Some(Box::new(Stripe::new(all, ImageLayout::Plain(all), place, scheme, [0; 6])));
            let situation = Situation { copies: scheme.parity() + 1, scheme: Some(scheme), ..cold() };
            assert_eq!(choose(&layer, situation), Choice::Stay, "{blocks} blocks with {scheme}");
        }
    }

    #[test]
    fn a_stripe_of_another_scheme_moves_whatever_its_age() {
        assert_eq!(choose(&coded(0), Situation { scheme: scheme("2+1"), may_renew: false, ..cold() }), Choice::Encode);
    }
}
