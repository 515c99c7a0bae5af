//! Child processes: shielded from Ctrl-C, with their output captured, and ended together with their descendants.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use super::interrupt;

/// How long a program may take to end when it is told to.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How often it is looked whether something has happened.
pub const PAUSE: Duration = Duration::from_millis(20);

/// Runs a command to its end, whatever is pressed meanwhile, and gives what it printed.
pub fn answer(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).process_group(0).output();
    let output = output.with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A running program, the leader of a process group of its own.
pub struct Program {
    name: String,
    child: Child,
    output_path: PathBuf,
}

impl Program {
    /// True if there is such a program.
    pub fn is_installed(name: &str) -> anyhow::Result<bool> {
        match Command::new(name).arg("--version").stdin(Stdio::null()).output() {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error).with_context(|| format!("cannot run {name}")),
        }
    }

    /// Starts it; what it prints and what it complains goes to files in `folder`.
    pub fn start(name: &str, command: &mut Command, folder: &Path) -> anyhow::Result<Self> {
        let output_path = folder.join(name);
        let file = |end: &str| {
            let path = output_path.with_extension(end);
            File::create(&path).with_context(|| format!("cannot write {}", path.display()))
        };
        command.stdin(Stdio::null()).stdout(file("out")?).stderr(file("err")?).process_group(0);
        let child = command.spawn().with_context(|| format!("cannot run {name}"))?;
        Ok(Self { name: name.to_owned(), child, output_path })
    }

    /// Its number, which is that of its group.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// What it has printed so far.
    pub fn printed(&self) -> anyhow::Result<String> {
        let path = self.output_path.with_extension("out");
        std::fs::read_to_string(&path).with_context(|| format!("cannot read what {} printed", self.name))
    }

    /// The end of its complaints, or else of what it printed.
    fn complaint(&self) -> String {
        let text = |end: &str| std::fs::read_to_string(self.output_path.with_extension(end)).unwrap_or_default();
        let output = [text("err"), text("out")].into_iter().find(|text| !text.trim().is_empty());
        let output = output.unwrap_or_else(|| "it said nothing".to_owned());
        let lines: Vec<&str> = output.trim().lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }

    /// How it has ended, if it has.
    pub fn ended(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        self.child.try_wait().with_context(|| format!("cannot wait for {}", self.name))
    }

    /// The error of a program that has ended and should not have.
    pub fn failure(&self, status: ExitStatus) -> anyhow::Error {
        anyhow::anyhow!("{}: {status}: {}", self.name, self.complaint())
    }

    /// Waits until it has succeeded, and gives what it printed.
    pub fn succeed(mut self, limit: Duration) -> anyhow::Result<String> {
        let deadline = Instant::now() + limit;
        loop {
            match self.ended()? {
                Some(status) if status.success() => return self.printed(),
                Some(status) => return Err(self.failure(status)),
                None => interrupt::check()?,
            }
            if Instant::now() > deadline {
                bail!("{} has no end after {} s: {}", self.name, limit.as_secs(), self.complaint());
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Waits until nobody of its group is left.
    fn is_gone_within(&mut self, group: Pid, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        loop {
            let leader_ended = !matches!(self.child.try_wait(), Ok(None));
            if leader_ended && test_kill_process_group(group).is_err() {
                return true;
            }
            if Instant::now() > deadline {
                return false;
            }
            std::thread::sleep(PAUSE);
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let Some(group) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) else { return };
        // An error says that the group is empty.
        if kill_process_group(group, Signal::TERM).is_ok() && !self.is_gone_within(group, TIMEOUT) {
            eprintln!("bench: {} does not end when it is told to, and is killed", self.name);
            if kill_process_group(group, Signal::KILL).is_ok() {
                self.is_gone_within(group, TIMEOUT);
            }
        }
    }
}
