//! Failures that operators rehearse: a data server behaves as if its host were gone, and comes back by itself.

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdsId, ZoneId};
use mdm_api::limits::REHEARSAL_MS;
use mdm_api::map::MapKey;
use mdm_api::model::Sds;

use super::{object, refuse};
use crate::replicated::state::State;

/// For so long after it was told to, a server may still have to fall silent, or has not been missed yet.
const UNDER_WAY_S: u64 = 2 * REHEARSAL_MS / 1000;

impl State {
    /// One server at a time, and only while all volumes go on without it.
    pub(super) fn rehearse_failure(&mut self, sds: &ObjectRef, at_s: u64) -> CommandResult {
        let record = self.find_sds(sds)?.clone();
        self.check_rehearsal(&record, at_s)?;
        self.check_copies_beside(&record)?;
        self.silence(record.id, at_s);
        object(record.id.0)
    }

    /// The same for all data servers of a zone at once.
    pub(super) fn rehearse_zone_failure(&mut self, zone: ZoneId, at_s: u64) -> CommandResult {
        self.servers_in(zone).try_for_each(|sds| self.check_rehearsal(sds, at_s))?;
        // Volumes go on without the zone if it could go into maintenance.
        self.clone().maintain_zone(zone, UNDER_WAY_S, at_s)?;
        Vec::from_iter(self.servers_in(zone).map(|sds| sds.id)).into_iter().for_each(|sds| self.silence(sds, at_s));
        object(zone.0)
    }

    fn silence(&mut self, sds: SdsId, at_s: u64) {
        self.sds.entry(sds).and_modify(|sds| sds.rehearsal_s = Some(at_s));
        self.touch(MapKey::Sds(sds));
    }

    fn check_rehearsal(&self, record: &Sds, at_s: u64) -> Result<(), CommandError> {
        if !record.connected || record.maintenance.is_some() {
            return refuse(
                ErrorCode::WrongState,
                format!("SDS '{}' is disconnected or in maintenance mode", record.name),
                "choose another one: see `scli sds list`",
            );
        }
        // A manager that has just become the leader may have another time.
        let is_under_way = |sds: &&Sds| sds.rehearsal_s.is_some_and(|since| since.abs_diff(at_s) <= UNDER_WAY_S);
        if let Some(other) = self.sds.values().find(is_under_way) {
            return refuse(
                ErrorCode::WrongState,
                format!("SDS '{}' is rehearsing a failure", other.name),
                "try again in a few seconds",
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::command::AdminCommand;

    use super::*;
    use crate::testing::{Live, World, code, id};

    fn rehearse(world: &mut World, sds: SdsId) -> CommandResult {
        world.admin(AdminCommand::RehearseFailure { sds: id(sds.0) })
    }

    #[test]
    fn one_server_at_a_time_rehearses_a_failure_and_only_while_others_have_its_data() {
        let mut world = World::new(3, 1, 2, 64);
        world.add_volume("v", 1 << 30);
        let mut live = Live::new(world);
        live.pass(2000);
        let servers: Vec<SdsId> = live.world.state.sds().keys().copied().collect();
        let refused = |live: &mut Live, sds| code(rehearse(&mut live.world, sds)) == ErrorCode::WrongState;
        rehearse(&mut live.world, servers[0]).unwrap();
        assert!(refused(&mut live, servers[0]), "it is doing so already");
        assert!(refused(&mut live, servers[1]), "one at a time");
        live.kill(servers[0]);
        live.pass(2000);
        assert_eq!(live.world.state.sds()[&servers[0]].rehearsal_s, None);
        assert!(refused(&mut live, servers[1]), "it has the other copies");
        assert!(refused(&mut live, servers[0]), "it is away");
        live.restart(servers[0]);
        live.pass(3000);
        rehearse(&mut live.world, servers[1]).unwrap();
    }

    #[test]
    fn a_server_that_did_not_fall_silent_is_in_nobodys_way() {
        let mut world = World::new(3, 1, 2, 8);
        let servers: Vec<SdsId> = world.state.sds().keys().copied().collect();
        rehearse(&mut world, servers[0]).unwrap();
        world.skip_s(UNDER_WAY_S + 1);
        rehearse(&mut world, servers[1]).unwrap();
    }
}
