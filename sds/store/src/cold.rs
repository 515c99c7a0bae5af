//! The blocks of a layer that are not in plain units. A layer has a pack or a stripe, never both.

use sds_api::blockmap::BlockMap;
use sds_api::stripe::Stripe;

use crate::pack::record::Pack;

pub(crate) enum Cold {
    Pack(Box<Pack>),
    /// To the store, a stripe is a pack whose pages are on other devices.
    Stripe(Stripe),
}

impl Cold {
    pub(crate) fn of(pack: Option<&Pack>, stripe: Option<&Stripe>) -> Option<Self> {
        stripe.cloned().map(Self::Stripe).or_else(|| pack.cloned().map(Box::new).map(Self::Pack))
    }

    pub(crate) fn blocks(&self) -> BlockMap {
        match self {
            Self::Pack(pack) => pack.cold,
            Self::Stripe(stripe) => stripe.cold,
        }
    }

    /// These blocks are not cold any more. Frees the containers that only they needed.
    pub(crate) fn remove(&mut self, blocks: BlockMap, free: impl FnMut(u32)) {
        match self {
            Self::Pack(pack) => {
                pack.cold = pack.cold.difference(blocks);
                pack.release_unneeded(free);
            }
            Self::Stripe(stripe) => stripe.cold = stripe.cold.difference(blocks),
        }
    }
}
