//! Reads the facts, asks a goal for its next step, and carries that out, until the goal is reached or the time is up.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow, bail, ensure};
use daemon::files::small_file;
use mdm_api::command::{AdminCommand, SystemView};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SystemId, VolumeId};
use mdm_client::ClientError;
use plugin_volumes::host::Host;
use plugin_volumes::system::{System, left};
use pve_core::goals::Need;
use pve_core::{Cluster, Facts, Goal, Step, Storage};
use sdc_api::{LocalStatus, LocalSystem};
use tokio::time::{Instant, sleep, timeout_at};

use crate::args::{Call, Options, TimeLimits};
use crate::client::{self, Client};
use crate::lock::Lock;
use crate::{lvm, nodes, warn};

/// Has the sessions and the locks.
const RUN_DIRECTORY: &str = "/run/ashlar/pve";
/// Pauses between attempts double from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// How long one query waits for the managers. An election takes less.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a device may take to close. A guest that has just ended still holds it for a moment.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The data client has refused to detach a volume that is not mounted, usually because it is open.
#[derive(Debug)]
pub struct StaysAttached(String);

impl fmt::Display for StaysAttached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for StaysAttached {}

/// The data client has refused to attach a volume, for example because it lacks the key.
#[derive(Debug)]
pub struct NotAttached(String);

impl fmt::Display for NotAttached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NotAttached {}

/// What came of a step.
enum Progress {
    Reached(String),
    Made,
    /// Try again after a pause. The text is the error if the time runs out.
    Stalled(String),
    /// The same, because the managers do not respond or say that the volume is busy.
    HeldUp(String),
}

/// What is remembered while one goal is pursued.
#[derive(Default)]
struct Attempt {
    locks: BTreeMap<VolumeId, Lock>,
    /// A refusal may come from outdated facts. It counts only if fresh ones lead to the same command.
    refused: Option<(AdminCommand, CommandError)>,
    /// When the first detach was refused.
    busy_since: Option<Instant>,
    /// The nodes that were asked to release a volume, with its name.
    asked: BTreeSet<(String, String)>,
}

/// One call.
pub struct Runner {
    storage_id: String,
    user: String,
    storage: Storage,
    cluster: Cluster,
    host: Host,
    system: System,
    /// The data client's membership, at the start of the call.
    member: LocalSystem,
    limits: TimeLimits,
    until: Instant,
    close_timeout: Duration,
    need: Option<Need>,
}

impl Runner {
    pub async fn start(options: Options, call: &Call) -> anyhow::Result<Self> {
        let limits = call.time_limits();
        let until = Instant::now() + limits.total;
        let Options { storage: storage_id, password_file, user, pool, prefix, key, keep_attached, cluster } = options;
        let client = Client::find()?;
        // It mounts nothing.
        let host = Host::new(client.control_socket.clone(), PathBuf::new());
        let member = local_status(&host, until, limits.client).await?.systems.into_iter().next();
        let member = member.context("the data client of this node has not joined a system: run `sdc join`")?;
        let password = password_file.unwrap_or_else(|| format!("/etc/pve/priv/storage/{storage_id}.pw").into());
        ensure!(password.exists(), "{} is missing: run `pvesm set {storage_id} --password`", password.display());
        small_file::read_password(&password).with_context(|| format!("cannot read {}", password.display()))?;
        daemon::files::make_private(RUN_DIRECTORY.as_ref())
            .with_context(|| format!("cannot create {RUN_DIRECTORY}"))?;
        let mut system = System::new(&client.ca_pem()?, member.mdms.clone(), user.clone(), password)?;
        // The password of a new storage must be tried, whatever session this node has.
        if !matches!(call, Call::Check { .. }) {
            let name = format!("{}-{}.session", member.system, user.replace('/', "%"));
            system = system.with_session_file(Path::new(RUN_DIRECTORY).join(name));
        }
        let storage = Storage { pool, prefix, key, keeps_attached: keep_attached };
        Ok(Self {
            storage_id,
            user,
            storage,
            cluster,
            host,
            system,
            member,
            limits,
            until,
            close_timeout: CLOSE_TIMEOUT,
            need: call.need(),
        })
    }

    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    pub fn system_id(&self) -> SystemId {
        self.member.system
    }

    /// Gives the following goals this much time.
    pub fn allow(&mut self, time: Duration) {
        self.until = Instant::now() + time;
    }

    /// Sets how long a device may take to close.
    pub fn wait_for_closing(&mut self, close_timeout: Duration) {
        self.close_timeout = close_timeout;
    }

    /// The goal's answer.
    pub async fn reach(&mut self, mut goal: impl Goal) -> anyhow::Result<String> {
        let (mut attempt, mut pause) = (Attempt::default(), PAUSES.0);
        let mut held_up_since = None;
        loop {
            let begun = Instant::now();
            let progress = self.advance(&mut goal, &mut attempt).await?;
            held_up_since = matches!(progress, Progress::HeldUp(_)).then(|| held_up_since.unwrap_or(begun));
            match progress {
                Progress::Reached(answer) => return Ok(answer),
                Progress::Made => ensure!(!left(self.until).is_zero(), "the call has timed out: try again"),
                Progress::Stalled(why) | Progress::HeldUp(why) => {
                    let limit = held_up_since.zip(self.limits.managers).map(|(since, time)| since + time);
                    let until = limit.map_or(self.until, |limit| limit.min(self.until));
                    // A last attempt without time would hide the reason.
                    ensure!(left(until) > pause + PAUSES.1, why);
                    sleep(pause).await;
                    pause = (2 * pause).min(PAUSES.1);
                }
            }
        }
    }

    async fn advance(&mut self, goal: &mut impl Goal, attempt: &mut Attempt) -> anyhow::Result<Progress> {
        let local = local_status(&self.host, self.until, self.limits.client).await?;
        let devices = client::devices(&local, self.member.system)?;
        let view = match self.system.view(VIEW_TIMEOUT.min(left(self.until))).await {
            Ok(view) => view,
            Err(ClientError::Refused(error)) if !is_passing(&error) => bail!(error),
            Err(error) => {
                let answer = goal.without_managers(&self.storage, &self.cluster, &devices);
                let Some(answer) = answer else { return Ok(Progress::HeldUp(explain(error))) };
                warn("no metadata manager responds, so the devices of this node stay as they are");
                return Ok(Progress::Reached(answer));
            }
        };
        // After the view: a node publishes its data client before it maps a volume.
        nodes::read_clients(&mut self.cluster)?;
        let facts = Facts {
            view: &view,
            storage: &self.storage,
            cluster: &self.cluster,
            sdc: self.member.sdc,
            devices: &devices,
            locked: &attempt.locks.keys().copied().collect(),
            now_s: SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs(),
        };
        let clearing = self.need.as_ref().and_then(|need| need.clear_the_way(&facts));
        let step = clearing.map_or_else(|| goal.next(&facts), Ok).map_err(anyhow::Error::msg)?;
        self.carry_out(step, &view, attempt).await
    }

    /// Tells the other nodes which data client this one has. It may have joined the system again under a new id.
    pub fn publish_client(&self) -> anyhow::Result<()> {
        nodes::publish(&self.cluster.node, self.member.sdc)
    }

    async fn carry_out(&self, step: Step, view: &SystemView, attempt: &mut Attempt) -> anyhow::Result<Progress> {
        match step {
            Step::Done(answer) => return Ok(Progress::Reached(answer)),
            Step::Wait(why) => return Ok(Progress::Stalled(why)),
            Step::Change(command) => return self.change(command, None, attempt).await,
            Step::Finish(command, answer) => return self.change(command, Some(answer), attempt).await,
            Step::Detach(volume) => return self.detach(volume, view, attempt).await,
            Step::Warn(text) => warn(&text),
            Step::Try(command) => self.try_change(command).await,
            Step::Offer(command, answer) => {
                self.try_change(command).await;
                return Ok(Progress::Reached(answer));
            }
            Step::Lock(volume) => {
                let path = Path::new(RUN_DIRECTORY).join(format!("{volume}.lock"));
                let Some(lock) = Lock::try_take(path).with_context(|| format!("cannot lock in {RUN_DIRECTORY}"))?
                else {
                    let why = format!("another call on this node is using volume '{}': try again", name(view, volume));
                    return Ok(Progress::Stalled(why));
                };
                attempt.locks.insert(volume, lock);
            }
            Step::CheckHost => {
                lvm::check()?;
                self.publish_client()?;
            }
            Step::Attach(volume) => {
                let failed = |why: &str| format!("cannot attach volume '{}': {why}", name(view, volume));
                match timeout_at(self.until, self.host.attach(volume, view.revision.0)).await {
                    Ok(Ok(_)) => {}
                    // The data client has tried for a long time already, or knows that it is of no use.
                    Ok(Err(failure)) if self.host.status().await.is_ok() => bail!(NotAttached(failed(&failure.text))),
                    Ok(Err(failure)) => return Ok(Progress::Stalled(failed(&failure.text))),
                    Err(_) => bail!(failed("timed out; see `scli status` and the data client's log")),
                }
            }
            Step::LetGo { node, volume } => {
                let asked = nodes::let_go(&self.cluster, &node, &self.storage_id, &self.user, &volume);
                let silent = |_| anyhow!("node {node} has not released volume '{volume}' in time: try again");
                timeout_at(self.until, asked).await.map_err(silent)??;
                // A node that has joined again cannot release what its former data client has mapped.
                if !attempt.asked.insert((node.clone(), volume.clone())) {
                    let remedy =
                        "if it has joined the system again, remove its former data client: see `scli sdc list`";
                    return Ok(Progress::Stalled(format!("node {node} still has volume '{volume}': {remedy}")));
                }
            }
        }
        Ok(Progress::Made)
    }

    async fn try_change(&self, command: AdminCommand) {
        if let Err(error) = self.system.change(command, left(self.until)).await {
            warn(&explain(error));
        }
    }

    /// `answer`: of the goal, if this command reaches it.
    async fn change(
        &self,
        command: AdminCommand,
        answer: Option<String>,
        attempt: &mut Attempt,
    ) -> anyhow::Result<Progress> {
        if let Some((_, error)) = attempt.refused.take().filter(|(refused, _)| *refused == command) {
            if error.code == ErrorCode::VolumeNameInUse {
                bail!(
                    "the volume's name is already in use, probably outside the project of user '{}': see \
                     `scli volume list` and `scli volume set-project`; if another cluster uses this system, each needs \
                     its own ashlar-prefix",
                    self.user
                );
            }
            bail!(error);
        }
        match self.system.change(command.clone(), left(self.until)).await {
            Ok(_) => Ok(answer.map_or(Progress::Made, Progress::Reached)),
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Busy => {
                Ok(Progress::HeldUp(error.to_string()))
            }
            Err(ClientError::Refused(error)) if !is_passing(&error) => {
                attempt.refused = Some((command, error));
                Ok(Progress::Made)
            }
            // It may have taken effect, and fresh facts would not show whether this call has done that.
            Err(error) if answer.is_some() => bail!(explain(error)),
            Err(error) => Ok(Progress::Stalled(explain(error))),
        }
    }

    async fn detach(&self, volume: VolumeId, view: &SystemView, attempt: &mut Attempt) -> anyhow::Result<Progress> {
        let why = match timeout_at(self.until, self.host.detach(volume)).await {
            Ok(Ok(())) if !client::linked_volumes(self.member.system)?.contains(&volume) => return Ok(Progress::Made),
            Ok(Ok(())) => "the data client is still starting: try again".to_owned(),
            Ok(Err(failure)) => failure.text,
            Err(_) => "the data client does not respond".to_owned(),
        };
        let name = name(view, volume);
        let why = format!("volume '{name}' stays attached: {why}");
        if attempt.busy_since.get_or_insert_with(Instant::now).elapsed() < self.close_timeout {
            return Ok(Progress::Stalled(why));
        }
        // Proxmox relies on this failure. It would mount the file system on another node next.
        ensure!(!client::is_mounted(self.member.system, volume)?, "volume '{name}' is still mounted on this node");
        bail!(StaysAttached(why))
    }
}

/// Waits for a data client that is being restarted.
async fn local_status(host: &Host, until: Instant, limit: Option<Duration>) -> anyhow::Result<LocalStatus> {
    const PAUSE: Duration = Duration::from_millis(200);
    let until = limit.map_or(until, |limit| until.min(Instant::now() + limit));
    loop {
        match timeout_at(until, host.status()).await {
            Ok(Ok(status)) => return Ok(status),
            Ok(Err(failure)) => ensure!(left(until) > 2 * PAUSE, "{}: see `systemctl status ashlar-sdc`", failure.text),
            Err(_) => {
                bail!("the data client of this node has not responded in time: see `systemctl status ashlar-sdc`")
            }
        }
        sleep(PAUSE).await;
    }
}

/// True if the managers may give another answer soon.
fn is_passing(error: &CommandError) -> bool {
    matches!(error.code, ErrorCode::Unavailable | ErrorCode::TimedOut | ErrorCode::NotFenced)
}

fn explain(error: ClientError) -> String {
    match error {
        ClientError::Unavailable(why) => {
            format!("{why}: check that more than half of the metadata managers are running")
        }
        ClientError::Refused(error) => error.to_string(),
    }
}

fn name(view: &SystemView, volume: VolumeId) -> &str {
    view.volumes.iter().find(|own| own.id == volume).map_or("", |own| &own.name)
}
