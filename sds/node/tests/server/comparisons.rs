//! Copies on several servers are compared.

use mdm_api::comparison::ComparisonReport;
use mdm_api::map::MapObject;
use sds_api::open::{CONTENT_DIGEST_VERSION, OPEN_VERSION};

use crate::world::{POOL, World, device, sds};

fn report(world: &World) -> Option<ComparisonReport> {
    world.servers[&sds(1)].node.heartbeat(world.now).comparisons.into_iter().next()
}

#[test]
fn servers_of_earlier_releases_are_not_asked_for_a_comparison_and_it_says_so() {
    for version in [OPEN_VERSION, CONTENT_DIGEST_VERSION - 1] {
        let mut world = World::new(2);
        world.version = version;
        world.place(&[device(1), device(2)], &[]);
        let handle = world.open(sds(1));
        world.write(sds(1), handle, 0, 0, &[1; 4096]);
        assert_eq!(report(&world), None, "nobody has asked for one");
        let mut pool = world.map.storage_pool(POOL).unwrap().clone();
        pool.comparing = Some(7);
        world.change(vec![MapObject::StoragePool(pool.clone())], vec![]);
        world.run_until("the copies are compared", |world| report(world).is_some_and(|report| report.is_done));
        let ComparisonReport { number, skipped, differences, .. } = report(&world).unwrap();
        assert_eq!((number, skipped > 0, differences), (7, version < CONTENT_DIGEST_VERSION, vec![]));
        pool.comparing = None;
        world.change(vec![MapObject::StoragePool(pool)], vec![]);
        world.run_until("nobody wants to know any more", |world| report(world).is_none());
    }
}
