//! What the leader hears from replicators, and what it tells them.

use std::collections::BTreeMap;

use mdm_api::command::AdminCommand;
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{PeerId, SdcId, StoragePoolId, VolumeId};
use mdm_api::replication::{
    Briefing, Contact, Cut, Group, GroupChange, Peer, PeerBriefing, Progress, ReceivedVolume, ReplicationCommand,
    ReplicatorReport, Role, SentVolume, Transfer, TransferId, TransferWork, VolumePlan,
};
use mdm_api::task::TaskVolume;

use crate::observed::groups::Fenced;
use crate::observed::room::room;
use crate::observed::survey::Survey;
use crate::replicated::replication::plan::transfer_volumes;
use crate::{Observed, State};

/// A replicator is lost if it has not reported for so long.
const LOST_MS: u64 = 4000;

/// A line counts as broken if it has not worked for so long.
const BROKEN_MS: u64 = 15_000;

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Replicators {
    /// When this member began to lead.
    since: Nanos,
    reports: BTreeMap<SdcId, (Nanos, ReplicatorReport)>,
    /// When the line to each peer last worked in both directions.
    worked_at: BTreeMap<PeerId, Nanos>,
}

impl Replicators {
    pub(crate) fn new(now: Nanos) -> Self {
        Self { since: now, ..Self::default() }
    }

    /// Takes a replicator's report.
    pub fn note(&mut self, state: &State, sdc: SdcId, report: ReplicatorReport, now: Nanos) {
        self.reports.retain(|sdc, _| state.is_replicator(*sdc));
        self.reports.insert(sdc, (now, report));
        let works = |peer| {
            self.contacts(peer, now).any(|(_, contact)| contact.is_heard)
                && self.contacts(peer, now).any(|(_, contact)| contact.problem.is_none())
        };
        let worked_at = |peer: &PeerId| Some((*peer, if works(*peer) { now } else { *self.worked_at.get(peer)? }));
        self.worked_at = state.replication.peers.keys().filter_map(worked_at).collect();
    }

    fn running(&self, now: Nanos) -> impl Iterator<Item = ((SdcId, u64), &ReplicatorReport)> {
        let recent = self.reports.iter().filter(move |(_, (at, _))| now.ms_since(*at) < LOST_MS);
        recent.map(|(sdc, (_, report))| ((*sdc, report.process), report))
    }

    fn contacts(&self, peer: PeerId, now: Nanos) -> impl Iterator<Item = ((SdcId, u64), &Contact)> {
        self.running(now).filter_map(move |(runner, report)| {
            Some((runner, &report.contacts.iter().find(|(own, _)| *own == peer)?.1))
        })
    }

    pub(crate) fn is_connected(&self, peer: PeerId, now: Nanos) -> bool {
        self.worked_at.get(&peer).is_some_and(|at| now.ms_since(*at) < LOST_MS)
    }

    /// Why the line to a peer does not work, unless it has worked a moment ago.
    pub(crate) fn problem(&self, peer: PeerId, now: Nanos) -> Option<String> {
        if self.is_connected(peer, now) {
            return None;
        }
        let mut contacts = self.contacts(peer, now).map(|(_, contact)| contact).peekable();
        if contacts.peek().is_none() {
            return Some("no replicator of this system is running".to_owned());
        }
        let problem = contacts.map(|contact| contact.problem.as_deref()).min().flatten();
        Some(problem.map_or("its replicators do not connect to this system".to_owned(), |text| {
            mdm_api::text::printable(&text[..text.floor_char_boundary(mdm_api::task::TEXT_BYTES_MAX)]).into_owned()
        }))
    }

    /// The same, once it has lasted.
    pub(crate) fn lasting_problem(&self, peer: PeerId, now: Nanos) -> Option<String> {
        let worked_at = self.worked_at.get(&peer).copied().unwrap_or(self.since);
        self.problem(peer, now).filter(|_| now.ms_since(worked_at) >= BROKEN_MS)
    }

    /// True once this leader has waited for its peers as long as for a line that may come back.
    pub(crate) fn has_waited(&self, now: Nanos) -> bool {
        now.ms_since(self.since) >= BROKEN_MS
    }

    /// True if the peer has taken over a group that was written here, or may have done so without this system's knowledge.
    pub(crate) fn may_be_outdated(&self, group: &Group, now: Nanos) -> bool {
        match group.role {
            Role::Source => group.is_guarded || !self.is_connected(group.peer, now),
            Role::OutOfDate => true,
            Role::HandingOver { .. } | Role::GivingBack | Role::Target | Role::TakingOver { .. } => false,
        }
    }

    /// True if the peer's news does not name the group.
    pub(crate) fn is_lacked(&self, group: &Group, now: Nanos) -> bool {
        self.contacts(group.peer, now).any(|(_, contact)| contact.is_heard && contact.lacked.contains(&group.id))
    }

    pub(crate) fn progress(&self, group: &Group) -> Option<Progress> {
        let (_, report) = self.reports.get(&group.runner?.0)?;
        let own = TransferId { group: group.id, generation: group.generation };
        report.progress.iter().find(|(transfer, _)| *transfer == own).map(|(_, progress)| *progress)
    }

    /// Another replicator for a group whose own is lost, has restarted, or is the only one that cannot reach the peer.
    pub(crate) fn successor(&self, state: &State, group: &Group, now: Nanos) -> Option<(SdcId, u64)> {
        let contacts = || self.contacts(group.peer, now).filter(|((sdc, _), _)| state.is_replicator(*sdc));
        let load = |runner| state.groups().values().filter(|other| other.runner == Some(runner)).count();
        let (best, contact) = contacts().min_by_key(|(runner, contact)| (contact.problem.is_some(), load(*runner)))?;
        match contacts().find(|(runner, _)| Some(*runner) == group.runner) {
            Some((_, own)) => (own.problem.is_some() && contact.problem.is_none()).then_some(best),
            None => {
                let is_awaited = |(sdc, _)| !self.reports.contains_key(&sdc) && now.ms_since(self.since) < LOST_MS;
                (!group.runner.is_some_and(is_awaited)).then_some(best)
            }
        }
    }

    /// The answer to a report of this process.
    pub fn briefing(state: &State, observed: &Observed, runner: (SdcId, u64), time_s: u64) -> Briefing {
        let mut fenced = Fenced::default();
        let mut is_stored = |group: &Group| {
            state.member_volumes(group).all(|volume| fenced.through(state, observed, volume) >= group.version)
        };
        let peer = |peer: &Peer| {
            let groups = || state.groups().values().filter(|group| group.peer == peer.id);
            // A guard waits for fresh news, even if that is not new.
            let heard = |group: &Group| {
                group
                    .heard
                    .as_ref()
                    .filter(|_| !group.is_guarded || group.role == Role::OutOfDate)
                    .map(|own| own.version)
            };
            PeerBriefing {
                peer: peer.clone(),
                summaries: groups().filter(|group| is_stored(group)).map(|group| state.summary(group)).collect(),
                heard: groups()
                    .filter(|group| !group.is_removed)
                    .map(|group| (group.id, heard(group).unwrap_or_default()))
                    .collect(),
            }
        };
        let own = state.groups().values().filter(|group| group.runner == Some(runner));
        Briefing {
            system: state.system().map(|record| record.system.id).unwrap_or_default(),
            authority_pem: state.trusted_authorities_pem(),
            time_s,
            revision: state.revision(),
            peers: state.replication.peers.values().map(peer).collect(),
            transfers: own.filter_map(|group| transfer(state, group, runner.0)).collect(),
        }
    }
}

/// How full each pool is, in percent.
pub(crate) struct FillLevels(BTreeMap<StoragePoolId, u64>);

impl FillLevels {
    pub(crate) fn of(state: &State, observed: &Observed) -> Self {
        let survey = Survey::of(state, observed);
        Self(state.pools.values().map(|pool| (pool.id, room(&survey, pool).used_percent())).collect())
    }

    /// The level of the fullest pool of the group's volumes.
    pub(crate) fn fullest_percent(&self, state: &State, group: &Group) -> u64 {
        state.member_volumes(group).filter_map(|volume| self.0.get(&volume.pool)).copied().max().unwrap_or(0)
    }
}

/// The group's transfer, once all its volumes are mapped.
fn transfer(state: &State, group: &Group, sdc: SdcId) -> Option<Transfer> {
    transfer_volumes(group)?;
    let mapped = |id: VolumeId| {
        let mapping = state.mappings.get(&(id, sdc)).filter(|mapping| !mapping.revoked)?;
        Some((TaskVolume { id, mapped: mapping.mapped }, state.volumes.get(&id)?))
    };
    let (cut, work) = if let Some(landing) = &group.landing {
        let received = |plan: &VolumePlan| {
            let (volume, record) = mapped(group.member(plan.offered.key)?.volume)?;
            Some(ReceivedVolume {
                volume,
                name: record.name.clone(),
                size_bytes: record.size_bytes,
                plan: plan.clone(),
            })
        };
        let volumes = landing.volumes.iter().map(received).collect::<Option<_>>()?;
        (landing.cut.id, TransferWork::Receive { volumes, checkpoint: landing.checkpoint.clone() })
    } else {
        let cut = group.cut(group.pending?)?;
        let sent = |(key, id): (&_, &VolumeId)| {
            let (snapshot, record) = mapped(*id)?;
            let base = |older: &Cut| {
                let base = state.volumes.get(older.snapshots.get(key)?)?;
                (older.id < cut.id && Some(older.id) >= group.common && base.vtree == record.vtree)
                    .then_some((older.id, base.id))
            };
            Some(SentVolume {
                key: *key,
                snapshot,
                size_bytes: record.size_bytes,
                bases: group.cuts.iter().filter_map(base).collect(),
            })
        };
        let volumes = cut.snapshots.iter().map(sent).collect::<Option<_>>()?;
        (cut.id, TransferWork::Send { volumes, bandwidth_bytes_per_s: group.settings.bandwidth_bytes_per_s })
    };
    Some(Transfer { id: TransferId { group: group.id, generation: group.generation }, peer: group.peer, cut, work })
}

/// Refuses a change that needs a peer that cannot be reached.
pub fn admit(state: &State, observed: &Observed, now: Nanos, command: &AdminCommand) -> Result<(), CommandError> {
    let AdminCommand::Replication(ReplicationCommand::ChangeGroup {
        group,
        change: GroupChange::Switchover { .. } | GroupChange::GiveBack { .. } | GroupChange::Sync,
    }) = command
    else {
        return Ok(());
    };
    let Ok(group) = state.find_group(group) else { return Ok(()) };
    let Some(problem) = observed.replicators.problem(group.peer, now) else { return Ok(()) };
    let message = format!("This needs the peer '{}', but {problem}", state.peer_name(group));
    Err(CommandError::new(ErrorCode::WrongState, message, "try again when `scli peer list` shows it as connected"))
}
