//! Systems in two or three rooms, each of which is a named zone.
//!
//! The data servers are in the rooms in the order of their numbers. A client is in the room of the server with its number. The managers
//! take turns, and with two rooms the last of several is in a third place.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::model::DeviceState;
use mdm_api::zone::ZoneCommand;
use mdm_core::State;

use crate::clock::{SECOND, Time};
use crate::cluster::command;
use crate::net::NodeId;
use crate::plan::{Fault, Plan};
use crate::rng::Rng;
use crate::world::World;

/// The copies are spread over the rooms within this time. Moves wait a minute for a member that is away.
const SPREAD_WITHIN: Time = 240 * SECOND;

/// How a system is divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rooms {
    pub count: usize,
    /// The fault units in the first room. The other rooms share the rest.
    pub first_units: usize,
    /// The zones get their names under load, so copies must move.
    pub are_named_late: bool,
    pub preferred: Option<usize>,
}

/// Such as `room-a`.
pub(crate) fn room_name(room: usize) -> String {
    format!("room-{}", char::from(b'a' + room as u8))
}

impl Plan {
    /// True for a quarter of the seeds. Low seeds are named in tests, and keep their runs.
    pub fn draws_rooms(seed: u64) -> bool {
        seed >> 32 != 0 && Rng::new(seed ^ 0x5a4f_4e45).one_in(4)
    }

    /// The same plan in rooms. They have no erasure coding.
    pub fn with_rooms(mut self, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x524f_4f4d);
        (self.copies, self.min_isr) = *rng.pick(&[(2, 1), (2, 1), (2, 1), (3, 1), (3, 2), (4, 2), (4, 2), (4, 2)]);
        self.sds = *rng.pick(&[4, 4, 5, 6]);
        self.damaged_sds = rng.index(self.sds);
        self.has_fault_sets &= self.copies == 2;
        self.shares_hosts &= self.has_fault_sets;
        self.coding.is_on = false;
        self.faults.retain(|fault| *fault != Fault::Code && (*fault != Fault::Copies || self.copies == 2));
        let units = self.fault_units();
        let count = if units >= 3 && rng.one_in(6) { 3 } else { 2 };
        let first_units = if rng.one_in(4) { 1 + rng.index(units + 1 - count) } else { units / count };
        let preferred = (self.mdms > 1 && rng.one_in(3)).then(|| rng.index(count));
        self.rooms = Some(Rooms { count, first_units, are_named_late: rng.one_in(4), preferred });
        // A room is then given up within the time of a fault.
        if rng.one_in(3) {
            self.rebuild_grace_ms = 500;
        }
        for fault in [Fault::LoseRoom, Fault::CutRoom, Fault::SplitData, Fault::MaintainRoom] {
            let weight = rng.below(3) as usize * (1 + self.faults.len() / 12);
            self.faults.extend(std::iter::repeat_n(fault, weight));
        }
        self
    }

    /// `None` for the third place, for people, and without rooms.
    pub(crate) fn room_of(&self, node: NodeId) -> Option<usize> {
        let Rooms { count, first_units, .. } = self.rooms?;
        let Some(place) = node.checked_sub(self.mdms) else {
            return (count > 2 || self.mdms == 1 || node + 1 < self.mdms).then_some(node % count);
        };
        let place = match place.checked_sub(self.sds) {
            Some(client) if client >= self.sdcs => return None,
            // Without a server on its host, each client is in another room.
            Some(client) if !self.local_reads => return Some(client % count),
            Some(client) => client,
            None => place,
        };
        let unit = if self.has_fault_sets { place / 2 } else { place };
        let rest = self.fault_units() - first_units;
        Some(unit.checked_sub(first_units).map_or(0, |unit| 1 + unit * (count - 1) / rest))
    }

    pub(crate) fn nodes_in(&self, room: usize) -> Vec<NodeId> {
        (0..self.nodes()).filter(|node| self.room_of(*node) == Some(room)).collect()
    }
}

impl World {
    /// Gives each room its zone, as people do.
    pub(crate) fn name_rooms(&mut self) -> Result<(), String> {
        let plan = self.core.plan.clone();
        let Some(rooms) = plan.rooms else { return Ok(()) };
        let name = |node: NodeId| match node.checked_sub(plan.mdms) {
            None => format!("mdm{node}"),
            Some(place) if place < plan.sds => format!("sds{place}"),
            Some(place) => format!("sdc{}", place - plan.sds),
        };
        for room in 0..rooms.count {
            let hosts = plan.nodes_in(room).into_iter().map(|node| ObjectRef(name(node))).collect();
            command(self, AdminCommand::Zone(ZoneCommand::Set { zone: room_name(room), hosts }))?;
        }
        let Some(room) = rooms.preferred else { return Ok(()) };
        command(self, AdminCommand::Zone(ZoneCommand::Prefer { zone: Some(ObjectRef(room_name(room))) })).map(drop)
    }

    /// How many in-sync copies the groups have in each room, and how many groups have that.
    pub(crate) fn spreads(&self) -> BTreeMap<Vec<usize>, usize> {
        let mut spreads = BTreeMap::new();
        for record in self.state().into_iter().flat_map(|state| state.pgs().values()) {
            let mut copies = vec![0; self.core.plan.rooms.map_or(0, |rooms| rooms.count)];
            let nodes = record.config.isr.iter().filter_map(|device| self.core.directory.devices.get(device));
            nodes.filter_map(|(node, _)| self.core.plan.room_of(*node)).for_each(|room| copies[room] += 1);
            *spreads.entry(copies).or_insert(0) += 1;
        }
        spreads
    }

    /// I68: without faults, no room keeps more copies of a group than it must, and the moves come to an end.
    pub(crate) fn await_spread(&mut self) -> Result<(), String> {
        if self.core.plan.rooms.is_none() {
            return Ok(());
        }
        let is_spread = |world: &Self| world.state().is_some_and(|state| world.is_spread(state));
        if !self.watch_until(SPREAD_WITHIN, is_spread)? {
            return Err(self.wrong(&format!("I68: the groups stay spread like this: {:?}", self.spreads())));
        }
        self.core.marks.hit("I68");
        Ok(())
    }

    fn is_spread(&self, state: &State) -> bool {
        let room_of = |device| self.core.plan.room_of(self.core.directory.devices.get(&device)?.0);
        state.storage_pools().values().all(|pool| {
            let mut units: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
            for device in state.devices().values().filter(|own| own.pool == pool.id && own.state == DeviceState::Normal)
            {
                units.entry(room_of(device.id)).or_default().insert(state.fault_unit(device.id));
            }
            let copies = usize::from(pool.copies);
            let has_places = |most: &usize| units.values().map(|own| own.len().min(*most)).sum::<usize>() >= copies;
            let most = (1..copies).find(has_places).unwrap_or(copies);
            state.pgs_of(pool.id).all(|record| {
                let isr = &record.config.isr;
                let beside = |device| isr.iter().filter(|other| room_of(**other) == room_of(device)).count();
                record.config.learners.is_empty() && isr.len() <= copies && isr.iter().all(|own| beside(*own) <= most)
            })
        })
    }
}
