//! Volume capabilities: how a volume is to be used, and by how many.

use plugin_volumes::core::labels::FileSystem;
use plugin_volumes::core::options;
use plugin_volumes::core::record::Purpose;
use tonic::Status;

use super::status::{missing, of_option};
use crate::proto::{Mode, MountVolume, VolumeCapability};

/// A capability that the driver supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    pub purpose: Purpose,
    pub mode: Mode,
}

impl Access {
    /// Checks a capability.
    pub fn of(capability: Option<&VolumeCapability>) -> Result<Self, Status> {
        let capability = capability.ok_or_else(|| missing("volume capability"))?;
        let purpose = match (&capability.block, &capability.mount) {
            (Some(_), None) => Purpose::Block,
            (None, Some(mount)) => file_system(mount)?,
            _ => return Err(Status::invalid_argument("a volume capability must be either block or mount")),
        };
        let mode = capability.access_mode.as_ref().map_or(Mode::Unknown, |access| access.mode());
        match mode {
            Mode::Unknown => Err(missing("known access mode")),
            Mode::MultiNodeMultiWriter
                if matches!(purpose, Purpose::FileSystem { kind: Some(FileSystem::Xfs), .. }) =>
            {
                Err(needs_ext4())
            }
            Mode::MultiNodeSingleWriter => Err(Status::invalid_argument(
                "one writer beside readers is not supported: use ReadWriteOnce, ReadOnlyMany or ReadWriteMany",
            )),
            _ => Ok(Self { purpose, mode }),
        }
    }

    /// Checks several, of which there must be one at least.
    pub fn of_all(capabilities: &[VolumeCapability]) -> Result<Vec<Self>, Status> {
        if capabilities.is_empty() {
            return Err(missing("volume capabilities"));
        }
        capabilities.iter().map(|capability| Self::of(Some(capability))).collect()
    }

    /// True if nodes use its files over NFS.
    pub fn is_share(&self) -> bool {
        self.mode == Mode::MultiNodeMultiWriter && self.purpose != Purpose::Block
    }

    /// True if several nodes may have it at once.
    pub fn is_for_many_nodes(&self) -> bool {
        matches!(self.mode, Mode::MultiNodeReaderOnly | Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter)
    }

    /// True if nobody writes.
    pub fn is_read_only(&self) -> bool {
        matches!(self.mode, Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly)
    }

    /// The file system that it names.
    pub fn filesystem(&self) -> Option<FileSystem> {
        match self.purpose {
            Purpose::Block => None,
            Purpose::FileSystem { kind, .. } => kind,
        }
    }
}

pub(super) fn needs_ext4() -> Status {
    Status::invalid_argument("ReadWriteMany needs ext4: use a storage class without xfs")
}

fn file_system(mount: &MountVolume) -> Result<Purpose, Status> {
    let kind = match mount.fs_type.to_ascii_lowercase().as_str() {
        "" => None,
        "ext4" => Some(FileSystem::Ext4),
        "xfs" => Some(FileSystem::Xfs),
        other => {
            return Err(Status::invalid_argument(format!("file system {other:?} is not supported: use ext4 or xfs")));
        }
    };
    let options = options::of_label("mount-opts", &mount.mount_flags.join(",")).map_err(of_option)?;
    Ok(Purpose::FileSystem { kind, options })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{AccessMode, Empty};

    fn mount(fs_type: &str, flags: &[&str], mode: Mode) -> Result<Access, Status> {
        let mount_flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let mount = Some(MountVolume { fs_type: fs_type.to_owned(), mount_flags });
        Access::of(Some(&VolumeCapability { block: None, mount, access_mode: Some(AccessMode { mode: mode.into() }) }))
    }

    #[test]
    fn raw_volumes_and_shares_of_ext4_have_writers_on_several_nodes() {
        assert!(mount("", &[], Mode::MultiNodeMultiWriter).unwrap().is_share());
        assert!(
            mount("xfs", &[], Mode::MultiNodeMultiWriter).is_err()
                && mount("", &[], Mode::MultiNodeSingleWriter).is_err()
        );
        assert!(mount("XFS", &["noatime"], Mode::MultiNodeReaderOnly).unwrap().is_read_only());
        let access_mode = Some(AccessMode { mode: Mode::MultiNodeMultiWriter.into() });
        assert!(Access::of(Some(&VolumeCapability { block: Some(Empty {}), mount: None, access_mode })).is_ok());
    }

    #[test]
    fn mount_flags_cannot_name_other_devices_or_kinds_of_mounts() {
        for flag in ["bind", "logdev=/dev/sda", "noatime,remount", "a b"] {
            assert!(mount("ext4", &[flag], Mode::SingleNodeWriter).is_err(), "{flag}");
        }
        assert!(mount("btrfs", &[], Mode::SingleNodeWriter).unwrap_err().message().contains("ext4 or xfs"));
    }
}
