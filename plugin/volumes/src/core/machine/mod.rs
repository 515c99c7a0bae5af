//! The life of one volume on this host, as a machine: events in, actions out.
//!
//! ```text
//!            Mount(id)                                        last id gone
//!   nothing ──────────▶ UP: facts, map, attach, make, check, ◀─────────────▶ DOWN: flush, unmount, detach, unmap, forget
//!                       mount, grow; then the answer                                │
//!                            │ ids left, nobody waits                               ▼
//!                            ▼                                                   nothing
//!                          IDLE: inspect now and then; drop a mount whose mapping was taken away
//! ```
//!
//! Always true:
//! - One step is under way at a time, and what comes next is decided from facts, not from what was meant to happen.
//! - The record is on disk before anything is mapped, and before an answer that rests on it.
//! - A mount is answered with success only when the file system of *this* mapping's device is seen at the mount point.
//! - A file system is made only on a blank volume, or over an unfinished one that nobody has mounted.
//! - Another host's mapping is taken away only by the policy, and then the volume is mapped here only after the system has
//!   said that the other can write no more (I17).
//! - Every request is answered by its deadline; a failed mount leaves no id in the record, and a pending mount has its id there.
//! - Nothing is unmounted, detached or unmapped while a container is seen to have the volume, whatever was counted.
//! - A file system is flushed before it is unmounted, and its volume is unmapped from here only once the data client has said
//!   that no device is left. Another mount namespace may have a copy of the mount, so an unmount alone proves nothing.
//!
//! The module `staging` has what differs for CSI, and `journal` what precedes a read-only mount.

mod action;
mod event;
mod journal;
mod staging;
#[cfg(test)]
mod tests;
mod transitions;
mod users;

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::VolumeId;

use super::content::Content;
use super::facts::{Device, Facts, OwnMapping};
use super::labels::{FileSystem, MakeState};
use super::record::{IDS_MAX, Record};
use action::describe;
pub use action::{Action, Answer, JournalStep, Reason, Refusal, Staged, Step};
pub use event::{Event, Failure, Outcome, Policy, Preempt};
use journal::Progress;
use staging::Staging;
use users::Watch;

/// Error text for a mount request that timed out. Docker keeps only the text of a failure, so [`Reason::Late`] is found by it there.
pub const LATE: &str = "could not be mounted in time";

/// First pause after a step failed; doubled for each further failure.
const PAUSE_MS_MIN: u64 = 100;
/// Longest pause: somebody may have to act, and should not have to wait long afterwards.
const PAUSE_MS_MAX: u64 = 5000;
/// How often another host's mapping is checked again.
const CONFLICT_PAUSE_MS: u64 = 200;
/// How long another host may take to let the volume go. One that has it for longer uses it: nobody should wait for that.
const HANDOVER_MS: u64 = 5000;
/// Pause after a file system could not grow.
const GROWTH_PAUSE_MS: u64 = 300_000;

#[derive(Clone, Debug)]
enum Wants {
    Mounted(String),
    /// With at least this size.
    Staged(u64),
    Unmounted,
    Released,
    Cleared,
}

#[derive(Clone, Debug)]
struct Waiter {
    wants: Wants,
    deadline: Nanos,
}

/// Where it goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    Up,
    Down,
    Inspect,
    Idle,
}

/// What comes next on the way.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Next {
    Do(Step),
    Wait {
        pause_ms: u64,
        why: String,
    },
    /// Another host has it, and will not lose it.
    Taken {
        why: String,
        /// It is certainly alive.
        is_heard: bool,
    },
    Reached,
    /// A container has it.
    Held,
    /// It is staged, and its mapping is gone.
    Unpublished,
    Impossible(Refusal),
}

impl Next {
    fn unfit(text: String) -> Self {
        Self::Impossible(Refusal::new(Reason::Unfit, text))
    }
}

/// A volume whose block device is mounted on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounted {
    pub volume: VolumeId,
    pub device: Device,
    /// The size of the device to which the file system has last grown.
    pub grown_to_bytes: u64,
    /// Why it has not grown further.
    pub growth_failure: Option<String>,
}

/// One volume on this host.
pub struct Machine {
    policy: Policy,
    record: Record,
    /// The record on disk says the same.
    is_saved: bool,
    /// There is one on disk.
    is_on_disk: bool,
    waiters: BTreeMap<u64, Waiter>,
    working: Option<Step>,
    facts: Option<Facts>,
    content: Option<Content>,
    is_checked: bool,
    /// The file system was flushed since the facts were gathered.
    is_flushed: bool,
    /// None: not tested since the facts were gathered.
    is_journal_clean: Option<bool>,
    progress: Progress,
    /// The file system is known to fill a device of this size.
    grown_to_bytes: u64,
    /// The file system could not grow, and is not tried again before.
    grow_after: Option<Nanos>,
    growth_failure: Option<String>,
    mounted: Option<Mounted>,
    watch: Watch,
    needs_inspection: bool,
    not_before: Nanos,
    /// Since when another host's mapping has blocked a pending mount.
    taken_since: Option<Nanos>,
    failure_count: u32,
    trouble: String,
    /// Only for CSI.
    staging: Option<Staging>,
}

impl Machine {
    /// Starts from the volume's stored record. Mount counts are reset, since the engine may have restarted too.
    pub fn new(policy: Policy, mut record: Record, is_on_disk: bool) -> Self {
        record.begin_anew();
        Self {
            policy,
            record,
            is_saved: true,
            is_on_disk,
            waiters: BTreeMap::new(),
            working: None,
            facts: None,
            content: None,
            is_checked: false,
            is_flushed: false,
            is_journal_clean: None,
            progress: Progress::Idle,
            grown_to_bytes: 0,
            grow_after: None,
            growth_failure: None,
            mounted: None,
            watch: Watch::default(),
            // What an earlier process left is inspected at once.
            needs_inspection: is_on_disk,
            not_before: Nanos(0),
            taken_since: None,
            failure_count: 0,
            trouble: String::new(),
            staging: None,
        }
    }

    /// The mounts that hold it.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// What was last seen at the mount point. `None` for a share.
    pub fn file_system(&self) -> Option<&Mounted> {
        self.mounted.as_ref()
    }

    /// True if nothing of it is here and nobody waits: the machine may be thrown away.
    pub fn is_idle(&self) -> bool {
        self.working.is_none()
            && self.waiters.is_empty()
            && self.record.ids.is_empty()
            && self.is_saved
            && !self.is_on_disk
    }

    pub fn step(&mut self, now: Nanos, event: Event) -> Vec<Action> {
        let mut out = Vec::new();
        match event {
            Event::Mount { token, id, deadline } => self.mount(now, token, id, deadline, &mut out),
            Event::Stage { token, path, purpose, deadline } => {
                self.stage(now, token, path, purpose, deadline, &mut out)
            }
            Event::Confirm { token, size_bytes, deadline } => self.confirm(now, token, size_bytes, deadline, &mut out),
            Event::Clear { token, deadline } if self.staging.is_some() => self.unstage(now, token, deadline, &mut out),
            Event::Unmount { token, id, deadline } => {
                self.unmount(now, &id, &mut out);
                self.waiters.insert(token, Waiter { wants: Wants::Unmounted, deadline });
            }
            Event::Release { token, id, deadline } => self.release(now, token, id.as_deref(), deadline, &mut out),
            Event::Clear { token, deadline } => self.clear(now, token, deadline, &mut out),
            Event::Abandon { token } => self.abandon(now, token),
            Event::Watched { in_container } => self.watched(now, in_container, &mut out),
            Event::Inspect => self.needs_inspection = true,
            Event::EngineStarted => self.recount(),
            Event::Done(outcome) => self.ended(now, outcome, &mut out),
            Event::Tick => {}
        }
        self.expire(now, &mut out);
        self.proceed(now, &mut out);
        self.answer_done(&mut out);
        if let Some(at) = self.wake_at(now) {
            out.push(Action::Wake(at));
        }
        out
    }

    fn mount(&mut self, now: Nanos, token: u64, id: String, deadline: Nanos, out: &mut Vec<Action>) {
        if !self.record.ids.contains_key(&id) && self.record.ids.len() >= IDS_MAX {
            let text = format!("volume '{}' has {IDS_MAX} mounts on this host already", self.record.name);
            out.push(Action::Answer { token, answer: Err(Refusal::new(Reason::Unfit, text)) });
            return;
        }
        self.record.add(&id);
        self.is_saved = false;
        self.waiters.insert(token, Waiter { wants: Wants::Mounted(id), deadline });
        self.grow_after = None;
        self.hurry(now);
    }

    /// Docker has ended a mount.
    fn unmount(&mut self, now: Nanos, id: &str, out: &mut Vec<Action>) {
        self.give_up(id);
        self.withdraw(out);
        self.hurry(now);
    }

    /// Resets the backoff, so that a postponed step is tried at once.
    fn hurry(&mut self, now: Nanos) {
        self.not_before = now;
        self.failure_count = 0;
    }

    /// Docker has hung up: it takes the mount for failed and will not unmount it.
    fn abandon(&mut self, now: Nanos, token: u64) {
        if let Some(Waiter { wants: Wants::Mounted(id), .. }) = self.waiters.remove(&token) {
            self.give_up(&id);
            self.hurry(now);
        }
    }

    /// Takes a mount back that came to nothing.
    fn give_up(&mut self, id: &str) {
        if self.record.take(id) {
            id.clone_into(&mut self.watch.last_id);
            self.is_saved = false;
        }
    }

    /// Fails pending mount requests whose id was unmounted meanwhile: no reference would keep the volume mounted for them.
    fn withdraw(&mut self, out: &mut Vec<Action>) {
        let tokens: Vec<u64> = self.waiters.keys().copied().collect();
        for token in tokens {
            let Some(Waiter { wants: Wants::Mounted(id), .. }) = self.waiters.get(&token) else { continue };
            if self.awaited(id) > self.record.ids.get(id).copied().unwrap_or(0) {
                let text = format!("volume '{}' was unmounted while mount {id} was in progress", self.record.name);
                self.waiters.remove(&token);
                out.push(Action::Answer { token, answer: Err(Refusal::new(Reason::Unavailable, text)) });
            }
        }
    }

    /// How many wait for a mount under this name.
    fn awaited(&self, id: &str) -> u32 {
        let waits = |waiter: &&Waiter| matches!(&waiter.wants, Wants::Mounted(other) if other == id);
        u32::try_from(self.waiters.values().filter(waits).count()).unwrap_or(u32::MAX)
    }

    fn expire(&mut self, now: Nanos, out: &mut Vec<Action>) {
        let late: Vec<u64> =
            self.waiters.iter().filter(|(_, waiter)| waiter.deadline <= now).map(|(token, _)| *token).collect();
        for token in late {
            let Some(waiter) = self.waiters.remove(&token) else { continue };
            let trouble = if self.trouble.is_empty() { self.under_way() } else { self.trouble.clone() };
            let reason = if matches!(waiter.wants, Wants::Mounted(_)) { Reason::Late } else { Reason::Unavailable };
            let answer = match waiter.wants {
                // The id is gone; the rest goes on by itself, and nobody has to ask for it again.
                Wants::Unmounted | Wants::Released => Ok(Answer::Done),
                Wants::Cleared => {
                    Err(format!("volume '{}' is still being released on this host: {trouble}", self.record.name))
                }
                Wants::Staged(_) => Err(format!("volume '{}' is still being prepared: {trouble}", self.record.name)),
                Wants::Mounted(id) => {
                    self.give_up(&id);
                    Err(format!("volume '{}' {LATE}: {trouble}", self.record.name))
                }
            };
            let answer = answer.map_err(|text| Refusal::new(reason, text));
            out.push(Action::Answer { token, answer });
        }
    }

    fn under_way(&self) -> String {
        match &self.working {
            Some(step) => format!("step in progress: {}", describe(step)),
            None => "no step has started yet".to_owned(),
        }
    }

    fn goal(&self) -> Goal {
        let someone = |wanted: fn(&Wants) -> bool| self.waiters.values().any(|waiter| wanted(&waiter.wants));
        let is_staging = self.staging.as_ref().is_some_and(|staging| staging.is_wanted);
        if is_staging || someone(|wants| matches!(wants, Wants::Mounted(_))) {
            Goal::Up
        } else if self.record.ids.is_empty() && (self.is_on_disk || someone(|wants| matches!(wants, Wants::Cleared))) {
            Goal::Down
        } else if self.needs_inspection && !self.record.ids.is_empty() {
            Goal::Inspect
        } else {
            Goal::Idle
        }
    }

    fn proceed(&mut self, now: Nanos, out: &mut Vec<Action>) {
        while self.working.is_none() && now >= self.not_before {
            if !self.is_saved {
                self.start(Step::SaveRecord(self.record.clone()), out);
                return;
            }
            let goal = self.goal();
            let next = match goal {
                Goal::Up => self.up(),
                Goal::Down => self.down(),
                Goal::Inspect => self.inspect(out),
                Goal::Idle => return,
            };
            if !matches!(next, Next::Taken { .. } | Next::Do(Step::GatherFacts)) {
                self.taken_since = None;
            }
            match (next, goal) {
                (Next::Do(step), _) => self.start(step, out),
                (Next::Taken { why, is_heard }, _) => self.taken(now, why, is_heard, out),
                (Next::Wait { pause_ms, why }, _) => {
                    self.trouble = why;
                    self.facts = None;
                    self.not_before = now.plus_ms(pause_ms);
                }
                (Next::Impossible(why), _) => self.fail_mounts(now, &why, out),
                (Next::Held, _) => self.held(now, out),
                (Next::Unpublished, _) => self.unpublished(now, out),
                (Next::Reached, Goal::Up) if self.staging.is_some() => self.staged(now, out),
                (Next::Reached, Goal::Up) => self.mounted(now, out),
                (Next::Reached, Goal::Down) => self.gone(out),
                (Next::Reached, _) => {
                    self.is_grown();
                    self.facts = None;
                    self.needs_inspection = false;
                }
            }
        }
    }

    /// A host that is about to let the volume go is waited for, one that uses it is not.
    fn taken(&mut self, now: Nanos, why: String, is_heard: bool, out: &mut Vec<Action>) {
        let since = *self.taken_since.get_or_insert(now);
        if is_heard && now >= since.plus_ms(HANDOVER_MS) {
            self.taken_since = None;
            let text = format!("volume '{}' is in use: {why}", self.record.name);
            self.fail_mounts(now, &Refusal::new(Reason::InUse, text), out);
        } else {
            self.trouble = why;
            self.facts = None;
            self.not_before = now.plus_ms(CONFLICT_PAUSE_MS);
        }
    }

    fn start(&mut self, step: Step, out: &mut Vec<Action>) {
        self.working = Some(step.clone());
        out.push(Action::Do(step));
    }

    fn mounted(&mut self, now: Nanos, out: &mut Vec<Action>) {
        let system = self.facts.as_ref().and_then(|facts| facts.system.as_ref().ok()?.as_ref());
        let in_data = system.is_some_and(|system| system.spec.state == MakeState::Made);
        self.is_grown();
        self.facts = None;
        self.needs_inspection = false;
        self.trouble.clear();
        self.watch.handed_out(now);
        self.waiters.retain(|token, waiter| match waiter.wants {
            Wants::Mounted(_) => {
                out.push(Action::Answer { token: *token, answer: Ok(Answer::Mounted { in_data }) });
                false
            }
            Wants::Unmounted | Wants::Released | Wants::Cleared | Wants::Staged(_) => true,
        });
    }

    /// The file system was seen to fill its device, unless its growth has failed.
    fn is_grown(&mut self) {
        let Some(Facts { device: Ok(Some(device)), system, mounted, .. }) = &self.facts else { return };
        if self.grow_after.is_none() {
            (self.grown_to_bytes, self.growth_failure) = (device.size_bytes, None);
        }
        if let Ok(Some(system)) = system {
            self.mounted = (*mounted == Some(device.number) && !device.is_share()).then(|| Mounted {
                volume: system.volume,
                device: device.clone(),
                grown_to_bytes: self.grown_to_bytes,
                growth_failure: self.growth_failure.clone(),
            });
        }
    }

    fn gone(&mut self, out: &mut Vec<Action>) {
        if self.is_on_disk {
            self.start(Step::Forget, out);
            return;
        }
        self.facts = None;
        self.needs_inspection = false;
        self.trouble.clear();
        self.watch = Watch::default();
        self.progress = Progress::Idle;
        self.waiters.retain(|token, waiter| match waiter.wants {
            Wants::Cleared => {
                out.push(Action::Answer { token: *token, answer: Ok(Answer::Done) });
                false
            }
            Wants::Unmounted | Wants::Released | Wants::Mounted(_) | Wants::Staged(_) => true,
        });
    }

    /// Unmounting is answered when it is on disk, and all is undone if it was the last.
    fn answer_done(&mut self, out: &mut Vec<Action>) {
        let is_complete =
            self.is_saved && (!self.record.ids.is_empty() || (!self.is_on_disk && self.working.is_none()));
        if is_complete {
            self.waiters.retain(|token, waiter| match waiter.wants {
                Wants::Unmounted | Wants::Released => {
                    out.push(Action::Answer { token: *token, answer: Ok(Answer::Done) });
                    false
                }
                Wants::Cleared | Wants::Mounted(_) | Wants::Staged(_) => true,
            });
        }
        // A new mount fails all requests that wait for the volume to be free.
        if self.record.is_counted() {
            let text = format!("volume '{}' is in use on this host", self.record.name);
            self.refuse(out, &Refusal::new(Reason::InUse, text), |wants| matches!(wants, Wants::Cleared));
        }
    }

    fn fail_mounts(&mut self, now: Nanos, why: &Refusal, out: &mut Vec<Action>) {
        self.fail_staging(why, out);
        self.progress = Progress::Idle;
        let failed: Vec<(u64, String)> = self
            .waiters
            .iter()
            .filter_map(|(token, waiter)| match &waiter.wants {
                Wants::Mounted(id) => Some((*token, id.clone())),
                Wants::Unmounted | Wants::Released | Wants::Cleared | Wants::Staged(_) => None,
            })
            .collect();
        for (token, id) in failed {
            self.waiters.remove(&token);
            self.give_up(&id);
            out.push(Action::Answer { token, answer: Err(why.clone()) });
        }
        self.facts = None;
        self.hurry(now);
    }

    /// A step has ended.
    fn ended(&mut self, now: Nanos, outcome: Outcome, out: &mut Vec<Action>) {
        let Some(step) = self.working.take() else { return };
        if let Outcome::Failed(failure) = outcome {
            if matches!(step, Step::Grow { .. }) {
                let text = format!("cannot grow the file system of volume '{}': {}", self.record.name, failure.text);
                self.refuse(out, &Refusal::new(Reason::Unfit, text), |wants| matches!(wants, Wants::Staged(1..)));
                // It serves as it is, and containers want it now.
                self.grow_after = Some(now.plus_ms(GROWTH_PAUSE_MS));
                out.push(Action::Log(format!("cannot grow the file system, so it keeps its size: {}", failure.text)));
                self.growth_failure = Some(failure.text);
                return;
            }
            if matches!(step, Step::Journal(JournalStep::Replay { .. })) {
                // The next attempt gets a new device.
                self.progress = Progress::Idle;
            }
            self.facts = None;
            let is_news = self.trouble != failure.text;
            self.trouble.clone_from(&failure.text);
            let pause = PAUSE_MS_MIN.saturating_mul(1 << self.failure_count.min(16)).min(PAUSE_MS_MAX);
            self.failure_count = self.failure_count.saturating_add(1);
            self.not_before = now.plus_ms(pause);
            if is_news {
                out.push(Action::Log(format!("cannot {}: {}", describe(&step), failure.text)));
            }
            if failure.is_final && self.goal() == Goal::Up {
                self.fail_mounts(now, &Refusal::new(Reason::Unfit, failure.text), out);
            }
            return;
        }
        self.failure_count = 0;
        self.learn(step, outcome, out);
    }

    fn learn(&mut self, step: Step, outcome: Outcome, out: &mut Vec<Action>) {
        match (step, outcome) {
            (Step::SaveRecord(record), _) => {
                self.is_on_disk = true;
                self.is_saved = record == self.record;
            }
            (Step::Forget, _) => {
                self.is_on_disk = false;
                // Ids that came meanwhile have to be written again.
                self.is_saved = self.record.ids.is_empty();
            }
            (Step::GatherFacts, Outcome::Facts(facts)) => {
                self.facts = Some(*facts);
                self.apply_purpose();
                self.content = None;
                self.is_checked = false;
                self.is_flushed = false;
                self.is_journal_clean = None;
            }
            (Step::Map { access, limits, .. }, Outcome::Mapped { revision }) => {
                if let Some(Ok(Some(system))) = self.facts.as_mut().map(|facts| &mut facts.system) {
                    system.own_mapping = Some(OwnMapping { access, limits, is_going: false, revision });
                }
            }
            (Step::Limit { limits, .. }, _) => {
                if let Some(Ok(Some(system))) = self.facts.as_mut().map(|facts| &mut facts.system)
                    && let Some(own_mapping) = &mut system.own_mapping
                {
                    own_mapping.limits = limits;
                }
            }
            (Step::Attach { revision, .. }, Outcome::Attached(device)) => {
                if let Some(staging) = &mut self.staging {
                    staging.attached = Some(revision);
                }
                if let Some(facts) = &mut self.facts {
                    facts.device = Ok(Some(device));
                }
            }
            (Step::Probe { .. }, Outcome::Probed(content)) => self.content = Some(content),
            (Step::Label { state, .. }, _) => {
                if let Some(Ok(Some(system))) = self.facts.as_mut().map(|facts| &mut facts.system) {
                    system.spec.state = state;
                }
            }
            (Step::Make { device, spec }, _) => {
                let size_bytes = device.size_bytes;
                self.content = Some(match spec.filesystem {
                    FileSystem::Ext4 => Content::Ext4 { size_bytes },
                    FileSystem::Xfs => Content::Xfs { size_bytes },
                });
                self.is_checked = true;
            }
            (Step::Check { .. }, _) => self.is_checked = true,
            (Step::Flush, _) => self.is_flushed = true,
            (Step::Mount { device, .. }, _) => {
                if let Some(facts) = &mut self.facts {
                    facts.mounted = Some(device.number);
                }
            }
            (Step::Grow { device, .. }, _) => self.grown_to_bytes = device.size_bytes,
            (Step::Journal(step), outcome) => self.learn_of_journal(&step, &outcome, out),
            (Step::Unmount | Step::DropMount, _) => (self.facts, self.mounted) = (None, None),
            // After these steps the facts must be gathered again.
            _ => self.facts = None,
        }
    }

    fn wake_at(&self, now: Nanos) -> Option<Nanos> {
        let deadline = self.waiters.values().map(|waiter| waiter.deadline).min();
        let waits = self.working.is_none() && self.not_before > now && (!self.is_saved || self.goal() != Goal::Idle);
        let retry = waits.then_some(self.not_before);
        deadline.into_iter().chain(retry).min()
    }
}
