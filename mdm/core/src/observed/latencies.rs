//! The latest measurements of clients and servers. Volatile, and bounded by the mappings and servers of the state.

use std::collections::{BTreeMap, VecDeque};
use std::ops::AddAssign;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{SdcId, SdsId, VolumeId};
use mdm_api::io::REPORT_MS;
use mdm_api::latency::{ClientTimes, DiskTimes, LatencyReport, ReadWrite, SERVED_VOLUMES_MAX, ServerTimes};
use mdm_api::model::Device;

use crate::replicated::limits::DEVICES_PER_SDS_MAX;
use crate::replicated::state::State;

/// Clients and servers report at different moments. Over several reports, they have seen nearly the same requests.
const REPORTS_KEPT: usize = 3;
pub(crate) const KEPT_MS: u64 = REPORTS_KEPT as u64 * REPORT_MS;

#[derive(Clone, Debug)]
struct Recent<T>(VecDeque<(Nanos, T)>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> Recent<T> {
    fn push(&mut self, now: Nanos, report: T) {
        if self.0.len() == REPORTS_KEPT {
            self.0.pop_front();
        }
        self.0.push_back((now, report));
    }

    fn at(&self, now: Nanos) -> impl Iterator<Item = &T> {
        self.0.iter().filter(move |(at, _)| now.ms_since(*at) < KEPT_MS).map(|(_, report)| report)
    }
}

/// What clients and servers have measured within the last 15 seconds.
#[derive(Clone, Debug, Default)]
pub struct Latencies {
    clients: BTreeMap<(VolumeId, SdcId), Recent<ReadWrite<ClientTimes>>>,
    servers: BTreeMap<SdsId, Recent<LatencyReport>>,
    swept_at: Nanos,
}

impl Latencies {
    /// Ignores volumes that are not mapped to the client.
    pub fn note_client(&mut self, state: &State, sdc: SdcId, times: &[(VolumeId, ReadWrite<ClientTimes>)], now: Nanos) {
        self.sweep(now);
        for (volume, times) in times.iter().filter(|(volume, _)| state.mappings().contains_key(&(*volume, sdc))) {
            self.clients.entry((*volume, sdc)).or_default().push(now, *times);
        }
    }

    pub(crate) fn note_server(&mut self, sds: SdsId, mut report: LatencyReport, now: Nanos) {
        self.sweep(now);
        report.volumes.truncate(SERVED_VOLUMES_MAX);
        report.disks.truncate(DEVICES_PER_SDS_MAX);
        self.servers.entry(sds).or_default().push(now, report);
    }

    fn sweep(&mut self, now: Nanos) {
        if now.ms_since(self.swept_at) >= KEPT_MS {
            self.swept_at = now;
            self.clients.retain(|_, recent| recent.at(now).next().is_some());
            self.servers.retain(|_, recent| recent.at(now).next().is_some());
        }
    }

    pub(crate) fn at_clients(&self, volume: VolumeId, now: Nanos) -> ReadWrite<ClientTimes> {
        let own = self.clients.range((volume, SdcId(0))..=(volume, SdcId(u64::MAX)));
        sum(own.flat_map(|(_, recent)| recent.at(now)).copied())
    }

    pub(crate) fn at_servers(&self, volume: VolumeId, now: Nanos) -> ReadWrite<ServerTimes> {
        let all = self.servers.values().flat_map(|recent| recent.at(now)).flat_map(|report| &report.volumes);
        sum(all.filter(|(id, _)| *id == volume).map(|(_, times)| *times))
    }

    pub(crate) fn of_disk(&self, device: &Device, now: Nanos) -> DiskTimes {
        let reports = self.servers.get(&device.sds).into_iter().flat_map(|recent| recent.at(now));
        sum(reports.flat_map(|report| &report.disks).filter(|(id, _)| *id == device.id).map(|(_, times)| *times))
    }
}

fn sum<T: AddAssign + Default>(all: impl Iterator<Item = T>) -> T {
    let mut total = T::default();
    all.for_each(|one| total += one);
    total
}
