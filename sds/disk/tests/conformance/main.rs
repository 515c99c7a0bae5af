//! One suite for every engine: what a store may rely on, on files and, as root, on loop devices of both sector sizes.

#![allow(clippy::unwrap_used)]

mod bench;
mod loop_device;
mod promises;
mod refusals;
mod stalls;
mod stores;

use bench::{Bench, Medium};
use sds_disk::EngineKind;

/// Runs every promise against one engine on one medium.
fn run_all(kind: EngineKind, volatile_cache: bool, medium: Medium) {
    for (name, promise) in promises::ALL {
        println!("{kind} on {medium:?}: {name}");
        promise(&Bench::new(kind, volatile_cache, &medium));
    }
}

#[test]
fn uring_keeps_every_promise_on_a_file() {
    run_all(EngineKind::Uring, false, Medium::file());
}

#[test]
fn uring_keeps_every_promise_on_a_sparse_file() {
    run_all(EngineKind::Uring, false, Medium::sparse_file());
}

#[test]
fn driven_keeps_every_promise_on_a_file() {
    run_all(EngineKind::Driven, false, Medium::file());
}

#[test]
fn driven_keeps_every_promise_on_a_sparse_file() {
    run_all(EngineKind::Driven, false, Medium::sparse_file());
}

#[test]
fn blocking_keeps_every_promise_on_a_file() {
    run_all(EngineKind::Blocking, false, Medium::file());
}

#[test]
fn blocking_keeps_every_promise_on_a_sparse_file() {
    run_all(EngineKind::Blocking, false, Medium::sparse_file());
}

#[test]
fn the_fault_wrapper_keeps_every_promise_while_nothing_is_injected() {
    run_all(EngineKind::Fault, false, Medium::file());
}

#[test]
fn the_fault_wrapper_keeps_every_promise_with_a_volatile_cache_too() {
    run_all(EngineKind::Fault, true, Medium::file());
}

fn run_all_on_block_devices(sector: u32) {
    for kind in [EngineKind::Uring, EngineKind::Driven, EngineKind::Blocking, EngineKind::Fault] {
        match Medium::loop_device(sector) {
            Ok(medium) => run_all(kind, false, medium),
            Err(reason) => harness::skip(format!("no loop device with sectors of {sector} bytes: {reason}")),
        }
    }
}

#[test]
fn every_engine_keeps_every_promise_on_block_devices_with_sectors_of_512_bytes() {
    run_all_on_block_devices(512);
}

#[test]
fn every_engine_keeps_every_promise_on_block_devices_with_sectors_of_4096_bytes() {
    run_all_on_block_devices(4096);
}
