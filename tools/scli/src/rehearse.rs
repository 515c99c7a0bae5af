//! `scli rehearse`: a data server or a zone behaves as if it had failed, while a volume that is made for it is written and read.
//!
//! Always true: nothing of it is left, however it ends. What a killed one leaves, the next one removes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ::backup::restore::Sink;
use ::backup::save::Source;
use ::backup::volume::Volume;
use anyhow::{Context, bail, ensure};
use clap::{Arg, ArgMatches, Command};
use mdm_api::advice::{Advice, Finding, Plan, Question};
use mdm_api::command::{
    AdminCommand, CommandAnswer, ObjectRef, PoolRoom, Query, QueryAnswer, StoragePoolView, SystemView,
};
use mdm_api::ids::{SdsId, VolumeId};
use mdm_api::layout::LayoutKind;
use mdm_api::limits::REHEARSAL_MS;
use mdm_api::model::{AccessMode, Sds, StoragePool};
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::space::UNIT_BYTES;
use mdm_api::zone::ZoneCommand;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::answer;
use crate::ask::{self, Outcome};
use crate::host::{Claim, Host, Served, claim};
use crate::session::Session;
use crate::signals::unless_interrupted;

/// The command's name.
pub const NAME: &str = "rehearse";
/// On a volume that is only there for a rehearsal.
const LABEL: &str = "rehearsal";
/// Writers at a time, each with a part of the chunks.
const WRITERS: u64 = 8;
/// Between two writes of one of them: clients hardly notice them.
const PACE: Duration = Duration::from_millis(5);
/// Chunks that are written. Consecutive ones lie in different placement groups.
const CHUNKS_MAX: u64 = 1024;
/// What is written of each.
const BLOCK_BYTES: usize = 4096;
/// How often the system is looked at.
const PAUSE: Duration = Duration::from_millis(200);
/// The server is missed within this, or it has not fallen silent.
const MISSED_WITHIN: Duration = Duration::from_millis(2 * REHEARSAL_MS);
/// All copies are complete again within this.
const COMPLETE_WITHIN: Duration = Duration::from_secs(120);

pub fn command() -> Command {
    Command::new(NAME)
        .about("Rehearse the failure of a data server or a zone, and measure how long writes wait")
        .arg(Arg::new("sds").help("The data server or zone; default: the first server that `scli can stop` allows"))
        .after_help(
            "The server, or each server of the zone, stops responding for 5 seconds. Writes of all volumes pause for a moment, as in a real failure. Needs the role \
             Administrator. Run it on a host with a data client.",
        )
}

/// Carries it out.
pub async fn run(matches: &ArgMatches, given: &ArgMatches) -> anyhow::Result<Outcome> {
    let session = Session::open(matches)?;
    let view = ask::system_view(&session).await?;
    if let Some(project) = &view.scope {
        bail!(mdm_api::project::outside_project(project));
    }
    let host = Host::find(&view)?;
    let failure = match choose(&session, &view, given.get_one::<String>("sds").map(String::as_str)).await? {
        Ok(failure) => failure,
        Err(refusal) => return Ok(answer::advice(refusal)),
    };
    remove_remains(&session, &host, &view).await?;
    let pool = pool_of(&view, &failure)?;
    let (chunks, pool) = (chunks(pool.pool.pg_count, pool.data_room()), &pool.pool);
    ensure!(
        chunks > 0,
        "storage pool {} has no free space for the test volume: add devices or remove volumes",
        pool.name
    );
    let (volume, _claimed) = add_volume(&session, pool, chunks).await?;
    let rehearsed = match host.serve(&session, volume, AccessMode::ReadWrite).await {
        Ok(served) => {
            let served = served.ours();
            let rehearsed = rehearse(&session, &failure, pool, chunks, &served).await;
            host.release(&session, served).await.and(rehearsed)
        }
        Err(error) => Err(error),
    };
    let removed = remove(&session, volume).await;
    let seen = rehearsed?;
    removed?;
    Ok(seen.outcome(&failure))
}

/// What is to fail.
struct Failure {
    /// `sds` or `zone`.
    noun: &'static str,
    name: String,
    object: ObjectRef,
    servers: Vec<SdsId>,
    order: AdminCommand,
}

impl Failure {
    fn of_server(sds: &Sds) -> Self {
        let object = ObjectRef(sds.id.to_string());
        let order = AdminCommand::RehearseFailure { sds: object.clone() };
        Self { noun: "sds", name: sds.name.clone(), object, servers: vec![sds.id], order }
    }

    fn of_zone(view: &SystemView, text: &str) -> Option<Self> {
        let zone = view.system.zones.find(text)?;
        let servers = view.sds.iter().filter(|sds| sds.zone == Some(zone)).map(|sds| sds.id).collect();
        let object = ObjectRef(zone.to_string());
        let order = AdminCommand::Zone(ZoneCommand::Rehearse { zone: object.clone() });
        Some(Self { noun: "zone", name: view.system.zones.name(zone).to_owned(), object, servers, order })
    }
}

/// The server or zone that is meant, or why it must not fail now.
async fn choose(session: &Session, view: &SystemView, name: Option<&str>) -> anyhow::Result<Result<Failure, Advice>> {
    let is_meant = |sds: &&Sds| match name {
        Some(name) => ask::means(name, &sds.name, sds.id),
        None => sds.connected && view.devices.iter().any(|device| device.device.sds == sds.id),
    };
    let mut meant = Vec::from_iter(view.sds.iter().filter(is_meant).map(Failure::of_server));
    if meant.is_empty() {
        meant.extend(name.and_then(|name| Failure::of_zone(view, name)));
    }
    let mut refusal = None;
    for failure in meant {
        let question = Question { plan: Plan::Stop, objects: vec![failure.object.clone()] };
        let QueryAnswer::May(advice) = ask::query(session, Query::May(question)).await? else {
            bail!("unexpected answer")
        };
        if advice.may {
            return Ok(Ok(failure));
        }
        refusal.get_or_insert(advice);
    }
    match (refusal, name) {
        (Some(refusal), _) => Ok(Err(refusal)),
        (None, Some(name)) => bail!("there is no data server or zone {name}: see `scli sds list` and `scli zone list`"),
        (None, None) => bail!("there is no data server with a device"),
    }
}

fn pool_of<'a>(view: &'a SystemView, failure: &Failure) -> anyhow::Result<&'a StoragePoolView> {
    let device = view.devices.iter().map(|own| &own.device).find(|device| failure.servers.contains(&device.sds));
    let device = device.with_context(|| format!("{} has no device", failure.name))?;
    view.storage_pools
        .iter()
        .find(|pool| pool.pool.id == device.pool)
        .context("the server's storage pool no longer exists")
}

/// Chunks of the test volume: one for each placement group, unless the pool is too small. The writes take at most half of its free space.
fn chunks(pg_count: u32, room: PoolRoom) -> u64 {
    u64::from(pg_count).min(CHUNKS_MAX).min(room.capacity_bytes / CHUNK_BYTES).min(room.free_bytes / 2 / UNIT_BYTES)
}

async fn add_volume(session: &Session, pool: &StoragePool, chunks: u64) -> anyhow::Result<(VolumeId, Claim)> {
    let mut number = [0; 8];
    getrandom::fill(&mut number).context("cannot get random numbers from the kernel")?;
    let add = AdminCommand::AddVolume {
        name: format!("rehearsal-{:016x}", u64::from_le_bytes(number)),
        storage_pool: Some(ObjectRef(pool.id.to_string())),
        size_bytes: chunks * CHUNK_BYTES,
        labels: [(LABEL.to_owned(), "yes".to_owned())].into(),
    };
    // The rehearsal needs a chunk in each group of the pool.
    let add = add.with_layout_in(pool, Some(LayoutKind::Striped));
    let CommandAnswer::Volume { id, .. } = ask::command(session, add).await? else { bail!("unexpected answer") };
    Ok((id, claim(id)?.context("another command is using the test volume")?))
}

async fn remove(session: &Session, volume: VolumeId) -> anyhow::Result<()> {
    let volume = ObjectRef(volume.to_string());
    ask::command(session, AdminCommand::RemoveVolume { volume, only_snapshot: false }).await.map(drop)
}

/// Removes volumes of rehearsals that were killed on this host.
async fn remove_remains(session: &Session, host: &Host, view: &SystemView) -> anyhow::Result<()> {
    let is_remains = |volume: &&mdm_api::model::Volume| {
        volume.labels.contains_key(LABEL) && volume.name.starts_with("rehearsal-") && !volume.removing
    };
    for volume in view.volumes.iter().filter(is_remains) {
        let mut clients = view.mappings.iter().filter(|mapping| mapping.volume == volume.id).map(|mapping| mapping.sdc);
        // Another host may still work with it; so may another command of this one.
        let client = clients.next();
        if client.is_some_and(|sdc| sdc != host.sdc) || claim(volume.id)?.is_none() {
            continue;
        }
        if client.is_some() {
            host.unmap(session, volume.id).await?;
        }
        remove(session, volume.id).await?;
    }
    Ok(())
}

/// What is counted while the volume is written.
#[derive(Default)]
struct Counts {
    is_over: AtomicBool,
    writes: AtomicU64,
    longest_us: AtomicU64,
}

/// What a rehearsal has shown.
struct Seen {
    writes: u64,
    longest: Duration,
    complete_after: Duration,
}

impl Seen {
    fn outcome(&self, Failure { noun, name, .. }: &Failure) -> Outcome {
        let Self { writes, longest, complete_after } = self;
        let seconds = REHEARSAL_MS / 1000;
        let findings = vec![
            Finding::new("Writes", format!("None failed. The longest wait was {:.2} s.", longest.as_secs_f64())),
            Finding::new(
                "Copies",
                format!("All were complete again {:.0} s after {name} was back.", complete_after.as_secs_f64().ceil()),
            ),
            Finding::new("Content", format!("Every block holds the data last written to it, after {writes} writes.")),
        ];
        let object = json!({
            *noun: name,
            "longest_wait_ms": longest.as_millis() as u64,
            "complete_after_ms": complete_after.as_millis() as u64,
            "writes": writes,
        });
        answer::report(
            format!("{name} did not respond for {seconds} s, and all volumes stayed available."),
            findings,
            object,
        )
    }
}

async fn rehearse(
    session: &Session,
    failure: &Failure,
    pool: &StoragePool,
    chunks: u64,
    served: &Served,
) -> anyhow::Result<Seen> {
    let counts = Arc::new(Counts::default());
    let volume = Arc::new(Volume::connect(PathBuf::from(&served.socket), served.export.clone(), None)?);
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS.min(chunks) {
        let (volume, counts) = (volume.clone(), counts.clone());
        let own: Vec<u64> = (writer..chunks).step_by(WRITERS as usize).collect();
        writers.spawn_blocking(move || write_until_over(&volume, &own, &counts));
    }
    let watched = async {
        tokio::select! {
            complete_after = watch(session, failure, pool, chunks, &counts) => complete_after,
            Some(ended) = writers.join_next() => {
                ended??;
                bail!("the test writes stopped before the rehearsal was complete")
            }
        }
    };
    let watched = unless_interrupted(watched).await;
    counts.is_over.store(true, Ordering::Relaxed);
    while let Some(ended) = writers.join_next().await {
        ended??;
    }
    Ok(Seen {
        complete_after: watched?,
        writes: counts.writes.load(Ordering::Relaxed),
        longest: Duration::from_micros(counts.longest_us.load(Ordering::Relaxed)),
    })
}

/// Writes one block after the other, again and again. At the end each has what was written last.
fn write_until_over(volume: &Volume, chunks: &[u64], counts: &Counts) -> anyhow::Result<()> {
    let mut rounds = vec![0_u64; chunks.len()];
    let is_over = || counts.is_over.load(Ordering::Relaxed);
    while !is_over() {
        for (chunk, round) in chunks.iter().zip(&mut rounds) {
            let begun = Instant::now();
            volume.write(chunk * CHUNK_BYTES, &block(*chunk, *round + 1)).context("a write failed")?;
            *round += 1;
            counts.longest_us.fetch_max(begun.elapsed().as_micros() as u64, Ordering::Relaxed);
            counts.writes.fetch_add(1, Ordering::Relaxed);
            if is_over() {
                break;
            }
            std::thread::sleep(PACE);
        }
    }
    let mut found = vec![0; BLOCK_BYTES];
    for (chunk, round) in chunks.iter().zip(rounds) {
        volume.read(chunk * CHUNK_BYTES, &mut found).context("a read failed")?;
        ensure!(
            round == 0 || found == block(*chunk, round),
            "a block does not hold the data last written to it: run `scli storage-pool verify`, and keep the logs of all data servers"
        );
    }
    Ok(())
}

/// Every write has a content of its own.
fn block(chunk: u64, round: u64) -> Vec<u8> {
    let words = 0..BLOCK_BYTES as u64 / 8;
    words.flat_map(|word| ((chunk << 48) ^ (round << 16) ^ word).to_le_bytes()).collect()
}

/// Has the servers fail, and waits until all is as before. Says how long that took once it was back.
async fn watch(
    session: &Session,
    failure: &Failure,
    pool: &StoragePool,
    chunks: u64,
    counts: &Counts,
) -> anyhow::Result<Duration> {
    // The first write of a chunk takes longer than later ones.
    while counts.writes.load(Ordering::Relaxed) < 2 * chunks {
        tokio::time::sleep(PAUSE).await;
    }
    let before = look(session, failure, pool).await?.missing;
    counts.longest_us.store(0, Ordering::Relaxed);
    ask::command(session, failure.order.clone()).await?;
    let ordered = Instant::now();
    while look(session, failure, pool).await?.is_connected {
        ensure!(ordered.elapsed() < MISSED_WITHIN, "{} did not disconnect: see its log", failure.name);
        tokio::time::sleep(PAUSE).await;
    }
    let mut back = None;
    loop {
        let now = look(session, failure, pool).await?;
        if now.is_connected {
            let back = back.get_or_insert_with(Instant::now);
            if now.missing <= before {
                return Ok(back.elapsed());
            }
        }
        ensure!(
            ordered.elapsed() < COMPLETE_WITHIN,
            "the copies are not complete after {} minutes: see `scli status`",
            COMPLETE_WITHIN.as_secs() / 60
        );
        tokio::time::sleep(PAUSE).await;
    }
}

/// How the servers and their pool do.
struct Look {
    is_connected: bool,
    /// Placement groups that lack a copy.
    missing: u32,
}

async fn look(session: &Session, failure: &Failure, pool: &StoragePool) -> anyhow::Result<Look> {
    let view = ask::system_view(session).await?;
    let pool = view
        .storage_pools
        .iter()
        .find(|known| known.pool.id == pool.id)
        .context("the storage pool no longer exists")?;
    let is_connected = view.sds.iter().filter(|known| failure.servers.contains(&known.id)).all(|known| known.connected);
    Ok(Look { is_connected, missing: pool.degraded_pgs + pool.unavailable_pgs })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_test_volume_fits_a_small_pool_and_fills_none() {
        let of = |capacity_mib: u64, free_mib: u64| {
            chunks(1024, PoolRoom { capacity_bytes: capacity_mib << 20, free_bytes: free_mib << 20 })
        };
        assert_eq!([of(5000, 4000), of(890, 870), of(5000, 10), of(5000, 0)], [1024, 890, 80, 0]);
    }

    #[test]
    fn no_two_writes_have_the_same_content() {
        let all = (0..8).flat_map(|chunk| (1..8).map(move |round| block(chunk, round)));
        assert_eq!(all.collect::<BTreeSet<_>>().len(), 56);
    }
}
