//! Samples of the messages about latency and disks.

use mdm_api::command::{Query, QueryAnswer};
use mdm_api::control::{ControlMessage, Heartbeat, Request, Response};
use mdm_api::health::{CheckError, DiskHealth, Media, Verdict};
use mdm_api::ids::{DeviceId, VolumeId};
use mdm_api::io::IoReport;
use mdm_api::latency::{Breakdown, ClientTimes, DiskTimes, Explanation, LatencyReport, Part, ReadWrite, ServerTimes};
use mdm_api::usage::Latency;

use super::messages::heartbeat;

pub(super) fn messages() -> Vec<(&'static str, ControlMessage)> {
    let request = |request| ControlMessage::Request { id: 1, request: Box::new(request) };
    let (volume, device) = (VolumeId(20), DeviceId(7));
    let writes = ClientTimes { requests: 1, limited_us: 2, queued_us: 3, round_trip_us: 4 };
    let times = vec![(volume, ReadWrite { writes, ..Default::default() })];
    let served = ReadWrite { writes: ServerTimes { requests: 1, disk_us: 2, copies_us: 3 }, ..Default::default() };
    let disks = vec![(device, DiskTimes { total_us: 9, histogram: Latency([1; _]) })];
    let latencies = Some(LatencyReport { volumes: vec![(volume, served)], disks });
    let mut found = Explanation::default();
    (found.slowest, found.device, found.message) = (Some(Part::Disk), Some(device), "why".to_owned());
    found.latency.writes = Some(Breakdown { requests: 1, mean_us: [1, 2, 3, 4] });
    let result = Ok(Box::new(Response::Query(QueryAnswer::WhySlow(found))));
    let mut checked = heartbeat();
    checked.devices[0].health = Some(Box::new(health()));
    vec![
        ("Heartbeat.load", ControlMessage::Heartbeat(Box::new(loaded()))),
        ("Heartbeat.health", ControlMessage::Heartbeat(Box::new(checked))),
        ("Request.Io.times", request(Request::Io(IoReport { times, ..IoReport::default() }))),
        ("Heartbeat.latencies", ControlMessage::Heartbeat(Box::new(Heartbeat { latencies, ..heartbeat() }))),
        ("Request.Query.WhySlow", request(Request::Query(Query::WhySlow("db".into())))),
        ("Response.Query.WhySlow", ControlMessage::Response { id: 1, result }),
    ]
}

fn health() -> DiskHealth {
    let mut health = DiskHealth::default();
    (health.verdict, health.media, health.error) =
        (Some(Verdict::SpareLow), Some(Media::Ssd), Some(CheckError::TimedOut));
    (health.wear_percent, health.temperature_c, health.is_hot) = (Some(91), Some(71), true);
    (health.defects, health.new_defects, health.hours) = (Some(12), Some(11), Some(9000));
    health
}

fn loaded() -> Heartbeat {
    let mut loaded = heartbeat();
    loaded.extra.backlog.merge_layers = 1;
    loaded.extra.backlog.removal_layers = 2;
    loaded.extra.memory.needed_bytes = 3;
    loaded.extra.memory.limit_bytes = 4;
    loaded.extra.memory.cache_bytes = 5;
    loaded.extra.memory.cache_wanted_bytes = 6;
    loaded.extra.memory.cache_miss_percent = 7;
    loaded
}
