//! The conformance tests of Kubernetes, which are not part of this project.

use std::process::Command;

use anyhow::ensure;
use cluster::shell;

use crate::site::Site;

/// For file systems and for raw volumes.
pub fn csi_sanity_passes_where_it_is_installed(site: &Site) -> anyhow::Result<()> {
    if shell::output(Command::new("csi-sanity").arg("--version")).is_err() {
        println!("skipped: csi-sanity is not installed");
        return Ok(());
    }
    let node = &site.nodes[0];
    let (class, limits) = (node.own("class.yaml"), node.own("limits.yaml"));
    // Growing a mounted ext4 needs CAP_SYS_RESOURCE, which root lacks on some test machines.
    std::fs::write(&class, "fstype: xfs\n")?;
    std::fs::write(&limits, "iops: \"9000\"\n")?;
    for access in ["mount", "block"] {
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
        let output = shell::output(&mut command)?;
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{said}");
        for line in said.lines().filter(|line| {
            line.contains("Passed |") || line.trim_start().starts_with("[SKIPPED]") && !line.contains(" in [")
        }) {
            println!("csi:   {access}: {}", line.trim());
        }
    }
    Ok(())
}
