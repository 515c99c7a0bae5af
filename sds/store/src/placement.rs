//! Where the blocks of a layer are, apart from the layer: merges and repacking plan with it.

use sds_api::block::CHUNK_AUS;
use sds_api::blockmap::BlockMap;
use sds_api::merge::LayerMaps;
use sds_api::stripe::Stripe;

use crate::journal::record::NO_AU;
use crate::pack::record::Pack;
use crate::sparse::loose::{Address, LooseBlocks};

/// What has one owner in the data area.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataPlace {
    Unit(u32),
    /// A block of a shared unit.
    Loose(Address),
}

#[derive(Clone, Debug)]
pub(crate) struct Placement {
    pub(crate) maps: LayerMaps,
    pub(crate) aus: [u32; CHUNK_AUS],
    pub(crate) pack: Option<Box<Pack>>,
    pub(crate) stripe: Option<Box<Stripe>>,
    pub(crate) loose: LooseBlocks,
}

impl Default for Placement {
    fn default() -> Self {
        Self {
            maps: LayerMaps::default(),
            aus: [NO_AU; CHUNK_AUS],
            pack: None,
            stripe: None,
            loose: LooseBlocks::default(),
        }
    }
}

impl Placement {
    pub(crate) fn cold(&self) -> BlockMap {
        let of_stripe = || self.stripe.as_ref().map_or(BlockMap::EMPTY, |stripe| stripe.cold);
        self.pack.as_ref().map_or_else(of_stripe, |pack| pack.cold)
    }

    pub(crate) fn plain(&self) -> BlockMap {
        self.maps.present.difference(self.cold())
    }

    pub(crate) fn address(&self, block: u16) -> Option<Address> {
        self.loose.address(&self.aus, block)
    }

    /// The part of its pack that these blocks need.
    pub(crate) fn pack_of(&self, blocks: BlockMap) -> Option<Box<Pack>> {
        let mut pack = self.pack.clone()?;
        pack.cold = pack.cold.intersection(blocks);
        pack.release_unneeded(drop);
        (!pack.cold.is_empty()).then_some(pack)
    }

    /// Only the places of these blocks.
    pub(crate) fn restricted_to(&self, blocks: BlockMap) -> Self {
        let coded = self.stripe.as_ref().map_or(BlockMap::EMPTY, |stripe| stripe.cold);
        let blocks = blocks.difference(coded);
        let plain = self.plain().intersection(blocks);
        let mut loose = self.loose.clone();
        loose.remove_if(|block| !blocks.contains(block)).for_each(drop);
        Self {
            maps: LayerMaps { present: self.maps.present.intersection(blocks), zeroed: BlockMap::EMPTY },
            aus: std::array::from_fn(|segment| if plain.touches_au(segment) { self.aus[segment] } else { NO_AU }),
            pack: self.pack_of(blocks),
            stripe: None,
            loose,
        }
    }

    /// All that it has in the data area.
    pub(crate) fn places(&self) -> impl Iterator<Item = DataPlace> {
        self.units().map(DataPlace::Unit).chain(self.loose.addresses().map(DataPlace::Loose))
    }

    /// Its own units, with its containers.
    pub(crate) fn units(&self) -> impl Iterator<Item = u32> {
        self.aus.iter().copied().filter(|unit| *unit != NO_AU).chain(self.pack.iter().flat_map(|pack| pack.units()))
    }
}

#[cfg(test)]
impl Placement {
    /// A layer with segments of all kinds, whose units are among the thousand from `first` on.
    pub(crate) fn random(random: &mut random::Random, first: u32) -> Self {
        let mut layer = Self::default();
        let mut cold = BlockMap::EMPTY;
        let is_packed = random.chance(30);
        for segment in 0..CHUNK_AUS {
            let density = [0, 10, 40, 90, 100][random.index(5)];
            let is_cold = is_packed && random.chance(50);
            for block in BlockMap::ALL.in_segment(segment).iter() {
                if random.chance(density) {
                    layer.maps.present.insert(block);
                    if is_cold && random.chance(95) {
                        cold.insert(block);
                    }
                } else if random.chance(20) {
                    layer.maps.zeroed.insert(block);
                }
            }
            let plain = layer.maps.present.difference(cold).in_segment(segment);
            if crate::sparse::loose::may_be_loose(&layer.maps.present, &cold, segment) && random.chance(70) {
                for block in plain.iter() {
                    let address = Address { unit: first + 100 + u32::from(block), index: random.below(16) as u8 };
                    layer.loose.insert(block, address);
                }
            } else if !plain.is_empty() {
                layer.aus[segment] = first + segment as u32;
            }
        }
        let pack = Pack { cold, sizes: crate::pack::sizes::Sizes([0; _]), containers: [NO_AU; _] };
        layer.pack = (!cold.is_empty()).then(|| Box::new(pack));
        layer
    }
}
