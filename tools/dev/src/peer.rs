//! `dev peer`: two systems become peers for replication.

use std::time::Duration;

use anyhow::{Context, ensure};
use daemon::printing::print;
use mdm_api::command::AdminCommand;
use mdm_api::replication::ReplicationCommand;

use crate::admin::Admin;
use crate::state::{Role, State};

const NAMES: [&str; 2] = ["site-a", "site-b"];
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns when both lines work. It can be repeated.
pub fn pair(states: [&State; 2]) -> anyhow::Result<()> {
    let mut sites = Vec::new();
    for state in states {
        let replicators = state.saved.nodes.iter().filter(|node| node.role == Role::Replicator);
        let addresses = Vec::from_iter(replicators.map(|node| node.address.clone()));
        let directory = state.directory.display();
        ensure!(
            !addresses.is_empty(),
            "the system in {directory} has no replicator: create it with '{dev} up --replicators'",
            dev = crate::build::called()
        );
        let admin = Admin::login(state, TIMEOUT).with_context(|| format!("the system in {directory}"))?;
        let replication = admin.view(TIMEOUT)?.replication;
        sites.push((admin, addresses, replication));
    }
    for (own, other) in [(0, 1), (1, 0)] {
        let (addresses, authority_pem) = (sites[other].1.clone(), sites[other].2.authority_pem.clone());
        if sites[own].2.peers.iter().all(|known| known.peer.addresses != addresses) {
            let add = ReplicationCommand::AddPeer {
                name: NAMES[other].to_owned(),
                addresses,
                authority_pem,
                storage_pool: None,
            };
            sites[own].0.change(AdminCommand::Replication(add))?;
        }
    }
    for (admin, ..) in &sites {
        admin.wait_until("the peers are connected", TIMEOUT, |view| {
            view.replication.peers.iter().all(|peer| peer.problem.is_none())
        })?;
    }
    Ok(print(
        "This system is site-a, and the other is site-b. Try next: scli replication add shop demo --period 10s\n",
    )?)
}
