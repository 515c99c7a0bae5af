//! Servers that are out for maintenance: others lead their groups before they are stopped, so that nobody waits for it.

use mdm_api::ids::{DeviceId, SdsId};
use mdm_api::limits::{MAINTENANCE_S, MAINTENANCE_S_MAX};

use super::batch;
use crate::replicated::command::{Command, LeaderCommand, PgUpdate, PgUpdateKind};
use crate::replicated::limits::MAINTENANCE_MOVES_MAX;
use crate::replicated::state::{PgRecord, State};

/// Maintenance whose time is over. `wall_s`: what time it is.
pub fn over(state: &State, wall_s: u64) -> Vec<Command> {
    // One that would take longer than any may was begun while the clocks were ahead.
    let is_over = |maintenance: mdm_api::model::Maintenance| {
        maintenance.until_s <= wall_s || maintenance.until_s > wall_s.saturating_add(MAINTENANCE_S_MAX + MAINTENANCE_S)
    };
    let over = state.sds().values().filter(|sds| sds.maintenance.is_some_and(is_over));
    let over: Vec<SdsId> = over.map(|sds| sds.id).collect();
    if over.is_empty() { Vec::new() } else { vec![Command::Leader(LeaderCommand::MaintenanceOver(over))] }
}

/// Roles to move away from such servers.
pub fn propose(state: &State) -> Vec<Command> {
    if state.sds().values().all(|sds| sds.maintenance.is_none()) {
        return Vec::new();
    }
    let mut leads = state.leads();
    let under_way = state.pgs.busy().filter(|record| record.config.transfer_target.is_some()).count();
    let mut step = |record: &PgRecord| {
        let leaves = |device: &DeviceId| state.is_in_maintenance(*device);
        record.config.primary.filter(leaves).filter(|_| record.config.transfer_target.is_none())?;
        let device = state.choose_primary(record, None, &leads).filter(|device| !leaves(device))?;
        *leads.entry(device).or_insert(0) += 1;
        let kind = PgUpdateKind::MovePrimary { device };
        Some(PgUpdate { pg: record.config.pg, epoch: record.config.epoch, kind })
    };
    let free = MAINTENANCE_MOVES_MAX.saturating_sub(under_way);
    let out = state.devices_with_servers().filter(|(_, sds)| sds.is_some_and(|sds| sds.maintenance.is_some()));
    let named = state.pgs_naming(&out.map(|(device, _)| device.id).collect());
    batch(named.iter().map(|pg| &state.pgs()[pg]).filter_map(&mut step).take(free).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mdm_api::command::{AdminCommand, CommandResult};
    use mdm_api::error::ErrorCode;
    use mdm_api::ids::PgId;

    use super::*;
    use crate::answers::view::PgHealth;
    use crate::testing::{GIB, Live, World, code, id};

    /// Three servers, all in sync.
    fn live(copies: u8) -> Live {
        let mut world = World::new(3, 1, copies, 64);
        world.add_volume("v", GIB);
        let mut live = Live::new(world);
        live.pass(2000);
        live
    }

    fn sds(live: &Live, index: usize) -> SdsId {
        *live.world.state.sds().keys().nth(index).unwrap()
    }

    fn maintain(live: &mut Live, sds: SdsId, protected: bool) -> CommandResult {
        live.world.admin(AdminCommand::MaintainSds { sds: id(sds.0), for_s: 7200, protected })
    }

    fn end(live: &mut Live, sds: SdsId) {
        live.world.admin(AdminCommand::EndMaintenance { sds: id(sds.0) }).unwrap();
    }

    fn members(live: &Live) -> BTreeMap<PgId, Vec<DeviceId>> {
        live.world.state.pgs().iter().map(|(pg, record)| (*pg, record.config.isr.clone())).collect()
    }

    #[test]
    fn a_server_in_maintenance_leads_nothing_and_is_waited_for_with_all_that_it_has() {
        let mut live = live(2);
        let (before, server) = (members(&live), sds(&live, 0));
        assert!(live.world.state.groups_that_need(server) > 10);
        maintain(&mut live, server, false).unwrap();
        live.pass(2000);
        assert_eq!(live.world.state.groups_that_need(server), 0, "it may be stopped");
        assert!(live.all_healthy(), "nothing is missing yet");
        live.kill(server);
        live.pass(300);
        assert_eq!(live.count(PgHealth::Unavailable), 0, "nobody has noticed");
        live.pass(600_000);
        assert!(live.count(PgHealth::Degraded) > 10, "no copy was made elsewhere");
        live.restart(server);
        live.pass(3000);
        assert!(live.all_healthy(), "it has what it missed");
        assert_eq!(live.world.state.groups_that_need(server), 0, "it may be stopped once more");
        end(&mut live, server);
        live.pass(60_000);
        assert_eq!(members(&live), before);
        assert!(live.world.state.groups_that_need(server) > 10, "it leads again");
    }

    #[test]
    fn protected_maintenance_has_all_copies_while_the_server_is_away_and_takes_back_what_it_had() {
        let mut live = live(2);
        let (before, server) = (members(&live), sds(&live, 0));
        maintain(&mut live, server, true).unwrap();
        assert!(live.count(PgHealth::Degraded) > 10, "copies are to be made");
        live.resync = false;
        live.pass(3000);
        assert!(live.world.state.groups_that_need(server) > 10, "they are not there yet");
        live.resync = true;
        live.pass(3000);
        assert_eq!(live.world.state.groups_that_need(server), 0);
        live.kill(server);
        live.pass(200_000);
        assert!(live.all_healthy(), "nothing is missing although it is away");
        live.restart(server);
        live.pass(3000);
        end(&mut live, server);
        live.pass(60_000);
        assert!(live.all_healthy());
        let own = live.world.state.devices().values().find(|device| device.sds == server).unwrap().id;
        let holds = |members: BTreeMap<PgId, Vec<DeviceId>>| -> Vec<PgId> {
            members.into_iter().filter(|(_, isr)| isr.contains(&own)).map(|(pg, _)| pg).collect()
        };
        assert!(members(&live).values().all(|isr| isr.len() == 2), "the extra copies are gone");
        assert_eq!(holds(members(&live)), holds(before), "its own are not");
    }

    #[test]
    fn maintenance_that_would_leave_data_without_a_copy_is_refused_and_says_which() {
        let mut live = live(2);
        let (away, server) = (sds(&live, 0), sds(&live, 1));
        live.kill(away);
        live.pass(3000);
        let error = maintain(&mut live, server, false).unwrap_err();
        assert_eq!(error.code, ErrorCode::WrongState);
        assert!(error.message.contains("'pool' (volumes v)"), "{error}");
        assert!(error.remedy.contains("sds1"), "{error}");
        maintain(&mut live, server, true).unwrap();
        live.pass(3000);
        assert!(live.world.state.groups_that_need(server) > 10, "its copies have to be made first");
        live.restart(away);
        live.pass(3000);
        maintain(&mut live, server, false).unwrap();
        live.pass(60_000);
        assert_eq!(code(maintain(&mut live, away, false)), ErrorCode::WrongState, "one after the other");
        assert_eq!(code(maintain(&mut live, away, true)), ErrorCode::TooFewFaultUnits);
    }

    #[test]
    fn maintenance_is_over_when_its_time_is() {
        let mut live = live(2);
        let server = sds(&live, 0);
        maintain(&mut live, server, false).unwrap();
        live.kill(server);
        live.pass(100_000);
        let until_s = live.world.state.sds()[&server].maintenance.unwrap().until_s;
        assert_eq!(over(&live.world.state, until_s - 1), []);
        let ahead = over(&live.world.state, until_s - MAINTENANCE_S_MAX - MAINTENANCE_S - 1);
        assert_eq!(ahead, over(&live.world.state, until_s), "the clocks were ahead when it began");
        for command in over(&live.world.state, until_s) {
            live.world.run(command).unwrap();
        }
        live.pass(3000);
        assert!(live.all_healthy(), "its copies were made elsewhere");
    }
}
