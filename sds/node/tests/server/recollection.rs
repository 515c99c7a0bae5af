//! What a server tells a metadata manager that is alone.

use mdm_api::epoch::{Revision, Seq};
use mdm_api::recollection::{CopyContent, Recollection};

use crate::world::{World, device, sds};

#[test]
fn a_server_tells_the_same_of_its_copies_before_and_after_a_restart_and_its_map_while_it_runs() {
    let mut world = World::new(2);
    world.place(&[device(1), device(2)], &[]);
    let handle = world.open(sds(1));
    for chunk in 0..8 {
        world.write(sds(1), handle, chunk, 0, &[7; 4096]);
    }
    let told = |world: &World| world.servers[&sds(2)].node.recollection();
    let before = told(&world);
    assert_eq!((before.map.from, before.map.to), (Revision(0), world.map.revision()));
    assert_eq!(before.map.changed.len(), world.map.objects().count());
    assert_eq!(before.devices, [device(2)]);
    assert!(before.copies.iter().any(|copy| copy.tail.seq > Seq(1)), "{:?}", before.copies);

    world.kill(sds(2));
    world.is_silent = true;
    world.start(sds(2));
    world.run_until("its device is open", |world| !told(world).devices.is_empty());
    let after = told(&world);
    assert_eq!(after.incarnation, None, "no manager has taken it yet");
    let layers =
        |told: &Recollection| -> Vec<u64> { told.layers.iter().flatten().map(|layer| layer.end_chunk).collect() };
    assert_eq!((layers(&before), layers(&after)), (vec![0], vec![8]), "only an idle server visits its chunks");
    for copy in &before.copies {
        let again = after.copies.iter().find(|again| again.pg == copy.pg);
        assert_eq!(again.map(|again| (again.tail, again.promised)), Some((copy.tail, copy.promised)));
        assert_eq!(again.map(|again| again.content), Some(CopyContent::Whole));
    }
}
