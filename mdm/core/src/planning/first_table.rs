//! The first table of a large pool, made in parts.
//!
//! The command that adds a pool's first volume makes all groups that the pool lacks. In a large pool that would stop every manager for
//! a tenth of a second or more. So the leader holds the command back and first makes the groups, a part in each tick. If anything gets
//! in the way, it gives up, and the command makes the rest.

use mdm_api::command::AdminCommand;
use mdm_api::ids::StoragePoolId;

use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::placement::Planner;
use crate::replicated::state::State;

/// Groups in one command: some 10 ms of work, and 40 KiB of log.
const PART_GROUPS: usize = 2048;

/// A table that is being made.
pub struct FirstTable {
    pool: StoragePoolId,
    planner: Planner,
    /// Groups that were proposed.
    proposed: usize,
}

/// The pool to which the command adds a volume, if it is large and lacks groups.
pub fn awaited_by(state: &State, command: &AdminCommand) -> Option<StoragePoolId> {
    let storage_pool = command.footprint().new_volume?;
    let pool = state.find_pool_or_only(storage_pool, |_| true).ok()?;
    let lacking = (pool.pg_count as usize).saturating_sub(state.pgs.striped_count(pool.id));
    (pool.pg_count as usize > PART_GROUPS && lacking > 0).then_some(pool.id)
}

impl FirstTable {
    /// `None`: the pool has too few devices, which the command says when it is refused.
    pub fn begin(state: &State, pool: StoragePoolId) -> Option<Self> {
        let record = state.storage_pools().get(&pool)?;
        let planner = Planner::new(&state.ready_slots(pool), record.copies.into(), record.pg_count).ok()?;
        Some(Self { pool, planner, proposed: 0 })
    }

    /// To be asked once the part before has been applied. `None`: the table is complete, or that part was skipped.
    pub fn next_part(&mut self, state: &State) -> Option<Command> {
        let first =
            u32::try_from(self.proposed).ok().filter(|_| state.pgs.striped_count(self.pool) == self.proposed)?;
        let members: Vec<_> = self.planner.by_ref().take(PART_GROUPS).collect();
        self.proposed += members.len();
        (!members.is_empty()).then_some(Command::Leader(LeaderCommand::AddGroups { pool: self.pool, first, members }))
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::DeviceId;

    use super::*;
    use crate::testing::{GIB, World};

    const GROUPS: u32 = 2 * PART_GROUPS as u32;

    fn begun() -> (World, FirstTable) {
        let world = World::new(3, 1, 2, GROUPS);
        let table = FirstTable::begin(&world.state, *world.state.storage_pools().keys().next().unwrap()).unwrap();
        (world, table)
    }

    fn placement(world: &World) -> Vec<(Option<DeviceId>, Vec<DeviceId>)> {
        world.state.pgs().values().map(|record| (record.config.primary, record.config.isr.clone())).collect()
    }

    #[test]
    fn the_first_volume_finds_the_same_table_however_many_parts_were_made() {
        let tables = [0, 1, 2].map(|parts| {
            let (mut world, mut table) = begun();
            for _ in 0..parts {
                let part = table.next_part(&world.state).unwrap();
                world.run(part.clone()).unwrap();
                world.run(part).unwrap();
            }
            assert_eq!(world.state.pgs().len(), parts * PART_GROUPS, "a part that is repeated adds nothing");
            world.add_volume("v", GIB);
            assert_eq!(table.next_part(&world.state), None);
            placement(&world)
        });
        assert_eq!(tables[0].len(), GROUPS as usize);
        assert!(tables[1] == tables[0] && tables[2] == tables[0]);
    }

    #[test]
    fn a_part_that_names_a_dead_server_is_skipped_and_the_volume_completes_the_table() {
        let (mut world, mut table) = begun();
        world.run(table.next_part(&world.state).unwrap()).unwrap();
        world.down(*world.state.sds().keys().next().unwrap());
        world.run(table.next_part(&world.state).unwrap()).unwrap();
        assert_eq!((world.state.pgs().len(), table.next_part(&world.state)), (PART_GROUPS, None));
        world.add_volume("v", GIB);
        assert!(world.pg_ids().iter().map(|pg| pg.index).eq(0..GROUPS));
    }
}
