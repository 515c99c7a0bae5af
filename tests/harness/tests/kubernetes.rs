//! The Helm chart and its operator, in a real cluster. Each test is a file in `tests/kubernetes/stories`.

fn story(name: &str) {
    harness::script::run("tests/kubernetes/run", &[name]);
}

#[test]
fn one_helm_install_gives_a_volume_that_outlives_its_clients_pod() {
    story("one-node");
}

#[test]
#[ignore = "long: four nodes"]
fn an_installation_takes_only_blank_disks_and_grows_by_itself() {
    story("first-start");
}

#[test]
#[ignore = "long: three nodes"]
fn an_operator_that_is_killed_again_and_again_creates_one_system() {
    story("interrupted");
}

#[test]
#[ignore = "long: 40 restarts of a pod"]
fn a_client_of_an_outside_system_is_deleted_and_killed_without_an_error() {
    story("clients");
}

#[test]
#[ignore = "long: three nodes"]
fn of_two_drains_one_waits_until_the_other_node_is_back() {
    story("drains");
}

#[test]
#[ignore = "long: three nodes"]
fn an_upgrade_restarts_one_daemon_at_a_time_and_stops_at_a_broken_image() {
    story("upgrades");
}

#[test]
#[ignore = "long: four nodes"]
fn nodes_leave_and_return_without_a_loss() {
    story("removal");
}

#[test]
#[ignore = "long: four nodes"]
fn uninstalling_keeps_the_data_unless_told_otherwise() {
    story("uninstall");
}

#[test]
#[ignore = "long: three nodes"]
fn a_pod_leaves_a_node_that_is_cut_off_with_all_synced_data() {
    story("lost-node");
}

#[test]
#[ignore = "long: six nodes"]
fn all_nodes_are_replaced_one_by_one_under_a_writer() {
    story("replacement");
}

#[test]
#[ignore = "long: two clusters"]
fn a_claim_is_backed_up_over_https_and_restored_in_a_new_cluster() {
    story("backups");
}

#[test]
#[ignore = "long: three nodes"]
fn a_system_survives_a_shutdown_with_new_addresses_and_a_rescue_in_pods() {
    story("outages");
}
