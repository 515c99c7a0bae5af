//! `sdc serve-share`: the process that mounts a share's volume, and runs NFS-Ganesha on it.
//!
//! It has its own mounts and network, so nothing is left when it ends. It reads an `Order` from its standard input, and
//! writes `Message`s. Each further line of input asks for a probe, and the end of the input ends it.

mod file_system;
mod ganesha;
mod growth;

use std::collections::BTreeMap;
use std::convert::Infallible;

use anyhow::{Context, anyhow};
pub(super) use ganesha::{obstacle, search_path};
use mdm_api::epoch::Revision;
use mdm_api::file_system::Fill;
use mdm_api::ids::VolumeId;
use mdm_api::share::FormatStage;
use rustix::mount::{MountFlags, MountPropagationFlags};
use rustix::process::{Signal, kill_current_process_group};
use rustix::thread::UnshareFlags;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;
use tokio::sync::Notify;

use self::file_system::LeaseFile;
use super::namespace;

#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) volume: VolumeId,
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) device: String,
    /// When the share got its first user.
    pub(super) since: Revision,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    /// No earlier server has the device any more.
    Opened,
    /// The process waits for a line of input, which says that the stage is recorded.
    Format(FormatStage),
    Started,
    Probed,
    Measured(Fill),
    Failed(String),
}

fn send(message: &Message) -> anyhow::Result<()> {
    Ok(daemon::printing::print(&format!("{}\n", serde_json::to_string(message)?))?)
}

/// Runs the process. It must have no other threads yet, and a process group of its own.
pub fn main() -> anyhow::Result<()> {
    let isolated = isolate().context("cannot create namespaces");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut input = BufReader::new(tokio::io::stdin()).lines();
        let order = serde_json::from_str(&input.next_line().await?.context("there is no order")?)?;
        let asked = Notify::new();
        let mut ganesha = None;
        let sent = tokio::select! {
            Err(error) = async { isolated?; serve(&order, &asked, &mut ganesha).await } => {
                send(&Message::Failed(format!("{error:#}")))
            }
            () = async { while let Ok(Some(_)) = input.next_line().await { asked.notify_one() } } => Ok(()),
        };
        if let Some(mut ganesha) = ganesha.filter(|child| child.id().is_some()) {
            // The records of its clients stay for the next server, to which they send all uncommitted writes again.
            ganesha.kill().await?;
        }
        // Tools may still run, and other threads may wait for the volume.
        kill_current_process_group(Signal::KILL)?;
        sent
    })
}

fn isolate() -> std::io::Result<()> {
    namespace::isolate_network()?;
    namespace::unshare(UnshareFlags::NEWNS)?;
    rustix::mount::mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    // This also hides the host's rpcbind and D-Bus, at which Ganesha would register.
    Ok(rustix::mount::mount("tmpfs", "/run", "tmpfs", MountFlags::empty(), c"mode=755")?)
}

async fn serve(order: &Order, asked: &Notify, ganesha: &mut Option<Child>) -> anyhow::Result<Infallible> {
    let device = file_system::wait_for_device(&order.device).await?;
    send(&Message::Opened)?;
    let record = async |stage| {
        send(&Message::Format(stage))?;
        asked.notified().await;
        Ok(())
    };
    let size_bytes = file_system::mount(order, &device, record).await?;
    let lease = LeaseFile::with_next_epoch(order.since).await.context("cannot write the share's records")?;
    let ganesha = ganesha.insert(ganesha::start(order.volume, lease.epoch)?);
    tokio::select! {
        status = ganesha.wait() => Err(anyhow!("NFS-Ganesha has ended ({})", status?)),
        failure = answer_probes(&lease, asked) => failure,
        failure = growth::run(order, size_bytes) => failure,
    }
}

async fn answer_probes(lease: &LeaseFile, asked: &Notify) -> anyhow::Result<Infallible> {
    let mut connection = ganesha::connect().await?;
    send(&Message::Started)?;
    loop {
        asked.notified().await;
        lease.write().await.context("cannot write to the volume")?;
        ganesha::probe(&mut connection).await?;
        send(&Message::Probed)?;
    }
}
