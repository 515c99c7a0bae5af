//! Commands of stories about erasure coding.
//!
//! ```text
//! coding 2+1 [after 60]      the pool's scheme, or `off`; data is cold after a second, or so many
//! volume-coding v0 off       or `on`: whether that volume may be coded
//! stripes                    waits until their number stands still, and counts them by scheme
//! encodings                  how many layers the running servers have encoded; `first-encoding` waits for one
//! shards                     waits until every shard has a name, and says whether any is left
//! takes 1.55                 whether all devices together take at most so many times the data that was written
//! scatter 500                so many writes of two blocks at random places, one every 20 ms
//! erase sds0                 it loses its power, and its disk is wiped
//! rebuild-sends 3.1          whether at most so many bytes were sent for each byte of a rebuilt shard
//! shard-reads 3000           whether at most so many pages of shards were read since the servers started
//! rot-shard sds0             the first page of its first shard layer goes bad
//! falsify-shard sds0         a stopped server without copies gets a wrong page with a right checksum
//! overwrite 64               so many blocks at the start of each chunk
//! fullest 20                 how full any device gets in so many seconds
//! rows                       who holds which shards
//! ```

use std::collections::BTreeMap;

use mdm_api::coding::{CodingChoice, Position};
use sds_api::block::AU_BYTES;

use super::{BOUND, CHUNK, Story};
use crate::check::copies::Copy;
use crate::clock::{MS, SECOND};
use crate::faults::coding::{coding_command, exclusion_command};
use crate::history::BLOCK;
use crate::host::Host;
use crate::workload::write;
use crate::world::World;

pub(super) fn parsed<T: std::str::FromStr>(word: &str) -> Result<T, String> {
    word.parse().map_err(|_| format!("{word} does not fit here"))
}

fn at_most(found: f64, most: f64) -> Vec<String> {
    vec![if found <= most { "at most".to_owned() } else { format!("{found:.2}") }]
}

fn count_stripes(world: &World) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    world.named_stripes().iter().for_each(|(_, stripe)| *counts.entry(stripe.scheme().to_string()).or_default() += 1);
    counts
}

fn encodings(world: &World) -> u64 {
    world.data_nodes().flat_map(|server| server.stripes()).map(|(_, stripes)| stripes.counters().encoded_layers).sum()
}

impl Story {
    pub(super) fn coding_command(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        match words {
            ["coding", choice] => self.coding_command(&["coding", choice, "after", "1"]),
            ["coding", choice, "after", seconds] => {
                Ok(self.operate(coding_command("pool", parsed::<CodingChoice>(choice)?, parsed(seconds)?)))
            }
            ["volume-coding", volume, word @ ("off" | "on")] => {
                Ok(self.operate(exclusion_command(volume, *word == "off")))
            }
            ["encodings"] => Ok(vec![encodings(&self.world).to_string()]),
            ["first-encoding"] => {
                self.world.run_until(BOUND, |world| encodings(world) > 0);
                self.coding_command(&["encodings"])
            }
            ["stripes"] => Ok(self.stripes()),
            ["shards"] => {
                self.world.watch_until(BOUND, |world| world.unnamed_shards().is_none())?;
                let is_empty = self.world.held_shards().values().all(BTreeMap::is_empty);
                Ok(vec![
                    self.world
                        .unnamed_shards()
                        .unwrap_or_else(|| if is_empty { "none" } else { "all have names" }.to_owned()),
                ])
            }
            ["takes", most] => {
                let (plan, stores) =
                    (&self.world.core.plan, self.world.data_nodes().flat_map(|server| server.open_stores()));
                let units: u64 = stores
                    .map(|(_, store)| store.space())
                    .map(|space| space.aus_total - space.aus_unused() - space.aus_quarantined)
                    .sum();
                Ok(at_most((units * AU_BYTES as u64) as f64 / (plan.chunks * CHUNK) as f64, parsed(most)?))
            }
            ["scatter", count] => self.scatter(parsed(count)?),
            ["erase", host] => {
                let node = self.node(host)?;
                self.world.crash(node, true);
                self.world.note_damage(node, 0);
                self.world.change_disk(node, 0, |slot| {
                    slot.disk.wipe();
                    slot.is_lost = true;
                });
                Ok(Vec::new())
            }
            ["rebuild-sends", most] => {
                let counters =
                    self.world.data_nodes().flat_map(|server| server.stripes()).map(|(_, stripes)| stripes.counters());
                let (read, rebuilt) =
                    counters.fold((0, 0), |(read, rebuilt), own| (read + own.read_pages, rebuilt + own.rebuilt_pages));
                Ok(at_most((read + rebuilt) as f64 / rebuilt as f64, parsed(most)?))
            }
            ["shard-reads", most] => {
                let stripes = self.world.data_nodes().flat_map(|server| server.stripes());
                Ok(at_most(stripes.map(|(_, stripes)| stripes.counters().read_pages as f64).sum(), parsed(most)?))
            }
            ["rot-shard", host] => self.rot_shard(host),
            ["falsify-shard", host] => {
                let node = self.node(host)?;
                self.world.note_damage(node, 0);
                let Host::Sds(host) = &mut self.world.hosts[node] else { return Err("no data server".to_owned()) };
                Copy::open(&mut host.slots[0].disk)?.falsify().map(|_| Vec::new())
            }
            ["overwrite", count] => {
                for chunk in 0..self.world.core.plan.chunks {
                    let drawn = write(&mut self.world.core.history, 0, chunk * CHUNK, parsed::<usize>(count)? * BLOCK);
                    self.ask(0, drawn, "write".to_owned(), &[])?;
                    self.world.run_for(200 * MS);
                }
                Ok(Vec::new())
            }
            ["fullest", seconds] => {
                let mut most = 0;
                for _ in 0..10 * parsed::<u64>(seconds)? {
                    self.world.run_for(100 * MS);
                    most = self.world.fullest_percent().max(most);
                }
                Ok(vec![format!("{} % at most", most.next_multiple_of(5))])
            }
            ["rows"] => Ok(self.rows()),
            _ => self.estimate_command(words),
        }
    }

    fn stripes(&mut self) -> Vec<String> {
        let mut before = None;
        while before.replace(count_stripes(&self.world)) != Some(count_stripes(&self.world)) {
            self.world.run_for(5 * SECOND);
        }
        let counts =
            Vec::from_iter(before.into_iter().flatten().map(|(scheme, count)| format!("{count} with {scheme}")));
        if counts.is_empty() { vec!["none".to_owned()] } else { counts }
    }

    fn scatter(&mut self, count: u64) -> Result<Vec<String>, String> {
        let length = 2 * BLOCK as u64;
        for _ in 0..count {
            let offset = self.world.core.rng.below(self.world.core.plan.chunks * CHUNK / length) * length;
            let drawn = write(&mut self.world.core.history, 0, offset, length as usize);
            if self.ask(0, drawn, "write".to_owned(), &[])? != ["done"] {
                return Ok(vec!["a write waits".to_owned()]);
            }
            self.world.run_for(20 * MS);
        }
        Ok(Vec::new())
    }

    fn rot_shard(&mut self, host: &str) -> Result<Vec<String>, String> {
        let (node, device) = (self.node(host)?, self.first_device(host)?);
        let layer = self
            .world
            .held_shards()
            .get(&device)
            .and_then(|layers| layers.keys().next().copied())
            .ok_or("it has no shards")?;
        let mut disk = self.world.slot_of(device).ok_or("it has no disk")?.disk.duplicate();
        let (_, content) = Copy::open(&mut disk)?.shard_pages(layer).pop_first().ok_or("its shard has no pages")?;
        self.world.core.watch.may_lose_blocks = true;
        self.world.note_damage(node, 0);
        self.world.change_disk(node, 0, |slot| _ = slot.disk.rot_last_copy(&content));
        Ok(Vec::new())
    }

    fn rows(&self) -> Vec<String> {
        let position = |at: &Position| {
            let holder = at.holder.map_or("nobody".to_owned(), |holder| self.device_name(holder));
            let notes = (at.is_incomplete.then(|| " (incomplete)".to_owned()).into_iter())
                .chain(at.incoming.map(|device| format!(" (moves to {})", self.device_name(device))))
                .chain(at.kept.iter().map(|device| format!(" (kept on {})", self.device_name(*device))));
            holder + &String::from_iter(notes)
        };
        let configs =
            self.world.state().into_iter().flat_map(|state| state.pgs().values()).map(|record| &record.config);
        let rows = configs.flat_map(|config| config.extra.rows.iter().map(|row| (config.pg.index, row)));
        rows.map(|(index, row)| {
            format!(
                "group {index}: {} on {}",
                row.scheme,
                Vec::from_iter(row.positions.iter().map(position)).join(", ")
            )
        })
        .collect()
    }
}
