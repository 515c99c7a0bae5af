//! Journal replay before a read-only mount.
//!
//! A clone of a mounted volume, or the volume of a host that crashed, has synced files that are only in its journal. The kernel cannot
//! replay a journal on a read-only device, so the first reader makes its mapping writable for a moment:
//!
//! ```text
//!   Test ─▶ Announce ─▶ Test again ─▶ Borrow ─▶ Replay ─▶ GiveBack ─▶ Test ─▶ the mount
//! ```
//!
//! Always true:
//! - A host borrows write access only if it saw no other host's label after it had set its own. So one host replays at a time.
//! - A host that sees the label of another waits with its mount.
//! - A host gives write access back if the replay fails or is no longer wanted, and after a restart.

use mdm_api::model::AccessMode;

use super::{Action, CONFLICT_PAUSE_MS, JournalStep, Machine, Next, Outcome, Preempt, Step};
use crate::core::facts::{Device, Facts, InSystem};
use crate::core::labels::FileSystem;

/// How far this process has come with a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Idle,
    /// The label is set. Another host may have replayed the journal just before.
    Announced(FileSystem),
    /// The journal needs a replay, and no other host will do it.
    Confirmed(FileSystem),
    Replayed,
}

/// Why this host must not write to the volume, if so.
fn obstacle(system: &InSystem) -> Option<String> {
    if system.replays.is_forbidden {
        return Some("it is a snapshot or has the access limit read-only".to_owned());
    }
    let writer = system.holders.iter().find(|holder| holder.access == AccessMode::ReadWrite)?;
    Some(format!("it is mapped read-write to host {}", writer.name))
}

fn step(step: JournalStep) -> Next {
    Next::Do(Step::Journal(step))
}

/// The next step that ends this host's replay, if it has announced one.
pub(super) fn give_back(facts: &Facts) -> Option<Next> {
    let system = facts.system.as_ref().ok()?.as_ref().filter(|system| system.replays.is_announced)?;
    let volume = system.volume;
    let is_attached = matches!(facts.device, Ok(Some(_))) && !facts.is_unmapped();
    Some(if system.replays.is_writable && is_attached {
        Next::Do(Step::Detach { volume })
    } else {
        step(JournalStep::GiveBack { volume })
    })
}

impl Machine {
    /// What must happen before a read-only mount, if anything.
    pub(super) fn before_reading(&self, system: &InSystem, device: &Device, filesystem: FileSystem) -> Option<Next> {
        if system.spec.mount_options.split(',').any(|option| matches!(option, "noload" | "norecovery")) {
            return None;
        }
        self.wait_for_others(system).or_else(|| match self.is_journal_clean {
            None => Some(step(JournalStep::Test { device: device.clone(), spec: system.spec.clone(), filesystem })),
            Some(true) => None,
            Some(false) if obstacle(system).is_some() => None,
            Some(false) if self.progress == Progress::Replayed => Some(Next::unfit(format!(
                "volume '{}' cannot be mounted read-only, although its journal was replayed: see `dmesg` on this host",
                self.record.name
            ))),
            Some(false) => Some(step(JournalStep::Announce { volume: system.volume, filesystem })),
        })
    }

    /// The next step of the replay that this host has announced, if any. `revision` is that of its mapping.
    pub(super) fn replay(&self, facts: &Facts, system: &InSystem, revision: u64) -> Option<Next> {
        let (volume, replays) = (system.volume, &system.replays);
        let is_wanted = replays.is_announced && system.spec.read_only && obstacle(system).is_none();
        let (device, spec) = (facts.device.clone().ok().flatten(), system.spec.clone());
        let attach = Next::Do(Step::Attach { volume, revision });
        Some(match self.progress {
            Progress::Announced(filesystem) if is_wanted && !replays.must_yield => {
                let test = |device| step(JournalStep::Test { device, spec, filesystem });
                self.wait_for_others(system).unwrap_or_else(|| device.map_or(attach, test))
            }
            Progress::Confirmed(filesystem) if is_wanted => match (replays.is_writable, device) {
                // A device keeps the access that it was attached with.
                (false, Some(_)) => Next::Do(Step::Detach { volume }),
                (false, None) => step(JournalStep::Borrow { volume }),
                (true, None) => attach,
                (true, Some(device)) => step(JournalStep::Replay { device, spec, filesystem }),
            },
            _ => return give_back(facts),
        })
    }

    fn wait_for_others(&self, system: &InSystem) -> Option<Next> {
        let other = system.holders.iter().find(|holder| system.replays.others.contains(&holder.sdc))?;
        let may_unmap = self.staging.is_none() && self.policy.preempt != Preempt::Never;
        if may_unmap && other.silent_ms >= self.policy.grace_ms && !other.is_going {
            return Some(Next::Do(Step::Unmap { volume: system.volume, from: Some(other.sdc) }));
        }
        let why =
            format!("host {} is replaying its journal; if that host is down, unmap the volume from it", other.name);
        Some(Next::Wait { pause_ms: CONFLICT_PAUSE_MS, why })
    }

    /// A step has succeeded.
    pub(super) fn learn_of_journal(&mut self, step: &JournalStep, outcome: &Outcome, out: &mut Vec<Action>) {
        self.progress = match (step, self.progress) {
            (JournalStep::Test { .. }, _) => return self.tested(*outcome == Outcome::Journal { is_clean: true }, out),
            (JournalStep::Announce { filesystem, .. }, _) => Progress::Announced(*filesystem),
            (JournalStep::Borrow { .. }, progress) => progress,
            (JournalStep::Replay { .. }, _) | (JournalStep::GiveBack { .. }, Progress::Replayed) => Progress::Replayed,
            (JournalStep::GiveBack { .. }, _) => Progress::Idle,
        };
        self.facts = None;
    }

    fn tested(&mut self, is_clean: bool, out: &mut Vec<Action>) {
        self.is_journal_clean = Some(is_clean);
        let Some(Ok(Some(system))) = self.facts.as_ref().map(|facts| &facts.system) else { return };
        match (self.progress, obstacle(system)) {
            _ if is_clean => self.progress = Progress::Idle,
            (_, Some(why)) => out.push(Action::Log(format!(
                "volume '{}' may lack the files that were written last: its journal cannot be replayed, because {why}; use a clone of it",
                self.record.name
            ))),
            (Progress::Announced(filesystem), None) if system.replays.is_announced => {
                self.progress = Progress::Confirmed(filesystem);
            }
            (_, None) => {}
        }
    }
}
