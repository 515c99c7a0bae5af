//! Commands of stories about what the removal of snapshots frees.
//!
//! ```text
//! scatter 3 5 in 0 8         five blocks from block 3 on are written in eight chunks from chunk 0 on; `trim` discards them instead
//! clone v0-1                 a clone of a snapshot
//! frees                      the column of `scli snapshot list`
//! remove-as-forecast v0-1    snapshots are removed; the freed space and records must be within 10 % of what `can remove` has said
//! visits 70 s                how many layers all servers visit in this time
//! ```

use std::collections::BTreeMap;

use mdm_api::advice::Plan;
use mdm_api::command::{AdminCommand, NewSnapshot};
use mdm_api::text::size;
use sdc_client::io::IoRequest;

use super::{CHUNK, Story};
use crate::clock::{SECOND, Time};
use crate::cluster::command;
use crate::history::{BLOCK, written};
use crate::workload::{Drawn, write};

/// Within this time, entries are applied, layers are merged and measured, and freed units are usable.
const SETTLED: Time = 45 * SECOND;

fn number(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| format!("{word} is no number"))
}

/// The bytes and records in the answer of `can remove`.
fn figures(text: &str) -> Option<[f64; 2]> {
    let words: Vec<&str> = text.split(' ').collect();
    let ["About", amount, unit, "of", "space,", "and", records, ..] = words[..] else { return None };
    let power = ["B", "KiB", "MiB"].iter().position(|known| *known == unit)?;
    Some([amount.parse::<f64>().ok()? * f64::from(1 << (10 * power)), records.parse().ok()?])
}

impl Story {
    pub(super) fn gain_command(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        match *words {
            [verb @ ("scatter" | "trim"), block, blocks, "in", first, chunks] => {
                let (start, length) = (number(block)? * BLOCK as u64, number(blocks)? * BLOCK as u64);
                for offset in (number(first)?..number(first)? + number(chunks)?).map(|chunk| chunk * CHUNK + start) {
                    let drawn = if verb == "trim" {
                        let writes = written(0, offset, length as usize, 0);
                        Drawn { request: IoRequest::Zero { offset, length }, writes, reads: 0, offset }
                    } else {
                        write(&mut self.world.core.history, 0, offset, length as usize)
                    };
                    if self.ask(0, drawn, verb.to_owned(), &[])? != ["done"] {
                        return Ok(vec!["a request waits".to_owned()]);
                    }
                }
                Ok(Vec::new())
            }
            ["clone", snapshot] => {
                let clone = NewSnapshot { volume: snapshot.into(), name: "clone".to_owned(), labels: BTreeMap::new() };
                let snapshots = vec![clone];
                Ok(self.operate(AdminCommand::AddSnapshots { snapshots, is_clone: true, is_read_only: false }))
            }
            ["frees"] => {
                let view = self.world.view().ok_or("nobody leads")?;
                let snapshots = view.volumes.iter().filter(|volume| volume.snapshot_origin().is_some());
                let gain = |id| view.extra.snapshot_gains.get(id).map(|gain| size(gain.freed_bytes()));
                Ok(snapshots.map(|one| format!("{} {}", one.name, gain(&one.id).as_deref().unwrap_or("-"))).collect())
            }
            ["remove-as-forecast", ref snapshots @ ..] => self.remove_as_forecast(snapshots),
            ["visits", seconds, "s"] => {
                let before = self.layers_visited();
                self.world.run_for(number(seconds)? * SECOND);
                Ok(vec![(self.layers_visited() - before).to_string()])
            }
            _ => self.space_command(words),
        }
    }

    fn layers_visited(&self) -> u64 {
        self.world.data_nodes().map(|node| node.layers_visited()).sum()
    }

    /// The bytes and records that one copy of all data takes or reserves, as the stores count them.
    fn taken_when_settled(&mut self) -> [f64; 2] {
        self.world.run_for(SETTLED);
        let sum = |figure: fn(&sds_store::counters::Space) -> u64| {
            self.sum(|stats| stats.devices.iter().filter_map(|one| one.store).map(|(space, _)| figure(&space)).sum())
        };
        let units = sum(|space| space.aus_total + space.aus_owed - space.aus_unused() - space.aus_quarantined);
        let records = sum(|space| space.records_total - space.records_free);
        [units * mdm_api::space::UNIT_BYTES, records].map(|all| all as f64 / f64::from(self.world.core.plan.copies))
    }

    fn remove_as_forecast(&mut self, snapshots: &[&str]) -> Result<Vec<String>, String> {
        let before = self.taken_when_settled();
        let (mut said, mut forecast) = (Vec::new(), [0.0; 2]);
        for finding in self.world.can(Plan::Remove, snapshots)?.findings {
            let [bytes, records] = figures(&finding.text).ok_or_else(|| finding.text.clone())?;
            forecast = [forecast[0] + bytes, forecast[1] + records];
            said.push(format!("{}: {}", finding.title, finding.text));
        }
        for snapshot in snapshots {
            command(&mut self.world, AdminCommand::RemoveVolume { volume: (*snapshot).into(), only_snapshot: true })?;
        }
        let after = self.taken_when_settled();
        let freed = [before[0] - after[0], before[1] - after[1]];
        let is_near = forecast.iter().zip(freed).all(|(said, real)| (said - real).abs() <= real / 10.0);
        said.push(format!("{} and {} records came free", size(freed[0] as u64), freed[1]));
        if is_near { Ok(said) } else { Err(format!("the forecast was wrong: {said:?}")) }
    }
}
