//! Systems in which a data server counts as dead after 10 s of silence, not after 1.2 s.
//!
//! Several systems share a few cores, so a healthy server can be silent for longer than the default allows. A killed process still
//! fails over at once.

use std::path::Path;
use std::process::Command;

use anyhow::Context;

use crate::{programs, shell};

/// Runs a `dev up`, with `dead_after_ms` in the files of all managers and data servers before the first of them starts.
///
/// `dev` has no option for that, and a restart would leave traces. A copy of `dev` with no daemons beside it looks for them on the
/// `PATH`, where it first finds the script `patient/mdm`.
pub fn up(dev_up: &Command) -> anyhow::Result<String> {
    let (folder, programs) = (tempfile::tempdir()?, programs::folder()?.canonicalize()?);
    // `dev` takes the name of its folder for its profile.
    let copy = folder.path().join(programs.file_name().context("the folder of the programs has no name")?).join("dev");
    // A file that this process has written may still be open in a child of another thread, and could then not be run.
    shell::run(Command::new("install").arg("-D").arg(dev_up.get_program()).arg(&copy))?;

    let mut command = Command::new(copy);
    for (name, value) in dev_up.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    let (script_folder, path) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("patient"), std::env::var_os("PATH"));
    let folders = [script_folder, programs].into_iter().chain(path.iter().flat_map(std::env::split_paths));
    shell::run(command.args(dev_up.get_args()).env("PATH", std::env::join_paths(folders)?))
}
