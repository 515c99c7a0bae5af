//! The steps for Docker hosts.

use anyhow::Context;

use crate::install::Install;

/// Prints something if the plugin has an account, also one that was set up by hand.
const HAS_ACCOUNT: &str =
    "ls /etc/ashlar/docker-password 2>/dev/null || grep -s '^ *password_file' /etc/ashlar/docker.toml || true";

impl Install<'_> {
    /// Gives each host an account of its own, and starts its plugin.
    pub(crate) fn join_docker_hosts(&self) -> anyhow::Result<()> {
        for host in self.hosts.iter().filter(|host| host.node.is_docker) {
            let script = if self.run_silently(host, "looking at the Docker plugin", HAS_ACCOUNT)?.trim().is_empty() {
                let output = self.scli(&format!("system docker-token {} --renew", host.name()))?;
                let token = output.lines().last().context("scli printed no token")?;
                format!("ASHLAR_JOIN_TOKEN='{token}' ashlar-docker join")
            } else {
                "systemctl enable --now ashlar-docker".to_owned()
            };
            self.run(host, "starting the Docker plugin", &script)?;
        }
        Ok(())
    }
}
