//! The guest's place in the network of a system: a tap device on its bridge. Packets of up to 64 KiB go through it as one,
//! which an emulated kernel feels: QEMU's user network halves what the guest gets done.

use anyhow::Context;
use cluster::shell;
use cluster::system::System;

/// A tap device; it goes with this value.
pub struct Tap {
    pub name: String,
    /// The address that the guest is to take.
    pub own: String,
    /// This machine's address on the bridge.
    pub machine: String,
    pub mac: String,
}

impl Tap {
    /// Makes one beside the nodes of a system that has a network of its own.
    pub fn create(system: &System) -> anyhow::Result<Self> {
        Self::numbered(system, 0)
    }

    /// The same for one of several guests.
    pub fn numbered(system: &System, number: u8) -> anyhow::Result<Self> {
        let managers = system.variable("ASHLAR_MDM")?;
        let manager = managers.split(',').next().unwrap_or_default();
        let (prefix, _) = manager.rsplit_once('.').context("an address of four parts")?;
        let machine = format!("{prefix}.254");
        // 7: ashbr123    inet 10.64.0.254/24 ...
        let found = shell::succeed("ip", &["-o", "-4", "addr", "show", "to", &machine])?;
        let bridge = found.split_whitespace().nth(1).context("the system has no bridge")?.to_owned();
        let name = bridge.replace("br", &format!("t{number}p"));
        shell::succeed("ip", &["tuntap", "add", "dev", &name, "mode", "tap", "vnet_hdr"])?;
        let tap = Self {
            name,
            own: format!("{prefix}.{}", 253 - number),
            machine,
            mac: format!("52:54:00:12:34:{:02x}", 0x60 + number),
        };
        shell::succeed("ip", &["link", "set", &tap.name, "master", &bridge, "up"])?;
        Ok(tap)
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        if let Err(error) = shell::succeed("ip", &["link", "del", &self.name]) {
            eprintln!("guest: {error:#}");
        }
    }
}
