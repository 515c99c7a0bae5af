//! Metrics for Prometheus.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use mdm_api::ids::VolumeId;
use mdm_api::io::IoCount;
use mdm_api::usage::{BUCKETS, Latency};
use prometheus::{
    Encoder, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts, Registry, TextEncoder,
};

/// All metrics of the daemon.
#[derive(Clone)]
pub struct Metrics {
    registry: Registry,
    requests: IntCounterVec,
    bytes: IntCounterVec,
    latency: HistogramVec,
    thread_requests: IntCounterVec,
    /// Volumes whose I/O is counted.
    counted: Arc<Mutex<BTreeMap<VolumeId, Arc<VolumeSeries>>>>,
    /// Mapped volumes.
    pub volumes: IntGauge,
    /// Volumes that are block devices of this host.
    pub attached: IntGauge,
    /// Revision of the map that is followed.
    pub map_revision: IntGauge,
}

/// The metrics of one volume's I/O.
#[derive(Clone)]
pub struct IoMetrics {
    metrics: Metrics,
    volume: VolumeId,
    series: Arc<VolumeSeries>,
}

/// What counts a volume's I/O, from the first one on.
#[derive(Default)]
struct VolumeSeries {
    reads: OnceLock<Series>,
    writes: OnceLock<Series>,
}

/// What counts one operation of a volume. Looked up by its labels once: that takes longer than to count.
struct Series {
    requests: IntCounter,
    bytes: IntCounter,
    latency: Histogram,
    time_us: AtomicU64,
    /// Since [`Metrics::take_limited_us`].
    limited_us: AtomicU64,
    buckets: [AtomicU32; BUCKETS],
}

impl Series {
    fn count(&self) -> IoCount {
        let time_us = self.time_us.load(Ordering::Relaxed);
        IoCount { requests: self.requests.get(), bytes: self.bytes.get(), time_us }
    }
}

/// A running I/O; it counts when it is done, or as failed when it is dropped before.
pub struct IoTimer<'a> {
    start: Instant,
    series: &'a Series,
}

impl IoTimer<'_> {
    /// The I/O has waited for the limits of its mapping before it began.
    pub(crate) fn after_limits(self, waited: Duration) -> Self {
        if !waited.is_zero() {
            self.series.limited_us.fetch_add(u64::try_from(waited.as_micros()).unwrap_or(0), Ordering::Relaxed);
        }
        self
    }

    /// The I/O succeeded.
    pub fn done(self) {
        let took = self.start.elapsed();
        self.series.latency.observe(took.as_secs_f64());
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.series.time_us.fetch_add(took_us, Ordering::Relaxed);
        self.series.buckets[Latency::bucket(took_us)].fetch_add(1, Ordering::Relaxed);
    }
}

impl Metrics {
    /// All at zero.
    pub fn new() -> anyhow::Result<Self> {
        let registry = Registry::new();
        let labels = ["volume", "operation"];
        let counter = |name: &str, help: &str| IntCounterVec::new(Opts::new(name, help), &labels);
        let latency = HistogramOpts::new("ashlar_sdc_io_seconds", "Latency of successful I/O requests")
            .buckets(prometheus::exponential_buckets(50e-6, 2.0, 18)?);
        let metrics = Self {
            requests: counter("ashlar_sdc_io_total", "I/O requests started")?,
            bytes: counter("ashlar_sdc_io_bytes_total", "Bytes of the I/O requests started")?,
            latency: HistogramVec::new(latency, &["operation"])?,
            thread_requests: IntCounterVec::new(
                Opts::new("ashlar_sdc_thread_io_total", "I/O requests served, by data thread"),
                &["thread"],
            )?,
            counted: Arc::default(),
            volumes: IntGauge::new("ashlar_sdc_volumes", "Volumes mapped to this host")?,
            attached: IntGauge::new("ashlar_sdc_volumes_attached", "Volumes attached as block devices on this host")?,
            map_revision: IntGauge::new("ashlar_sdc_map_revision", "Revision of the cluster map")?,
            registry,
        };
        metrics.registry.register(Box::new(metrics.requests.clone()))?;
        metrics.registry.register(Box::new(metrics.bytes.clone()))?;
        metrics.registry.register(Box::new(metrics.latency.clone()))?;
        metrics.registry.register(Box::new(metrics.thread_requests.clone()))?;
        for gauge in [&metrics.volumes, &metrics.attached, &metrics.map_revision] {
            metrics.registry.register(Box::new(gauge.clone()))?;
        }
        Ok(metrics)
    }

    /// The metrics of a volume.
    pub fn of_volume(&self, volume: VolumeId) -> IoMetrics {
        let series = self.counted().entry(volume).or_default().clone();
        IoMetrics { metrics: self.clone(), volume, series }
    }

    fn counted(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Arc<VolumeSeries>>> {
        self.counted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads and writes of each volume since it was mapped.
    pub fn io(&self) -> BTreeMap<VolumeId, (IoCount, IoCount)> {
        let count = |series: &OnceLock<Series>| series.get().map(Series::count).unwrap_or_default();
        self.counted().iter().map(|(id, of)| (*id, (count(&of.reads), count(&of.writes)))).collect()
    }

    /// How long the reads and writes of each volume took since it was mapped.
    pub fn latencies(&self) -> BTreeMap<VolumeId, Latency> {
        let of_one = |series: &OnceLock<Series>| {
            series.get().map(|series| Latency(series.buckets.each_ref().map(|count| count.load(Ordering::Relaxed))))
        };
        let both =
            |of: &VolumeSeries| of_one(&of.reads).unwrap_or_default().plus(&of_one(&of.writes).unwrap_or_default());
        self.counted().iter().map(|(id, of)| (*id, both(of))).collect()
    }

    /// How long the reads and the writes of a volume have waited for its limits since the last call.
    pub fn take_limited_us(&self, volume: VolumeId) -> (u64, u64) {
        let take = |series: &OnceLock<Series>| series.get().map_or(0, |one| one.limited_us.swap(0, Ordering::Relaxed));
        self.counted().get(&volume).map_or((0, 0), |of| (take(&of.reads), take(&of.writes)))
    }

    /// Takes over what the data threads have counted.
    pub fn count_threads(&self, requests: impl Iterator<Item = u64>) {
        let _one_at_a_time = self.counted();
        for (thread, requests) in requests.enumerate() {
            let counter = self.thread_requests.with_label_values(&[thread.to_string()]);
            counter.inc_by(requests.saturating_sub(counter.get()));
        }
    }

    /// All of them, as Prometheus reads them.
    pub fn text(&self) -> anyhow::Result<Vec<u8>> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}

impl IoMetrics {
    fn begin<'a>(&self, series: &'a OnceLock<Series>, operation: &str, bytes: u64) -> IoTimer<'a> {
        let series = series.get_or_init(|| {
            let (metrics, volume) = (&self.metrics, self.volume.to_string());
            let labels = [volume.as_str(), operation];
            Series {
                requests: metrics.requests.with_label_values(&labels),
                bytes: metrics.bytes.with_label_values(&labels),
                latency: metrics.latency.with_label_values(&[operation]),
                time_us: AtomicU64::new(0),
                limited_us: AtomicU64::new(0),
                buckets: Default::default(),
            }
        });
        series.requests.inc();
        series.bytes.inc_by(bytes);
        IoTimer { start: Instant::now(), series }
    }

    /// A read begins.
    pub fn read(&self, bytes: u64) -> IoTimer<'_> {
        self.begin(&self.series.reads, "read", bytes)
    }

    /// A write begins.
    pub fn write(&self, bytes: u64) -> IoTimer<'_> {
        self.begin(&self.series.writes, "write", bytes)
    }

    /// The volume is gone: so are its metrics.
    pub fn forget(&self) {
        self.metrics.counted().remove(&self.volume);
        let volume = self.volume.to_string();
        for operation in ["read", "write"] {
            let labels = [volume.as_str(), operation];
            // Never counted is fine too.
            let _ = self.metrics.requests.remove_label_values(&labels);
            let _ = self.metrics.bytes.remove_label_values(&labels);
        }
    }
}
