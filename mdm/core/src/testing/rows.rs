//! The part of the test system that concerns rows: what primaries ask for, and what every command keeps.

use mdm_api::coding::{CodingCommand, Position};
use mdm_api::command::{AdminCommand, CommandResult};
use mdm_api::config::{PgChangeKind, PgConfig};
use mdm_api::ids::DeviceId;

use super::{GIB, Live, World};
use crate::replicated::state::State;

pub(crate) fn coding(choice: &str, accepts_no_spare: bool) -> AdminCommand {
    let (storage_pool, choice) = ("pool".into(), Some(choice.parse().unwrap()));
    AdminCommand::Coding(CodingCommand::Set { storage_pool, choice, code_after_s: None, accepts_no_spare })
}

pub(crate) fn set_coding(world: &mut World, choice: &str) -> CommandResult {
    world.admin(coding(choice, true))
}

/// A system with the volume `db`, whose 16 groups have their rows.
pub(crate) fn coded(servers: usize, devices: usize, scheme: &str) -> Live {
    let mut world = World::new(servers, devices, if scheme.ends_with('1') { 2 } else { 3 }, 16);
    world.add_volume("db", GIB);
    set_coding(&mut world, scheme).unwrap();
    let mut live = Live::new(world);
    live.pass(4000);
    assert!(live.world.state.pgs().values().all(|record| record.config.target_row().is_some()));
    live
}

/// What a primary asks for once its fills have ended. It reaches the devices that `answer`.
pub(crate) fn next_row_change(config: &PgConfig, answers: impl Fn(DeviceId) -> bool) -> Option<PgChangeKind> {
    let is_free = !config.extra.holds_shards;
    let of_position = |(id, position): (_, &Position)| {
        let can_decode =
            config.row(mdm_api::coding::PositionId::scheme(id))?.holders().filter(|own| answers(*own)).count()
                >= id.scheme().data();
        let filled = position.incoming.or(position.holder.filter(|_| position.is_incomplete));
        let complete =
            filled.filter(|own| can_decode && answers(*own)).map(|own| PgChangeKind::ShardsComplete(id, own));
        let is_proven = is_free && position.is_settled() && position.holder.is_some_and(&answers);
        let kept = position.kept.iter().copied().find(|kept| is_proven && answers(*kept));
        complete.or(kept.map(|kept| PgChangeKind::ReleaseShards(id, kept)))
    };
    let emptied = config.extra.rows.iter().find(|row| is_free && !row.is_target);
    config.positions().find_map(of_position).or(emptied.map(|row| PgChangeKind::RowEmptied(row.scheme)))
}

/// Rows name only devices that exist, each once in a position. Two positions share a fault unit only in a row that is marked.
pub(super) fn check_rows(state: &State, config: &PgConfig) {
    for row in &config.extra.rows {
        assert_eq!(row.is_doubled, state.is_row_doubled(row), "two positions in one fault unit: {config:?}");
        for (id, position) in row.iter() {
            let devices = std::collections::BTreeSet::from_iter(position.devices());
            assert_eq!(devices.len(), position.devices().count(), "{config:?}");
            assert!(devices.iter().all(|device| state.devices().contains_key(device)), "I4: {config:?}");
            let unit = position.incoming.and_then(|incoming| state.fault_unit(incoming));
            assert!(unit.is_none_or(|unit| !state.units_beside(row, id).contains(&unit)), "{config:?}");
        }
    }
}
