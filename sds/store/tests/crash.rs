//! Power fails after every kind of step; what the medium may then hold is opened and compared with the model.
//!
//! Seeds are fixed. `STORE_SEEDS=n` runs that many, or until `STORE_IMAGES` were opened, `STORE_FIRST_SEED` says where to
//! begin; a failure prints its seed. `STORE_IMAGE_CHANCE` and `STORE_STEPS` make a run denser and longer.

#![allow(clippy::unwrap_used)]

mod support;

use sds_store::store::Options;
use support::world::{number, options_of, run, run_merging, run_packed};

#[test]
fn every_admissible_image_opens_to_what_was_acknowledged() {
    open_images(run);
}

#[test]
fn the_same_holds_with_every_layer_packed() {
    open_images(run_packed);
}

#[test]
fn the_same_holds_through_the_upgrade_to_format_3_and_its_merges() {
    open_images(run_merging);
}

fn open_images(run: fn(u64, u64, Options) -> u64) {
    let (seeds, first) = (number("STORE_SEEDS", random::cases(20)), number("STORE_FIRST_SEED", 1));
    let steps = number("STORE_STEPS", 1500);
    let mut images = 0;
    for seed in first..first + seeds {
        println!("seed {seed}, {images} images so far");
        images += run(seed, steps, options_of(seed));
        println!("seed {seed}: trace {:08x}", support::trace::take());
        if images >= number("STORE_IMAGES", u64::MAX) {
            println!("seeds {first} to {seed}");
            break;
        }
    }
    println!("{images} images opened");
}
