//! Members compare their states.

use mdm_api::command::{Alert, Query, QueryAnswer};
use mdm_api::control::{Request, Response};

use super::harness::World;
use super::{add_domain, command};

fn alert(world: &mut World) -> Option<Alert> {
    let leader = world.leader().unwrap();
    let tool = world.admin(leader);
    let answer = world.call(leader, tool, Request::Query(Query::System), 200).unwrap().unwrap();
    let Response::Query(QueryAnswer::System(view)) = *answer else { panic!("{answer:?}") };
    view.alerts.into_iter().find(|alert| alert.code == "mdm_state_differs")
}

#[test]
fn the_member_with_another_state_is_named_until_it_agrees_again() {
    for is_leader in [false, true] {
        let mut world = World::three();
        let leader = world.leader().unwrap();
        let odd = world.members.keys().copied().find(|id| (*id == leader) == is_leader).unwrap();
        let name = world.node(leader).state().mdms()[&odd].name.clone();
        world.diverged = Some(odd);
        world.run(70_000);
        let message = alert(&mut world).unwrap().message;
        assert_eq!(message, format!("The metadata of {name} differs from that of the other managers"));
        world.diverged = None;
        let tool = world.admin(leader);
        command(world.call(leader, tool, add_domain(7, "d"), 200));
        world.run(900_000);
        assert_eq!(alert(&mut world), None);
    }
}
