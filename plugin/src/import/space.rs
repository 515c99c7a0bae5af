//! The space in the pool of an import: checked before each pass, and watched meanwhile.

use std::time::Duration;

use anyhow::ensure;
use mdm_api::command::{StoragePoolView, SystemView};
use mdm_api::ids::StoragePoolId;
use mdm_api::text::size;

use super::say;
use super::target::{TIMEOUT, temporary_name};
use crate::core::labels::Owner;
use crate::core::show::POOL_SPARE_BYTES;
use crate::system::System;

const PERIOD: Duration = Duration::from_secs(2);

fn find(view: &SystemView, pool: StoragePoolId) -> Option<&StoragePoolView> {
    view.storage_pools.iter().find(|view| view.pool.id == pool)
}

/// Fails if so much data does not fit. An import that filled the pool would make the writes of all its volumes hang.
pub fn require(view: &SystemView, pool: StoragePoolId, bytes: u64) -> anyhow::Result<()> {
    let Some(pool) = find(view, pool) else { return Ok(()) };
    let (needed, free) = (bytes + POOL_SPARE_BYTES, pool.free_for_data());
    ensure!(
        needed <= free,
        "the import needs {}, but pool {} has only {} free: add a disk, or remove volumes or snapshots",
        size(needed),
        pool.pool.name,
        size(free)
    );
    Ok(())
}

/// Says when the pool of the copy becomes full, because its writes then hang without an error. It ends only if it cannot print.
pub async fn watch(system: &System, name: &str) -> anyhow::Result<()> {
    let mut said = None;
    loop {
        tokio::time::sleep(PERIOD).await;
        let trouble = match system.view(TIMEOUT).await {
            Err(error) => Some(format!("The free space is unknown: {error}")),
            Ok(view) => {
                let volume = Owner::Docker.find(&view, &temporary_name(name)).filter(|volume| !volume.is_thick);
                let pool = volume.and_then(|volume| find(&view, volume.pool));
                pool.filter(|pool| pool.free_for_data() < POOL_SPARE_BYTES).map(|pool| {
                    format!(
                        "Pool {} is full, so writes hang until it has space. Add a disk, or remove volumes or snapshots. \
                         The old data is unchanged.",
                        pool.pool.name
                    )
                })
            }
        };
        if let Some(text) = trouble.as_ref().filter(|_| trouble != said) {
            say(text)?;
        }
        said = trouble;
    }
}
