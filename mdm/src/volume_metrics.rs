//! How full the file systems of volumes are, who uses them, and how local they are, for Prometheus.

use mdm_api::file_system::{FileSystemView, Fill};
use mdm_api::model::Volume;
use prometheus::{GaugeVec, IntGaugeVec, Opts, Registry};

/// A name, what it says, and its value.
type Figure = (&'static str, &'static str, fn(&Fill) -> u64);

const FIGURES: [Figure; 5] = [
    ("volume_filesystem_size_bytes", "Size of a volume's file system", |own| own.size_bytes),
    ("volume_filesystem_used_bytes", "Space that a volume's files take", |own| own.used_bytes),
    ("volume_filesystem_free_bytes", "Space that every user can still write to a volume", |own| own.available_bytes),
    ("volume_filesystem_inodes", "Inodes of a volume's file system", |own| own.inodes),
    ("volume_filesystem_used_inodes", "Inodes that a volume's files take", |own| own.used_inodes),
];

/// One gauge for each of the figures, one for the users, and one for local volumes.
#[derive(Clone)]
pub(crate) struct VolumeMetrics {
    figures: Vec<IntGaugeVec>,
    users: IntGaugeVec,
    local: GaugeVec,
}

impl VolumeMetrics {
    pub(crate) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |name: &str, about: &str, labels: &[&str]| {
            let gauge = IntGaugeVec::new(Opts::new(name, about), labels)?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        let figures = FIGURES.iter().map(|(name, about, _)| gauge(name, about, &["volume"]));
        let about = "The part of a local volume's data that is served on the host of its user";
        let local = GaugeVec::new(Opts::new("volume_local_ratio", about), &["volume"])?;
        registry.register(Box::new(local.clone()))?;
        let about = "1 if a container, service or pod that uses a volume runs, and 0 if it is stopped";
        Ok(Self {
            figures: figures.collect::<Result<_, _>>()?,
            users: gauge("volume_user_running", about, &["volume", "kind", "name"])?,
            local,
        })
    }

    pub(crate) fn set_local(&self, percents: &[(&Volume, u8)]) {
        self.local.reset();
        for (volume, percent) in percents {
            self.local.with_label_values(&[&volume.name]).set(f64::from(*percent) / 100.0);
        }
    }

    pub(crate) fn set(&self, volumes: &[(&Volume, FileSystemView)]) {
        for (gauge, (_, _, figure)) in self.figures.iter().zip(FIGURES) {
            gauge.reset();
            for (volume, fill) in volumes.iter().filter_map(|(volume, known)| Some((volume, known.fill.as_ref()?))) {
                gauge.with_label_values(&[&volume.name]).set(i64::try_from(figure(fill)).unwrap_or(i64::MAX));
            }
        }
        self.users.reset();
        for (volume, known) in volumes {
            for (_, user) in known.named_users() {
                // A service may be on several hosts.
                let gauge = self.users.with_label_values(&[volume.name.as_str(), user.kind.word(), user.name.as_str()]);
                gauge.set(gauge.get().max((!user.is_stopped).into()));
            }
        }
    }
}
