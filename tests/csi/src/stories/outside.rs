//! The conformance tests of Kubernetes, which are not part of this project.

use std::process::Command;

use anyhow::ensure;
use cluster::shell;
use rustix::thread::{CapabilitySet, capabilities};

use crate::site::Site;

/// For both file systems and for raw volumes.
pub fn csi_sanity_passes_where_it_is_installed(site: &Site) -> anyhow::Result<()> {
    if shell::output(Command::new("csi-sanity").arg("--version")).is_err() {
        println!("skipped: csi-sanity is not installed");
        return Ok(());
    }
    let node = &site.nodes[0];
    let (class, limits) = (node.own("class.yaml"), node.own("limits.yaml"));
    // Growing a mounted ext4 needs this, and root lacks it on some test machines.
    let can_grow_ext4 = capabilities(None)?.effective.contains(CapabilitySet::SYS_RESOURCE);
    std::fs::write(&limits, "iops: \"9000\"\n")?;
    for (kind, access) in [("ext4", "mount"), ("xfs", "mount"), ("block", "block")] {
        std::fs::write(&class, if kind == "xfs" { "fstype: xfs\n" } else { "fstype: ext4\n" })?;
        let mut command = node.machine.inside("csi-sanity");
        command.arg(format!("--csi.endpoint={}", node.driver.socket.display()));
        command.arg(format!("--csi.controllerendpoint={}", site.controller.socket.display()));
        command.args([
            format!("--csi.mountdir={}", node.own("sanity")),
            format!("--csi.stagingdir={}", node.own("sanity-staging")),
        ]);
        command.args([
            format!("--csi.testvolumeparameters={class}"),
            format!("--csi.testvolumemutableparameters={limits}"),
        ]);
        command
            .args([format!("--csi.testvolumesize={}", 320 << 20), format!("--csi.testvolumeexpandsize={}", 384 << 20)]);
        command.args([&format!("--csi.testvolumeaccesstype={access}"), "--ginkgo.no-color", "--ginkgo.v"]);
        if kind == "ext4" && !can_grow_ext4 {
            println!("csi:   ext4: without CAP_SYS_RESOURCE, growing a mounted volume is left out");
            command.arg("--ginkgo.skip=should work if node-expand is called after node-publish");
        }
        let output = shell::output(&mut command)?;
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{said}");
        for line in said.lines().filter(|line| {
            line.contains("Passed |") || line.trim_start().starts_with("[SKIPPED]") && !line.contains(" in [")
        }) {
            println!("csi:   {kind}: {}", line.trim());
        }
    }
    Ok(())
}
