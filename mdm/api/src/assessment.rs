//! What the leading metadata manager has concluded about the system. `scli status`, the console, the REST API and the metrics show it.

use serde::{Deserialize, Serialize};

use crate::backlog::Backlog;
use crate::capacity::is_default;
use crate::command::SystemView;
use crate::ids::{StoragePoolId, VolumeId};
use crate::remedy::Remedy;

/// The longest list in [`Assessment::critical_hosts`].
pub const CRITICAL_HOSTS_MAX: usize = 5;

/// The state of the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Safety {
    /// All copies are there.
    #[default]
    Safe,
    /// Some data has fewer copies than it should have, or copies that differ.
    AtRisk,
    /// Some data cannot be read or written.
    Unavailable,
}

impl Safety {
    /// As people read it.
    pub fn word(self) -> &'static str {
        ["SAFE", "AT RISK", "UNAVAILABLE"][self as usize]
    }

    /// As JSON and metrics have it.
    pub fn key(self) -> &'static str {
        ["safe", "at_risk", "unavailable"][self as usize]
    }

    /// What a script gets.
    pub fn exit_code(self) -> u8 {
        [0, 3, 4][self as usize]
    }
}

/// What users of a volume experience, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Impact {
    /// Reads and writes of some parts hang.
    Hangs,
    /// Writes to some parts hang.
    WritesHang,
    /// Requests hang at a client, although all data is served.
    HangsAtClient,
    /// Reads of some blocks fail.
    ReadsFail,
}

/// Facts about the whole system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Assessment {
    /// The state of the data.
    pub safety: Safety,
    /// The volumes that do not work, in order.
    pub volumes: Vec<(VolumeId, Impact)>,
    /// All storage pools.
    pub pools: Vec<PoolAssessment>,
    /// The names of hosts whose failure would stop volumes now. Not evaluated while data is unavailable.
    pub critical_hosts: Vec<String>,
    /// All data servers and managers run on one host. Each then counts as a host of its own.
    pub is_single_host: bool,
    /// The remedies of each alert, in the order of [`SystemView::alerts`].
    pub remedies: Vec<Vec<Remedy>>,
    /// The sum of the backlogs of all connected data servers.
    #[serde(skip_serializing_if = "is_default")]
    pub backlog: Backlog,
}

/// Facts about a storage pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PoolAssessment {
    /// The pool.
    pub pool: StoragePoolId,
    /// Its data, each byte counted once.
    pub data_bytes: u64,
    /// Placement groups that are degraded or unavailable.
    pub incomplete_groups: u64,
    /// The data in these groups.
    pub incomplete_bytes: u64,
    /// Data was copied in the last seconds.
    pub is_copying: bool,
    /// What must happen before some of the missing copies can be made.
    pub copying_needs: Option<Remedy>,
}

impl SystemView {
    /// The remedies of the alert at this place in [`Self::alerts`]. Managers before release 0.3.0 give none.
    pub fn remedies(&self, alert: usize) -> &[Remedy] {
        self.assessment.as_ref().and_then(|found| found.remedies.get(alert)).map_or(&[], Vec::as_slice)
    }
}
