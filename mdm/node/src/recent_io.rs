//! What clients and devices have read and written of late. Volatile, and known to the leader alone: a new one has it after some seconds.

use std::collections::BTreeMap;

use mdm_api::control::DeviceReport;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, SdcId, VolumeId};
use mdm_api::io::{DeviceIo, IoReport, MinuteIo, REPORT_MS, RecentDeviceIo, RecentIo, VolumeIo};
use mdm_api::usage::{Latency, SYSTEM, Totals};
use mdm_core::State;

use crate::usage::Usages;

/// A client that has said nothing of a volume for so long leaves it alone.
const KEPT_MS: u64 = 5 * REPORT_MS / 2;

/// The latest report of each client of each volume: no more than there are mappings.
#[derive(Default)]
pub(crate) struct RecentIos {
    reported: BTreeMap<(SdcId, VolumeId), (Nanos, RecentIo)>,
    /// One entry for each device of the state.
    devices: BTreeMap<DeviceId, Counted>,
    /// What was done within the last hour.
    pub(crate) minutes: Minutes,
    pub(crate) usages: Usages,
    swept_at: Nanos,
}

/// A device's counters at the beginning of the present span, and what was done in the one before.
struct Counted {
    at: Nanos,
    io: DeviceIo,
    latency: Latency,
    before: Option<RecentDeviceIo>,
}

impl RecentIos {
    /// A client reports. What is not mapped to it does not count.
    pub(crate) fn note(&mut self, state: &State, sdc: SdcId, report: IoReport, now: Nanos) {
        self.sweep(state, now);
        for (place, io) in report.volumes.into_iter().enumerate() {
            if state.mappings().contains_key(&(io.volume, sdc)) {
                self.minutes.count(&io, now);
                let done = Totals::of(io.reads, io.writes, report.latencies.get(place).copied().unwrap_or_default());
                let pool = state.volumes().get(&io.volume).map(|volume| volume.pool.0);
                self.usages.count([SYSTEM, sdc.0, io.volume.0].into_iter().chain(pool), &done, now);
                self.reported.insert((sdc, io.volume), (now, RecentIo { sdc, span_ms: report.span_ms, io }));
            }
        }
    }

    /// A server says what its devices have done since they were opened.
    pub(crate) fn note_devices(&mut self, state: &State, reports: &[DeviceReport], now: Nanos) {
        self.sweep(state, now);
        // The spans of a server's devices end together, so the first one speaks for all.
        let first = reports.first().and_then(|report| self.devices.get(&report.device));
        if first.is_some_and(|counted| now.ms_since(counted.at) < REPORT_MS) {
            return;
        }
        for report in reports {
            let device = report.device;
            let fresh = || Counted { at: now, io: report.io, latency: report.latency, before: None };
            let counted = self.devices.entry(device).or_insert_with(fresh);
            let span_ms = now.ms_since(counted.at);
            if span_ms >= REPORT_MS {
                let io = report.io.since(counted.io);
                // Counters that went back began anew. After a long silence this member did not lead all the time.
                let is_continued = report.io.writes.requests >= counted.io.writes.requests && span_ms < KEPT_MS;
                if let Some(record) = state.devices().get(&device).filter(|_| is_continued) {
                    let done = Totals::of(io.reads, io.writes, report.latency.since(&counted.latency));
                    self.usages.count([device.0, record.sds.0], &done, now);
                }
                let before = Some(RecentDeviceIo { device, span_ms, io });
                *counted = Counted { at: now, io: report.io, latency: report.latency, before };
            }
        }
    }

    /// Drops old reports and removed devices, once in a period.
    fn sweep(&mut self, state: &State, now: Nanos) {
        if now.ms_since(self.swept_at) >= REPORT_MS {
            self.swept_at = now;
            self.reported.retain(|_, (at, _)| now.ms_since(*at) < KEPT_MS);
            self.devices.retain(|device, _| state.devices().contains_key(device));
        }
    }

    /// What devices do, where they do something.
    pub(crate) fn of_devices(&self, now: Nanos) -> Vec<RecentDeviceIo> {
        let recent = self.devices.values().filter(|counted| now.ms_since(counted.at) < KEPT_MS);
        recent.filter_map(|counted| counted.before).filter(|recent| !recent.io.is_none()).collect()
    }

    /// All that still counts.
    pub(crate) fn all(&self, now: Nanos) -> Vec<RecentIo> {
        let recent = self.reported.values().filter(|(at, _)| now.ms_since(*at) < KEPT_MS);
        recent.map(|(_, recent)| *recent).collect()
    }
}

/// Minutes that are remembered.
const HOUR: u64 = 60;

fn minute_of(now: Nanos) -> u64 {
    now.0 / 60_000_000_000
}

/// Minutes in which something was done, by their numbers.
#[derive(Default)]
pub(crate) struct Minutes(BTreeMap<u64, MinuteIo>);

impl Minutes {
    fn count(&mut self, io: &VolumeIo, now: Nanos) {
        let minute = minute_of(now);
        self.0.retain(|number, _| number + HOUR >= minute);
        let done = self.0.entry(minute).or_default();
        done.reads.count(io.reads);
        done.writes.count(io.writes);
    }

    /// The last sixty whole minutes, the oldest first; none if nothing was done in them.
    pub(crate) fn hour(&self, now: Nanos) -> Vec<MinuteIo> {
        let end = minute_of(now);
        if self.0.range(end.saturating_sub(HOUR)..end).next().is_none() {
            return Vec::new();
        }
        // The clock begins when the host boots, which may be less than an hour ago.
        let done = |ago: u64| self.0.get(&end.checked_sub(ago)?).copied();
        (1..=HOUR).rev().map(|ago| done(ago).unwrap_or_default()).collect()
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::io::IoCount;

    use super::*;

    #[test]
    fn an_hour_is_remembered_by_the_minute() {
        let mut minutes = Minutes::default();
        let mut count = |minute: u64, requests: u64| {
            let reads = IoCount { requests, bytes: 4096 * requests, time_us: 100 * requests };
            let io = VolumeIo { volume: VolumeId(1), reads, writes: IoCount::default() };
            minutes.count(&io, Nanos(0).plus_ms(minute * 60_000));
            let hour = minutes.hour(Nanos(0).plus_ms((minute + 1) * 60_000));
            hour.iter().map(|io| io.reads.requests).collect::<Vec<_>>()
        };
        assert_eq!(count(1, 5), [vec![0; 59], vec![5]].concat(), "soon after a boot");
        count(100, 3);
        assert_eq!(count(100, 4).last(), Some(&7));
        let hour = count(102, 1);
        assert_eq!((hour.len(), &hour[57..]), (60, &[7, 0, 1][..]));
        assert_eq!(count(200, 2).iter().sum::<u64>(), 2);
    }
}
