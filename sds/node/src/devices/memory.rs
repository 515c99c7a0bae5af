//! One memory budget for the server. The indexes of its devices come first, and the checksum caches divide the rest.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use mdm_api::memory::{MemoryReport, REFUSED_PERCENT};
use sds_store::limits::CHECKSUM_CACHE_BYTES;

use super::cx::Cx;
use super::device::{Device, Stage};
use super::opening::StoreMemory;
use crate::process::Process;

const MIB: u64 = 1 << 20;
/// What the process needs without any device, and what each device needs at least besides its index.
const PROCESS_BYTES: u64 = 48 * MIB;
const DEVICE_BYTES: u64 = 16 * MIB;
/// Servers that are assumed to share the host until the map is known.
const SERVERS_UNKNOWN: u64 = 4;
/// How often the rate of misses and the number of servers are renewed.
const PERIOD_MS: u64 = 10_000;

/// The memory that a server may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimits {
    /// The memory of the host. 0: not known.
    pub host_bytes: u64,
    pub cgroup_bytes: Option<u64>,
    /// The setting `memory_budget_mib`.
    pub budget_bytes: Option<u64>,
}

impl MemoryLimits {
    fn cgroup(&self) -> Option<u64> {
        self.cgroup_bytes.filter(|bytes| *bytes < self.host_bytes)
    }

    /// What the process is killed at. 0: not known.
    fn limit(&self) -> u64 {
        self.cgroup().unwrap_or(self.host_bytes)
    }

    /// What the caches of so many devices may take together.
    fn cache_bytes(&self, needed: u64, devices: u64, servers: u64) -> u64 {
        let least = devices * CHECKSUM_CACHE_BYTES as u64;
        let default = self.cgroup().map_or(self.host_bytes / 4 / servers, |bytes| bytes / 2).max(needed + least);
        // The rest is for requests and for entries that wait to be applied.
        let most = if self.limit() == 0 { u64::MAX } else { self.limit() / 4 * 3 };
        self.budget_bytes.unwrap_or(default).min(most).saturating_sub(needed)
    }
}

#[derive(Default)]
pub(super) struct Memory {
    limits: MemoryLimits,
    report: MemoryReport,
    servers: Option<u64>,
    /// What was needed when an opening was last refused. It is reported while that device stays closed.
    refused_at_bytes: u64,
    /// The start of the period, and the reads and misses until then.
    since: Nanos,
    reads: u64,
    misses: u64,
}

impl Memory {
    pub(super) fn set_limits(&mut self, limits: MemoryLimits) {
        self.limits = limits;
    }

    pub(super) fn report(&self) -> MemoryReport {
        self.report
    }

    /// Why an opening must not go on, if the process would soon be killed for it.
    pub(super) fn lack(&mut self, devices: &BTreeMap<DeviceId, Device>) -> Option<String> {
        let limit = self.limits.limit();
        let is_short = limit > 0 && needed_bytes(devices) * 100 >= limit * REFUSED_PERCENT;
        let remedy = match self.limits.cgroup() {
            Some(_) => "raise the memory limit of its service or container",
            None => "add memory to its host",
        };
        is_short.then(|| {
            self.refused_at_bytes = needed_bytes(devices);
            format!(
                "not enough memory for its index: the data server may use only {} MiB; {remedy}, and restart the data \
                 server; the data on the device is intact",
                limit / MIB
            )
        })
    }

    /// Divides the budget among the devices, by the number of their layers.
    pub(super) fn divide(&mut self, cx: &Cx<'_>, devices: &mut BTreeMap<DeviceId, Device>) {
        if self.servers.is_none() || cx.now().ms_since(self.since) >= PERIOD_MS {
            self.begin_period(cx, devices);
        }
        let needed = needed_bytes(devices);
        let count = devices.len().max(1) as u64;
        let cache = self.limits.cache_bytes(needed, count, self.servers.unwrap_or(SERVERS_UNKNOWN));
        let wanted: u64 = memory_of_stores(devices).map(|store| store.checksum_bytes).sum();
        for slot in devices.values_mut() {
            // The index still grows during an opening, and freed memory is not returned to the system.
            let most = if slot.open().is_some() { cache } else { cache / count / 8 };
            let Some(store) = slot.store_mut() else { continue };
            let quota = u128::from(store.checksum_bytes()) * u128::from(cache.min(wanted)) / u128::from(wanted.max(1));
            store.set_checksum_cache((quota as u64 + cache.saturating_sub(wanted) / count).min(most) as usize);
        }
        let has_refused = devices.values().any(|slot| matches!(slot.stage, Stage::Absent { again: Nanos::NEVER }));
        let report = &mut self.report;
        report.needed_bytes = if has_refused { needed.max(self.refused_at_bytes) } else { needed };
        report.limit_bytes = self.limits.limit();
        report.cache_bytes = cache;
        report.cache_wanted_bytes = wanted;
    }

    fn begin_period(&mut self, cx: &Cx<'_>, devices: &BTreeMap<DeviceId, Device>) {
        let reads = cx.counters.reads().count;
        let misses: u64 =
            devices.values().filter_map(Device::store).map(|store| store.counters().checksum_misses).sum();
        self.servers = servers_on_host(cx.process);
        let new_misses = misses.saturating_sub(std::mem::replace(&mut self.misses, misses));
        let new_reads = reads - std::mem::replace(&mut self.reads, reads);
        self.report.cache_miss_percent = (100 * new_misses).checked_div(new_reads).unwrap_or(0).min(100);
        self.since = cx.now();
    }
}

/// Also of the stores that other threads are opening.
fn memory_of_stores(devices: &BTreeMap<DeviceId, Device>) -> impl Iterator<Item = StoreMemory> {
    devices.values().filter_map(|slot| match &slot.stage {
        Stage::Opening { opening } => opening.memory(),
        _ => slot.store().map(StoreMemory::of),
    })
}

fn needed_bytes(devices: &BTreeMap<DeviceId, Device>) -> u64 {
    PROCESS_BYTES + memory_of_stores(devices).map(|store| DEVICE_BYTES + store.index_bytes).sum::<u64>()
}

/// The data servers that have an address on this host.
fn servers_on_host(process: &Process) -> Option<u64> {
    fn hosts(addresses: &[String]) -> impl Iterator<Item = &str> {
        addresses.iter().filter_map(|address| Some(address.rsplit_once(':')?.0))
    }
    let own = Vec::from_iter(hosts(&process.map().sds(process.sds())?.addresses));
    let here = process.map().all_sds().filter(|other| hosts(&other.addresses).any(|host| own.contains(&host)));
    Some(here.count().max(1) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const HOST: MemoryLimits = MemoryLimits { host_bytes: 256 * GIB, cgroup_bytes: None, budget_bytes: None };

    #[test]
    fn the_servers_of_a_host_share_a_quarter_of_its_memory() {
        assert_eq!(HOST.cache_bytes(10 * GIB, 8, 1), 54 * GIB);
        assert_eq!(HOST.cache_bytes(10 * GIB, 8, 4), 6 * GIB);
        assert_eq!(HOST.cache_bytes(100 * GIB, 8, 1), 512 * MIB, "a large index leaves each device a small cache");
    }

    #[test]
    fn no_budget_exceeds_the_limit_of_the_cgroup() {
        let limited = MemoryLimits { cgroup_bytes: Some(8 * GIB), ..HOST };
        assert_eq!(limited.cache_bytes(GIB, 1, 1), 3 * GIB);
        assert_eq!(MemoryLimits { budget_bytes: Some(2 * GIB), ..limited }.cache_bytes(GIB, 1, 1), GIB);
        assert_eq!(MemoryLimits { budget_bytes: Some(64 * GIB), ..limited }.cache_bytes(GIB, 1, 1), 5 * GIB);
        assert_eq!(limited.cache_bytes(7 * GIB, 1, 1), 0);
    }
}
