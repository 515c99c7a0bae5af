//! The version that each daemon has reported to this member. Not stored: daemons report it again when they connect.

use std::collections::BTreeMap;

use mdm_api::control::PeerRole;
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::ids::VolumeId;
use mdm_api::layout::LayoutKind;
use mdm_api::model::StoragePool;
use mdm_api::release::DaemonVersion;

use crate::replicated::state::State;

/// One entry for each daemon. Those of removed daemons are dropped when they are the majority.
#[derive(Clone, Debug, Default)]
pub struct Versions {
    of: BTreeMap<PeerRole, String>,
    /// When a daemon last reported a version that it had not reported before.
    changed_at: Nanos,
}

impl Versions {
    /// A daemon has connected.
    pub fn note(&mut self, state: &State, now: Nanos, daemon: PeerRole, version: String) {
        if self.of.get(&daemon) == Some(&version) {
            return;
        }
        if self.of.len() > 2 * (state.sds().len() + state.sdcs().len() + state.targets().len()) {
            // A member that joins knows its own version before it has a state.
            self.of.retain(|known, _| matches!(known, PeerRole::Mdm(_)) || is_in(state, *known));
        }
        self.of.insert(daemon, version);
        self.changed_at = now;
    }

    /// For how long no daemon has changed its version, in milliseconds.
    pub(crate) fn unchanged_ms(&self, now: Nanos) -> u64 {
        now.ms_since(self.changed_at)
    }

    /// The versions of the system's daemons, ordered by daemon. NVMe targets have theirs in their own views.
    pub(crate) fn list(&self, state: &State) -> Vec<DaemonVersion> {
        let known = self.of.iter().filter(|(daemon, _)| is_in(state, **daemon) && !matches!(daemon, PeerRole::Sdt(_)));
        known.map(|(daemon, version)| DaemonVersion { daemon: *daemon, version: version.clone() }).collect()
    }

    /// The version of one daemon.
    pub(crate) fn of(&self, daemon: PeerRole) -> Option<&str> {
        self.of.get(&daemon).map(String::as_str)
    }

    /// Refuses a data server that could not read the entries of the others.
    pub fn admit_server(&self, state: &State, server: PeerRole) -> Result<(), CommandError> {
        if self.lacks(server, Feature::ErasureCoding) && state.has_coding_settings() {
            let message = "This system has erasure coding, which this data server does not know";
            return Err(CommandError::new(ErrorCode::WrongState, message, "upgrade it to 0.5.0 or later"));
        }
        let is_local = |pool: &StoragePool| pool.local.is_some() || pool.layout == LayoutKind::Local;
        if self.lacks(server, Feature::LocalVolumes) && state.pools.values().any(is_local) {
            let message = "This system uses local volumes, which this data server does not know";
            return Err(CommandError::new(ErrorCode::WrongState, message, "upgrade it to 0.6.0 or later"));
        }
        Ok(())
    }

    /// Refuses a client or a target that would look for the chunks of a volume in the wrong groups.
    pub fn admit_user(&self, state: &State, daemon: PeerRole, volume: VolumeId) -> Result<(), CommandError> {
        let local = state.volumes.get(&volume).filter(|volume| volume.is_local());
        let Some(volume) = local.filter(|_| self.lacks(daemon, Feature::LocalVolumes)) else { return Ok(()) };
        let message = format!("Volume '{}' is local, and this host runs a release without local volumes", volume.name);
        Err(CommandError::new(ErrorCode::WrongState, message, "upgrade the host to 0.6.0 or later"))
    }

    /// True if any daemon of the system is known to run a release without the feature.
    pub(crate) fn any_lacks(&self, state: &State, feature: Feature) -> bool {
        self.of.iter().any(|(daemon, version)| is_in(state, *daemon) && feature.is_missing_in(version))
    }

    /// True if the daemon is known to run a release without the feature.
    pub(crate) fn lacks(&self, daemon: PeerRole, feature: Feature) -> bool {
        self.of(daemon).is_some_and(|version| feature.is_missing_in(version))
    }
}

fn is_in(state: &State, daemon: PeerRole) -> bool {
    match daemon {
        PeerRole::Mdm(id) => state.mdms().contains_key(&id),
        PeerRole::Sds(id) => state.sds().contains_key(&id),
        PeerRole::Sdc(id) => state.sdcs().contains_key(&id),
        PeerRole::Sdt(id) => state.targets().contains_key(&id),
        PeerRole::Tool | PeerRole::Joiner => false,
    }
}
