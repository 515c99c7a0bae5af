//! Writes that wait for credit are woken by the credit, oldest first.

use sds_api::block::CHUNK_BYTES;
use sds_api::client::ClientAnswer;

use crate::world::{World, device, sds};

#[test]
fn writes_that_wait_for_credit_of_other_groups_need_no_timer() {
    let mut world = World::new(2);
    world.place(&[device(1), device(2)], &[]);
    let handle = world.open(sds(1));
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    world.wait_ms(100);
    // A share of this journal holds one of them.
    let mut tags = Vec::new();
    for chunk in 0..8 {
        let mut write = world.write_operation(0, &vec![7; CHUNK_BYTES]);
        world.leave_unacknowledged(&mut write);
        tags.push(world.request(sds(1), handle, chunk, write));
    }
    let began = world.now;
    world.run_until("all are answered", |world| world.replies.len() == tags.len());
    assert!(world.replies.values().all(|reply| *reply == Ok(ClientAnswer::Done)));
    let waits = world.servers[&sds(1)].node.stats().credit_waits;
    assert_eq!((world.now, waits.all, waits.resumed_by_timer), (began, 7, 0));
}
