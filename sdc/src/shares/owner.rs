//! The task of one share that this host owns. It carries out what [`sdc_client::share`] decides.

use std::sync::Arc;
use std::time::Duration;

use mdm_api::share::{OwnedShare, OwnerReport, OwnerStage};
use mdm_net::clock;
use sdc_client::share::{Owner, OwnerAction, OwnerEvent};
use tokio::sync::{Notify, mpsc, watch};

use super::process::{Progress, ServerProcess};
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
        let task = OwnerTask { manager, owner, report, progress: watch::Sender::default(), server: None };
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
    /// The server's gate, with which it ends, and its signal to probe.
    server: Option<(watch::Sender<Gate>, Arc<Notify>)>,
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
                _ = ticks.tick() => if self.is_drained() { OwnerEvent::Drained } else { OwnerEvent::Tick },
            };
            match self.owner.step(clock::now(), event) {
                Some(OwnerAction::Start) => self.start_server(sender.clone()),
                Some(OwnerAction::Probe) => self.server.iter().for_each(|(_, probe)| probe.notify_one()),
                Some(OwnerAction::Stop) => self.server = None,
                None => {}
            }
            self.publish();
        }
    }

    fn is_drained(&self) -> bool {
        self.progress.borrow().endpoint.as_ref().is_none_or(|endpoint| endpoint.is_drained())
    }

    fn start_server(&mut self, events: mpsc::Sender<OwnerEvent>) {
        self.progress.send_replace(Progress::default());
        let (gate, probe) = self.server.insert(Default::default());
        let process = ServerProcess {
            manager: self.manager.clone(),
            share: self.owner.share().clone(),
            gate: gate.subscribe(),
            probe: probe.clone(),
            progress: self.progress.clone(),
            events,
        };
        tokio::spawn(process.run());
    }

    fn publish(&self) {
        let mut report = self.owner.report(clock::now());
        report.format = self.progress.borrow().format;
        if let Some((gate, _)) = &self.server {
            let lease = if report.stage == OwnerStage::Serving { self.owner.lease() } else { Default::default() };
            let next = Gate { lease, users: self.owner.share().users.clone() };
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
