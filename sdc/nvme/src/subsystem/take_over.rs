//! How a path gets and loses the session of its volume: fence, then proof, then work.
//!
//! Always true: every opening has a new opener (I16), and a session that has ended is never opened again without a new proof (I30).

use mdm_api::epoch::AttachGeneration;
use mdm_api::mutants::{self, Mutant};
use mdm_api::nvme::Opening;

use super::events::Proof;
use super::paths::{Facts, Path, PathKey};
use super::{Action, SessionId, Step, Target};
use crate::command::Status;
use crate::limits::{LOCKED_MS, SESSION_MS_MIN, TICK_MS};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Idle,
    /// The proof before the opening.
    Checking(Proof),
    Opening(SessionId),
    /// The proof after the fence.
    Proving(SessionId, AttachGeneration, Proof),
    Serving(SessionId, AttachGeneration),
}

impl Stage {
    pub(super) fn session(self) -> Option<SessionId> {
        match self {
            Self::Idle | Self::Checking(_) => None,
            Self::Opening(session) | Self::Proving(session, ..) | Self::Serving(session, _) => Some(session),
        }
    }
}

impl Target {
    /// Takes a path as far as it can go.
    pub(super) fn advance(&mut self, step: &mut Step<'_>, key: PathKey) {
        let Some(path) = self.paths.get_mut(&key) else { return };
        if let Stage::Serving(session, generation) = path.stage {
            return self.start_commands(step, key, session, generation);
        }
        while path.queue.pop_front_if(|id| !self.commands.contains_key(id)).is_some() {}
        let (path, events) = (&self.paths[&key], &self.controllers[&key.controller].events);
        let Some(mapping) = step.map.mapping(path.facts.volume, path.facts.host) else { return };
        let next = match path.stage {
            Stage::Idle if !path.queue.is_empty() && self.may_open(step, key, path) => {
                Stage::Checking(self.ask_proof(step, key))
            }
            Stage::Checking(_) if path.queue.is_empty() => Stage::Idle,
            Stage::Checking(proof) if events.has(proof) => self.open(step, key, mapping.generation),
            // The map must have all that happened before this generation, above all a reservation.
            Stage::Proving(session, generation, proof) if events.has(proof) && mapping.generation == generation => {
                self.counters.take_overs += 1;
                self.paths.entry(key).and_modify(|path| (path.changed_at, path.problem) = (Some(step.now), None));
                Stage::Serving(session, generation)
            }
            _ => return,
        };
        self.set_stage(key, next);
    }

    fn set_stage(&mut self, key: PathKey, stage: Stage) {
        self.paths.entry(key).and_modify(|path| path.stage = stage);
        self.ready.push(key);
    }

    /// The path that has the session got it when this one lost it, or later.
    fn may_open(&self, step: &Step<'_>, key: PathKey, path: &Path) -> bool {
        let holder =
            step.map.namespace(path.facts.volume).and_then(|namespace| namespace.holders.get(&path.facts.host));
        let held_since = match self.rival(step, key, path) {
            Some(rival) if matches!(rival.stage, Stage::Serving(..)) => rival.changed_at,
            Some(rival) if !rival.queue.is_empty() => Some(step.now),
            _ => path.changed_at.filter(|_| holder.is_some_and(|holder| *holder != self.id)),
        };
        step.now >= path.retry_at && held_since.is_none_or(|since| step.now.ms_since(since) >= SESSION_MS_MIN)
    }

    fn ask_proof(&mut self, step: &mut Step<'_>, key: PathKey) -> Proof {
        let controller =
            self.controllers.get_mut(&key.controller).filter(|_| !mutants::is_on(Mutant::TakeOverWithoutProof));
        let proof = controller.map(|controller| controller.events.want_proof()).unwrap_or_default();
        self.send_event(step, key.controller);
        proof
    }

    /// The host has reacted on this controller.
    pub(super) fn wake_unproven(&mut self, controller: u16) {
        let waiting =
            self.paths_of(controller).filter(|(_, path)| matches!(path.stage, Stage::Checking(_) | Stage::Proving(..)));
        let keys: Vec<PathKey> = waiting.map(|(key, _)| *key).collect();
        self.ready.extend(keys);
    }

    fn open(&mut self, step: &mut Step<'_>, key: PathKey, seen: AttachGeneration) -> Stage {
        let Facts { host, volume, .. } = self.paths[&key].facts;
        let mut opener = u64::from_le_bytes(self.draw()) | 1;
        let same = (self.id.0 ^ volume.0.rotate_left(8) ^ host.0.rotate_left(16)) | 1;
        if mutants::is_on(Mutant::SameOpenerAgain) && !self.sessions.contains_key(&same) {
            opener = same;
        }
        self.sessions.insert(opener, key);
        step.out.push(Action::Open(Opening { volume, host, seen, opener }));
        Stage::Opening(opener)
    }

    pub(super) fn opened(&mut self, step: &mut Step<'_>, session: SessionId, generation: AttachGeneration) {
        let Some(key) = self.sessions.get(&session).copied() else { return step.out.push(Action::EndSession(session)) };
        let is_reopened = mutants::is_on(Mutant::ReopenSession) && self.paths[&key].changed_at.is_some();
        let skips_proof = is_reopened || mutants::is_on(Mutant::ProofBeforeFence);
        let proof = if skips_proof { Proof::default() } else { self.ask_proof(step, key) };
        self.set_stage(key, Stage::Proving(session, generation, proof));
        if self.is_fenced(step, &self.paths[&key]) {
            self.end_session(step, key);
        }
    }

    pub(super) fn session_failed(&mut self, step: &mut Step<'_>, session: SessionId, problem: Option<String>) {
        let Some(key) = self.sessions.get(&session).copied() else { return };
        self.end_session(step, key);
        let Some(path) = self.paths.get_mut(&key) else { return };
        path.retry_at = step.now.plus_ms(TICK_MS);
        if let Some(problem) = problem {
            let name = step.map.volume(path.facts.volume).map_or("", |volume| &volume.name);
            step.out.push(Action::Warning(format!("cannot serve the volume {name}: {problem}")));
            (path.avoided_until, path.is_doubted, path.problem) = (step.now.plus_ms(LOCKED_MS), true, Some(problem));
            self.update_all_paths(step);
        }
    }

    fn is_fenced(&self, step: &Step<'_>, path: &Path) -> bool {
        let (Stage::Proving(_, generation, _) | Stage::Serving(_, generation)) = path.stage else { return false };
        step.map.mapping(path.facts.volume, path.facts.host).is_some_and(|mapping| mapping.generation > generation)
    }

    pub(super) fn end_fenced_sessions(&mut self, step: &mut Step<'_>) {
        let fenced = self.sessions.values().copied().filter(|key| self.is_fenced(step, &self.paths[key]));
        fenced.collect::<Vec<_>>().into_iter().for_each(|key| self.end_session(step, key));
    }

    /// The host sends again what was under way. What was waiting begins with a new proof.
    pub(super) fn end_session(&mut self, step: &mut Step<'_>, key: PathKey) {
        let Some(path) = self.paths.get_mut(&key) else { return };
        let stage = std::mem::replace(&mut path.stage, Stage::Idle);
        let Some(session) = stage.session() else { return };
        path.waiting = None;
        self.sessions.remove(&session);
        step.out.push(Action::EndSession(session));
        self.ready.push(key);
        if !matches!(stage, Stage::Serving(..)) {
            return;
        }
        path.changed_at = Some(step.now);
        path.queue.append(&mut path.starved_writes);
        self.release_abandoned(key);
        let running = self.running_on(key);
        if mutants::is_on(Mutant::ReopenSession) && !running.is_empty() {
            running.into_iter().for_each(|id| self.enqueue(id));
            return self.set_stage(key, Stage::Checking(Proof::default()));
        }
        running.into_iter().for_each(|id| self.give_up(step, id, Status::PATH_ERROR));
    }
}
