//! Resumes a pool's paused rebuild automatically when the pause expires.

use mdm_api::ids::StoragePoolId;
use mdm_api::limits::PAUSE_S;

use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::state::State;

/// Pauses whose time is over. `wall_s`: what time it is.
pub fn over(state: &State, wall_s: u64) -> Vec<Command> {
    // One that would take twice as long as any was begun while the clocks were ahead.
    let is_over = |until_s: &u64| *until_s <= wall_s || *until_s > wall_s.saturating_add(2 * PAUSE_S);
    let pauses = state.storage_pools().values().filter_map(|pool| Some((pool.id, pool.paused_until_s?)));
    let over: Vec<(StoragePoolId, u64)> = pauses.filter(|(_, until_s)| is_over(until_s)).collect();
    if over.is_empty() { Vec::new() } else { vec![Command::Leader(LeaderCommand::PausesOver(over))] }
}

#[cfg(test)]
mod tests {
    use mdm_api::command::AdminCommand;
    use mdm_api::model::RebuildSpeed;

    use super::*;
    use crate::answers::view::PgHealth;
    use crate::testing::{GIB, Live, World, id};

    fn set(live: &mut Live, rebuild: RebuildSpeed) -> u64 {
        let pool = *live.world.state.storage_pools().keys().next().unwrap();
        let (storage_pool, rebuild) = (id(pool.0), Some(rebuild));
        live.world.admin(AdminCommand::SetStoragePool { storage_pool, copies: 0, min_isr: 0, rebuild }).unwrap();
        live.world.state.storage_pools()[&pool].paused_until_s.unwrap_or_default()
    }

    fn speed(live: &Live) -> RebuildSpeed {
        live.world.state.storage_pools().values().next().unwrap().rebuild_speed()
    }

    fn live() -> Live {
        let mut world = World::new(3, 1, 2, 64);
        world.add_volume("v", GIB);
        let mut live = Live::new(world);
        live.pass(2000);
        live
    }

    #[test]
    fn a_pause_ends_by_itself_after_a_day_and_leaves_the_speed_as_it_was() {
        let mut live = live();
        set(&mut live, RebuildSpeed::Fast);
        let until_s = set(&mut live, RebuildSpeed::Paused);
        assert_eq!(speed(&live), RebuildSpeed::Paused);
        assert_eq!(over(&live.world.state, until_s - 1), []);
        assert_eq!(over(&live.world.state, until_s - PAUSE_S), [], "it has just begun");
        let ended = over(&live.world.state, until_s);
        assert_eq!(over(&live.world.state, until_s - 2 * PAUSE_S - 1), ended, "the clocks were ahead when it began");
        live.pass(5000);
        let next = set(&mut live, RebuildSpeed::Paused);
        assert!(next > until_s);
        live.world.run(ended[0].clone()).unwrap();
        assert_eq!(speed(&live), RebuildSpeed::Paused, "another pause has begun since");
        live.world.run(over(&live.world.state, next)[0].clone()).unwrap();
        assert_eq!(speed(&live), RebuildSpeed::Fast);
    }

    #[test]
    fn a_pool_whose_copies_are_paused_is_not_evened_out_but_gets_back_its_redundancy() {
        let mut live = live();
        set(&mut live, RebuildSpeed::Paused);
        let sds = live.world.add_server(1);
        let new = live.world.state.devices().values().find(|device| device.sds == sds).unwrap().id;
        live.pass(60_000);
        let holds = |live: &Live| live.world.state.pgs().values().filter(|pg| pg.members().any(|m| m == new)).count();
        assert_eq!(holds(&live), 0, "nothing is missing");
        let lost = *live.world.state.sds().keys().next().unwrap();
        live.kill(lost);
        live.pass(200_000);
        assert_eq!(live.count(PgHealth::Degraded), 0);
        set(&mut live, RebuildSpeed::Gentle);
        live.pass(200_000);
        assert!(holds(&live) > 10);
    }
}
