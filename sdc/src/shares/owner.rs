//! The task of one share that this host owns. It carries out what [`sdc_client::share`] decides.

use std::sync::Arc;
use std::time::Duration;

use mdm_api::share::{OwnedShare, OwnerReport, OwnerStage};
use mdm_net::clock;
use sdc_client::share::{Owner, OwnerAction, OwnerEvent};
use tokio::sync::{mpsc, watch};

use super::demand::Demand;
use super::process::{Probe, Progress, ServerProcess};
use super::relay::{Endpoint, Gate};
use crate::manager::Manager;

const TICK: Duration = Duration::from_millis(200);

/// The owner stops when this is dropped.
pub(super) struct OwnerHandle {
    share: watch::Sender<OwnedShare>,
    report: watch::Receiver<OwnerReport>,
    progress: watch::Receiver<Progress>,
}

impl OwnerHandle {
    pub(super) fn start(manager: Arc<Manager>, share: OwnedShare) -> Self {
        let owner = Owner::new(share.clone());
        let report = watch::Sender::new(owner.report(clock::now()));
        let task = OwnerTask {
            manager,
            owner,
            report,
            progress: watch::Sender::default(),
            demand: Arc::default(),
            server: None,
        };
        let handle = Self {
            share: watch::Sender::new(share),
            report: task.report.subscribe(),
            progress: task.progress.subscribe(),
        };
        tokio::spawn(task.run(handle.share.subscribe()));
        handle
    }

    pub(super) fn assign(&self, mut share: OwnedShare) {
        share.is_stopping |= self.share.borrow().is_stopping;
        self.share.send_replace(share);
    }

    /// Stops the server. The future ends when the leader has taken the share away too.
    pub(super) fn resign(&self) -> impl Future<Output = ()> + use<> {
        self.share.send_modify(|share| share.is_stopping = true);
        let mut report = self.report.clone();
        async move { while report.changed().await.is_ok() {} }
    }

    pub(super) fn report(&self) -> OwnerReport {
        self.report.borrow().clone()
    }

    pub(super) fn endpoint(&self) -> Option<Arc<Endpoint>> {
        self.progress.borrow().endpoint.clone()
    }
}

struct OwnerTask {
    manager: Arc<Manager>,
    owner: Owner,
    report: watch::Sender<OwnerReport>,
    progress: watch::Sender<Progress>,
    demand: Arc<Demand>,
    /// The server's gate, with which it ends, and its signal to probe.
    server: Option<(watch::Sender<Gate>, watch::Sender<Probe>)>,
}

impl OwnerTask {
    async fn run(mut self, mut share: watch::Receiver<OwnedShare>) {
        let (sender, mut events) = mpsc::channel(1);
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let event = tokio::select! {
                changed = share.changed() => match changed {
                    Ok(()) => OwnerEvent::Assigned(share.borrow().clone()),
                    Err(_) => return,
                },
                Some(event) = events.recv() => event,
                () = self.demand.waiting.notified() => OwnerEvent::Used,
                _ = ticks.tick() => {
                    self.step(if self.demand.take() { OwnerEvent::Used } else { OwnerEvent::Unused }, &sender);
                    self.state_of_requests()
                }
            };
            self.step(event, &sender);
        }
    }

    fn step(&mut self, event: OwnerEvent, events: &mpsc::Sender<OwnerEvent>) {
        match self.owner.step(clock::now(), event) {
            Some(OwnerAction::Start) => self.start_server(events.clone()),
            Some(OwnerAction::Probe) => {
                let kind = if self.owner.may_probe_by_reading() { Probe::Read } else { Probe::Write };
                self.server.iter().for_each(|(_, probe)| _ = probe.send_replace(kind));
            }
            Some(OwnerAction::Stop) => self.server = None,
            None => {}
        }
        self.publish();
    }

    fn state_of_requests(&self) -> OwnerEvent {
        match &self.progress.borrow().endpoint {
            Some(endpoint) if !endpoint.is_drained() => OwnerEvent::Tick,
            Some(endpoint) if !endpoint.is_idle() => OwnerEvent::Drained,
            _ => OwnerEvent::Idle,
        }
    }

    fn start_server(&mut self, events: mpsc::Sender<OwnerEvent>) {
        self.progress.send_replace(Progress::default());
        let gate = watch::Sender::new(self.gate(OwnerStage::Starting));
        let (gate, probe) = self.server.insert((gate, watch::Sender::new(Probe::Write)));
        let process = ServerProcess {
            manager: self.manager.clone(),
            share: self.owner.share().clone(),
            gate: gate.subscribe(),
            probe: probe.subscribe(),
            demand: self.demand.clone(),
            progress: self.progress.clone(),
            events,
        };
        tokio::spawn(process.run());
    }

    fn gate(&self, stage: OwnerStage) -> Gate {
        let if_serving = |lease| if stage == OwnerStage::Serving { lease } else { Default::default() };
        Gate {
            lease: if_serving(self.owner.lease()),
            renewal_lease: if_serving(self.owner.renewal_lease()),
            users: self.owner.share().users.clone(),
            is_closing: !self.owner.takes_calls() || self.manager.shares().is_ending(),
        }
    }

    fn publish(&self) {
        let mut report = self.owner.report(clock::now());
        report.format = self.progress.borrow().format;
        if let Some((gate, _)) = &self.server {
            let next = self.gate(report.stage.clone());
            gate.send_if_modified(|gate| std::mem::replace(gate, next) != *gate);
        }
        let last = self.report.send_replace(report.clone());
        if last.stage != report.stage {
            tracing::info!(volume = %report.volume, stage = ?report.stage, "the state of a share has changed");
        }
        if last != report {
            self.manager.shares().report_now.notify_one();
        }
    }
}
