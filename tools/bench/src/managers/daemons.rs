//! Stand-ins for data servers and clients: they send a manager what the real ones would.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::{CodingReport, Position, PositionId};
use mdm_api::config::{PgChange, PgChangeKind, PgConfig};
use mdm_api::control::{DeviceReport, Heartbeat, HeartbeatExtra, LayerUse, Request, ResyncReport, TailReport};
use mdm_api::epoch::{Nanos, Revision, SnapSeq, Version};
use mdm_api::ids::{DeviceId, ProcessIncarnation, SdcId, SdsId, VolumeId, VtreeId};
use mdm_api::io::{IoCount, IoReport, REPORT_MS, VolumeIo};
use mdm_api::usage::Latency;
use mdm_core::State;
use mdm_node::ConnectionId;

pub const DEVICE_BYTES: u64 = 4 << 40;
/// A server reports what each volume takes on its devices once in this time, in batches that it repeats.
pub const LAYERS_EVERY_MS: u64 = 60_000;
const BATCH_MS: u64 = 500;
const BATCH_LAYERS: usize = 512;

pub struct Server {
    pub id: SdsId,
    pub connection: ConnectionId,
    /// How often it has started.
    pub starts: u64,
    pub incarnation: ProcessIncarnation,
    pub devices: Vec<DeviceId>,
    /// The place of its pool among all pools.
    pub pool: usize,
    /// The servers with which it shares groups.
    pub partners: Vec<SdsId>,
    pub is_silent: bool,
}

pub struct Client {
    pub id: SdcId,
    pub connection: ConnectionId,
    pub volumes: Vec<VolumeId>,
}

/// What the servers have to report of one revision of the map.
#[derive(Default)]
pub struct News {
    pub revision: Revision,
    dropped: Vec<VolumeId>,
    has_rows: bool,
    tails: BTreeMap<SdsId, Vec<TailReport>>,
    resync: BTreeMap<SdsId, Vec<ResyncReport>>,
}

impl News {
    pub fn of(state: &State) -> Self {
        let dropped = state.volumes().values().filter(|volume| volume.removing).map(|volume| volume.id).collect();
        let has_rows = state.storage_pools().values().any(|pool| pool.scheme().is_some());
        let mut news = Self { revision: state.revision(), dropped, has_rows, ..Self::default() };
        let server = |device| state.sds_of(device).map_or(SdsId(0), |sds| sds.id);
        for PgConfig { pg, primary, isr, learners, .. } in state.pgs().values().map(|record| &record.config) {
            match primary {
                None => isr.iter().for_each(|device| {
                    let report = TailReport { pg: *pg, device: *device, tail: Version::default() };
                    news.tails.entry(server(*device)).or_default().push(report);
                }),
                Some(primary) if learners.iter().any(|device| state.is_fit(*device)) => {
                    let report = ResyncReport { pg: *pg, chunks_total: 1 << 16, chunks_done: 1, bytes_done: 1 << 20 };
                    news.resync.entry(server(*primary)).or_default().push(report);
                }
                Some(_) => {}
            }
        }
        news
    }
}

/// What a primary asks for next. `copies_end`: learners have caught up.
pub fn next_change(unfit: &BTreeSet<DeviceId>, config: &PgConfig, copies_end: bool) -> Option<PgChange> {
    let lost = config.isr.iter().copied().find(|device| unfit.contains(device)).map(PgChangeKind::RemoveIsr);
    let ready = config.learners.iter().copied().find(|device| copies_end && !unfit.contains(device));
    let checked = config.extra.kept.iter().map(|kept| kept.device).find(|device| copies_end && !unfit.contains(device));
    let kind = config.transfer_target.map(|_| PgChangeKind::HandOver).or(lost).or(ready.map(PgChangeKind::AddIsr));
    let of_rows = || config.positions().find_map(|(id, position)| next_of_position(unfit, id, position));
    let kind = kind.or(checked.map(PgChangeKind::Release)).or_else(|| copies_end.then(of_rows)?)?;
    let (pg, epoch, incarnation) = (config.pg, config.epoch, config.primary_incarnation);
    Some(PgChange { pg, epoch, proposer: config.primary?, incarnation, kind })
}

/// The same for one position, once its shards are rebuilt and checked.
fn next_of_position(unfit: &BTreeSet<DeviceId>, id: PositionId, position: &Position) -> Option<PgChangeKind> {
    let works = |device: &DeviceId| !unfit.contains(device);
    match position.incoming {
        Some(incoming) => works(&incoming).then_some(PgChangeKind::ShardsComplete(id, incoming)),
        None => position.kept.iter().copied().find(works).map(|kept| PgChangeKind::ReleaseShards(id, kept)),
    }
}

/// The batch that a server reports at this point of its period. Every tree of a pool has data on each of its servers.
pub fn layers(trees: &[VtreeId], within_ms: u64) -> Option<LayerUse> {
    let first = (within_ms / BATCH_MS) as usize * BATCH_LAYERS;
    let end = trees.len().min(first + BATCH_LAYERS);
    // A batch begins with the last layer of the one before.
    let batch = trees.get(first.saturating_sub(1)..end).filter(|_| first < end)?;
    let bytes: Vec<_> = batch.iter().map(|tree| ((*tree, SnapSeq(0)), 8 << 20)).collect();
    Some(LayerUse { from: if first == 0 { Default::default() } else { bytes[0].0 }, is_end: end == trees.len(), bytes })
}

/// The points of the period at which each batch is first reported.
pub fn batches_ms(trees: &[VtreeId]) -> impl Iterator<Item = u64> + use<> {
    (0..trees.len().div_ceil(BATCH_LAYERS) as u64).map(|batch| batch * BATCH_MS)
}

impl Server {
    /// `silent`: all servers that are gone, in order.
    pub fn heartbeat(
        &self,
        news: &News,
        silent: &[SdsId],
        layers: Option<LayerUse>,
        (now, wall_s): (Nanos, u64),
    ) -> Heartbeat {
        let requests = now.0 / 1_000_000;
        let count = IoCount { requests, bytes: requests * 4096, time_us: 0 };
        let report = |device: &DeviceId| DeviceReport {
            device: *device,
            used_bytes: DEVICE_BYTES / 4,
            free_bytes: DEVICE_BYTES / 4 * 3,
            io: mdm_api::io::DeviceIo { reads: count, writes: count },
            load: [2 * requests, 2 * count.bytes, 100 * requests, 200 * requests].into(),
            ..DeviceReport::default()
        };
        let (unreachable, leases_with) = self.partners.iter().partition(|other| silent.binary_search(other).is_ok());
        let mut extra = HeartbeatExtra::default();
        if news.has_rows {
            let mut coding = CodingReport::default();
            (coding.shard_bytes, coding.coded_bytes) = (DEVICE_BYTES / 8, DEVICE_BYTES / 6);
            coding.has_stripes = true;
            extra.coding.extend(self.devices.iter().map(|device| (*device, coding.clone())));
        }
        Heartbeat {
            sds: self.id,
            incarnation: Some(self.incarnation),
            map_revision: news.revision,
            fenced_through: news.revision,
            dropped: news.dropped.clone(),
            devices: self.devices.iter().map(report).collect(),
            tails: news.tails.get(&self.id).cloned().unwrap_or_default(),
            resync: news.resync.get(&self.id).cloned().unwrap_or_default(),
            unreachable,
            leases_with,
            wall_s,
            keeps_snapshots: true,
            leads_in_doubt: true,
            comparisons: Vec::new(),
            blank_disks: None,
            emptied: Vec::new(),
            slow_peers: Vec::new(),
            paths: Default::default(),
            latencies: None,
            opening: Vec::new(),
            is_stopping: false,
            extra,
            layers,
        }
    }
}

impl Client {
    /// All its volumes are in use.
    pub fn report(&self) -> Request {
        let count = IoCount { requests: 500, bytes: 500 * 4096, time_us: 100_000 };
        let volumes = self.volumes.iter().map(|volume| VolumeIo { volume: *volume, reads: count, writes: count });
        let latencies = vec![Latency::default(); self.volumes.len()];
        Request::Io(IoReport { span_ms: REPORT_MS, volumes: volumes.collect(), latencies, ..IoReport::default() })
    }
}
