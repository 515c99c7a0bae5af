//! Which volumes of a seed are local. Half of the seeds mix both layouts.

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::layout::{BAND_BYTES_MIN, LayoutKind};

use crate::plan::Plan;
use crate::rng::{Rng, mix};

/// The layouts of a system's volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layouts {
    /// All are striped.
    #[default]
    Striped,
    /// The first one is local, and so is every second other one. The number says which, and where.
    Mixed(u64),
    /// All are local, and led by the first data server.
    Local,
}

impl Layouts {
    pub(crate) fn draw(seed: u64) -> Self {
        // Low seeds are named in tests, and keep their runs.
        if seed >> 32 != 0 && Rng::new(seed ^ 0x4c41_594f).one_in(2) { Self::Mixed(seed) } else { Self::Striped }
    }

    /// True if the first pool gets the default `local` once it has its volumes. That applies to later ones, to restores and to replicas.
    pub(crate) fn has_local_default(self) -> bool {
        matches!(self, Self::Mixed(seed) if Rng::new(seed ^ 0x4445_4641).one_in(3))
    }
}

pub(crate) fn local_by_default(pool: &str) -> AdminCommand {
    AdminCommand::ConfigureStoragePool {
        storage_pool: pool.into(),
        copies: 0,
        min_isr: 0,
        rebuild: None,
        media: None,
        discard: None,
        compress: None,
        pack_after_s: None,
        layout: Some(LayoutKind::Local),
        accepts_no_spare: false,
    }
}

/// Adds a volume whose bands are as small as they can be. `near` is the place of the data server that is to lead its groups.
pub(crate) fn local_volume(name: &str, pool: Option<ObjectRef>, size_bytes: u64, near: Option<usize>) -> AdminCommand {
    AdminCommand::AddLocalVolume {
        name: name.to_owned(),
        storage_pool: pool,
        size_bytes,
        labels: BTreeMap::new(),
        near: near.map(|place| ObjectRef(format!("sds{place}"))),
        band_bytes_max: Some(BAND_BYTES_MIN),
        or_striped: false,
    }
}

/// Adds a volume that is striped, unless its pool has another default.
pub(crate) fn striped_volume(name: &str, pool: Option<ObjectRef>, size_bytes: u64) -> AdminCommand {
    AdminCommand::AddVolume { name: name.to_owned(), storage_pool: pool, size_bytes, labels: BTreeMap::new() }
}

impl Plan {
    /// Adds a volume in the layout that the seed has for this name and size.
    pub(crate) fn add_volume(&self, name: &str, pool: Option<ObjectRef>, size_bytes: u64) -> AdminCommand {
        match self.layouts {
            Layouts::Striped => striped_volume(name, pool, size_bytes),
            Layouts::Local => local_volume(name, pool, size_bytes, Some(0)),
            Layouts::Mixed(seed) => {
                let mut rng = Rng::new(name.bytes().fold(seed ^ size_bytes, |sum, byte| mix(sum ^ u64::from(byte))));
                if name == "v0" || rng.one_in(2) {
                    let near = rng.index(self.sds);
                    local_volume(name, pool, size_bytes, (!rng.one_in(4)).then_some(near))
                } else {
                    striped_volume(name, pool, size_bytes)
                }
            }
        }
    }
}
