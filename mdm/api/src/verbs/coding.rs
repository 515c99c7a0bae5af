//! The table of verbs: erasure coding of single volumes, and estimates.

use super::entry::{CONFIGURE, Made, change, optional, required, target, verb};
use super::{Argument, Kind, Values, Verb};
use crate::coding::{CodingCommand, SchemeError};
use crate::command::AdminCommand as Admin;
use crate::error::{CommandError, ErrorCode as E};

pub(super) const ESTIMATED_SCHEME: Argument = optional(
    "erasure-coding",
    Kind::Choice(&["auto", "2+1", "3+1", "4+1", "2+2", "3+2", "4+2"]),
    "Estimate erasure coding with this scheme, instead of compression",
);

/// The command of `storage-pool estimate`.
pub(super) fn estimate(v: &Values) -> Made {
    let storage_pool = v.object("storage-pool");
    let Some(text) = v.text_opt(ESTIMATED_SCHEME.name) else {
        return change(Admin::EstimateCompression { storage_pool });
    };
    let invalid = |error: SchemeError| CommandError::new(E::InvalidArgument, "Unknown scheme", error.to_string());
    let scheme = (text != "auto").then(|| text.parse().map_err(invalid)).transpose()?;
    change(Admin::Coding(CodingCommand::Estimate { storage_pool, scheme }))
}

pub(super) const VERBS: &[Verb] = &[verb(
    "volume",
    "set-coding",
    "Exclude a volume with all its snapshots and clones from erasure coding, or include it again",
    &[
        target("volume", "The volume"),
        required(
            "coding",
            Kind::Choice(&["off", "on"]),
            "off: keep all its data mirrored; on: encode its cold data if its pool has erasure coding",
        ),
    ],
    CONFIGURE,
    &[E::VolumeNotFound, E::WrongState, E::Busy],
    |v| {
        let (volume, stays_mirrored) = (v.object("volume"), v.text("coding") == "off");
        change(Admin::Coding(CodingCommand::SetVolume { volume, stays_mirrored }))
    },
)];
