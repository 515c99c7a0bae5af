//! Commands of stories about rooms. `cluster rooms 2` divides a system as [`crate::rooms`] says; `first-room 1` gives the first room so
//! many fault units, `zones 0` leaves the rooms without names, and `grace-ms` shortens the waits before rebuilds.
//!
//! ```text
//! name-rooms                 each room becomes a zone
//! room a power-off           also power-on; prefer; maintenance and end-maintenance
//! room a alone               it is cut off from all; also: from-rooms (it keeps the third place), from-data (only the data network)
//! room a delay 2 ms          the round trip between it and the other rooms
//! spread                     how many groups have how many in-sync copies in each room
//! await-spread               until no room has too many copies, and nothing moves
//! leading-room               where the leading manager is
//! writes by sdc0             one write to each chunk, all at once; the answer comes within 20 s
//! reads by sdc0              one read of each chunk, and the rooms whose servers have served them
//! copies 4                   the pool gets so many
//! ```

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::zone::ZoneCommand;

use super::{CHUNK, Story};
use crate::clock::SECOND;
use crate::faults::coding::copies_command;
use crate::faults::rooms::Split;
use crate::history::{BLOCK, Outcome};
use crate::host::Host;
use crate::rooms::room_name;
use crate::workload::{read, write};
use crate::world::World;

/// A round trip of the simulated network takes about a tenth of a millisecond.
const SLOWNESS_PER_MS: u64 = 12;

impl Story {
    pub(super) fn room_command(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        match *words {
            ["name-rooms"] => self.world.name_rooms().map(|()| Vec::new()),
            ["room", letter @ ("a" | "b" | "c"), ref what @ ..] => {
                self.in_room(usize::from(letter.as_bytes()[0] - b'a'), what)
            }
            ["spread"] => {
                let line = |(copies, groups): (Vec<usize>, usize)| {
                    format!("{}: {groups} groups", Vec::from_iter(copies.iter().map(usize::to_string)).join("+"))
                };
                Ok(self.world.spreads().into_iter().map(line).collect())
            }
            ["await-spread"] => self.world.await_spread().map(|()| Vec::new()),
            ["leading-room"] => {
                let room = self.world.core.plan.room_of(self.world.leader().ok_or("nobody leads")?.0);
                Ok(vec![room.map_or_else(|| "the third place".to_owned(), room_name)])
            }
            ["writes", "by", client] => self.write_each_chunk(client),
            ["reads", "by", client] => self.read_each_chunk(client),
            ["copies", copies] => Ok(self.operate(copies_command(copies.parse().map_err(|_| "how many?")?, 0))),
            _ => Err("no such command".to_owned()),
        }
    }

    fn in_room(&mut self, room: usize, what: &[&str]) -> Result<Vec<String>, String> {
        let (plan, zone) = (self.world.core.plan.clone(), ObjectRef(room_name(room)));
        let mut order = |command| Ok(self.operate(AdminCommand::Zone(command)));
        match *what {
            ["prefer"] => return order(ZoneCommand::Prefer { zone: Some(zone) }),
            ["maintenance"] => return order(ZoneCommand::Maintain { zone, for_s: 7200 }),
            ["end-maintenance"] => return order(ZoneCommand::EndMaintenance { zone }),
            ["power-off"] => plan.nodes_in(room).into_iter().for_each(|node| self.world.crash(node, true)),
            ["power-on"] => plan.nodes_in(room).into_iter().for_each(|node| self.world.power_on(node)),
            ["alone"] => self.cut(&plan.links_of(room, Split::Alone)),
            ["from-rooms"] => self.cut(&plan.links_of(room, Split::FromRooms)),
            ["from-data"] => self.cut(&plan.links_of(room, Split::Data)),
            ["delay", ms, "ms"] => {
                let slowness = ms.parse::<u64>().map_err(|_| "how long?")? * SLOWNESS_PER_MS;
                for (from, to) in plan.links_of(room, Split::FromRooms) {
                    self.world.core.net.link(from, to).slowness = slowness;
                }
            }
            _ => return Err("what happens to the room?".to_owned()),
        }
        Ok(Vec::new())
    }

    fn write_each_chunk(&mut self, client: &str) -> Result<Vec<String>, String> {
        let (node, first) = (self.node(client)?, self.world.core.history.ops.len());
        let chunks = self.world.core.plan.chunks;
        for chunk in 0..chunks {
            let drawn = write(&mut self.world.core.history, 0, chunk * CHUNK + BLOCK as u64, BLOCK);
            let Host::Sdc(host) = &mut self.world.hosts[node] else { return Err("it is no client".to_owned()) };
            host.volumes[0].ask(drawn);
        }
        self.world.wake_clients();
        let are_done = |world: &World| {
            world.core.history.ops[first..].iter().filter(|op| op.outcome == Outcome::Done).count() as u64 >= chunks
        };
        Ok(vec![if self.world.run_until(20 * SECOND, are_done) { "all are done" } else { "some hang" }.to_owned()])
    }

    fn read_each_chunk(&mut self, client: &str) -> Result<Vec<String>, String> {
        let before = self.reads_by_room();
        for chunk in 0..self.world.core.plan.chunks {
            if self.ask(0, read(chunk * CHUNK, BLOCK), format!("read of chunk {chunk}"), &["by", client])?
                == ["no answer"]
            {
                return Ok(vec!["some hang".to_owned()]);
            }
        }
        let counts = self.reads_by_room().into_iter().zip(before).map(|(after, before)| after - before).enumerate();
        Ok(counts
            .filter(|(_, count)| *count > 0)
            .map(|(room, count)| format!("{count} from {}", room_name(room)))
            .collect())
    }

    fn reads_by_room(&self) -> Vec<u64> {
        let plan = &self.world.core.plan;
        let served = |node: usize| match &self.world.hosts[node] {
            Host::Sds(host) => host.data_node().map_or(0, |server| server.stats().operations[0].count),
            _ => 0,
        };
        (0..plan.rooms.map_or(0, |rooms| rooms.count))
            .map(|room| plan.nodes_in(room).into_iter().map(served).sum())
            .collect()
    }
}
