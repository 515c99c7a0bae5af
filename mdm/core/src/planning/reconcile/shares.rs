//! Shares: the next step of each. `tests/model` checks the rules that these steps follow.

use mdm_api::epoch::Nanos;
use mdm_api::ids::SdcId;
use mdm_api::mutants::{self, Mutant};
use mdm_api::share::{LEASE_WAIT_MS, OwnerStage};

use crate::observed::Observed;
use crate::observed::shares::{ShareFacts, Trouble};
use crate::replicated::apply::shares::ShareStep;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::state::State;

const PASS_MS: u64 = 100;
/// An owner is fenced if it has not stopped, or has not shut out a removed user, within this time.
const CONFIRMATION_MS: u64 = 15_000;
/// An owner without users may format for so long. Otherwise each mount that gives up would start that anew.
const FORMAT_MS: u64 = 600_000;

/// The reconciler of shares.
#[derive(Clone, Debug, Default)]
pub struct ShareReconciler {
    next_pass: Nanos,
}

impl ShareReconciler {
    /// To be asked at every tick, when everything proposed before has been applied.
    pub fn propose(&mut self, state: &State, observed: &mut Observed, now: Nanos) -> Vec<Command> {
        if now < self.next_pass {
            return Vec::new();
        }
        self.next_pass = now.plus_ms(PASS_MS);
        observed.observe_shares(state, now);
        let mut commands = Vec::new();
        for (volume, share) in state.volumes.shares() {
            let facts = ShareFacts { state, observed, volume, share, now };
            let next = share.owner.map_or_else(|| without_owner(facts), |owner| with_owner(facts, owner));
            let Some(step) = next else { continue };
            if let ShareStep::Appoint { sdc, .. } = step {
                observed.shares.note_appointment(sdc);
            }
            commands.push(Command::Leader(LeaderCommand::StepShare {
                volume: volume.id,
                version: share.version,
                step,
            }));
        }
        commands
    }
}

fn has_leaving_users(facts: ShareFacts<'_>) -> bool {
    facts.share.users.values().any(|user| user.is_leaving)
}

fn without_owner(facts: ShareFacts<'_>) -> Option<ShareStep> {
    if has_leaving_users(facts) {
        return Some(ShareStep::ForgetUsers);
    }
    if facts.share.users.is_empty() {
        // The first owner of the volume's next share does not wait.
        return (facts.share.is_quiet || facts.unchanged_ms() >= LEASE_WAIT_MS).then_some(ShareStep::End);
    }
    let sdc = *facts.standbys().first().filter(|_| facts.volume.cut.is_none())?;
    Some(ShareStep::Appoint { sdc, process: facts.report_of(sdc)?.process })
}

fn with_owner(facts: ShareFacts<'_>, owner: SdcId) -> Option<ShareStep> {
    let share = facts.share;
    let Some(mapping) = facts.state.mappings().get(&(facts.volume.id, owner)) else { return Some(ShareStep::Vacate) };
    if mapping.revoked {
        return None;
    }
    let report = facts.owner_report();
    if let Some(&OwnerStage::Stopped { is_quiet }) = report.map(|report| &report.stage) {
        return Some(ShareStep::Revoke { is_quiet });
    }
    let is_awaited = share.is_stopping || has_leaving_users(facts);
    let is_overdue = is_awaited && facts.unchanged_ms() >= CONFIRMATION_MS;
    // An owner that only the managers have lost still serves, so it stays unless its fence helps somebody.
    let is_lost = facts.is_silent(owner) && (is_awaited || !facts.standbys().is_empty());
    if is_overdue || is_lost {
        return Some(ShareStep::Revoke { is_quiet: false });
    }
    if share.is_stopping {
        return None;
    }
    let may_finish = facts.is_formatting() && facts.unchanged_ms() < FORMAT_MS;
    let is_unused = share.active_users().next().is_none() && !may_finish;
    if is_unused || should_hand_over(facts, owner) {
        return Some(ShareStep::Stop);
    }
    let report = report?;
    if let Some(stage) = report.format.filter(|stage| !stage.is_recorded(facts.volume)) {
        return Some(ShareStep::Format(stage));
    }
    let is_enforced = report.enforced >= share.version || mutants::is_on(Mutant::RemoveUserAtOnce);
    (has_leaving_users(facts) && is_enforced).then_some(ShareStep::ForgetUsers)
}

fn should_hand_over(facts: ShareFacts<'_>, owner: SdcId) -> bool {
    let is_unfit = facts.report_of(owner).is_some() && facts.obstacle(owner).is_some();
    let has_failed = matches!(facts.trouble(), Some(Trouble::Failed(..) | Trouble::CutOff(_)));
    (is_unfit || has_failed) && facts.standbys().iter().any(|standby| !facts.has_failed(*standby))
}
