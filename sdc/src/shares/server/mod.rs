//! `sdc serve-share`: the process that mounts a share's volume, and runs NFS-Ganesha on it.
//!
//! It has its own mounts and network, so nothing is left when it ends. It reads an `Order` from its standard input, and
//! writes `Message`s. Each further line of input asks for a probe, for a check, or to save the records. The end of the
//! input ends it.

mod clients;
mod file_system;
mod ganesha;
mod growth;
mod lease_file;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail};
pub(super) use clients::FOLDERS as RECORD_FOLDERS;
pub(super) use ganesha::{limitation, obstacle, search_path};
use mdm_api::epoch::Revision;
use mdm_api::file_system::Fill;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::share::FormatStage;
use rustix::mount::{MountFlags, MountPropagationFlags};
use rustix::process::{Signal, kill_current_process_group};
use rustix::thread::UnshareFlags;
use sdc_filesystem::device::Device;
use sdc_filesystem::labels::FileSystem;
use sdc_filesystem::tools;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;

use self::file_system::{MOUNT_POINT, failed};
use self::ganesha::Ganesha;
use self::lease_file::LeaseFile;
use super::{mount, namespace};

/// Where Ganesha has the records of its clients. That is in memory, so it never lacks space for one.
pub(super) const RECORDS: &str = "/run/clients";
/// The line of input that asks to save them to the volume.
pub(super) const SAVE_RECORDS: &str = "save";
/// The line of input that asks for a probe without its write.
pub(super) const CHECK: &str = "check";

#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) volume: VolumeId,
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) device: String,
    /// When the share got its first user.
    pub(super) since: Revision,
    /// Each with the revision in which it was added.
    pub(super) users: Vec<(SdcId, Revision)>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    /// No earlier server has the device any more.
    Opened,
    /// The process waits for a line of input, which says that the stage is recorded.
    Format(FormatStage),
    Started,
    Probed,
    /// The records are on the volume.
    Saved,
    Measured(Fill),
    Failed(String),
}

/// What the lines of input ask for.
#[derive(Default)]
struct Requests {
    probe: Notify,
    check: Notify,
    save: Notify,
}

impl Requests {
    fn take(&self, line: &str) {
        match line {
            SAVE_RECORDS => self.save.notify_one(),
            CHECK => self.check.notify_one(),
            _ => self.probe.notify_one(),
        }
    }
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
        let asked = Requests::default();
        let mut ganesha = None;
        let sent = tokio::select! {
            Err(error) = async { isolated?; serve(&order, &asked, &mut ganesha).await } => {
                send(&Message::Failed(format!("{error:#}")))
            }
            () = async { while let Ok(Some(line)) = input.next_line().await { asked.take(&line) } } => Ok(()),
        };
        if let Some(ganesha) = ganesha {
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

async fn serve(order: &Order, asked: &Requests, ganesha: &mut Option<Ganesha>) -> anyhow::Result<Infallible> {
    let device = file_system::wait_for_device(&order.device).await?;
    send(&Message::Opened)?;
    let record = async |stage| {
        send(&Message::Format(stage))?;
        asked.probe.notified().await;
        Ok(())
    };
    let mut size_bytes = file_system::mount(order, &device, record).await?;
    let lease = open_lease_file(order, &device, &mut size_bytes).await?;
    clients::write(Path::new(RECORDS), lease.records())?;
    let ganesha = ganesha.insert(Ganesha::start(order.volume, lease.epoch)?);
    tokio::select! {
        failure = answer(ganesha, lease, asked) => failure,
        failure = growth::run(order, size_bytes) => failure,
    }
}

/// A file system that is too full for the file grows first, if its volume has.
async fn open_lease_file(order: &Order, device: &Device, size_bytes: &mut u64) -> anyhow::Result<LeaseFile> {
    loop {
        let (since, users) = (order.since, order.users.clone());
        let is_kept = move |record: &str| mount::user_in(record).is_none_or(|user| users.contains(&user));
        let open = move || LeaseFile::with_next_epoch(&Path::new(MOUNT_POINT).join("share"), since, is_kept);
        match spawn_blocking(open).await? {
            Err(error) if error.kind() == ErrorKind::StorageFull && *size_bytes < device.size_bytes => {
                let grown = tools::grow(device, FileSystem::Ext4, Path::new(MOUNT_POINT)).await;
                grown.map_err(failed).context("its file system is full, and cannot grow")?;
                *size_bytes = device.size_bytes;
            }
            Err(error) if error.kind() == ErrorKind::StorageFull => bail!(
                "its file system has no space for the share's records: enlarge it with `scli volume resize {} --size SIZE`, or \
                 use it with access=one and delete some files",
                order.name
            ),
            opened => return opened.context("cannot write the share's records"),
        }
    }
}

async fn answer(ganesha: &mut Ganesha, mut lease: LeaseFile, asked: &Requests) -> anyhow::Result<Infallible> {
    let mut connection = ganesha.during(ganesha::connect()).await?;
    send(&Message::Started)?;
    loop {
        let next = async {
            tokio::select! {
                () = asked.probe.notified() => Ok((true, true)),
                () = asked.check.notified() => Ok((true, false)),
                () = asked.save.notified() => Ok((false, false)),
            }
        };
        let (is_probe, must_write) = ganesha.during(next).await?;
        let write = move || {
            lease.save(&clients::read(Path::new(RECORDS))?)?;
            if must_write { lease.probe() } else { Ok(()) }.map(|()| lease)
        };
        lease = spawn_blocking(write).await?.context("cannot write to the volume")?;
        if is_probe {
            ganesha.during(ganesha::probe(&mut connection)).await?;
        }
        send(if is_probe { &Message::Probed } else { &Message::Saved })?;
    }
}
