//! Zones: rooms or sites whose hosts can fail together (docs/concepts/zones.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::command::{ObjectRef, SystemView};
use crate::ids::{FaultSetId, MdmId, SdsId, ZoneId};
use crate::model::Sds;

/// The most zones of a system.
pub const ZONES_MAX: usize = 16;

/// A command about zones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // fields are named by their meaning
pub enum ZoneCommand {
    /// Puts hosts into a zone, which it creates if necessary. The leader logs the ids of their daemons in place of the hosts.
    Set {
        zone: String,
        hosts: Vec<ObjectRef>,
    },
    /// Takes hosts out of their zones. It is logged like [`Self::Set`].
    Leave {
        hosts: Vec<ObjectRef>,
    },
    Rename {
        zone: ObjectRef,
        name: String,
    },
    /// Names the zone in which the leading manager is to run, or none.
    Prefer {
        zone: Option<ObjectRef>,
    },
    /// Puts all data servers of a zone into maintenance mode, or none.
    Maintain {
        zone: ObjectRef,
        for_s: u64,
    },
    EndMaintenance {
        zone: ObjectRef,
    },
    /// Has all data servers of a zone fall silent for a few seconds.
    Rehearse {
        zone: ObjectRef,
    },
}

impl ZoneCommand {
    /// Its name, as metrics and logs have it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Set { .. } => "set_zone",
            Self::Leave { .. } => "leave_zone",
            Self::Rename { .. } => "rename_zone",
            Self::Prefer { .. } => "prefer_zone",
            Self::Maintain { .. } => "maintain_zone",
            Self::EndMaintenance { .. } => "end_zone_maintenance",
            Self::Rehearse { .. } => "rehearse_zone_failure",
        }
    }
}

/// The named zones of a system. A zone exists for as long as a daemon is in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Zones {
    /// Each name is unique.
    pub names: BTreeMap<ZoneId, String>,
    /// The zone of the leading manager, while a manager runs there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preferred: Option<ZoneId>,
}

impl Zones {
    /// The name of a zone; empty if it is gone.
    pub fn name(&self, zone: ZoneId) -> &str {
        self.names.get(&zone).map_or("", String::as_str)
    }

    /// The zone with this name or id.
    pub fn find(&self, text: &str) -> Option<ZoneId> {
        let by_id = text.parse().ok().filter(|id| self.names.contains_key(id));
        by_id.or_else(|| self.names.iter().find(|(_, name)| *name == text).map(|(id, _)| *id))
    }
}

/// Where a data server is, for reads and splits: in its named zone, or else in its fault set, or else alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Zone {
    Named(ZoneId),
    FaultSet(FaultSetId),
    Server(SdsId),
}

impl Zone {
    /// That of a data server.
    pub fn of(sds: &Sds) -> Self {
        sds.zone.map(Self::Named).or(sds.fault_set.map(Self::FaultSet)).unwrap_or(Self::Server(sds.id))
    }
}

/// The state of all data servers of a named zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZoneState {
    /// At least one is connected.
    Online,
    /// None is connected.
    Offline,
    /// All are in maintenance mode, whether or not they run.
    InMaintenance,
}

impl ZoneState {
    /// `None` if none of these servers is in the zone and has ever run.
    pub fn of<'a>(zone: ZoneId, servers: impl IntoIterator<Item = &'a Sds>) -> Option<Self> {
        let own = Vec::from_iter(servers.into_iter().filter(|sds| sds.zone == Some(zone) && sds.incarnation.is_some()));
        match own {
            _ if own.is_empty() => None,
            _ if own.iter().all(|sds| sds.maintenance.is_some()) => Some(Self::InMaintenance),
            _ if own.iter().any(|sds| sds.connected) => Some(Self::Online),
            _ => Some(Self::Offline),
        }
    }

    /// As people read it after "is".
    pub fn words(self) -> &'static str {
        match self {
            Self::Online => "online",
            Self::Offline => "offline",
            Self::InMaintenance => "in maintenance",
        }
    }
}

/// What the leading manager has concluded about a named zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneAssessment {
    /// The zone.
    pub zone: ZoneId,
    /// The managers that run there.
    pub managers: Vec<MdmId>,
    /// Its failure would stop volumes now. Not evaluated while data is unavailable.
    pub is_critical: bool,
    /// The zones whose data servers run, but cannot reach its own.
    pub cut_off_from: Vec<ZoneId>,
}

impl SystemView {
    /// The state of a zone. `None` if it has no data servers.
    pub fn zone_state(&self, zone: ZoneId) -> Option<ZoneState> {
        ZoneState::of(zone, &self.sds)
    }
}
