//! The volume that `up` makes: attached, given a file system, mounted; and all of it undone.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use sdc_api::{LocalAnswer, LocalRequest, LocalVolume, client};

use crate::needs;
use crate::state::{Role, State};

/// How long an unmounting may take before the device is taken away under it.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(15);

/// `name:size`, as in `demo:1GiB`.
pub fn parse(text: &str) -> Result<(String, u64), String> {
    let (name, size) =
        text.split_once(':').ok_or_else(|| format!("'{text}': write a volume as name:size, like demo:1GiB"))?;
    let bytes = mdm_api::verbs::parse_size(size).map_err(|error| error.to_string())?;
    if name.is_empty() || bytes == 0 {
        return Err(format!("'{text}': write a volume as name:size, like demo:1GiB"));
    }
    Ok((name.to_owned(), bytes))
}

fn run(program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(program).args(arguments).output().with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        bail!("{program} {}: {}", arguments.join(" "), errors.trim());
    }
    Ok(())
}

/// Asks a data client.
pub fn ask(socket: &Path, request: &LocalRequest) -> anyhow::Result<LocalAnswer> {
    match client::ask(socket, request, Duration::from_secs(60)) {
        Ok(LocalAnswer::Refused(error)) => bail!("{error}"),
        Ok(answer) => Ok(answer),
        Err(error) => Err(error).with_context(|| format!("cannot query the data client at {}", socket.display())),
    }
}

/// Waits until a mapped volume is served, and attached if so wanted.
pub fn wait_served(socket: &Path, name: &str, attached: bool, timeout: Duration) -> anyhow::Result<LocalVolume> {
    let deadline = Instant::now() + timeout;
    loop {
        let status = client::ask(socket, &LocalRequest::Status, Duration::from_secs(5));
        let mut problem = String::from("the data client does not know it");
        match status {
            Ok(LocalAnswer::Status(status)) => {
                if let Some(volume) = status.volumes.into_iter().find(|v| v.name == name) {
                    match &volume.problem {
                        Some(text) => problem = text.clone(),
                        None if !attached || volume.device.is_some() => return Ok(volume),
                        None => problem = "it is not attached".to_owned(),
                    }
                }
            }
            Ok(other) => problem = format!("unexpected answer {other:?}"),
            Err(error) => problem = error.to_string(),
        }
        if Instant::now() > deadline {
            bail!("volume {name} is not ready after {} s: {problem}", timeout.as_secs());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Why this machine cannot attach and mount volumes, if it cannot.
pub fn why_no_device() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("only root can attach and mount volumes".to_owned());
    }
    sdc_nbd::attach::probe().err().map(|error| error.to_string()).or_else(|| needs::missing(needs::TO_MOUNT))
}

/// Makes ext4 on the device and mounts it.
pub fn mount(state: &State, name: &str, device: &str) -> anyhow::Result<PathBuf> {
    let target = state.directory.join("mnt").join(name);
    std::fs::create_dir_all(&target).with_context(|| format!("cannot create {}", target.display()))?;
    // Blocks as the volume has them: small file systems get smaller ones otherwise.
    run("mkfs.ext4", &["-q", "-F", "-b", "4096", "-E", "nodiscard", device])?;
    let path = target.display().to_string();
    run("mount", &["-o", "dioread_lock", device, &path])?;
    Ok(target)
}

/// Unmounts and detaches everything that this system's client has; complains, but goes on.
pub fn release_all(state: &State) {
    let own = state.saved.volumes.iter().filter_map(|volume| volume.mount.clone());
    let mut stuck: Vec<Child> =
        own.chain(crate::docker::mount_points(state)).filter_map(|path| unmount(&path)).collect();
    for node in state.saved.nodes.iter().filter(|node| node.role == Role::Sdc) {
        let socket = Path::new(&node.address);
        detach_all(socket);
        // The network namespaces of shares are mounts too.
        let namespaces = std::fs::read_dir(socket.with_extension("shares")).into_iter().flatten().flatten();
        stuck.extend(namespaces.filter_map(|entry| unmount(&entry.path())));
    }
    for mut child in stuck {
        if wait(&mut child, UNMOUNT_TIMEOUT).is_none() {
            eprintln!("{}: an unmount still hangs; it will finish when its device is detached", crate::build::name());
        }
    }
}

fn detach_all(socket: &Path) {
    let Ok(LocalAnswer::Status(status)) = client::ask(socket, &LocalRequest::Status, Duration::from_secs(5)) else {
        return;
    };
    for volume in status.volumes.iter().filter(|v| v.device.is_some()) {
        let detach = LocalRequest::Detach { volume: volume.request_name(), force: true };
        if let Err(error) = ask(socket, &detach) {
            eprintln!("{}: {}: {error:#}", crate::build::name(), volume.name);
        }
    }
}

/// Unmounts. A file system whose system cannot take its data any more waits for ever: such a child is given back, and ends
/// when its device is taken away by force.
fn unmount(mount: &Path) -> Option<Child> {
    if !is_mounted(mount) {
        return None;
    }
    let mut child = match Command::new("umount").arg(mount).spawn() {
        Ok(child) => child,
        Err(error) => {
            eprintln!("{}: cannot run umount: {error}", crate::build::name());
            return None;
        }
    };
    match wait(&mut child, UNMOUNT_TIMEOUT) {
        Some(true) => None,
        Some(false) => {
            eprintln!("{}: {} is in use; detaching it by force", crate::build::name(), mount.display());
            if let Err(error) = run("umount", &["--lazy", &mount.display().to_string()]) {
                eprintln!("{}: {error:#}", crate::build::name());
            }
            None
        }
        None => {
            eprintln!(
                "{}: unwritten data of {} is lost: its device is detached by force",
                crate::build::name(),
                mount.display()
            );
            Some(child)
        }
    }
}

/// Waits for a program for so long. True if it succeeded; nothing if it still runs.
fn wait(child: &mut Child, timeout: Duration) -> Option<bool> {
    let deadline = Instant::now() + timeout;
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return Some(status.success()),
            Ok(None) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(20)),
            Ok(None) => return None,
            Err(error) => {
                eprintln!("{}: {error}", crate::build::name());
                return Some(false);
            }
        }
    }
}

fn is_mounted(path: &Path) -> bool {
    let table = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    sdc_api::mounts::parse(&table).any(|mount| Path::new(&mount.point) == path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_a_name_and_a_size() {
        assert_eq!(parse("demo:1GiB"), Ok(("demo".to_owned(), 1 << 30)));
        assert!(parse("demo").is_err());
        assert!(parse(":1GiB").is_err());
        assert!(parse("demo:0GiB").is_err());
        assert!(parse("demo:much").is_err());
    }
}
