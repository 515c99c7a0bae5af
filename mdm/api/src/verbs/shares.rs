//! The table of verbs: shares.

use super::entry::{CONFIGURE, change, list, optional, target, verb};
use super::{Kind, Verb};
use crate::command::AdminCommand::Share;
use crate::error::ErrorCode as E;
use crate::share::ShareCommand;

pub(super) const VERBS: &[Verb] = &[
    list("share", "List the shares that are in use, with their owners and users"),
    verb(
        "share",
        "hand-over",
        "Let another host serve a share; its users see a short pause",
        &[target("volume", "The share's volume"), optional("sdc", Kind::Object, "The new owner; default: any standby")],
        CONFIGURE,
        &[E::VolumeNotFound, E::SdcNotFound, E::WrongState],
        |v| change(Share(ShareCommand::HandOver { volume: v.object("volume"), sdc: v.object_opt("sdc") })),
    ),
];
