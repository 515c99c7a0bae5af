//! The checks before an import begins or continues. Nothing is changed until they pass.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use docker_engine::client::Engine;
use mdm_api::command::SystemView;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use super::record::Record;
use super::source::{self, Origin, Storage};
use super::steps::Fate;
use super::{Arguments, target};
use crate::config::Config;
use crate::core::labels::Owner;
use crate::core::names;
use crate::core::options::{self, Given};

const OWNERS: &str = "an import keeps the owner and the permissions of its source";
const CONTENT: &str = "an import gets its content from its source";
const ONE_HOST: &str = "an import creates a volume for one host at a time";
/// Options of `docker volume create` that an import does not take.
const REFUSED: [(&str, &str); 7] = [
    ("uid", OWNERS),
    ("gid", OWNERS),
    ("mode", OWNERS),
    ("from-volume", CONTENT),
    ("from-snapshot", CONTENT),
    ("access", ONE_HOST),
    ("shared", ONE_HOST),
];

pub fn given(options: &BTreeMap<String, String>) -> anyhow::Result<Given> {
    Ok(options::parse_except(options, &REFUSED)?)
}

/// The record of a new import. None if the volume is in Ashlar already.
pub async fn new(
    config: &Config,
    arguments: &Arguments,
    view: &SystemView,
    engine: Option<&Engine>,
    driver: &str,
) -> anyhow::Result<Option<Record>> {
    let (name, from) = (arguments.name.as_str(), arguments.source());
    let find = async |name: &str| match engine {
        Some(engine) => source::volume(engine, name).await,
        None => Ok(None),
    };
    let named = find(name).await?;
    if Owner::Docker.find(view, name).is_some() {
        let is_done = from == name && named.is_some_and(|volume| volume["Driver"] == driver);
        ensure!(is_done, "Ashlar already has a volume '{name}': import under another name, with --from {from}");
        return Ok(None);
    }
    let (temporary, own) = (target::temporary_name(name), names::system_name(name));
    ensure!(
        Owner::Docker.find(view, &temporary).is_none(),
        "volume '{temporary}' exists, so another host may be importing '{name}': finish or cancel the import there"
    );
    ensure!(
        view.volumes.iter().all(|volume| volume.removing || volume.name != own),
        "the name '{own}' is taken by a volume that was not created for Docker: import under another name, with --from {from}"
    );
    ensure!(from == name || named.is_none(), "Docker already has a volume '{name}': choose another name");
    let origin = if arguments.is_from_directory() {
        directory(config, from)?
    } else {
        Origin::of_volume(&find(from).await?.with_context(|| format!("Docker has no volume '{from}'"))?)?
    };
    let kept = source::kept_name(name);
    ensure!(
        origin.fate(name) != Fate::SetAside || find(&kept).await?.is_none(),
        "volume '{kept}' exists, and the old data would get that name: remove it first if you no longer need it"
    );
    if let (Origin::Volume { storage: Storage::Local(path), .. }, Fate::SetAside) = (&origin, origin.fate(name)) {
        check_movable(path)?;
    }
    let options = arguments.options.iter().cloned().collect();
    Ok(Some(Record { origin, options, volume: None, compared: None, was_removal_requested: false }))
}

/// The old data is set aside by renaming its directory into another volume, which cannot cross a mount.
fn check_movable(data: &Path) -> anyhow::Result<()> {
    for path in data.ancestors().take(2) {
        let about = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
        let about = about.with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(
            !about.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
            "{} is a mount point, so the old data cannot be set aside: import under another name, with --from {}",
            path.display(),
            data.display()
        );
    }
    Ok(())
}

fn directory(config: &Config, path: &str) -> anyhow::Result<Origin> {
    let real = Path::new(path).canonicalize().with_context(|| format!("cannot read {path}"))?;
    ensure!(real.is_dir(), "{path} is not a directory");
    let mounts = config.mount_directory.canonicalize().context("cannot find the plugin's mount directory")?;
    ensure!(!mounts.starts_with(&real), "{path} contains {}, where the new volume is mounted", mounts.display());
    Ok(Origin::Directory(real))
}

/// Fails if the command asks for something else than the import that it would continue.
pub fn same(arguments: &Arguments, record: &Record) -> anyhow::Result<()> {
    let (name, from) = (&arguments.name, record.origin.name());
    let cancel = format!("or cancel it with `ashlar-docker import {name} --cancel`");
    let is_same = match &record.origin {
        Origin::Directory(path) => Path::new(arguments.source()).canonicalize().is_ok_and(|real| real == *path),
        Origin::Volume { .. } => arguments.source() == from,
    };
    ensure!(
        is_same || arguments.from.is_none(),
        "an import of '{name}' from {from} is unfinished: continue it without --from, {cancel}"
    );
    ensure!(
        arguments.options.is_empty() || given(&arguments.options.iter().cloned().collect())? == given(&record.options)?,
        "an import of '{name}' with other options is unfinished: continue it without options, {cancel}"
    );
    Ok(())
}

/// Fails if the import would delete the old data without being told to, or is told to and would not.
pub fn consent(arguments: &Arguments, origin: &Origin) -> anyhow::Result<()> {
    let name = &arguments.name;
    match origin {
        Origin::Volume { storage: Storage::Driver(driver), .. } if origin.fate(name) == Fate::Removed => {
            if !arguments.remove_old {
                bail!(
                    "volume '{name}' can give up its name only by being removed, and the driver '{driver}' may delete its data then. \
                     To keep it, choose another name: `ashlar-docker import NEW --from {name}`. To remove it once the copy has been \
                     compared, add --remove-old"
                );
            }
        }
        _ => ensure!(!arguments.remove_old, "--remove-old is only for volumes of other plugins: omit it"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_on_a_disk_of_its_own_is_refused_before_any_downtime() {
        for data in ["/proc", "/proc/sys"] {
            let refusal = check_movable(data.as_ref()).unwrap_err().to_string();
            assert!(refusal.starts_with("/proc is a mount point") && refusal.ends_with(&format!("--from {data}")));
        }
        check_movable("/proc/self/fd".as_ref()).unwrap();
    }
}
