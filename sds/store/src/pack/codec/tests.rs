//! Tests of the codec, with seeded layers and seeded damage.

use random::Random;
use sds_api::block::CHUNK_BLOCKS;
use sds_api::checksum::crc32c;

use super::*;

/// A layer whose blocks begin with so many random bytes, followed by zeros. `None`: the block is absent.
pub(crate) fn layer(seed: u64, random_bytes: impl Fn(u16) -> Option<usize>) -> LayerContent {
    let (mut random, mut content) = (Random(seed), LayerContent::default());
    for (block, count) in (0..CHUNK_BLOCKS).filter_map(|block| Some((block, random_bytes(block)?))) {
        let mut bytes = vec![0; BLOCK_BYTES];
        bytes[..count].fill_with(|| random.below(256) as u8);
        content.present.insert(block);
        content.checksums.push(crc32c(&bytes));
        content.data.push(bytes.into());
    }
    content
}

fn units(content: &LayerContent) -> Option<usize> {
    compress(content).unwrap().map(|image| image.units)
}

#[test]
fn zeros_take_no_space_and_stay_present() {
    let image = compress(&layer(1, |_| Some(0))).unwrap().unwrap();
    assert_eq!((image.units, image.cold), (0, BlockMap::ALL));
}

#[test]
fn random_data_is_not_packed() {
    assert_eq!(units(&layer(1, |_| Some(BLOCK_BYTES))), None);
}

#[test]
fn segments_that_do_not_shrink_stay_in_plain_units() {
    let image = compress(&layer(1, |block| Some(if block < 224 { BLOCK_BYTES } else { 100 }))).unwrap().unwrap();
    assert_eq!((image.units, image.cold), (15, (224..256).collect()));
}

#[test]
fn any_quarters_of_a_segment_are_read_from_their_own_pages() {
    // Of zeros, compressed, and plain.
    let content = layer(1, |block| Some([0, 900, BLOCK_BYTES, 0, 1700][usize::from(block) / 4 % 5]));
    let (image, all) = (compress(&content).unwrap().unwrap(), content.data.concat());
    for quarters in (0..64_usize).flat_map(|first| (first + 1..=first / 4 * 4 + 4).map(move |end| first..end)) {
        let pages = image.sizes.pages(quarters.clone());
        let plain =
            unpack(&image.sizes, quarters.clone(), &image.bytes[pages.start * BLOCK_BYTES..pages.end * BLOCK_BYTES]);
        assert!(plain == all[quarters.start * QUARTER_BYTES..quarters.end * QUARTER_BYTES], "{quarters:?}");
    }
}

#[test]
fn what_exceeds_the_containers_stays_in_plain_units() {
    let image = compress(&layer(1, |_| Some(3200))).unwrap().unwrap();
    assert_eq!(
        (image.sizes.bytes(0), image.bytes.len().div_ceil(AU_BYTES), image.units),
        (13 << 10, CONTAINERS_MAX, 14)
    );
}

#[test]
fn a_partly_overwritten_layer_never_takes_more_when_it_is_packed_again() {
    let mut random = Random(7);
    for seed in 0..20 {
        let (sizes, hot) =
            (Vec::from_iter((0..CHUNK_AUS).map(|_| random.below(3000) as usize)), random.below(16) as u16);
        let size = |block: u16| sizes[usize::from(block / AU_BLOCKS)];
        let first = compress(&layer(seed, |block| Some(size(block)))).unwrap().unwrap();
        let live =
            first.sizes.range(sizes::of_segment(hot.into())).start / AU_BYTES..first.bytes.len().div_ceil(AU_BYTES);
        let again = layer(seed, |block| Some(if block / AU_BLOCKS < hot { BLOCK_BYTES } else { size(block) }));
        assert!(units(&again).unwrap_or(CHUNK_AUS) <= usize::from(hot) + live.len(), "seed {seed}");
    }
}

#[test]
fn an_image_that_differs_from_its_layer_is_noticed() {
    let content = layer(1, |block| (block % 3 > 0).then_some(500));
    let image = compress(&content).unwrap().unwrap();
    let mut bytes = image.bytes.to_vec();
    bytes[100] ^= 1;
    assert!(image.matches(&content) && !Image { bytes: bytes.into(), ..image }.matches(&content));
}

#[test]
fn damaged_pages_never_panic_the_decoder() {
    let mut random = Random(3);
    let image = compress(&layer(1, |block| (block < 2 * AU_BLOCKS).then_some(700))).unwrap().unwrap();
    let good = image.bytes.to_vec();
    for round in 0..5000 {
        let mut pages = good.clone();
        for _ in 0..1 << (round % 8) {
            // Lengths and offsets of the format stand near the start, and between the blocks.
            let at = random.below(if round % 2 == 0 { 8 } else { good.len() as u64 }) as usize;
            pages[at] = [0, 0xff, random.below(256) as u8][round % 3];
        }
        pages.truncate(if round % 5 == 0 { random.below(good.len() as u64) as usize } else { good.len() });
        assert_eq!(unpack(&image.sizes, 0..4, &pages).len(), AU_BYTES);
    }
}
