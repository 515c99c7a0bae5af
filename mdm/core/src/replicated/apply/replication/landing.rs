//! The steps of a target: saving its users' data, and the beginning and end of each landing.

use std::ops::Range;

use mdm_api::error::CommandError;
use mdm_api::feature::Feature;
use mdm_api::ids::VolumeId;
use mdm_api::model::KEY_LABEL;
use mdm_api::mutants::{self, Mutant};
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::{Checkpoint, Content, Cut, Group, Landing, MemberKey, Method, VolumePlan};
use mdm_api::roles::Actor;
use mdm_api::text::moment;

use crate::replicated::apply::id_ref;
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
        snapshots.iter().for_each(|id| self.set_aside(*id));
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
                    // A former replica may have changed hands at the source meanwhile.
                    if self.volumes.get(&member.volume).is_some_and(|own| own.extra.replica.former_peer.is_some()) {
                        self.put_in_project(member.volume, None);
                        self.change_volume(member.volume, |own| own.extra.replica.former_peer = None);
                    }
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
        // Without a common cut, what the target has may be all that is left of older data.
        let keeps_more = self.follows(Feature::KeptCuts);
        // A source of 0.3.0 forgets its loss when its cuts are dropped.
        let may_hide_loss = keeps_more && source.extra.log_rules == 0;
        let is_replaced = source_has_lost
            || base.is_none() && (may_hide_loss || source.cuts.iter().any(|(_, is_doubtful)| *is_doubtful));
        if let Some(newest) = group.cuts.last_mut().filter(|newest| is_replaced && (keeps_more || !newest.is_doubtful))
        {
            newest.is_kept = true;
        }
        let local_s = offer.taken_s.saturating_add_signed(-group.clock_ahead_s);
        let cut = Cut { id: offer.id, taken_s: offer.taken_s, local_s, is_verified, ..Cut::default() };
        let (base, checkpoint) = (base.map(|base| base.id), Checkpoint::default());
        let mut landing = Landing { cut, base, volumes, checkpoint, is_complete: false };
        self.choose_seed(group, &source, &mut landing);
        let seed = group.extra.seed.as_ref().map(|seed| seed.plan.offered.key);
        for key in landing.volumes.iter().map(|plan| plan.offered.key).chain(seed) {
            set_content(group, key, Content::Unknown);
        }
        group.landing = Some(landing);
        Ok(())
    }

    pub(super) fn take_landed_cut(&mut self, group: &mut Group, at_s: u64) -> Result<(), CommandError> {
        let Some(Landing { cut, volumes, checkpoint, .. }) = group.landing.clone() else { return Ok(()) };
        for VolumePlan { offered, .. } in &volumes {
            let Some(member) = group.member(offered.key) else { continue };
            self.follow_project(group, offered);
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
