//! The work that the operator has done on a node, by a pod that runs once. Every task can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::role::Role;
use super::settings::Disks;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Changes nothing, and reports a [`Survey`]. It also brings the image to the node.
    Survey {
        disks: Disks,
        file_size: Option<u64>,
        files: u64,
        console_port: u16,
    },
    CreateSystem,
    /// Gives `admin` the stored password.
    SetPassword,
    CreateFile {
        role: Role,
        bytes: u64,
    },
    /// Deletes the identity and the device file of a daemon that has left the system.
    Forget {
        role: Role,
    },
    /// Destroys the node's part of this system.
    Erase {
        system: String,
    },
}

impl Task {
    /// For the pod's name.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Survey { .. } => "survey",
            Self::CreateSystem => "create-system",
            Self::SetPassword => "set-password",
            Self::CreateFile { .. } => "create-file",
            Self::Forget { .. } => "forget",
            Self::Erase { .. } => "erase",
        }
    }
}

/// What a node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    /// Of the image.
    pub version: String,
    pub identities: BTreeMap<Role, Identity>,
    /// The CA certificates that its manager has.
    pub authority_pem: Option<String>,
    /// The roles that Debian packages have on it.
    pub packaged: BTreeSet<Role>,
    /// Why it cannot take a role.
    pub obstacles: BTreeMap<Role, String>,
    pub warnings: Vec<String>,
    /// The blank disks that the settings name.
    pub disks: Vec<String>,
    /// The kernel calls one of them rotational.
    pub has_hard_disks: bool,
    /// The servers that should get a device file, with its size.
    pub files: BTreeMap<Role, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub system: String,
    pub id: String,
}
