//! The machine for CSI, where an orchestrator stages and unstages volumes and its controller maps them.
//!
//! Always true:
//! - Nothing is mapped or unmapped from here. Only a journal replay changes the access of a mapping, for a moment.
//! - A repeated request does not count twice, and a request that times out is not undone: the orchestrator repeats it.
//! - A volume that was staged stays so until it is unstaged or loses its mapping.
//! - A first staging that fails for good leaves nothing behind.

use mdm_api::epoch::Nanos;
use mdm_api::ids::VolumeId;
use mdm_api::model::AccessMode;

use super::{Action, Answer, CONFLICT_PAUSE_MS, Machine, Next, Policy, Reason, Refusal, Staged, Step, Waiter, Wants};
use crate::core::facts::{Facts, InSystem};
use crate::core::labels::MakeState;
use crate::core::record::{Purpose, Record};

/// What only a machine for CSI keeps.
pub(super) struct Staging {
    pub volume: VolumeId,
    /// Staging was requested and is not complete, whether or not anybody still waits.
    pub is_wanted: bool,
    /// The revision of the mapping that the data client is known to have attached.
    pub attached: Option<u64>,
}

/// From an attached device to a raw block volume.
pub(super) fn raw(facts: &Facts, system: &InSystem) -> Next {
    if facts.mounted.is_some() {
        return Next::Do(Step::Unmount);
    }
    if system.spec.state == MakeState::Making {
        // This label would allow a later mount to overwrite what is written now.
        return Next::Do(Step::Label { volume: system.volume, state: MakeState::Given });
    }
    Next::Reached
}

impl Machine {
    /// Starts from the stored record of a volume that is used through CSI.
    pub fn staging(volume: VolumeId, policy: Policy, record: Record, is_on_disk: bool) -> Self {
        let staging = Some(Staging { volume, is_wanted: false, attached: None });
        Self { staging, record: record.clone(), ..Self::new(policy, record, is_on_disk) }
    }

    fn set_wanted(&mut self, is_wanted: bool) {
        if let Some(staging) = &mut self.staging {
            staging.is_wanted = is_wanted;
        }
    }

    pub(super) fn stage(
        &mut self,
        now: Nanos,
        token: u64,
        path: String,
        purpose: Purpose,
        deadline: Nanos,
        out: &mut Vec<Action>,
    ) {
        let differs = match self.record.ids.keys().next() {
            None => {
                self.record.ids.insert(path, 0);
                self.record.purpose = Some(purpose);
                self.is_saved = false;
                // They were adjusted to the purpose before.
                self.facts = None;
                None
            }
            Some(known) if *known != path => Some(format!("at {known}")),
            Some(_) if !self.record.purpose.as_ref().is_some_and(|own| own.serves(&purpose)) => {
                Some("with another capability".to_owned())
            }
            Some(_) => None,
        };
        match differs {
            None => self.confirm(now, token, 0, deadline, out),
            Some(how) => {
                let text = format!("volume '{}' is already staged {how}: unstage it first", self.record.name);
                out.push(Action::Answer { token, answer: Err(Refusal::new(Reason::Differs, text)) });
            }
        }
    }

    pub(super) fn confirm(&mut self, now: Nanos, token: u64, size_bytes: u64, deadline: Nanos, out: &mut Vec<Action>) {
        if self.record.ids.is_empty() {
            let text = format!("volume '{}' is not staged on this host", self.record.name);
            out.push(Action::Answer { token, answer: Err(Refusal::new(Reason::Unfit, text)) });
            return;
        }
        self.waiters.insert(token, Waiter { wants: Wants::Staged(size_bytes), deadline });
        self.set_wanted(true);
        self.grow_after = None;
        self.hurry(now);
    }

    pub(super) fn unstage(&mut self, now: Nanos, token: u64, deadline: Nanos, out: &mut Vec<Action>) {
        if self.is_idle() {
            // Whatever device the volume has here, somebody else attached it.
            out.push(Action::Answer { token, answer: Ok(Answer::Done) });
            return;
        }
        let text = format!("volume '{}' was unstaged in the meantime", self.record.name);
        self.refuse(out, &Refusal::new(Reason::Unavailable, text), |wants| matches!(wants, Wants::Staged(_)));
        self.set_wanted(false);
        self.forget_all(now, out);
        self.waiters.insert(token, Waiter { wants: Wants::Cleared, deadline });
    }

    /// Adjusts new facts: the mapping and the request decide what labels decide for Docker.
    pub(super) fn apply_purpose(&mut self) {
        let Some(purpose) = &self.record.purpose else { return };
        let Some(Ok(Some(system))) = self.facts.as_mut().map(|facts| &mut facts.system) else { return };
        let spec = &mut system.spec;
        spec.read_only = system.own_mapping.is_some_and(|mapping| mapping.access == AccessMode::ReadOnly);
        spec.shared = false;
        match purpose {
            // No file system will be made, so limits apply at once.
            Purpose::Block if spec.state == MakeState::New => spec.state = MakeState::Given,
            Purpose::Block => {}
            Purpose::FileSystem { kind, options } => {
                spec.filesystem = kind.unwrap_or(spec.filesystem);
                let all = [spec.mount_options.as_str(), options];
                spec.mount_options = all.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(",");
            }
        }
    }

    /// The volume is up: records that, then answers the requests for which it is large enough.
    pub(super) fn staged(&mut self, now: Nanos, out: &mut Vec<Action>) {
        if !self.record.is_counted() {
            self.record.ids.values_mut().for_each(|count| *count = 1);
            self.is_saved = false;
            return;
        }
        self.is_grown();
        let Some(Facts { system: Ok(Some(system)), device: Ok(Some(device)), .. }) = self.facts.take() else { return };
        let in_data = system.spec.state == MakeState::Made;
        let staged = Staged { in_data, device: device.number, size_bytes: device.size_bytes };
        self.waiters.retain(|token, waiter| {
            let is_met = matches!(waiter.wants, Wants::Staged(size_bytes) if size_bytes <= staged.size_bytes);
            if is_met {
                out.push(Action::Answer { token: *token, answer: Ok(Answer::Staged(staged)) });
            }
            !is_met
        });
        self.needs_inspection = false;
        self.trouble.clear();
        let waits = self.waiters.values().any(|waiter| matches!(waiter.wants, Wants::Staged(_)));
        self.set_wanted(waits);
        if waits {
            self.trouble = format!("its device still has {} bytes", staged.size_bytes);
            self.not_before = now.plus_ms(CONFLICT_PAUSE_MS);
        }
    }

    /// Staging failed, and trying again will not help.
    pub(super) fn fail_staging(&mut self, why: &Refusal, out: &mut Vec<Action>) {
        if self.staging.is_none() {
            return;
        }
        self.refuse(out, why, |wants| matches!(wants, Wants::Staged(_)));
        self.set_wanted(false);
        if self.record.is_counted() {
            self.needs_inspection = true;
        } else if let Some((path, _)) = self.record.ids.pop_first() {
            self.watch.last_id = path;
            self.is_saved = false;
        }
    }

    /// The controller unpublished the volume without waiting for this node.
    pub(super) fn unpublished(&mut self, now: Nanos, out: &mut Vec<Action>) {
        out.push(Action::Log(format!("volume '{}' is no longer mapped to this host: unstaging it", self.record.name)));
        self.needs_inspection = false;
        self.forget_all(now, out);
    }
}
