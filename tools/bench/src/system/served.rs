//! Other people's servers: `qemu-nbd` on a file, and whatever `--peer` names.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::Arguments;
use super::disks::Disks;
use super::hosts::Network;
use super::interrupt;
use super::job::Reach;
use super::program::{PAUSE, Program};
use super::target::{Sender, Target, Workers};

/// How long a peer may take to serve.
const TIMEOUT: Duration = Duration::from_secs(600);

const QEMU: &str = "qemu-nbd";

/// By a short name, for those of sockets are limited: `qemu-nbd` and fio run in the folder where it is.
const SOCKET: &str = "/proc/self/cwd/qemu-nbd.sock";

/// A peer of `--peer`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// In results.
    pub name: String,
    /// For the shell.
    pub command: String,
}

/// Reads `NAME=COMMAND`.
pub fn peer(text: &str) -> Result<Peer, String> {
    let (name, command) = text.split_once('=').ok_or("write a peer as NAME=COMMAND")?;
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
    if name.is_empty() || !name.chars().all(is_plain) || command.trim().is_empty() {
        return Err("write a peer as NAME=COMMAND, the name of letters, digits, - and _".to_owned());
    }
    if super::OWN_TARGETS.contains(&name) || ["fio", "pgbench", "wire", "striped", "local"].contains(&name) {
        return Err(format!("'{name}' is taken: choose another name"));
    }
    Ok(Peer { name: name.to_owned(), command: command.to_owned() })
}

/// Waits until a server is `ready`, which gives its address.
pub fn wait<T>(
    mut program: Program,
    mut ready: impl FnMut(&Program) -> anyhow::Result<Option<T>>,
) -> anyhow::Result<(Program, T)> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        interrupt::check()?;
        let uri = ready(&program)?;
        if let Some(status) = program.ended()? {
            return Err(program.failure(status));
        }
        if let Some(uri) = uri {
            return Ok((program, uri));
        }
        if Instant::now() > deadline {
            bail!("it does not serve after {} s", TIMEOUT.as_secs());
        }
        std::thread::sleep(PAUSE);
    }
}

/// `qemu-nbd` on a file of that size, written through. `None` where it is not installed.
pub fn qemu(folder: &Path, disks: &mut Disks, size: u64) -> anyhow::Result<Option<Target>> {
    if !Program::is_installed(QEMU)? {
        eprintln!("bench: {QEMU} is not installed and left out; Debian has it in package qemu-utils");
        return Ok(None);
    }
    let disk = disks.create(QEMU, size)?;
    // Some kernels have no io_uring for everybody.
    let with_ring = qemu_with("io_uring", &disk, folder).and_then(|target| target.written_through(size, folder));
    if let Err(error) = &with_ring {
        interrupt::check()?;
        eprintln!("bench: {QEMU} goes on without io_uring: {error:#}");
        let target = qemu_with("threads", &disk, folder)?;
        return target.written_through(size, folder).map(Some);
    }
    with_ring.map(Some)
}

fn qemu_with(aio: &str, disk: &Path, folder: &Path) -> anyhow::Result<Target> {
    let socket = folder.join("qemu-nbd.sock");
    match std::fs::remove_file(&socket) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error).context("cannot remove an old socket")?,
        _ => {}
    }
    // Past the page cache, and every write durable before it is answered, as it is by the others.
    let mut command = Command::new(QEMU);
    command.args(["--cache=directsync", "--persistent", "--shared=64", "--format=raw"]);
    command.arg(format!("--socket={SOCKET}")).arg(format!("--aio={aio}")).arg(disk).current_dir(folder);
    let program = Program::start(QEMU, &mut command, folder)?;
    let uri = || format!("nbd+unix:///?socket={SOCKET}");
    let (program, uri) = wait(program, |_| Ok(socket.exists().then(uri)))?;
    Ok(Target {
        name: QEMU.to_owned(),
        about: format!("one disk, --cache=directsync --aio={aio}, over NBD"),
        sender: Sender::Fio(Reach::Nbd(uri)),
        workers: Workers::Tree(program),
    })
}

/// Reads the first line that a peer prints.
fn reach(line: &str) -> anyhow::Result<Reach> {
    if line.starts_with("nbd") {
        return Ok(Reach::Nbd(line.to_owned()));
    }
    let options: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    if !options.iter().all(|option| option.starts_with("--")) || !line.starts_with("--ioengine=") {
        bail!("its first line must be an NBD URI, or options of fio that begin with --ioengine=, but it is: {line}");
    }
    Ok(Reach::Engine(options))
}

impl Peer {
    /// Starts it, in a folder of its own, and writes its volume through.
    pub fn start(
        &self,
        folder: &Path,
        disks: &mut Disks,
        arguments: &Arguments,
        network: Option<&Network>,
    ) -> anyhow::Result<Target> {
        let size = arguments.size;
        let own = folder.join(&self.name).with_extension("d");
        std::fs::create_dir(&own).with_context(|| format!("cannot make {}", own.display()))?;
        let mut command = Command::new("sh");
        command.arg("-c").arg(&self.command).current_dir(&own).env("BENCH_SIZE", size.to_string());
        let paths: Vec<String> =
            disks.create_all(&self.name, disks.volumes * size)?.iter().map(|path| path.display().to_string()).collect();
        command.env("BENCH_DEVICES", paths.join(" "));
        if let Some(network) = network {
            let hosts = Vec::from_iter(network.hosts.iter().map(ToString::to_string)).join(" ");
            command.env("BENCH_HOSTS", hosts).env("BENCH_COPIES", arguments.copies.to_string());
        }
        let program = Program::start(&self.name, &mut command, folder)?;
        let first_line = |program: &Program| {
            let printed = program.printed()?;
            Ok(printed.split_once('\n').map(|(line, _)| line.trim().to_owned()))
        };
        let (program, line) = wait(program, first_line).with_context(|| format!("peer {}", self.name))?;
        let reach = reach(&line).with_context(|| format!("peer {}", self.name))?;
        let (name, about) = (self.name.clone(), self.command.clone());
        Ok(Target { name, about, sender: Sender::Fio(reach), workers: Workers::Peer(program, own) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_names_an_nbd_uri_or_an_engine_of_fio() {
        assert!(matches!(reach("nbd://127.0.0.1:10809"), Ok(Reach::Nbd(_))));
        assert!(matches!(reach("--ioengine=rbd  --pool=p"), Ok(Reach::Engine(options)) if options.len() == 2));
        for bad in ["", "starting...", "--pool=p", "--ioengine=rbd job.fio"] {
            assert!(reach(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_peer_is_a_plain_name_and_a_command_which_may_hold_anything() {
        let expected = Peer { name: "ceph-1".to_owned(), command: "A=b ./ceph up".to_owned() };
        assert_eq!(peer("ceph-1=A=b ./ceph up"), Ok(expected));
        for bad in ["ceph", "=x", "a/b=x", "a=", "raw=x"] {
            assert!(peer(bad).is_err(), "{bad}");
        }
    }
}
