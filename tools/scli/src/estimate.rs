//! `scli storage-pool estimate`: waits until all devices have compressed their samples, and prints the result.

use std::time::Duration;

use anyhow::{Context, bail};
use mdm_api::capacity::{ESTIMATE_S, Estimate};
use mdm_api::ids::StoragePoolId;
use mdm_api::text::size;

use crate::ask::{Outcome, system_view};
use crate::session::Session;

const POLL: Duration = Duration::from_millis(500);

/// The estimate that was just asked for.
pub async fn wait(session: &Session, pool: StoragePoolId) -> anyhow::Result<Outcome> {
    let until = tokio::time::Instant::now() + Duration::from_secs(ESTIMATE_S);
    while tokio::time::Instant::now() < until {
        let view = system_view(session).await?;
        let own = view.storage_pools.iter().find(|own| own.pool.id == pool).context("the storage pool was removed")?;
        if let Some(estimate) = own.capacity.estimate {
            let mut fields = vec![("id", pool.to_string()), ("ratio", format!("{:.2}", estimate.ratio()))];
            let figures = [
                ("chunks", estimate.layers),
                ("used_bytes", estimate.used_bytes),
                ("saving_bytes", estimate.saving_bytes),
            ];
            fields.extend(figures.map(|(name, figure)| (name, figure.to_string())));
            let mut text = describe(&estimate, own.pool.copies);
            if let saved @ 1.. = own.capacity.packed.saved_bytes() {
                text += &format!(" That is in addition to the {} that compression saves already.", size(saved));
            }
            return Ok(Outcome::Done { text, fields });
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("not all devices have completed the estimate: see `scli status`, and try again")
}

fn describe(estimate: &Estimate, copies: u8) -> String {
    if estimate.layers == 0 {
        return "storage-pool estimate: the working devices of this pool have no data.".to_owned();
    }
    if estimate.saving_bytes == 0 {
        return format!(
            "storage-pool estimate: no space would come free, by a sample of {} chunks. The data does not compress, is compressed already, or belongs to thick volumes.",
            estimate.layers
        );
    }
    format!(
        "storage-pool estimate: ratio {:.2}, from a sample of {} chunks. Of {} of disk in use, about {} would come free: space for {} of data.",
        estimate.ratio(),
        estimate.layers,
        size(estimate.used_bytes),
        size(estimate.saving_bytes),
        size(estimate.saving_bytes / u64::from(copies)),
    )
}
