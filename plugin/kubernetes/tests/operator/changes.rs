//! Nodes, disks and values that change after the installation.

use kubernetes::core::decide;
use kubernetes::core::facts::{HostedShare, Pod, PodKind};
use kubernetes::core::plan::Action;
use kubernetes::core::role::Role;
use kubernetes::core::settings::Disks;
use serde_json::json;

use crate::world::World;

#[test]
fn nodes_that_were_all_cordoned_can_be_drained_in_any_order() {
    let mut world = World::installed(1, 3);
    world.facts.nodes.iter_mut().for_each(|node| node.is_cordoned = true);
    world.settle();
    world.drains.insert("node3".to_owned(), false);
    world.settle();
    assert!(world.drains["node3"] && world.facts.budgets.iter().eq(["node1", "node2"]));
}

#[test]
fn a_share_leaves_a_cordoned_node_for_one_that_is_not_cordoned() {
    let mut world = World::installed(1, 3);
    let ids = Vec::from_iter(world.daemons(Role::Client).iter().map(|client| client.id.clone()));
    let share = HostedShare { volume: "uploads".to_owned(), owner: ids[0].clone(), standbys: ids[1..].to_vec() };
    world.system.as_mut().unwrap().hosted_shares.push(share);
    for (cordoned, owner) in [("node2", 0), ("node1", 2), ("node3", 2)] {
        world.node(cordoned).is_cordoned = true;
        world.settle();
        assert_eq!(world.system.as_ref().unwrap().hosted_shares[0].owner, ids[owner], "after the cordon of {cordoned}");
    }
}

#[test]
fn a_deleted_node_gives_up_its_manager_as_soon_as_another_node_can_have_one() {
    let mut world = World::installed(1, 3);
    world.facts.settings.nodes.remove_after = 3600;
    world.power("node1", false);
    world.facts.nodes.remove(0);
    world.settle();
    assert_eq!(world.names(Role::Manager), ["node1", "node2", "node3"]);
    world.add_node();
    world.settle();
    assert_eq!(world.names(Role::Manager), ["node2", "node3", "node4"]);
}

#[test]
fn a_blank_disk_is_taken_only_at_the_first_survey_of_a_machine() {
    let mut world = World::new(1, 3);
    world.facts.settings.disks = Disks::Blank;
    world.hosts.values_mut().for_each(|host| host.blank_disks = vec!["slot1".to_owned()]);
    world.settle();
    for (is_new_machine, disk) in [(false, "foreign"), (true, "slot1")] {
        world.power("node2", false);
        if is_new_machine {
            world.wipe("node2");
        }
        world.host("node2").blank_disks = vec![disk.to_owned()];
        world.power("node2", true);
        world.settle();
        let devices = Vec::from_iter(world.daemons(Role::Server).into_iter().flat_map(|server| &server.devices));
        assert!(devices.len() == 3 && devices.iter().all(|device| device.is_working), "{devices:?}");
        assert_eq!(world.says("NodeLimited", disk), !is_new_machine);
    }
}

#[test]
fn a_driver_that_has_registered_a_former_client_is_restarted() {
    let mut world = World::installed(1, 3);
    world.start_pod("node1", &["a"], None);
    let driver = Pod { node: "node1".to_owned(), kind: PodKind::Driver, ..world.facts.pods[0].clone() };
    world.facts.drivers.push(driver.clone());
    assert!(decide(&world.facts).steps.is_empty());
    world.node("node1").registered_client = Some("former".to_owned());
    assert_eq!(decide(&world.facts).steps, [[Action::DeletePod { name: driver.name, uid: driver.uid }]]);
}

#[test]
fn the_policies_of_the_chart_follow_its_values_and_others_stay() {
    let mut world = World::installed(1, 3);
    world.system.as_mut().unwrap().policies.insert("manual".to_owned(), Default::default());
    let mut set = |values| {
        world.facts.settings.policies = serde_json::from_value(values).unwrap();
        world.settle();
        let policies = world.system.as_ref().unwrap().policies.values();
        (Vec::from_iter(policies.map(|settings| settings.every_s)), world.says("PolicyInvalid", "new name"))
    };
    assert_eq!(set(json!({ "own": { "every": "1h", "keep": [24, 7] } })), (vec![0, 3600], false));
    let daily = json!({ "every": "daily", "keep": 3, "timeZone": "europe/berlin", "weekdays": ["mon-wed", "sat"], "keepWeekly": 4 });
    assert_eq!(set(json!({ "own": daily })), (vec![0, 86_400], false));
    assert_eq!(
        set(json!({ "own": { "every": "1h", "keep": 3, "store": "nas", "verify": true } })),
        (vec![0, 86_400], true)
    );
    assert_eq!(set(json!({})), (vec![0], false));
}

#[test]
fn a_policy_that_cannot_be_added_does_not_hold_up_the_installation() {
    let mut world = World::installed(1, 3);
    world.facts.settings.policies = serde_json::from_value(json!({ "own": { "every": "1h", "keep": 3 } })).unwrap();
    world.facts.state.policies.insert("own".to_owned());
    world.facts.state.is_installed = false;
    let actions = decide(&world.facts).steps.concat();
    assert!(matches!(&actions[..], [Action::Command(_), Action::Save(state)] if state.is_installed), "{actions:?}");
}

#[test]
fn erasure_coding_follows_the_values_and_auto_chooses_once_when_all_nodes_have_joined() {
    let mut world = World::new(1, 5);
    for (values, scheme) in [
        (json!({ "scheme": "auto", "codeAfter": "1h" }), Some("3+1")),
        (json!({ "scheme": "auto" }), Some("3+1")),
        (json!({ "scheme": "2+1" }), Some("2+1")),
        (json!({ "scheme": "", "codeAfter": "" }), Some("2+1")),
        (json!({ "scheme": false }), None),
    ] {
        world.facts.settings.erasure_coding = serde_json::from_value(values).unwrap();
        world.settle();
        let system = world.system.as_ref().unwrap();
        assert_eq!((system.scheme.map(|own| own.to_string()).as_deref(), system.code_after_s), (scheme, 3600));
        world.add_node();
    }
}
