//! The ports for hosts. They follow the target's record in the map.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mdm_net::admission::next_caller;
use sdc_client::runtime::Cluster;
use sdc_nvme::target::ConnectionId;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::AbortHandle;

use crate::connection;
use crate::server::{STRANGERS_MAX, Server};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

static LAST_CONNECTION: AtomicU64 = AtomicU64::new(0);

pub(crate) async fn follow_addresses(server: Arc<Server>) {
    let mut listeners: BTreeMap<SocketAddr, AbortHandle> = BTreeMap::new();
    let mut maps = server.managers.link.map();
    loop {
        let record = maps.borrow_and_update().target(server.managers.sdt).cloned();
        let wanted: BTreeSet<SocketAddr> = record.iter().flat_map(|target| target.listeners()).collect();
        listeners.extract_if(.., |address, _| !wanted.contains(address)).for_each(|(_, task)| task.abort());
        let mut problem = None;
        for address in wanted {
            if listeners.contains_key(&address) {
                continue;
            }
            match bind(address) {
                Ok(listener) => {
                    tracing::info!(%address, "listening for NVMe hosts");
                    listeners.insert(address, tokio::spawn(accept(server.clone(), listener)).abort_handle());
                }
                Err(error) => _ = problem.get_or_insert(format!("cannot listen on {address}: {error}")),
            }
        }
        let before = std::mem::replace(&mut server.lock().listen_problem, problem.clone());
        if let Some(problem) = problem.as_ref().filter(|_| problem != before) {
            tracing::error!("{problem}; trying again");
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY_PAUSE), if problem.is_some() => {}
            Ok(()) = maps.changed() => {}
            else => return,
        }
    }
}

/// After a restart, all hosts call at the same moment.
fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(STRANGERS_MAX as u32)
}

async fn accept(server: Arc<Server>, listener: TcpListener) {
    loop {
        let (stream, from) = next_caller(|| listener.accept()).await;
        let stranger = server.strangers.enter(from.ip()).await;
        let id = ConnectionId(LAST_CONNECTION.fetch_add(1, Ordering::Relaxed));
        tokio::spawn(connection::serve(server.clone(), id, stream, stranger));
    }
}
