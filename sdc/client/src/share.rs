//! The owner of one share, under one mapping: when its NFS server runs, and when it may answer.
//!
//! The fence stops the writes of a former owner, but not the answers from its cache. So an owner probes its volume
//! with small writes, and each that succeeds is a lease from its start on. The next owner waits for one lease (I51).

use std::ops::Range;

use mdm_api::epoch::{Nanos, Revision};
use mdm_api::mutants::{self, Mutant};
use mdm_api::share::{LEASE_MS, LEASE_WAIT_MS, OwnedShare, OwnerReport, OwnerStage};

/// The pause between two reports of a client that has shares.
pub const REPORT_MS: u64 = 1000;
/// Half a lease, less one tick. More probes would only wear the disks.
const PROBE_MS: u64 = LEASE_MS / 2 - 200;
/// A server is restarted after so long without a probe. It hangs, or would soon drop the locks of its waiting users.
const STALL_MS: u64 = 15_000;
/// A server is restarted if it has not answered the last requests of a removed user within this time (I52).
pub const DRAIN_MS: u64 = 5000;
/// An owner that is asked to stop answers the calls that it has taken, for at most so long. The leader waits longer.
pub const FINISH_MS: u64 = 10_000;
/// The pause after a start has failed.
const RETRY_MS: u64 = 3000;

/// What has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OwnerEvent {
    /// The leader has answered a report.
    Assigned(OwnedShare),
    /// The volume is open, so all earlier owners are fenced. No earlier server is left on this host.
    Opened,
    /// The server runs.
    Started,
    /// The probe has succeeded.
    Probed,
    /// No request of a removed user is in progress.
    Drained,
    /// The server has ended, or could not start, for this reason.
    Ended(String),
    /// Time has passed.
    Tick,
    /// No request at all is in progress, and each user has got its replies.
    Idle,
}

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerAction {
    /// Open the volume, and start a server with a higher epoch.
    Start,
    /// Write to the volume, and ask the server whether it lives.
    Probe,
    /// End the server, or its start.
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Server {
    Absent { start_at: Nanos },
    Opening,
    Starting,
    Running { probe_began: Nanos, is_probing: bool, lease_end: Option<Nanos> },
    Stopping,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Owner {
    share: OwnedShare,
    server: Server,
    is_stopping: bool,
    /// When a server that is to stop ends, even if it has not answered all calls.
    stop_at: Option<Nanos>,
    /// From then on, no earlier owner has a lease.
    quiet_at: Option<Nanos>,
    enforced: Revision,
    draining_since: Option<Nanos>,
    failure: Option<String>,
}

impl Owner {
    /// An owner that has just learned of its mapping.
    pub fn new(share: OwnedShare) -> Self {
        Self {
            server: Server::Absent { start_at: Nanos(0) },
            is_stopping: share.is_stopping,
            stop_at: None,
            quiet_at: (share.is_spared || mutants::is_on(Mutant::ShareWithoutWait)).then_some(Nanos(0)),
            enforced: Revision(0),
            draining_since: None,
            failure: None,
            share,
        }
    }

    /// The share, as the leader last described it.
    pub fn share(&self) -> &OwnedShare {
        &self.share
    }

    /// The time within which requests and answers may pass.
    pub fn lease(&self) -> Range<Nanos> {
        match (self.server, self.quiet_at) {
            (Server::Running { lease_end: Some(end), .. }, Some(start)) => {
                start..if mutants::is_on(Mutant::ShareWithoutLease) { Nanos::NEVER } else { end }
            }
            _ => Nanos(0)..Nanos(0),
        }
    }

    /// False once it is to stop. The next server does not know this one's replies, and would carry a call out again.
    pub fn takes_calls(&self) -> bool {
        !self.is_stopping
    }

    /// What the leader is told.
    pub fn report(&self, now: Nanos) -> OwnerReport {
        let mut report = OwnerReport::default();
        report.volume = self.share.volume;
        report.mapped = self.share.mapped;
        report.enforced = self.enforced;
        report.stage = match self.server {
            Server::Absent { .. } if self.is_stopping => {
                OwnerStage::Stopped { is_quiet: self.quiet_at.is_some_and(|at| at <= now) }
            }
            _ if self.lease().contains(&now) => OwnerStage::Serving,
            _ => self.failure.clone().map_or(OwnerStage::Starting, OwnerStage::Failed),
        };
        report
    }

    /// Takes an event. Ticks must come several times a second.
    pub fn step(&mut self, now: Nanos, event: OwnerEvent) -> Option<OwnerAction> {
        self.learn(now, event);
        self.draining_since = (self.enforced < self.share.version).then(|| self.draining_since.unwrap_or(now));
        let is_undrained = self.draining_since.is_some_and(|since| now.ms_since(since) >= DRAIN_MS);
        let is_finishing = self.is_stopping
            && matches!(self.server, Server::Running { lease_end: Some(_), .. })
            && now < *self.stop_at.get_or_insert(now.plus_ms(FINISH_MS));
        let (server, action) = match self.server {
            Server::Absent { start_at } if now >= start_at && !self.is_stopping => {
                (Server::Opening, OwnerAction::Start)
            }
            Server::Absent { .. } | Server::Stopping => return None,
            _ if self.is_stopping && !is_finishing => (Server::Stopping, OwnerAction::Stop),
            Server::Running { probe_began, is_probing, lease_end } => {
                let is_stalled = is_probing && now.ms_since(probe_began) >= STALL_MS;
                let is_due = lease_end.is_none() || now.ms_since(probe_began) >= PROBE_MS;
                if is_stalled || is_undrained {
                    (Server::Stopping, OwnerAction::Stop)
                } else if is_due && !is_probing {
                    (Server::Running { probe_began: now, is_probing: true, lease_end }, OwnerAction::Probe)
                } else {
                    return None;
                }
            }
            Server::Opening | Server::Starting => return None,
        };
        self.server = server;
        Some(action)
    }

    fn learn(&mut self, now: Nanos, event: OwnerEvent) {
        match (event, self.server) {
            (OwnerEvent::Assigned(share), _) => {
                self.is_stopping |= share.is_stopping;
                self.share = share;
            }
            (OwnerEvent::Opened, Server::Opening) => {
                self.quiet_at.get_or_insert(now.plus_ms(LEASE_WAIT_MS));
                self.enforced = self.share.version;
                self.server = Server::Starting;
            }
            (OwnerEvent::Started, Server::Starting) => {
                self.server = Server::Running { probe_began: now, is_probing: false, lease_end: None };
            }
            (OwnerEvent::Probed, Server::Running { probe_began, is_probing: true, .. }) => {
                let lease_end = Some(probe_began.plus_ms(LEASE_MS));
                self.server = Server::Running { probe_began, is_probing: false, lease_end };
                self.failure = None;
            }
            (OwnerEvent::Idle, Server::Running { .. }) if self.is_stopping => self.stop_at = Some(now),
            (OwnerEvent::Drained | OwnerEvent::Idle, Server::Starting | Server::Running { .. }) => {
                self.enforced = self.share.version;
            }
            (OwnerEvent::Ended(_), Server::Stopping | Server::Running { lease_end: Some(_), .. }) => {
                self.server = Server::Absent { start_at: now };
            }
            (OwnerEvent::Ended(reason), _) => {
                self.failure = Some(reason);
                self.server = Server::Absent { start_at: now.plus_ms(RETRY_MS) };
            }
            _ => {}
        }
    }
}
