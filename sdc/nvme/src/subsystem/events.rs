//! Asynchronous events of a controller, and the proofs that its host still uses it.
//!
//! A host has one event request outstanding, and sends the next only after it has the answer, and only on a controller that it has not
//! given up. So a new request proves that the host was there after the last answer was sent. Keep Alive serves in the same way for a
//! host that asks for no events.

use std::collections::BTreeSet;

use super::{Step, Target};
use crate::command::{Status, log};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Notice {
    Namespaces,
    Ana,
    Discovery,
}

impl Notice {
    /// Its bit in the feature that enables it, its code, and its log page.
    fn numbers(self) -> (u32, u8, u8) {
        match self {
            Self::Namespaces => (1 << 8, 0x00, log::CHANGED_NAMESPACES),
            Self::Ana => (1 << 11, 0x03, log::ANA),
            Self::Discovery => (1 << 31, 0xf0, log::DISCOVERY),
        }
    }
}

/// Holds once the host has reacted to an answer that was sent after this was asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Proof(u64);

#[derive(Debug, Default)]
pub(super) struct Events {
    pub(super) enabled: u32,
    /// The id of the outstanding request.
    request: Option<u16>,
    has_requested: bool,
    pending: BTreeSet<Notice>,
    /// Sent, and its log was not read since.
    masked: BTreeSet<Notice>,
    /// Answers that can serve as proofs are numbered.
    last_answer: Proof,
    last_event: Proof,
    last_keep_alive: Proof,
    wanted: Proof,
    proven: Proof,
}

impl Events {
    /// True if the host follows changes of ANA states.
    pub(super) fn are_used(&self) -> bool {
        self.has_requested && self.is_enabled(Notice::Ana)
    }

    fn is_enabled(&self, notice: Notice) -> bool {
        self.enabled & notice.numbers().0 != 0
    }

    pub(super) fn raise(&mut self, notice: Notice) {
        self.pending.insert(notice);
    }

    /// The host has read this log page. `keeps_mask`: it asked that the event be retained.
    pub(super) fn log_read(&mut self, page: u8, keeps_mask: bool) {
        self.masked.retain(|notice| keeps_mask || notice.numbers().2 != page);
    }

    pub(super) fn take_request(&mut self, id: u16) -> Result<(), Status> {
        if self.request.is_some() {
            return Err(Status::TOO_MANY_EVENT_REQUESTS);
        }
        (self.request, self.has_requested, self.proven) = (Some(id), true, self.proven.max(self.last_event));
        Ok(())
    }

    pub(super) fn keep_alive(&mut self) {
        if !self.are_used() {
            self.proven = self.proven.max(self.last_keep_alive);
            self.last_keep_alive = self.number_answer();
        }
    }

    pub(super) fn want_proof(&mut self) -> Proof {
        self.wanted = Proof(self.last_answer.0 + 1);
        self.wanted
    }

    pub(super) fn has(&self, proof: Proof) -> bool {
        proof <= self.proven
    }

    fn number_answer(&mut self) -> Proof {
        self.last_answer.0 += 1;
        self.last_answer
    }

    /// The id and result of an event to send now.
    fn next(&mut self) -> Option<(u16, u64)> {
        let id = self.request?;
        let is_due = |notice: &Notice| self.is_enabled(*notice) && !self.masked.contains(notice);
        let for_proof = (self.wanted > self.last_event.max(self.proven) && self.are_used()).then_some(Notice::Ana);
        let notice = self.pending.iter().copied().find(is_due).or(for_proof)?;
        self.pending.remove(&notice);
        self.masked.insert(notice);
        (self.request, self.last_event) = (None, self.number_answer());
        let (_, code, page) = notice.numbers();
        Some((id, 2 | u64::from(code) << 8 | u64::from(page) << 16))
    }
}

impl Target {
    /// Answers the controller's event request, if there is a reason.
    pub(super) fn send_event(&mut self, step: &mut Step<'_>, controller: u16) {
        let Some(controller) = self.controllers.get_mut(&controller) else { return };
        let admin = controller.admin;
        if let Some((id, result)) = controller.events.next() {
            self.respond(step, admin, id, Status::SUCCESS, result);
        }
    }
}
