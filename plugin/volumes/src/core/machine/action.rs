//! Actions of the state machine, and the steps that it requests.

use mdm_api::epoch::Nanos;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::{AccessMode, Limits};

use crate::core::facts::{Device, DeviceNumber};
use crate::core::labels::{FileSystem, MakeState, Spec};
use crate::core::record::Record;

/// What is to be done: one step at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write the record.
    SaveRecord(Record),
    /// Remove the record and the mount point.
    Forget,
    GatherFacts,
    /// Map the volume to this host.
    Map {
        volume: VolumeId,
        access: AccessMode,
        limits: Limits,
        allow_multiple: bool,
    },
    /// Make this host a user of the share.
    JoinShare {
        volume: VolumeId,
        access: AccessMode,
        limits: Limits,
    },
    /// Change the limits of the mapping.
    Limit {
        volume: VolumeId,
        limits: Limits,
    },
    /// Take the mapping away, from this host or from another; done once fenced.
    Unmap {
        volume: VolumeId,
        from: Option<SdcId>,
    },
    /// Make it a block device.
    Attach {
        volume: VolumeId,
        revision: u64,
    },
    /// Take the block device away.
    Detach {
        volume: VolumeId,
    },
    /// Look what is on it.
    Probe {
        device: Device,
    },
    /// Note in the system how far the file system is.
    Label {
        volume: VolumeId,
        state: MakeState,
    },
    /// Make the file system.
    Make {
        device: Device,
        spec: Spec,
    },
    Check {
        device: Device,
        filesystem: FileSystem,
    },
    Mount {
        device: Device,
        spec: Spec,
        filesystem: Option<FileSystem>,
    },
    /// Let it grow to its device.
    Grow {
        device: Device,
        filesystem: FileSystem,
    },
    /// Write out what the mounted file system has cached.
    Flush,
    Unmount,
    /// Take a mount away whose device is no more.
    DropMount,
    /// Prepare a read-only mount.
    Journal(JournalStep),
}

/// The steps that replay the journal of a file system before it is mounted read-only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalStep {
    /// Find out, without writing, whether the file system can be mounted as it is.
    Test { device: Device, spec: Spec, filesystem: FileSystem },
    /// Set this host's label.
    Announce { volume: VolumeId, filesystem: FileSystem },
    /// Make this host's mapping writable.
    Borrow { volume: VolumeId },
    /// Mount the file system read-write, and unmount it.
    Replay { device: Device, spec: Spec, filesystem: FileSystem },
    /// Make this host's mapping read-only, then remove the label.
    GiveBack { volume: VolumeId },
}

/// What is to be done outside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Carry a step out, then send [`Event::Done`].
    Do(Step),
    /// Answer a waiting request.
    Answer {
        /// Identifies the request.
        token: u64,
        answer: Result<Answer, Refusal>,
    },
    /// Send [`Event::Tick`] at that time; replaces the time given before.
    Wake(Nanos),
    /// For the log: what an operator wants to know of.
    Log(String),
}

/// A good answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It is mounted; the container gets the directory of the data in it, or its top.
    Mounted {
        /// The directory of the data.
        in_data: bool,
    },
    /// It is staged.
    Staged(Staged),
    Done,
}

/// A volume that is ready to be published to containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Staged {
    /// Containers get the directory of the data, not the top of the file system.
    pub in_data: bool,
    /// The device of the current mapping.
    pub device: DeviceNumber,
    pub size_bytes: u64,
}

/// Why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// For programs.
    pub reason: Reason,
    /// For people.
    pub text: String,
}

impl Refusal {
    pub fn new(reason: Reason, text: impl Into<String>) -> Self {
        Self { reason, text: text.into() }
    }
}

/// The kinds of refusals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// There is no such volume or mount.
    NotFound,
    /// It was requested before with other arguments.
    Differs,
    /// A container or another host uses it.
    InUse,
    /// Somebody has to change something first.
    Unfit,
    /// It was not done in time, or an opposite request came between. Asking again may succeed.
    Unavailable,
    /// A mount was not done in time. Its container is started again once the system answers.
    Late,
}

/// What a step does, for people.
pub(super) fn describe(step: &Step) -> String {
    match step {
        Step::SaveRecord(_) => "save the volume's state file".to_owned(),
        Step::Forget => "remove the volume's state file".to_owned(),
        Step::GatherFacts => "query the state of the volume".to_owned(),
        Step::Map { .. } => "map the volume to this host".to_owned(),
        Step::JoinShare { .. } => "add this host to the users of the share".to_owned(),
        Step::Limit { .. } => "set the limits of the mapping".to_owned(),
        Step::Unmap { from: None, .. } => "unmap the volume from this host".to_owned(),
        Step::Unmap { from: Some(sdc), .. } => format!("unmap the volume from host {sdc} and block its writes"),
        Step::Attach { .. } => "attach the volume".to_owned(),
        Step::Detach { .. } => "detach the volume".to_owned(),
        Step::Probe { .. } => "detect the file system on the volume".to_owned(),
        Step::Label { .. } => "record the state of the file system".to_owned(),
        Step::Make { spec, .. } => format!("create an {} file system", spec.filesystem.name()),
        Step::Check { .. } => "check the file system".to_owned(),
        Step::Mount { .. } => "mount the file system".to_owned(),
        Step::Grow { .. } => "grow the file system".to_owned(),
        Step::Flush => "write the cached data to the volume".to_owned(),
        Step::Unmount => "unmount the file system".to_owned(),
        Step::DropMount => "remove the stale mount".to_owned(),
        Step::Journal(JournalStep::Test { .. }) => "check the journal of the file system".to_owned(),
        Step::Journal(JournalStep::GiveBack { .. }) => "make the mapping read-only again".to_owned(),
        Step::Journal(_) => "replay the journal of the file system".to_owned(),
    }
}
