//! The devices that file systems are on.

pub use sdc_api::mounts::DeviceNumber;

/// A block device of this host, or the data client's mount of a share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    pub path: String,
    /// Its number, which a mount shows.
    pub number: DeviceNumber,
    pub size_bytes: u64,
}

impl Device {
    /// File systems without a block device have the major number 0.
    pub fn is_share(&self) -> bool {
        self.number.0 == 0
    }
}
