//! Long commands that are killed at every step until the system has their job, and then run to their end.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cluster::blocked::BlockedFile;
use cluster::nbd::Client;
use cluster::shell;
use cluster::system::{Options, System, with_system};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const VOLUME_BYTES: u64 = 8 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Passes on what tools say to a metadata manager, and kills one of them when it says something for the n-th time: before it can
/// have an answer.
struct Gate {
    address: String,
    /// How often something may still be said.
    left: Arc<AtomicU32>,
    /// Who is killed.
    process: Arc<AtomicI32>,
}

impl Gate {
    fn before(manager: &str) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        let (left, process) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicI32::new(0)));
        let (manager, counted, killed) = (manager.to_owned(), Arc::clone(&left), Arc::clone(&process));
        std::thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let Ok(callee) = TcpStream::connect(&manager) else { continue };
                let (Ok(mut from), Ok(mut to)) = (callee.try_clone(), caller.try_clone()) else { continue };
                std::thread::spawn(move || (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Write)));
                let (left, process) = (Arc::clone(&counted), Arc::clone(&killed));
                std::thread::spawn(move || {
                    (pass_on(&caller, &callee, &left, &process), callee.shutdown(Shutdown::Write))
                });
            }
        });
        Ok(Self { address, left, process })
    }

    /// Runs `scli`, and kills it when it has said so many things.
    fn run(&self, system: &System, arguments: &[&str], says: u32) -> anyhow::Result<Output> {
        self.process.store(0, Ordering::SeqCst);
        self.left.store(says, Ordering::SeqCst);
        let mut command = system.scli_command(arguments)?;
        command.env("ASHLAR_MDM", &self.address).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.spawn()?;
        self.process.store(child.id().cast_signed(), Ordering::SeqCst);
        let ended = child.wait_with_output()?;
        self.left.store(0, Ordering::SeqCst);
        Ok(ended)
    }
}

/// Passes on one record of TLS after the other, until the tool ends or is killed. Unlike the pieces that arrive, records do not
/// depend on timing.
fn pass_on(mut from: &TcpStream, mut to: &TcpStream, left: &AtomicU32, process: &AtomicI32) -> anyhow::Result<()> {
    const HEADER_BYTES: usize = 5;
    to.set_nodelay(true)?;
    loop {
        let mut record = vec![0; HEADER_BYTES];
        from.read_exact(&mut record)?;
        record.resize(HEADER_BYTES + usize::from(u16::from_be_bytes([record[3], record[4]])), 0);
        from.read_exact(&mut record[HEADER_BYTES..])?;
        if left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)) == Ok(1) {
            // It calls before its starter knows its number.
            while process.load(Ordering::SeqCst) == 0 {
                std::thread::yield_now();
            }
            kill_process(Pid::from_raw(process.load(Ordering::SeqCst)).context("no process id")?, Signal::KILL)?;
            return Ok(to.write_all(&record)?);
        }
        to.write_all(&record)?;
    }
}

/// A command of `scli` that starts a job and follows it.
struct JobCommand<'a> {
    system: &'a System,
    arguments: &'a [&'a str],
    /// As `job list` shows it.
    kind: &'a str,
    /// How it is refused once its job is done, if it is.
    refusal: Option<&'a str>,
}

impl JobCommand<'_> {
    fn jobs(&self) -> anyhow::Result<Vec<Value>> {
        Ok(list(self.system, &["job", "list"])?.into_iter().filter(|job| job["kind"] == self.kind).collect())
    }

    fn is_refused_as_done(&self, ended: &Output) -> bool {
        self.refusal.is_some_and(|words| String::from_utf8_lossy(&ended.stderr).contains(words))
    }

    /// Kills it when it has said one thing, two, and so on: before its job exists, and twice afterwards. `look` is taken after each time.
    fn kill_at_every_step(&self, look: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let gate = Gate::before(&self.system.addresses("mdm1")?.0)?;
        let kill_at = |step: u32| {
            let ended = gate.run(self.system, self.arguments, step)?;
            // A job that an earlier attempt has started may be done by now.
            ensure!(ended.status.code().is_none() || self.is_refused_as_done(&ended), "step {step}: {ended:?}");
            look().with_context(|| format!("killed at step {step}"))
        };
        for step in 1..200 {
            kill_at(step)?;
            if !self.jobs()?.is_empty() {
                ensure!(step > 1, "it was never killed before its job existed");
                return kill_at(step);
            }
        }
        bail!("it starts no job")
    }

    /// Runs it to its end, and waits until its jobs have cleaned up.
    fn finish(&self) -> anyhow::Result<()> {
        let ended = self.system.try_scli(self.arguments)?;
        ensure!(ended.status.success() || self.is_refused_as_done(&ended), "{ended:?}");
        shell::wait_until("its jobs have ended", TIMEOUT, || {
            Ok(self.jobs()?.iter().all(|job| !job["ended_s"].is_null()))
        })
    }
}

/// Whoever restores the store's backup waits at one of its blocks.
fn hold_block(store: &Path) -> anyhow::Result<BlockedFile> {
    // Lists of blocks are smaller.
    let blocks = shell::run(Command::new("find").arg(store.join("objects")).args(["-type", "f", "-size", "+16k"]))?;
    BlockedFile::cover(PathBuf::from(blocks.lines().next().context("the store has no block")?))
}

fn list(system: &System, arguments: &[&str]) -> anyhow::Result<Vec<Value>> {
    serde_json::from_str(&system.scli(&[&["--output", "json"], arguments].concat())?).context("a list")
}

/// All volumes that are no snapshots.
fn volumes_of(system: &System) -> anyhow::Result<Vec<Value>> {
    Ok(list(system, &["volume", "list"])?.into_iter().filter(|row| row["taken_of"].is_null()).collect())
}

fn names(rows: &[Value]) -> Vec<&str> {
    rows.iter().filter_map(|row| row["name"].as_str()).collect()
}

/// Runs a system with the volume `data`. The body gets its content.
fn with_data(body: impl FnOnce(&System, &[u8]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["data:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        let content: Vec<u8> = (0..VOLUME_BYTES / 8).flat_map(|at| ((at * at) | 1).to_le_bytes()).collect();
        let mut data = Client::connect(&system.nbd("data")?)?;
        data.write(0, &content)?;
        data.close()?;
        body(system, &content)
    })
}

#[test]
fn a_restore_that_is_killed_at_every_step_leaves_one_complete_volume_and_nothing_else() {
    if harness::skip_without_root() {
        return;
    }
    with_data(|system, content| {
        let folder = tempfile::tempdir()?;
        let target = &format!("file://{}", folder.path().display());
        system.scli(&["volume", "label", "data", "--key", "docker.name", "--value", "data"])?;
        system.scli(&["backup", "add", "data", "--to", target])?;
        let held = hold_block(folder.path())?;

        let arguments = &["backup", "restore", "data", "--from", target, "--name", "copy"];
        let restore =
            JobCommand { system, arguments, kind: "restore", refusal: Some("There is a volume copy already") };
        restore.kill_at_every_step(|| {
            let volumes = volumes_of(system)?;
            let unfinished = names(&volumes).into_iter().filter(|name| name.starts_with("restoring-")).count();
            ensure!(unfinished <= 1, "each attempt continues with the same one: {volumes:#?}");
            ensure!(!names(&volumes).contains(&"copy"), "an incomplete volume has its name");
            Ok(())
        })?;

        // What a kill has left of a file is not taken for the whole.
        let (image, unfinished) = (folder.path().join("image"), folder.path().join("image.restoring"));
        let path = image.display().to_string();
        let to_file = ["backup", "restore", "data", "--from", target, "--to-file", &path];
        let mut child = system.scli_command(&to_file)?.spawn()?;
        let begun = shell::wait_until("a part is written", TIMEOUT, || Ok(unfinished.metadata()?.blocks() > 0));
        child.kill()?;
        ensure!(child.wait()?.code().is_none(), "it has ended by itself");
        begun?;
        ensure!(!image.exists(), "an incomplete file has its name");

        held.uncover()?;
        system.scli(&to_file)?;
        ensure!(std::fs::read(&image)? == content && !unfinished.exists(), "the file is what was backed up");

        // The job's runner still waits at that block.
        system.kill("sdc1")?;
        system.start("sdc1")?;
        system.nbd("data")?;
        restore.finish()?;
        let volumes = volumes_of(system)?;
        ensure!(names(&volumes) == ["data", "copy"], "{volumes:#?}");
        let labels = &volumes[1]["labels"];
        let expected =
            json!({ "docker.name": "copy", "backup.original-name": "data", "backup.original-docker-name": "data" });
        ensure!(*labels == expected, "{labels}");
        let mapped = volumes[1]["mapped_to"].as_array();
        ensure!(mapped.is_none_or(Vec::is_empty), "{volumes:#?}");
        system.scli(&["volume", "map", "copy", "--sdc", "sdc1"])?;
        ensure!(Client::connect(&system.nbd("copy")?)?.read_all()? == content, "it is what was backed up");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_backup_and_a_move_that_are_killed_at_every_step_come_to_their_end_and_leave_nothing() {
    with_data(|system, content| {
        let folder = tempfile::tempdir()?;
        let target = &format!("file://{}", folder.path().display());
        let all = || list(system, &["volume", "list"]);
        let is_mapped = |row: &&Value| row["mapped_to"].as_array().is_some_and(|clients| !clients.is_empty());

        // Once one is complete, the next attempt makes another one.
        let add =
            JobCommand { system, arguments: &["backup", "add", "data", "--to", target], kind: "backup", refusal: None };
        add.kill_at_every_step(|| Ok(()))?;
        add.finish()?;
        let backups = list(system, &["backup", "list", "--from", target])?;
        ensure!(!backups.is_empty(), "there is no backup");
        for backup in &backups {
            let (id, image) = (backup["id"].as_str().context("a backup has an id")?, folder.path().join("image"));
            system.scli(&["backup", "restore", id, "--from", target, "--to-file", &image.display().to_string()])?;
            ensure!(std::fs::read(&image)? == content, "{id} is not what was backed up");
            std::fs::remove_file(&image)?;
        }
        shell::wait_until("the volume and the snapshot for the next backup are left", TIMEOUT, || {
            let left = all()?;
            ensure!(left.len() == 2 && left.iter().filter(is_mapped).count() == 1, "{left:#?}");
            Ok(true)
        })?;

        system.scli(&["storage-pool", "add", "--name", "fast", "--copies", "2", "--placement-groups", "64"])?;
        for server in ["sds1", "sds2"] {
            let path = system.directory().join(server).join("fast");
            std::fs::File::create(&path)?.set_len(512 << 20)?;
            let path = path.display().to_string();
            system.scli(&["device", "add", "--sds", server, "--storage-pool", "fast", "--path", &path])?;
        }
        let data = system.nbd("data")?;
        let check_content = || {
            ensure!(Client::connect(&data)?.read_all()? == content, "it has another content");
            Ok(())
        };
        let arguments = &["volume", "move", "data", "--storage-pool", "fast"];
        let moving = JobCommand { system, arguments, kind: "move", refusal: Some("is there already") };
        moving.kill_at_every_step(check_content)?;
        moving.finish()?;
        shell::wait_until("nothing is left of it", TIMEOUT, || {
            let volumes = all()?;
            Ok(volumes.len() == 2 && volumes.iter().all(|row| row["storage_pool"] == "fast"))
        })?;
        check_content()
    })
    .unwrap();
}
