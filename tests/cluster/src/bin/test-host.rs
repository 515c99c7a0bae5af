//! Builds hosts for the scripts of the tests. The script's sandbox removes them.

use anyhow::{bail, ensure};
use cluster::host::{Host, Link, Mounts};

const USAGE: &str = "\
usage: test-host create NAME                  makes a host on this network, and prints a process id for nsenter
       test-host link NAME BRIDGE ADDRESS     makes the network namespace NAME, with the port NAME on the bridge";

fn main() -> anyhow::Result<()> {
    ensure!(std::env::var_os("TEST_SANDBOX").is_some(), "run this in a sandbox: tests/isolate --script PROGRAM");
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["create", name] => println!("{}", Host::create(name, None, Mounts::Private)?.pid()),
        ["link", name, bridge, address] => {
            Link { namespace: name.into(), port: name.into() }.create(bridge, address)?
        }
        _ => bail!(USAGE),
    }
    Ok(())
}
