//! What small requests cost data servers in the steady state, in allocations: they do not depend on the machine.

use crate::world::{World, device, sds};

const REQUESTS: u32 = 2000;
/// For a write on two servers, with all that is done for it later; for a read. To be lowered with what makes them fewer.
const WRITE_ALLOCATIONS: f64 = 33.0;
const READ_ALLOCATIONS: f64 = 2.1;

#[test]
fn a_small_request_allocates_no_more_than_recorded() {
    let mut world = World::new(2);
    world.place(&[device(1), device(2)], &[]);
    let handle = world.open(sds(1));
    let place = |number: u32| (u64::from(number % 8), number / 8 % 256 * 4096);
    let (mut writes, mut reads) = (0.0, 0.0);
    // The first round warms up.
    for _ in 0..2 {
        let before = world.allocated;
        for number in 0..REQUESTS {
            let (chunk, offset) = place(number);
            world.write(sds(1), handle, chunk, offset, &[7; 4096]);
        }
        world.wait_ms(15_000);
        writes = (world.allocated - before) as f64 / f64::from(REQUESTS);
        let before = world.allocated;
        for number in 0..REQUESTS {
            let (chunk, offset) = place(number);
            assert_eq!(world.read(sds(1), handle, chunk, offset, 4096), [7; 4096]);
        }
        reads = (world.allocated - before) as f64 / f64::from(REQUESTS);
    }
    println!("allocations: {writes:.1} for each write, {reads:.1} for each read");
    assert!(writes <= WRITE_ALLOCATIONS && reads <= READ_ALLOCATIONS, "{writes} for each write, {reads} for each read");
}
