//! The state of backup stores, for Prometheus.

use mdm_api::backup_store::{StoreCheck, StoreView};
use prometheus::{IntGaugeVec, Opts, Registry};

/// A name, what it says, and its value if that is known.
type Figure = (&'static str, &'static str, fn(&StoreCheck) -> Option<u64>);

const FIGURES: [Figure; 7] = [
    ("backup_store_reachable", "1 if all data clients that have a backup store can use it", |own| {
        Some(own.problem.is_none().into())
    }),
    ("backup_store_checked_timestamp_seconds", "Time of a backup store's last check", |own| Some(own.checked_s)),
    ("backup_store_free_bytes", "Free space of a backup store that is a directory", |own| own.free_bytes),
    ("backup_store_size_bytes", "Size of a backup store", |own| Some(own.contents.as_ref()?.size_bytes)),
    ("backup_store_backups", "Backups in a store", |own| Some(own.contents.as_ref()?.backups)),
    ("backup_store_damaged_backups", "Backups in a store that cannot be restored completely", |own| {
        Some(own.contents.as_ref()?.damaged_count)
    }),
    ("backup_store_cleanup_blocked", "1 if the space of a store's removed backups cannot be freed", |own| {
        Some(own.contents.as_ref()?.cleanup_problem.is_some().into())
    }),
];

/// One gauge for each of the figures.
#[derive(Clone)]
pub(crate) struct StoreMetrics(Vec<IntGaugeVec>);

impl StoreMetrics {
    pub(crate) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |(name, about, _): &Figure| {
            let gauge = IntGaugeVec::new(Opts::new(*name, *about), &["store"])?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        FIGURES.iter().map(gauge).collect::<Result<_, _>>().map(Self)
    }

    /// A store that nobody has checked has no figures.
    pub(crate) fn set(&self, stores: &[StoreView]) {
        for (gauge, (_, _, figure)) in self.0.iter().zip(FIGURES) {
            gauge.reset();
            for store in stores.iter().filter(|store| store.check.checked_s > 0) {
                if let Some(value) = figure(&store.check) {
                    gauge.with_label_values(&[&store.name]).set(i64::try_from(value).unwrap_or(i64::MAX));
                }
            }
        }
    }
}
