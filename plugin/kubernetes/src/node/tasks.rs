//! The operator's tasks, on their node.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use rustix::fs::FallocateFlags;

use super::survey::{Wishes, survey};
use super::{ADMIN_DIRECTORY, Place, config, succeed};
use crate::core::role::{Role, STATE_DIRECTORY};
use crate::core::task::Task;

/// The name of a new system.
const SYSTEM_NAME: &str = "kubernetes";

/// Returns the task's report.
pub fn carry_out(task: Task, place: &Place) -> anyhow::Result<String> {
    let password = format!("{ADMIN_DIRECTORY}/password");
    let manager = |arguments: &[&str]| {
        succeed(Command::new("mdm").args(arguments).arg("--config").arg(config::write(Role::Manager, place)?)).map(drop)
    };
    match task {
        Task::Survey { disks, file_size, files, console_port } => {
            return survey(&Wishes { disks, file_size, files, console_port }, place);
        }
        Task::CreateSystem if config::identity(Role::Manager)?.is_some() => {}
        Task::CreateSystem => manager(&["create-system", "--name", SYSTEM_NAME, "--admin-password-file", &password])?,
        Task::SetPassword => manager(&["set-password", "--password-file", &password])?,
        Task::CreateFile { role, bytes } => {
            let path = role.device_file();
            create_file(Path::new(&path), bytes).with_context(|| format!("cannot create {path}"))?;
        }
        Task::Forget { role } => forget(role)?,
        Task::Erase { system } => {
            for role in Role::ALL {
                if config::identity(role)?.is_some_and(|identity| identity.system == system) {
                    if role.is_server() {
                        succeed(Command::new("sds").args(["erase", "--system", &system, &role.directory()]))?;
                    }
                    forget(role)?;
                }
            }
        }
    }
    Ok(String::new())
}

/// The file appears with all its space, or not at all. An existing one is left alone.
fn create_file(path: &Path, bytes: u64) -> std::io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let beside = path.with_extension("new");
    let file = fs::File::options().create(true).truncate(true).write(true).mode(0o600).open(&beside)?;
    if let Err(error) = rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        fs::remove_file(&beside)?;
        return Err(error.into());
    }
    file.sync_all()?;
    fs::rename(&beside, path)?;
    path.parent().map_or(Ok(()), |folder| fs::File::open(folder)?.sync_all())
}

/// The identity goes last, so that a repeated task still knows whose the file is.
fn forget(role: Role) -> anyhow::Result<()> {
    let file = if role.is_server() { fs::remove_file(role.device_file()) } else { Ok(()) };
    let unless_missing = |result: std::io::Result<()>| {
        result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    };
    unless_missing(file).with_context(|| format!("cannot delete {}", role.device_file()))?;
    if role == Role::Server {
        let health = format!("{STATE_DIRECTORY}/health");
        unless_missing(fs::remove_dir_all(&health)).with_context(|| format!("cannot delete {health}"))?;
    }
    unless_missing(fs::remove_dir_all(role.directory())).with_context(|| format!("cannot delete {}", role.directory()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creating_a_device_file_again_keeps_its_data() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("device1");
        create_file(&path, 1 << 20).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), 1 << 20);
        fs::write(&path, "data").unwrap();
        create_file(&path, 1 << 20).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"data");
    }
}
