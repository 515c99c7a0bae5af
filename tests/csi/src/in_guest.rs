//! For `tests/guest`: the calls of an orchestrator for one pod with a ReadWriteMany claim, on the host that runs this.
//!
//! The environment has the settings of the driver, which runs only during the calls.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use csi::proto::{
    AtPath, ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest, Empty, NodeGetInfoResponse,
    NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodeStageVolumeRequest, VolumeEntry,
};

use crate::calls::{ATTACH, CREATE, DETACH, PUBLISH, STAGE, STATS, UNPUBLISH, UNSTAGE, shared_claim};
use crate::driver::{Countdown, Driver};

const STAGING: &str = "/srv/staging";
const TARGET: &str = "/srv/pod";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PodEvent {
    Start,
    Stop,
}

pub fn run(event: PodEvent) -> anyhow::Result<()> {
    let drivers = [start_driver("controller")?, start_driver("node")?];
    let result = call(event, &drivers).inspect_err(|_| drivers.iter().for_each(Driver::complain));
    drivers.iter().try_for_each(Driver::kill).and(result)
}

fn start_driver(service: &str) -> anyhow::Result<Driver> {
    let folder = Path::new("/var/lib/csi").join(service);
    std::fs::create_dir_all(&folder)?;
    let mut command = Command::new("ashlar-csi");
    command.arg(service).arg("--state-directory").arg(folder.join("state"));
    Driver::start(command, &folder, &Countdown::default())
}

fn call(event: PodEvent, [controller, node]: &[Driver; 2]) -> anyhow::Result<()> {
    let claim = shared_claim("claim", 64);
    let volume_id = controller.call::<VolumeEntry>(CREATE, &claim)?.volume.context("no volume")?.volume_id;
    let node_id = node.call::<NodeGetInfoResponse>("Node/NodeGetInfo", &Empty {})?.node_id;
    let at = |path: &str| AtPath { volume_id: volume_id.clone(), path: path.to_owned() };
    if event == PodEvent::Stop {
        node.ask(UNPUBLISH, &at(TARGET))?;
        node.ask(UNSTAGE, &at(STAGING))?;
        return controller.ask(DETACH, &ControllerUnpublishVolumeRequest { volume_id, node_id });
    }
    let volume_capability = claim.volume_capabilities.first().cloned();
    let stage = NodeStageVolumeRequest {
        volume_id: volume_id.clone(),
        staging_target_path: STAGING.to_owned(),
        volume_capability: volume_capability.clone(),
    };
    controller.ask(
        ATTACH,
        &ControllerPublishVolumeRequest { volume_id: volume_id.clone(), node_id, volume_capability, readonly: false },
    )?;
    node.ask(STAGE, &stage)?;
    let NodeStageVolumeRequest { volume_id, staging_target_path, volume_capability } = stage;
    let target_path = TARGET.to_owned();
    node.ask(
        PUBLISH,
        &NodePublishVolumeRequest {
            volume_id,
            staging_target_path,
            target_path,
            volume_capability,
            ..Default::default()
        },
    )?;
    let stats: NodeGetVolumeStatsResponse = node.call(STATS, &at(TARGET))?;
    ensure!(stats.usage.len() == 2, "{stats:?}");
    Ok(())
}
