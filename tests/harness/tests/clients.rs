//! Clients of ScaleIO, as they are published.

use harness::script::run;

#[test]
fn the_python_library_works_with_the_gateway() {
    run("tests/clients/run", &["library"]);
}

#[test]
fn ansible_works_with_the_gateway() {
    run("tests/clients/run", &["ansible"]);
}

#[test]
fn the_driver_of_openstack_works_with_the_gateway() {
    run("tests/clients/run", &["openstack"]);
}

#[test]
fn ansible_creates_pauses_fails_over_and_reverses_a_replication_group() {
    run("tests/clients/run", &["replication"]);
}
