//! The controller service. Each call reads the system's state and sends the commands that are still missing.
//!
//! It keeps no state of its own, so any number of controllers may run, and any of them may be killed at any point.

mod create;
mod list;
mod publish;
mod snapshots;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mdm_api::command::{AdminCommand, CommandAnswer, SystemView};
use mdm_api::error::ErrorCode;
use mdm_client::ClientError;
use plugin_volumes::core::machine::Policy;
use plugin_volumes::system::{System, left};
use tokio::time::Instant;
use tonic::Status;

use crate::core::plan::Defaults;
use crate::core::show;
use crate::core::status::{is_refused, of_system};
use crate::proto::Topology;
use crate::turns::Turns;

/// The pause before a volume that is busy with a snapshot or an unmap is tried again.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// Creates, publishes and removes volumes and snapshots.
pub struct Controller {
    /// The name of the driver.
    pub driver: String,
    pub system: Arc<System>,
    /// When a volume is taken away from a node that the orchestrator no longer knows of.
    pub policy: Policy,
    pub defaults: Defaults,
    /// A directory of ours, in which options of `mkfs` are tried.
    pub directory: PathBuf,
    pub turns: Turns,
}

impl Controller {
    async fn view(&self, until: Instant) -> Result<Arc<SystemView>, Status> {
        self.system.view(left(until)).await.map_err(|error| of_system(&error))
    }

    /// Sends a command, and again while its volume is busy.
    async fn change(&self, command: AdminCommand, until: Instant) -> Result<CommandAnswer, ClientError> {
        loop {
            let result = self.system.change(command.clone(), left(until)).await;
            tracing::debug!(?command, is_ok = result.is_ok(), "step finished");
            match result {
                Err(error) if is_refused(&error, &[ErrorCode::Busy]) && left(until) > 2 * BUSY_PAUSE => {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// The same; a refusal with one of the codes `done` means that there is nothing to do.
    async fn ensure(&self, command: AdminCommand, done: &[ErrorCode], until: Instant) -> Result<(), Status> {
        match self.change(command, until).await {
            Err(error) if !is_refused(&error, done) => Err(of_system(&error)),
            _ => Ok(()),
        }
    }

    /// The system, once the snapshots or clones with this label are complete or abandoned.
    async fn settled_view(&self, label: &str, name: &str, until: Instant) -> Result<Arc<SystemView>, Status> {
        loop {
            let view = self.view(until).await?;
            if !show::labelled(&view, label, name).any(|volume| volume.is_incomplete()) {
                return Ok(view);
            }
            if left(until) < 2 * BUSY_PAUSE {
                return Err(Status::aborted(format!("{name:?} is still being created: try again")));
            }
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }

    /// The system, once it has something with this label. `command` says how to create that.
    async fn create_once(
        &self,
        label: &str,
        name: &str,
        until: Instant,
        command: impl Fn(&SystemView) -> Result<AdminCommand, Status>,
    ) -> Result<Arc<SystemView>, Status> {
        let exists = |view: &SystemView| show::labelled(view, label, name).next().is_some();
        let view = self.settled_view(label, name, until).await?;
        if exists(&view) {
            return Ok(view);
        }
        // Names are unique in the system: of two controllers that get here at once, one is refused and finds the other's work.
        let is_taken = match self.change(command(&view)?, until).await {
            Ok(_) => false,
            Err(error) if is_refused(&error, &[ErrorCode::VolumeNameInUse]) => true,
            Err(error) => return Err(of_system(&error)),
        };
        // It may exist now, so a failure must not sound final.
        let view = self.settled_view(label, name, until).await.map_err(|error| Status::unavailable(error.message()))?;
        match (exists(&view), is_taken) {
            (true, _) => Ok(view),
            (false, true) => Err(Status::already_exists(format!(
                "the name {name:?} is taken by a volume that this driver did not create: choose another name"
            ))),
            (false, false) => {
                Err(Status::aborted(format!("{name:?} was removed while it was being created: try again")))
            }
        }
    }

    fn topology(&self, view: &SystemView) -> Topology {
        show::topology(&self.driver, view.system.id)
    }
}
