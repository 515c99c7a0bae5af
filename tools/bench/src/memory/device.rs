//! A hollow disk in a file.

use std::fs::{File, OpenOptions};
use std::path::Path;

use rig::Medium;
use rig::hollow::Hollow;
use sds_store::open::{OpenParameters, Opened};

pub type Device = Hollow<File>;

/// Opens the file, or makes it.
pub fn in_file(path: &Path, size: u64) -> anyhow::Result<Device> {
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
    file.set_len(size)?;
    Ok(Hollow::new(file))
}

/// Opens the store on the device.
pub fn open(device: &mut Device) -> anyhow::Result<Opened> {
    let size_bytes = device.backing.metadata()?.len();
    let opened = device.open(OpenParameters { size_bytes, ..OpenParameters::default() })?;
    device.set_geometry(&opened.store.super_block().geometry);
    Ok(opened)
}
