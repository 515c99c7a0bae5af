//! The pods of lost nodes.

use kubernetes::core::decide;
use kubernetes::core::facts::Workload;
use kubernetes::core::role::Role;

use crate::world::World;

impl World {
    /// Does nothing on a node without a data client.
    pub fn start_pod(&mut self, node: &str, volumes: &[&str], obstacle: Option<&'static str>) {
        let Some(client) = self.hosts[node].identities.get(&Role::Client).cloned() else { return };
        let uid = volumes.concat();
        let pod = Workload {
            uid,
            volumes: volumes.iter().map(|id| (*id).to_owned()).collect(),
            obstacle,
            ..Workload::default()
        };
        self.node(node).registered_client = Some(client.id);
        self.node(node).volumes_in_use.extend(pod.volumes.clone());
        self.workloads.push((node.to_owned(), pod));
    }

    /// True if the node exists, and has the client that its pods were started with.
    pub fn is_registered(&self, name: &str) -> bool {
        let client = self.hosts[name].identities.get(&Role::Client).map(|own| &own.id);
        self.facts.nodes.iter().any(|node| node.name == name && node.registered_client.as_ref() == client)
    }
}

fn with_a_pod(nodes: usize) -> World {
    let mut world = World::installed(1, nodes);
    world.facts.settings.failover.enabled = true;
    world.start_pod("node3", &["a"], None);
    world
}

#[test]
fn only_pods_that_depend_on_no_other_driver_leave_a_lost_node() {
    let mut world = with_a_pod(3);
    world.start_pod("node3", &["d"], None);
    world.start_pod("node3", &["c", "d"], None);
    world.start_pod("node3", &["c"], Some("another driver"));
    world.power("node3", false);
    world.settle();
    assert!(world.fenced.iter().eq(["a"]) && world.node("node3").volumes_in_use.iter().eq(["c", "d"]));
    assert!(world.workloads.len() == 3 && world.says("FailoverWaits", "another driver"));
}

#[test]
fn nothing_is_fenced_without_the_value_or_while_one_side_sees_the_node_or_most_nodes_seem_lost() {
    let cases: [fn(&mut World); 3] = [
        |world| {
            world.facts.settings.failover.enabled = false;
            world.power("node3", false);
        },
        |world| world.node("node3").is_ready = false,
        |world| ["node3", "node4", "node5"].into_iter().for_each(|node| world.power(node, false)),
    ];
    for case in cases {
        let mut world = with_a_pod(5);
        case(&mut world);
        world.settle();
        assert!(world.fenced.is_empty() && world.workloads.len() == 1);
    }
}

#[test]
fn a_pod_goes_even_if_its_node_returns_during_the_fence() {
    let mut world = with_a_pod(3);
    world.power("node3", false);
    assert!((0..100).any(|_| {
        world.pass(decide, false);
        !world.facts.state.nodes["node3"].evicting.is_empty()
    }));
    world.power("node3", true);
    world.settle();
    assert!(world.workloads.is_empty());
}
