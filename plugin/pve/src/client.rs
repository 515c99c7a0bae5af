//! This node's data client: where it listens, which CA it trusts, and which devices it has.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use daemon::files::small_file;
use mdm_api::ids::{SystemId, VolumeId};
use pve_core::{Device, device_path};
use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use sdc_api::{LocalStatus, LocalVolume};
use serde::Deserialize;

const CONFIG: &str = "/etc/ashlar/sdc.toml";
const ID_LINKS: &str = "/dev/disk/by-id";
const SECTOR_BYTES: u64 = 512;

/// The keys of the data client's configuration that lead to it.
#[derive(Deserialize)]
#[serde(default)]
pub struct Client {
    pub control_socket: PathBuf,
    data_directory: PathBuf,
}

impl Default for Client {
    fn default() -> Self {
        Self { control_socket: sdc_api::SOCKET_DEFAULT.into(), data_directory: "/var/lib/ashlar/sdc".into() }
    }
}

impl Client {
    pub fn find() -> anyhow::Result<Self> {
        let remedy = "this node has no data client: run `ashlar-install --proxmox`";
        let text = small_file::read_to_string(CONFIG).with_context(|| format!("{remedy}: cannot read {CONFIG}"))?;
        toml::from_str(&text).with_context(|| format!("cannot read {CONFIG}"))
    }

    /// The system's CA. The data client keeps it up to date when it is replaced.
    pub fn ca_pem(&self) -> anyhow::Result<String> {
        #[derive(Deserialize)]
        struct Identity {
            authority_pem: String,
        }
        let path = self.data_directory.join("identity.json");
        let read = || anyhow::Ok(serde_json::from_slice::<Identity>(&small_file::read(&path)?)?.authority_pem);
        read().with_context(|| format!("cannot read the data client's CA certificate in {}", path.display()))
    }
}

/// The attached volumes, as the kernel and the links show them.
///
/// Devices outlive the data client. Just after its restart it lists none, and only their links show that a guest may be
/// using them.
pub fn devices(status: &LocalStatus, system: SystemId) -> anyhow::Result<Vec<Device>> {
    let mut devices = Vec::from_iter(status.volumes.iter().filter_map(device));
    let listed = BTreeSet::from_iter(devices.iter().map(|device| device.volume));
    let linked = linked_volumes(system)?;
    devices.extend(linked.difference(&listed).map(|volume| Device { volume: *volume, link: None, size_bytes: 0 }));
    Ok(devices)
}

/// The volumes that have a link by their id.
pub fn linked_volumes(system: SystemId) -> anyhow::Result<BTreeSet<VolumeId>> {
    let names = match fs::read_dir(ID_LINKS) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect()),
    };
    let (names, start) = (names.with_context(|| format!("cannot read {ID_LINKS}"))?, format!("emc-vol-{system}-"));
    Ok(names.iter().filter_map(|name| name.to_str()?.strip_prefix(&start)?.parse().ok()).collect())
}

/// True if the kernel holds a volume's device, for a file system in any mount namespace or for another device.
pub fn is_mounted(system: SystemId, volume: VolumeId) -> anyhow::Result<bool> {
    let path = Path::new(ID_LINKS).join(format!("emc-vol-{system}-{volume}"));
    match open(&path, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::BUSY) => Ok(true),
        Ok(_) | Err(Errno::NOENT | Errno::NXIO) => Ok(false),
        Err(error) => Err(error).with_context(|| format!("cannot open {}", path.display())),
    }
}

fn device(volume: &LocalVolume) -> Option<Device> {
    // A device that is being replaced has no path and no size for a moment.
    let real = fs::canonicalize(volume.device.as_ref()?).ok();
    let is_linked = real.is_some() && fs::canonicalize(device_path(&volume.name)).ok() == real;
    let size_bytes = real.and_then(|real| size_bytes(&real)).unwrap_or(0);
    Some(Device { volume: volume.volume, link: is_linked.then(|| volume.name.clone()), size_bytes })
}

/// It does not open the device, which would make a concurrent detach fail.
fn size_bytes(device: &Path) -> Option<u64> {
    let sectors = fs::read_to_string(Path::new("/sys/class/block").join(device.file_name()?).join("size")).ok()?;
    sectors.trim().parse::<u64>().ok()?.checked_mul(SECTOR_BYTES)
}
