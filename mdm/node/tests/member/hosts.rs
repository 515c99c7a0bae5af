//! Members report their hosts to the leader.

use mdm_api::command::{Query, QueryAnswer};
use mdm_api::control::{Request, Response};
use mdm_node::Event;

use super::harness::World;

fn filling(world: &mut World) -> Vec<String> {
    let leader = world.leader().unwrap();
    let tool = world.admin(leader);
    let answer = world.call(leader, tool, Request::Query(Query::System), 200).unwrap().unwrap();
    let Response::Query(QueryAnswer::System(view)) = *answer else { panic!("{answer:?}") };
    view.alerts.into_iter().filter(|alert| alert.code == "mdm_disk_filling").map(|alert| alert.object).collect()
}

#[test]
fn a_member_with_little_free_space_is_named_until_it_has_more() {
    for is_leader in [false, true] {
        let mut world = World::three();
        let leader = world.leader().unwrap();
        let full = world.members.keys().copied().find(|id| (*id == leader) == is_leader).unwrap();
        let name = world.node(leader).state().mdms()[&full].name.clone();
        for (bytes, expected) in [(1 << 20, vec![format!("MDM {name}")]), (1 << 30, vec![])] {
            world.step(full, Event::FreeSpace { bytes });
            world.run(5000);
            assert_eq!(filling(&mut world), expected);
        }
    }
}
