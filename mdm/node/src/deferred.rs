//! Answers that wait for more than a commit: a device to be formatted, a fence to hold, a volume to be gone.
//!
//! Volatile and on the leader only: a client whose leader is lost asks the next one under the same request id, gets the
//! same place in line, and never a false "done". Each waits for a state that the log will reach, or for its time to be up.

use mdm_api::command::CommandAnswer;
use mdm_api::control::Response;
use mdm_api::epoch::{AttachGeneration, Nanos, Revision};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, GroupId, SdcId, SdsId, SdtId, VolumeId};
use mdm_api::map::MapKey;
use mdm_api::model::{DeviceState, Mapping};
use mdm_api::mutants::{self, Mutant};
use mdm_api::replication::Goal;
use mdm_api::ticket::Ticket;
use mdm_core::reconcile::fence::waiting_for;
use mdm_core::reconcile::trust::signing_key;
use mdm_core::replication::outcome;
use mdm_core::{Observed, State};

use crate::event::RequestKey;

/// Formatting zeroes a journal of up to 4 GiB.
const DEVICE_TIMEOUT_MS: u64 = 120_000;
/// Growing takes one checkpoint.
const GROWTH_TIMEOUT_MS: u64 = 20_000;
/// A fence waits for re-appointments, which take a few seconds. After this timeout an operator has to investigate.
const FENCE_TIMEOUT_MS: u64 = 30_000;
/// Another server leads within a second; extra copies take as long as there is data.
const MAINTENANCE_TIMEOUT_MS: u64 = 30_000;
/// A removed volume's space is given back by itself: there is no need to wait for all of it.
const REMOVAL_TIMEOUT_MS: u64 = 10_000;
/// A cut takes as long as its data needs on the line. The group goes on by itself.
const REPLICATION_TIMEOUT_MS: u64 = 100_000;

/// How long a ticket opens.
const TICKET_S: u64 = 3600;
/// Clocks of hosts may differ by this much: a ticket begins to be valid that much earlier.
const TICKET_SKEW_S: u64 = 300;
/// Answers that may wait at a time; beyond it a request is refused as busy.
const WAITING_MAX: usize = 8192;

/// Servers that a refusal names at the most.
const NAMED_MAX: usize = 8;

/// What an answer waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    /// The device is in use.
    DeviceReady { device: DeviceId },
    /// The failed device is in use again.
    DeviceBack { device: DeviceId },
    /// The device has this size.
    DeviceGrown { device: DeviceId, size_bytes: u64 },
    /// The mappings are gone: every server refuses the clients (I17).
    Unmapped { volume: VolumeId, sdcs: Vec<SdcId>, fence_revision: Revision },
    /// The volume's record is gone.
    Removed { volume: VolumeId },
    /// The snapshots that were taken in that revision are complete (I18).
    Snapshots { taken: Revision, volumes: Vec<VolumeId> },
    /// The servers lead nothing any more, and what was to be copied elsewhere first is there.
    MayStop { servers: Vec<SdsId> },
    /// The mapping's older generations are fenced, so that this opener may use it.
    Usable { volume: VolumeId, sdc: SdcId, opener: u64 },
    /// The replication group has reached the goal.
    Replication { group: GroupId, goal: Goal },
}

/// One that waits.
#[derive(Clone, Debug)]
struct Waiting {
    key: RequestKey,
    until: Until,
    deadline: Nanos,
    /// The answer, where it does not follow from the state.
    answer: Option<CommandAnswer>,
}

/// A decided answer.
pub(crate) type Decided = (RequestKey, Result<Box<Response>, CommandError>);

/// All that wait.
#[derive(Default)]
pub(crate) struct Deferred {
    waiting: Vec<Waiting>,
}

/// Whether a command's answer waits, and for what.
pub(crate) fn waits_for(answer: &CommandAnswer) -> Option<Until> {
    match answer {
        CommandAnswer::DeviceRecorded { id, .. } => Some(Until::DeviceReady { device: *id }),
        CommandAnswer::Unmapping { volume, sdcs, fence_revision } => {
            Some(Until::Unmapped { volume: *volume, sdcs: sdcs.clone(), fence_revision: *fence_revision })
        }
        CommandAnswer::Replication { group, goal } => Some(Until::Replication { group: *group, goal: *goal }),
        CommandAnswer::InMaintenance { sds, .. } => Some(Until::MayStop { servers: vec![*sds] }),
        CommandAnswer::ZoneInMaintenance { servers, .. } => Some(Until::MayStop { servers: servers.clone() }),
        CommandAnswer::Snapshots { taken, volumes } => {
            Some(Until::Snapshots { taken: *taken, volumes: volumes.clone() })
        }
        _ => None,
    }
}

impl Deferred {
    /// Puts an answer in line. Gives the refusal if the line is too long.
    pub(crate) fn wait(
        &mut self,
        key: RequestKey,
        until: Until,
        answer: Option<CommandAnswer>,
        now: Nanos,
    ) -> Result<(), CommandError> {
        if self.waiting.len() >= WAITING_MAX {
            return Err(CommandError::new(ErrorCode::Busy, "Too many requests are waiting", "try again in a moment"));
        }
        let timeout_ms = match &until {
            Until::DeviceReady { .. } | Until::DeviceBack { .. } => DEVICE_TIMEOUT_MS,
            Until::DeviceGrown { .. } => GROWTH_TIMEOUT_MS,
            Until::Unmapped { .. } | Until::Usable { .. } | Until::Snapshots { .. } => FENCE_TIMEOUT_MS,
            Until::Removed { .. } => REMOVAL_TIMEOUT_MS,
            Until::Replication { .. } => REPLICATION_TIMEOUT_MS,
            Until::MayStop { .. } => MAINTENANCE_TIMEOUT_MS,
        };
        self.waiting.push(Waiting { key, until, deadline: now.plus_ms(timeout_ms), answer });
        Ok(())
    }

    /// A connection ended: nobody waits there.
    pub(crate) fn forget(&mut self, gone: impl Fn(RequestKey) -> bool) {
        self.waiting.retain(|waiting| !gone(waiting.key));
    }

    /// This member is no longer the leader: the waiting callers must retry elsewhere.
    pub(crate) fn take_all(&mut self) -> Vec<RequestKey> {
        std::mem::take(&mut self.waiting).into_iter().map(|waiting| waiting.key).collect()
    }

    /// The lowest map revision that a waiting request needs the data servers to know.
    pub(crate) fn awaited_revision(&self, state: &State) -> Option<Revision> {
        let revision = |waiting: &Waiting| match &waiting.until {
            Until::DeviceReady { .. }
            | Until::DeviceBack { .. }
            | Until::DeviceGrown { .. }
            | Until::Replication { .. }
            | Until::MayStop { .. } => None,
            Until::Unmapped { fence_revision, .. } => Some(*fence_revision),
            Until::Snapshots { taken, .. } => Some(*taken),
            Until::Removed { volume } => state.last_change(MapKey::Volume(*volume)),
            Until::Usable { volume, sdc, .. } => state.mappings().get(&(*volume, *sdc)).map(|m| m.fence_revision),
        };
        self.waiting.iter().filter_map(revision).min()
    }

    /// How many wait.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// A server refused a device: the waiting requests fail with the reason.
    pub(crate) fn device_refused(&mut self, device: DeviceId, reason: &str, out: &mut Vec<Decided>) {
        let (refused, rest) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition(|waiting| waiting.until == Until::DeviceReady { device });
        self.waiting = rest;
        let refused: Vec<Waiting> = refused;
        out.extend(refused.into_iter().map(|waiting| (waiting.key, Err(refused_device(reason)))));
    }

    /// Takes out what the state has decided, or time has.
    pub(crate) fn decide(
        &mut self,
        state: &State,
        observed: &Observed,
        now: Nanos,
        wall_s: u64,
        out: &mut Vec<Decided>,
    ) {
        self.waiting.retain(|waiting| {
            let decided = decide(state, observed, waiting, wall_s)
                .or_else(|| (now >= waiting.deadline).then(|| time_out(state, observed, waiting).map_err(under_way)));
            match decided {
                None => true,
                Some(result) => {
                    out.push((waiting.key, result));
                    false
                }
            }
        });
    }
}

fn decide(
    state: &State,
    observed: &Observed,
    waiting: &Waiting,
    wall_s: u64,
) -> Option<Result<Box<Response>, CommandError>> {
    match &waiting.until {
        Until::DeviceReady { device } => match state.devices().get(device) {
            None => Some(Err(refused_device("its SDS rejected it, or it was removed in the meantime"))),
            Some(record) => match record.state {
                DeviceState::Adding => None,
                DeviceState::Normal | DeviceState::Removing => Some(Ok(command_answer(waiting))),
                DeviceState::Failed => Some(Err(refused_device(record.error.as_deref().unwrap_or("it failed")))),
            },
        },
        Until::DeviceBack { device } => match state.devices().get(device) {
            None => Some(Err(device_not_back("it was removed in the meantime"))),
            Some(record) if record.state != DeviceState::Failed => Some(Ok(command_answer(waiting))),
            Some(record) => record.error.as_deref().map(|reason| Err(device_not_back(reason))),
        },
        Until::DeviceGrown { device, size_bytes } => match state.devices().get(device) {
            Some(record) if record.size_bytes >= *size_bytes => Some(Ok(command_answer(waiting))),
            Some(record) if record.grow_to.is_some() && record.state != DeviceState::Failed => None,
            _ => Some(Err(CommandError::new(
                ErrorCode::DeviceUnusable,
                "The device did not grow: it has failed or was removed, or its disk has shrunk again",
                "see `scli device list`",
            ))),
        },
        Until::Unmapped { volume, sdcs, .. } => {
            // I17: if the volume was mapped again meanwhile, the unmap is complete once the older generations are fenced.
            let is_gone = |sdc: &SdcId| {
                state.mappings().get(&(*volume, *sdc)).is_none_or(|mapping| !mapping.revoked && mapping.fenced)
            };
            (sdcs.iter().all(is_gone) && !is_leaving_share(state, *volume, sdcs)).then(|| Ok(command_answer(waiting)))
        }
        Until::Removed { volume } => (!state.volumes().contains_key(volume)).then(|| Ok(command_answer(waiting))),
        Until::Snapshots { taken, volumes } => {
            let cut = |id: &VolumeId| state.volumes().get(id).map(|volume| volume.cut);
            if volumes.iter().any(|id| cut(id).is_none()) {
                return Some(Err(snapshot_abandoned()));
            }
            let is_complete = volumes.iter().all(|id| cut(id) != Some(Some(*taken)));
            is_complete.then(|| Ok(command_answer(waiting)))
        }
        Until::Replication { group, goal } => Some(outcome(state, *group, *goal)?.map(|()| command_answer(waiting))),
        Until::MayStop { servers } => {
            servers.iter().all(|sds| state.groups_that_need(*sds) == 0).then(|| Ok(command_answer(waiting)))
        }
        Until::Usable { volume, sdc, opener } => {
            let ticket = |mapping: &Mapping| ticket(state, observed, mapping, wall_s);
            usable(state, *volume, *sdc, *opener, ticket)
        }
    }
}

/// I52. After the last user, the answer also waits for the end of the share, so that the volume can be removed.
fn is_leaving_share(state: &State, volume: VolumeId, sdcs: &[SdcId]) -> bool {
    state.share(volume).is_some_and(|share| {
        share.users.is_empty() || sdcs.iter().filter_map(|sdc| share.users.get(sdc)).any(|user| user.is_leaving)
    })
}

/// The credential of a mapping, once nothing older can write any more (I17).
fn usable(
    state: &State,
    volume: VolumeId,
    sdc: SdcId,
    opener: u64,
    ticket: impl Fn(&Mapping) -> Option<Result<Box<Response>, CommandError>>,
) -> Option<Result<Box<Response>, CommandError>> {
    let not_mapped = || {
        let message = format!("The volume {volume} is not mapped to this SDC");
        Some(Err(CommandError::new(ErrorCode::NotMapped, message, "map it with `scli volume map`")))
    };
    let Some(mapping) = state.mappings().get(&(volume, sdc)).filter(|mapping| !mapping.revoked) else {
        return not_mapped();
    };
    if mapping.opened_by != opener || opener == 0 {
        let message = "Another instance of this SDC has opened the mapping since".to_owned();
        return Some(Err(CommandError::new(ErrorCode::Stale, message, "open it again")));
    }
    let skips_fence = mutants::is_on(Mutant::TakeOverWithoutFence) && state.is_nvme_host(sdc);
    if !state.mapping_is_usable(volume, sdc, opener) && !skips_fence {
        return None;
    }
    let Some(ticket) = ticket(mapping) else { return not_mapped() };
    Some(ticket)
}

fn ticket(
    state: &State,
    observed: &Observed,
    mapping: &Mapping,
    wall_s: u64,
) -> Option<Result<Box<Response>, CommandError>> {
    let system = state.system()?.system.id;
    let record = state.volumes().get(&mapping.volume)?;
    let pool = state.storage_pools().get(&record.pool)?;
    let Some(key) = signing_key(state, observed, pool.protection_domain) else {
        let message = "The protection domain has no key for signing access tickets".to_owned();
        return Some(Err(CommandError::new(ErrorCode::Internal, message, "")));
    };
    let ticket = Ticket {
        key: key.id,
        system,
        volume: mapping.volume,
        pool: record.pool,
        sdc: mapping.sdc,
        access: mapping.access,
        generation: AttachGeneration(mapping.generation.0),
        // A server that is behind this has not heard of the generation yet, and waits for its map.
        revision: mapping.fence_revision.max(Revision(mapping.generation.0)),
        expires_s: wall_s.saturating_add(TICKET_S),
        not_before_s: wall_s.saturating_sub(TICKET_SKEW_S),
    };
    let bearer = state.holder(mapping.volume, mapping.sdc).map_or(mapping.sdc, SdtId::as_bearer);
    Some(Ok(Box::new(Response::Credential(ticket.issue_to(bearer, key)))))
}

fn command_answer(waiting: &Waiting) -> Box<Response> {
    Box::new(Response::Command(waiting.answer.clone().unwrap_or(CommandAnswer::Done)))
}

fn refused_device(reason: &str) -> CommandError {
    CommandError::new(
        ErrorCode::DeviceUnusable,
        format!("Cannot add the device: {reason}"),
        "fix this, then add it again",
    )
}

fn device_not_back(reason: &str) -> CommandError {
    let remedy = "check the disk and the kernel log of its server, then try again";
    CommandError::new(ErrorCode::DeviceUnusable, format!("The device still cannot be used: {reason}"), remedy)
}

fn time_out(state: &State, observed: &Observed, waiting: &Waiting) -> Result<Box<Response>, CommandError> {
    match &waiting.until {
        Until::DeviceReady { device } => Err(CommandError::new(
            ErrorCode::TimedOut,
            format!(
                "Device '{}' was added, but its SDS has not finished formatting it",
                state.devices().get(device).map_or_else(|| device.to_string(), |record| record.name.clone())
            ),
            "formatting continues; check `scli device list` and the log of the SDS",
        )),
        Until::DeviceBack { .. } => Err(CommandError::new(
            ErrorCode::TimedOut,
            "The error was cleared, but the SDS has not finished opening the device",
            "opening continues; check `scli device list` and the log of the SDS",
        )),
        Until::DeviceGrown { .. } => Err(CommandError::new(
            ErrorCode::TimedOut,
            "The SDS has not finished growing the device",
            "it continues when the SDS runs; check `scli device list`",
        )),
        // It is out of everybody's reach already; its space comes back by itself.
        Until::Removed { .. } => Ok(command_answer(waiting)),
        Until::Replication { .. } => Err(CommandError::new(
            ErrorCode::TimedOut,
            "The command has not finished yet",
            "it continues by itself; `scli replication list` shows how far it is",
        )),
        Until::MayStop { servers } => Err(CommandError::new(
            ErrorCode::TimedOut,
            format!(
                "Do not stop this {} yet: {} placement groups still need it",
                if servers.len() == 1 { "SDS" } else { "zone" },
                servers.iter().map(|sds| state.groups_that_need(*sds)).sum::<usize>()
            ),
            "other servers are taking over; repeat the command until it succeeds",
        )),
        Until::Unmapped { volume, sdcs, .. } if is_leaving_share(state, *volume, sdcs) => Err(CommandError::new(
            ErrorCode::NotFenced,
            "Started, but the owner of the share may still carry out requests of this host",
            "resolve the alerts of `scli status`, then repeat the command",
        )),
        Until::Unmapped { volume, fence_revision, .. } => Err(not_fenced(state, observed, *volume, *fence_revision)),
        Until::Snapshots { taken, volumes } => match volumes.first() {
            Some(volume) => Err(not_fenced(state, observed, *volume, *taken)),
            None => Ok(command_answer(waiting)),
        },
        Until::Usable { volume, sdc, .. } => {
            let fence = state.mappings().get(&(*volume, *sdc)).map_or(Revision(0), |mapping| mapping.fence_revision);
            Err(not_fenced(state, observed, *volume, fence))
        }
    }
}

fn under_way(error: CommandError) -> CommandError {
    CommandError { is_under_way: true, ..error }
}

fn snapshot_abandoned() -> CommandError {
    CommandError::new(
        ErrorCode::TimedOut,
        "No snapshot was taken: not all data servers responded in time",
        "`scli alert list` shows what is wrong; fix it, then try again",
    )
}

/// F26: never "done" while a server may still accept the client's writes. The error names the servers that are awaited.
fn not_fenced(state: &State, observed: &Observed, volume: VolumeId, fence: Revision) -> CommandError {
    let waiting = waiting_for(state, observed, volume, fence);
    let named = |id: &SdsId| state.sds().get(id).map_or_else(|| id.to_string(), |sds| format!("SDS {}", sds.name));
    let servers: Vec<String> = waiting.sds.iter().take(NAMED_MAX).map(named).collect();
    let more = if waiting.sds.len() > NAMED_MAX { " and others" } else { "" };
    let whom = if servers.is_empty() { "the leader to record it".to_owned() } else { servers.join(", ") };
    CommandError::new(
        ErrorCode::NotFenced,
        format!("Started, waiting for {whom}{more} to block old writes ({} placement groups)", waiting.pgs),
        "it goes on by itself when these servers run. If they do, see `scli status`",
    )
}
