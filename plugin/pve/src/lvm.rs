//! Reads and changes the filter of this node's LVM.

use std::process::Command;
use std::{fs, io};

use anyhow::{Context, bail, ensure};
use pve_core::lvm::{self, PATTERNS};

const LVMCONFIG: &str = "/usr/sbin/lvmconfig";
const CONFIG: &str = "/etc/lvm/lvm.conf";
/// Its settings replace those of [`CONFIG`].
const LOCAL_CONFIG: &str = "/etc/lvm/lvmlocal.conf";

fn ignores_volumes() -> anyhow::Result<bool> {
    match Command::new(LVMCONFIG).args(["--typeconfig", "full", "devices/global_filter"]).output() {
        Ok(output) if output.status.success() => Ok(lvm::rejects_volumes(&String::from_utf8_lossy(&output.stdout))),
        Ok(output) => bail!("{LVMCONFIG} has failed: {}", String::from_utf8_lossy(&output.stderr).trim()),
        // This node has no LVM.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error).with_context(|| format!("cannot run {LVMCONFIG}")),
    }
}

pub fn check() -> anyhow::Result<()> {
    ensure!(
        ignores_volumes()?,
        "the LVM of this node could activate volume groups inside the disks of guests: put {PATTERNS} first in \
         global_filter in {CONFIG}, or run `ashlar-pve filter-lvm`"
    );
    Ok(())
}

/// Changes nothing if the filter is there already, or if LVM does not take the change.
pub fn add_filter() -> anyhow::Result<()> {
    if ignores_volumes()? {
        return Ok(());
    }
    let read = |path: &str| match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        other => other.with_context(|| format!("cannot read {path}")),
    };
    let path = if lvm::extend_filter(&read(LOCAL_CONFIG)?).is_some() { LOCAL_CONFIG } else { CONFIG };
    let before = read(path)?;
    replace(path, &lvm::extend_filter(&before).unwrap_or_else(|| lvm::add_filter(&before)))?;
    if !matches!(ignores_volumes(), Ok(true)) {
        replace(path, &before)?;
        bail!("cannot change global_filter in {path}: put {PATTERNS} first in it by hand");
    }
    Ok(())
}

/// A node with half of this file might not boot.
fn replace(path: &str, text: &str) -> anyhow::Result<()> {
    let permissions = fs::metadata(path).map(|metadata| metadata.permissions());
    daemon::files::write_private(path.as_ref(), text.as_bytes())?;
    // A new file has no permissions to keep.
    let Ok(permissions) = permissions else { return Ok(()) };
    fs::set_permissions(path, permissions).with_context(|| format!("cannot set the permissions of {path}"))
}
