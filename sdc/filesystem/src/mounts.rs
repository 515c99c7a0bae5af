//! What is mounted on this host.

use std::collections::BTreeSet;

use sdc_api::mounts::{DeviceNumber, parse};

/// What is mounted at a point: of several mounts on top of each other the last.
pub fn at(mountinfo: &str, point: &str) -> Option<DeviceNumber> {
    parse(mountinfo).filter(|mount| mount.point == point).last().map(|mount| mount.device)
}

/// One table of each mount namespace. A process that ends meanwhile has none.
pub fn all_mounts() -> std::io::Result<Vec<String>> {
    let mut seen = BTreeSet::new();
    let mut tables = Vec::new();
    for process in std::fs::read_dir("/proc")? {
        let process = process?;
        if !process.file_name().to_string_lossy().bytes().all(|byte| byte.is_ascii_digit()) {
            continue;
        }
        let Ok(namespace) = std::fs::read_link(process.path().join("ns/mnt")) else { continue };
        if seen.contains(&namespace) {
            continue;
        }
        // One that is ending shows no table: another of its namespace may.
        match std::fs::read_to_string(process.path().join("mountinfo")) {
            Ok(table) if !table.is_empty() => {
                seen.insert(namespace);
                tables.push(table);
            }
            _ => {}
        }
    }
    Ok(tables)
}
