//! Promises of a group whose members are of several releases.

use mdm_api::coding::{CodingChoice, CodingCommand};
use mdm_api::command::{AdminCommand, DaemonCommand};
use mdm_api::control::{LOG_RULES, LOG_RULES_MIN, PeerRole, RequestError};
use mdm_api::feature::Feature;
use mdm_api::ids::MdmId;
use mdm_api::zone::ZoneCommand;
use mdm_node::Event;

use super::harness::World;
use super::system::System;
use super::{Answer, add_domain, admin, command, daemon};

/// A group of three that was stored with the first rules. All but the leader run release 0.5.0.
fn mixed() -> (World, MdmId, Vec<MdmId>) {
    let mut world = World::first_release();
    for number in 2..=3 {
        world.add_member(number);
        world.run(3000);
    }
    let leader = world.leader().unwrap();
    let others: Vec<MdmId> = world.members.keys().copied().filter(|id| *id != leader).collect();
    world.rules_of = others.iter().map(|id| (*id, LOG_RULES_MIN)).collect();
    world.run(1000);
    (world, leader, others)
}

#[test]
fn newer_rules_come_in_force_an_hour_after_the_last_member_is_upgraded() {
    let (mut world, leader, others) = mixed();
    world.rules_of.remove(&others[0]);
    world.run(3_700_000);
    assert_eq!(world.node(leader).state().log_rules(), LOG_RULES_MIN, "one of them is of release 0.5.0");
    world.rules_of.clear();
    world.run(1_800_000);
    let tool = world.admin(leader);
    command(world.call(leader, tool, add_domain(7, "d"), 200));
    assert_eq!(world.node(leader).state().log_rules(), LOG_RULES_MIN, "there is still a way back");
    world.run(1_900_000);
    for id in world.members.keys() {
        assert_eq!(world.node(*id).state().log_rules(), LOG_RULES);
    }
}

#[test]
fn a_leader_raises_stored_rules_to_those_of_release_0_5_at_once() {
    let mut world = World::first_release();
    world.run(3000);
    assert_eq!(world.node(world.leader().unwrap()).state().log_rules(), LOG_RULES_MIN);
}

#[test]
fn a_pool_gets_its_default_at_once_until_all_managers_can_decide_later() {
    let (mut world, leader, others) = mixed();
    world.rules_of = [(others[0], Feature::UndecidedCopies.log_rules() - 1)].into();
    world.run(1000);
    let tool = world.admin(leader);
    command(world.call(leader, tool, add_domain(7, "d"), 200));
    let add_pool = |world: &mut World, request_id, name: &str| {
        let (name, protection_domain, copies) = (name.to_owned(), Some("d".into()), mdm_api::copies::DECIDE_LATER);
        let add = AdminCommand::AddStoragePool { name, protection_domain, copies, min_isr: 0, pg_count: 8 };
        command(world.call(leader, tool, admin(request_id, add), 200));
        let pool = world.node(leader).state().storage_pools().values().last().unwrap();
        (pool.copies, pool.min_isr, pool.undecided.is_some())
    };
    assert_eq!(add_pool(&mut world, 8, "first"), (3, 2, false));
    for number in [10, 11] {
        let (name, addresses) = (format!("s{number}"), vec![format!("h{number}:7072")]);
        let add = AdminCommand::AddSds { name, protection_domain: Some("d".into()), fault_set: None, addresses };
        command(world.call(leader, tool, admin(number, add), 200));
    }
    assert_eq!(add_pool(&mut world, 12, "second"), (2, 1, false));
    world.rules_of.clear();
    world.run(1000);
    assert_eq!(add_pool(&mut world, 13, "third"), (3, 2, true));
}

#[test]
fn a_removal_needs_no_new_rules_until_all_managers_can_erase_disks() {
    let (mut world, leader, _) = mixed();
    let tool = world.admin(leader);
    command(world.call(leader, tool, add_domain(7, "d"), 200));
    for (number, rules) in [(10, LOG_RULES_MIN), (20, LOG_RULES)] {
        let (name, addresses) = ("s".to_owned(), vec!["h:7072".to_owned()]);
        let add = AdminCommand::AddSds { name, protection_domain: Some("d".into()), fault_set: None, addresses };
        command(world.call(leader, tool, admin(number, add), 200));
        let remove = AdminCommand::RemoveSds { sds: "s".into(), force: false, accept_loss: vec![], erase: true };
        command(world.call(leader, tool, admin(number + 1, remove), 200));
        assert_eq!(world.node(leader).state().log_rules(), rules);
        world.rules_of.clear();
        world.run(1000);
    }
}

fn set_coding(pool: &str) -> AdminCommand {
    let (storage_pool, choice) = (pool.into(), Some(CodingChoice::Auto));
    AdminCommand::Coding(CodingCommand::Set { storage_pool, choice, code_after_s: None, accepts_no_spare: true })
}

#[track_caller]
fn refusal(answer: Answer) -> String {
    match answer {
        Some(Err(RequestError::Refused(error))) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn zones_and_four_copies_are_refused_while_a_manager_runs_release_0_5() {
    let (mut world, leader, _) = mixed();
    let tool = world.admin(leader);
    command(world.call(leader, tool, add_domain(7, "d"), 200));
    let (name, addresses) = ("s".to_owned(), vec!["h:7072".to_owned()]);
    let add = AdminCommand::AddSds { name, protection_domain: None, fault_set: None, addresses };
    command(world.call(leader, tool, admin(8, add), 200));
    let set = AdminCommand::Zone(ZoneCommand::Set { zone: "room-a".to_owned(), hosts: vec!["s".into()] });
    let name = "p".to_owned();
    let pool = AdminCommand::AddStoragePool { name, protection_domain: None, copies: 4, min_isr: 0, pg_count: 8 };
    for (number, order) in [(9, set), (10, pool)] {
        let text = refusal(world.call(leader, tool, admin(number, order), 200));
        assert!(text.contains("upgrade"), "{text}");
    }
    assert_eq!(world.node(leader).state().log_rules(), LOG_RULES_MIN);
}

#[test]
fn a_server_that_lacks_a_feature_in_use_cannot_register() {
    let mut system = System::new();
    system.add_server(3);
    system.admin(set_coding("p"));
    let (leader, sds, connection) = (system.leader, system.servers[0].id, system.servers[0].connection);
    system.world.step(leader, Event::Runs { daemon: PeerRole::Sds(sds), version: "0.4.0".to_owned() });
    let register = DaemonCommand::RegisterSds { sds, nonce: 9, addresses: vec!["h1:7072".to_owned()], devices: vec![] };
    let request = daemon(system.number(), register);
    let text = refusal(system.world.call(leader, connection, request, 100));
    assert!(text.contains("erasure coding") && text.contains("0.5.0"), "{text}");
}
