//! Metrics for Prometheus.

use mdm_api::usage::BOUNDS_US;
use prometheus::core::Collector;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Encoder, HistogramOpts, TextEncoder};
use sds_api::block::AU_BYTES;
use sds_node::{OperationKind, Stats, latency_bounds_ns};
use tokio::sync::watch;

type Labels<'a> = &'a [(&'a str, &'a str)];

fn labelled(labels: Labels<'_>) -> Metric {
    let pair = |(name, value): &(&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    };
    Metric::from_label(labels.iter().map(pair).collect())
}

/// `counts` has one more bucket than there are bounds.
fn histogram(labels: Labels<'_>, bounds_s: impl Iterator<Item = f64>, counts: &[u64], sum_s: f64) -> Metric {
    let mut histogram = Histogram::default();
    histogram.set_sample_count(counts.iter().sum());
    histogram.set_sample_sum(sum_s);
    let mut below = 0;
    let bucket = |(bound, count): (f64, &u64)| {
        below += count;
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(bound);
        bucket.set_cumulative_count(below);
        bucket
    };
    histogram.set_bucket(bounds_s.zip(counts).map(bucket).collect());
    let mut metric = labelled(labels);
    metric.set_histogram(histogram);
    metric
}

#[derive(Default)]
struct Families(Vec<MetricFamily>);

impl Families {
    fn add(&mut self, name: &str, help: &str, kind: MetricType, metrics: Vec<Metric>) {
        let mut family = MetricFamily::default();
        family.set_name(format!("ashlar_sds_{name}"));
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(metrics);
        self.0.push(family);
    }

    fn gauges(&mut self, name: &str, help: &str, values: &[(Labels<'_>, f64)]) {
        let metric = |(labels, value): &(Labels<'_>, f64)| {
            let mut metric = labelled(labels);
            let mut gauge = Gauge::default();
            gauge.set_value(*value);
            metric.set_gauge(gauge);
            metric
        };
        self.add(name, help, MetricType::GAUGE, values.iter().map(metric).collect());
    }

    fn counters(&mut self, name: &str, help: &str, values: &[(Labels<'_>, u64)]) {
        let metric = |(labels, value): &(Labels<'_>, u64)| {
            let mut metric = labelled(labels);
            let mut counter = Counter::default();
            counter.set_value(*value as f64);
            metric.set_counter(counter);
            metric
        };
        self.add(name, help, MetricType::COUNTER, values.iter().map(metric).collect());
    }
}

/// The times of the event loop's steps.
#[derive(Clone)]
pub(crate) struct Steps {
    all: prometheus::Histogram,
    longest: prometheus::Gauge,
}

impl Steps {
    pub(crate) fn new() -> prometheus::Result<Self> {
        let options =
            HistogramOpts::new("ashlar_sds_step_seconds", "Time that the thread that serves I/O took for one event");
        Ok(Self {
            all: prometheus::Histogram::with_opts(options.buckets(daemon::metrics::STEP_BUCKETS_S.into()))?,
            longest: prometheus::Gauge::new("ashlar_sds_step_max_seconds", "The longest step since the start")?,
        })
    }

    pub(crate) fn observe(&self, seconds: f64) {
        self.all.observe(seconds);
        if seconds > self.longest.get() {
            self.longest.set(seconds);
        }
    }

    fn collect(&self) -> Vec<MetricFamily> {
        [self.all.collect(), self.longest.collect()].concat()
    }
}

const ROLES: [&str; 6] = ["idle", "learner", "secondary", "activating", "primary", "failed"];

fn families(f: &Stats) -> Vec<MetricFamily> {
    let mut all = Families::default();
    operations(f, &mut all);
    all.counters(
        "secondary_reads_total",
        "Reads served by a secondary copy to a client on this host",
        &[(&[], f.secondary_reads)],
    );
    all.counters(
        "fast_reads_total",
        "Reads served by one disk read, without waiting for anything else",
        &[(&[], f.fast_reads)],
    );
    let results: [(Labels<'_>, u64); 3] = [
        (&[("why", "retry")], f.retries),
        (&[("why", "wrong_primary")], f.wrong_primary),
        (&[("why", "error")], f.errors),
    ];
    all.counters("requests_refused_total", "Client requests rejected, by reason", &results);
    all.gauges(
        "in_service",
        "1 once the server is registered and receives the cluster map",
        &[(&[], f64::from(u8::from(f.in_service)))],
    );
    all.gauges("map_revision", "Revision of the cluster map", &[(&[], f.map_revision as f64)]);
    all.gauges("requests", "Client requests in progress", &[(&[], f.requests as f64)]);
    all.gauges("clients", "Clients with open volumes", &[(&[], f.clients as f64)]);
    all.gauges("volumes_open", "Volumes open on connections", &[(&[], f.handles as f64)]);
    all.gauges("peers", "Connected data servers", &[(&[], f.peers as f64)]);
    let help = "Connected data servers that are rarely asked for leases, because no shared group has work";
    all.gauges("peers_quiet", help, &[(&[], f.quiet_peers as f64)]);
    let help = "Messages sent to copies on other servers; one message may serve many groups";
    all.counters("peer_messages_total", help, &[(&[], f.peer_messages)]);
    let help = "Writes that waited for credit: for room in a journal, or for earlier writes to a device";
    all.counters("credit_waits_total", help, &[(&[], f.credit_waits.all)]);
    let help = "Writes that a timer found waiting for credit that was there; normally 0";
    all.counters("credit_timeouts_total", help, &[(&[], f.credit_waits.resumed_by_timer)]);
    let labels: Vec<[(&str, &str); 1]> = ROLES.iter().map(|role| [("role", *role)]).collect();
    let roles: Vec<(Labels<'_>, f64)> =
        labels.iter().zip(f.roles).map(|(l, count)| (l.as_slice(), count as f64)).collect();
    all.gauges("replicas", "Copies of placement groups by role", &roles);
    all.gauges(
        "resync_layers_left",
        "Chunk layers still to be copied by rebuilds and rebalances",
        &[(&[], f.resync_layers_left as f64)],
    );
    all.gauges(
        "resync_bytes",
        "Bytes copied by the rebuilds and rebalances in progress",
        &[(&[], f.resync_bytes as f64)],
    );
    all.counters("resync_bytes_total", "Bytes copied by rebuilds and rebalances", &[(&[], f.resync_bytes_total)]);
    all.counters("bad_blocks_total", "Blocks found bad on a device", &[(&[], f.bad_blocks)]);
    all.counters("repaired_blocks_total", "Bad blocks repaired from another copy", &[(&[], f.repaired_blocks)]);
    all.counters("device_failures_total", "Devices that failed", &[(&[], f.device_failures)]);
    background_and_memory(f, &mut all);
    devices(f, &mut all);
    all.0
}

fn background_and_memory(stats: &Stats, all: &mut Families) {
    let mut gauge = |name: &str, help: &str, value: u64| all.gauges(name, help, &[(&[], value as f64)]);
    gauge("step_max_layers", "The most chunk layers that one step has visited", stats.step_layers_max);
    gauge("merge_layers_left", "Chunk layers that wait to be merged; an estimate", stats.backlog.merge_layers);
    gauge("removal_layers_left", "Chunk layers that wait to be deleted", stats.backlog.removal_layers);
    gauge("memory_needed_bytes", "Memory for the indexes and buffers; an estimate", stats.memory.needed_bytes);
    gauge("memory_limit_bytes", "Memory of the cgroup or the host", stats.memory.limit_bytes);
    gauge("checksum_cache_bytes", "Memory that the checksum caches may take", stats.memory.cache_bytes);
    gauge("checksum_bytes", "Memory that all checksums would take", stats.memory.cache_wanted_bytes);
}

fn operations(f: &Stats, all: &mut Families) {
    let mut bytes = Vec::new();
    let mut times = Vec::new();
    for (kind, metrics) in OperationKind::ALL.iter().zip(&f.operations) {
        let labels = [("op", kind.name())];
        let mut counter = Counter::default();
        counter.set_value(metrics.bytes as f64);
        let mut metric = labelled(&labels);
        metric.set_counter(counter);
        bytes.push(metric);
        let bounds_s = latency_bounds_ns().iter().map(|bound| *bound as f64 / 1e9);
        times.push(histogram(&labels, bounds_s, &metrics.buckets, metrics.total_ns as f64 / 1e9));
    }
    all.add("operation_bytes_total", "Bytes of client requests served", MetricType::COUNTER, bytes);
    all.add("operation_seconds", "Latency of client requests", MetricType::HISTOGRAM, times);
}

fn bytes(units: u64) -> f64 {
    (units * AU_BYTES as u64) as f64
}

fn devices(f: &Stats, all: &mut Families) {
    let ids: Vec<(String, &sds_node::DeviceStats)> = f.devices.iter().map(|d| (d.device.to_string(), d)).collect();
    let labels: Vec<[(&str, &str); 2]> =
        ids.iter().map(|(id, d)| [("device", id.as_str()), ("path", d.path.as_str())]).collect();
    let mut gauge = |name: &str, help: &str, value: fn(&sds_node::DeviceStats) -> Option<f64>| {
        let values: Vec<(Labels<'_>, f64)> =
            labels.iter().zip(&ids).filter_map(|(l, (_, d))| Some((l.as_slice(), value(d)?))).collect();
        all.gauges(name, help, &values);
    };
    gauge("device_healthy", "1 while the device is in use", |d| Some(f64::from(u8::from(d.trouble.is_none()))));
    gauge("device_units", "Allocation units of 64 KiB", |d| d.store.map(|(s, _)| s.aus_total as f64));
    gauge("device_units_free", "Free allocation units", |d| d.store.map(|(s, _)| s.aus_unused() as f64));
    gauge("device_bytes", "Capacity for data, in bytes", |d| d.store.map(|(s, _)| bytes(s.aus_total)));
    gauge("device_free_bytes", "Free space for data, in bytes", |d| d.store.map(|(s, _)| bytes(s.aus_unused())));
    gauge("device_packed_bytes", "Space that compressed data takes, in bytes", |d| {
        d.store.map(|(s, _)| bytes(s.aus_packed))
    });
    gauge("device_format", "Version of the on-disk format", |d| d.store.map(|(_, c)| c.format.into()));
    gauge("device_shared_bytes", "Space that sparse layers share, in bytes", |d| {
        d.store.map(|(s, _)| bytes(s.aus_shared))
    });
    gauge("device_shared_data_bytes", "Data in that space, in bytes", |d| {
        d.store.map(|(s, _)| bytes(s.loose_blocks) / f64::from(sds_api::block::AU_BLOCKS))
    });
    gauge("device_unpacked_bytes", "Space that this data would take uncompressed, in bytes", |d| {
        d.store.map(|(s, _)| bytes(s.aus_unpacked))
    });
    gauge("device_reserved_bytes", "Free space that is reserved for thick volumes, in bytes", |d| {
        d.store.map(|(s, _)| bytes(s.aus_owed))
    });
    gauge("device_records", "Size of the chunk table, in records", |d| d.store.map(|(s, _)| s.records_total as f64));
    gauge("device_records_free", "Free records of the chunk table", |d| d.store.map(|(s, _)| s.records_free as f64));
    gauge("journal_bytes", "Size of the journal", |d| d.store.map(|(s, _)| s.journal_total as f64));
    gauge("journal_bytes_free", "Free bytes of the journal", |d| d.store.map(|(s, _)| s.journal_free as f64));
    gauge("device_wear_ratio", "Share of the disk's rated writes that is used", |d| {
        Some(f64::from(d.health?.wear_percent?) / 100.0)
    });
    gauge("device_temperature_celsius", "Temperature of the disk", |d| d.health?.temperature_c.map(f64::from));
    gauge("device_defects", "Defects that the disk reports", |d| Some(d.health?.defects? as f64));
    let mut counter = |name: &str, help: &str, value: fn(&sds_store::counters::Counters) -> u64| {
        let values: Vec<(Labels<'_>, u64)> = labels
            .iter()
            .zip(&ids)
            .filter_map(|(l, (_, d))| Some((l.as_slice(), value(&d.store.as_ref()?.1))))
            .collect();
        all.counters(name, help, &values);
    };
    counter("device_reads_total", "Read requests sent to the disk", |c| c.disk_reads);
    counter("device_read_bytes_total", "Bytes read from the disk", |c| c.disk_read_bytes);
    counter("device_writes_total", "Write requests sent to the disk", |c| c.disk_writes);
    counter("device_written_bytes_total", "Bytes written to the disk", |c| c.disk_written_bytes);
    counter("journal_frames_total", "Journal frames written", |c| c.frames);
    counter("journal_written_bytes_total", "Bytes of journal frames", |c| c.journal_bytes);
    counter("payload_bytes_total", "Bytes of user data written to the journal", |c| c.payload_bytes);
    counter("home_written_bytes_total", "Bytes written to their final location on the device", |c| c.in_place_bytes);
    counter("device_bad_blocks_total", "Blocks of the device that were unreadable or had a wrong checksum", |c| {
        c.bad_blocks
    });
    counter("device_repaired_blocks_total", "Blocks of the device that were repaired", |c| c.repairs);
    counter("device_discarded_bytes_total", "Bytes of free space that were discarded", |c| c.discarded_bytes);
    counter("device_pack_attempts_total", "Chunks that were compressed in memory, also for estimates", |c| {
        c.compressed_layers
    });
    counter("device_packs_total", "Chunks that were stored compressed", |c| c.packs);
    counter("device_merges_total", "Layers that the device has merged by itself", |c| c.merges);
    counter("device_relocated_bytes_total", "Bytes that these merges and repacking have moved", |c| c.relocated_bytes);
    counter("checksum_misses_total", "Reads that fetched their checksums from the disk", |c| c.checksum_misses);
    counter("checkpoints_total", "Checkpoints", |c| c.checkpoints);
    counter("scrubbed_bytes_total", "Bytes that scrubs have read", |c| c.scrubbed_bytes);
    counter("scrubs_total", "Completed scrubs of the whole device", |c| c.scrubs);
    counter("damages_total", "Super blocks, metadata and frames that scrubs found damaged", |c| c.damages);
    let latency = |(labels, disk): (&[(&str, &str); 2], &sds_node::DeviceStats)| {
        let (bounds_s, times) = (BOUNDS_US.into_iter().map(|bound| f64::from(bound) / 1e6), &disk.latency);
        histogram(labels, bounds_s, &times.buckets, (times.read_us + times.write_us) as f64 / 1e6)
    };
    let latencies = labels.iter().zip(&f.devices).map(latency).collect();
    all.add(
        "device_operation_seconds",
        "Latency of the disk's reads, writes and flushes",
        MetricType::HISTOGRAM,
        latencies,
    );
}

/// All of them, as Prometheus reads them.
pub(crate) fn text(metrics: &watch::Receiver<Option<Stats>>, steps: &Steps) -> anyhow::Result<Vec<u8>> {
    let families = metrics.borrow().as_ref().map(families).unwrap_or_default();
    let families: Vec<MetricFamily> =
        families.into_iter().filter(|f| !f.get_metric().is_empty()).chain(steps.collect()).collect();
    let mut text = Vec::new();
    TextEncoder::new().encode(&families, &mut text)?;
    Ok(text)
}

/// True once the server has registered and follows the cluster map.
pub(crate) fn is_in_service(metrics: &watch::Receiver<Option<Stats>>) -> bool {
    metrics.borrow().as_ref().is_some_and(|stats| stats.in_service)
}
