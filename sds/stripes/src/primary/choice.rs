//! Chooses between copies and shards for one layer, by the space that each would take in the pool.

use mdm_api::coding::Scheme;
use sds_api::block::CHUNK_BLOCKS;
use sds_api::recoding::{Choice, CodedSizes, Situation, shard_blocks};
use sds_api::stripe::{LayerSpace, Stripe};

use crate::image::needed_pages;
use crate::limits::BATCH_LAYERS;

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
    let (blocks, stored) = (usize::from(layer.blocks), usize::from(layer.stored));
    let Some(stripe) = &layer.stripe else {
        // A compressed layer gives an image of about its present size.
        let pays = |scheme| situation.pays(situation.copies * stored, shard_blocks(scheme, blocks.min(stored)));
        return match (situation.scheme.is_some_and(pays), situation.is_cold) {
            (false, _) => Choice::Stay,
            (true, false) => Choice::Wait,
            (true, true) => Choice::Encode,
        };
    };
    let image = live_pages(stripe) + blocks.saturating_sub(stripe.cold.count().into());
    situation.choose(CodedSizes {
        scheme: stripe.scheme(),
        shards: stripe.scheme().width() * usize::from(stripe.pages().count()),
        plain: stored,
        // Copies would be compressed as well as the stripe is.
        mirrored: usize::from(layer.unpacked) * image.min(blocks) / blocks.max(1),
        image,
    })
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
        Situation::at_rest(2, scheme("4+1"), 32)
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
        assert_eq!(choose(&coded(3), Situation { is_old: false, ..cold() }), Choice::Wait);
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

    /// The same chunk, of which only the first blocks were not discarded.
    fn discarded(blocks: u16) -> LayerSpace {
        let mut layer = coded(0);
        layer.stripe = layer.stripe.and_then(|stripe| stripe.restricted_to((0..blocks).collect())).map(Box::new);
        (layer.blocks, layer.unpacked) = (blocks, blocks.next_multiple_of(16));
        layer
    }

    #[test]
    fn without_spare_room_a_stripe_shrinks_once_discards_free_a_fifth_whatever_its_age() {
        let short = Situation { has_spare_room: false, is_cold: false, is_old: false, ..cold() };
        let shrink = |by_copies| Choice::Shrink { by_stripe: true, by_copies };
        assert_eq!(
            [224, 192, 48, 1].map(|blocks| choose(&discarded(blocks), short)),
            [Choice::Stay, shrink(false), shrink(true), shrink(true)]
        );
        assert_eq!(choose(&discarded(224), Situation { is_full: true, ..short }), shrink(false));
        assert_eq!(choose(&coded(2), Situation { is_full: true, ..short }), Choice::Stay, "overwrites free nothing");
        let off = Situation { scheme: None, ..short };
        assert_eq!(choose(&discarded(48), off), Choice::Shrink { by_stripe: false, by_copies: true });
    }

    #[test]
    fn a_stripe_of_another_scheme_moves_whatever_its_age() {
        assert_eq!(choose(&coded(0), Situation { scheme: scheme("2+1"), is_old: false, ..cold() }), Choice::Encode);
    }
}
