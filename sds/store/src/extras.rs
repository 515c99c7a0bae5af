//! What only some layers have, in as little memory as each kind of layer needs.

use sds_api::blockmap::BlockMap;
use sds_api::stripe::Stripe;

use crate::cold::Cold;
use crate::pack::record::Pack;
use crate::sparse::loose::LooseBlocks;

/// Blocks that are neither cold nor in the layer's own units.
#[derive(Default)]
pub(crate) struct Scattered {
    /// They read as zeros, and hide older layers.
    zeroed: BlockMap,
    loose: LooseBlocks,
}

pub(crate) enum Extras {
    Uncoded(Scattered, Option<Box<Pack>>),
    /// Most coded layers have no scattered blocks. The memory that this saves pays for their place in the index of stripes.
    Coded(Stripe, Option<Box<Scattered>>),
}

const _: () =
    assert!(size_of::<Extras>() == size_of::<Scattered>() + size_of::<usize>(), "a stripe costs others nothing");

impl Extras {
    pub(crate) fn new(zeroed: BlockMap, cold: Option<Cold>, loose: LooseBlocks) -> Self {
        let scattered = Scattered { zeroed, loose };
        match cold {
            None => Self::Uncoded(scattered, None),
            Some(Cold::Pack(pack)) => Self::Uncoded(scattered, Some(pack)),
            Some(Cold::Stripe(stripe)) => {
                let is_needed = !zeroed.is_empty() || !scattered.loose.is_empty();
                Self::Coded(stripe, is_needed.then(|| Box::new(scattered)))
            }
        }
    }

    fn scattered(&self) -> Option<&Scattered> {
        match self {
            Self::Uncoded(scattered, _) => Some(scattered),
            Self::Coded(_, scattered) => scattered.as_deref(),
        }
    }

    pub(crate) fn zeroed(&self) -> BlockMap {
        self.scattered().map_or(BlockMap::EMPTY, |scattered| scattered.zeroed)
    }

    pub(crate) fn loose(&self) -> &LooseBlocks {
        self.scattered().map_or(LooseBlocks::NONE, |scattered| &scattered.loose)
    }

    pub(crate) fn take_loose(&mut self) -> LooseBlocks {
        match self {
            Self::Uncoded(scattered, _) => std::mem::take(&mut scattered.loose),
            Self::Coded(_, Some(scattered)) => std::mem::take(&mut scattered.loose),
            Self::Coded(_, None) => LooseBlocks::default(),
        }
    }

    pub(crate) fn pack(&self) -> Option<&Pack> {
        if let Self::Uncoded(_, pack) = self { pack.as_deref() } else { None }
    }

    pub(crate) fn stripe(&self) -> Option<&Stripe> {
        if let Self::Coded(stripe, _) = self { Some(stripe) } else { None }
    }

    /// The blocks in its pack or its stripe.
    pub(crate) fn cold(&self) -> BlockMap {
        match self {
            Self::Uncoded(_, pack) => pack.as_ref().map_or(BlockMap::EMPTY, |pack| pack.cold),
            Self::Coded(stripe, _) => stripe.cold,
        }
    }

    pub(crate) fn take_cold(&mut self) -> Option<Cold> {
        match self {
            Self::Uncoded(_, pack) => pack.take().map(Cold::Pack),
            Self::Coded(stripe, scattered) => {
                let stripe = stripe.clone();
                *self = Self::Uncoded(scattered.take().map(|scattered| *scattered).unwrap_or_default(), None);
                Some(Cold::Stripe(stripe))
            }
        }
    }

    /// Without the description of its pack or its stripe.
    pub(crate) fn memory_bytes(&self) -> usize {
        let apart = if matches!(self, Self::Coded(_, Some(_))) { size_of::<Scattered>() } else { 0 };
        size_of::<Self>() + apart + self.loose().memory_bytes()
    }
}
