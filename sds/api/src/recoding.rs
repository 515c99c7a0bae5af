//! When a stripe is replaced by another one, or by copies. The encoder follows this rule, and forecasts of freed space apply it.

use mdm_api::coding::Scheme;
use mdm_api::mutants::{self, Mutant};

/// An encoding must save so many blocks over all copies by default: two allocation units.
pub const SAVED_BLOCKS_MIN: usize = 32;
/// It must also save this part of the space.
const SAVED_PART_MIN: usize = 5;

/// What becomes of a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Nothing changes until the layer or the settings do.
    Stay,
    /// It may be due when more time has passed.
    Wait,
    /// It gets a new stripe.
    Encode,
    /// Its coded blocks become plain again.
    Mirror,
    /// Discards have left its stripe too large, and space is short. The replacement may pass the limit for writes (P12).
    Shrink {
        /// A smaller stripe frees space.
        by_stripe: bool,
        /// Copies do. They are the way out while the group cannot encode.
        by_copies: bool,
    },
}

/// What is known beside the layer's sizes.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// The pool's number of copies.
    pub copies: usize,
    /// `None` if the layer must not be coded.
    pub scheme: Option<Scheme>,
    /// See [`SAVED_BLOCKS_MIN`].
    pub saved_blocks_min: usize,
    /// It has not changed for the pool's time.
    pub is_cold: bool,
    /// Its stripe is that old.
    pub is_old: bool,
    /// There is space for its copies beside its shards.
    pub has_spare_room: bool,
    /// Writes have waited for space lately.
    pub is_full: bool,
}

/// The sizes of a coded layer, in blocks.
#[derive(Clone, Copy, Debug)]
pub struct CodedSizes {
    /// The scheme of its stripe.
    pub scheme: Scheme,
    /// What all its shards take.
    pub shards: usize,
    /// What its plain blocks take in one copy.
    pub plain: usize,
    /// What one copy would take without the stripe.
    pub mirrored: usize,
    /// What a new stripe would cut into shards.
    pub image: usize,
}

/// The blocks that all shards of an image take.
pub fn shard_blocks(scheme: Scheme, image: usize) -> usize {
    scheme.width() * image.div_ceil(scheme.data()).max(1)
}

impl Situation {
    /// For a layer that is left alone for long, in a pool that has space.
    pub fn at_rest(copies: usize, scheme: Option<Scheme>, saved_blocks_min: usize) -> Self {
        Self { copies, scheme, saved_blocks_min, is_cold: true, is_old: true, has_spare_room: true, is_full: false }
    }

    fn frees(&self, before: usize, after: usize) -> bool {
        before.saturating_sub(after) >= self.saved_blocks_min.max(1)
    }

    /// True if the saving is worth the work.
    pub fn pays(&self, before: usize, after: usize) -> bool {
        self.frees(before, after) && (before - after) * SAVED_PART_MIN >= before
    }

    /// What becomes of a coded layer.
    pub fn choose(&self, sizes: CodedSizes) -> Choice {
        let (shards, mirrored) = (sizes.shards, self.copies * sizes.mirrored);
        let is_short = (self.is_full || !self.has_spare_room) && !mutants::is_on(Mutant::KeepHollowStripes);
        let fresh = self.scheme.map(|scheme| shard_blocks(scheme, sizes.image));
        // Overwritten blocks count in the new stripe too, so only discards make it smaller.
        let is_smaller = |fresh| self.pays(shards, fresh) || self.is_full && self.frees(shards, fresh);
        let (by_stripe, by_copies) =
            (fresh.is_some_and(is_smaller), 2 * mirrored <= shards && self.frees(shards, mirrored));
        if is_short && (by_stripe || by_copies) {
            return Choice::Shrink { by_stripe, by_copies };
        }
        let Some(fresh) = fresh else { return Choice::Mirror };
        let present = self.copies * sizes.plain + shards;
        let is_worn = 2 * present.saturating_sub(fresh) >= mirrored.saturating_sub(fresh) && present > fresh;
        let is_elsewhere = Some(sizes.scheme) != self.scheme;
        // A stripe that is still whole stays. The size of its copies is only an estimate, and they would be encoded again.
        let is_wasteful = present > mirrored.max(fresh) && self.has_spare_room && !self.is_full;
        let beats_copies = self.pays(mirrored, fresh);
        let is_renewed =
            is_worn && (self.is_old || self.is_full) && (beats_copies || is_short && self.pays(present, fresh));
        if is_wasteful && !self.is_cold || (is_wasteful || is_elsewhere) && !beats_copies {
            Choice::Mirror
        } else if is_elsewhere || is_renewed {
            Choice::Encode
        } else if is_worn {
            Choice::Wait
        } else {
            Choice::Stay
        }
    }
}
