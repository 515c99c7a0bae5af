//! The ext4 of a share. Users get its directory `data`. The directory `share` beside it has the owner's records.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use mdm_api::share::FormatStage;
use rustix::mount::MountFlags;
use sdc_filesystem::content::Content;
use sdc_filesystem::device::Device;
use sdc_filesystem::failure::Failure;
use sdc_filesystem::labels::{self, FileSystem, MakeState, Owner, Spec};
use sdc_filesystem::tools::{self, DATA, block_device};
use tokio::time::sleep;

use super::Order;

pub(super) const MOUNT_POINT: &str = "/run/volume";
/// NFS clients take a change of a directory as durable, and Ganesha syncs none.
const MOUNT_OPTIONS: &str = "dirsync,commit=1,errors=remount-ro,noatime";
const BUSY_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn failed(failure: Failure) -> anyhow::Error {
    anyhow!(failure.text)
}

/// An earlier server keeps the device mounted until its last thread has ended.
pub(super) async fn wait_for_device(path: &str) -> anyhow::Result<Device> {
    loop {
        match tokio::fs::File::options().read(true).custom_flags(libc::O_EXCL).open(path).await {
            Ok(_) => return block_device(path, 0).map_err(failed),
            Err(error) if error.kind() == ErrorKind::ResourceBusy => sleep(BUSY_PAUSE).await,
            Err(error) => return Err(error).with_context(|| format!("cannot open {path}")),
        }
    }
}

/// Creates or checks the file system, and mounts it. Returns its size.
pub(super) async fn mount(
    order: &Order,
    device: &Device,
    record: impl AsyncFn(FormatStage) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let spec = spec(order)?;
    let point = Path::new(MOUNT_POINT);
    let size_bytes = match (spec.state, tools::probe(device).await.map_err(failed)?) {
        (MakeState::Given, Content::Blank) if spec.is_imported => {
            bail!("it was imported from a disk without ext4 at its start, and was left unchanged")
        }
        (MakeState::New | MakeState::Given, Content::Blank) | (MakeState::Making, _) => {
            record(FormatStage::Begun).await?;
            tools::make(device, &spec, point, (0, 0)).await.map_err(failed)?;
            record(FormatStage::Done).await?;
            device.size_bytes
        }
        (MakeState::Made, Content::Ext4 { size_bytes }) => {
            tools::check(&order.name, device, FileSystem::Ext4).await.map_err(failed)?;
            size_bytes
        }
        (_, Content::Ext4 { .. }) => {
            bail!("its file system was not created for containers: copy its files to a new share")
        }
        (_, content) => bail!("a share needs ext4, and the volume is {}", content.word()),
    };
    tools::mount(device, &spec, Some(FileSystem::Ext4), point).await.map_err(failed)?;
    // Whoever had the volume before could have left links to the files of this host.
    let flags = MountFlags::BIND | MountFlags::NOSYMFOLLOW | MountFlags::NODEV | MountFlags::NOSUID;
    rustix::mount::mount_remount(point, flags, "")?;
    let has_data = tokio::fs::symlink_metadata(point.join(DATA)).await.is_ok_and(|data| data.is_dir());
    ensure!(has_data, "its file system has no directory '{DATA}'");
    Ok(size_bytes)
}

fn spec(order: &Order) -> anyhow::Result<Spec> {
    let owner = if order.labels.contains_key(labels::NAME) { Owner::Docker } else { Owner::Csi };
    let spec = Spec { filesystem: FileSystem::Ext4, read_only: false, ..Spec::for_owner(owner, &order.labels) };
    if let Some(refusal) = spec.refusal {
        bail!(refusal);
    }
    let spec = spec.with_discard();
    Ok(Spec { mount_options: format!("{},{MOUNT_OPTIONS}", spec.mount_options), ..spec })
}
