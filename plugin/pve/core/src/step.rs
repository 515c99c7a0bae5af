//! What a goal asks the program to do.

use mdm_api::command::AdminCommand;
use mdm_api::ids::VolumeId;

use crate::cluster::Cluster;
use crate::facts::{Device, Facts, Storage};

/// One action. The facts are read again after each.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// The goal is reached, and this is its answer.
    Done(String),
    /// Send a command.
    Change(AdminCommand),
    /// Send a command whose success reaches the goal, with this answer.
    Finish(AdminCommand, String),
    /// Send a command whose failure is only worth a warning.
    Try(AdminCommand),
    /// The same, and the goal is then reached, with this answer.
    Offer(AdminCommand, String),
    /// Keep other calls on this node away from the volume's device and mapping, until the goal is reached.
    Lock(VolumeId),
    /// Publish the id of this node's data client, and check that LVM ignores the devices of volumes.
    CheckHost,
    Attach(VolumeId),
    /// Detach without force.
    Detach(VolumeId),
    /// Ask another node to detach and unmap a volume, which is given by its name in Ashlar.
    LetGo {
        node: String,
        volume: String,
    },
    Warn(String),
    /// Nothing can be done at present. The text is the error if that lasts.
    Wait(String),
}

/// The next step, or the message of a refusal.
pub type Outcome = Result<Step, String>;

/// What a call wants to reach.
pub trait Goal {
    fn next(&mut self, facts: &Facts<'_>) -> Outcome;

    /// The answer if the call can succeed while no manager responds.
    fn without_managers(&self, _storage: &Storage, _cluster: &Cluster, _devices: &[Device]) -> Option<String> {
        None
    }
}

/// A goal without a state of its own.
impl<F: FnMut(&Facts<'_>) -> Outcome> Goal for F {
    fn next(&mut self, facts: &Facts<'_>) -> Outcome {
        self(facts)
    }
}

pub(crate) fn done() -> Outcome {
    Ok(Step::Done(String::new()))
}
