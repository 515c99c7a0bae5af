//! Cuts and their snapshots, at either side.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{CommandAnswer, NewSnapshot};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::footprint::Use;
use mdm_api::ids::{GroupId, JobId, VolumeId};
use mdm_api::limits::NAME_BYTES_MAX;
use mdm_api::model::{KEY_LABEL, LOCK_LABEL, Volume};
use mdm_api::replication::{Content, Cut, CutId, Group, MemberKey, OfferedVolume, Part, Replica, Role, Space};
use mdm_api::roles::Actor;

use super::groups::roles_are_changing;
use crate::replicated::apply::{id_ref, lock, refuse};
use crate::replicated::state::State;

pub(super) type Labels = BTreeMap<String, String>;

/// False if no account sees the volumes of both projects.
pub(crate) fn may_meet(one: Option<&str>, other: Option<&str>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}

/// The cut with this number, or the one that a failover uses.
pub(crate) fn chosen_cut(group: &Group, number: Option<u64>) -> Result<&Cut, CommandError> {
    let name = &group.name;
    match number {
        Some(number) => group.cuts.iter().rfind(|cut| cut.id.number == number).ok_or_else(|| {
            let message = format!("Replication group '{name}' has no cut {number}");
            CommandError::new(ErrorCode::NotFound, message, format!("`scli replication show {name}` lists its cuts"))
        }),
        None => group.failover_cut().ok_or_else(|| {
            let message = format!("Replication group '{name}' has no whole cut in this system");
            CommandError::new(ErrorCode::WrongState, message, "its first copy must be complete first")
        }),
    }
}

impl State {
    /// Makes a volume a part of a group, or of none.
    pub(super) fn mark(&mut self, volume: VolumeId, group: GroupId, part: Option<Part>) {
        self.change_volume(volume, |volume| {
            volume.replica = part.map(|part| Box::new(Replica { group, part, labels: Labels::new(), project: None }))
        });
    }

    /// `stem-suffix`, shortened and numbered until it is free. Without a suffix, the stem comes first.
    pub(super) fn free_name(&self, stem: &str, suffix: &str, taken: &mut BTreeSet<String>) -> String {
        let mut names = (1..).map(|number| numbered_name(stem, suffix, number));
        let is_free = |name: &String| !taken.contains(name) && self.check_volume_name(name, None).is_ok();
        let name = names.find(is_free).expect("there are more numbers than volumes");
        taken.insert(name.clone());
        name
    }

    /// The labels that the volume of a cut's snapshot had.
    pub(super) fn labels_of_cut(&self, snapshot: VolumeId) -> Labels {
        self.volumes
            .get(&snapshot)
            .and_then(|own| own.replica.as_ref())
            .map(|own| own.labels.clone())
            .unwrap_or_default()
    }

    /// The volume that the users of this project find by this label.
    pub(crate) fn label_owner(&self, key: &str, value: &str, project: Option<&str>) -> Option<&Volume> {
        let is_seen = |volume: &&Volume| !volume.removing && may_meet(project, volume.project.as_deref());
        self.volumes.values().filter(is_seen).find(|volume| volume.labels.get(key).is_some_and(|own| own == value))
    }

    /// Read-only snapshots of these volumes, all as of one moment.
    pub(super) fn snapshot_members(
        &mut self,
        actor: Actor,
        volumes: &[VolumeId],
        suffix: &str,
        at_s: u64,
    ) -> Result<Vec<VolumeId>, CommandError> {
        let mut names = BTreeSet::new();
        let mut snapshots = Vec::new();
        for id in volumes {
            let name = self.free_name(&self.find_volume(&id_ref(id))?.name, suffix, &mut names);
            snapshots.push(NewSnapshot { volume: id_ref(id), name, labels: Labels::new() });
        }
        match self.add_snapshots(actor, &snapshots, false, true, at_s)? {
            CommandAnswer::Snapshots { volumes, .. } => Ok(volumes),
            _ => refuse(ErrorCode::Internal, "No snapshot was taken", ""),
        }
    }

    /// Begins the snapshots of a cut.
    pub(super) fn take_cut(
        &mut self,
        group: &mut Group,
        mut cut: Cut,
        members: Vec<OfferedVolume>,
        at_s: u64,
    ) -> Result<(), CommandError> {
        let volumes = Vec::from_iter(members.iter().filter_map(|own| Some(group.member(own.key)?.volume)));
        let snapshots =
            self.snapshot_members(Actor::Group(group.id), &volumes, &format!("cut{}", cut.id.number), at_s)?;
        let kept_s = u64::from(group.settings.keep) * group.settings.period_s;
        let is_retained = group.role.is_target() && group.settings.keep > 1 && group.extra.space == Space::Enough;
        let locked_until = is_retained.then_some(at_s + kept_s);
        for (OfferedVolume { key, labels, project, extra, .. }, id) in members.into_iter().zip(snapshots) {
            cut.snapshots.insert(key, id);
            self.change_volume(id, |snapshot| {
                snapshot.labels.retain(|key, _| key == KEY_LABEL);
                snapshot.labels.extend(locked_until.map(|until| (LOCK_LABEL.to_owned(), until.to_string())));
                // It is outside the quota of its volume's project.
                snapshot.project = None;
                snapshot.extra.replica.properties = extra;
                snapshot.replica = Some(Box::new(Replica { group: group.id, part: Part::Cut, labels, project }));
            });
        }
        group.taking = Some(cut);
        Ok(())
    }

    pub(super) fn take_source_cut(&mut self, group: &mut Group, at_s: u64) -> Result<(), CommandError> {
        let id = CutId { era: group.era, number: group.cut_number(self.next_revision()) };
        let cut = Cut { id, taken_s: at_s, local_s: at_s, is_verified: group.wants_verify, ..Cut::default() };
        let members = group.members.iter().filter_map(|member| self.offered(member)).collect();
        self.take_cut(group, cut, members, at_s)?;
        if let Role::HandingOver { last, .. } = &mut group.role {
            *last = Some(id);
        }
        (group.wants_cut, group.problem) = (false, None);
        Ok(())
    }

    pub(super) fn confirm_cut(&mut self, group: &mut Group) {
        let Some(cut) = group.taking.take() else { return };
        if let Some(landing) = group.landing.take() {
            let landed = group.members.iter_mut().filter(|member| cut.snapshots.contains_key(&member.info.key));
            landed.for_each(|member| member.content = Content::Cut(cut.id));
            // What a part of the data has shown may be true of the rest.
            let has_differed = landing.checkpoint.repaired_chunks > 0 && !cut.is_verified;
            group.wants_verify = group.wants_verify && !cut.is_verified || has_differed;
            group.verified_s = cut.is_verified.then_some(cut.local_s).or(group.verified_s);
            group.cuts.iter_mut().for_each(|older| older.is_doubtful |= landing.checkpoint.repaired_chunks > 0);
            group.problem = None;
            group.cuts.push(Cut { is_doubtful: cut.is_doubtful || has_differed, ..cut });
            return;
        }
        if matches!(group.role, Role::Source | Role::HandingOver { .. }) && cut.id.era == group.era {
            group.pending = Some(cut.id);
        }
        group.cuts.push(cut);
    }

    /// Gives up the cut whose snapshots are not complete. It is taken again.
    pub(super) fn forget_cut(&mut self, group: &mut Group, at_s: u64) {
        let Some(cut) = group.taking.take() else { return };
        cut.snapshots.values().for_each(|id| self.discard_snapshot(Actor::Group(group.id), *id, false, at_s));
        retake(group, cut.id);
    }

    /// Gives up the cut that the source offers.
    pub(super) fn give_up_pending(&mut self, group: &mut Group, at_s: u64) {
        let Some(id) = group.pending else { return };
        self.end_transfer(group);
        group.pending = None;
        self.drop_cut(group, id, at_s);
        retake(group, id);
    }

    pub(super) fn drop_cut(&mut self, group: &mut Group, id: CutId, at_s: u64) {
        for cut in Vec::from_iter(group.cuts.extract_if(.., |cut| cut.id == id)) {
            cut.snapshots
                .values()
                .for_each(|snapshot| self.discard_snapshot(Actor::Group(group.id), *snapshot, cut.is_kept, at_s));
        }
    }

    /// The volume leaves the group as it is, and its snapshots leave the cuts.
    pub(super) fn detach_member(&mut self, group: &mut Group, key: MemberKey, at_s: u64) {
        for member in Vec::from_iter(group.members.extract_if(.., |member| member.info.key == key)) {
            self.mark(member.volume, group.id, None);
            self.resume_properties(member.volume);
            let was_replica = group.role.is_target() && self.follows(Feature::KeptCuts);
            self.change_volume(member.volume, |volume| {
                volume.extra.replica = Default::default();
                volume.extra.replica.former_peer = was_replica.then_some(group.peer);
            });
        }
        for cut in &mut group.cuts {
            cut.lost.retain(|(own, _)| *own != key);
            cut.snapshots
                .remove(&key)
                .into_iter()
                .for_each(|id| self.discard_snapshot(Actor::Group(group.id), id, cut.is_kept, at_s));
        }
    }

    /// Removes the snapshot of a cut. One that is kept, locked or in use becomes an ordinary snapshot.
    fn discard_snapshot(&mut self, actor: Actor, id: VolumeId, is_kept: bool, at_s: u64) {
        let Some(snapshot) = self.volumes.get(&id) else { return };
        let is_used = self.host_mappings(id).next().is_some() || self.active_jobs().any(|job| job.volume == id);
        let is_held = self.check_step(actor, snapshot, Use::Remove, at_s).is_err();
        let stays = is_kept || is_used || is_held || lock::check_unlocked(snapshot, at_s).is_err();
        let project =
            snapshot.origin.and_then(|origin| self.volumes.get(&origin.volume)?.project.clone()).filter(|_| stays);
        // The leader removes the volumes of an unknown job once their mappings are fenced.
        let job = (!stays && self.remove_volume(actor, &id_ref(id), at_s).is_err()).then(|| JobId(self.ids.allocate()));
        self.change_volume(id, |snapshot| {
            (snapshot.job, snapshot.project) = (job, project);
            snapshot.replica.take_if(|_| stays);
        });
        if is_kept {
            self.set_aside(id);
        }
    }

    pub(super) fn set_aside(&mut self, snapshot: VolumeId) {
        let is_guarded = self.follows(Feature::KeptCuts);
        self.change_volume(snapshot, |snapshot| snapshot.extra.replica.is_set_aside = is_guarded);
    }

    pub(super) fn remove_cut(&mut self, group: &mut Group, number: u64, at_s: u64) -> Result<(), CommandError> {
        let cut = chosen_cut(group, Some(number))?;
        let id = cut.id;
        if Some(id) >= group.common || group.frozen == Some(id) {
            let message = format!("Replication group '{}' still needs cut {number}", group.name);
            return refuse(ErrorCode::WrongState, message, "only cuts before the one in both systems can be removed");
        }
        if let Role::TakingOver { .. } = group.role {
            return roles_are_changing(group);
        }
        let mut snapshots = cut.snapshots.values().filter_map(|id| self.volumes.get(id));
        snapshots.try_for_each(|snapshot| self.check_removable(snapshot, at_s))?;
        group.cuts.iter_mut().for_each(|cut| cut.is_kept &= cut.id != id);
        self.drop_cut(group, id, at_s);
        Ok(())
    }
}

/// The source's next cut takes the place of this one.
fn retake(group: &mut Group, id: CutId) {
    group.wants_cut = true;
    if let Role::HandingOver { last, .. } = &mut group.role {
        last.take_if(|last| *last == id);
    }
}

pub(super) fn numbered_name(stem: &str, suffix: &str, number: u64) -> String {
    let mut end = if suffix.is_empty() { String::new() } else { format!("-{}", &suffix[..suffix.len().min(20)]) };
    if number > 1 {
        end += &format!("-{number}");
    }
    format!("{}{end}", &stem[..stem.floor_char_boundary(NAME_BYTES_MAX - end.len())])
}
