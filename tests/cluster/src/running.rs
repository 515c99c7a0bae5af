//! A command that runs beside a test, which reads what it has printed so far.

use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};

use crate::shell;

const TIMEOUT: Duration = Duration::from_secs(120);

/// It is killed when it is dropped.
pub struct Running {
    child: Child,
    folder: tempfile::TempDir,
}

impl Running {
    pub fn start(command: &mut Command) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let file = std::fs::File::options().create(true).append(true).open(folder.path().join("printed"))?;
        let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn();
        Ok(Self { child: child.with_context(|| format!("cannot run {}", shell::words(command)))?, folder })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Both of its outputs.
    pub fn printed(&self) -> anyhow::Result<String> {
        Ok(std::fs::read_to_string(self.folder.path().join("printed"))?)
    }

    /// Fails if it ends without having printed this.
    pub fn wait_for(&mut self, text: &str) -> anyhow::Result<()> {
        let waited =
            shell::wait_until(text, TIMEOUT, || Ok(self.child.try_wait()?.is_some() || self.printed()?.contains(text)));
        let printed = self.printed()?;
        anyhow::ensure!(waited.is_ok() && printed.contains(text), "'{text}' is not in: {printed}");
        Ok(())
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Waits until it has ended, and returns what it has printed.
    pub fn end(&mut self) -> anyhow::Result<(ExitStatus, String)> {
        shell::wait_until("the command has ended", TIMEOUT, || Ok(self.child.try_wait()?.is_some()))?;
        Ok((self.child.wait()?, self.printed()?))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("cluster: cannot end process {}: {error}", self.child.id());
        }
    }
}

/// Runs a command that must fail with this text.
pub fn refused(command: &mut Command, text: &str) -> anyhow::Result<()> {
    let (status, printed) = Running::start(command)?.end()?;
    anyhow::ensure!(status.code() == Some(1) && printed.contains(text), "{status}, and '{text}' is not in: {printed}");
    Ok(())
}
