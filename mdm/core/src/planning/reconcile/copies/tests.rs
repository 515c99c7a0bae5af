//! Pools get and lose copies while they are used.

use mdm_api::command::{AdminCommand, CommandResult};
use mdm_api::error::ErrorCode;
use mdm_api::model::StoragePool;
use mdm_api::timing::Timing;

use crate::planning::reconcile::repair;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::limits::COPY_CHANGES_MAX;
use crate::replicated::state::State;
use crate::testing::{GIB, Live, World, code, id};

fn system(servers: usize, copies: u8) -> Live {
    let mut world = World::new(servers, 1, copies, 64);
    world.add_volume("v", GIB);
    let mut live = Live::new(world);
    live.pass(2000);
    live
}

fn pool(state: &State) -> &StoragePool {
    state.storage_pools().values().next().unwrap()
}

fn set(live: &mut Live, copies: u8, min_isr: u8) -> CommandResult {
    let storage_pool = id(pool(&live.world.state).id.0);
    live.world.admin(AdminCommand::SetStoragePool { storage_pool, copies, min_isr, rebuild: None })
}

#[test]
fn a_pool_gets_another_copy_and_writes_demand_it_only_when_every_group_has_it() {
    let mut live = system(4, 2);
    live.resync = false;
    set(&mut live, 3, 0).unwrap();
    live.pass(5000);
    assert_eq!((pool(&live.world.state).copies, pool(&live.world.state).min_isr), (3, 1), "nobody waits");
    live.resync = true;
    live.pass(120_000);
    assert!(live.all_healthy());
    assert_eq!((pool(&live.world.state).copies, pool(&live.world.state).min_isr), (3, 2));
    assert!(live.world.state.pgs().values().all(|record| record.config.isr.len() == 3));
}

#[test]
fn only_a_few_groups_change_their_number_of_copies_in_one_step() {
    for (before, after) in [(2, 3), (3, 2)] {
        let mut live = system(4, before);
        set(&mut live, after, 0).unwrap();
        let commands = repair::propose(&live.world.state, &live.observed, &Timing::DEFAULT, live.now);
        let [Command::Leader(LeaderCommand::UpdatePgs(updates))] = commands.as_slice() else { panic!("{commands:?}") };
        assert_eq!(updates.len(), COPY_CHANGES_MAX, "of 64 groups, from {before} to {after} copies");
    }
}

#[test]
fn a_copy_less_goes_from_the_devices_that_have_the_most_and_never_from_the_primary() {
    let mut live = system(4, 3);
    let primaries: Vec<_> = live.world.state.pgs().values().map(|record| record.config.primary).collect();
    set(&mut live, 2, 0).unwrap();
    assert_eq!(pool(&live.world.state).min_isr, 1);
    live.pass(20_000);
    assert!(live.all_healthy());
    let state = &live.world.state;
    assert!(state.pgs().values().all(|record| record.config.isr.len() == 2));
    assert_eq!(state.pgs().values().map(|record| record.config.primary).collect::<Vec<_>>(), primaries);
    for device in state.devices().keys() {
        let held = state.pgs().values().filter(|record| record.config.isr.contains(device)).count();
        assert!((28..=36).contains(&held), "{held} of 32: nothing has to be copied again");
    }
}

#[test]
fn copies_that_do_not_fit_are_refused_and_a_change_of_mind_ends_the_work() {
    let mut live = system(2, 2);
    assert_eq!(code(set(&mut live, 3, 0)), ErrorCode::TooFewFaultUnits);
    assert_eq!(code(set(&mut live, 2, 3)), ErrorCode::InvalidArgument);
    set(&mut live, 0, 2).unwrap();
    live.pass(1000);
    assert_eq!(pool(&live.world.state).min_isr, 2);
    let mut live = system(4, 2);
    live.resync = false;
    set(&mut live, 3, 3).unwrap();
    live.pass(2000);
    set(&mut live, 2, 0).unwrap();
    live.resync = true;
    live.pass(20_000);
    assert!(live.all_healthy());
    assert_eq!((pool(&live.world.state).copies, pool(&live.world.state).min_isr), (2, 1));
}
