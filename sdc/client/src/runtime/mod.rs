//! The imperative shell: connections to data servers, the clock, and handles for users.
//!
//! One task, the event loop, owns every session of the client and does all of its socket I/O: no locks and no hand-over
//! between tasks on the way of an I/O but one from the user to the event loop and one back. Under a deep queue it lends
//! reads to the event loops of other threads (`event_loop::spread`).

mod answer;
mod changes;
mod clock;
mod cluster;
mod connect;
mod event_loop;
pub mod framed;
mod link;
mod locator;
mod read_buffer;
mod renewal;
#[cfg(test)]
mod tests;
mod volume;
mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mdm_api::error::CommandError;
use mdm_api::ids::{SdcId, SystemId, VolumeId};
use mdm_api::io::Waiting;
use mdm_api::latency::{ClientTimes, ReadWrite};
use mdm_api::location::Location;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

pub use changes::ChangedBlocks;
pub use clock::now;
pub use cluster::{Answer, Cluster, Opening};
pub use volume::{Pause, Volume, VolumeState};

use crate::io::IoError;
use crate::session::Policy;
use event_loop::{Command, EventLoop, Threads};

/// Commands on their way to the event loop; the permits of volumes bound what can wait behind them.
const COMMANDS_MAX: usize = 1024;
/// How long an opened mapping may take to show in the map.
const MAP_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a volume could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The metadata manager says no.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// There is nothing to open, or no way to.
    #[error(transparent)]
    Io(#[from] IoError),
    /// The mapping is open, but the map that is followed here does not show it.
    #[error(
        "the mapping is still missing from the cluster map after 30 s: check that a metadata manager \
         is reachable"
    )]
    MapBehind,
}

/// The data client of a host: opens volumes. Cheap to clone; it ends when it and all its volumes are dropped.
#[derive(Clone, Debug)]
pub struct Client {
    cluster: Arc<dyn Cluster>,
    sdc: SdcId,
    commands: mpsc::Sender<Command>,
    requests: Arc<AtomicU64>,
    location: watch::Receiver<Option<Location>>,
}

impl Client {
    /// Starts the event loop on the present tokio runtime, which needs I/O and time enabled.
    pub fn start(cluster: Arc<dyn Cluster>, system: SystemId, sdc: SdcId) -> Self {
        Self::start_on(&Handle::current(), cluster, system, sdc)
    }

    /// As [`Client::start`], with the event loop on another runtime. If that runtime is single-threaded and the caller runs on it
    /// too, an I/O never changes threads. TLS and ticket renewal stay on the current runtime.
    pub fn start_on(runtime: &Handle, cluster: Arc<dyn Cluster>, system: SystemId, sdc: SdcId) -> Self {
        Self::start_together(std::slice::from_ref(runtime), &cluster, system, sdc).swap_remove(0)
    }

    /// As [`Client::start_on`] for each of the runtimes. A volume with a deep queue spreads its reads over all of them, for as long
    /// as their clients are kept.
    pub fn start_together(runtimes: &[Handle], cluster: &Arc<dyn Cluster>, system: SystemId, sdc: SdcId) -> Vec<Self> {
        let (senders, receivers): (Vec<_>, Vec<_>) = runtimes.iter().map(|_| mpsc::channel(COMMANDS_MAX)).unzip();
        let location = locator::follow(cluster.map(), sdc);
        let start = |(own, (runtime, receiver)): (usize, (&Handle, _))| {
            let requests = Arc::new(AtomicU64::new(0));
            let threads = Threads::new(&senders, own, Arc::clone(&requests));
            runtime.spawn(EventLoop::new(Arc::clone(cluster), system, sdc, threads, location.clone()).run(receiver));
            Self {
                cluster: Arc::clone(cluster),
                sdc,
                commands: senders[own].clone(),
                requests,
                location: location.clone(),
            }
        };
        runtimes.iter().zip(receivers).enumerate().map(start).collect()
    }

    /// I/Os that its event loop has taken on, for its own volumes and for those of others.
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Where it runs. `None` until the cluster map gives it a reason to find out.
    pub fn location(&self) -> Option<Location> {
        self.location.borrow().clone()
    }

    /// Its volumes whose requests hang.
    pub async fn waiting(&self) -> Result<Vec<Waiting>, IoError> {
        let (answer, answered) = oneshot::channel();
        self.commands.send(Command::Waiting(answer)).await.map_err(|_| IoError::Closed)?;
        answered.await.map_err(|_| IoError::Closed)
    }

    /// The times of the reads and writes that its event loop has finished since the last call.
    pub async fn take_times(&self) -> Result<Vec<(VolumeId, ReadWrite<ClientTimes>)>, IoError> {
        let (answer, answered) = oneshot::channel();
        self.commands.send(Command::TakeTimes(answer)).await.map_err(|_| IoError::Closed)?;
        answered.await.map_err(|_| IoError::Closed)
    }

    /// Opens a volume that is mapped to this client: a new session, which fences older ones of this client.
    pub async fn open(&self, volume: VolumeId, policy: Policy) -> Result<Volume, OpenError> {
        self.open_for(self.sdc, volume, self.cluster.open(volume).await?, policy).await
    }

    /// Starts the session of a mapping that the caller has opened. The ticket names this client as its bearer.
    pub async fn open_for(
        &self,
        sdc: SdcId,
        volume: VolumeId,
        opening: Opening,
        policy: Policy,
    ) -> Result<Volume, OpenError> {
        let mut map = self.cluster.map();
        let shown = map.wait_for(|map| {
            map.volume(volume).is_some()
                && map.mapping(volume, sdc).is_some_and(|mapping| mapping.generation >= opening.generation)
        });
        tokio::time::timeout(MAP_TIMEOUT, shown)
            .await
            .map_err(|_| OpenError::MapBehind)?
            .map_err(|_| OpenError::Io(IoError::Closed))?;
        let (answer, answered) = oneshot::channel();
        let generation = opening.generation;
        let command = Command::Open { volume, sdc, opening, policy, answer };
        self.commands.send(command).await.map_err(|_| IoError::Closed)?;
        let (session_index, state) = answered.await.map_err(|_| IoError::Closed)??;
        let give_up = policy.give_up_ms.map(Duration::from_millis);
        Ok(Volume::new((volume, generation), session_index, self.commands.clone(), state, give_up))
    }
}
