//! The Reed-Solomon code. Its parity is a stored format.
//!
//! The library's decoder has a fixed cost of about 200 µs, which is too much for the read of one page. So it runs once for each set of
//! sources, on unit vectors. That gives the factors by which each shard follows from the sources.

use std::collections::BTreeMap;

use bytes::Bytes;
use mdm_api::coding::Scheme;
use reed_solomon_simd::engine::{DefaultEngine, Engine, GfElement, tables, utils};
use sds_api::buf::AlignedBuf;

/// The library works on so many bytes at once. They hold the lower bytes of 32 elements, and then the higher ones.
const LANE_BYTES: usize = 64;

/// The parity shards of these data shards, which have the same length of whole pages.
pub fn parity(scheme: Scheme, data: &[impl AsRef<[u8]>]) -> Vec<Vec<u8>> {
    reed_solomon_simd::encode(scheme.data(), scheme.parity(), data).expect("the shards fit the scheme")
}

/// Computes shards from other shards.
#[derive(Default)]
pub struct Decoder {
    /// By scheme and sources, the factors of each shard. The six schemes have 43 sets of sources.
    factors: BTreeMap<(Scheme, Vec<usize>), Vec<Vec<GfElement>>>,
}

impl Decoder {
    /// A page of the shard `wanted`, from the same page of as many other shards as the scheme has data shards.
    pub fn decode(&mut self, scheme: Scheme, sources: &[(usize, &Bytes)], wanted: usize) -> Bytes {
        assert_eq!(sources.len(), scheme.data(), "a page follows from exactly so many others");
        let mut page = AlignedBuf::to_fill(sources[0].1.len());
        page.fill(0);
        let (sum, _) = page.as_chunks_mut::<LANE_BYTES>();
        if scheme.parity() == 1 {
            // A single parity is the plain sum, which needs none of the library's tables.
            sources.iter().for_each(|(_, source)| utils::xor(sum, source.as_chunks().0));
            return page.freeze();
        }
        let indexes = Vec::from_iter(sources.iter().map(|(index, _)| *index));
        let factors = self.factors.entry((scheme, indexes)).or_insert_with_key(|(_, indexes)| factors(scheme, indexes));
        let engine = DefaultEngine::new();
        for ((_, source), factor) in sources.iter().zip(&factors[wanted]).filter(|(_, factor)| **factor != 0) {
            let mut term = source.as_chunks().0.to_vec();
            engine.mul(&mut term, tables::get_exp_log().log[usize::from(*factor)]);
            utils::xor(sum, &term);
        }
        page.freeze()
    }
}

/// For each shard, the factor of each source.
fn factors(scheme: Scheme, sources: &[usize]) -> Vec<Vec<GfElement>> {
    let unit_vector = |place: usize| Vec::from_iter((0..LANE_BYTES).map(|at| u8::from(at == place)));
    let given = sources.iter().enumerate().map(|(place, index)| (*index, unit_vector(place)));
    let (mut data, of_parity): (BTreeMap<_, _>, BTreeMap<_, _>) = given.partition(|(index, _)| *index < scheme.data());
    let of_parity = of_parity.into_iter().map(|(index, shard)| (index - scheme.data(), shard));
    let restored = reed_solomon_simd::decode(scheme.data(), scheme.parity(), data.clone(), of_parity);
    data.extend(restored.expect("there are enough sources"));
    let mut shards = Vec::from_iter(data.into_values());
    shards.extend(parity(scheme, &shards));
    let element = |shard: &[u8], place: usize| GfElement::from_le_bytes([shard[place], shard[place + LANE_BYTES / 2]]);
    shards.iter().map(|shard| (0..sources.len()).map(|place| element(shard, place)).collect()).collect()
}

#[cfg(test)]
mod tests {
    use sds_api::block::BLOCK_BYTES;
    use sds_api::checksum::crc32c;

    use super::*;

    fn shards(scheme: Scheme) -> Vec<Bytes> {
        let byte = |index: usize, at: usize| ((at * at / 7 + at * 31 + index * 101) % 251) as u8;
        let mut shards =
            Vec::from_iter((0..scheme.data()).map(|index| Vec::from_iter((0..BLOCK_BYTES).map(|at| byte(index, at)))));
        shards.extend(parity(scheme, &shards));
        shards.into_iter().map(Bytes::from).collect()
    }

    #[test]
    fn the_parity_of_each_scheme_is_what_earlier_releases_have_stored() {
        let checksums =
            |scheme: Scheme| Vec::from_iter(shards(scheme)[scheme.data()..].iter().map(|shard| crc32c(shard)));
        let stored: [&[u32]; 6] = [
            &[0x2c9d_2d80],
            &[0x8d0d_da04],
            &[0x46ff_b623],
            &[0x7b0f_3a6f, 0xcf6b_5666],
            &[0xb987_a522, 0xac73_3eaf],
            &[0x3919_5cc6, 0xe71f_ab6c],
        ];
        assert_eq!(Scheme::ALL.map(checksums), stored);
    }

    #[test]
    fn every_shard_follows_from_any_sufficient_set_of_others() {
        let mut decoder = Decoder::default();
        for scheme in Scheme::ALL {
            let shards = shards(scheme);
            for chosen in (0_u32..1 << scheme.width()).filter(|chosen| chosen.count_ones() as usize == scheme.data()) {
                let sources = Vec::from_iter(shards.iter().enumerate().filter(|(index, _)| chosen >> index & 1 == 1));
                for (wanted, shard) in shards.iter().enumerate().filter(|(index, _)| chosen >> index & 1 == 0) {
                    assert_eq!(decoder.decode(scheme, &sources, wanted), shard, "{scheme}, from {chosen:b}");
                }
            }
        }
    }
}
