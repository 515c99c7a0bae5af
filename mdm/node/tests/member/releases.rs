//! Promises of a group whose members are of several releases.

use mdm_api::command::{AdminCommand, DaemonCommand, ObjectRef};
use mdm_api::control::{LOG_RULES, PeerRole, Request};
use mdm_api::ids::{Guid, MdmId};
use mdm_core::events::Receiver;
use mdm_core::rules::MAIL;

use super::harness::World;
use super::{add_domain, admin, command, daemon};

/// A group of three that was created by the first release. All but the leader still run it.
fn mixed() -> (World, MdmId, Vec<MdmId>) {
    let mut world = World::first_release();
    for number in 2..=3 {
        world.add_member(number);
        world.run(3000);
    }
    let leader = world.leader().unwrap();
    let others: Vec<MdmId> = world.members.keys().copied().filter(|id| *id != leader).collect();
    world.rules_of = others.iter().map(|id| (*id, 0)).collect();
    world.run(1000);
    (world, leader, others)
}

/// A client registers: what is recorded of it, beyond what the first release knows.
fn recorded_ip(world: &mut World, leader: MdmId, number: u8) -> Option<String> {
    let guid = Guid([number; 16]);
    let tool = world.admin(leader);
    command(world.call(leader, tool, admin(u128::from(number) << 8, AdminCommand::AddSdc { guid, name: None }), 200));
    let id = world.node(leader).state().sdc_by_guid(guid).unwrap().id;
    let client = world.connect_from(leader, PeerRole::Sdc(id), "10.0.0.5");
    let register = DaemonCommand::RegisterSdc { guid, name: None, address: "host".to_owned(), ip: None };
    command(world.call(leader, client, daemon(u128::from(number) << 16, register), 200));
    world.node(leader).state().sdcs()[&id].ip.clone()
}

#[test]
fn nothing_that_an_older_member_does_not_know_is_logged_until_all_are_upgraded() {
    let (mut world, leader, others) = mixed();
    assert_eq!(recorded_ip(&mut world, leader, 1), None);
    world.rules_of.remove(&others[0]);
    world.run(3_700_000);
    assert_eq!(world.node(leader).state().log_rules(), 0, "one of them is of the first release");
    let tool = world.admin(leader);
    command(world.call(leader, tool, add_domain(7, "d"), 200));
    world.rules_of.clear();
    world.run(1_800_000);
    assert_eq!(world.node(leader).state().log_rules(), 0, "there is still a way back");
    world.run(1_900_000);
    for id in world.members.keys() {
        assert_eq!(world.node(*id).state().log_rules(), LOG_RULES);
    }
    assert_eq!(recorded_ip(&mut world, leader, 2).as_deref(), Some("10.0.0.5"));
    let remove = AdminCommand::RemoveProtectionDomain { protection_domain: ObjectRef::from("d") };
    command(world.call(leader, tool, admin(9, remove), 200));
}

#[test]
fn mail_enters_the_log_as_soon_as_all_members_know_it_and_not_before() {
    let (mut world, leader, others) = mixed();
    world.rules_of = [(others[0], MAIL - 1)].into();
    world.run(1000);
    // This needs the rules of release 0.2.0, and brings them in force.
    let tool = world.admin(leader);
    assert!(matches!(world.call(leader, tool, Request::BeginTask, 500), Some(Ok(_))));
    world.send_entries_to(Receiver::Mail);
    world.run(5000);
    let known = |world: &World| {
        let state = world.node(others[0]).state();
        (state.log_rules(), state.sent_to(Receiver::Mail).is_some())
    };
    assert_eq!(known(&world), (MAIL - 1, false));
    world.rules_of.clear();
    world.run(3000);
    assert_eq!(known(&world), (LOG_RULES, true));
}
