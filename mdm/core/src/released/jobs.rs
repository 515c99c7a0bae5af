//! Samples of jobs and policies.

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand as Admin, CommandAnswer, DaemonCommand, NewSnapshot, Query, QueryAnswer};
use mdm_api::control::{ControlMessage, Request, Response};
use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::ids::{JobId, PolicyId, SdcId, VolumeId, VtreeId};
use mdm_api::job::{JobOrder, JobView};
use mdm_api::model::AccessMode;
use mdm_api::policy::{Policy, PolicyChange, PolicySettings};
use mdm_api::task::{
    Assignments, BackupTask, RunnerReport, Task, TaskEvent, TaskId, TaskProgress, TaskVolume, VolumeCopy, Work,
};

use super::records::text;
use crate::State;
use crate::replicated::command::{Command, LeaderCommand as Leader};
use crate::replicated::jobs::{Backup, Details, Job, JobAction, Move, Outcome, Part, Restore, Runner, SnapshotUse};
use crate::replicated::policies::{PolicyAction, PolicyRecord, Queued};

const JOB: JobId = JobId(30);
const POLICY: PolicyId = PolicyId(31);
const VOLUME: VolumeId = VolumeId(10);
const RUNNER: Runner = Runner { sdc: SdcId(9), process: 77 };
const TASK: TaskId = TaskId { job: JOB, generation: 2, step: 1 };

fn labels() -> BTreeMap<String, String> {
    [(text("key"), text("value"))].into()
}

fn settings() -> PolicySettings {
    let mut settings = PolicySettings::default();
    (settings.every_s, settings.at_s, settings.keep, settings.is_locked) = (3600, 60, vec![24, 7], true);
    (settings.store, settings.label) = (Some(text("nas")), Some(text("tier=gold")));
    settings
}

/// Each command with each of its variants, grouped by kind.
pub(super) fn commands() -> Vec<Vec<Command>> {
    let (volume, store) = (|| "db".into(), || text("nas"));
    let (name, backup) = (text("copy"), text("db/1"));
    let orders = [
        JobOrder::Move { volume: volume(), storage_pool: "fast".into() },
        JobOrder::Flatten { volume: volume() },
        JobOrder::Backup { volume: volume(), store: store(), keep: Some(3), is_new_store: true },
        JobOrder::Restore { name, storage_pool: None, store: store(), backup, volume_bytes: 1 << 30, labels: labels() },
    ];
    let changes = [
        PolicyChange::Set { every_s: Some(60), at_s: Some(0), keep: vec![1], label: Some(text("tier")) },
        PolicyChange::Rename { name: text("new") },
        PolicyChange::Pause,
        PolicyChange::Resume,
        PolicyChange::Attach { volume: volume() },
        PolicyChange::Detach { volume: volume(), remove_snapshots: true },
        PolicyChange::Run,
        PolicyChange::Remove,
    ];
    let events = [
        TaskEvent::Progress { position: 1 << 20 },
        TaskEvent::Copied,
        TaskEvent::Switch(vec![(VOLUME, AttachGeneration(21))]),
        TaskEvent::BackedUp { backup: text("db/1"), written_bytes: 5, notes: vec![text("note")] },
        TaskEvent::Grow { size_bytes: 1 << 31 },
        TaskEvent::Interrupted { reason: text("why") },
        TaskEvent::Failed { reason: text("why"), is_resumable: true },
    ];
    let uses = [SnapshotUse::Source(1), SnapshotUse::Copy(1), SnapshotUse::Target(1), SnapshotUse::Backup];
    let map = JobAction::Map { volume: VOLUME, access: AccessMode::ReadOnly };
    let actions = [JobAction::Assign(Some(RUNNER)), map, JobAction::Fail(text("why")), JobAction::End];
    let actions = actions.into_iter().chain(uses.map(JobAction::Snapshot));
    let steps = [
        PolicyAction::Begin { next_run_s: 1_700_003_600, is_missed: true },
        PolicyAction::Snapshot(vec![NewSnapshot { volume: volume(), name: String::new(), labels: labels() }]),
        PolicyAction::Settle,
        PolicyAction::Backup { volume: VOLUME, runner: RUNNER },
        PolicyAction::Block(vec![(VOLUME, text("why"))]),
        PolicyAction::Skip(vec![VOLUME]),
    ];
    let (mappings, volumes) = (vec![(VOLUME, RUNNER.sdc, AttachGeneration(21))], vec![(VOLUME, JOB)]);
    let add = Admin::AddPolicy { name: text("p"), settings: settings(), volumes: vec![volume()], is_paused: true };
    vec![
        orders.map(|order| Command::Admin(Admin::StartJob { order, sdc: Some("sdc".into()) })).into(),
        vec![Command::Admin(Admin::CancelJob { job: volume() })],
        vec![Command::Admin(Admin::AllowJobs { sdc: "sdc".into(), is_allowed: true })],
        vec![Command::Admin(add)],
        changes.map(|change| Command::Admin(Admin::ChangePolicy { policy: "p".into(), change })).into(),
        events.map(|event| Command::Daemon(DaemonCommand::ReportTask { sdc: RUNNER.sdc, task: TASK, event })).into(),
        actions.map(|action| Command::Leader(Leader::StepJob { job: JOB, version: 3, action })).collect(),
        vec![Command::Leader(Leader::CleanUpAfterJobs { mappings, volumes })],
        steps.map(|action| Command::Leader(Leader::StepPolicy { policy: POLICY, version: 3, action })).into(),
    ]
}

pub(super) fn messages() -> Vec<(&'static str, ControlMessage)> {
    let request = |request| ControlMessage::Request { id: 1, request: Box::new(request) };
    let response = |response| ControlMessage::Response { id: 1, result: Ok(Box::new(response)) };
    let progress = TaskProgress { done_bytes: 1, all_bytes: 2, copied_bytes: 3, is_cleaning: true };
    let report = RunnerReport {
        process: 77,
        stores: vec![text("nas")],
        keys: vec![text("main")],
        tasks: vec![(TASK, progress)],
        synced: None,
    };
    let volume = TaskVolume { id: VOLUME, mapped: AttachGeneration(21) };
    let copy = VolumeCopy { from: volume, since: Some(VolumeId(11)), to: volume };
    let (store, name, earlier) = (text("nas"), text("db"), vec![VolumeId(11)]);
    let backup = BackupTask {
        store,
        snapshot: volume,
        name,
        labels: labels(),
        earlier,
        unfinished: vec![VOLUME],
        keep: Some(3),
        is_used_store: true,
        extra: Default::default(),
    };
    let restore = Work::Restore { store: text("nas"), backup: text("db/1"), volume, position: 4 };
    let works = [Work::Copy { copy, position: 4 }, Work::Switch(vec![copy]), Work::Backup(backup), restore];
    let tasks = works.map(|work| Task { id: TASK, revision: Revision(41), work: Some(work) }).into();
    let assignments = Assignments { tasks, stores: vec![text("s3://b")], syncs: Vec::new() };
    let mut job = JobView::default();
    (job.id, job.runner, job.vtree, job.ended_s) = (JOB, Some(RUNNER.sdc), Some(VtreeId(12)), Some(1_700_000_001));
    vec![
        ("Request.Tasks", request(Request::Tasks(report))),
        ("Response.Tasks", response(Response::Tasks(assignments))),
        ("Request.Query.Job", request(Request::Query(Query::Job(JOB)))),
        ("Response.Query.Job", response(Response::Query(QueryAnswer::Job(Box::new(job))))),
        ("Response.Command.Applied", response(Response::Command(CommandAnswer::Applied { revision: Revision(41) }))),
    ]
}

pub(super) fn state() -> State {
    let [source, copy, target] = [11, 12, 13].map(|id| Some(VolumeId(id)));
    let (parts, work) = (vec![Part { volume: VOLUME, is_live: true, source, copy, target }], VolumeId(14));
    let moving = Move {
        is_flatten: true,
        layout: None,
        pool_name: text("fast"),
        vtree: VtreeId(15),
        work,
        parts,
        part_count: 1,
    };
    let backup = Backup {
        store: text("nas"),
        keep: Some(3),
        is_used_store: true,
        snapshot: VolumeId(16),
        earlier: vec![VolumeId(17)],
        id: Some(text("db/1")),
        written_bytes: 5,
        notes: vec![text("note")],
        is_verified: false,
        set: None,
        is_unsynced: false,
    };
    let restore = Restore { store: text("nas"), backup: text("db/1"), labels: labels(), member: None };
    let failed = Outcome::Failed { reason: text("why"), at_s: 1_700_000_001, is_resumable: true, is_dismissed: true };
    let kinds = [
        (Details::Move(moving), Outcome::Cancelled),
        (Details::Backup(backup), Outcome::Done),
        (Details::Restore(restore), failed),
    ];
    let job = |(id, (details, outcome)): (u64, (Details, Outcome))| Job {
        id: JobId(id),
        volume: VOLUME,
        volume_name: text("db"),
        requester: text("admin"),
        policy: Some(POLICY),
        sdc: Some(RUNNER.sdc),
        details,
        runner: Some(RUNNER),
        version: 1,
        generation: 2,
        step: 3,
        position: 4,
        attempts: 5,
        lost_snapshots: 6,
        created_s: 1_700_000_000,
        outcome: Some(outcome),
        ended_s: Some(1_700_000_002),
    };
    let mut policy = Policy::default();
    (policy.id, policy.name, policy.settings, policy.attached) = (POLICY, text("p"), settings(), [VOLUME].into());
    let (queued, failed) = (Queued { volume: VOLUME, is_retry: true }, [(VOLUME, text("why"))].into());
    let taking = [(VolumeId(18), queued)].into();
    let record =
        PolicyRecord { policy, version: 1, queue: vec![queued], taking, failed, missed_s: Some(1_700_000_000) };
    State {
        log_rules: 8,
        jobs: (40..).zip(kinds).map(job).map(|job| (job.id, job)).collect(),
        job_runners: [RUNNER.sdc].into(),
        policies: [(POLICY, record)].into(),
        ..State::default()
    }
}
