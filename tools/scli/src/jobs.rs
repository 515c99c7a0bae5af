//! Starts jobs and follows them. The system does the work, so it goes on if this command ends.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};
use indicatif::ProgressBar;
use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef, Query, QueryAnswer};
use mdm_api::ids::{JobId, SdcId};
use mdm_api::job::{JobKind, JobOrder, JobState, JobView, OLD_MOVE_LABEL};
use mdm_api::model::Volume;
use mdm_api::verbs::{Call, Values, Verb};
use mdm_view::rows::size;
use tokio::time::Instant;

use crate::ask::{self, Outcome};
use crate::host::{Host, find};
use crate::managers;
use crate::progress::{self, SHOWN_EVERY};
use crate::session::Session;
use crate::signals::unless_interrupted;

const NO_WAIT: &str = "no-wait";
const CANCEL: &str = "cancel";
/// A wait is explained once it has lasted so long. Most end at once.
const EXPLAINED_AFTER: Duration = Duration::from_secs(3);
/// How long a command waits for the cleanup after its job, which needs all data servers.
const CLEANED_WITHIN: Duration = Duration::from_secs(30);

/// True for the verbs of the table that start a job.
pub fn is_started_by(verb: &Verb) -> bool {
    matches!((verb.noun, verb.verb), ("volume", "move" | "flatten" | "backup"))
}

/// The option of all commands that start a job.
pub fn no_wait() -> Arg {
    Arg::new(NO_WAIT)
        .long(NO_WAIT)
        .action(ArgAction::SetTrue)
        .help("Only start the job; `scli job list` shows its progress")
}

/// Adds the options that only `scli` has to such a verb.
pub fn with_options(verb: &Verb, command: Command) -> Command {
    let cancel = Arg::new(CANCEL).long(CANCEL).action(ArgAction::SetTrue);
    let cancel = cancel.help(format!("Cancel the {}, and remove what it has created", verb.verb));
    match verb.verb {
        "move" => {
            let target = ArgGroup::new("move").args(["storage-pool", "layout", CANCEL]).multiple(true);
            command.arg(cancel).group(target.required(true))
        }
        "flatten" => command.arg(cancel),
        _ => command,
    }
    .arg(no_wait())
}

/// True if the command line has `--cancel`.
pub fn is_cancelled(given: &ArgMatches) -> bool {
    given.try_get_one::<bool>(CANCEL).is_ok_and(|flag| flag == Some(&true))
}

/// Carries out a verb that starts a job.
pub async fn perform(session: &Session, verb: &Verb, values: &Values, given: &ArgMatches) -> anyhow::Result<Outcome> {
    let values = ask::with_container_names(session, verb, values).await?;
    let Call::Change(AdminCommand::StartJob { order, .. }) = (verb.make)(&values)? else {
        bail!("this verb starts no job")
    };
    // Without a data client here, another one runs the job.
    let host = Host::find(&ask::system_view(session).await?).ok();
    run(session, order, host.map(|host| host.sdc), given).await
}

/// Starts a job, and follows it unless `given` has `--no-wait`. `sdc`: this host's data client, which may run it.
pub async fn run(
    session: &Session,
    order: JobOrder,
    sdc: Option<SdcId>,
    given: &ArgMatches,
) -> anyhow::Result<Outcome> {
    let start = AdminCommand::StartJob { order, sdc: sdc.map(|sdc| ObjectRef(sdc.to_string())) };
    let CommandAnswer::Object { id } = ask::command(session, start).await? else { bail!("unexpected answer") };
    let id = JobId(id);
    if given.get_flag(NO_WAIT) {
        let text = format!("Job {id} has started. `scli job show {id}` shows its progress.");
        return Ok(Outcome::Done { text, fields: vec![("job", id.to_string())] });
    }
    let followed = session.for_task(unless_interrupted(follow_set(session, id))).await;
    let jobs = followed.map_err(|error| {
        error.context(format!("job {id} continues: see `scli job show {id}`, or end it with `scli job cancel {id}`"))
    })?;
    jobs.iter().flat_map(|job| &job.notes).for_each(|note| eprintln!("scli: {}", mdm_api::text::printable(note)));
    if jobs.iter().any(|job| job.state != JobState::Done) {
        let made = jobs.iter().filter(|job| job.state == JobState::Done).filter_map(|job| job.backup.as_ref());
        made.for_each(|id| eprintln!("scli: backup {id} was made, but its set is incomplete"));
    }
    // The other restores of a set only repeat the reason of the first that failed.
    match jobs.iter().filter(|job| job.state != JobState::Done).min_by_key(|job| job.detail.len()) {
        None => Ok(all_done(&jobs)),
        Some(job) if job.state == JobState::Cancelled => bail!("the {} was cancelled", job.title()),
        Some(job) => Err(anyhow!("{}", job.detail).context(format!("the {} failed", job.title()))),
    }
}

/// Follows a job, and then the others of its set.
async fn follow_set(session: &Session, id: JobId) -> anyhow::Result<Vec<JobView>> {
    let mut jobs = vec![follow(session, id).await?];
    if let Some(set) = jobs[0].set.clone() {
        let all = ask::system_view(session).await?.jobs;
        for other in all.iter().filter(|other| other.id != id && other.set.as_ref() == Some(&set)) {
            jobs.push(follow(session, other.id).await?);
        }
    }
    Ok(jobs)
}

/// A line for each job. The fields are those of the first, and name all backups if there are several.
fn all_done(jobs: &[JobView]) -> Outcome {
    let (lines, fields): (Vec<_>, Vec<_>) = jobs.iter().map(done).unzip();
    let mut fields = fields.into_iter().next().unwrap_or_default();
    if jobs.len() > 1 {
        fields.push(("ids", Vec::from_iter(jobs.iter().filter_map(|job| job.backup.as_deref())).join(",")));
    }
    Outcome::Done { text: lines.join("\n"), fields }
}

fn done(job: &JobView) -> (String, Vec<(&'static str, String)>) {
    let (name, backup) = (&job.volume_name, job.backup.clone().unwrap_or_default());
    let (text, mut fields) = match job.kind {
        JobKind::Backup => (
            format!("Backup {backup}: done, {} written.", size(job.written_bytes)),
            vec![("id", backup), ("written_bytes", job.written_bytes.to_string())],
        ),
        JobKind::Restore => (format!("Backup {backup}: restored as volume {name}."), vec![("id", backup)]),
        kind => (
            format!("volume {}: done, {name} with {} snapshots and clones.", kind.word(), job.volume_count - 1),
            vec![("id", job.volume.to_string())],
        ),
    };
    fields.push(("job", job.id.to_string()));
    (text, fields)
}

/// Shows a job's progress until it has an outcome and has cleaned up.
async fn follow(session: &Session, id: JobId) -> anyhow::Result<JobView> {
    let (bar, mut notice, mut decided_at) = (progress::bar(), Notice::default(), None);
    loop {
        match ask::query(session, Query::Job(id)).await {
            Ok(QueryAnswer::Job(job)) if job.state.is_active() => {
                progress::show(&bar, job.done_bytes, job.all_bytes, job.copied_bytes);
                notice.set(&bar, (job.state == JobState::Waiting).then(|| format!("the job waits: {}", job.detail)));
            }
            Ok(QueryAnswer::Job(job)) => {
                if job.ended_s.is_some() || decided_at.get_or_insert_with(Instant::now).elapsed() > CLEANED_WITHIN {
                    return Ok(*job);
                }
            }
            Ok(_) => bail!("unexpected answer"),
            Err(error) if managers::are_unavailable(&error) => {
                notice.set(&bar, Some("no metadata manager responds; the job continues when one does".to_owned()));
            }
            Err(error) => return Err(error),
        }
        tokio::time::sleep(SHOWN_EVERY).await;
    }
}

/// Why a job waits. Each reason is printed once, when it has lasted a while.
#[derive(Default)]
struct Notice {
    text: Option<String>,
    due: Option<Instant>,
}

impl Notice {
    fn set(&mut self, bar: &ProgressBar, text: Option<String>) {
        if text != self.text {
            *self = Self { text, due: Some(Instant::now() + EXPLAINED_AFTER) };
        }
        if let (Some(text), Some(_)) = (&self.text, self.due.take_if(|due| *due <= Instant::now())) {
            bar.suspend(|| eprintln!("scli: {}", mdm_api::text::printable(text)));
        }
    }
}

/// `volume move --cancel`. It succeeds if there is no move, and never cancels a backup of the volume.
pub async fn cancel_move(session: &Session, verb: &Verb, values: &Values) -> anyhow::Result<Outcome> {
    let view = ask::system_view(session).await?;
    let volume = find(&view, &values.text("volume"))?.id;
    let is_move = |job: &&JobView| job.volume == volume && matches!(job.kind, JobKind::Move | JobKind::Flatten);
    let job = view.jobs.iter().rfind(is_move).filter(|job| job.state != JobState::Done).map(|job| job.id);
    let is_old = |other: &&Volume| !other.removing && other.labels.get(OLD_MOVE_LABEL) == Some(&volume.to_string());
    let old = view.volumes.iter().filter(is_old).find(|other| other.job.is_none()).map(|other| other.id);
    for named in [job.map(|job| job.to_string()), old.map(|old| old.to_string())].into_iter().flatten() {
        ask::command(session, AdminCommand::CancelJob { job: ObjectRef(named) }).await?;
    }
    let fields = vec![("id", volume.to_string())];
    if job.is_none() && old.is_none() {
        let text = format!("No {} of this volume is in progress, so nothing was cancelled.", verb.verb);
        return Ok(Outcome::Done { text, fields });
    }
    let is_left =
        |other: &Volume| is_old(&other) && old.is_some() || !other.removing && job.is_some() && other.job == job;
    let cleaned = async {
        while ask::system_view(session).await?.volumes.iter().any(is_left) {
            tokio::time::sleep(SHOWN_EVERY).await;
        }
        anyhow::Ok(())
    };
    let slow = "it is cancelled, but its volumes are removed only when all data servers respond: see `scli status`";
    tokio::time::timeout(CLEANED_WITHIN, cleaned).await.ok().context(slow)??;
    let text = format!("volume {}: cancelled and cleaned up.", verb.verb);
    Ok(Outcome::Done { text, fields })
}
