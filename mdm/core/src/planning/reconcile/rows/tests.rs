//! Rows are even, and a tick has a bounded share of the work. The states are too large for the checks of [`World`].

use mdm_api::command::DaemonCommand;
use mdm_api::config::{PgChange, PgChangeKind};

use super::*;
use crate::replicated::command::LogEntry;
use crate::testing::rows::{next_row_change, set_coding};
use crate::testing::{GIB, World};

fn run(state: &mut State, command: Command) {
    let entry =
        LogEntry { request_id: 0, at_s: 0, random: [0; 32], command, by: None, project: None, thick_room: Vec::new() };
    crate::apply(state, &entry).result.unwrap();
}

/// Lets a leader and the primaries work until the rows stay as they are. Returns the number of moves.
fn settle(state: &mut State) -> usize {
    let (mut rows, observed, mut now, mut moves) = (Rows::default(), Observed::default(), Nanos(0), 0);
    while rows.quiet_passes < 2 {
        now = now.plus_ms(PASS_REST_MS);
        let Some(command) = rows.propose(state, &observed, &Timing::DEFAULT, now) else { continue };
        let Command::Leader(LeaderCommand::UpdateRows(updates)) = command.clone() else { panic!("{command:?}") };
        assert!(updates.len() <= PG_UPDATES_MAX);
        run(state, command);
        for RowUpdate { pg, .. } in updates {
            while let Some(kind) = next_row_change(state.pg(pg).unwrap(), |_| true) {
                moves += usize::from(matches!(kind, PgChangeKind::ShardsComplete(..)));
                let &PgConfig { epoch, primary, primary_incarnation: incarnation, .. } = state.pg(pg).unwrap();
                let change = PgChange { pg, epoch, proposer: primary.unwrap(), incarnation, kind };
                run(state, Command::Daemon(DaemonCommand::ChangePg(change)));
            }
        }
        rows.state_changed();
    }
    moves
}

/// The positions of the fullest device, in percent of the mean.
fn fullest_percent(state: &State) -> u64 {
    let held = || state.devices().keys().map(|device| state.pgs.shards().positions_on(*device).held);
    held().max().unwrap() * 100 * held().count() as u64 / held().sum::<u64>()
}

#[test]
fn the_fullest_of_48_devices_is_within_15_percent_of_the_mean_also_after_growth() {
    for (servers, copies, scheme) in [(12, 2, "4+1"), (11, 2, "4+1"), (7, 3, "4+2")] {
        let (devices, all) = if servers == 7 { (6, 8) } else { (4, 12) };
        let mut world = World::new(servers, devices, copies, 256);
        world.add_volume("v", GIB);
        set_coding(&mut world, scheme).unwrap();
        settle(&mut world.state);
        assert!(fullest_percent(&world.state) <= 115, "{scheme}: {} %", fullest_percent(&world.state));
        (servers..all).for_each(|_| _ = world.add_server(devices));
        let moves = settle(&mut world.state);
        let state = &world.state;
        assert_eq!(state.devices().len(), 48);
        assert!(fullest_percent(state) <= 115, "{scheme}: {} %", fullest_percent(state));
        let held = Vec::from_iter(state.devices().keys().map(|device| state.pgs.shards().positions_on(*device).held));
        let (sum, least) = (held.iter().sum::<u64>(), *held.iter().min().unwrap());
        assert!(least * 48 * 100 >= sum * 85, "the new devices get their share: {held:?}");
        assert!(
            moves as u64 <= sum * (all - servers) as u64 / all as u64 * 3 / 2,
            "{moves} of {sum} positions have moved"
        );
        let mut rows = state.pgs().values().flat_map(|record| &record.config.extra.rows);
        assert!(rows.all(|row| state.spread(row.holders()) == row.scheme.width()));
    }
}

/// Gives the pool a scheme and its groups, without any step of the leader.
fn begin(world: &mut World, scheme: &str) {
    let volume = mdm_api::command::AdminCommand::AddVolume {
        name: "v".to_owned(),
        storage_pool: None,
        size_bytes: GIB,
        labels: Default::default(),
    };
    set_coding(world, scheme).unwrap();
    run(&mut world.state, Command::Admin(volume));
}

#[test]
fn a_tick_looks_at_a_bounded_number_of_groups() {
    let mut world = World::new(4, 1, 2, 2 * GROUPS_AT_ONCE as u32);
    begin(&mut world, "2+1");
    let mut rows = Rows::default();
    assert_eq!(rows.propose(&world.state, &Observed::default(), &Timing::DEFAULT, Nanos(0)), None);
    assert_eq!(rows.next.map(|pg| pg.index as usize), Some(GROUPS_AT_ONCE));
}

#[test]
fn a_large_pool_gets_even_rows_as_fast_as_the_log_takes_them() {
    let mut world = World::new(26, 5, 2, 1024);
    begin(&mut world, "4+1");
    let mut rows = Rows::default();
    // The first pass only counts.
    for tick in 0..=1024 / PG_UPDATES_MAX as u64 {
        let command =
            rows.propose(&world.state, &Observed::default(), &Timing::DEFAULT, Nanos(0).plus_ms(tick * PASS_REST_MS));
        command.into_iter().for_each(|command| run(&mut world.state, command));
    }
    let rows = world.state.pgs().values().filter_map(|record| record.config.target_row());
    assert_eq!(rows.filter(|row| world.state.spread(row.holders()) == 5).count(), 1024);
    assert!(fullest_percent(&world.state) <= 105, "{} %", fullest_percent(&world.state));
}
