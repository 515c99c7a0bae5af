//! Hosts made of network namespaces, and the links between them.

use std::fmt;
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::str::FromStr;

use anyhow::{Context, anyhow};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::program::{Program, answer};
use super::served::wait;
use super::wire::{DEVICE, MTU};

/// A host. As text, it is `NAMESPACE:ADDRESS`.
#[derive(Clone, Debug)]
pub struct Host {
    pub namespace: String,
    pub address: Ipv4Addr,
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.namespace, self.address)
    }
}

impl FromStr for Host {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (namespace, address) = text.split_once(':').context("write a host as NAMESPACE:ADDRESS")?;
        Ok(Self { namespace: namespace.to_owned(), address: address.parse()? })
    }
}

impl Host {
    /// Does something in its network. Sockets and devices that are made there stay there.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        let path = Path::new("/run/netns").join(&self.namespace);
        let namespace = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        let enter_and_work = || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        };
        std::thread::scope(|scope| scope.spawn(enter_and_work).join()).map_err(|_| anyhow!("a thread has panicked"))?
    }

    fn ip(&self, words: &str) -> anyhow::Result<String> {
        answer(Command::new("ip").args(["-netns", &self.namespace]).args(words.split(' ')))
    }
}

/// All traffic between these hosts passes a process that delays it. The first host has the clients.
pub struct Network {
    pub hosts: Vec<Host>,
    _wire: Program,
}

impl Network {
    pub fn connect(hosts: Vec<Host>, delay_us: u64, mbit: u64, folder: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe().context("where is this program")?);
        command.args(["wire", &format!("--delay-us={delay_us}"), &format!("--mbit={mbit}")]);
        let wire = Program::start("wire", command.args(hosts.iter().map(Host::to_string)), folder)?;
        let (wire, ()) = wait(wire, |wire| Ok((!wire.printed()?.is_empty()).then_some(())))?;
        for host in &hosts {
            host.ip(&format!("link set {DEVICE} mtu {MTU} txqueuelen 10000 up"))?;
            // Their addresses belong to another device, so the kernel could take these packets for forged.
            let allow = |device| std::fs::write(format!("/proc/sys/net/ipv4/conf/{device}/rp_filter"), "0");
            host.inside(|| Ok(["all", DEVICE].into_iter().try_for_each(allow)?))?;
        }
        for host in &hosts {
            for other in hosts.iter().filter(|other| other.address != host.address) {
                host.ip(&format!("route add {} dev {DEVICE} src {}", other.address, host.address))?;
            }
        }
        Ok(Self { hosts, _wire: wire })
    }

    /// What all hosts have sent so far.
    pub fn sent_bytes(&self) -> anyhow::Result<u64> {
        let of = |host: &Host| {
            let shown: serde_json::Value =
                serde_json::from_str(&host.ip(&format!("-json -stats link show {DEVICE}"))?)?;
            shown[0]["stats64"]["tx"]["bytes"].as_u64().context("'ip' does not say how many bytes a link has sent")
        };
        self.hosts.iter().map(of).sum()
    }
}
