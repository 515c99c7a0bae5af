//! The parts of a volume's latency as rows.

use mdm_api::latency::{Breakdown, Explanation};
use serde_json::json;

use crate::rows::Row;

/// One for reads and one for writes, where there were some.
pub fn rows(found: &Explanation) -> Vec<Row> {
    let row = |(operation, split): (&str, Option<Breakdown>)| {
        let Breakdown { requests, mean_us } = split?;
        let [client_queue, network, copies, disk] = mean_us;
        Some(Row(vec![
            ("operation", json!(operation)),
            ("requests", json!(requests)),
            ("latency_us", json!(mean_us.into_iter().fold(0, u64::saturating_add))),
            ("client_queue_us", json!(client_queue)),
            ("network_us", json!(network)),
            ("copies_us", json!(copies)),
            ("disk_us", json!(disk)),
        ]))
    };
    [("read", found.latency.reads), ("write", found.latency.writes)].into_iter().filter_map(row).collect()
}
