//! Are the copies of everything alike? Asked in two ways.
//!
//! Through the system ([`identical`]): a volume is read once for each data server, with that server down: then each
//! placement group is read from a copy that is not there. With two copies of everything, every copy is read at least once,
//! and all readings must be the same. The volume must be at rest meanwhile: what is not written is not copied when a
//! server returns.
//!
//! Past the system ([`alike_on_devices`]): `inspect` reads the devices of a system that is down.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::nbd::Client;
use crate::system::System;
use crate::{programs, shell};

/// How long a server may take to return with all its copies.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Reads them all and compares.
pub fn identical(system: &System, volume: &str) -> anyhow::Result<()> {
    let address = system.nbd(volume)?;
    let mut client = Client::connect(&address)?;
    let whole = client.read_all().context("with all servers up")?;
    for server in system.nodes("sds")? {
        system.kill(&server)?;
        let without = client.read_all().with_context(|| format!("without {server}"))?;
        system.start(&server)?;
        system.wait_healthy(TIMEOUT)?;
        if without != whole {
            let at = without.iter().zip(&whole).position(|(a, b)| a != b).unwrap_or_default();
            bail!("copies of volume {volume} differ at byte {at}: read with all servers up and without {server}");
        }
    }
    client.close()
}

/// The devices of a data server.
pub fn devices(system: &System, server: &str) -> anyhow::Result<Vec<PathBuf>> {
    let folder = system.directory().join(server);
    let entries = std::fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let is_device = |path: &PathBuf| {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        name.strip_prefix("device").is_some_and(|number| number.parse::<u32>().is_ok())
    };
    let mut devices: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).filter(is_device).collect();
    devices.sort();
    Ok(devices)
}

/// Kills all processes and waits until the kernel has let go of the devices: a dead process's files stay open until its last disk
/// operation has ended.
pub fn kill_all(system: &System, devices: &[PathBuf]) -> anyhow::Result<()> {
    system.kill("all")?;
    let inspect = programs::path("inspect")?;
    shell::wait_until("the devices are let go", TIMEOUT, || {
        for device in devices {
            shell::run(Command::new(&inspect).arg("superblock").arg(device))?;
        }
        Ok(true)
    })
}

/// Where a block lies at home in a device, if it does: behind the journal, which has no less than 64 MiB.
pub fn home_of(device: &Path, wanted: &[u8]) -> anyhow::Result<Option<u64>> {
    const PART_BYTES: u64 = 1 << 20;
    let file = File::open(device)?;
    let mut part = vec![0; PART_BYTES as usize];
    let length = file.metadata()?.len();
    let mut at = 65 * PART_BYTES;
    while at < length {
        let count = file.read_at(&mut part, at)?;
        let found = part[..count].chunks_exact(wanted.len()).position(|block| block == wanted);
        if let Some(index) = found {
            return Ok(Some(at + (index * wanted.len()) as u64));
        }
        at += PART_BYTES;
    }
    Ok(None)
}

/// Takes the system down, compares all its devices, and brings it up again. Everything must have two copies.
pub fn alike_on_devices(system: &System) -> anyhow::Result<String> {
    so_many_on_devices(system, 2)
}

/// The same with another number of copies.
pub fn so_many_on_devices(system: &System, copies: u8) -> anyhow::Result<String> {
    // The system is healthy before the servers have deleted their surplus copies.
    let (surplus, end) = (format!("{} copies instead of {copies}", copies + 1), Instant::now() + 4 * TIMEOUT);
    loop {
        match compare_devices(system, copies) {
            Err(error) if format!("{error:#}").contains(&surplus) && Instant::now() < end => {}
            compared => return compared,
        }
    }
}

fn compare_devices(system: &System, copies: u8) -> anyhow::Result<String> {
    let servers = system.nodes("sds")?;
    let found = servers.iter().map(|server| devices(system, server)).collect::<anyhow::Result<Vec<_>>>()?;
    let devices = found.concat();
    kill_all(system, &devices)?;
    let compared = shell::run(
        Command::new(programs::path("inspect")?).args(["compare", "--copies", &copies.to_string()]).args(&devices),
    );
    system.start("all")?;
    system.wait_healthy(TIMEOUT)?;
    compared.context("the copies on the devices differ")
}
