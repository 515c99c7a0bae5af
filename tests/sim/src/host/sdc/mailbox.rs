//! Requests that a scenario has a data client's process make: I/O under a given mapping, and questions to the leader.

use std::collections::BTreeMap;

use mdm_api::control::{Request, Response};
use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::error::CommandError;
use mdm_api::task::TaskVolume;
use sdc_client::io::{IoError, IoId, IoOutput, IoRequest};
use sdc_client::session::Event;

use super::{QUESTION_MS, SdcHost};
use crate::core::Core;

/// The keys of its requests lie above this.
pub(super) const KEY_MAILBOX: u64 = 1 << 50;

/// A mapping, and a revision of the map that has it.
pub type Mapped = (TaskVolume, Revision);

/// See the module.
#[derive(Default)]
pub struct Mailbox {
    count: u64,
    questions: Vec<(u64, Request, u64)>,
    queued: Vec<(u64, Mapped, IoRequest)>,
    /// The session of each request in progress: its place among the host's volumes, and its generation.
    running: BTreeMap<u64, (usize, AttachGeneration)>,
    /// By their keys; `None`: nobody has answered in time.
    pub answers: BTreeMap<u64, Option<Result<Response, CommandError>>>,
    /// By their keys.
    pub results: BTreeMap<u64, Result<IoOutput, IoError>>,
}

impl Mailbox {
    /// Returns the key of the answer.
    pub fn ask(&mut self, request: Request) -> u64 {
        self.ask_within(request, QUESTION_MS)
    }

    pub fn ask_within(&mut self, request: Request, timeout_ms: u64) -> u64 {
        self.count += 1;
        self.questions.push((KEY_MAILBOX + self.count, request, timeout_ms));
        KEY_MAILBOX + self.count
    }

    /// Returns the key of the result.
    pub fn submit(&mut self, mapped: Mapped, request: IoRequest) -> u64 {
        self.count += 1;
        self.queued.push((KEY_MAILBOX + self.count, mapped, request));
        KEY_MAILBOX + self.count
    }

    pub(super) fn complete(&mut self, key: u64, result: Result<IoOutput, IoError>) {
        self.running.remove(&key);
        self.results.insert(key, result);
    }

    /// The process has ended.
    pub(super) fn fail_all(&mut self) {
        self.questions.clear();
        let keys = self.queued.drain(..).map(|(key, ..)| key).chain(std::mem::take(&mut self.running).into_keys());
        self.results.extend(keys.map(|key| (key, Err(IoError::Closed))));
    }
}

impl SdcHost {
    pub(super) fn run_mailbox(&mut self, core: &mut Core) {
        let Some(control) = self.control.as_mut().filter(|_| self.mailbox.count > 0) else { return };
        for (key, request, timeout_ms) in std::mem::take(&mut self.mailbox.questions) {
            control.ask(core, key, request, timeout_ms);
        }
        for (key, (volume, revision), request) in std::mem::take(&mut self.mailbox.queued) {
            if self.map.revision() < revision {
                self.mailbox.queued.push((key, (volume, revision), request));
            } else if !self.is_mapped(volume) {
                self.mailbox.complete(key, Err(IoError::Revoked));
            } else if let Some((at, generation)) = self.session_for(volume) {
                let id = self.volumes[at].next_id();
                self.volumes[at].submitted.insert(id, IoId(key));
                self.mailbox.running.insert(key, (at, generation));
                self.step(core, at as u16 + 1, Event::Submit(id, request));
            } else {
                self.mailbox.queued.push((key, (volume, revision), request));
            }
        }
        let ended = self
            .mailbox
            .running
            .extract_if(.., |_, (at, generation)| self.volumes[*at].generation != Some(*generation));
        self.mailbox.results.extend(ended.map(|(key, _)| (key, Err(IoError::Closed))));
        for at in 0..self.volumes.len() {
            let volume = &self.volumes[at];
            let own = volume.of_task.filter(|_| !volume.is_retired && volume.generation.is_none());
            if own.is_some_and(|mapped| !self.is_mapped(TaskVolume { id: volume.id, mapped })) {
                self.release(at);
            }
        }
    }

    fn is_mapped(&self, volume: TaskVolume) -> bool {
        let mapping = self.id.and_then(|sdc| self.map.mapping(volume.id, sdc));
        mapping.is_some_and(|own| !own.revoked && own.mapped == volume.mapped)
    }

    /// `None` while the volume is being opened.
    fn session_for(&mut self, volume: TaskVolume) -> Option<(usize, AttachGeneration)> {
        let known = self
            .volumes
            .iter()
            .rposition(|own| (own.id, own.of_task) == (volume.id, Some(volume.mapped)) && !own.is_retired);
        let at = known.unwrap_or_else(|| self.add_task_volume(volume));
        Some((at, self.volumes[at].generation?))
    }
}
