//! Adds up what the encoder would make of some layers once they are cold. It asks the encoder's own rules (`choice.rs`).

use std::collections::{BTreeMap, VecDeque};

use mdm_api::coding::Scheme;
use mdm_api::coding_estimate::{Figures, Usage};
use mdm_api::ids::PgId;
use sds_api::block::{AU_BLOCKS, BLOCK_BYTES};
use sds_api::merge::segment_space;
use sds_api::recoding::{Choice, Situation};
use sds_api::stripe::{ImageLayout, LayerSpace};
use sds_store::pack::estimate::{Trial, is_worthwhile};
use sds_store::store::{COLD_MEMORY_BYTES, POSITION_MEMORY_BYTES, SampledLayer, record_memory_bytes};

use super::choice::{batch_layers, choose, live_pages};

/// What compression has made of some layers, by the number of their units. Empty if the pool does not compress.
struct Trials(BTreeMap<u16, VecDeque<Trial>>);

impl Trials {
    /// One of a layer of about this size. They take turns, because their mean would hide which layers become too small to encode.
    fn next(&mut self, units: u16) -> Option<Trial> {
        let (_, alike) = self.0.iter_mut().min_by_key(|(own, _)| own.abs_diff(units)).filter(|_| units > 0)?;
        alike.rotate_left(1);
        alike.back().copied()
    }
}

/// One copy of a cold layer without erasure coding.
struct Mirrored {
    space: LayerSpace,
    /// The pages that an encoding would cut into shards.
    image: u16,
    memory_bytes: u64,
}

impl Mirrored {
    /// `trial` is asked what compression will make of a layer that has no pack yet.
    fn of(layer: &SampledLayer, trial: impl FnOnce() -> Option<Trial>) -> Self {
        let mut space = layer.space.clone();
        let (image, packed_units) = if let Some(stripe) = space.stripe.take() {
            let image = live_pages(&stripe) as u16 + space.blocks.saturating_sub(stripe.cold.count());
            let is_packed = matches!(stripe.layout(), ImageLayout::Packed(_));
            space.stored = space.unpacked;
            let units = image.div_ceil(AU_BLOCKS);
            (image, (is_packed && is_worthwhile((space.stored / AU_BLOCKS).into(), units.into())).then_some(units))
        } else if let Some(pages) = layer.packed_pages {
            (pages, None)
        } else if let Some(trial) = trial() {
            let scaled = |own: u16, after: u16, before: u16| {
                (u32::from(own) * u32::from(after)).div_ceil(u32::from(before.max(1))) as u16
            };
            let units = trial.packed_units.map(|units| scaled(layer.units, units, trial.units));
            (scaled(space.blocks, trial.pages, trial.blocks), units)
        } else {
            (space.blocks, None)
        };
        let memory_bytes = match packed_units {
            Some(_) => cold_memory_bytes(),
            None if layer.space.stripe.is_some() => record_memory_bytes(space.stored % AU_BLOCKS),
            None => layer.memory_bytes,
        };
        space.stored = packed_units.map_or(space.stored, |units| units * AU_BLOCKS);
        Self { image: image.min(space.blocks), space, memory_bytes }
    }
}

/// The memory of a record with a pack or a stripe.
fn cold_memory_bytes() -> u64 {
    record_memory_bytes(0) + COLD_MEMORY_BYTES
}

/// Layers whose shards share one record on each holder.
#[derive(Default)]
struct Batch {
    blocks: Vec<u16>,
    pages: u16,
}

impl Batch {
    /// What it takes on one holder.
    fn usage(&self) -> Usage {
        let blocks = self.pages / AU_BLOCKS * AU_BLOCKS + segment_space(self.pages % AU_BLOCKS);
        Usage::new(bytes(blocks), 1, record_memory_bytes(blocks % AU_BLOCKS))
    }
}

fn bytes(blocks: u16) -> u64 {
    u64::from(blocks) * BLOCK_BYTES as u64
}

/// The sums over a sample of layers, for all schemes that fit the pool's copies.
pub struct Tally {
    copies: u8,
    saved_blocks_min: usize,
    weight: u64,
    trials: Trials,
    figures: Figures,
    /// The batches that are not full yet. Only a sample that has all layers keeps the groups apart.
    open: BTreeMap<(Scheme, Option<PgId>), Batch>,
}

impl Tally {
    /// No layers yet. Each chunk of the sample will stand for `weight` chunks. `trials` is empty unless the pool compresses.
    pub fn new(copies: u8, saved_blocks_min: usize, weight: u64, trials: &[Trial]) -> Self {
        let mut by_units = BTreeMap::<u16, VecDeque<Trial>>::new();
        trials.iter().for_each(|trial| by_units.entry(trial.units).or_default().push_back(*trial));
        let (trials, figures) = (Trials(by_units), Figures::new(copies));
        Self { copies, saved_blocks_min, weight, trials, figures, open: BTreeMap::new() }
    }

    /// Adds a layer with all its copies. Those of a chunk must come together and oldest first, as they do for the encoder.
    /// `is_thick`: a thick volume writes to it, so it is not compressed either.
    pub fn add(&mut self, layer: &SampledLayer, is_thick: bool, stays_mirrored: bool) {
        let Self { copies, saved_blocks_min, weight, .. } = *self;
        let trial = || if is_thick { None } else { self.trials.next(layer.units) };
        let Mirrored { space, image, memory_bytes } = Mirrored::of(layer, trial);
        let (copy, times) = (Usage::new(bytes(space.stored), 1, memory_bytes), u64::from(copies));
        self.figures.mirrored.add(copy, times);
        self.figures.excluded_bytes += u64::from(stays_mirrored) * copy.bytes * times;
        for with in &mut self.figures.schemes {
            let scheme = with.scheme;
            let situation = Situation::at_rest(copies.into(), (!stays_mirrored).then_some(scheme), saved_blocks_min);
            if choose(&space, situation) != Choice::Encode {
                with.usage.add(copy, times);
                with.small_bytes += u64::from(!stays_mirrored) * copy.bytes * times;
                continue;
            }
            with.usage.add(Usage::new(0, 1, cold_memory_bytes()), times);
            let batch = self.open.entry((scheme, (weight == 1).then_some(layer.pg))).or_default();
            if batch_layers(scheme, batch.blocks.iter().copied().chain([space.blocks])) == batch.blocks.len() {
                with.usage.add(std::mem::take(batch).usage(), scheme.width() as u64);
            }
            batch.blocks.push(space.blocks);
            batch.pages += image.div_ceil(scheme.data() as u16).max(1);
        }
    }

    /// The figures of all layers for which the sample stands.
    pub fn finish(mut self) -> Figures {
        for with in &mut self.figures.schemes {
            let batches = self.open.iter().filter(|((scheme, _), _)| *scheme == with.scheme);
            for usage in batches.flat_map(|(_, batch)| [batch.usage(), Usage::new(0, 0, POSITION_MEMORY_BYTES)]) {
                with.usage.add(usage, with.scheme.width() as u64);
            }
        }
        self.figures.scale(self.weight, 1);
        self.figures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_stands_for_all_layers() {
        let tally = |weight: u32| {
            let mut tally = Tally::new(2, 32, weight.into(), &[]);
            for (chunk, blocks) in (0..8000 / weight).flat_map(|chunk| [256, 100, 2].map(|blocks| (chunk, blocks))) {
                let mut layer = SampledLayer::default();
                (layer.pg.index, layer.space.blocks, layer.space.stored) = (chunk % 16, blocks, blocks);
                tally.add(&layer, false, false);
            }
            tally.finish()
        };
        let (all, sample) = (tally(1), tally(20));
        assert_eq!(all.mirrored, sample.mirrored);
        for (all, sample) in all.schemes.iter().zip(&sample.schemes) {
            assert_eq!((all.small_bytes, sample.small_bytes), (2 * 8000 * bytes(2), all.small_bytes));
            for figure in [|own: Usage| own.bytes, |own: Usage| own.records, |own: Usage| own.memory_bytes] {
                let (all, sample) = (figure(all.usage), figure(sample.usage));
                assert!(all.abs_diff(sample) <= all / 100, "{sample} for {all}");
            }
        }
    }
}
