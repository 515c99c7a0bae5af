//! What kubelet, the sidecars and other pods of a node do, and the driver must put up with.

use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use cluster::programs;
use cluster::shell::{self, wait_until};
use csi::proto::{ControllerExpandVolumeRequest, CreateVolumeRequest, Empty, Map, NodeGetVolumeStatsResponse};
use tonic::Code;

use crate::calls::{
    ATTACH, CREATE, DELETE_SNAPSHOT, DETACH, PUBLISH, Pod, STAGE, STATS, UNPUBLISH, by_id, claim, from_snapshot, map,
    mib,
};
use crate::driver::Driver;
use crate::site::{Site, TIMEOUT};

pub fn a_container_with_the_hosts_files_does_not_keep_a_volume_on_its_node(site: &Site) -> anyhow::Result<()> {
    let volume = site.create(&claim("copied", "ext4", 64))?;
    let first = site.pod(0, &volume, "pod").start()?;
    first.write(1)?;
    let mut command = first.node.machine.inside("unshare");
    let mut agent = command.args(["--mount", "--propagation", "private", "cat"]).stdin(Stdio::piped()).spawn()?;
    let name = format!("/proc/{}/comm", agent.id());
    wait_until("the container runs", TIMEOUT, || Ok(std::fs::read_to_string(&name)?.trim() == "cat"))?;
    first.stop()?;
    let second = site.pod(1, &volume, "pod").start()?;
    second.demand(1)?;
    // This closes its input.
    agent.wait()?;
    second.stop().and_then(|()| site.delete(&volume))
}

pub fn a_new_pod_starts_after_its_node_lost_the_mapping_but_not_after_unstaging(site: &Site) -> anyhow::Result<()> {
    for kind in ["ext4", "block"] {
        let volume = site.create(&claim(kind, kind, 16))?;
        let (old, new) = (site.pod(0, &volume, "old").start()?, site.pod(0, &volume, "new"));
        let node = &old.node.driver;
        old.write(1)?;
        site.controller.ask(DETACH, &old.detach())?;
        wait_until("the node has unstaged it", TIMEOUT, || Ok(old.node.leftovers(&["state/records"])?.is_empty()))?;
        site.controller.ask(ATTACH, &old.attach())?;
        node.ask(UNPUBLISH, &old.at_target()).and_then(|()| node.ask(PUBLISH, &new.publish()))?;
        new.demand(1).and_then(|()| new.leave())?;
        node.refuses(PUBLISH, &new.publish(), Code::FailedPrecondition, "stage it first")?;
        site.controller.ask(DETACH, &new.detach()).and_then(|()| site.delete(&volume))?;
    }
    Ok(())
}

fn problem(pod: &Pod) -> anyhow::Result<Option<String>> {
    let stats: NodeGetVolumeStatsResponse = pod.node.driver.call(STATS, &pod.at_target())?;
    let condition = stats.volume_condition.context("no condition")?;
    Ok(condition.abnormal.then_some(condition.message))
}

pub fn a_file_system_that_shut_down_is_reported_and_mounted_again(site: &Site) -> anyhow::Result<()> {
    for (kind, size_mib) in [("ext4", 64), ("xfs", 320)] {
        let volume = site.create(&claim(kind, kind, size_mib))?;
        let (old, new) = (site.pod(0, &volume, "old").start()?, site.pod(0, &volume, "new"));
        let (node, target) = (&old.node.driver, &old.target);
        ensure!(old.node.machine.bash(&format!("stat -f -c %S {target}"))? == "4096", "{kind} has small blocks");
        old.write(1)?;
        old.node.machine.bash(&format!("sync {target}; xfs_io -x -c shutdown {target}"))?;
        ensure!(problem(&old)?.is_some_and(|problem| problem.contains("restart all its pods")), "{kind} seems healthy");
        node.refuses(PUBLISH, &new.publish(), Code::FailedPrecondition, "cannot be mounted again")?;
        node.ask(UNPUBLISH, &old.at_target()).and_then(|()| node.ask(PUBLISH, &new.publish()))?;
        ensure!(problem(&new)?.is_none(), "{kind} is still reported");
        new.demand(1).and_then(|()| new.write(2)).and_then(|()| new.stop()).and_then(|()| site.delete(&volume))?;
    }
    Ok(())
}

pub fn a_claim_can_be_corrected_and_changed_while_it_is_in_use(site: &Site) -> anyhow::Result<()> {
    let mut volume = site.create(&claim("changed", "ext4", 64))?;
    let old = site.pod(0, &volume, "old").start()?;
    let request = ControllerExpandVolumeRequest { volume_id: volume.id.clone(), capacity_range: mib(1 << 20) };
    site.controller.refuses("Controller/ControllerExpandVolume", &request, Code::OutOfRange, "larger than")?;
    volume.capability.mount.as_mut().context("no file system")?.mount_flags.push("discard".to_owned());
    let new = site.pod(0, &volume, "new");
    new.node.driver.ask(STAGE, &new.stage()).and_then(|()| new.node.driver.ask(PUBLISH, &new.publish()))?;
    old.node.driver.ask(UNPUBLISH, &old.at_target())?;
    new.stop().and_then(|()| site.delete(&volume))
}

/// The pool gets another name. To the driver that is the same as a move of the volume.
pub fn a_snapshot_is_restored_by_its_class_although_the_volume_left_that_pool(site: &Site) -> anyhow::Result<()> {
    let in_pool = |name, pool| CreateVolumeRequest { parameters: map(&[("pool", pool)]), ..claim(name, "block", 8) };
    let volume = site.create(&in_pool("moved", "pool1"))?;
    let snapshot = site.snapshot(&volume, "moved-1", Map::new())?;
    let restore =
        |pool| CreateVolumeRequest { volume_content_source: from_snapshot(&snapshot), ..in_pool("new", pool) };
    site.system.scli(&["storage-pool", "rename", "pool1", "--new-name", "pool2"])?;
    site.controller.refuses(CREATE, &restore("pool3"), Code::InvalidArgument, "is in pool 'pool2'")?;
    let restored = site.create(&restore("pool1"))?;
    site.system.scli(&["storage-pool", "rename", "pool2", "--new-name", "pool1"])?;
    site.controller.ask(DELETE_SNAPSHOT, &by_id(&snapshot))?;
    site.delete(&volume).and_then(|()| site.delete(&restored))
}

pub fn a_driver_with_a_wrong_password_is_not_ready(site: &Site) -> anyhow::Result<()> {
    let folder = std::path::PathBuf::from(site.nodes[0].own("wrong"));
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join("password"), "not the password")?;
    let mut command = Command::new(programs::path("ashlar-csi")?);
    command.args(["controller", "--user", "late", "--mdm", site.system.variable("ASHLAR_MDM")?]);
    command.args(["--ca", site.system.variable("ASHLAR_CA")?]).arg("--password-file").arg(folder.join("password"));
    command.arg("--state-directory").arg(folder.join("state"));
    let driver = Driver::start(command, &folder, &site.countdown)?;
    let probe = || driver.call_within::<()>("Identity/Probe", &Empty {}, TIMEOUT);
    wait_until("the probe fails", TIMEOUT, || Ok(probe().is_err_and(|error| error.message().contains("as 'late'"))))?;
    let mut add = site.system.scli_command(&["user", "add", "--name", "late", "--role", "configure"])?;
    shell::run(add.env("ASHLAR_NEW_PASSWORD", "not the password"))?;
    wait_until("the probe passes", 2 * TIMEOUT, || Ok(probe().is_ok()))?;
    driver.kill()
}
