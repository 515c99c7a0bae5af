//! The steps for replicators.

use daemon::host_name::shortened;

use crate::install::{Daemon, Install, config};

impl Install<'_> {
    pub(crate) fn join_replicators(&self) -> anyhow::Result<()> {
        for host in self.hosts.iter().filter(|host| host.node.is_replicator) {
            // Replicators and data clients share their names.
            let name = shortened(&format!("replicator-{}", host.name()));
            let listen = host.listen(11088);
            let more = format!("listen = \"{listen}\"\nmetrics_listen = \"127.0.0.1:9615\"\n{}", self.managers());
            self.join(host, &Daemon::only("replicator"), &config("replicator", &name, &more), "--for replicator", "")?;
        }
        Ok(())
    }
}
