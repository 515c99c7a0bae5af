//! Real servers spare disks that hold data, and refuse the system's own volumes.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::ensure;
use cluster::system::{Options, System, with_system};

/// It does not end with a whole block.
const SIZE: u64 = (256 << 20) + 1536;
const HEADER: &[u8] = b"Intel Raid ISM Cfg Sig. 1.0.00";

/// Runs `device add`, and returns what it says on the standard error.
fn add(system: &System, server: &str, path: &Path, more: &[&str]) -> anyhow::Result<String> {
    let path = path.display().to_string();
    let output = system.try_scli(&[&["device", "add", "--sds", server, "--path", &path], more].concat())?;
    let said = String::from_utf8(output.stderr)?;
    ensure!(output.status.success() == said.is_empty(), "{}: {said}", output.status);
    Ok(said)
}

#[test]
fn a_disk_with_data_is_erased_only_on_request_and_a_volume_never() {
    if harness::skip_without_root() {
        return;
    }
    let volumes = vec!["backing:64MiB"];
    let options =
        Options { mdm: 1, sds: 2, devices: 1, device_size: "256MiB", volumes, attach: true, ..Options::default() };
    with_system(&options, |system| {
        let path = system.directory().join("used");
        let disk = File::options().create_new(true).read(true).write(true).open(&path)?;
        disk.set_len(SIZE)?;
        disk.write_all_at(HEADER, SIZE - 1024)?;
        let has_header = || {
            let mut bytes = [0; HEADER.len()];
            disk.read_exact_at(&mut bytes, SIZE - 1024).map(|()| bytes == HEADER)
        };
        let said = add(system, "sds1", &path, &[])?;
        ensure!(said.contains("Intel RST") && said.contains("--erase") && has_header()?, "{said}");
        let said = add(system, "sds1", &path, &["--erase"])?;
        ensure!(said.is_empty() && !has_header()?, "{said}");

        let file = system.mount_point("backing").join("disk");
        File::create(&file)?.set_len(SIZE)?;
        for path in [system.device("backing")?, file] {
            let said = add(system, "sds2", &path, &["--erase"])?;
            ensure!(said.contains("is stored on volume"), "{said}");
        }
        Ok(())
    })
    .unwrap();
}
