//! Layers of every length come back from their shards.

use mdm_api::epoch::Term;
use random::Random;

use super::*;

/// So many blocks at random places. Half of them compress.
fn layer(random: &mut Random, count: u16, is_packed: bool) -> LayerContent {
    let mut present = BlockMap::EMPTY;
    while present.count() < count {
        present.insert(random.below(256) as u16);
    }
    let mut data = vec![0; usize::from(count) * BLOCK_BYTES];
    for block in data.as_chunks_mut::<BLOCK_BYTES>().0 {
        let length = if random.chance(50) { BLOCK_BYTES } else { 64 };
        block[..length]
            .as_chunks_mut::<8>()
            .0
            .iter_mut()
            .for_each(|word| word.copy_from_slice(&random.below(u64::MAX).to_le_bytes()));
    }
    LayerContent {
        present,
        checksums: block_checksums(&data),
        data: vec![data.into()],
        is_packed,
        ..LayerContent::default()
    }
}

fn encode(scheme: Scheme, layers: &[LayerContent]) -> (Vec<Stripe>, Vec<Bytes>) {
    let task = EncodeTask::new(BatchId::new(1, Term(1)), scheme, layers.to_vec());
    let (stripes, shards) = task.run().into_parts().unwrap();
    assert!(shards.iter().all(|shard| shard.verify(shard.checksums.len())));
    (stripes, shards.iter().map(|shard| shard.data.concat().into()).collect())
}

fn page_of(shard: &Bytes, page: u16) -> Bytes {
    shard.slice(usize::from(page) * BLOCK_BYTES..usize::from(page + 1) * BLOCK_BYTES)
}

#[test]
fn a_layer_of_any_length_survives_every_loss_that_its_scheme_allows() {
    let (mut random, mut decoder) = (Random(1), Decoder::default());
    for count in (1..=256).rev().step_by(256_usize.div_ceil(random::cases(256) as usize)) {
        let layer = layer(&mut random, count, count % 3 == 0);
        for scheme in Scheme::ALL {
            let (stripes, shards) = encode(scheme, std::slice::from_ref(&layer));
            for left in (0_u32..1 << scheme.width()).filter(|left| left.count_ones() as usize == scheme.data()) {
                let is_left = |index: usize| left >> index & 1 == 1;
                let sources = Vec::from_iter(shards.iter().enumerate().filter(|(index, _)| is_left(*index)));
                let lost = (0..scheme.data()).filter(|index| !is_left(*index));
                for index in lost {
                    assert!(decoder.decode(scheme, &sources, index) == shards[index], "{count} blocks, {scheme}");
                }
            }
            let found = blocks(&stripes[0], &layer.checksums, |(shard, page)| Some(page_of(&shards[shard], page)));
            assert!(
                found.into_iter().flatten().collect::<Vec<_>>().concat() == layer.data[0],
                "{count} blocks, {scheme}"
            );
        }
    }
}

#[test]
fn a_block_needs_only_its_own_pages_and_fails_alone_without_them() {
    let mut random = Random(2);
    let layers = [layer(&mut random, 200, false), layer(&mut random, 256, true), layer(&mut random, 9, true)];
    let (stripes, shards) = encode(Scheme::new(4, 1).unwrap(), &layers);
    assert!(matches!(stripes[1].layout(), ImageLayout::Packed(_)) && stripes[1].pages().count() < 48);
    for (stripe, layer) in stripes.iter().zip(&layers) {
        for (block, checksum) in layer.present.iter().zip(&layer.checksums) {
            let one = stripe.restricted_to([block].into_iter().collect()).unwrap();
            let needed = needed_pages(&one);
            let page = |(shard, page): PagePlace| needed[shard].contains(page).then(|| page_of(&shards[shard], page));
            assert!(blocks(&one, &[*checksum], page)[0].is_some());
            assert_eq!(blocks(&one, &[*checksum], |_| None), [None]);
            assert_eq!(blocks(&one, &[checksum ^ 1], page), [None]);
        }
    }
}

/// The shards, with a wrong byte in each page of one.
fn with_wrong_shard(shards: &[Bytes], wrong: usize) -> Vec<Bytes> {
    let mut bytes = shards[wrong].to_vec();
    bytes.iter_mut().step_by(BLOCK_BYTES).for_each(|byte| *byte ^= 1);
    let mut shards = shards.to_vec();
    shards[wrong] = bytes.into();
    shards
}

#[test]
fn a_wrong_shard_fails_the_check_of_an_encoding_and_loses_no_block_later() {
    let (mut random, mut decoder) = (Random(3), Decoder::default());
    for (scheme, is_packed) in Scheme::ALL.into_iter().flat_map(|scheme| [(scheme, false), (scheme, true)]) {
        let layer = layer(&mut random, 24, is_packed);
        let (stripes, shards) = encode(scheme, std::slice::from_ref(&layer));
        for wrong in 0..scheme.width() {
            let shards = with_wrong_shard(&shards, wrong);
            assert!(!decodes(&stripes[0], &shards, &layer.checksums, &mut decoder), "shard {wrong} of {scheme}");
            let places = (0..scheme.width()).flat_map(|shard| stripes[0].pages().iter().map(move |page| (shard, page)));
            let pages = BTreeMap::from_iter(places.map(|(shard, page)| ((shard, page), page_of(&shards[shard], page))));
            let found = cross_checked_blocks(&stripes[0], &layer.checksums, &mut decoder, |place| pages.get(&place));
            assert!(Vec::from_iter(found.into_iter().flatten()).concat() == layer.data[0], "shard {wrong} of {scheme}");
        }
    }
}
