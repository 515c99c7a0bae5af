//! This host: its data client, and what is mounted here.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use mdm_api::ids::{SdcId, VolumeId};
use sdc_api::mounts::{file_systems, parse};
use sdc_api::{LocalAnswer, LocalErrorCode, LocalRequest, LocalStatus, LocalVolume, client, share};
pub use sdc_filesystem::tools::block_device;

use crate::core::facts::Device;
use crate::core::machine::Failure;
use crate::reporter::MountBoard;
use crate::stale::StaleBoard;
use crate::tools::{blocking, definite, own_mounts, passing, succeed};

/// How long the data client may take for what needs no other host.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it may take to attach or detach: longer than its own timeout.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(45);

/// Why it cannot be said whether a volume is attached.
pub(crate) const STARTING: &str = "the data client of this host is still starting";

/// The data client of this host.
pub struct Host {
    socket: PathBuf,
    mounts: PathBuf,
    /// The id of this host's data client, once known.
    sdc: Mutex<Option<SdcId>>,
    pub(crate) board: MountBoard,
    pub(crate) stale: StaleBoard,
}

impl Host {
    /// `mounts`: where volumes are mounted.
    pub fn new(socket: PathBuf, mounts: PathBuf) -> Self {
        Self { socket, mounts, sdc: Mutex::new(None), board: MountBoard::default(), stale: StaleBoard::default() }
    }

    /// Where a volume is mounted.
    pub fn mount_point(&self, name: &str) -> PathBuf {
        self.mounts.join(name)
    }

    /// Where a volume is mounted while its file system is made.
    pub fn staging(&self, name: &str) -> PathBuf {
        // No name of a volume begins with a dot.
        self.mounts.join(".making").join(name)
    }

    /// The directory of all mount points.
    pub fn mounts(&self) -> &Path {
        &self.mounts
    }

    async fn ask(&self, request: LocalRequest, timeout: Duration) -> Result<LocalAnswer, Failure> {
        let socket = self.socket.clone();
        blocking(move || match client::ask(&socket, &request, timeout) {
            Ok(LocalAnswer::Refused(error)) => Err(match error.code {
                LocalErrorCode::NoMechanism | LocalErrorCode::BadRequest => definite(error.to_string()),
                _ => passing(error.to_string()),
            }),
            Ok(answer) => Ok(answer),
            Err(error) => {
                Err(passing(format!("the data client of this host does not respond at {}: {error}", socket.display())))
            }
        })
        .await
    }

    /// What it serves.
    pub async fn status(&self) -> Result<LocalStatus, Failure> {
        match self.ask(LocalRequest::Status, STATUS_TIMEOUT).await? {
            LocalAnswer::Status(status) => {
                if let Some(system) = status.systems.first() {
                    *self.sdc.lock().unwrap_or_else(PoisonError::into_inner) = Some(system.sdc);
                }
                Ok(*status)
            }
            other => Err(unexpected(&other)),
        }
    }

    /// The id of this host's data client, if already known.
    pub fn known_sdc(&self) -> Option<SdcId> {
        *self.sdc.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The id of this host's data client.
    pub async fn sdc(&self) -> Result<SdcId, Failure> {
        match self.known_sdc() {
            Some(sdc) => Ok(sdc),
            None => {
                self.status().await?;
                self.known_sdc().ok_or_else(|| definite("the data client of this host has not joined a system"))
            }
        }
    }

    /// Makes a mapped volume a block device.
    pub async fn attach(&self, volume: VolumeId, revision: u64) -> Result<Device, Failure> {
        let request = LocalRequest::Attach { volume: volume.to_string(), revision };
        match self.ask(request, DEVICE_TIMEOUT).await? {
            LocalAnswer::Attached(volume) => device_of(&volume)?.ok_or_else(|| passing("the volume is not attached")),
            other => Err(unexpected(&other)),
        }
    }

    /// Has the data client mount a share of which this host is a user.
    pub async fn attach_share(&self, volume: VolumeId, revision: u64) -> Result<Device, Failure> {
        let request = LocalRequest::Attach { volume: share::request_name(volume), revision };
        let unseen = "the data client's mount of the share is not visible here: bind /run/ashlar with rslave";
        match self.ask(request, DEVICE_TIMEOUT).await? {
            LocalAnswer::Attached(volume) => device_of(&volume)?.ok_or_else(|| definite(unseen)),
            other => Err(unexpected(&other)),
        }
    }

    /// Writes out what this host holds for the file systems on a volume.
    pub async fn write_out(&self, volume: VolumeId) -> Result<(), Failure> {
        let status = self.status().await?;
        let device = status.volumes.into_iter().find(|local| local.volume == volume).and_then(|local| local.device);
        let Some(device) = device else { return Ok(()) };
        let unseen = |error| passing(format!("cannot see what is mounted from the volume: {error}"));
        for path in blocking(move || file_systems(Path::new(&device)).map_err(unseen)).await? {
            succeed("sync", &["-f", &path.display().to_string()]).await?;
        }
        Ok(())
    }

    /// Takes the block device away. One that is gone already is success.
    pub async fn detach(&self, volume: VolumeId) -> Result<(), Failure> {
        let socket = self.socket.clone();
        let status = self.status().await?;
        let local = status.volumes.into_iter().find(|local| local.volume == volume && !is_served_share(local));
        let Some(local) = local else { return if status.is_starting { Err(passing(STARTING)) } else { Ok(()) } };
        let request = LocalRequest::Detach { volume: local.request_name(), force: false };
        blocking(move || match client::ask(&socket, &request, DEVICE_TIMEOUT) {
            Ok(LocalAnswer::Done) => Ok(()),
            Ok(LocalAnswer::Refused(error)) if error.code == LocalErrorCode::NotMapped => Ok(()),
            // Its remedy is for a person who has mounted the device.
            Ok(LocalAnswer::Refused(error)) if error.code == LocalErrorCode::InUse => Err(passing(error.message)),
            Ok(LocalAnswer::Refused(error)) => Err(passing(error.to_string())),
            Ok(other) => Err(unexpected(&other)),
            Err(error) => Err(passing(format!("the data client of this host does not respond: {error}"))),
        })
        .await
    }
}

fn unexpected(answer: &LocalAnswer) -> Failure {
    passing(format!("unexpected response from the data client: {answer:?}"))
}

/// A volume's block device, if it has one.
pub fn device_of(volume: &LocalVolume) -> Result<Option<Device>, Failure> {
    let Some(path) = volume.device.as_ref().filter(|_| !is_served_share(volume)) else { return Ok(None) };
    if !volume.is_share() {
        return block_device(path, volume.size_bytes).map(Some);
    }
    // A container may have the data client's directory at another path.
    let table = own_mounts().map_err(|error| passing(format!("cannot read the mount table: {error}")))?;
    let mount = parse(&table).find(|own| own.is_share_of(path.as_ref()) && own.is_share_of(own.point.as_ref()));
    Ok(mount.map(|mount| Device { path: mount.point, number: mount.device, size_bytes: volume.size_bytes }))
}

/// Only the share's server may use that block device.
fn is_served_share(volume: &LocalVolume) -> bool {
    volume.mechanism.as_deref() == Some(share::OWNER_MECHANISM)
}
