//! Requests that wait at clients, as the clients report them to the leader.

use std::collections::BTreeMap;

use mdm_api::assessment::{Assessment, Impact};
use mdm_api::control::PeerRole;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{SdcId, SdsId, VolumeId};
use mdm_api::io::{REPORT_MS, Waiting};
use mdm_api::mutants::{self, Mutant};

use crate::observed::Observed;
use crate::replicated::state::State;

/// A request hangs if it has waited so long. No failover takes this time.
pub(crate) const HANG_MS: u64 = 10_000;
/// What a client has not repeated for so long is over: one report may be lost.
const KEPT_MS: u64 = 5 * REPORT_MS / 2;

/// The requests of one client to one volume hang.
#[derive(Clone, Debug)]
pub(crate) struct Hang {
    pub(crate) volume: VolumeId,
    /// The daemon that reported it: the client, or an NVMe target.
    pub(crate) requester: PeerRole,
    /// Connected servers that the client cannot reach.
    pub(crate) unreachable: Vec<SdsId>,
    pub(crate) lacks_space: bool,
    pub(crate) reported_at: Nanos,
}

#[derive(Clone, Debug)]
struct Wait {
    requester: PeerRole,
    reported_at: Nanos,
    /// When the state of the pool last explained it.
    explained_at: Nanos,
    waiting: Waiting,
}

impl Wait {
    fn hangs(&self, now: Nanos) -> bool {
        self.waiting.read_ms.max(self.waiting.write_ms) >= HANG_MS && now.ms_since(self.reported_at) < KEPT_MS
    }
}

/// At most one entry for each mapping.
#[derive(Clone, Debug, Default)]
pub struct Waits(BTreeMap<(VolumeId, SdcId), Wait>);

impl Waits {
    /// Takes a client's report. Volumes that are not mapped to it do not count.
    pub fn note(&mut self, state: &State, sdc: SdcId, reported: Vec<Waiting>, now: Nanos) {
        self.note_from(state, PeerRole::Sdc(sdc), sdc, reported, now);
    }

    /// The same for a report that a daemon makes for the client.
    pub fn note_from(&mut self, state: &State, requester: PeerRole, sdc: SdcId, reported: Vec<Waiting>, now: Nanos) {
        for waiting in reported.into_iter().filter(|waiting| state.mappings().contains_key(&(waiting.volume, sdc))) {
            let explained_at = self.0.get(&(waiting.volume, sdc)).map_or(Nanos(0), |wait| wait.explained_at);
            self.0.insert((waiting.volume, sdc), Wait { requester, reported_at: now, explained_at, waiting });
        }
    }

    /// True if requests to the volume hang at any client, whatever the cause.
    pub(crate) fn is_hanging(&self, volume: VolumeId, now: Nanos) -> bool {
        self.0.iter().any(|((waiting, _), wait)| *waiting == volume && wait.hangs(now))
    }

    /// To be called after each periodic assessment. Reports lag, so the end of an outage would otherwise look like a new problem.
    pub fn explain(&mut self, assessment: &Assessment, now: Nanos) {
        self.0.retain(|_, wait| now.ms_since(wait.reported_at) < KEPT_MS);
        for ((volume, _), wait) in &mut self.0 {
            let found = assessment.volumes.binary_search_by_key(volume, |(volume, _)| *volume);
            if found.is_ok_and(|at| assessment.volumes[at].1 < Impact::HangsAtClient) {
                wait.explained_at = now;
            }
        }
    }

    /// Without a leader there was no failover, so the time before this one led does not count. It does count if the client cannot
    /// reach a server that was running all the time.
    pub(crate) fn hangs(&self, state: &State, observed: &Observed, now: Nanos) -> Vec<Hang> {
        let long = self.0.iter().filter(|(key, wait)| {
            wait.hangs(now)
                && state.mappings().get(key).is_some_and(|mapping| !mapping.revoked)
                && !mutants::is_on(Mutant::IgnoreClients)
        });
        let hang = |(&(volume, _), wait): (&(VolumeId, SdcId), &Wait)| {
            let has_lasted = |since: Nanos| wait.reported_at.ms_since(since.max(observed.leader_since())) >= HANG_MS;
            let was_running = |sds: &SdsId| {
                state.sds().get(sds).is_some_and(|sds| sds.connected)
                    && observed
                        .heartbeat_record(*sds)
                        .is_some_and(|last| wait.reported_at.ms_since(last.steady_since) >= HANG_MS)
            };
            let unreachable: Vec<SdsId> = wait.waiting.unreachable.iter().copied().filter(was_running).collect();
            let is_news = !unreachable.is_empty() || has_lasted(wait.explained_at);
            let (lacks_space, reported_at) = (wait.waiting.lacks_space, wait.reported_at);
            is_news.then_some(Hang { volume, requester: wait.requester, unreachable, lacks_space, reported_at })
        };
        long.filter_map(hang).collect()
    }
}
