//! Chooses the queued volumes of a policy that are taken next, at one moment: as many whole applications as fit (I64).
//!
//! Each known application is a set. So are all other volumes of a batch, because nobody can tell which of them belong together.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::backup_set::SET_VOLUMES_MAX;
use mdm_api::ids::{StoragePoolId, VolumeId};
use mdm_api::model::{NAME_LABELS, Volume};

use crate::observed::file_systems;
use crate::observed::groups::Fenced;
use crate::observed::runners::Next;
use crate::planning::applications::{Application, applications};
use crate::planning::jobs::{POLICY_JOBS_PER_RUNNER_MAX, Planner};
use crate::replicated::jobs::Runner;
use crate::replicated::limits::JOBS_MAX;
use crate::replicated::policies::{PlannedSet, PolicyRecord};

/// Policies start no backups while so many jobs have not ended. The other places are for commands.
const OPEN_JOBS_MAX: usize = JOBS_MAX * 3 / 4;

/// See the module.
#[derive(Default)]
pub(super) struct Batch {
    /// Empty if no volume can be taken now.
    pub(super) sets: Vec<PlannedSet>,
    /// The queued volumes for which no client can make a backup, with the reason.
    pub(super) blocked: Vec<(VolumeId, String)>,
}

/// Whether a queued volume can be taken.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Ready,
    /// Its backup would have to wait for a runner.
    Queued,
    /// Another snapshot or backup of it is in progress. Its application waits for that.
    Busy,
    /// It is being moved, or its pool is unavailable. Only a known application waits for that.
    Away,
    /// No client can back it up.
    Blocked,
}

/// The part of an application that can be taken now.
struct Turn {
    set: PlannedSet,
    is_known: bool,
    /// It has failed together with others.
    is_retry: bool,
    /// Work on it would begin at once.
    is_ready: bool,
}

impl Turn {
    fn size(&self) -> usize {
        self.set.volumes.len() + self.set.absent.len()
    }
}

impl Batch {
    pub(super) fn plan(planner: &Planner<'_>, record: &PolicyRecord) -> Self {
        let (state, observed) = (planner.state, planner.observed);
        let open_jobs = state.jobs.values().filter(|job| job.ended_s.is_none()).count();
        if record.policy.settings.store.is_some() && open_jobs >= OPEN_JOBS_MAX {
            return Self::default();
        }
        let served = Vec::from_iter(state.volumes.values().filter(|volume| state.is_served_by(&record.policy, volume)));
        let is_of_containers = |volume: &&Volume| NAME_LABELS.iter().any(|key| volume.labels.contains_key(*key));
        if served.len() > 1 && !file_systems::are_complete(observed, planner.now) && served.iter().any(is_of_containers)
        {
            return Self::default();
        }
        let mut survey = Survey::new(planner, record);
        let applications = applications(state, observed, &served);
        let mut turns = Vec::from_iter(applications.iter().filter_map(|own| survey.turn(own)));
        // A snapshot that waits for a runner grows old. It is worth that only if the whole run then shows one moment.
        if turns.iter().map(Turn::size).sum::<usize>() > SET_VOLUMES_MAX || !turns.iter().any(|turn| turn.is_ready) {
            turns.retain(|turn| turn.is_ready);
        }
        let unknown = applications.iter().filter(|own| !own.is_known && served.len() <= SET_VOLUMES_MAX);
        let unknown = Vec::from_iter(unknown.flat_map(|own| &own.volumes).map(|volume| volume.id));
        Self { sets: fill(turns, &unknown), blocked: survey.blocked }
    }
}

/// The sets of the first applications that fit in a batch. One that has failed is taken alone. The set of the other volumes is
/// incomplete without one of `expected`, so that retention keeps an earlier one that has them all.
fn fill(mut turns: Vec<Turn>, expected: &[VolumeId]) -> Vec<PlannedSet> {
    if turns.iter().all(|turn| turn.is_retry) {
        turns.truncate(1);
    } else {
        turns.retain(|turn| !turn.is_retry);
    }
    let (mut sets, mut unknown, mut room) = (Vec::new(), PlannedSet::default(), SET_VOLUMES_MAX);
    for turn in turns {
        let Some(left) = room.checked_sub(turn.size()) else { continue };
        room = left;
        if turn.is_known {
            sets.push(turn.set);
        } else {
            unknown.volumes.extend(turn.set.volumes);
            unknown.absent.extend(turn.set.absent.into_iter().filter(|_| expected.is_empty()));
        }
    }
    unknown.absent.extend(expected.iter().filter(|volume| !unknown.volumes.contains(volume)));
    sets.extend((!unknown.volumes.is_empty()).then_some(unknown));
    sets
}

/// The client that would back the volume up for a policy.
pub(super) fn runner_for(planner: &Planner<'_>, volume: VolumeId, store: &str) -> Result<Runner, Next> {
    let candidates = planner.allowed(planner.state.users_of(volume), None);
    planner.best_runner(&candidates, Some(store), planner.key_of(volume), POLICY_JOBS_PER_RUNNER_MAX)
}

/// Finds out which volumes can be taken.
struct Survey<'a> {
    planner: &'a Planner<'a>,
    store: Option<&'a str>,
    /// With whether each has failed once.
    queued: BTreeMap<VolumeId, bool>,
    moved: BTreeSet<VolumeId>,
    busy: BTreeSet<VolumeId>,
    fenced: Fenced,
    /// The pools in which the policy has incomplete snapshots. It holds the writes of one batch at a time there.
    taking: BTreeSet<StoragePoolId>,
    blocked: Vec<(VolumeId, String)>,
}

impl<'a> Survey<'a> {
    fn new(planner: &'a Planner<'a>, record: &'a PolicyRecord) -> Self {
        let (state, store) = (planner.state, record.policy.settings.store.as_deref());
        let backups = state.active_jobs().filter(|job| store.is_some() && job.store() == store);
        Self {
            planner,
            store,
            queued: record.queue.iter().map(|queued| (queued.volume, queued.is_retry)).collect(),
            moved: state.active_jobs().flat_map(|job| job.parts()).map(|part| part.volume).collect(),
            busy: backups.map(|job| job.volume).collect(),
            fenced: Fenced::default(),
            taking: record.taking.keys().filter_map(|snapshot| Some(state.volumes.get(snapshot)?.pool)).collect(),
            blocked: Vec::new(),
        }
    }

    fn readiness(&mut self, volume: &Volume) -> Readiness {
        let planner = self.planner;
        if !planner.is_responsive(&mut self.fenced, volume) || self.moved.contains(&volume.id) {
            return Readiness::Away;
        }
        if volume.cut.is_some() || self.busy.contains(&volume.id) || self.taking.contains(&volume.pool) {
            return Readiness::Busy;
        }
        match self.store.map(|store| runner_for(planner, volume.id, store)) {
            None | Some(Ok(_)) => Readiness::Ready,
            Some(Err(Next::Blocked { reason, remedy })) => {
                self.blocked.push((volume.id, format!("{reason}: {remedy}")));
                Readiness::Blocked
            }
            Some(Err(_)) => Readiness::Queued,
        }
    }

    /// `None` if the application has had its turn, or must wait.
    fn turn(&mut self, application: &Application<'_>) -> Option<Turn> {
        let is_known = application.is_known;
        let mut turn = Turn { set: PlannedSet::default(), is_known, is_retry: false, is_ready: false };
        let (mut must_wait, mut first_pool) = (false, None);
        for volume in &application.volumes {
            let is_retry = self.queued.get(&volume.id).copied();
            let readiness = is_retry.map(|_| self.readiness(volume));
            must_wait |= readiness == Some(Readiness::Busy) || readiness == Some(Readiness::Away) && is_known;
            let can_be_taken = matches!(readiness, Some(Readiness::Ready | Readiness::Queued));
            // A pool that is too slow for a snapshot must not make all volumes of a host fail.
            let is_split = is_retry == Some(true) && !is_known && first_pool.is_some_and(|pool| pool != volume.pool);
            if can_be_taken && !is_split {
                first_pool = first_pool.or(Some(volume.pool));
                turn.is_retry |= is_retry == Some(true);
                turn.is_ready |= readiness == Some(Readiness::Ready);
                turn.set.volumes.push(volume.id);
            } else {
                turn.set.absent.push(volume.id);
            }
        }
        (!must_wait && !turn.set.volumes.is_empty()).then_some(turn)
    }
}
