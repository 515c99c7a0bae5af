//! How the data client names shares to the tools of its host.
//!
//! To them a share is like a volume whose device is a directory: the data client's own NFS mount of it.

use mdm_api::ids::VolumeId;

use crate::LocalVolume;

/// The [`LocalVolume::mechanism`] of a share that this host uses.
pub const USER_MECHANISM: &str = "nfs";
/// That of a share that it only serves. Detaching it hands the share over.
pub const OWNER_MECHANISM: &str = "share-server";
/// In `Attach` and `Detach`, this and a volume's id name the share instead of the block device.
pub const REQUEST_PREFIX: &str = "share:";
const MOUNT_PREFIX: &str = "ashlar-share-";

/// The name of a share in a request.
pub fn request_name(volume: VolumeId) -> String {
    format!("{REQUEST_PREFIX}{volume}")
}

/// The name of the data client's mount point, and of the server in the mount table. `since` is that of the user.
pub fn mount_name(volume: VolumeId, since: u64) -> String {
    format!("{MOUNT_PREFIX}{volume}-{since}")
}

/// The reverse of [`mount_name`].
pub fn parse_mount_name(name: &str) -> Option<(VolumeId, u64)> {
    let (volume, since) = name.strip_prefix(MOUNT_PREFIX)?.split_once('-')?;
    Some((volume.parse().ok()?, since.parse().ok()?))
}

impl LocalVolume {
    /// True for a share that this host uses.
    pub fn is_share(&self) -> bool {
        self.mechanism.as_deref() == Some(USER_MECHANISM)
    }

    /// Its name in a request.
    pub fn request_name(&self) -> String {
        if self.is_share() { request_name(self.volume) } else { self.volume.to_string() }
    }
}
