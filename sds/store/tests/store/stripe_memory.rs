//! What coded layers cost in memory and at an opening. With `--nocapture`, the test prints its figures.
//! `STORE_LAYERS` sets the number of layers.

use std::time::Instant;

use allocations::{Counting, held_bytes};
use sds_api::answer::StoreError;
use sds_api::blockmap::BlockMap;
use sds_api::store::{LayerContent, Request};
use sds_api::stripe::CodedLayer;
use sds_store::store::Options;

use crate::support::model::{data, layer, pg, stripe, zero};
use crate::support::{Machine, open};

#[global_allocator]
static COUNTING: Counting = Counting;

/// The bytes that each of so many layers takes after an opening. `add` gives the device the layer of one chunk.
fn bytes_per_layer(name: &str, layers: u64, add: impl Fn(&mut Machine, u64)) -> isize {
    let mut machine = Machine::fresh((128 + layers / 4) << 20, 4 << 20);
    machine.store.ask_for_stripe_format();
    let held_by_store = |machine: &mut Machine| {
        machine.call(Request::Checkpoint).unwrap();
        let (mut disk, began) = (machine.disk.without_cache(), Instant::now());
        let (store, _) = open(&mut disk, Options { checksum_cache_bytes: 0, ..Options::default() }).unwrap();
        let (time, with_store) = (began.elapsed(), held_bytes());
        drop(store);
        (with_store - held_bytes(), time)
    };
    let (empty, _) = held_by_store(&mut machine);
    (0..layers).for_each(|chunk| add(&mut machine, chunk));
    let (full, time) = held_by_store(&mut machine);
    let bytes = (full - empty) / layers as isize;
    println!("{layers} {name} layers take {bytes} bytes each, and open in {time:?}");
    bytes
}

#[test]
fn a_coded_layer_takes_no_more_memory_than_a_packed_one() {
    let layers = std::env::var("STORE_LAYERS").map_or(256, |layers| layers.parse().unwrap());
    let empty = LayerContent { version: zero(pg(0), 1, 1, layer(1, 0, 0), 0, 1).version, ..LayerContent::default() };
    let zeros = data(&[0; 32]);
    let checksums = sds_api::checksum::block_checksums(&zeros);
    let copy =
        LayerContent { present: (0..32).collect(), checksums, data: vec![zeros], is_packed: true, ..empty.clone() };
    let packed = bytes_per_layer("packed", layers, |machine, chunk| {
        let install = Request::Install { pg: pg(0), layer: layer(1, chunk, 0), content: copy.clone() };
        assert_eq!(machine.call(install.clone()), Err(StoreError::Compressing));
        machine.compress();
        machine.call(install).unwrap();
        assert_eq!(machine.store.space().aus_unpacked, 2 * (chunk + 1));
    });
    let coded = bytes_per_layer("coded", layers, |machine, chunk| {
        let content = Box::new(CodedLayer::new(empty.clone(), stripe(chunk as u32 / 4, BlockMap::ALL), vec![7; 256]));
        machine.call(Request::InstallCoded { pg: pg(0), layer: layer(1, chunk, 0), content }).unwrap();
    });
    assert!(coded <= packed, "{coded} bytes against {packed}");
}
