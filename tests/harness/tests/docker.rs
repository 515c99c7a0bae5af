//! The volume plugin, on a real Docker Engine.

use harness::script::run;

#[test]
fn the_docker_lines_of_the_readme_work_as_they_are_written() {
    run("tests/docker/readme", &[]);
}

#[test]
fn the_first_half_of_the_stories_holds() {
    run("tests/docker/run", &["--half", "1"]);
}

#[test]
fn the_second_half_of_the_stories_holds() {
    run("tests/docker/run", &["--half", "2"]);
}

#[test]
fn volumes_move_in_grow_and_are_removed_with_care() {
    run("tests/docker/run", &["--pool"]);
}

#[test]
#[ignore = "long: databases under kills, and 10,000 volumes"]
fn all_stories_hold() {
    run("tests/docker/run", &["--long"]);
}

#[test]
#[ignore = "speed: stories that measure"]
fn long_stories_keep_their_time_limits() {
    let names = ["a_warm_volume", "drivers_that_are_down", "containers_live_through", "a_service_is_moved"];
    run("tests/docker/run", &[&names[..], &["a_volume_grows", "the_cost_of_volumes"]].concat());
}

#[test]
#[ignore = "speed: two sites, for twenty minutes"]
fn a_replicated_database_keeps_its_time_limits() {
    run("tests/docker/run", &["a_database_survives", "a_busy_database"]);
}
