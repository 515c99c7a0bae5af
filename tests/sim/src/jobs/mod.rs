//! The scenario with jobs: moves, backups, restores and policies run under load, and a fault strikes at a chosen stage of each job.
//!
//! Every job must end as ordered and leave nothing behind. Every volume, snapshot and backup must then hold what it should.

mod contents;
mod coverage;
mod faults;
mod sets;

use mdm_api::command::{AdminCommand as Admin, CommandAnswer, NewSnapshot, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{JobId, VolumeId, VtreeId};
use mdm_api::job::{JobKind, JobOrder, JobState, JobView};
use mdm_api::layout::LayoutKind;
use mdm_api::model::Volume;
use mdm_api::policy::{PolicyChange, PolicySettings, policy_of_snapshot};
use mdm_core::jobs::{Runners, find_view};

use self::contents::Contents;
pub use self::coverage::{Coverage, JobFault, Stage};
use crate::backup_store::Trouble;
use crate::clock::{MS, SECOND, Time};
use crate::cluster;
use crate::host::Host;
use crate::host::sdc::task::STORE;
use crate::layouts::Layouts;
use crate::net::NodeId;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::run::{Outcome, play};
use crate::statements::SET_UP;
use crate::trace::Trace;
use crate::world::World;

const POOLS: [&str; 2] = ["pool", "other"];
/// A job or a command ends within this, however it is disturbed.
const ENDS_WITHIN: Time = 600 * SECOND;
/// The interval of policies, in seconds.
const EVERY_S: u64 = 60;
/// The snapshots that a policy keeps of each volume.
const KEEP: [u32; 2] = [2, 1];

/// Runs a seed. `prints` turns the trace on.
pub fn run(seed: u64, prints: bool) -> Outcome {
    let drawn = Plan::draw(seed);
    let plan = Plan {
        mdms: if drawn.mdms == 1 { 1 } else { 3 },
        sds: 3,
        devices: 1,
        sdcs: 2,
        volumes: drawn.volumes.min(2),
        shares: u64::MAX,
        pg_count: 4,
        copies: 2,
        min_isr: 1,
        device_bytes: 512 << 20,
        clocks_jump: false,
        lull: 0,
        faults: Vec::new(),
        ..drawn
    };
    play(World::new(seed, plan, Trace::new(prints)), |world, outcome| {
        let rng = world.core.rng.fork();
        let (contents, returns, remapped, replaced) = Default::default();
        Scenario { world, outcome, rng, contents, returns, remapped, replaced, names: 0 }.play()
    })
}

struct Scenario<'a> {
    world: &'a mut World,
    outcome: &'a mut Outcome,
    rng: Rng,
    contents: Contents,
    /// When each host that is down or paused runs again.
    returns: Vec<(Time, NodeId)>,
    /// Volumes that were unmapped, and are to be mapped to another host.
    remapped: Vec<VolumeId>,
    /// The volumes that a restore is replacing, each with the V-Tree that it had before.
    replaced: Vec<(VolumeId, VtreeId)>,
    /// Counts the names given out.
    names: u64,
}

impl Scenario<'_> {
    fn play(&mut self) -> Result<(), String> {
        self.build()?;
        let policies = self.add_policies()?;
        let began = self.world.core.now;
        self.world.core.directory.load = true;
        self.world.wake_clients();
        for _ in 0..4 {
            let pause = self.rng.around(SECOND);
            self.pass(pause)?;
            let order = self.draw_order()?;
            self.run_job(order)?;
        }
        self.check_policies(&policies, began)?;
        self.world.core.directory.load = false;
        self.wait("not every request was answered", |scenario| scenario.world.is_quiet())?;
        self.check_nothing_is_left()?;
        self.contents.check(self.world)?;
        self.world.check_data(self.outcome, false)
    }

    fn build(&mut self) -> Result<(), String> {
        for host in &mut self.world.hosts {
            if let Host::Sdc(host) = host {
                host.runs_jobs = true;
            }
        }
        cluster::build(self.world)?;
        let name = POOLS[1].to_owned();
        self.command(Admin::AddStoragePool { name, protection_domain: None, copies: 2, min_isr: 1, pg_count: 4 })?;
        for (place, node) in self.world.core.directory.sds_nodes.clone().into_iter().enumerate() {
            let slot = self.world.plug_in_disk(node);
            let (sds, path) = (ObjectRef(format!("sds{place}")), format!("/dev/d{slot}"));
            let add = Admin::AddDevice { name: None, sds, storage_pool: Some(POOLS[1].into()), path };
            if let CommandAnswer::DeviceRecorded { id, .. } = self.command(add)? {
                self.world.core.directory.devices.insert(id, (node, slot));
            }
        }
        for sdc in ["sdc0", "sdc1"] {
            self.command(Admin::AllowJobs { sdc: sdc.into(), is_allowed: true })?;
        }
        self.wait("the new cluster is not redundant", |scenario| scenario.world.is_redundant())
    }

    /// Some seeds have a snapshot policy, and some a backup policy.
    fn add_policies(&mut self) -> Result<Vec<&'static str>, String> {
        let mut names = Vec::new();
        for (name, store, keep) in [("snapshots", None, &KEEP[..]), ("backups", Some(STORE.to_owned()), &[1][..])] {
            if self.rng.one_in(4) {
                let mut settings = PolicySettings::default();
                (settings.every_s, settings.keep, settings.store) = (EVERY_S, keep.to_vec(), store);
                let volumes = self.world.core.directory.volumes.iter().map(id_ref).collect();
                self.command(Admin::AddPolicy { name: name.to_owned(), settings, volumes, is_paused: false })?;
                names.push(name);
            }
        }
        Ok(names)
    }

    fn draw_order(&mut self) -> Result<JobOrder, String> {
        let volume = *self.rng.pick(&self.world.core.directory.volumes);
        let backups = Vec::from_iter(self.world.core.backup_store.backups.keys().copied());
        Ok(match self.rng.below(11) {
            8 if !backups.is_empty() => self.replacement(&backups)?,
            8.. => {
                let volumes = self.world.core.directory.volumes.iter().map(id_ref).collect();
                JobOrder::BackupSet { volumes, store: STORE.to_owned(), keep: None, is_new_store: false }
            }
            0..3 => {
                if self.rng.one_in(2) {
                    self.snapshot(volume, false)?;
                }
                self.pass(SECOND / 2)?;
                let other = if self.pool_of(volume)? == POOLS[0] { POOLS[1] } else { POOLS[0] };
                if self.world.core.plan.layouts == Layouts::Striped || self.rng.one_in(2) {
                    return Ok(JobOrder::Move { volume: id_ref(&volume), storage_pool: other.into() });
                }
                let present = LayoutKind::of(&self.world.state().ok_or("nobody has the state")?.volumes()[&volume]);
                let layout = if present == LayoutKind::Local { LayoutKind::Striped } else { LayoutKind::Local };
                JobOrder::Convert {
                    volume: id_ref(&volume),
                    storage_pool: self.rng.one_in(3).then(|| other.into()),
                    layout,
                }
            }
            3 => {
                let clone = self.snapshot(volume, true)?;
                if self.rng.one_in(2) {
                    self.snapshot(clone, false)?;
                }
                JobOrder::Flatten { volume: id_ref(&clone) }
            }
            6.. if !backups.is_empty() => JobOrder::Restore {
                name: self.new_name(),
                storage_pool: Some((*self.rng.pick(&POOLS)).into()),
                store: STORE.to_owned(),
                backup: self.rng.pick(&backups).to_string(),
                volume_bytes: self.world.core.plan.chunks << 20,
                labels: Default::default(),
            },
            _ => JobOrder::Backup { volume: id_ref(&volume), store: STORE.to_owned(), keep: None, is_new_store: false },
        })
    }

    fn run_job(&mut self, order: JobOrder) -> Result<(), String> {
        let start = || Admin::StartJob { order: order.clone(), sdc: None };
        if matches!(order, JobOrder::Backup { .. }) && self.rng.one_in(8) {
            self.fail_backup(start())?;
        }
        let id = JobId(cluster::object(self.command(start())?)?);
        let faults_before = self.outcome.fault_count;
        let is_cancelled = self.disturb(id)?;
        self.wait("the job does not end", |scenario| scenario.has_set_ended(id))?;
        self.heal()?;
        let job = self.job(id).ok_or("the job is forgotten")?;
        let expected = if is_cancelled { JobState::Cancelled } else { JobState::Done };
        // A snapshot of several volumes holds their writes, so it is tried only three times.
        let has_given_up = job.set.is_some()
            && job.detail.starts_with("no snapshot was taken")
            && self.outcome.fault_count - faults_before == 3;
        if has_given_up {
            return self.dismiss_set(&job);
        }
        if job.state != expected {
            return Err(self.world.wrong(&format!("the job should be {}: {job:?}", expected.word())));
        }
        self.outcome.jobs.ended(job.kind);
        let is_temporary = |volume: &Volume| volume.job == Some(id) && !volume.removing;
        let state = self.world.state().ok_or("nobody has the state")?;
        if state.volumes().values().any(is_temporary) || state.mappings().values().any(|own| own.job == Some(id)) {
            return Err(format!("I29: the job has ended, and has left volumes or mappings: {job:?}"));
        }
        self.check_result(&order, &job)
    }

    fn check_result(&mut self, order: &JobOrder, job: &JobView) -> Result<(), String> {
        let state = self.world.state().ok_or("nobody has the state")?;
        let is_done = job.state == JobState::Done;
        let is_right = match order {
            JobOrder::Move { .. } | JobOrder::Convert { .. } | JobOrder::Flatten { .. } => {
                let volume = &state.volumes()[&job.volume];
                let mut copies = state.volumes().values().filter(|own| {
                    !own.removing && own.origin.is_some_and(|origin| origin.volume == volume.id && !origin.is_clone)
                });
                (Some(volume.vtree) != job.vtree) == is_done
                    && copies.all(|copy| (copy.vtree, copy.pool) == (volume.vtree, volume.pool))
                    && match order {
                        JobOrder::Convert { layout, .. } => {
                            (LayoutKind::of(volume) == *layout && self.pool_of(volume.id)? == job.target) == is_done
                        }
                        _ => job.kind == JobKind::Flatten || (self.pool_of(volume.id)? == job.target) == is_done,
                    }
            }
            JobOrder::RestoreSet(order) => return self.check_replacement(order, is_done),
            JobOrder::Backup { .. } | JobOrder::BackupSet { .. } => {
                let id = job.backup.as_ref().and_then(|id| id.parse().ok());
                id.is_some_and(|id| self.world.core.backup_store.backups.contains_key(&id)) == is_done
            }
            JobOrder::Restore { name, backup, .. } => {
                self.contents.note_restored(job.volume, backup.parse().map_err(|_| "the backup has no id")?);
                state.volumes().values().any(|own| own.name == *name && !own.removing) == is_done
            }
        };
        if is_right { Ok(()) } else { Err(format!("the result does not match the outcome of {job:?}")) }
    }

    /// A backup to a full store fails with an alert. The same command then continues it, which ends the alert.
    fn fail_backup(&mut self, start: Admin) -> Result<(), String> {
        self.world.core.backup_store.trouble = Some(Trouble::Full);
        let id = JobId(cluster::object(self.command(start)?)?);
        // A policy's job may have continued it already.
        self.wait("a failed job raises no alert", |own| own.has_alert("job_failed") || own.has_alert("policy_failed"))?;
        self.world.core.backup_store.trouble = None;
        self.wait("the job does not end", |scenario| scenario.job(id).is_some_and(|job| job.ended_s.is_some()))
    }

    /// After all faults, a run covers every volume. No run was made up for, and retention has kept its number.
    fn check_policies(&mut self, policies: &[&str], began: Time) -> Result<(), String> {
        for name in policies {
            let change = |change| Admin::ChangePolicy { policy: (*name).into(), change };
            let is_idle = |scenario: &Self| {
                let policies = scenario.world.view().map(|view| view.policies).unwrap_or_default();
                policies.iter().any(|own| own.policy.name == *name && own.pending == 0)
            };
            self.wait("a policy's run does not end", is_idle)?;
            if *name == "backups" {
                self.trouble_backups(is_idle)?;
            }
            self.command(change(PolicyChange::Run))?;
            self.meet_policy()?;
            self.wait("a policy's run does not end", is_idle)?;
            self.command(change(PolicyChange::Pause))?;
            self.wait("a policy's run does not end", is_idle)?;
        }
        let (kept, volumes) = (self.world.core.backup_store.kept_count(), self.world.core.directory.volumes.len());
        if policies.contains(&"backups") && kept != volumes {
            return Err(format!("the policy has kept {kept} backups of {volumes} volumes"));
        }
        let (state, now) = (self.world.state().ok_or("nobody has the state")?, self.world.core.now);
        // Clocks that differ by hours make the time jump when the leader changes.
        let jumps = if self.world.core.plan.wall_spread_s < EVERY_S { 0 } else { self.outcome.fault_count };
        let runs_max = (now - began) / SECOND / EVERY_S + 3 + jumps;
        for volume in self.world.core.directory.volumes.iter().filter(|_| policies.contains(&"snapshots")) {
            let own = |own: &&Volume| !own.removing && own.origin.is_some_and(|origin| origin.volume == *volume);
            let numbers =
                Vec::from_iter(state.volumes().values().filter(own).filter_map(policy_of_snapshot).map(|own| own.1));
            let runs = numbers.iter().max().map_or(0, |last| last + 1);
            let is_kept =
                (runs.min(KEEP[0].into())..=KEEP.iter().sum::<u32>().into()).contains(&(numbers.len() as u64));
            if runs == 0 || runs > runs_max || !is_kept {
                return Err(format!("the policy has kept the snapshots {numbers:?} of {volume}"));
            }
        }
        Ok(())
    }

    /// A user's snapshot is not refused because a policy is taking one.
    fn meet_policy(&mut self) -> Result<(), String> {
        let pause = self.rng.below(200 * MS);
        self.tick(pause)?;
        let (volume, name) = (id_ref(&self.world.core.directory.volumes[0]), self.new_name());
        let snapshots = vec![NewSnapshot { volume, name, labels: Default::default() }];
        let answer = self.try_command(Admin::AddSnapshots { snapshots, is_clone: false, is_read_only: true })?;
        answer.map(drop).map_err(|error| format!("a policy's run has disturbed a user: {error}"))
    }

    /// Nothing of any job remains, and `status` has nothing to say but that a run was missed.
    fn check_nothing_is_left(&mut self) -> Result<(), String> {
        self.wait("something is left of jobs, or an alert stays", |scenario| {
            // The view leaves out a volume that is being deleted from the trash.
            scenario.world.view().zip(scenario.world.state()).is_some_and(|(view, state)| {
                view.jobs.iter().all(|job| job.ended_s.is_some())
                    && state.volumes().values().all(|own| own.job.is_none() && !own.removing && own.cut.is_none())
                    && view.mappings.iter().all(|own| own.job.is_none())
                    && view.alerts.iter().all(|own| own.code == "policy_missed" || SET_UP.contains(&own.code.as_str()))
            })
        })
    }

    fn snapshot(&mut self, of: VolumeId, is_clone: bool) -> Result<VolumeId, String> {
        let snapshots = vec![NewSnapshot { volume: id_ref(&of), name: self.new_name(), labels: Default::default() }];
        match self.command(Admin::AddSnapshots { snapshots, is_clone, is_read_only: false })? {
            CommandAnswer::Snapshots { volumes, .. } => Ok(volumes[0]),
            other => Err(format!("no snapshot: {other:?}")),
        }
    }

    fn new_name(&mut self) -> String {
        self.names += 1;
        format!("copy{}", self.names)
    }

    fn pool_of(&self, volume: VolumeId) -> Result<String, String> {
        let state = self.world.state().ok_or("nobody has the state")?;
        Ok(state.storage_pools()[&state.volumes()[&volume].pool].name.clone())
    }

    fn job(&self, id: JobId) -> Option<JobView> {
        find_view(self.world.state()?, &Runners::default(), id).ok()
    }

    fn has_alert(&self, code: &str) -> bool {
        self.world.view().is_some_and(|view| view.alerts.iter().any(|alert| alert.code == code))
    }

    /// Gives a command, and repeats it while the system is busy with a policy.
    fn command(&mut self, command: Admin) -> Result<CommandAnswer, String> {
        let end = self.world.core.now + ENDS_WITHIN;
        loop {
            match self.try_command(command.clone())? {
                Err(error) if error.code == ErrorCode::Busy && self.world.core.now < end => self.pass(SECOND / 4)?,
                answer => return answer.map_err(|error| format!("{command:?}: {error}")),
            }
        }
    }

    fn try_command(&mut self, command: Admin) -> Result<Result<CommandAnswer, CommandError>, String> {
        let number = self.world.operator().command(command.clone());
        while self.world.answer(number).is_none() {
            self.tick(MS)?;
        }
        self.world.take_answer(number).flatten().ok_or_else(|| format!("liveness: no answer to {command:?}"))
    }

    fn wait(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.world.core.now + ENDS_WITHIN;
        while !holds(self) {
            if self.world.core.now >= end {
                let jobs = self.world.view().map(|view| view.jobs).unwrap_or_default();
                return Err(self.world.wrong(&format!("liveness: {what}: {:?}", jobs.last())));
            }
            self.pass(100 * MS)?;
        }
        Ok(())
    }

    fn pass(&mut self, time: Time) -> Result<(), String> {
        (0..time.div_ceil(20 * MS)).try_for_each(|_| self.tick(20 * MS))
    }

    fn tick(&mut self, time: Time) -> Result<(), String> {
        self.world.run_for(time);
        self.contents.observe(self.world);
        self.return_hosts();
        self.check_replaced_together()?;
        self.world.core.backup_store.check_retention()?;
        self.world.core.watch.failure.as_ref().map_or(Ok(()), |(_, failure)| Err(failure.clone()))
    }
}

fn id_ref(id: &impl ToString) -> ObjectRef {
    ObjectRef(id.to_string())
}
