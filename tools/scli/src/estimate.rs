//! `scli storage-pool estimate`: waits until all devices have measured their samples, and prints the result.

use std::time::Duration;

use anyhow::{Context, bail};
use mdm_api::advice::Finding;
use mdm_api::capacity::ESTIMATE_S;
use mdm_api::coding::Scheme;
use mdm_api::command::{StoragePoolView, SystemView};
use mdm_api::ids::StoragePoolId;
use mdm_view::coding_estimate::Forecast;
use mdm_view::space::compression_in_words;

use crate::ask::{Outcome, system_view};
use crate::session::Session;

const POLL: Duration = Duration::from_millis(500);

/// The estimate of compression that was just asked for.
pub async fn wait(session: &Session, pool: StoragePoolId) -> anyhow::Result<Outcome> {
    let (estimate, own) = poll(session, pool, |_, own| own.capacity.estimate).await?;
    let mut fields = vec![("id", pool.to_string()), ("ratio", format!("{:.2}", estimate.ratio()))];
    let figures =
        [("chunks", estimate.layers), ("used_bytes", estimate.used_bytes), ("saving_bytes", estimate.saving_bytes)];
    fields.extend(figures.map(|(name, figure)| (name, figure.to_string())));
    let words = compression_in_words(&estimate, own.pool.copies, own.capacity.packed.saved_bytes());
    let text = format!("storage-pool estimate: {words}");
    Ok(Outcome::Done { text, fields })
}

/// The same of erasure coding. `None` stands for the scheme `auto`.
pub async fn wait_for_coding(
    session: &Session,
    pool: StoragePoolId,
    scheme: Option<Scheme>,
) -> anyhow::Result<Outcome> {
    let (estimate, _) = poll(session, pool, |view, _| view.extra.coding_estimates.get(&pool).cloned()).await?;
    let forecast = Forecast::of(&estimate, scheme).context("the pool's number of copies has changed: try again")?;
    let ((heading, lines), mut object) = (forecast.text(), forecast.json());
    object["id"] = pool.to_string().into();
    let findings = lines.into_iter().map(|(title, text)| Finding::new(title, text)).collect();
    Ok(crate::answer::report(heading, findings, object))
}

async fn poll<T>(
    session: &Session,
    pool: StoragePoolId,
    result: impl Fn(&SystemView, &StoragePoolView) -> Option<T>,
) -> anyhow::Result<(T, StoragePoolView)> {
    let until = tokio::time::Instant::now() + Duration::from_secs(ESTIMATE_S);
    while tokio::time::Instant::now() < until {
        let view = system_view(session).await?;
        let own = view.storage_pools.iter().find(|own| own.pool.id == pool).context("the storage pool was removed")?;
        if let Some(found) = result(&view, own) {
            return Ok((found, own.clone()));
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("not all devices have completed the estimate: see `scli status`, and try again")
}
