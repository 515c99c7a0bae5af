//! Tracks the containers that use the volume, for the cases where Docker's mount counts are unreliable.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;

use super::{Action, CONFLICT_PAUSE_MS, Machine, Reason, Refusal, Waiter, Wants};

/// How long a container that has ended may still be seen.
const ENDING_MS: u64 = 500;
/// A volume that no container has is let go after so long, where none may be about to begin.
const LET_GO_MS: u64 = 10_000;

/// What was seen of containers.
#[derive(Default)]
pub(super) struct Watch {
    /// Docker's name of the mount that ended last.
    pub last_id: String,
    /// When a mount was last handed out to an engine that still runs.
    handed_out: Option<Nanos>,
    unused_since: Option<Nanos>,
    /// Since when a container has what is to be taken down.
    held_since: Option<Nanos>,
    /// Containers can be seen from here.
    has_seen_one: bool,
}

impl Watch {
    /// A mount was answered: its container is about to begin.
    pub fn handed_out(&mut self, now: Nanos) {
        *self = Self { handed_out: Some(now), has_seen_one: self.has_seen_one, ..Self::default() };
    }
}

fn has_passed(since: Nanos, now: Nanos, ms: u64) -> bool {
    now >= since.plus_ms(ms)
}

impl Machine {
    /// An engine calls for the first time: what an earlier one counted is over, whether its containers live on or not.
    pub(super) fn recount(&mut self) {
        let counts: BTreeMap<String, u32> = self.record.ids.keys().map(|id| (id.clone(), self.awaited(id))).collect();
        self.is_saved &= counts == self.record.ids;
        self.record.ids = counts;
        self.watch.handed_out = None;
    }

    /// The host was scanned. What no container has, and none is about to get, is let go.
    pub(super) fn watched(&mut self, now: Nanos, in_container: bool, out: &mut Vec<Action>) {
        if self.grow_after.is_some_and(|at| now >= at) {
            self.grow_after = None;
            self.needs_inspection = true;
        }
        if in_container || self.record.ids.is_empty() {
            self.watch.has_seen_one |= in_container;
            self.watch.unused_since = None;
            return;
        }
        let since = *self.watch.unused_since.get_or_insert(now);
        let limit = self.policy.release_unused_ms;
        let is_over = if self.record.is_counted() {
            limit.is_some_and(|limit| self.watch.handed_out.is_none_or(|at| has_passed(at, now, limit)))
        } else {
            limit.is_some() || self.watch.has_seen_one
        };
        if is_over && has_passed(since, now, limit.unwrap_or(u64::MAX).min(LET_GO_MS)) {
            self.watch.unused_since = None;
            self.let_go(now, out);
        }
    }

    fn let_go(&mut self, now: Nanos, out: &mut Vec<Action>) {
        let left_over: Vec<String> = self.record.ids.keys().filter(|id| self.awaited(id) == 0).cloned().collect();
        for id in left_over {
            out.push(Action::Log(format!("released mount {id}: no container uses it any more")));
            self.record.ids.remove(&id);
            self.is_saved = false;
            self.hurry(now);
        }
    }

    pub(super) fn forget_all(&mut self, now: Nanos, out: &mut Vec<Action>) {
        if let Some(last) = self.record.ids.keys().next_back() {
            last.clone_into(&mut self.watch.last_id);
            self.is_saved = false;
        }
        self.record.ids.clear();
        self.withdraw(out);
        self.hurry(now);
    }

    /// By hand: one mount or all.
    pub(super) fn release(&mut self, now: Nanos, token: u64, id: Option<&str>, deadline: Nanos, out: &mut Vec<Action>) {
        let name = &self.record.name;
        let refusal = match id {
            Some(id) if !self.record.ids.contains_key(id) => {
                let all: Vec<&str> = self.record.ids.keys().map(String::as_str).collect();
                let all = if all.is_empty() { "none".to_owned() } else { all.join(", ") };
                Some(format!("volume '{name}' has no mount {id} on this host; its mounts: {all}"))
            }
            None if self.record.ids.is_empty() && !self.is_on_disk && self.working.is_none() => {
                Some(format!("volume '{name}' is not mounted on this host"))
            }
            _ => None,
        };
        if let Some(text) = refusal {
            out.push(Action::Answer { token, answer: Err(Refusal::new(Reason::NotFound, text)) });
            return;
        }
        match id {
            Some(id) => self.unmount(now, id, out),
            None => self.forget_all(now, out),
        }
        self.waiters.insert(token, Waiter { wants: Wants::Released, deadline });
    }

    /// To be removed: refused while an engine counts a mount, looked into where none does.
    pub(super) fn clear(&mut self, now: Nanos, token: u64, deadline: Nanos, out: &mut Vec<Action>) {
        if self.record.is_counted() {
            let (name, count) = (&self.record.name, self.record.ids.len());
            let text = format!(
                "volume '{name}' is in use by {count} mounts on this host; if its containers are gone: `ashlar-docker release {name}`"
            );
            out.push(Action::Answer { token, answer: Err(Refusal::new(Reason::InUse, text)) });
            return;
        }
        self.forget_all(now, out);
        self.waiters.insert(token, Waiter { wants: Wants::Cleared, deadline });
    }

    /// It was to be taken down, and a container has it. Docker says so too after it left its containers running and knows
    /// of none but `docker cp`; and a container that ends is seen for a moment longer.
    pub(super) fn held(&mut self, now: Nanos, out: &mut Vec<Action>) {
        self.facts = None;
        self.watch.has_seen_one = true;
        let since = *self.watch.held_since.get_or_insert(now);
        let name = &self.record.name;
        self.trouble = format!("a container on this host uses volume '{name}': stop or remove it first");
        if !has_passed(since, now, ENDING_MS) {
            self.not_before = now.plus_ms(CONFLICT_PAUSE_MS);
            return;
        }
        self.watch.held_since = None;
        if self.record.ids.is_empty() {
            // Nobody counts it for Docker; for an orchestrator it stays staged.
            self.record.ids.insert(self.watch.last_id.clone(), u32::from(self.staging.is_some()));
            self.is_saved = false;
        }
        let refusal = Refusal::new(Reason::InUse, self.trouble.clone());
        self.refuse(out, &refusal, |wants| matches!(wants, Wants::Cleared | Wants::Released));
    }

    /// Fails the waiting requests that `who` selects.
    pub(super) fn refuse(&mut self, out: &mut Vec<Action>, refusal: &Refusal, who: fn(&Wants) -> bool) {
        self.waiters.retain(|token, waiter| {
            let is_refused = who(&waiter.wants);
            if is_refused {
                out.push(Action::Answer { token: *token, answer: Err(refusal.clone()) });
            }
            !is_refused
        });
    }
}
