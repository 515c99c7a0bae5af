//! Volumes come out of devices alone, when no daemon runs any more.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::blocks::{Expected, Writer};
use cluster::copies::{devices, home_of, kill_all};
use cluster::system::{Options, System, with_system};
use cluster::{programs, shell};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const BLOCK_BYTES: usize = 4096;
const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);
/// The volume that is written to when everything dies; blocks of it lie in every chunk.
const DATABASE: &str = "db:160MiB";
const BLOCKS: usize = 480;
/// Blocks of the file in the other volume, an ext4.
const FILE_BLOCKS: u64 = 6144;

/// A system that has died, and what is known of its volumes.
struct Dead<'a> {
    system: &'a System,
    folder: &'a Path,
    /// Devices of each server.
    devices: Vec<Vec<PathBuf>>,
    expected: Expected,
}

impl Dead<'_> {
    fn export(&self, arguments: &[&str], devices: &[PathBuf]) -> anyhow::Result<Command> {
        let mut command = Command::new(programs::path("inspect")?);
        command.args(["--output", "json", "export", "--state"]).arg(self.system.directory().join("mdm1"));
        command.args(arguments).args(devices).current_dir(self.folder);
        Ok(command)
    }

    /// An image of the database. The write that got no answer may be on one copy only, so its block is cleared.
    fn image(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        let mut image = std::fs::read(self.folder.join(name))?;
        if let Some(block) = self.expected.unanswered(image.len() as u64) {
            image[block].fill(0);
        }
        Ok(image)
    }

    /// The image has all answered writes, and equals the first export.
    fn check_image(&self, name: &str) -> anyhow::Result<()> {
        self.expected.check_image(&self.folder.join(name))?;
        ensure!(self.image(name)? == self.image("db.img")?, "{name} differs from db.img");
        Ok(())
    }
}

/// An image of an ext4 with a file of blocks that are all different.
fn make_file_system(folder: &Path) -> anyhow::Result<PathBuf> {
    let (files, image) = (folder.join("files"), folder.join("ext4"));
    std::fs::create_dir(&files)?;
    let content: Vec<u8> = (0..FILE_BLOCKS).flat_map(block).collect();
    std::fs::write(files.join("file"), content)?;
    File::create(&image)?.set_len(40 * MIB)?;
    let [files, path] = [&files, &image].map(|path| path.display().to_string());
    shell::succeed("mkfs.ext4", &["-q", "-b", "4096", "-d", &files, &path])?;
    Ok(image)
}

fn block(number: u64) -> Vec<u8> {
    (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes().repeat(BLOCK_BYTES / 8)
}

fn answer(output: &Output) -> anyhow::Result<Value> {
    serde_json::from_slice(&output.stdout).with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

fn same(one: &Path, other: &Path) -> anyhow::Result<()> {
    shell::succeed("cmp", &[&one.display().to_string(), &other.display().to_string()]).map(drop)
}

#[test]
fn volumes_are_exported_from_the_devices_that_are_left() {
    let volumes = vec!["files:40MiB", DATABASE];
    let options = Options { mdm: 1, devices: 1, device_size: "512MiB", volumes, ..Options::default() };
    with_system(&options, |system| {
        let folder = tempfile::tempdir()?;
        let file_system = make_file_system(folder.path())?;
        shell::succeed("nbdcopy", &["--flush", &file_system.display().to_string(), &system.nbd("files")?.uri])?;
        let servers = ["sds1", "sds2", "sds3"];
        let devices = servers.iter().map(|server| devices(system, server)).collect::<anyhow::Result<Vec<_>>>()?;
        let writer = Writer::start(&system.nbd("db")?, BLOCKS)?;
        // The devices die with loose blocks, and during merges.
        for name in ["kept", "removed"] {
            system.scli(&["snapshot", "add", "db", "--name", name])?;
            let rounds = writer.rounds();
            shell::wait_until("every block was written", TIMEOUT, || Ok(writer.rounds() > rounds + 1))?;
        }
        system.scli(&["snapshot", "remove", "removed"])?;
        kill_all(system, &devices.concat())?;
        let dead = Dead { system, folder: folder.path(), devices, expected: writer.finish()? };
        without_one_server(&dead, &file_system)?;
        interrupted(&dead)?;
        from_one_server(&dead)?;
        served(&dead)?;
        without_managers(&dead)
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}

/// All copies of one server are gone, and of each of the others one block has rotted.
fn without_one_server(dead: &Dead, file_system: &Path) -> anyhow::Result<()> {
    let left = dead.devices[1..].concat();
    let said: Value =
        serde_json::from_str(&shell::run(&mut dead.export(&["--volume", "db", "--to", "db.img"], &left)?)?)?;
    let not_given = said["in_sync_devices_not_given"].as_array().context("no list of devices")?;
    ensure!(not_given.len() == 1 && not_given[0].to_string().contains("of SDS sds1"), "{said}");
    ensure!(said["may_be_outdated"] == true && said["state_date"].is_string(), "{said}");
    let image = dead.folder.join("db.img");
    dead.expected.check_image(&image)?;
    ensure!(image.metadata()?.blocks() * 512 < 40 * MIB, "the image has no holes");
    // Neighbours, so in one placement group: whichever of its copies is read first has one of them.
    let on_both = (0..FILE_BLOCKS).step_by(256).find_map(|number| {
        let homes = [home_of(&left[0], &block(number)), home_of(&left[1], &block(number + 1))];
        let [Ok(Some(one)), Ok(Some(other))] = homes else { return None };
        Some([one, other])
    });
    for (device, at) in left.iter().zip(on_both.context("no block is on both servers")?) {
        File::options().write(true).open(device)?.write_all_at(b"rotten", at)?;
    }
    shell::run(&mut dead.export(&["--volume", "files", "--to", "files.img"], &left)?)?;
    let image = dead.folder.join("files.img");
    same(&image, file_system)?;
    shell::succeed("e2fsck", &["-fn", &image.display().to_string()]).map(drop)
}

/// The export is killed when its file has 140 MiB, and goes on from one of the places up to which that was durable.
fn interrupted(dead: &Dead) -> anyhow::Result<()> {
    let all = dead.devices.concat();
    let whole = dead.export(&["--volume", "db", "--to", "again.img"], &all)?;
    let mut limited = Command::new("bash");
    limited.args(["-c", "ulimit -c 0 -f $((140 * 1024)); exec \"$@\"", "bash"]).arg(whole.get_program());
    limited.args(whole.get_args()).current_dir(dead.folder);
    ensure!(!shell::output(&mut limited)?.status.success(), "it was not interrupted");
    let left = missing(&dead.folder.join("again.img.missing"))?;
    ensure!([64, 128].iter().any(|begin| left == (*begin..160).collect()), "left to do: {left:?}");
    let said: Value =
        serde_json::from_str(&shell::run(&mut dead.export(&["--volume", "db", "--to", "again.img"], &all)?)?)?;
    ensure!(said["may_be_outdated"] == false, "{said}");
    ensure!(!dead.folder.join("again.img.missing").exists());
    dead.check_image("again.img")
}

/// The chunks in a list of missing ranges, which are whole ones here.
fn missing(list: &Path) -> anyhow::Result<BTreeSet<u64>> {
    let text = std::fs::read_to_string(list)?;
    let mut chunks = BTreeSet::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (start, length) = line.split_once(' ').context("two numbers")?;
        let (start, length): (u64, u64) = (start.parse()?, length.parse()?);
        ensure!(start % MIB == 0 && length % MIB == 0, "not whole chunks: {line}");
        chunks.extend(start / MIB..(start + length) / MIB);
    }
    Ok(chunks)
}

fn from_one_server(dead: &Dead) -> anyhow::Result<()> {
    let only = &dead.devices[0];
    let trees = shell::run(Command::new(programs::path("inspect")?).args(["chunks", "-o", "json"]).args(only))?;
    let chunks: Vec<Value> = serde_json::from_str(&trees)?;
    let output = shell::output(&mut dead.export(&["--volume", "db", "--to", "part.img"], only)?)?;
    let answer = answer(&output)?;
    let missing = missing(&dead.folder.join("part.img.missing"))?;
    ensure!(!output.status.success() && answer["missing_bytes"] == missing.len() as u64 * MIB, "{answer}");
    let (whole, part) = (dead.image("db.img")?, dead.image("part.img")?);
    let of_database = |tree: &Value| chunks.iter().filter(|chunk| chunk["vtree"] == *tree).count();
    let tree = chunks.iter().map(|chunk| &chunk["vtree"]).max_by_key(|tree| of_database(tree)).context("no chunks")?;
    for chunk in 0..160 {
        let is_here = chunks.iter().any(|found| found["vtree"] == *tree && found["chunk"] == chunk);
        ensure!(is_here != missing.contains(&chunk), "chunk {chunk}: here {is_here}, missing {missing:?}");
        let range = (chunk * MIB) as usize..((chunk + 1) * MIB) as usize;
        let is_right = if is_here { part[range.clone()] == whole[range] } else { part[range].iter().all(|b| *b == 0) };
        ensure!(is_right, "chunk {chunk} is not as it should be");
    }
    // The other disks turn up. If only they have the last write or merge, the first disk looks out of date.
    let resume = || dead.export(&["--volume", "db", "--to", "part.img"], &dead.devices.concat());
    let resumed = shell::output(&mut resume()?)?;
    if !resumed.status.success() {
        let refusal = String::from_utf8(resumed.stderr)?;
        ensure!(refusal.contains("remove it and start again") && is_behind(only, &dead.devices.concat())?, "{refusal}");
        std::fs::remove_file(dead.folder.join("part.img"))?;
        shell::run(&mut resume()?)?;
    }
    same(&dead.folder.join("part.img"), &dead.folder.join("again.img"))
}

/// True if one of `all` devices has a later entry in a placement group of `some`.
fn is_behind(some: &[PathBuf], all: &[PathBuf]) -> anyhow::Result<bool> {
    let newest = last_entries(all)?;
    Ok(last_entries(some)?.iter().any(|(group, last)| *last < newest[group]))
}

fn last_entries(devices: &[PathBuf]) -> anyhow::Result<BTreeMap<String, u64>> {
    let mut entries = BTreeMap::new();
    for device in devices {
        let verdict =
            shell::output(Command::new(programs::path("inspect")?).args(["verdict", "-o", "json"]).arg(device))?;
        for group in answer(&verdict)?.as_array().context("no groups")? {
            let logged = group["last_entry"].as_str().and_then(|version| version.split_once('/')?.1.parse().ok());
            let last = logged.max(group["committed"].as_u64()).context("no last entry")?;
            let newest = entries.entry(group["placement_group"].to_string()).or_default();
            *newest = last.max(*newest);
        }
    }
    Ok(entries)
}

fn served(dead: &Dead) -> anyhow::Result<()> {
    let socket = dead.folder.join("nbd.sock");
    let path = socket.display().to_string();
    let mut server = dead.export(&["--volume", "db", "--serve", &path], &dead.devices.concat())?.spawn()?;
    let copied = shell::wait_until("the socket is there", TIMEOUT, || Ok(socket.exists())).and_then(|()| {
        let copy = dead.folder.join("copy.img");
        let arguments = [&format!("nbd+unix:///?socket={path}"), &copy.display().to_string()];
        shell::succeed_within(TIMEOUT, "nbdcopy", &arguments.map(String::as_str))?;
        dead.check_image("copy.img")
    });
    kill_process(Pid::from_child(&server), Signal::TERM)?;
    let status = server.wait()?;
    copied?;
    ensure!(status.success() && !socket.exists(), "{status}");
    Ok(())
}

fn without_managers(dead: &Dead) -> anyhow::Result<()> {
    let inspect = programs::path("inspect")?;
    let all = dead.devices.concat();
    let text = shell::run(Command::new(&inspect).args(["trees", "-o", "json"]).args(&all))?;
    let trees: Vec<Value> = serde_json::from_str(&text)?;
    let database = trees.iter().find(|tree| tree["size"] == 160 * MIB).with_context(|| format!("no tree: {text}"))?;
    let mut command = Command::new(&inspect);
    command
        .args(["export", "--size", "160MiB", "--to", "tree.img", "--tree"])
        .arg(database["tree"].as_str().context("id")?);
    shell::run(command.args(&all).current_dir(dead.folder))?;
    dead.check_image("tree.img")
}
