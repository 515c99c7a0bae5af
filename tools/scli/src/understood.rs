//! What the system has understood of a new or changed policy, of a lock, and of erasure coding. Much can be typed that is valid and means something else.

use std::time::Duration;

use anyhow::Context;
use mdm_api::command::SystemView;
use mdm_api::ids::{PolicyId, StoragePoolId, VolumeId};
use mdm_api::policy::Policy;
use mdm_view::jobs::{retention, schedule};
use mdm_view::rows::{date, span};
use tokio::time::{Instant, sleep};

use crate::ask::system_view;
use crate::session::Session;

/// The leader plans the first run of a policy with a calendar within a moment.
const PLANNED_WITHIN: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

/// Lines that follow the word that the command is done. Warnings go to standard error.
pub async fn policy(session: &Session, id: PolicyId) -> String {
    let (policy, view) = match planned(session, id).await {
        Ok(found) => found,
        Err(error) => return format!("\nIts settings cannot be shown now: {error:#}"),
    };
    let (name, settings) = (&policy.name, &policy.settings);
    let count = view.volumes.iter().filter(|volume| policy.covers(volume)).count();
    if count == 0 {
        let label = settings.label.as_ref().map(|label| format!(": none has exactly the label '{label}'"));
        let label = label.unwrap_or_default();
        eprintln!("scli: the policy has no volumes{label}. Add one with `scli policy attach {name} --volume VOLUME`");
    }
    let is_unknown =
        |store: &&String| view.extra.backup_stores.iter().any(|own| own.name == **store && own.clients.is_empty());
    if let Some(store) = settings.store.as_ref().filter(is_unknown) {
        eprintln!(
            "scli: no connected data client has the store {store}, so no backups can be made. `scli backup-store list` \
             shows the stores; add `{}` to sdc.toml if it is new, or correct the name with `scli policy set --store`",
            mdm_api::text::store_table(store)
        );
    }
    let work = match &settings.store {
        Some(store) if settings.verifies => format!("makes verified backups in the store {store}"),
        Some(store) => format!("makes backups in the store {store}"),
        None if settings.is_locked => "takes locked snapshots".to_owned(),
        None => "takes snapshots".to_owned(),
    };
    let next = match policy.next_run_s {
        _ if policy.is_paused => "It is paused".to_owned(),
        0 => "`scli policy list` will show its next run".to_owned(),
        next_s => format!("Its next run is at {}", date(next_s)),
    };
    let volumes = if count == 1 { "1 volume".to_owned() } else { format!("{count} volumes") };
    format!(
        "\nPolicy {name} {work} {}, and keeps {}.\nIt has {volumes}. {next}.",
        schedule(settings),
        retention(settings)
    )
}

async fn planned(session: &Session, id: PolicyId) -> anyhow::Result<(Policy, SystemView)> {
    let deadline = Instant::now() + PLANNED_WITHIN;
    loop {
        let view = system_view(session).await?;
        let policy =
            view.policies.iter().find(|own| own.policy.id == id).context("it has been removed")?.policy.clone();
        if policy.next_run_s > 0 || policy.is_paused || Instant::now() > deadline {
            return Ok((policy, view));
        }
        sleep(PAUSE).await;
    }
}

/// A line with the end of a new snapshot's lock: `6m` is six minutes.
pub async fn lock(session: &Session, snapshot: VolumeId) -> String {
    let end = |view: SystemView| view.volumes.iter().find(|own| own.id == snapshot)?.locked_until();
    match system_view(session).await.map(end) {
        Ok(end_s) => end_s.map(|end_s| format!("\nThe lock ends at {}.", date(end_s))).unwrap_or_default(),
        Err(error) => format!("\nThe end of its lock cannot be shown now: {error:#}"),
    }
}

/// A line with the scheme that a pool has now, which `auto` has chosen.
pub async fn coding(session: &Session, id: StoragePoolId) -> String {
    let view = match system_view(session).await {
        Ok(view) => view,
        Err(error) => return format!("\nIts scheme cannot be shown now: {error:#}"),
    };
    let Some(pool) = view.storage_pools.iter().map(|own| &own.pool).find(|pool| pool.id == id) else {
        return String::new();
    };
    let name = &pool.name;
    match pool.scheme().zip(pool.extra.coding) {
        Some((scheme, coding)) => format!(
            "\nPool {name} encodes data with {scheme} once it has not changed for {}. `scli storage-pool show {name}` shows the progress.",
            span(coding.code_after_s)
        ),
        None if view.pool_coding(id).is_some() => {
            format!("\nPool {name} mirrors its coded data again. `scli storage-pool show {name}` shows the progress.")
        }
        None => format!("\nErasure coding is off in pool {name}."),
    }
}
