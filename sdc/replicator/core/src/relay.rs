//! Carries summaries between the leader and the peers, and says which transfers run.
//!
//! Always true: a transfer starts at most once, although a deposed leader may still name an earlier one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{GroupId, PeerId};
use mdm_api::replication::{
    Briefing, Contact, Peer, PeerBriefing, Progress, ReplicatorCommand, ReplicatorReport, Role, Transfer, TransferId,
};

use crate::protocol::News;

/// The time between two reports to the leader.
pub const REPORT_MS: u64 = 200;
/// The longest time between two news to a peer.
pub const NEWS_MS: u64 = 1000;
/// The time between two logged checkpoints.
pub const CHECKPOINT_MS: u64 = 2000;

/// A briefing or a peer's news count for so long.
const FRESH_MS: u64 = 3000;

/// Clocks that seem to differ by up to so many seconds count as equal: the news was under way for a while.
const CLOCK_SLACK_S: u64 = 5;

/// News that is late makes a peer's clock seem behind, and its cuts younger. So the highest of so many readings counts.
const CLOCK_READINGS: std::ops::RangeInclusive<usize> = 3..=16;

/// What the shell does.
#[derive(Debug, PartialEq, Eq)]
pub enum RelayAction {
    /// Opens the volumes once the map has the briefing's revision, and does the work.
    Start(Transfer),
    /// Cancels the work, if it has not ended.
    Stop(TransferId),
}

/// See the module.
#[derive(Debug, Default)]
pub struct Relay {
    process: u64,
    briefing: Briefing,
    briefed_at: Option<Nanos>,
    /// When each peer's last news came, and the groups that it lacked.
    heard: BTreeMap<PeerId, (Nanos, Vec<GroupId>)>,
    /// How far each peer's clock was ahead in its last news, in seconds.
    clock_readings: BTreeMap<PeerId, VecDeque<i64>>,
    /// What came of the last news to each address: why it was not taken.
    deliveries: BTreeMap<(PeerId, String), Option<String>>,
    started: BTreeSet<TransferId>,
}

impl Relay {
    /// `process` is random for each start.
    pub fn new(process: u64) -> Self {
        Self { process, ..Self::default() }
    }

    /// The leader's newest answer.
    pub fn briefing(&self) -> &Briefing {
        &self.briefing
    }

    pub fn peer(&self, id: PeerId) -> Option<&Peer> {
        self.of_peer(id).map(|own| &own.peer)
    }

    fn of_peer(&self, id: PeerId) -> Option<&PeerBriefing> {
        self.briefing.peers.iter().find(|own| own.peer.id == id)
    }

    /// Takes the leader's answer to a report.
    pub fn brief(&mut self, now: Nanos, briefing: Briefing) -> Vec<RelayAction> {
        if briefing.revision < self.briefing.revision {
            return Vec::new();
        }
        let wanted = BTreeSet::from_iter(briefing.transfers.iter().map(|transfer| transfer.id));
        let stops = self.started.difference(&wanted).copied().map(RelayAction::Stop);
        let new = briefing.transfers.iter().filter(|transfer| !self.started.contains(&transfer.id));
        let actions = stops.chain(new.cloned().map(RelayAction::Start)).collect();

        self.deliveries.retain(|(id, address), _| {
            briefing.peers.iter().any(|own| own.peer.id == *id && own.peer.addresses.contains(address))
        });
        (self.started, self.briefing, self.briefed_at) = (wanted, briefing, Some(now));
        actions
    }

    fn is_briefed(&self, now: Nanos) -> bool {
        self.briefed_at.is_some_and(|at| now.ms_since(at) < FRESH_MS)
    }

    /// `None` while the leader does not answer: old news would pass for a confirmation.
    pub fn news(&self, now: Nanos, peer: PeerId) -> Option<News> {
        let own = self.of_peer(peer).filter(|_| self.is_briefed(now))?;
        let Briefing { system, authority_pem, time_s, .. } = &self.briefing;
        let (summaries, removed) = (own.summaries.clone(), own.peer.removed.iter().copied().collect());
        let groups = own.heard.keys().copied().collect();
        Some(News {
            system: *system,
            groups,
            authority_pem: authority_pem.clone(),
            time_s: *time_s,
            summaries,
            removed,
        })
    }

    /// Notes whether an address of a peer has taken the news.
    pub fn delivered(&mut self, peer: PeerId, address: &str, result: Result<(), String>) {
        self.deliveries.insert((peer, address.to_owned()), result.err());
    }

    /// The commands that tell the leader what it does not know of a peer's news.
    pub fn hear(&mut self, now: Nanos, peer: PeerId, news: News) -> Result<Vec<ReplicatorCommand>, String> {
        let own = self.briefing.peers.iter().find(|own| own.peer.id == peer).filter(|_| self.is_briefed(now));
        let own = own.ok_or("its metadata managers do not answer, or have removed it")?;
        let News { system, authority_pem, time_s, summaries, groups, removed } = news;
        let is_known = own.peer.system == Some(system) && own.peer.authority_pem == authority_pem;
        let mut commands =
            Vec::from_iter((!is_known).then_some(ReplicatorCommand::Identify { peer, system, authority_pem }));
        let readings = self.clock_readings.entry(peer).or_default();
        readings.push_front(time_s.wrapping_sub(self.briefing.time_s).cast_signed());
        readings.truncate(*CLOCK_READINGS.end());
        let clock_ahead_s =
            readings.iter().copied().max().filter(|ahead_s| ahead_s.unsigned_abs() > CLOCK_SLACK_S).unwrap_or(0);
        let is_timed = CLOCK_READINGS.contains(&readings.len());
        for summary in summaries.into_iter().take(mdm_api::replication::GROUPS_MAX) {
            let is_new = match own.heard.get(&summary.id) {
                Some(version) => *version < summary.version,
                None => summary.role == Role::Source && !own.peer.removed.contains(&summary.id),
            };
            commands.extend((is_new && is_timed).then(|| ReplicatorCommand::Hear {
                peer,
                summary: Box::new(summary),
                clock_ahead_s,
            }));
        }
        let gone = own.heard.keys().filter(|group| removed.contains(group));
        commands.extend(gone.map(|group| ReplicatorCommand::Removed { peer, group: *group }));
        let lacked = own.heard.keys().filter(|group| !groups.contains(group)).copied().collect();
        self.heard.insert(peer, (now, lacked));
        Ok(commands)
    }

    pub fn report(&self, now: Nanos, progress: Vec<(TransferId, Progress)>) -> ReplicatorReport {
        let contact = |PeerBriefing { peer, .. }: &PeerBriefing| {
            let problem = |address: &String| match self.deliveries.get(&(peer.id, address.clone())) {
                Some(problem) => problem.as_ref().map(|problem| format!("{address}: {problem}")),
                None => Some(format!("{address} has not answered yet")),
            };
            let problems: Option<Vec<String>> = peer.addresses.iter().map(problem).collect();
            let heard = self.heard.get(&peer.id).filter(|(at, _)| now.ms_since(*at) < FRESH_MS);
            let (is_heard, lacked) = (heard.is_some(), heard.map(|(_, lacked)| lacked.clone()).unwrap_or_default());
            (peer.id, Contact { is_heard, lacked, problem: problems.map(|all| all.join("; ")) })
        };
        ReplicatorReport {
            process: self.process,
            contacts: self.briefing.peers.iter().map(contact).collect(),
            progress,
        }
    }
}
