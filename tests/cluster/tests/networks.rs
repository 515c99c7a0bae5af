//! Networks that fail in part: lost jumbo frames, and dead addresses beside working ones.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::blocks::Writer;
use cluster::shell;
use cluster::system::{Options, System, with_system};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(120);

fn with_isolated_system(body: impl FnOnce(&System) -> anyhow::Result<()>) {
    let options = Options {
        sds: 2,
        devices: 1,
        isolate: true,
        patient: false,
        volumes: vec!["demo:32MiB"],
        ..Options::default()
    };
    if !harness::skip_without_root() {
        with_system(&options, body).unwrap_or_else(|error| panic!("{error:#}"));
    }
}

/// A node's place in the network of `dev up --isolate`.
struct Port {
    namespace: String,
    /// Its end on the bridge.
    switch_port: String,
}

fn ip(arguments: &[&str]) -> anyhow::Result<String> {
    shell::succeed("ip", arguments)
}

/// All nodes, each with what `ip address` shows in it.
fn ports() -> anyhow::Result<Vec<(Port, String)>> {
    let port = |line: &str| {
        let namespace = line.split(' ').next().context("no namespace")?.to_owned();
        let switch_port = namespace.trim_start_matches("ash").replace('-', "v");
        let addresses = ip(&["-n", &namespace, "address"])?;
        Ok((Port { namespace, switch_port }, addresses))
    };
    ip(&["netns", "list"])?.lines().map(port).collect()
}

fn host_of(system: &System, node: &str) -> anyhow::Result<String> {
    Ok(system.addresses(node)?.0.split_once(':').context("no port")?.0.to_owned())
}

fn port_of(system: &System, node: &str) -> anyhow::Result<Port> {
    let address = format!("inet {}/", host_of(system, node)?);
    let found = ports()?.into_iter().find(|(_, addresses)| addresses.contains(&address));
    Ok(found.with_context(|| format!("{node} has no namespace"))?.0)
}

/// An address in the system's network that no node has.
fn spare_host(system: &System) -> anyhow::Result<String> {
    Ok(format!("{}.100", host_of(system, "sds2")?.rsplit_once('.').context("no IPv4 address")?.0))
}

fn wait_for_alert(system: &System, code: &str, object: &str) -> anyhow::Result<()> {
    shell::wait_until(code, TIMEOUT, || {
        let alerts: Vec<Value> = serde_json::from_str(&system.scli(&["alert", "list", "-o", "json"])?)?;
        Ok(alerts.iter().any(|one| one["code"] == code && one["object"].as_str().is_some_and(|it| it.contains(object))))
    })
}

/// Runs a fault under a verified load, which must go on after it.
fn under_load(system: &System, fault: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let writer = Writer::start(&system.nbd("demo")?, 64)?;
    shell::wait_until("it writes", TIMEOUT, || Ok(writer.rounds() > 0))?;
    fault()?;
    let before = writer.rounds();
    shell::wait_until("writes go on", TIMEOUT, || Ok(writer.rounds() > before + 1))?;
    let expected = writer.finish()?;
    ensure!(!expected.has_failed(), "a write failed");
    expected.check(&system.nbd("demo")?)
}

#[test]
fn a_port_that_drops_jumbo_frames_is_named_and_io_goes_on_with_all_copies() {
    drop_jumbo_frames_at("sds2");
}

#[test]
fn a_server_finds_that_its_own_port_drops_jumbo_frames() {
    drop_jumbo_frames_at("sds1");
}

/// Of the two servers, sds1 makes the connections.
fn drop_jumbo_frames_at(server: &str) {
    with_isolated_system(|system| {
        for (port, _) in ports()? {
            ip(&["link", "set", &port.switch_port, "mtu", "9000"])?;
            // A network card cuts large sends into frames; a veth would pass them whole.
            ip(&["-n", &port.namespace, "link", "set", "eth0", "mtu", "9000", "gso_max_segs", "1"])?;
        }
        system.kill("all")?;
        system.start("all")?;
        system.wait_healthy(TIMEOUT)?;
        let bad = port_of(system, server)?.switch_port;
        under_load(system, || {
            ip(&["link", "set", &bad, "mtu", "1500"])?;
            wait_for_alert(system, "mtu_mismatch", "SDS sds1 to SDS sds2")?;
            shell::wait_until("all copies are in sync", TIMEOUT, || {
                Ok(system.status()?["placement_groups"]["degraded"] == 0)
            })
        })?;
        ip(&["link", "set", &bad, "mtu", "9000"])?;
        system.wait_healthy(TIMEOUT).map(drop)
    });
}

#[test]
fn a_second_address_is_probed_and_takes_over_from_the_first() {
    with_isolated_system(|system| {
        let (first, second, port) = (host_of(system, "sds2")?, spare_host(system)?, port_of(system, "sds2")?);
        let listen = system.addresses("sds2")?.0.replace(&first, &second);
        let config = system.directory().join("sds2.toml");
        std::fs::write(&config, format!("also_listen = ['{listen}']\n{}", std::fs::read_to_string(&config)?))?;
        system.stop("sds2")?;
        system.start("sds2")?;
        wait_for_alert(system, "sds_path_down", &listen)?;
        ip(&["-n", &port.namespace, "address", "add", &format!("{second}/24"), "dev", "eth0"])?;
        system.wait_healthy(TIMEOUT)?;
        under_load(system, || {
            // Only packets to the first address are lost.
            system.dev(&["cut", "sds1", "sds2", "--one-way"])?;
            system.dev(&["cut", "sdc1", "sds2", "--one-way"])?;
            wait_for_alert(system, "sds_path_down", &format!("{first}:"))
        })?;
        system.scli(&["sds", "remove-address", "sds2", &first])?;
        system.wait_healthy(TIMEOUT).map(drop)
    });
}
