//! Commands of stories about the estimate of erasure coding.
//!
//! ```text
//! estimate 4+1               or `auto`: the verdict, and the servers that took no part
//! encode-as-estimated 4+1    estimates, lets all data grow cold and be encoded, and compares. It prints the errors
//! estimated-space            whether the estimate of the mirrored space is right, and from how many of the layers
//! compress-later             the pool compresses, but not before `encode-as-estimated` has made its estimate
//! sprinkle 40                each chunk gets some writes of at most so many blocks, at random places
//! ```

use mdm_api::capacity::{Compress, PACK_AFTER_S};
use mdm_api::coding::{CodingChoice, Scheme};
use mdm_api::coding_estimate::{PoolEstimate, Usage};
use mdm_api::command::AdminCommand;
use mdm_view::coding_estimate::Forecast;
use sds_api::block::{AU_BYTES, BLOCK_BYTES, CHUNK_BLOCKS};

use super::coding::parsed;
use super::{CHUNK, Story};
use crate::clock::SECOND;
use crate::cluster::command;
use crate::faults::capacity::compress_command;
use crate::faults::coding::coding_command;
use crate::history::BLOCK;
use crate::workload::write;

/// What the product promises of an estimate.
const ERROR_PERCENT_MAX: f64 = 10.0;
/// Journals are applied and freed space is counted as free within this time.
const SETTLE_S: u64 = 35;

impl Story {
    pub(super) fn estimate_command(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        match words {
            ["estimate", scheme] => {
                let scheme = (*scheme != "auto").then(|| parsed(scheme)).transpose()?;
                let estimate = self.world.coding_estimate(scheme)?;
                let (verdict, _) = Forecast::of(&estimate, scheme).ok_or("it lacks the scheme")?.text();
                let absent = estimate.absent_servers.iter().map(|name| format!("without {name}"));
                Ok(std::iter::once(verdict).chain(absent).collect())
            }
            ["encode-as-estimated", scheme] => self.encode_as_estimated(parsed(scheme)?),
            ["estimated-space"] => {
                let (found, estimate) = (self.settled_usage(), self.world.coding_estimate(None)?);
                let error = 100.0 * estimate.figures.mirrored.bytes.abs_diff(found.bytes) as f64 / found.bytes as f64;
                let word = if error <= ERROR_PERCENT_MAX { "right" } else { "wrong" };
                let part = if 2 * estimate.sampled_layers <= found.records { "at most half" } else { "most" };
                Ok(vec![format!("{word}, from {part} of the layers")])
            }
            ["compress-later"] => {
                let mut set = compress_command(Compress::Cold);
                if let AdminCommand::ConfigureStoragePool { pack_after_s, .. } = &mut set {
                    *pack_after_s = Some(PACK_AFTER_S);
                }
                Ok(self.operate(set))
            }
            ["sprinkle", most] => self.sprinkle(parsed(most)?),
            _ => self.local_command(words),
        }
    }

    /// What all devices take, once that stands still.
    fn settled_usage(&mut self) -> Usage {
        let mut before = None;
        loop {
            self.world.run_for(SETTLE_S * SECOND);
            let mut sum = Usage::default();
            for (_, store) in self.world.data_nodes().flat_map(|server| server.open_stores()) {
                let space = store.space();
                let units = space.aus_total - space.aus_unused() - space.aus_quarantined;
                // Each device has a shared unit that is not full yet. That is much only beside the little data of a story.
                let bytes = (units - space.aus_shared) * AU_BYTES as u64 + space.loose_blocks * BLOCK_BYTES as u64;
                sum.add(Usage::new(bytes, space.records_total - space.records_free, store.index_bytes()), 1);
            }
            if before.replace(sum) == Some(sum) {
                return sum;
            }
        }
    }

    fn encode_as_estimated(&mut self, scheme: Scheme) -> Result<Vec<String>, String> {
        let unchanged = self.settled_usage();
        let mut estimates = vec![("before", self.world.coding_estimate(Some(scheme))?)];
        let after_estimate = self.settled_usage();
        if (after_estimate.bytes, after_estimate.records) != (unchanged.bytes, unchanged.records) {
            return Ok(vec!["the estimate has changed the data".to_owned()]);
        }
        let pool = self.world.view().ok_or("nobody leads")?.storage_pools.swap_remove(0).pool;
        if pool.compression.compress == Compress::Cold {
            command(&mut self.world, compress_command(Compress::Cold))?;
        }
        let mirrored = self.settled_usage();
        command(&mut self.world, coding_command("pool", CodingChoice::Scheme(scheme), 1))?;
        let coded = self.settled_usage();
        estimates.push(("after", self.world.coding_estimate(Some(scheme))?));
        let mut wrong = Vec::new();
        for (time, PoolEstimate { figures, .. }) in estimates {
            let with = figures.schemes.iter().find(|with| with.scheme == scheme).ok_or("it lacks the scheme")?.usage;
            let more = |from: u64, to: u64| to as f64 - from as f64;
            for (name, said, found) in [
                ("saving", more(with.bytes, figures.mirrored.bytes), more(coded.bytes, mirrored.bytes)),
                ("records", with.records as f64, coded.records as f64),
                (
                    "memory",
                    more(figures.mirrored.memory_bytes, with.memory_bytes),
                    more(mirrored.memory_bytes, coded.memory_bytes),
                ),
            ] {
                let percent = 100.0 * (said - found) / found.abs().max(1.0);
                let line = format!("{name}, estimated {time} encoding: {said} for {found} ({percent:+.1} %)");
                println!("{line}");
                wrong.extend((percent.abs() > ERROR_PERCENT_MAX).then_some(line));
            }
        }
        let fine =
            if coded.bytes < mirrored.bytes { "it saves what was estimated" } else { "it saves nothing, as estimated" };
        Ok(if wrong.is_empty() { vec![fine.to_owned()] } else { wrong })
    }

    fn sprinkle(&mut self, most: u64) -> Result<Vec<String>, String> {
        for chunk in 0..self.world.core.plan.chunks {
            for _ in 0..=self.world.core.rng.below(3) {
                let blocks = 1 + self.world.core.rng.below(most);
                let first = self.world.core.rng.below(u64::from(CHUNK_BLOCKS) - blocks + 1);
                let offset = chunk * CHUNK + first * BLOCK as u64;
                let drawn = write(&mut self.world.core.history, 0, offset, blocks as usize * BLOCK);
                if self.ask(0, drawn, "write".to_owned(), &[])? != ["done"] {
                    return Ok(vec!["a write waits".to_owned()]);
                }
            }
        }
        Ok(Vec::new())
    }
}
