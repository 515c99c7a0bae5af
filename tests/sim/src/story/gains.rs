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

use mdm_api::command::{AdminCommand, NewSnapshot};
use mdm_api::text::size;
use sdc_client::io::IoRequest;

use super::{CHUNK, Story};
use crate::clock::SECOND;
use crate::history::{BLOCK, written};
use crate::workload::{Drawn, write};

fn number(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| format!("{word} is no number"))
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
            ["remove-as-forecast", ref snapshots @ ..] => self.world.remove_as_forecast(snapshots),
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
}
