//! Finds the data servers of this host: those whose unix socket answers.

use std::time::{Duration, Instant};

use mdm_api::ids::{ProcessIncarnation, SdsId};
use mdm_api::location::{HOST_SERVERS_MAX, Location};
use mdm_api::map::ClusterMap;
use mdm_net::same_host;

/// The sockets are tried again after so long, or when a server has started.
const AGAIN: Duration = Duration::from_secs(30);

/// Remembers what it has found.
#[derive(Default)]
pub struct Locator {
    location: Location,
    /// When the sockets were tried, and the processes that the map had then.
    tried_at: Option<Instant>,
    processes: Vec<(SdsId, Option<ProcessIncarnation>)>,
}

impl Locator {
    /// Where this process runs, among the data servers of the map.
    pub async fn locate(&mut self, map: &ClusterMap) -> Location {
        let processes = Vec::from_iter(map.all_sds().map(|sds| (sds.id, sds.incarnation)));
        let is_due = processes != self.processes || self.tried_at.is_none_or(|at| at.elapsed() >= AGAIN);
        if let Some(system) = map.system().filter(|_| is_due) {
            let mut servers = Vec::new();
            for (sds, _) in &processes {
                if servers.len() < HOST_SERVERS_MAX && same_host::connect(system, *sds).await.is_some() {
                    servers.push(*sds);
                }
            }
            *self = Self { location: Location { servers }, tried_at: Some(Instant::now()), processes };
        }
        self.location.clone()
    }
}
