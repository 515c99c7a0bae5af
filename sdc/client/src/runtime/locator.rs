//! Finds the data servers of this host: those whose unix socket answers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mdm_api::ids::{ProcessIncarnation, SdcId, SdsId};
use mdm_api::location::{HOST_SERVERS_MAX, Location};
use mdm_api::map::ClusterMap;
use mdm_net::same_host;
use tokio::sync::watch;

/// The sockets are tried again after so long, or when a server has started.
const AGAIN: Duration = Duration::from_secs(30);
/// The least time between two looks at the map.
const REST: Duration = Duration::from_millis(200);

/// Where this process runs; `None` until that is of use. A task keeps it current for as long as anybody listens.
pub(super) fn follow(mut maps: watch::Receiver<Arc<ClusterMap>>, sdc: SdcId) -> watch::Receiver<Option<Location>> {
    let (sender, receiver) = watch::channel(None);
    let mut locator = Locator::default();
    let publisher = sender.clone();
    let locating = async move {
        loop {
            let map = maps.borrow_and_update().clone();
            if Location::is_useful(&map) {
                let zone = map.sdc(sdc).and_then(|own| own.zone);
                let found = Some(Location { servers: locator.servers(&map).await, zone });
                publisher.send_if_modified(|known| std::mem::replace(known, found.clone()) != found);
                tokio::time::sleep(REST).await;
            }
            if let Ok(Err(_closed)) = tokio::time::timeout(AGAIN, maps.changed()).await {
                return;
            }
        }
    };
    tokio::spawn(async move {
        tokio::select! {
            () = locating => {}
            () = sender.closed() => {}
        }
    });
    receiver
}

/// Remembers what it has found.
#[derive(Default)]
struct Locator {
    servers: Vec<SdsId>,
    /// When the sockets were tried, and the processes that the map had then.
    tried_at: Option<Instant>,
    processes: Vec<(SdsId, Option<ProcessIncarnation>)>,
}

impl Locator {
    async fn servers(&mut self, map: &ClusterMap) -> Vec<SdsId> {
        let processes = Vec::from_iter(map.all_sds().map(|sds| (sds.id, sds.incarnation)));
        let is_due = processes != self.processes || self.tried_at.is_none_or(|at| at.elapsed() >= AGAIN);
        if let Some(system) = map.system().filter(|_| is_due) {
            let mut servers = Vec::new();
            for (sds, _) in &processes {
                if servers.len() < HOST_SERVERS_MAX && same_host::connect(system, *sds).await.is_some() {
                    servers.push(*sds);
                }
            }
            *self = Self { servers, tried_at: Some(Instant::now()), processes };
        }
        self.servers.clone()
    }
}
