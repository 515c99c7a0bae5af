//! The steps for NVMe targets.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::install::{Daemon, Host, Install, config, say};

/// Linux connects to a restarted target after 10 s.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_secs(1);

impl Install<'_> {
    /// A new target listens on the address of its row.
    pub(crate) fn join_targets(&self) -> anyhow::Result<()> {
        for host in self.hosts.iter().filter(|host| host.node.is_target) {
            let name = host.name();
            if self.list("sdt")?.iter().all(|target| target["name"] != name) {
                let found =
                    self.run(host, "adding its NVMe target", &format!("getent ahosts {}", host.node.address))?;
                // Debian gives a host's own name a loopback address, which nobody else can reach.
                let mut ips = found.lines().filter_map(|line| line.split(' ').next()?.parse::<std::net::IpAddr>().ok());
                let ip = ips.find(|ip| !ip.is_loopback());
                let ip = ip.with_context(|| {
                    format!("row {}: a target needs an IP address: write it in place of the name", host.node.row)
                })?;
                let domains = self.list("protection-domain")?;
                let first = domains.first().and_then(|domain| domain["name"].as_str());
                let domain = host.node.server.as_ref().map(|server| server.domain.as_str()).or(first);
                self.scli(&format!(
                    "sdt add --name {name} --ip {ip} --protection-domain {}",
                    domain.context("there is no data server")?
                ))?;
            }
            let config = config("sdt", name, &format!("metrics_listen = \"127.0.0.1:9614\"\n{}", self.managers()));
            self.join(host, &Daemon::only("sdt"), &config, &format!("--for sdt:{name}"), "")?;
        }
        Ok(())
    }

    /// Gives hosts time to connect to the target that was restarted before. A host with one path waits for the restart.
    pub(crate) fn wait_for_other_paths(&self, host: &Host) {
        let deadline = Instant::now() + RECONNECT_TIMEOUT;
        while let Err(error) = self.scli(&format!("can stop {}", host.name())) {
            if Instant::now() > deadline {
                return say(host, &format!("NVMe hosts may pause while its target restarts: {error:#}"));
            }
            std::thread::sleep(PAUSE);
        }
    }
}
