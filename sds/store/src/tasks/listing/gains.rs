//! What dropping a layer, or merging it with older ones, would free. This reads only the index.

use std::hash::{Hash, Hasher};

use mdm_api::coding::Scheme;
use mdm_api::epoch::SnapSeq;
use mdm_api::gain::Gain;
use mdm_api::ids::PgId;
use sds_api::block::{AU_BLOCKS, AU_BYTES, BLOCK_BYTES, CHUNK_AUS, ChunkId, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::listing::FamilyKey;
use sds_api::merge::{LayerMaps, MergeRoom, segment_space};
use sds_api::recoding::{Choice, CodedSizes, SAVED_BLOCKS_MIN, Situation};
use sds_api::stripe::{ImageLayout, Stripe};

use crate::journal::record::NO_AU;
use crate::layer::{Effect, Layer};
use crate::state::State;

/// The most layers of a chunk that are visited for one of them (I45).
const DEPTH_MAX: usize = 4096;

/// What decides the space of a layer, or of several merged ones.
#[derive(Clone, Copy, Default)]
struct Shape {
    maps: LayerMaps,
    /// The blocks that are in units of their own segments.
    in_units: BlockMap,
    cold: BlockMap,
    cold_bytes: i64,
    /// Of its stripe, which has the cold blocks.
    shards: Option<Shards>,
}

#[derive(Clone, Copy)]
struct Shards {
    scheme: Scheme,
    /// The pages of each.
    pages: u16,
    /// Where they begin in their shard layers, if they end those. Their last segment may then take a whole unit.
    last_from: Option<u16>,
    /// The size of the data after compression.
    image_percent: usize,
}

impl Shards {
    fn of(state: &State, pg: PgId, stripe: &Stripe) -> Self {
        let (scheme, first, pages) = (stripe.scheme(), stripe.pages().first(), stripe.pages().count());
        let image_percent = match stripe.layout() {
            ImageLayout::Plain(_) => 100,
            ImageLayout::Packed(_) => {
                (100 * scheme.data() * usize::from(pages) / usize::from(stripe.cold.count())).min(100)
            }
        };
        let later = state.table.coded_layers(pg, stripe.batch().number).filter_map(|(_, layer)| layer.stripe());
        let mut of_batch = later.take_while(|other| other.batch().number == stripe.batch().number);
        let last_from = of_batch.all(|other| other.pages().first() <= first).then_some(first);
        Self { scheme, pages, last_from, image_percent }
    }

    fn taken_blocks(self) -> usize {
        let tail = self.last_from.map_or(0, |first| (first + self.pages) % AU_BLOCKS);
        self.scheme.width() * usize::from(self.pages + segment_space(tail) - tail)
    }

    /// A stripe stands for one more copy than it has parity shards.
    fn copies(self) -> usize {
        self.scheme.parity() + 1
    }
}

fn segments(blocks: BlockMap) -> [u16; CHUNK_AUS] {
    let bytes = blocks.to_bytes();
    std::array::from_fn(|segment| u16::from_le_bytes([bytes[2 * segment], bytes[2 * segment + 1]]))
}

fn whole_segments(is_meant: impl Fn(usize) -> bool) -> BlockMap {
    BlockMap::from_bytes(std::array::from_fn(|byte| if is_meant(byte / 2) { u8::MAX } else { 0 }))
}

impl Shape {
    /// Writes and trims count before they are applied.
    fn of(state: &State, layer: &Layer) -> Self {
        let mut maps = layer.maps();
        for pending in layer.pending().filter(|pending| pending.effect != Effect::Merge) {
            let mut change = LayerMaps::default();
            if pending.writes() { &mut change.present } else { &mut change.zeroed }.insert_range(pending.blocks);
            maps = change.over(maps);
        }
        Self {
            maps,
            in_units: layer.plain().intersection(whole_segments(|segment| layer.aus[segment] != NO_AU)),
            cold: layer.cold(),
            cold_bytes: layer.pack().map_or(0, |pack| pack.units().count() * AU_BYTES) as i64,
            shards: layer.stripe().map(|stripe| Shards::of(state, layer.pg(), stripe)),
        }
    }

    /// Loose blocks that replace compressed ones are expected to compress as well as those did.
    fn over(self, older: Self, room: MergeRoom) -> Self {
        if self.shards.is_some() || older.shards.is_some() {
            return self.over_with_stripe(older).settled(room);
        }
        let loose = self.maps.present.difference(self.in_units).difference(self.cold);
        let cold = older.cold.difference(self.maps.hidden().difference(loose));
        let cold_bytes = older.cold_bytes * i64::from(cold.count()) / i64::from(older.cold.count().max(1));
        Self {
            maps: self.maps.over(older.maps),
            in_units: older.in_units.difference(self.maps.hidden()).union(self.in_units),
            cold: cold.union(self.cold),
            cold_bytes: cold_bytes + self.cold_bytes,
            shards: None,
        }
    }

    /// A layer has one stripe, so only the one with more visible blocks stays. All other blocks become plain.
    fn over_with_stripe(self, older: Self) -> Self {
        let stripes = [(older.shards, older.cold.difference(self.maps.hidden())), (self.shards, self.cold)];
        let stripes = stripes.into_iter().filter(|(shards, cold)| shards.is_some() && !cold.is_empty());
        let (shards, cold) = stripes.max_by_key(|(_, cold)| cold.count()).unwrap_or_default();
        let in_units = older.in_units.difference(self.maps.hidden()).union(self.in_units);
        Self { maps: self.maps.over(older.maps), in_units, cold, cold_bytes: 0, shards }
    }

    /// What the encoder makes of it once it is cold.
    fn settled(self, room: MergeRoom) -> Self {
        let Some(shards) = self.shards else { return self };
        let unpacked = Self { cold: BlockMap::EMPTY, shards: None, ..self };
        let image = (usize::from(self.maps.present.count()) * shards.image_percent).div_ceil(100);
        let sizes = CodedSizes {
            scheme: shards.scheme,
            shards: shards.scheme.width() * usize::from(shards.pages),
            plain: self.plain_blocks().into(),
            mirrored: usize::from(unpacked.plain_blocks()) * shards.image_percent / 100,
            image,
        };
        let at_rest = Situation::at_rest(shards.copies(), Some(shards.scheme), SAVED_BLOCKS_MIN);
        match (Situation { has_spare_room: room.growth_units > 0, ..at_rest }).choose(sizes) {
            Choice::Stay | Choice::Wait => self,
            Choice::Mirror | Choice::Shrink { by_stripe: false, .. } => unpacked,
            Choice::Encode | Choice::Shrink { by_stripe: true, .. } => {
                let shards = Some(Shards { pages: image.div_ceil(shards.scheme.data()) as u16, ..shards });
                Self { in_units: BlockMap::EMPTY, cold: self.maps.present, shards, ..self }
            }
        }
    }

    /// True if its merge with an older layer would decompress data, and the device has no room for that.
    fn waits_for_room(self, older: Self, room: MergeRoom) -> bool {
        let are_packed = [older, self].map(|shape| !shape.cold.is_empty());
        are_packed.contains(&true)
            && !room.allows_growth(CHUNK_AUS as u64, are_packed)
            && self.maps.grows(older.maps, are_packed)
    }

    /// What it takes if it is not merged with the layers that hide these blocks.
    fn taken_under(self, hidden: BlockMap, room: MergeRoom) -> Gain {
        let maps = LayerMaps { zeroed: self.maps.freeable(hidden, !self.cold.is_empty()), ..LayerMaps::default() };
        Self { maps, ..Self::default() }.over(self, room).taken(true)
    }

    /// The space of its plain blocks.
    fn plain_blocks(self) -> u16 {
        let plain = segments(self.maps.present.difference(self.cold));
        let blocks = plain.into_iter().zip(segments(self.in_units)).map(|(plain, in_unit)| {
            if plain & in_unit == 0 { segment_space(plain.count_ones() as u16) } else { AU_BLOCKS }
        });
        blocks.sum()
    }

    /// `is_lowest`: no layer is below it, so it is dropped if it has no data.
    fn taken(self, is_lowest: bool) -> Gain {
        let shard_bytes = self.shards.map_or(0, |shards| shards.taken_blocks() * BLOCK_BYTES / shards.copies());
        Gain {
            bytes: (usize::from(self.plain_blocks()) * BLOCK_BYTES + shard_bytes) as i64 + self.cold_bytes,
            records: i64::from(!is_lowest || !self.maps.present.is_empty()),
        }
    }
}

/// Hashes figures that change whenever the shapes of a family's layers in a group do, or what those layers can see.
pub(crate) fn hash_family(state: &State, pg: PgId, key: FamilyKey, hasher: &mut impl Hasher) {
    let Some(family) = state.table.group(pg).and_then(|group| group.families.get(&key)) else { return };
    (family.layers(), family.bytes, family.written, state.branches.ancestors(key)).hash(hasher);
    state
        .space
        .reservations()
        .covers(LayerKey { chunk: ChunkId { vtree: key.0, index: 0 }, snap_seq: key.1 })
        .hash(hasher);
    // Compression and coding change shapes without a write. They are counted only for the whole device.
    state.table.cold_figures().hash(hasher);
}

/// Calls `note` with each layer that this one forms a [`mdm_api::gain::LayerPair`] with, and the gain of that pair.
pub(crate) fn layer_gains(state: &State, key: LayerKey, room: MergeRoom, mut note: impl FnMut(SnapSeq, Gain)) {
    let Some(own) = state.table.get(&key).map(|layer| Shape::of(state, layer)) else { return };
    let taken = own.taken(false);
    note(key.snap_seq, taken);
    let hidden = own.maps.hidden();
    let is_thick = state.space.reservations().covers(key);
    let touched = whole_segments(|segment| is_thick || hidden.touches_au(segment));
    let is_seen = state.branches.seen_from(key);
    let older = state.table.layers().through(key).take(DEPTH_MAX).skip(1);
    let mut older = older.filter(|layer| is_seen(layer.key.snap_seq)).peekable();
    let (mut below, mut noted) = (Shape::default(), Gain::default());
    let mut stays_apart = false;
    while let Some(layer) = older.next() {
        let (shape, between) = (Shape::of(state, layer), below.maps.hidden());
        stays_apart = stays_apart || !is_thick && own.over(below, room).waits_for_room(shape, room);
        below = below.over(shape, room);
        let is_lowest = older.peek().is_none();
        let merged = own.over(below, room);
        // What moves into the layer of a thick volume takes space that is reserved already.
        let growth = if is_thick { Gain::default() } else { merged.taken(is_lowest) - taken };
        let gain = if stays_apart {
            noted + shape.taken_under(between, room) - shape.taken_under(between.union(hidden), room)
        } else {
            below.taken(is_lowest) - growth
        };
        note(layer.key.snap_seq, gain - noted);
        noted = gain;
        // Layers further down can change only whether an empty result is dropped.
        if touched.is_within(&below.maps.hidden()) && !merged.maps.present.is_empty() {
            break;
        }
    }
}
