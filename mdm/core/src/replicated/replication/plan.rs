//! The next step of a group, from the state and the time alone. The leader proposes it, and the log takes it if it is still the next.

use mdm_api::feature::Feature;
use mdm_api::ids::VolumeId;
use mdm_api::model::{AccessMode, Volume};
use mdm_api::mutants::{self, Mutant};
use mdm_api::replication::{Content, Cut, CutId, Group, Landing, MemberKey, Role, Space};
use serde::{Deserialize, Serialize};

use super::lacks_space;
use crate::State;

/// The pause after a step or a transfer has failed, in seconds.
pub(crate) const RETRY_S: u64 = 5;

/// A target's request for a switchover ends after so many seconds, so that it does not surprise anybody later.
const REQUEST_S: u64 = 30;

/// One entry of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// The source takes snapshots of all members.
    TakeCut,
    /// The snapshots of a cut are complete, so it is whole.
    ConfirmCut,
    /// The snapshots of a cut were abandoned.
    ForgetCut,
    /// A cut has expired.
    DropCut(CutId),
    /// Maps the volumes of a transfer to the replicator.
    BeginTransfer,
    /// Somebody has unmapped one of them.
    EndTransfer,
    /// A new target takes snapshots of its users' data.
    Save,
    /// These snapshots are complete, or were abandoned.
    ConfirmSaved,
    /// Creates the landing volume of a new member.
    AddMember(MemberKey),
    /// The source no longer has this member.
    ReleaseMember(MemberKey),
    /// Restores the landing volumes to the base of the offered cut.
    BeginLanding,
    /// The target takes snapshots of a cut that has landed.
    TakeLanded,
    /// The target restores a cut, and becomes the source.
    TakeOver,
    /// The source has not answered a request for a switchover.
    DropRequest,
    /// Removes the group.
    Dissolve,
    /// The turn of a new member ends, and the cut becomes whole without it.
    SuspendSeed,
    /// A full target frees what it has received of an incomplete cut.
    DiscardLanding,
}

/// The volumes of the group's present transfer, and the access that it needs.
pub(crate) fn transfer_volumes(group: &Group) -> Option<(Vec<VolumeId>, AccessMode)> {
    let is_paused = group.pause.is_some() || group.heard.as_ref().is_some_and(|heard| heard.pause.is_some());
    if is_paused || group.is_removed || lacks_space(group) {
        return None;
    }
    if let Some(cut) = group.pending.and_then(|id| group.cut(id)) {
        return Some((cut.snapshots.values().copied().collect(), AccessMode::ReadOnly));
    }
    let landing = group.landing.as_ref().filter(|landing| !landing.is_complete)?;
    let members = landing.volumes.iter().filter_map(|plan| group.member(plan.offered.key));
    Some((members.map(|member| member.volume).collect(), AccessMode::ReadWrite))
}

pub(crate) fn next_step(state: &State, group: &Group, now_s: u64) -> Option<Step> {
    if let Some(cut) = &group.taking {
        let is_complete = are_complete(state, cut.snapshots.values())?;
        return Some(if is_complete { Step::ConfirmCut } else { Step::ForgetCut });
    }
    if group.request.is_some_and(|(_, at_s)| now_s.abs_diff(at_s) > REQUEST_S) {
        return Some(Step::DropRequest);
    }
    // The clock may have been set back.
    if (now_s + 1..=now_s + RETRY_S).contains(&group.retry_s) || is_busy(state, group) {
        return None;
    }
    let step = if group.role.is_target() { target_step(state, group, now_s) } else { source_step(state, group, now_s) };
    step.or_else(|| {
        group.cuts.iter().find(|cut| has_expired(state, group, cut, now_s)).map(|cut| Step::DropCut(cut.id))
    })
}

/// `None` while the snapshots are being taken; false if they were abandoned.
fn are_complete<'a>(state: &State, snapshots: impl Iterator<Item = &'a VolumeId>) -> Option<bool> {
    let found: Option<Vec<&Volume>> = snapshots.map(|id| state.volumes.get(id).filter(|own| !own.removing)).collect();
    match found {
        Some(all) => all.iter().all(|snapshot| !snapshot.is_incomplete()).then_some(true),
        None => Some(false),
    }
}

/// True while somebody takes a snapshot of one of its volumes, or moves it.
pub(crate) fn is_busy(state: &State, group: &Group) -> bool {
    let is_own = |volume: &Volume| volume.replica.as_ref().is_some_and(|replica| replica.group == group.id);
    state.volumes.transient().any(|volume| volume.cut.is_some() && is_own(volume))
        || group.members.iter().any(|member| state.move_of(member.volume).is_some())
}

fn is_unmapped(state: &State, group: &Group) -> bool {
    group
        .members
        .iter()
        .all(|member| state.mappings_of(member.volume).next().is_none() && state.share(member.volume).is_none())
}

fn source_step(state: &State, group: &Group, now_s: u64) -> Option<Step> {
    if group.is_removed {
        return Some(Step::Dissolve);
    }
    if group.pending.is_some() {
        return transfer_step(state, group);
    }
    let is_followed = group.follower().is_some_and(|heard| heard.pause.is_none());
    let is_recent = |cut: &Cut| cut.id.era == group.era && now_s.abs_diff(cut.local_s) < group.settings.period_s;
    let is_due = match group.role {
        Role::Source => group.wants_cut || !group.cuts.last().is_some_and(is_recent),
        // I41: no host can write any more.
        Role::HandingOver { last: None, .. } => {
            is_unmapped(state, group) || mutants::is_on(Mutant::SwitchoverWithoutFence)
        }
        _ => false,
    };
    (is_due && is_followed && group.pause.is_none() && !group.members.is_empty()).then_some(Step::TakeCut)
}

fn transfer_step(state: &State, group: &Group) -> Option<Step> {
    let (volumes, _) = transfer_volumes(group).filter(|_| group.runner.is_some())?;
    let mappings = volumes.iter().flat_map(|id| state.mappings_of(*id)).filter(|own| state.is_replicator(own.sdc));
    let (revoked, live): (Vec<_>, Vec<_>) = mappings.partition(|mapping| mapping.revoked);
    match live.len() {
        // I39: the former transfer is fenced first.
        0 => revoked.is_empty().then_some(Step::BeginTransfer),
        count => (count < volumes.len()).then_some(Step::EndTransfer),
    }
}

/// The replicas that may hold a part of a cut, each with its newest whole cut and its snapshot there.
pub(crate) fn partly_landed(group: &Group) -> impl Iterator<Item = (MemberKey, (CutId, VolumeId))> {
    let keys = group.members.iter().filter(|member| member.content == Content::Unknown).map(|member| member.info.key);
    keys.filter_map(|key| group.newest_cut_with(key).map(|cut| (key, (cut.id, cut.snapshots[&key]))))
}

/// A turn lasts at most a third of the objective, because two of them can lie between a write and its copy.
fn is_seed_due(group: &Group, landing: &Landing, now_s: u64) -> bool {
    let Some((seed, turn_s)) = group.extra.seed.as_ref().and_then(|seed| Some((seed, seed.turn_s?))) else {
        return false;
    };
    let is_over = now_s.abs_diff(turn_s) >= group.settings.period_s.min(group.settings.rpo_s / 3);
    let has_advanced = landing.checkpoint.position.chunk != seed.chunk;
    is_over && (has_advanced || group.problem.is_some()) || lacks_space(group)
}

fn target_step(state: &State, group: &Group, now_s: u64) -> Option<Step> {
    let incomplete = group.landing.as_ref().filter(|landing| !landing.is_complete);
    if incomplete.is_some_and(|landing| is_seed_due(group, landing, now_s)) {
        return Some(Step::SuspendSeed);
    }
    let is_full = lacks_space(group) && group.extra.space == Space::Full;
    let has_landed = group.landing.is_some() && incomplete.is_none();
    if is_full && !has_landed && partly_landed(group).next().is_some() {
        return is_unmapped(state, group).then_some(Step::DiscardLanding);
    }
    if incomplete.is_some() {
        return transfer_step(state, group);
    }
    let is_taking_over = matches!(group.role, Role::TakingOver { .. });
    // I39: nobody can write while the volumes are restored, or their snapshots are taken.
    if !(is_unmapped(state, group) || is_taking_over && mutants::is_on(Mutant::FailoverWithoutFence)) {
        return None;
    }
    if group.landing.is_some() {
        return Some(Step::TakeLanded);
    }
    if group.members.iter().any(|member| matches!(member.content, Content::Saving(_))) {
        return Some(Step::ConfirmSaved);
    }
    let source = group.source().filter(|_| group.pause.is_none() && !is_taking_over && !group.is_removed);
    let mut keys = group.members.iter().map(|member| member.info.key);
    if let Some(key) = source.and_then(|source| keys.find(|key| source.members.iter().all(|info| info.key != *key))) {
        return Some(Step::ReleaseMember(key));
    }
    if group.members.iter().any(|member| member.content == Content::Unsaved) {
        return Some(Step::Save);
    }
    if is_taking_over || group.is_removed {
        return Some(if group.is_removed { Step::Dissolve } else { Step::TakeOver });
    }
    let source = source?;
    if let Some(info) = source.members.iter().find(|info| group.member(info.key).is_none()) {
        return Some(Step::AddMember(info.key));
    }
    let offer = source.offer.as_ref().filter(|_| source.pause.is_none() && !lacks_space(group))?;
    group.cuts.last().is_none_or(|newest| newest.id < offer.id).then_some(Step::BeginLanding)
}

/// I38: the common cut stays, and so does every cut that may still become common.
fn has_expired(state: &State, group: &Group, cut: &Cut, now_s: u64) -> bool {
    let keeps_more = state.follows(Feature::KeptCuts);
    let is_needed = match group.role {
        Role::Source if mutants::is_on(Mutant::DropCommonCut) => Some(cut.id) >= group.pending.or(group.common),
        Role::Source | Role::HandingOver { .. } => {
            let may_retry_failover = keeps_more && cut.is_kept && group.common.is_none_or(|own| own.era < group.era);
            Some(cut.id) >= group.common || may_retry_failover
        }
        // This system took it as the source, and never shipped it. Its data is in the snapshots that were put aside.
        Role::Target if super::is_own(group, cut.id) && group.common.is_some_and(|common| common < cut.id) => {
            group.frozen == Some(cut.id) || group.source().is_none_or(|source| source.has(cut.id))
        }
        Role::Target => {
            let newer = || group.cuts.iter().filter(|other| other.id > cut.id);
            [group.common, group.frozen].contains(&Some(cut.id))
                || group.source().is_none_or(|source| source.has(cut.id))
                || newer().count() < group.settings.keep as usize && !gives_way(state, group, cut)
                || cut.lost.is_empty() && newer().all(|other| !other.lost.is_empty())
        }
        Role::GivingBack | Role::OutOfDate | Role::TakingOver { .. } => true,
    };
    let is_in_use = |snapshot: &Volume| {
        let has_job = keeps_more && state.active_jobs().any(|job| job.volume == snapshot.id);
        has_job
            || snapshot.locked_until().is_some_and(|until| until > now_s)
            || state.host_mappings(snapshot.id).next().is_some()
    };
    !is_needed && !cut.snapshots.values().filter_map(|id| state.volumes.get(id)).any(is_in_use)
}

/// True if a filling target keeps the cut only while it is locked. An outage of the source alone removes none.
fn gives_way(state: &State, group: &Group, cut: &Cut) -> bool {
    let Some(newest) = group.cuts.last().filter(|newest| newest.id > cut.id) else { return false };
    let locked_until = || cut.snapshots.values().filter_map(|id| state.volumes.get(id)?.locked_until()).max();
    lacks_space(group) || group.extra.space == Space::Tight && locked_until() <= Some(newest.local_s)
}
