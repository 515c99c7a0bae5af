//! Copying keeps space for writes, and does what was promised.

use mdm_api::command::AdminCommand;
use mdm_api::ids::SdsId;

use super::*;
use crate::answers::admit;
use crate::observed::healing::Prospects;
use crate::testing::{GIB, Live, World, id};

const GROUPS: u64 = 64;
/// Long enough for a dead server to be given up, and for all copies to be made.
const REBUILD_MS: u64 = 75_000;

/// Servers with one device of so many GiB each.
fn pool(sizes: &[u64]) -> Live {
    let mut world = World::new(sizes.len(), 0, 2, GROUPS as u32);
    for (sds, size) in world.state.sds().keys().copied().collect::<Vec<_>>().into_iter().zip(sizes) {
        world.add_device_of(sds, "/dev/first", size * GIB);
    }
    world.add_volume("v", GIB);
    Live::new(world)
}

fn hold(live: &mut Live, data_bytes: u64) {
    live.group_bytes = Some(data_bytes / GROUPS);
    live.pass(3000);
}

fn record(live: &Live) -> &StoragePool {
    live.world.state.storage_pools().values().next().unwrap()
}

fn first_server(live: &Live) -> SdsId {
    *live.world.state.sds().keys().next().unwrap()
}

fn waiting(live: &Live) -> usize {
    let (state, observed) = (&live.world.state, &live.observed);
    let space = CopySpace::of(observed, &Survey::of(state, observed), record(live));
    let lacking = state.pgs().values().filter(|group| needs_target(state, observed, record(live), group));
    lacking.filter(|group| space.is_awaited_by(state, group)).count()
}

fn assert_space_for_writes(live: &Live) {
    for row in Survey::of(&live.world.state, &live.observed).all() {
        assert!(used_bytes(row).unwrap_or_default() <= Use::Copy.used_bytes(row.device.size_bytes, 1));
    }
}

#[test]
fn a_pool_heals_with_as_much_data_as_it_says_it_can() {
    for sizes in [&[4, 4, 4, 4][..], &[4, 4, 4], &[8, 8, 4, 4], &[9, 7, 5, 3, 2]] {
        let mut live = pool(sizes);
        hold(&mut live, 0);
        let survey = Survey::of(&live.world.state, &live.observed);
        let prospects = Prospects::of(&survey, record(&live), |_| None);
        let healable = prospects.healable_bytes.unwrap();
        let Some(FaultUnit::Sds(largest)) = prospects.loss.map(|loss| loss.unit) else { panic!("no server") };
        hold(&mut live, healable);
        live.kill(largest);
        live.pass(REBUILD_MS);
        assert!(live.all_healthy(), "{sizes:?}: {} groups wait", waiting(&live));
        assert_space_for_writes(&live);
    }
}

#[test]
fn a_rebuild_stops_before_the_space_for_writes_and_resumes_when_data_is_deleted() {
    let mut live = pool(&[4, 4, 4]);
    hold(&mut live, 4 * GIB);
    live.kill(first_server(&live));
    live.pass(REBUILD_MS);
    assert!((1..16).contains(&waiting(&live)), "{}", waiting(&live));
    assert_space_for_writes(&live);
    hold(&mut live, 3 * GIB);
    assert!(live.all_healthy());
}

#[test]
fn incomplete_copies_give_way_to_clients_and_copies_that_return_stay() {
    let mut live = pool(&[4, 4, 4]);
    hold(&mut live, 3 * GIB);
    live.resync = false;
    let server = first_server(&live);
    live.kill(server);
    live.pass(REBUILD_MS);
    let count = |live: &Live, of: fn(&PgRecord) -> usize| live.world.state.pgs().values().map(of).sum::<usize>();
    let missing = count(&live, |record| record.new_copies.len());
    assert!(missing > 0 && waiting(&live) == 0);
    hold(&mut live, 6 * GIB);
    assert_eq!((count(&live, |record| record.new_copies.len()), waiting(&live)), (0, missing));
    live.restart(server);
    live.pass(3000);
    assert_eq!(count(&live, |record| record.config.learners.len()), missing);
}

#[test]
fn rebalancing_waits_for_space_and_resumes_without_any_command() {
    let mut live = pool(&[4, 4, 4]);
    live.group_bytes = Some(GIB);
    live.pass(3000);
    let added = live.world.add_device_of(first_server(&live), "/dev/second", 4 * GIB);
    let copies = |live: &Live| live.world.state.pgs.holdings().get(&added).map_or(0, |held| held.groups.len());
    live.pass(20_000);
    assert_eq!(copies(&live), 3);
    hold(&mut live, GIB);
    live.pass(20_000);
    assert!(copies(&live) > 28, "{}", copies(&live));
}

#[test]
fn commands_are_refused_if_their_copies_would_take_the_space_for_writes() {
    let mut live = pool(&[4, 4, 4]);
    let (storage_pool, sds) = (id(record(&live).id.0), id(first_server(&live).0));
    let commands = [
        AdminCommand::SetStoragePool { storage_pool, copies: 3, min_isr: 0, rebuild: None },
        AdminCommand::RemoveSds { sds: sds.clone(), force: false, accept_loss: Vec::new(), erase: false },
        AdminCommand::MaintainSds { sds, for_s: 600, protected: true },
    ];
    let ask =
        |live: &Live| commands.clone().map(|command| admit::by_servers(&live.world.state, &live.observed, command));
    hold(&mut live, 3500 << 20);
    assert!(ask(&live).iter().all(Result::is_ok));
    hold(&mut live, 3800 << 20);
    let [copies, ..] = ask(&live).map(Result::unwrap_err);
    assert!(copies.message.contains("would be 100 % full with 3 copies"), "{copies}");
}
