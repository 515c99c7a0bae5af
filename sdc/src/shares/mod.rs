//! Shares on this host: those that it serves, and those that it uses.
//!
//! ```text
//! kernel NFS ─▶ `user` ══ TLS ══ `port` ─▶ `relay` ─▶ Ganesha ─ ext4 ─ volume
//! └─ a network namespace ─┘                `owner` ─▶ └─ `server`, in namespaces of its own ─┘
//! ```
//!
//! Always true: no thread of the daemon waits for a share in a way that a kill could not end. The next daemon, which
//! would serve that wait, could then never start.

mod demand;
mod mount;
mod namespace;
mod owner;
mod port;
mod process;
mod records;
mod relay;
mod rivals;
mod rpc;
pub mod server;
mod user;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail};
use mdm_api::command::{Query, QueryAnswer};
use mdm_api::control::{Request, Response};
use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::ids::{SystemId, VolumeId};
use mdm_api::map::ClusterMap;
use mdm_api::share::{OWNED_MAX, OwnerStage, ShareAssignments, ShareReport};
use sdc_api::{LocalAnswer, LocalError, LocalErrorCode, LocalVolume};
use sdc_client::runner::IDLE_REPORT_MS;
use sdc_client::runtime::Cluster;
use sdc_client::share::{FINISH_MS, REPORT_MS};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use self::owner::OwnerHandle;
use self::port::Port;
use self::user::User;
use crate::config::Config;
use crate::manager::Manager;

/// The pause between two reports while a share waits for its owner, and the least pause at all.
const BUSY_REPORT: Duration = Duration::from_millis(200);
const REPORT_PAUSE_MIN: Duration = Duration::from_millis(20);
/// A report must fit in one message, so all reasons of failures together get so many bytes.
const REASONS_BYTES_MAX: usize = 4096;
/// How long a tool's request waits for the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// A host that has given its shares up takes none for so long.
const RESIGNED: Duration = Duration::from_secs(120);
/// How long a server may take to answer its last calls.
const FINISH: Duration = Duration::from_millis(FINISH_MS);
/// A loss of locks is reported for so long.
const LOSS_REPORTED: Duration = Duration::from_secs(600);

/// All shares of this host.
pub(crate) struct Shares {
    directory: PathBuf,
    cgroup: Option<String>,
    is_in_pod: bool,
    table: Mutex<Table>,
    /// Of the last assignments.
    revision: watch::Sender<Revision>,
    report_now: Notify,
    /// The daemon is about to exit.
    is_ending: AtomicBool,
}

#[derive(Default)]
struct Table {
    owners: BTreeMap<(VolumeId, AttachGeneration), OwnerHandle>,
    /// Also with the reason why one could not be set up.
    users: BTreeMap<(VolumeId, Revision), Result<Arc<User>, String>>,
    /// Open only while there are owners.
    port: Option<Port>,
    resigned_at: Option<Instant>,
    /// When this host last lost its locks on each share.
    lost_locks: BTreeMap<VolumeId, Instant>,
}

impl Shares {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            directory: config.control_socket.with_extension("shares"),
            cgroup: config.holder_cgroup.clone(),
            is_in_pod: config.detach_at_shutdown,
            table: Mutex::default(),
            revision: watch::Sender::default(),
            report_now: Notify::new(),
            is_ending: AtomicBool::new(false),
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn user(&self, id: &str) -> Option<Result<Arc<User>, String>> {
        let id: VolumeId = id.parse().ok()?;
        self.table().users.range((id, Revision(0))..=(id, Revision(u64::MAX))).next_back().map(|(_, user)| user.clone())
    }

    /// The shares that are mounted here.
    pub(crate) fn attached(&self, system: SystemId) -> Vec<LocalVolume> {
        self.table().users.values().flatten().filter_map(|user| user.local_volume(system)).collect()
    }

    pub(crate) async fn attach(&self, system: SystemId, id: &str, revision: u64) -> Result<LocalAnswer, LocalError> {
        self.report_now.notify_one();
        if timeout(LEADER_TIMEOUT, self.revision.subscribe().wait_for(|known| known.0 >= revision)).await.is_err() {
            return Err(refusal(LocalErrorCode::Unavailable, id, "the metadata managers do not respond"));
        }
        let unused = || refusal(LocalErrorCode::NotMapped, id, "this host is not among its users");
        let user = self.user(id).ok_or_else(unused)?.map_err(|why| refusal(LocalErrorCode::NoMechanism, id, why))?;
        user.attach().await?;
        user.local_volume(system).map(LocalAnswer::Attached).ok_or_else(unused)
    }

    pub(crate) async fn detach(&self, id: &str, force: bool) -> Result<LocalAnswer, LocalError> {
        if let Some(Ok(user)) = self.user(id) {
            user.detach(force).await?;
        }
        Ok(LocalAnswer::Done)
    }

    /// Stops serving the volume, if it is a share. True once the leader has taken it away.
    pub(crate) async fn resign(&self, volume: VolumeId) -> bool {
        let Some(owner) = self.table().owners.iter().find(|(key, _)| key.0 == volume).map(|(_, own)| own.resign())
        else {
            return false;
        };
        self.table().resigned_at = Some(Instant::now());
        timeout(FINISH + LEADER_TIMEOUT, owner).await.is_ok()
    }

    /// Lets the servers answer the calls that they have taken. They end with the daemon.
    pub(crate) async fn finish(&self) {
        self.is_ending.store(true, Ordering::Relaxed);
        let endpoints = Vec::from_iter(self.table().owners.values().filter_map(OwnerHandle::endpoint));
        let finished = futures_util::future::join_all(endpoints.iter().map(|endpoint| endpoint.finished()));
        if timeout(FINISH, finished).await.is_err() {
            tracing::warn!("a share has not answered its last calls, so its users send them again");
        }
    }

    fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed)
    }

    fn note_lost_locks(&self, volume: VolumeId) {
        if self.table().lost_locks.insert(volume, Instant::now()).is_none() {
            tracing::warn!(%volume, "this host has lost any locks that it held on a share");
            self.report_now.notify_one();
        }
    }
}

fn refusal(code: LocalErrorCode, name: &str, why: impl Into<String>) -> LocalError {
    LocalError { code, message: format!("share '{name}' cannot be mounted on this host"), remedy: why.into() }
}

/// Takes over the mounts that an earlier daemon has left, and starts to follow the leader's assignments.
pub(crate) fn start(manager: &Arc<Manager>) -> anyhow::Result<()> {
    let process = mdm_net::clock::random_id()?;
    let shares = manager.shares();
    let left =
        mount::left_behind(&shares.directory).with_context(|| format!("cannot read {}", shares.directory.display()))?;
    shares.table().users.extend(left.into_iter().map(|key| (key, User::start(manager, key))));
    tokio::spawn(follow(manager.clone(), process));
    Ok(())
}

async fn follow(manager: Arc<Manager>, process: u64) {
    let shares = manager.shares();
    let mut map = manager.link().map();
    loop {
        let pause = match ask(&manager, report(&manager, process)).await {
            Ok(assignments) => assign(&manager, assignments),
            Err(error) => {
                tracing::debug!(%error, "cannot ask the leading metadata manager for shares");
                sleep(Duration::from_millis(REPORT_MS)).await;
                continue;
            }
        };
        let known = *shares.revision.borrow();
        let has_news =
            |map: &Arc<ClusterMap>| map.volumes().filter_map(|own| own.share()).any(|own| own.version > known);
        sleep(REPORT_PAUSE_MIN).await;
        tokio::select! {
            () = sleep(pause) => {}
            () = shares.report_now.notified() => {}
            true = async { map.wait_for(has_news).await.is_ok() } => {}
        }
    }
}

async fn ask(manager: &Manager, report: ShareReport) -> anyhow::Result<ShareAssignments> {
    match manager.link().ask_once(Request::Query(Query::Shares(report))).await? {
        Response::Query(QueryAnswer::Shares(answer)) if answer.revision >= *manager.shares().revision.borrow() => {
            Ok(answer)
        }
        _ => bail!("the response is outdated or unexpected"),
    }
}

fn report(manager: &Manager, process: u64) -> ShareReport {
    let obstacle = server::obstacle().or_else(|| manager.attacher().err().map(|error| error.to_string()));
    let limitation = server::limitation();
    let mut table = manager.shares().table();
    table.lost_locks.retain(|_, at| at.elapsed() < LOSS_REPORTED);
    let has_resigned = table.resigned_at.is_some_and(|at| at.elapsed() < RESIGNED);
    let mut report = ShareReport::default();
    report.process = process;
    report.obstacle = obstacle.or_else(|| has_resigned.then(|| "it is shutting down".to_owned()));
    report.limitation = limitation;
    report.lost_locks = table.lost_locks.keys().copied().take(OWNED_MAX).collect();
    report.port = table.port.as_ref().map(Port::number);
    report.owned = table.owners.values().map(OwnerHandle::report).collect();
    let cut_off = table.users.iter().filter(|(_, user)| user.as_ref().is_ok_and(|user| user.is_cut_off()));
    report.unreachable = cut_off.map(|((volume, _), _)| *volume).take(OWNED_MAX).collect();
    let failures = report.owned.iter().filter(|own| matches!(own.stage, OwnerStage::Failed(_))).count();
    for own in &mut report.owned {
        if let OwnerStage::Failed(reason) = &mut own.stage {
            reason.truncate(reason.floor_char_boundary(REASONS_BYTES_MAX / failures));
        }
    }
    report
}

/// Returns the pause before the next report.
fn assign(manager: &Arc<Manager>, assignments: ShareAssignments) -> Duration {
    let is_waiting = assignments.used.iter().any(|share| share.problem.is_some() && !share.needs_person);
    let mut table = manager.shares().table();
    let mut former = std::mem::take(&mut table.owners);
    for share in assignments.owned {
        let key = (share.volume, share.mapped);
        let owner = former.remove(&key).unwrap_or_else(|| OwnerHandle::start(manager.clone(), share.clone()));
        owner.assign(share);
        table.owners.insert(key, owner);
    }
    if table.owners.is_empty() {
        table.port = None;
    }
    let mut former = std::mem::take(&mut table.users);
    // A deposed leader may not know of a mount that an earlier daemon has left.
    table.users.extend(former.extract_if(.., |(_, since), _| *since > assignments.revision));
    for share in assignments.used {
        let key = (share.volume, share.user.since);
        let user = former.remove(&key).filter(Result::is_ok).unwrap_or_else(|| User::start(manager, key));
        if let Ok(user) = &user {
            user.assign(share);
        }
        table.users.insert(key, user);
    }
    former.values().flatten().for_each(|user| user.remove());
    manager.shares().revision.send_replace(assignments.revision);
    let is_idle = table.owners.is_empty() && table.users.is_empty();
    if is_waiting { BUSY_REPORT } else { Duration::from_millis(if is_idle { IDLE_REPORT_MS } else { REPORT_MS }) }
}
