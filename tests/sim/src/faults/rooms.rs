//! Faults of whole rooms.

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::zone::ZoneCommand;

use super::Undo;
use crate::clock::{MS, SECOND, Time};
use crate::net::NodeId;
use crate::plan::{Fault, Plan};
use crate::rooms::room_name;
use crate::world::World;

/// What separates a room from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Split {
    /// It reaches no other place.
    Alone,
    /// It still reaches the third place.
    FromRooms,
    /// Only its data servers and clients lose those of the other rooms.
    Data,
}

impl Plan {
    /// The links that are cut then, in both directions. People reach all places.
    pub(crate) fn links_of(&self, room: usize, split: Split) -> Vec<(NodeId, NodeId)> {
        let is_affected = |node: &NodeId| match split {
            Split::Alone => *node < self.mdms + self.sds + self.sdcs,
            Split::FromRooms => self.room_of(*node).is_some(),
            Split::Data => self.room_of(*node).is_some() && *node >= self.mdms,
        };
        let (inside, outside): (Vec<_>, Vec<_>) =
            (0..self.nodes()).filter(is_affected).partition(|node| self.room_of(*node) == Some(room));
        inside.iter().flat_map(|one| outside.iter().flat_map(|other| [(*one, *other), (*other, *one)])).collect()
    }
}

impl World {
    /// False in a system without rooms.
    pub(super) fn strike_room(&mut self, fault: Fault) -> bool {
        let plan = self.core.plan.clone();
        let Some(rooms) = plan.rooms else { return false };
        let room = self.faults.rng.index(rooms.count);
        // Some last until the room is given up.
        let duration = if self.faults.rng.one_in(3) { 25 * SECOND } else { self.duration() };
        match fault {
            Fault::LoseRoom => self.switch_room_off(&plan, room, duration),
            Fault::MaintainRoom => {
                let (zone, for_s) = (ObjectRef(room_name(room)), self.faults.rng.between(1, 20));
                self.operator().command(AdminCommand::Zone(ZoneCommand::Maintain { zone, for_s }));
                let pause = *self.faults.rng.pick(&[10 * MS, 500 * MS, 3 * SECOND]);
                let servers =
                    plan.nodes_in(room).into_iter().filter(|node| (plan.mdms..plan.mdms + plan.sds).contains(node));
                servers.for_each(|node| self.undo_after(pause, Undo::Crash(node)));
            }
            Fault::SplitData => drop(self.cut_for(plan.links_of(room, Split::Data), duration)),
            _ => {
                let split = *self.faults.rng.pick(&[Split::Alone, Split::FromRooms]);
                self.cut_for(plan.links_of(room, split), duration);
            }
        }
        self.core.marks.hit("F40");
        true
    }

    /// It lasts for hours if it began while the managers' clocks were wrong.
    pub(crate) fn end_room_maintenance(&mut self) -> Result<(), String> {
        let servers = self.state().into_iter().flat_map(|state| state.sds().values());
        let zones = servers.filter(|sds| sds.maintenance.is_some()).filter_map(|sds| sds.zone);
        for zone in std::collections::BTreeSet::from_iter(zones) {
            let zone = ObjectRef(zone.to_string());
            crate::cluster::command(self, AdminCommand::Zone(ZoneCommand::EndMaintenance { zone }))?;
        }
        Ok(())
    }

    /// Its hosts return one after the other.
    fn switch_room_off(&mut self, plan: &Plan, room: usize, duration: Time) {
        for node in plan.nodes_in(room) {
            if self.core.reach[node].powered {
                self.crash(node, true);
                let start = duration + self.faults.rng.below(2 * SECOND);
                self.undo_after(start, Undo::Power(node));
            }
        }
    }
}
