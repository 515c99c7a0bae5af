//! How volumes become replicas at a target, and how they are opened or leave their group.

use std::collections::BTreeSet;

use mdm_api::command::CommandAnswer;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::footprint::Use;
use mdm_api::ids::VolumeId;
use mdm_api::model::Volume;
use mdm_api::mutants::{self, Mutant};
use mdm_api::replication::{Content, Cut, CutId, Group, Member, MemberInfo, MemberKey, Part};
use mdm_api::roles::Actor;

use super::cuts::Labels;
use crate::replicated::apply::snapshot::check_depth;
use crate::replicated::apply::{id_ref, refuse};
use crate::replicated::state::State;

impl State {
    pub(super) fn add_landing_volume(
        &mut self,
        group: &mut Group,
        key: MemberKey,
        at_s: u64,
    ) -> Result<(), CommandError> {
        let info = group.source().and_then(|source| source.members.iter().find(|info| info.key == key));
        let (Some(info), Some(peer)) = (info.cloned(), self.replication.peers.get(&group.peer)) else { return Ok(()) };
        let (volume, content) = if let Some(former) = self.former_replica(group, &info)? {
            self.suspend_properties(former);
            (former, Content::Unsaved)
        } else {
            let suffix = if self.check_volume_name(&info.name, None).is_ok() { "" } else { &peer.name };
            let name = self.free_name(&info.name, suffix, &mut BTreeSet::new());
            let added = self.add_volume(
                &name,
                Some(&id_ref(peer.pool)),
                (info.size_bytes, self.default_kind(peer.pool)),
                &Labels::new(),
                at_s,
            )?;
            let CommandAnswer::Volume { id, .. } = added else { return Ok(()) };
            self.change_volume(id, |volume| volume.content_root = Some(info.key_root));
            (id, Content::Empty)
        };
        self.mark(volume, group.id, Some(Part::Landing));
        group.members.push(Member { info, volume, content });
        group.problem = None;
        self.adopt_identities(group);
        Ok(())
    }

    /// The newest former replica of this volume that is not in use. A peer gets back only what it has sent.
    fn former_replica(&self, group: &Group, info: &MemberInfo) -> Result<Option<VolumeId>, CommandError> {
        let identity = group.source().and_then(|source| source.extra.identities.get(&info.key));
        let Some(identity) = identity.filter(|_| !mutants::is_on(Mutant::ForgetFormerReplica)) else { return Ok(None) };
        let is_same =
            |own: &&Volume| !own.is_removed() && self.identity_of(own) == *identity && own.key_root() == info.key_root;
        let same = Vec::from_iter(self.volumes.values().filter(is_same));
        let mut holders = same.iter().filter(|own| own.is_replica(Part::Landing)).filter_map(|own| self.group_of(own));
        if let Some(other) = holders.find(|other| other.peer == group.peer) {
            let message = format!("The replica of '{}' has not left group '{}' yet", info.name, other.name);
            return refuse(ErrorCode::Busy, message, "resume that group if it is paused");
        }
        let is_free = |own: &&Volume| {
            let has_job = self.active_jobs().any(|job| job.volume == own.id) || self.move_of(own.id).is_some();
            let has_hosts = own.share().is_some() || self.mappings_of(own.id).any(|one| !one.revoked);
            let is_used = has_job || own.locked_until().is_some() || has_hosts;
            own.replica.is_none() && own.extra.replica.former_peer == Some(group.peer) && !is_used
        };
        Ok(same.into_iter().filter(is_free).max_by_key(|volume| volume.created_s).map(|volume| volume.id))
    }

    /// The replicas get the identities of their volumes, also in groups from before there were any.
    pub(super) fn adopt_identities(&mut self, group: &Group) {
        for (key, identity) in group.source().iter().flat_map(|source| &source.extra.identities) {
            let volume = group.member(*key).and_then(|member| self.volumes.get(&member.volume));
            if let Some(id) = volume.filter(|own| self.identity_of(own) != *identity).map(|own| own.id) {
                self.change_volume(id, |volume| volume.extra.identity = Some(*identity));
            }
        }
    }

    /// The volume leaves the group with its newest whole content.
    pub(super) fn release_member(&mut self, group: &mut Group, key: MemberKey, at_s: u64) -> Result<(), CommandError> {
        if group.member(key).is_some_and(|member| member.content != Content::Unsaved) {
            self.open_member(group, key, group.failover_cut().map(|cut| cut.id), 0, at_s)?;
        }
        self.detach_member(group, key, at_s);
        Ok(())
    }

    /// The cut whose content a volume gets: the chosen one, or else the newest that has the volume (I47).
    pub(crate) fn cut_for<'a>(&self, group: &'a Group, key: MemberKey, chosen: Option<CutId>) -> Option<&'a Cut> {
        let keeps_all = self.follows(Feature::KeptCuts) && !mutants::is_on(Mutant::DropLateMember);
        let chosen = chosen.and_then(|id| group.cut(id)).filter(|cut| cut.snapshots.contains_key(&key));
        chosen.or_else(|| group.newest_cut_with(key).filter(|_| keeps_all))
    }

    /// Gives a landing volume the content and the properties of a cut. An incomplete one is removed.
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
        let Some((cut, snapshot)) = self.cut_for(group, key, cut).map(|cut| (cut.id, cut.snapshots[&key])) else {
            self.remove_volume(Actor::Group(group.id), &id_ref(volume), at_s)?;
            self.detach_member(group, key, at_s);
            return Ok(());
        };
        self.restore_member(group, key, (cut, snapshot), place, at_s)?;
        self.give_properties(volume, snapshot);
        if let Some(newest) = group.cuts.last_mut().filter(|newest| newest.id > cut) {
            newest.is_kept |= self.follows(Feature::KeptCuts);
        }
        Ok(())
    }

    pub(super) fn restore_member(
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
}
