//! The operator's decisions in a model of a cluster: single cases, and random ones from seeds.

mod changes;
mod failover;
mod world;

use kubernetes::core::facts::PodKind;
use kubernetes::core::role::Role;
use kubernetes::core::settings::Settings;
use kubernetes::core::state::State;
use kubernetes::core::task::Identity;
use kubernetes::core::{decide, uninstall};
use world::World;

impl World {
    fn installed(seed: u64, nodes: usize) -> Self {
        let mut world = Self::new(seed, nodes);
        world.settle();
        assert!(world.facts.state.is_installed);
        world
    }

    /// Runs until the operator has had nothing to do for longer than it waits for a deleted node.
    fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..2000 {
            let plan = self.pass(decide, false);
            quiet = if plan.steps.is_empty() { quiet + 1 } else { 0 };
            if quiet == 40 {
                return;
            }
        }
        panic!("the operator never rests: {:?}", decide(&self.facts).steps);
    }

    fn says(&self, reason: &str, words: &str) -> bool {
        self.notices.iter().any(|notice| notice.reason == reason && notice.message.contains(words))
    }

    fn names(&self, role: Role) -> Vec<&str> {
        let mut names: Vec<&str> = self.daemons(role).iter().map(|daemon| daemon.name.as_str()).collect();
        names.sort_unstable();
        names
    }

    fn label(&mut self, node: &str, key: &str, value: &str) {
        self.node(node).labels.insert(key.to_owned(), value.to_owned());
    }

    fn drain(&mut self, node: &str) {
        self.node(node).is_cordoned = true;
        // A node without a guard has nothing that the operator could hold.
        if self.facts.budgets.contains(node)
            && self.facts.pods.iter().any(|pod| pod.kind == PodKind::Guard && pod.node == node)
        {
            self.drains.entry(node.to_owned()).or_insert(false);
        }
    }

    fn uncordon(&mut self, node: &str) {
        self.node(node).is_cordoned = false;
        self.drains.remove(node);
    }

    /// One thing that administrators or failures do.
    fn disturb(&mut self) {
        let at = self.random.index(self.facts.nodes.len());
        let (name, count) = (self.facts.nodes[at].name.clone(), self.facts.nodes.len());
        // A manager's log or a copy may be lost only while the others are complete.
        let may_lose = self.facts.nodes.iter().all(|node| node.is_ready)
            && self.behind.is_empty()
            && self.daemons(Role::Manager).iter().filter(|manager| manager.is_connected).count() == 3;
        match self.random.below(14) {
            12 | 13 => {
                let volume = self.facts.now_s.to_string();
                self.start_pod(&name, &[&volume], None);
            }
            0 | 1 => self.drain(&name),
            2 => self.node(&name).is_cordoned = true,
            3 | 4 => self.uncordon(&name),
            5 => self.power(&name, false),
            6 | 7 => self.facts.nodes.clone().iter().for_each(|node| self.power(&node.name, true)),
            8 => {
                let version = self.random.between(1, 3).to_string();
                self.set_image(&version);
            }
            9 if self.hosts.len() < 7 => self.add_node(),
            10 if may_lose => {
                self.power(&name, false);
                self.wipe(&name);
            }
            11 if may_lose && count > 3 => {
                self.facts.nodes.remove(at);
                self.drains.remove(&name);
                self.facts.pods.iter_mut().filter(|pod| pod.node == name).for_each(|pod| pod.is_ready = false);
            }
            _ => {}
        }
    }
}

#[test]
fn random_kills_drains_upgrades_and_losses_stop_nothing_after_a_no_and_end_healthy() {
    let (mut restarts, mut drains) = (0, 0);
    let seeds = std::env::var("ASHLAR_SEEDS")
        .map_or(random::cases(40), |count| count.parse().expect("ASHLAR_SEEDS is a number"));
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut world = World::new(seed, 3 + seed as usize % 2);
        world.facts.settings.failover.enabled = true;
        for _ in 0..600 {
            if world.random.chance(if seed % 2 == 0 { 3 } else { 10 }) {
                world.disturb();
            }
            let is_unlucky = world.random.chance(30);
            world.pass(decide, is_unlucky);
            drains += world.drains.values().filter(|has_returned| **has_returned).count();
        }
        let names: Vec<String> = world.facts.nodes.iter().map(|node| node.name.clone()).collect();
        for name in &names {
            world.uncordon(name);
            world.power(name, true);
        }
        world.settle();
        // Unused tokens expire.
        world.facts.now_s += 600;
        world.settle();
        for role in [Role::Server, Role::Client] {
            assert_eq!(world.names(role), names, "{role:?}: {:?}", world.notices);
        }
        assert_eq!(world.daemons(Role::Manager).len(), 3, "{:?}: {:?}", world.names(Role::Manager), world.notices);
        assert!(world.notices.is_empty() && world.behind.is_empty(), "{:?} {:?}", world.notices, world.system);
        assert!(
            world.facts.budgets.iter().eq(&names) && world.facts.tokens.is_empty(),
            "{:?} {:?}",
            world.facts.budgets,
            world.facts.tokens
        );
        let is_current = |kind, revision: &str| kind == PodKind::Guard || revision == world.facts.settings.image;
        assert!(
            world.facts.pods.iter().all(|pod| pod.is_ready && is_current(pod.kind, &pod.revision)),
            "{:?}",
            world.facts
        );
        let mut joined = world.workloads.iter().filter(|(node, _)| world.is_registered(node));
        assert!(joined.all(|(_, pod)| pod.volumes.is_disjoint(&world.fenced)), "a pod runs with a fenced volume");
        restarts += world.restarted.len();
    }
    assert!(
        restarts.min(drains) as u64 > random::cases(100),
        "the seeds reach too little: {restarts} restarts, {drains} passes with a drained node"
    );
}

#[test]
fn no_system_is_created_while_a_node_that_may_have_one_is_away() {
    let mut world = World::new(1, 4);
    world.power("node4", false);
    world.settle();
    assert!(world.system.is_none() && world.says("NodeNotReady", "nodes.selector"));
}

#[test]
fn identities_of_two_systems_stop_the_installation_and_are_named() {
    let mut world = World::new(1, 3);
    for (node, system) in [("node1", "a"), ("node3", "b")] {
        world.host(node).identities.insert(Role::Client, Identity { system: system.to_owned(), id: "1".to_owned() });
    }
    world.settle();
    assert!(world.system.is_none() && world.says("SeveralSystems", "a on node1; b on node3"));
}

#[test]
fn an_operator_without_state_and_labels_adopts_the_system_as_it_is() {
    for seed in 0..10 {
        let mut world = World::installed(seed, 4);
        let before = format!("{:?}", world.system);
        world.facts.state = State::default();
        world.facts.nodes.iter_mut().for_each(|node| node.labels.retain(|key, _| !key.starts_with("ashlar")));
        world.facts.pods.clear();
        (0..100).for_each(|_| drop(world.pass(decide, true)));
        world.settle();
        assert!(world.facts.state.is_installed && format!("{:?}", world.system) == before, "seed {seed}");
    }
}

#[test]
fn managers_go_to_labelled_nodes_first_and_then_to_other_zones() {
    let mut world = World::new(1, 6);
    for (node, zone) in [("node1", "a"), ("node2", "a"), ("node3", "b"), ("node4", "b"), ("node5", "c"), ("node6", "c")]
    {
        world.label(node, "topology.kubernetes.io/zone", zone);
    }
    world.label("node2", "ashlar.csi/manager", "yes");
    world.label("node3", "ashlar.csi/manager", "no");
    world.facts.settings.fault_set_label = "topology.kubernetes.io/zone".to_owned();
    world.settle();
    assert_eq!(world.names(Role::Manager), ["node2", "node4", "node5"]);
    assert!(
        world
            .daemons(Role::Server)
            .iter()
            .any(|server| server.name == "node6" && server.fault_set.as_deref() == Some("c"))
    );
}

#[test]
fn two_labelled_rooms_get_four_copies_and_a_node_without_the_label_adds_no_disks() {
    let mut world = World::new(1, 6);
    for (node, room) in [("node1", "a"), ("node2", "a"), ("node3", "b"), ("node4", "b")] {
        world.label(node, "room", room);
    }
    world.label("node5", "ashlar.csi/server", "no");
    world.facts.settings.zone_label = "room".to_owned();
    world.settle();
    assert_eq!(world.copies, Some(4));
    let zones = |world: &World, role| Vec::from_iter(world.daemons(role).iter().filter_map(|one| one.zone.clone()));
    assert_eq!(world.names(Role::Manager), ["node1", "node3", "node5"]);
    assert_eq!((zones(&world, Role::Manager).len(), zones(&world, Role::Client).len()), (2, 4));
    let is_used = |world: &World| world.daemons(Role::Server).iter().all(|server| !server.devices.is_empty());
    assert!(!is_used(&world));
    assert!(decide(&world.facts).notices.iter().any(|notice| notice.reason == "NoZone"));
    world.label("node6", "room", "b");
    world.settle();
    assert!(is_used(&world) && zones(&world, Role::Server).len() == 5);
}

#[test]
fn a_new_system_encrypts_its_traffic_unless_the_values_choose_another_transport() {
    for (values, expected) in [("{}", "tls"), (r#"{"transport": "crc"}"#, "crc")] {
        let mut world = World::new(1, 3);
        let chosen: Settings = serde_json::from_str(values).unwrap();
        world.facts.settings.transport = chosen.transport;
        world.settle();
        assert_eq!(world.transport.unwrap().word(), expected);
    }
}

#[test]
fn three_nodes_get_three_copies_before_any_has_joined_unless_the_values_choose_two() {
    for (nodes, chosen, scheme, copies) in [(3, 0, "off", 3), (2, 0, "off", 0), (3, 2, "off", 2), (4, 0, "2+1", 2)] {
        let mut world = World::new(1, nodes);
        world.facts.settings.copies = chosen;
        world.facts.settings.erasure_coding.scheme = Some(scheme.parse().unwrap());
        world.settle();
        assert_eq!(world.copies, Some(copies), "{nodes} nodes, {chosen} copies, {scheme}");
    }
}

#[test]
fn a_new_pool_is_local_unless_it_is_coded_or_a_node_has_no_disk() {
    for (scheme, has_diskless, layout) in [("off", false, "local"), ("2+1", false, "striped"), ("off", true, "striped")]
    {
        let mut world = World::new(1, 4);
        world.facts.settings.erasure_coding.scheme = Some(scheme.parse().unwrap());
        let last = world.hosts.values_mut().last().unwrap();
        last.obstacles.extend(has_diskless.then(|| (Role::Server, "it has no blank disk".to_owned())));
        world.settle();
        assert_eq!(world.layout.map(|layout| layout.word()), Some(layout), "{scheme}, {has_diskless}");
    }
}

#[test]
fn the_two_servers_of_a_single_node_share_a_fault_set_once_there_is_another_node() {
    let mut world = World::new(1, 1);
    world.settle();
    assert!(world.system.is_none() && world.says("TooFewNodes", "singleNode=true"));
    world.facts.settings.single_node = true;
    world.settle();
    let sets = |world: &World| -> Vec<_> {
        world.daemons(Role::Server).iter().map(|server| server.fault_set.clone()).collect()
    };
    assert!(world.facts.state.is_installed && sets(&world) == [None, None]);
    world.add_node();
    world.settle();
    assert_eq!(sets(&world), [Some("node1".to_owned()), Some("node1".to_owned()), None]);
}

#[test]
fn an_upgrade_begins_with_the_managers_and_a_downgrade_with_the_clients() {
    let mut world = World::installed(1, 3);
    let mut order: Vec<Role> = [Role::Manager, Role::Server, Role::Client].map(|role| [role; 3]).concat();
    for version in ["2", "1"] {
        world.set_image(version);
        world.settle();
        assert_eq!(std::mem::take(&mut world.restarted), order);
        order.reverse();
    }
}

#[test]
fn a_single_manager_is_restarted_only_if_a_pause_is_allowed() {
    let mut world = World::installed(1, 2);
    world.set_image("2");
    world.settle();
    assert!(world.restarted.is_empty() && world.says("UpgradeWaits", "false"));
    world.facts.settings.upgrade.allow_pause = true;
    world.settle();
    assert_eq!(world.restarted.len(), 5);
}

#[test]
fn a_drain_that_follows_an_old_cordon_waits_for_a_node_that_has_failed_since() {
    let mut world = World::installed(1, 3);
    world.node("node1").is_cordoned = true;
    world.settle();
    world.power("node2", false);
    world.drains.insert("node1".to_owned(), false);
    world.settle();
    assert!(!world.drains["node1"] && world.says("DrainWaits", "false"));
    world.power("node2", true);
    world.settle();
    assert!(world.drains["node1"]);
}

#[test]
fn a_server_is_removed_only_if_the_others_can_take_its_data() {
    let mut world = World::installed(1, 3);
    for node in ["node2", "node3"] {
        world.label(node, "ashlar.csi/server", "remove");
    }
    world.settle();
    assert!(world.names(Role::Server) == ["node1", "node3"] && world.says("RemovalWaits", "false"));
    assert!(world.hosts["node2"].files.is_empty() && !world.hosts["node3"].files.is_empty());
}

#[test]
fn uninstalling_is_refused_for_a_wrong_id_and_erases_only_with_the_right_one() {
    for id in ["", "system"] {
        let mut world = World::installed(1, 3);
        world.facts.settings.delete_data = "other".to_owned();
        assert!(uninstall::decide(&world.facts).is_err_and(|why| why.contains("not the id")));
        world.facts.settings.delete_data = id.to_owned();
        for _ in 0..100 {
            world.pass(|facts| uninstall::decide(facts).expect("allowed"), false);
            assert!(decide(&world.facts).steps.is_empty(), "the operator works against the hook");
        }
        assert!(world.facts.pods.is_empty() && world.facts.budgets.is_empty());
        assert!(world.hosts.values().all(|host| host.identities.is_empty() == (id == "system")));
    }
}

#[test]
fn a_node_joins_by_itself_once_its_obstacle_is_gone() {
    let mut world = World::new(1, 3);
    world.host("node3").obstacles.insert(Role::Server, "port 7072 is in use".to_owned());
    world.settle();
    assert!(world.names(Role::Server) == ["node1", "node2"] && world.says("NodeUnfit", "7072"));
    world.host("node3").obstacles.clear();
    world.facts.now_s += 120;
    world.settle();
    assert_eq!(world.names(Role::Server), ["node1", "node2", "node3"]);
}
