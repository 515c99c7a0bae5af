//! The version that each daemon has reported to this member. Not stored: daemons report it again when they connect.

use std::collections::BTreeMap;

use mdm_api::control::PeerRole;
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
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

    /// The versions of the system's daemons, ordered by daemon. Earlier tools cannot read a list with NVMe targets.
    pub(crate) fn list(&self, state: &State) -> Vec<DaemonVersion> {
        let known = self.of.iter().filter(|(daemon, _)| is_in(state, **daemon) && !matches!(daemon, PeerRole::Sdt(_)));
        known.map(|(daemon, version)| DaemonVersion { daemon: *daemon, version: version.clone() }).collect()
    }

    /// The version of one daemon.
    pub(crate) fn of(&self, daemon: PeerRole) -> Option<&str> {
        self.of.get(&daemon).map(String::as_str)
    }

    /// True if the devices should take format 3 now: no manager can go back, and every data server knows it.
    pub fn allow_device_upgrade(&self, state: &State) -> bool {
        let feature = Feature::DeviceFormat3;
        let knows = |sds| self.of(PeerRole::Sds(sds)).is_some_and(|version| !feature.is_missing_in(version));
        // A server that has never run has no data, and is refused if it turns out to be old.
        let mut started = state.sds().values().filter(|sds| sds.incarnation.is_some()).map(|sds| sds.id).peekable();
        state.follows(feature) && !upgrades_devices(state) && started.peek().is_some() && started.all(knows)
    }

    /// Refuses a data server that could not read the entries of the others.
    pub fn admit_server(&self, state: &State, server: PeerRole) -> Result<(), CommandError> {
        if upgrades_devices(state) && self.lacks(server, Feature::DeviceFormat3) {
            let message = "The devices of this system have format 3, which this data server does not know";
            return Err(CommandError::new(ErrorCode::WrongState, message, "upgrade it to 0.4.0 or later"));
        }
        if self.lacks(server, Feature::ErasureCoding) && state.has_coding_settings() {
            let message = "This system has erasure coding, which this data server does not know";
            return Err(CommandError::new(ErrorCode::WrongState, message, "upgrade it to 0.5.0 or later"));
        }
        Ok(())
    }

    /// True if the daemon is known to run a release without the feature.
    pub(crate) fn lacks(&self, daemon: PeerRole, feature: Feature) -> bool {
        self.of(daemon).is_some_and(|version| feature.is_missing_in(version))
    }
}

fn upgrades_devices(state: &State) -> bool {
    state.system().is_some_and(|record| record.system.upgrades_devices())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::command::LeaderCommand;
    use crate::testing::World;

    #[test]
    fn devices_are_upgraded_only_when_every_server_is_known_to_be_new_and_old_ones_are_then_refused() {
        let mut world = World::new(3, 0, 2, 8);
        world.leader(LeaderCommand::RaiseLogRules { rules: Feature::DeviceFormat3.log_rules() }).unwrap();
        let servers = Vec::from_iter(world.state.sds().keys().copied().map(PeerRole::Sds));
        let planned = *world.state.sds().keys().last().unwrap();
        world.state.sds.get_mut(&planned).unwrap().incarnation = None;
        let mut versions = Versions::default();
        for (server, version, allows) in [(0, "0.4.0", false), (1, "0.3.0", false), (1, "0.4.0", true)] {
            versions.note(&world.state, Nanos(1), servers[server], version.to_owned());
            assert_eq!(versions.allow_device_upgrade(&world.state), allows);
            versions.admit_server(&world.state, servers[server]).unwrap();
        }
        world.leader(LeaderCommand::UpgradeDevices).unwrap();
        assert!(!versions.allow_device_upgrade(&world.state));
        versions.note(&world.state, Nanos(2), servers[0], "0.3.0".to_owned());
        assert_eq!([0, 1].map(|server| versions.admit_server(&world.state, servers[server]).is_ok()), [false, true]);
    }
}
