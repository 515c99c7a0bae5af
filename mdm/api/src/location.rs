//! Where a data client runs, how far data servers are from there, and how much of a local tree has followed it.

use serde::{Deserialize, Serialize};

use crate::ids::{SdcId, SdsId, VtreeId, ZoneId};
use crate::map::ClusterMap;
use crate::model::Sds;
use crate::text::span;
use crate::zone::Zone;

/// The most data servers of a [`Location`].
pub const HOST_SERVERS_MAX: usize = 256;

/// The host of a data client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The data servers that it reaches without the network.
    pub servers: Vec<SdsId>,
    /// The named zone that the client was put into. The map has it, so it is not reported.
    #[serde(skip)]
    pub zone: Option<ZoneId>,
}

/// How far a data server is from a client; the nearest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Distance {
    /// No network lies between them.
    SameHost,
    /// It is in the client's [`Zone`].
    SameZone,
    /// Any other one.
    Elsewhere,
}

impl Location {
    /// True if the client with this map is to report its location: only local volumes need it.
    pub fn is_needed(map: &ClusterMap) -> bool {
        map.volumes().any(|volume| volume.is_local())
    }

    /// True if the client with this map has any use for its location.
    pub fn is_useful(map: &ClusterMap) -> bool {
        Self::is_needed(map) || map.all_sds().any(|sds| sds.zone.is_some() || sds.fault_set.is_some())
    }

    /// True if both are known to be one host.
    pub fn is_shared_with(&self, other: &Self) -> bool {
        self.servers.iter().any(|sds| other.servers.contains(sds))
    }

    /// How far a server is from here. `find` looks up the servers of this host.
    pub fn distance<'a>(&self, server: &Sds, find: impl Fn(SdsId) -> Option<&'a Sds>) -> Distance {
        let zone = Zone::of(server);
        let is_in_its_zone = |own: &SdsId| find(*own).is_some_and(|own| Zone::of(own) == zone);
        if self.servers.contains(&server.id) {
            Distance::SameHost
        } else if self.servers.iter().any(is_in_its_zone) || self.zone.map(Zone::Named) == Some(zone) {
            Distance::SameZone
        } else {
            Distance::Elsewhere
        }
    }
}

/// Whether the data of a local tree is on the host of its user, or why not. A tree has the last state that one of its groups has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LocalState {
    /// It is there.
    Local,
    /// No data client may write to the tree.
    Unused,
    /// A user has not reported a location lately.
    Locating,
    /// Several hosts use it, and none does so much more than the others.
    SeveralUsers,
    /// The user's host has no working data server with a disk of the pool.
    NoServer,
    /// The pool or the host has something more urgent to do.
    Postponed,
    /// The user's host is too full.
    NoSpace,
    /// The user has not stayed long enough yet.
    Waiting {
        /// For how much longer it must stay.
        left_s: u64,
    },
    /// Copies or primaries are on their way.
    Moving,
}

impl LocalState {
    /// As lists show it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Unused => "unused",
            Self::Locating => "locating",
            Self::SeveralUsers => "several users",
            Self::NoServer => "no data server",
            Self::Postponed => "postponed",
            Self::NoSpace => "no space",
            Self::Waiting { .. } => "waiting",
            Self::Moving => "moving",
        }
    }
}

/// How far a local tree has followed its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locality {
    /// The tree.
    pub vtree: VtreeId,
    /// The client whose host is its home, and the percentage of its data that is served on that host.
    pub home: Option<(SdcId, u8)>,
    /// Why the rest is elsewhere.
    pub state: LocalState,
}

impl Locality {
    /// That of a tree without users.
    pub fn unused(vtree: VtreeId) -> Self {
        Self { vtree, home: None, state: LocalState::Unused }
    }

    /// The percentage of its data that is served at home. `None` without a home.
    pub fn percent(&self) -> Option<u8> {
        self.home.map(|(_, percent)| percent)
    }

    /// Sentences for people. `name_of` gives the name of a client.
    pub fn in_words(&self, name_of: impl FnOnce(SdcId) -> String) -> String {
        let why = match self.state {
            LocalState::Local => String::new(),
            LocalState::Unused => "No data client uses it for writing, so its data stays where it is.".to_owned(),
            LocalState::Locating => "A data client that uses it has not reported where it runs.".to_owned(),
            LocalState::SeveralUsers => "Several hosts use it or its clones. \
                                         `scli volume flatten` gives a clone data of its own."
                .to_owned(),
            LocalState::NoServer => "Its user's host has no working data server in this storage pool.".to_owned(),
            LocalState::Postponed => {
                "The rest waits for a rebuild, for maintenance, or for a server or disk that does not work well."
                    .to_owned()
            }
            LocalState::NoSpace => "That host has no space for the rest.".to_owned(),
            LocalState::Waiting { left_s } => format!("The rest begins to follow in {}.", span(rounded_up(left_s))),
            LocalState::Moving => "The rest is moving there.".to_owned(),
        };
        match self.home {
            Some((sdc, percent)) => {
                format!("Local to {}: {percent} % is served there. {why}", name_of(sdc)).trim_end().to_owned()
            }
            None => format!("The volume is local, but follows no host. {why}"),
        }
    }
}

/// To whole minutes, from the second minute on.
fn rounded_up(seconds: u64) -> u64 {
    if seconds > 60 { seconds.next_multiple_of(60) } else { seconds }
}
