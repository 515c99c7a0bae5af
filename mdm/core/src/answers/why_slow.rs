//! Splits the latency of a volume into its parts, and names the cause of the slowest.

use mdm_api::command::ObjectRef;
use mdm_api::epoch::Nanos;
use mdm_api::error::CommandError;
use mdm_api::ids::DeviceId;
use mdm_api::latency::{Breakdown, ClientTimes, Explanation, Part, ReadWrite, ServerTimes};
use mdm_api::location::LocalState;
use mdm_api::model::Volume;
use mdm_api::text::{milliseconds, size};

use crate::answers::alerts::remedies::device_title;
use crate::answers::places;
use crate::observed::latencies::KEPT_MS;
use crate::planning::reconcile::local::locality;
use crate::replicated::names::client_name;
use crate::{Observed, State};

/// A disk is named if its operations take this many times as long as those of the volume's other disks.
const OUTLIER_FACTOR: u64 = 3;
/// A checksum cache is named if this share of the reads misses it.
const CACHE_MISS_PERCENT: u64 = 20;

/// The answer to `volume why-slow`.
pub fn explain(
    state: &State,
    observed: &Observed,
    volume: &ObjectRef,
    now: Nanos,
) -> Result<Explanation, CommandError> {
    let volume = state.find_volume(volume)?;
    let mut found = explain_finished(state, observed, volume, now);
    if found.slowest.is_some() && observed.waits.is_hanging(volume.id, now) {
        found.message.insert_str(0, "Some requests hang: see `scli status`. Only the finished ones are measured. ");
    }
    if let Some(locality) = locality(state, observed, volume, now).filter(|own| own.state != LocalState::Local) {
        let name_of = |sdc| state.sdcs().get(&sdc).map(client_name).unwrap_or_default();
        found.message = format!("{} {}", found.message, locality.in_words(name_of));
    }
    Ok(found)
}

fn explain_finished(state: &State, observed: &Observed, volume: &Volume, now: Nanos) -> Explanation {
    let client = observed.latencies.at_clients(volume.id, now);
    let server = observed.latencies.at_servers(volume.id, now);
    let mut found = Explanation {
        latency: ReadWrite { reads: split(client.reads, server.reads), writes: split(client.writes, server.writes) },
        ..Explanation::default()
    };
    let all = [found.latency.reads, found.latency.writes];
    let total_us = |part: &Part| -> u128 {
        all.iter().flatten().map(|one| u128::from(one.requests) * u128::from(one.mean_us[*part as usize])).sum()
    };
    found.slowest = Part::ALL.into_iter().filter(|part| total_us(part) > 0).max_by_key(total_us);
    let Some(slowest) = found.slowest else {
        found.message = why_unmeasured(state, volume, client);
        return found;
    };
    let outlier = slowest_disk(state, observed, volume, now).filter(|_| matches!(slowest, Part::Copies | Part::Disk));
    found.device = outlier.map(|disk| disk.device);
    let cause = match outlier {
        Some(Outlier { device, mean_us, others_us }) => format!(
            "The slowest is {}: an operation takes {}, and {} on the other disks",
            device_title(state, device),
            milliseconds(mean_us),
            milliseconds(others_us)
        ),
        None => cause(slowest, client).to_owned(),
    };
    let percent = 100 * total_us(&slowest) / Part::ALL.iter().map(total_us).sum::<u128>();
    let place = ["in the client", "on the network", "waiting for copies", "on the disks"][slowest as usize];
    found.message = format!("Requests to volume {} spend {percent} % of their time {place}. {cause}.", volume.name);
    if found.latency.reads.is_some() {
        found.message.extend(small_cache(state, observed, volume));
    }
    found
}

/// Sentences about the server of the volume's pool that would gain most from a larger checksum cache.
fn small_cache(state: &State, observed: &Observed, volume: &Volume) -> Option<String> {
    let reports = observed.connected_records(state).map(|(sds, last)| (sds, last.heartbeat.extra.memory));
    let short = reports.filter(|(sds, memory)| {
        let misses_often = memory.cache_miss_percent >= CACHE_MISS_PERCENT;
        let is_small = memory.cache_bytes < memory.cache_wanted_bytes;
        misses_often && is_small && state.devices.of(sds.id).any(|device| device.pool == volume.pool)
    });
    let (sds, memory) = short.max_by_key(|(_, memory)| memory.cache_miss_percent)?;
    Some(format!(
        " On SDS {}, {} % of the reads also fetch checksums from a disk. Its cache holds {} of {}: raise \
         `memory_budget_mib` in its configuration.",
        sds.name,
        memory.cache_miss_percent,
        size(memory.cache_bytes),
        size(memory.cache_wanted_bytes)
    ))
}

fn split(client: ClientTimes, server: ServerTimes) -> Option<Breakdown> {
    let queue_us = client.limited_us.saturating_add(client.queued_us).checked_div(client.requests)?;
    let round_trip_us = client.round_trip_us / client.requests;
    // The servers' figures cover a slightly different time. The client's total counts.
    let disk_us = server.disk_us.checked_div(server.requests)?.min(round_trip_us);
    let copies_us = (server.copies_us / server.requests).min(round_trip_us - disk_us);
    let network_us = round_trip_us - disk_us - copies_us;
    Some(Breakdown { requests: client.requests, mean_us: [queue_us, network_us, copies_us, disk_us] })
}

fn why_unmeasured(state: &State, volume: &Volume, client: ReadWrite<ClientTimes>) -> String {
    let name = &volume.name;
    if client.reads.requests > 0 || client.writes.requests > 0 {
        format!("No data server has reported the times of volume {name}. Try again in 10 s.")
    } else if state.mappings().keys().any(|(mapped, _)| *mapped == volume.id) {
        format!(
            "No client has reported a finished read or write of volume {name} in the last {} s. If requests hang, see `scli status`.",
            KEPT_MS / 1000
        )
    } else {
        format!("Volume {name} is not mapped, so it has no requests to measure.")
    }
}

fn cause(part: Part, client: ReadWrite<ClientTimes>) -> &'static str {
    let mut both = client.reads;
    both += client.writes;
    match part {
        Part::ClientQueue if both.limited_us > both.queued_us => {
            "They wait for the limits of the mapping: see `scli volume limit`"
        }
        Part::ClientQueue => {
            "The client has more requests than it may send at once, or must repeat them: see `scli status`"
        }
        Part::Network => "This includes the time until a busy client or server reads from its socket",
        Part::Copies => "No disk stands out. This includes the network between the servers, and their CPU time",
        Part::Disk => "No disk stands out",
    }
}

#[derive(Clone, Copy)]
struct Outlier {
    device: DeviceId,
    mean_us: u64,
    /// The median of the others.
    others_us: u64,
}

fn slowest_disk(state: &State, observed: &Observed, volume: &Volume, now: Nanos) -> Option<Outlier> {
    let places = places::of_volume(state, volume);
    let mean_us = |id| Some((observed.latencies.of_disk(state.devices().get(&id)?, now).mean_us()?, id));
    let mut disks: Vec<(u64, DeviceId)> = places.iter().filter_map(|place| mean_us(place.device)).collect();
    disks.sort_unstable();
    let (mean_us, device) = disks.pop()?;
    let (others_us, _) = *disks.get(disks.len().checked_sub(1)? / 2)?;
    (mean_us > others_us.saturating_mul(OUTLIER_FACTOR)).then_some(Outlier { device, mean_us, others_us })
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::{SdcId, VolumeId};
    use mdm_api::io::Waiting;
    use mdm_api::latency::{DiskTimes, LatencyReport};

    use super::*;
    use crate::observed::waits::HANG_MS;
    use crate::testing::{GIB, World};

    struct Measured {
        world: World,
        observed: Observed,
        volume: VolumeId,
        sdc: SdcId,
    }

    impl Measured {
        fn new() -> Self {
            let mut world = World::new(4, 1, 2, 16);
            let (volume, sdc) = (world.add_volume("db", GIB), world.add_sdc(1));
            world.map(volume, sdc).unwrap();
            Self { world, observed: Observed::default(), volume, sdc }
        }

        /// One write, with its times in the order of its way, and the time of an operation on each disk.
        fn write(
            mut self,
            [limited_us, queued_us, network_us, copies_us, disk_us]: [u64; 5],
            disks_us: [u64; 4],
        ) -> Self {
            let (state, latencies) = (&self.world.state, &mut self.observed.latencies);
            let writes =
                ClientTimes { requests: 1, limited_us, queued_us, round_trip_us: network_us + copies_us + disk_us };
            latencies.note_client(
                state,
                self.sdc,
                &[(self.volume, ReadWrite { writes, ..Default::default() })],
                Nanos(0),
            );
            for (device, total_us) in state.devices().values().zip(disks_us) {
                let mut times = DiskTimes { total_us, ..Default::default() };
                times.histogram.count(total_us);
                let served =
                    ReadWrite { writes: ServerTimes { requests: 1, disk_us, copies_us }, ..Default::default() };
                let report = LatencyReport { volumes: vec![(self.volume, served)], disks: vec![(device.id, times)] };
                latencies.note_server(device.sds, report, Nanos(0));
            }
            self
        }

        fn after(&self, ms: u64) -> Explanation {
            explain(&self.world.state, &self.observed, &"db".into(), Nanos(0).plus_ms(ms)).unwrap()
        }
    }

    #[test]
    fn the_slowest_part_is_named_with_its_cause() {
        for (times, part, cause) in [
            ([9000, 10, 100, 100, 100], Part::ClientQueue, "limits of the mapping"),
            ([10, 9000, 100, 100, 100], Part::ClientQueue, "more requests"),
            ([0, 0, 9000, 100, 100], Part::Network, "socket"),
            ([0, 0, 100, 9000, 100], Part::Copies, "between the servers"),
            ([0, 0, 100, 100, 9000], Part::Disk, "No disk stands out"),
        ] {
            let found = Measured::new().write(times, [100, 120, 150, 300]).after(0);
            assert_eq!((found.slowest, found.device), (Some(part), None));
            assert_eq!(found.latency.writes.unwrap().mean_us, [times[0] + times[1], times[2], times[3], times[4]]);
            assert!(found.message.contains(cause), "{}", found.message);
        }
    }

    #[test]
    fn a_slow_disk_is_named_only_if_requests_wait_for_disks() {
        let disks_us = [100, 10_000, 100, 100];
        let measured = Measured::new().write([0, 0, 100, 9000, 100], disks_us);
        assert_eq!(measured.after(0).device, measured.world.state.devices().keys().nth(1).copied());
        assert_eq!(Measured::new().write([90_000, 0, 100, 9000, 100], disks_us).after(0).device, None);
    }

    #[test]
    fn hanging_requests_are_named_before_finished_ones() {
        let mut measured = Measured::new().write([0, 0, 100, 100, 100], [100; 4]);
        let waiting = Waiting { write_ms: HANG_MS, ..Waiting::ended(measured.volume) };
        measured.observed.waits.note(&measured.world.state, measured.sdc, vec![waiting], Nanos(0));
        let found = measured.after(0);
        assert!(found.message.starts_with("Some requests hang"), "{found:?}");
    }

    #[test]
    fn old_measurements_explain_nothing() {
        let found = Measured::new().write([0, 0, 100, 9000, 100], [100; 4]).after(KEPT_MS);
        assert!(found.slowest.is_none() && found.message.contains("scli status"), "{found:?}");
    }

    #[test]
    fn the_checksum_cache_is_named_only_if_it_misses_often_and_is_too_small() {
        for (miss_percent, wanted_bytes, is_named) in [(60, 4 * GIB, true), (5, 4 * GIB, false), (60, GIB, false)] {
            let mut measured = Measured::new();
            let state = &measured.world.state;
            let reads = ClientTimes { requests: 1, round_trip_us: 300, ..Default::default() };
            let times = [(measured.volume, ReadWrite { reads, ..Default::default() })];
            measured.observed.latencies.note_client(state, measured.sdc, &times, Nanos(0));
            let reads = ServerTimes { requests: 1, disk_us: 200, copies_us: 0 };
            let volumes = vec![(measured.volume, ReadWrite { reads, ..Default::default() })];
            let mut heartbeat = measured.world.heartbeat(*state.sds().keys().next().unwrap());
            heartbeat.latencies = Some(LatencyReport { volumes, disks: Vec::new() });
            heartbeat.extra.memory.cache_bytes = GIB;
            heartbeat.extra.memory.cache_wanted_bytes = wanted_bytes;
            heartbeat.extra.memory.cache_miss_percent = miss_percent;
            measured.observed.heartbeat(Nanos(0), heartbeat, 1200);
            let message = measured.after(0).message;
            assert_eq!(message.contains("1 GiB of 4 GiB: raise `memory_budget_mib`"), is_named, "{message}");
            assert_eq!(message.contains("checksums"), is_named, "{message}");
        }
    }
}
