//! The steps of a target: its volumes, and the beginning and end of each landing.

use std::collections::BTreeSet;
use std::ops::Range;

use mdm_api::command::CommandAnswer;
use mdm_api::error::CommandError;
use mdm_api::footprint::Use;
use mdm_api::ids::VolumeId;
use mdm_api::model::KEY_LABEL;
use mdm_api::mutants::{self, Mutant};
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::{
    Checkpoint, Content, Cut, CutId, Group, Landing, Member, MemberKey, Method, Part, VolumePlan,
};
use mdm_api::roles::Actor;
use mdm_api::text::moment;

use super::cuts::{Labels, NAME_LABELS};
use crate::replicated::apply::id_ref;
use crate::replicated::apply::snapshot::check_depth;
use crate::replicated::state::State;

/// Each landing compares a part of the volumes, so that all data is compared in this time.
const CHECKED_EVERY_S: u64 = 30 * 86_400;

/// After a gap, a landing compares the share of at most so many seconds, or of one period.
const CHECKED_SPAN_S: u64 = 3600;

impl State {
    /// I40: what users have written stays as a snapshot.
    pub(super) fn save_members(&mut self, group: &mut Group, at_s: u64) -> Result<(), CommandError> {
        let unsaved = Vec::from_iter(group.members.iter_mut().filter(|member| member.content == Content::Unsaved));
        let volumes = Vec::from_iter(unsaved.iter().map(|member| member.volume));
        let date = moment(at_s)[..10].replace('-', "");
        let snapshots = self.snapshot_members(Actor::Group(group.id), &volumes, &format!("before-{date}"), at_s)?;
        unsaved.into_iter().zip(snapshots).for_each(|(member, id)| member.content = Content::Saving(id));
        Ok(())
    }

    pub(super) fn confirm_saved(&mut self, group: &mut Group) {
        for member in &mut group.members {
            let Content::Saving(snapshot) = member.content else { continue };
            match self.volumes.get(&snapshot) {
                Some(snapshot) if snapshot.is_incomplete() => {}
                Some(_) => {
                    member.content = Content::Unknown;
                    self.strip_labels(member.volume);
                }
                None => member.content = Content::Unsaved,
            }
        }
        group.problem = None;
    }

    /// Docker and the CSI driver must not take a landing volume for theirs.
    pub(super) fn strip_labels(&mut self, volume: VolumeId) {
        self.change_volume(volume, |volume| volume.labels.retain(|key, _| key == KEY_LABEL));
    }

    pub(super) fn add_landing_volume(
        &mut self,
        group: &mut Group,
        key: MemberKey,
        at_s: u64,
    ) -> Result<(), CommandError> {
        let info = group.source().and_then(|source| source.members.iter().find(|info| info.key == key));
        let (Some(info), Some(peer)) = (info.cloned(), self.replication.peers.get(&group.peer)) else { return Ok(()) };
        let suffix = if self.check_volume_name(&info.name, None).is_ok() { "" } else { &peer.name };
        let (name, pool) = (self.free_name(&info.name, suffix, &mut BTreeSet::new()), id_ref(peer.pool));
        if let CommandAnswer::Volume { id, .. } =
            self.add_volume(&name, Some(&pool), (info.size_bytes, false), &Labels::new(), at_s)?
        {
            self.change_volume(id, |volume| volume.content_root = Some(info.key_root));
            self.mark(id, group.id, Some(Part::Landing));
            group.members.push(Member { info, volume: id, content: Content::Empty });
        }
        group.problem = None;
        Ok(())
    }

    /// The volume leaves the group with its newest whole content.
    pub(super) fn release_member(&mut self, group: &mut Group, key: MemberKey, at_s: u64) -> Result<(), CommandError> {
        if group.member(key).is_some_and(|member| member.content != Content::Unsaved) {
            self.open_member(group, key, group.failover_cut().map(|cut| cut.id), 0, at_s)?;
        }
        self.detach_member(group, key, at_s);
        Ok(())
    }

    /// Gives a landing volume the content and the labels of a cut. One that the cut lacks is removed: it never was complete.
    /// `place` tells the volumes of one entry apart.
    pub(super) fn open_member(
        &mut self,
        group: &mut Group,
        key: MemberKey,
        cut: Option<CutId>,
        place: usize,
        at_s: u64,
    ) -> Result<(), CommandError> {
        let Some(volume) = group.member(key).map(|member| member.volume) else { return Ok(()) };
        let Some((cut, snapshot)) = cut.and_then(|id| Some((id, *group.cut(id)?.snapshots.get(&key)?))) else {
            self.remove_volume(Actor::Group(group.id), &id_ref(volume), at_s)?;
            self.detach_member(group, key, at_s);
            return Ok(());
        };
        self.restore_member(group, key, (cut, snapshot), place, at_s)?;
        let (mut labels, project) = (self.labels_of_cut(snapshot), self.project_after(volume, snapshot));
        labels.retain(|key, value| {
            !NAME_LABELS.contains(&key.as_str())
                || self.label_owner(key, value, project.as_deref()).is_none_or(|own| own.id == volume)
        });
        // No quota holds up a failover.
        self.change_volume(volume, |volume| (volume.labels, volume.project) = (labels, project));
        Ok(())
    }

    /// The project of a landing volume once it is opened with this snapshot of a cut. What was chosen in this system comes first.
    pub(super) fn project_after(&self, volume: VolumeId, snapshot: VolumeId) -> Option<String> {
        self.volumes.get(&volume)?.project.clone().or_else(|| self.project_of_cut(snapshot))
    }

    fn restore_member(
        &mut self,
        group: &mut Group,
        key: MemberKey,
        (cut, snapshot): (CutId, VolumeId),
        place: usize,
        at_s: u64,
    ) -> Result<(), CommandError> {
        let Some(member) = group.members.iter_mut().find(|member| member.info.key == key) else { return Ok(()) };
        if member.content != Content::Cut(cut) {
            let from = self.find_open_volume(&id_ref(snapshot))?.clone();
            check_depth(&from)?;
            let volume = self.find_volume(&id_ref(member.volume))?;
            self.check_step(Actor::Group(group.id), volume, Use::Overwrite, at_s)?;
            self.restore_layers(member.volume, &from, place);
            member.content = Content::Cut(cut);
        }
        Ok(())
    }

    /// I36: each volume equals the base before its first write, or is compared.
    pub(super) fn begin_landing(&mut self, group: &mut Group, at_s: u64) -> Result<(), CommandError> {
        let Some((source, offer)) = group.source().and_then(|source| Some((source.clone(), source.offer.clone()?)))
        else {
            return Ok(());
        };
        let base = group.common.and_then(|id| group.cut(id)).cloned();
        let source_has_lost = base.as_ref().is_some_and(|base| source.cuts.contains(&(base.id, true)));
        let is_verified = offer.is_verified
            || group.wants_verify
            || source_has_lost
            || base.as_ref().is_some_and(|base| base.is_doubtful);
        let mut volumes = Vec::new();
        for (place, offered) in offer.volumes.into_iter().enumerate() {
            let (key, chunks) = (offered.key, offered.size_bytes / CHUNK_BYTES);
            let Some(member) = group.member(key).cloned() else { continue };
            let (mut checked, mut lost) = (0..0, Vec::new());
            let method = match base.as_ref().and_then(|base| Some((base, *base.snapshots.get(&key)?))) {
                Some((base, snapshot)) => {
                    if !mutants::is_on(Mutant::LandWithoutRestore) {
                        self.restore_member(group, key, (base.id, snapshot), place, at_s)?;
                    }
                    checked =
                        if is_verified { 0..chunks } else { due_chunks(group, chunks, base.taken_s..offer.taken_s) };
                    lost.extend(base.lost.iter().filter(|(own, _)| *own == key).map(|(_, block)| *block));
                    Method::Differences(base.id)
                }
                None if member.content == Content::Empty => Method::Everything,
                None => match source.common.filter(|_| mutants::is_on(Mutant::LandWithoutBase)) {
                    Some(unchecked) => Method::Differences(unchecked),
                    None => Method::Digests,
                },
            };
            if self.find_volume(&id_ref(member.volume))?.size_bytes < offered.size_bytes {
                set_content(group, key, if method == Method::Everything { Content::Empty } else { Content::Unknown });
                self.resize_volume(Actor::Group(group.id), &id_ref(member.volume), offered.size_bytes, at_s)?;
            }
            volumes.push(VolumePlan { offered, method, checked, lost });
        }
        volumes.iter().for_each(|plan| set_content(group, plan.offered.key, Content::Unknown));
        // Without a common cut, what the target has may be all that is left of older data.
        let is_replaced = source_has_lost || base.is_none() && source.cuts.iter().any(|(_, is_doubtful)| *is_doubtful);
        if let Some(newest) = group.cuts.last_mut().filter(|newest| is_replaced && !newest.is_doubtful) {
            newest.is_kept = true;
        }
        let local_s = offer.taken_s.saturating_add_signed(-group.clock_ahead_s);
        let cut = Cut { id: offer.id, taken_s: offer.taken_s, local_s, is_verified, ..Cut::default() };
        let (base, checkpoint) = (base.map(|base| base.id), Checkpoint::default());
        group.landing = Some(Landing { cut, base, volumes, checkpoint, is_complete: false });
        Ok(())
    }

    pub(super) fn take_landed_cut(&mut self, group: &mut Group, at_s: u64) -> Result<(), CommandError> {
        let Some(Landing { cut, volumes, checkpoint, .. }) = group.landing.clone() else { return Ok(()) };
        for VolumePlan { offered, .. } in &volumes {
            let Some(member) = group.member(offered.key) else { continue };
            // The replicator has zeroed what lies beyond this size.
            self.change_volume(member.volume, |volume| {
                volume.size_bytes = offered.size_bytes;
                volume.labels = offered.labels.clone().into_iter().filter(|(key, _)| key == KEY_LABEL).collect();
            });
        }
        let members = volumes.into_iter().map(|plan| plan.offered).collect();
        self.take_cut(group, Cut { lost: checkpoint.lost, ..cut }, members, at_s)
    }
}

fn set_content(group: &mut Group, key: MemberKey, content: Content) {
    group.members.iter_mut().filter(|member| member.info.key == key).for_each(|member| member.content = content);
}

/// The chunks whose turn it is in this span of time.
fn due_chunks(group: &Group, chunks: u64, span_s: Range<u64>) -> Range<u64> {
    let from_s =
        span_s.start.max(span_s.end.saturating_sub(CHECKED_SPAN_S.max(group.settings.period_s))).min(span_s.end);
    let round_s = from_s - from_s % CHECKED_EVERY_S;
    let chunk_at = |at_s: u64| (chunks * (at_s - round_s) / CHECKED_EVERY_S).min(chunks);
    chunk_at(from_s)..chunk_at(span_s.end)
}
