//! S8: what a removal of snapshots or a scheme of erasure coding is said to free.

use mdm_api::advice::Plan;
use mdm_api::coding::{CodingCommand, Scheme};
use mdm_api::coding_estimate::PoolEstimate;
use mdm_api::command::AdminCommand;
use mdm_api::space::UNIT_BYTES;
use mdm_api::text::size;
use sds_store::counters::Space;

use super::LAG;
use crate::clock::{MS, SECOND, Time};
use crate::cluster::command;
use crate::world::World;

/// Within this time, entries are applied, layers are merged and measured, and freed units are usable.
const SETTLED: Time = 45 * SECOND;

/// The bytes and records in the answer of `can remove`.
fn figures(text: &str) -> Option<[f64; 2]> {
    let words: Vec<&str> = text.split(' ').collect();
    let ["About", amount, unit, "of", "space,", "and", records, ..] = words[..] else { return None };
    let power = ["B", "KiB", "MiB"].iter().position(|known| *known == unit)?;
    Some([amount.parse::<f64>().ok()? * f64::from(1 << (10 * power)), records.parse().ok()?])
}

impl World {
    /// The bytes and records that one copy of all data takes or reserves, as the stores count them.
    fn taken_when_settled(&mut self) -> [f64; 2] {
        self.run_for(SETTLED);
        let sum = |figure: fn(&Space) -> u64| -> u64 {
            self.data_nodes().flat_map(|server| server.open_stores()).map(|(_, store)| figure(&store.space())).sum()
        };
        let units = sum(|space| space.aus_total + space.aus_owed - space.aus_unused() - space.aus_quarantined);
        let records = sum(|space| space.records_total - space.records_free);
        [units * UNIT_BYTES, records].map(|all| all as f64 / f64::from(self.core.plan.copies))
    }

    /// Removes snapshots, and says what was forecast and what came free. Fails unless they agree within 10 %.
    pub(crate) fn remove_as_forecast(&mut self, snapshots: &[&str]) -> Result<Vec<String>, String> {
        let before = self.taken_when_settled();
        let (mut said, mut forecast) = (Vec::new(), [0.0; 2]);
        for finding in self.can(Plan::Remove, snapshots)?.findings {
            let [bytes, records] = figures(&finding.text).ok_or_else(|| finding.text.clone())?;
            forecast = [forecast[0] + bytes, forecast[1] + records];
            said.push(format!("{}: {}", finding.title, finding.text));
        }
        // The forecast leaves out the records of shards, which several layers share (docs/reference/pools.md).
        let compared = if self.named_stripes().is_empty() { 2 } else { 1 };
        for snapshot in snapshots {
            command(self, AdminCommand::RemoveVolume { volume: (*snapshot).into(), only_snapshot: true })?;
        }
        let after = self.taken_when_settled();
        let freed = [before[0] - after[0], before[1] - after[1]];
        let is_near = forecast.iter().zip(freed).take(compared).all(|(said, real)| (said - real).abs() <= real / 10.0);
        said.push(format!("{} and {} records came free", size(freed[0] as u64), freed[1]));
        if is_near { Ok(said) } else { Err(format!("S8: the forecast was wrong: {said:?}")) }
    }

    /// What `scli storage-pool estimate` gets.
    pub(crate) fn coding_estimate(&mut self, scheme: Option<Scheme>) -> Result<PoolEstimate, String> {
        command(self, AdminCommand::Coding(CodingCommand::Estimate { storage_pool: "pool".into(), scheme }))?;
        for _ in 0..3 * LAG / (200 * MS) {
            if let Some((_, estimate)) = self.view().and_then(|mut view| view.extra.coding_estimates.pop_first()) {
                return Ok(estimate);
            }
            self.run_for(200 * MS);
        }
        Err("the estimate is not complete".to_owned())
    }
}
