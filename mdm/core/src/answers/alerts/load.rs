//! Alerts about data servers that store more than their memory or their background work can handle.

use mdm_api::command::{Alert, Severity};
use mdm_api::memory::{MemoryReport, REFUSED_PERCENT};
use mdm_api::model::{RebuildSpeed, Sds};
use mdm_api::text::size;

use super::{LeaderView, alert};
use crate::observed::HeartbeatRecord;
use crate::replicated::state::State;

/// A server that needs more than this share of its memory limit gets a warning.
const MEMORY_SHORT_PERCENT: u64 = 70;

pub(super) fn check(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    let records = view.observed.connected_records(state);
    records
        .flat_map(|(sds, last)| [memory(sds, &last.heartbeat.extra.memory), backlog(state, sds, last)])
        .flatten()
        .collect()
}

fn memory(sds: &Sds, report: &MemoryReport) -> Option<Alert> {
    let severity = match report.needed_bytes.saturating_mul(100).checked_div(report.limit_bytes)? {
        REFUSED_PERCENT.. => Severity::Critical,
        MEMORY_SHORT_PERCENT.. => Severity::Warning,
        _ => return None,
    };
    let message = format!(
        "It needs {} of its {} of memory. From {REFUSED_PERCENT} % on, it cannot open all its devices after a restart",
        size(report.needed_bytes),
        size(report.limit_bytes)
    );
    let remedy = "raise the memory limit of its unit or pod, or add memory to its host. Or remove snapshots or \
                  volumes, or add devices on other servers";
    Some(alert(severity, "sds_memory_short", format!("SDS {}", sds.name), message, remedy))
}

fn backlog(state: &State, sds: &Sds, last: &HeartbeatRecord) -> Option<Alert> {
    if !last.backlog_lows.is_growing() {
        return None;
    }
    let message = format!(
        "Its backlog keeps growing: about {} chunk layers wait to be merged or deleted, and still take space",
        last.heartbeat.extra.backlog.layers()
    );
    let mut pools = state.devices.of(sds.id).filter_map(|device| state.storage_pools().get(&device.pool));
    let remedy = match pools.find(|pool| pool.rebuild_speed() != RebuildSpeed::Fast) {
        Some(pool) => format!(
            "give merges more time: `scli storage-pool set {} --rebuild fast`. Or take snapshots less often",
            pool.name
        ),
        None => "take snapshots less often (`scli policy list`), or add devices on more servers".to_owned(),
    };
    Some(alert(Severity::Warning, "backlog_growing", format!("SDS {}", sds.name), message, remedy))
}
