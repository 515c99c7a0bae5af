//! Metrics for Prometheus.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use mdm_api::assessment::{PoolCoding, Safety};
use mdm_api::protection::Protection;
use mdm_api::replication::GroupView;
use mdm_core::alerts::Counts;
use mdm_core::view::PoolCount;
use mdm_node::{LoginCounts, Stats};
use prometheus::{
    Encoder, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};

use crate::store_metrics::StoreMetrics;
use crate::volume_metrics::VolumeMetrics;

/// All metrics; cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    registry: Registry,
    gauges: Arc<Vec<(IntGauge, fn(&Stats) -> u64)>>,
    commands: IntCounterVec,
    alerts: IntGaugeVec,
    status: IntGaugeVec,
    pool_capacity: IntGaugeVec,
    pool_free: IntGaugeVec,
    pool_saved: IntGaugeVec,
    pool_thick: IntGaugeVec,
    pool_local_groups: IntGaugeVec,
    pool_coding: Vec<(IntGaugeVec, CodingFigure)>,
    recovery_age: IntGaugeVec,
    recovery_objective: IntGaugeVec,
    protected: IntGaugeVec,
    pub(crate) backup_stores: StoreMetrics,
    pub(crate) volumes: VolumeMetrics,
    dropped_messages: IntCounter,
    leader_changes: IntCounter,
    logins: IntCounterVec,
    persist_seconds: Histogram,
    step_seconds: Histogram,
}

/// Name, help and source of each gauge.
const GAUGES: [(&str, &str, fn(&Stats) -> u64); 17] = [
    ("leader", "1 if this MDM is the leader", |f| u64::from(f.leads)),
    ("raft_term", "Current Raft term", |f| f.term),
    ("raft_committed_index", "Index of the last committed Raft entry known to this MDM", |f| f.committed),
    ("raft_applied_index", "Index of the last Raft entry applied by this MDM", |f| f.applied),
    ("raft_dropped_messages", "Raft messages from other MDMs dropped as invalid or unexpected", |f| f.dropped_messages),
    ("map_revision", "Revision of the cluster map", |f| f.revision),
    ("members", "Metadata managers in the system", |f| f.members as u64),
    ("pgs_healthy", "Placement groups with all copies in sync", |f| f.healthy_pgs as u64),
    ("pgs_degraded", "Placement groups that are available but lack copies", |f| f.degraded_pgs as u64),
    ("pgs_dark", "Placement groups that are unavailable", |f| f.unavailable_pgs as u64),
    ("sds_connected", "Connected data servers", |f| f.connected_sds as u64),
    ("volumes", "Volumes", |f| f.volumes as u64),
    ("mappings", "Mappings", |f| f.mappings as u64),
    ("shares", "Volumes that are in use as shares", |f| f.shares as u64),
    ("connections", "Open control connections to this MDM", |f| f.connections as u64),
    ("followers", "Connections that receive cluster map updates from this MDM", |f| f.followers as u64),
    ("requests_waiting", "Requests waiting to be committed, or to take effect after the commit", |f| {
        (f.proposals + f.deferred) as u64
    }),
];

type CodingFigure = fn(&PoolCoding) -> u64;

const CODING_GAUGES: [(&str, &str, CodingFigure); 4] = [
    ("pool_coded_bytes", "Bytes of data that a storage pool has coded, as the leader sees it", |own| own.coded_bytes),
    ("pool_coding_saved_bytes", "Bytes of disk that erasure coding saves, as the leader sees it", |own| {
        own.saved_bytes
    }),
    (
        "pool_coding_left_bytes",
        "Bytes of coded data that have yet to get a new scheme, or to be mirrored again",
        |own| own.outdated_bytes,
    ),
    ("pool_coding_due_layers", "Chunk layers that are due, and could not be encoded or mirrored again", |own| {
        own.layers_due
    }),
];

impl Metrics {
    /// All at zero.
    pub fn new() -> anyhow::Result<Self> {
        let registry = Registry::new_custom(Some("ashlar_mdm".to_owned()), None).context("metrics")?;
        let mut gauges = Vec::new();
        for (name, help, source) in GAUGES {
            let gauge = IntGauge::new(name, help).context("metrics")?;
            registry.register(Box::new(gauge.clone())).context("metrics")?;
            gauges.push((gauge, source));
        }
        let commands = IntCounterVec::new(Opts::new("commands_total", "Commands applied"), &["kind", "result"])?;
        let about = "Current alerts, as the leader sees them; `scli alert list` shows the details";
        let alerts = IntGaugeVec::new(Opts::new("alerts", about), &["severity", "code"])?;
        let about = "1 for the state that `scli status` shows and 0 for the others, as the leader sees it";
        let status = IntGaugeVec::new(Opts::new("status", about), &["state"])?;
        let of_pools = |name, about| IntGaugeVec::new(Opts::new(name, about), &["protection_domain", "pool"]);
        let pool_capacity = of_pools(
            "pool_capacity_bytes",
            "Bytes of data that a storage pool can hold with all copies, as the leader sees it",
        )?;
        let pool_free = of_pools(
            "pool_free_bytes",
            "Bytes of data that can still be written to a storage pool, as the leader sees it",
        )?;
        let pool_saved = of_pools(
            "pool_saved_bytes",
            "Bytes of disk that compression saves in a storage pool, as the leader sees it",
        )?;
        let pool_thick =
            of_pools("pool_thick_bytes", "Sizes of a storage pool's thick volumes, as the leader sees them")?;
        registry.register(Box::new(pool_saved.clone()))?;
        registry.register(Box::new(pool_thick.clone()))?;
        let pool_local_groups = of_pools("pool_local_groups", "Placement groups of a storage pool's local volumes")?;
        registry.register(Box::new(pool_local_groups.clone()))?;
        let mut pool_coding = Vec::new();
        for (name, about, figure) in CODING_GAUGES {
            let gauge = of_pools(name, about)?;
            registry.register(Box::new(gauge.clone()))?;
            pool_coding.push((gauge, figure));
        }
        let of_groups = |name, about| IntGaugeVec::new(Opts::new(name, about), &["group", "role"]);
        let recovery_age =
            of_groups("replication_age_seconds", "Age of the data that a failover would give, as the leader sees it")?;
        let recovery_objective =
            of_groups("replication_rpo_seconds", "The age at which the alert `rpo_missed` begins")?;
        registry.register(Box::new(recovery_age.clone()))?;
        registry.register(Box::new(recovery_objective.clone()))?;
        let about = "Time of a volume's newest snapshot, backup, verified backup or recovery point";
        let protected = IntGaugeVec::new(Opts::new("volume_protected_timestamp_seconds", about), &["volume", "by"])?;
        registry.register(Box::new(protected.clone()))?;
        let backup_stores = StoreMetrics::new(&registry)?;
        let volumes = VolumeMetrics::new(&registry)?;
        let about = "Raft messages from other MDMs dropped as invalid or unexpected";
        let dropped_messages = IntCounter::new("raft_dropped_messages_total", about)?;
        let leader_changes = IntCounter::new("leader_changes_total", "Leader changes seen by this MDM")?;
        let about =
            "Logins at this MDM by result: accepted, wrong name or password, or rejected because of too many attempts";
        let logins = IntCounterVec::new(Opts::new("logins_total", about), &["result"])?;
        let buckets = prometheus::exponential_buckets(0.000_1, 2.0, 16)?;
        let options = HistogramOpts::new("log_persist_seconds", "Time to write and flush a batch of Raft log entries")
            .buckets(buckets);
        let persist_seconds = Histogram::with_opts(options)?;
        let options = HistogramOpts::new("step_seconds", "Time that the main thread took for one event");
        let step_seconds = Histogram::with_opts(options.buckets(daemon::metrics::STEP_BUCKETS_S.into()))?;
        registry.register(Box::new(step_seconds.clone()))?;
        registry.register(Box::new(commands.clone()))?;
        registry.register(Box::new(alerts.clone()))?;
        registry.register(Box::new(status.clone()))?;
        registry.register(Box::new(pool_capacity.clone()))?;
        registry.register(Box::new(pool_free.clone()))?;
        registry.register(Box::new(dropped_messages.clone()))?;
        registry.register(Box::new(leader_changes.clone()))?;
        registry.register(Box::new(persist_seconds.clone()))?;
        registry.register(Box::new(logins.clone()))?;
        let gauges = Arc::new(gauges);
        Ok(Self {
            registry,
            gauges,
            commands,
            alerts,
            status,
            pool_capacity,
            pool_free,
            pool_saved,
            pool_thick,
            pool_local_groups,
            pool_coding,
            recovery_age,
            recovery_objective,
            protected,
            backup_stores,
            volumes,
            dropped_messages,
            leader_changes,
            logins,
            persist_seconds,
            step_seconds,
        })
    }

    /// Takes the member's stats.
    pub(crate) fn set(&self, stats: &Stats) {
        for (gauge, source) in self.gauges.iter() {
            gauge.set(i64::try_from(source(stats)).unwrap_or(i64::MAX));
        }
        let count = |counter: &IntCounter, total: u64| counter.inc_by(total.saturating_sub(counter.get()));
        count(&self.dropped_messages, stats.dropped_messages);
        let LoginCounts { done, wrong, postponed } = stats.logins;
        for (result, total) in [("done", done), ("wrong", wrong), ("postponed", postponed)] {
            count(&self.logins.with_label_values(&[result]), total);
        }
    }

    /// Takes what is wrong at present; kinds that are over are not shown any more.
    pub(crate) fn set_alerts(&self, counts: &Counts) {
        self.alerts.reset();
        for ((severity, code), count) in counts {
            self.alerts
                .with_label_values(&[severity.word(), code.as_str()])
                .set(i64::try_from(*count).unwrap_or(i64::MAX));
        }
    }

    /// Takes the state of the data; a member that does not lead has none.
    pub(crate) fn set_status(&self, safety: Option<Safety>) {
        let Some(safety) = safety else { return self.status.reset() };
        for state in [Safety::Safe, Safety::AtRisk, Safety::Unavailable] {
            self.status.with_label_values(&[state.key()]).set(i64::from(state == safety));
        }
    }

    /// Takes the room of storage pools; those that are gone are not shown any more.
    pub(crate) fn set_room(&self, pools: &[PoolCount]) {
        self.pool_capacity.reset();
        self.pool_free.reset();
        self.pool_saved.reset();
        self.pool_thick.reset();
        self.pool_local_groups.reset();
        self.pool_coding.iter().for_each(|(gauge, _)| gauge.reset());
        for pool in pools {
            let labels = [pool.protection_domain.as_str(), pool.name.as_str()];
            let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
            self.pool_capacity.with_label_values(&labels).set(bytes(pool.room.capacity_bytes));
            self.pool_free.with_label_values(&labels).set(bytes(pool.room.free_bytes));
            self.pool_saved.with_label_values(&labels).set(bytes(pool.capacity.packed.saved_bytes()));
            self.pool_thick.with_label_values(&labels).set(bytes(pool.capacity.thick_bytes));
            self.pool_local_groups.with_label_values(&labels).set(pool.local_groups.cast_signed());
            for (gauge, figure) in &self.pool_coding {
                gauge.with_label_values(&labels).set(bytes(figure(&pool.coding)));
            }
        }
    }

    pub(crate) fn set_protection(&self, volumes: &[(&str, Protection)]) {
        self.protected.reset();
        for (name, own) in volumes {
            let times = [own.snapshot_s, own.backup_s, own.verified_s, own.recovery_point_s];
            for (by, time_s) in ["snapshot", "backup", "verified_backup", "replica"].into_iter().zip(times) {
                if let Some(time_s) = time_s {
                    self.protected.with_label_values(&[name, by]).set(time_s.cast_signed());
                }
            }
        }
    }

    /// Takes the replication groups. One without a recovery point has no age.
    pub(crate) fn set_replication(&self, groups: &[GroupView]) {
        self.recovery_age.reset();
        self.recovery_objective.reset();
        for GroupView { group, age_s, .. } in groups {
            let labels = [group.name.as_str(), mdm_view::replication::role(group)];
            let seconds = |seconds: u64| i64::try_from(seconds).unwrap_or(i64::MAX);
            self.recovery_objective.with_label_values(&labels).set(seconds(group.settings.rpo_s));
            if let Some(age_s) = age_s {
                self.recovery_age.with_label_values(&labels).set(seconds(*age_s));
            }
        }
    }

    /// A command was applied.
    pub(crate) fn applied(&self, kind: &str, refused: bool) {
        self.commands.with_label_values(&[kind, if refused { "refused" } else { "done" }]).inc();
    }

    pub(crate) fn leader_changed(&self) {
        self.leader_changes.inc();
    }

    /// A batch of the log became durable.
    pub(crate) fn persisted(&self, took: Duration) {
        self.persist_seconds.observe(took.as_secs_f64());
    }

    /// The member has taken an event.
    pub(crate) fn stepped(&self, took: Duration) {
        self.step_seconds.observe(took.as_secs_f64());
    }

    /// All of them, as Prometheus reads them.
    pub(crate) fn text(&self) -> anyhow::Result<Vec<u8>> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}
