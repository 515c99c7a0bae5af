//! Backups in a directory, mounted without a system.

use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use backup::codec::Codec;
use backup::target::Target;
use cluster::blocked::BlockedFile;
use cluster::running::{Running, refused};
use cluster::{programs, shell};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::MIB;
use crate::images::{Origin, back_up, noise, url};
use crate::mounted::{Mounted, child_of, mount_at};

/// The blocks of the journal of ext4 begin so.
const JOURNAL_MAGIC: &[u8] = &[0xc0, 0x3b, 0x39, 0x98];

/// A store with the backup `db`, which has the files `letter` and `large`.
struct Store {
    folder: TempDir,
    path: PathBuf,
    point: PathBuf,
    image: PathBuf,
}

impl Store {
    fn new() -> anyhow::Result<Self> {
        let folder = crate::private_folder()?;
        let origin = Origin::make(folder.path(), "ext4", 32)?;
        origin.write("large", &noise(1, 8))?;
        let (image, path, point) = (origin.crash()?, folder.path().join("store"), folder.path().join("old files"));
        back_up(&image, "db", &path, None)?;
        fs::create_dir(&point)?;
        Ok(Self { folder, path, point, image })
    }

    fn scli(&self, arguments: &[&str]) -> anyhow::Result<Command> {
        let mut command = Command::new(programs::path("scli")?);
        command.arg("backup").args(arguments).env("ASHLAR_BACKUPS", url(&self.path)).env("HOME", self.folder.path());
        Ok(command)
    }

    fn mount(&self) -> anyhow::Result<Mounted> {
        Mounted::start(&mut self.scli(&["mount", "db"])?, &self.point)
    }

    fn claims(&self) -> anyhow::Result<usize> {
        Ok(fs::read_dir(self.path.join("claims"))?.count())
    }

    /// The file of the block in the middle of `large`.
    fn object_of_large(&self) -> anyhow::Result<PathBuf> {
        self.object_with(&noise(1, 8)[4 * MIB as usize..][..4096])
    }

    /// The file of the last block with a page that begins so.
    fn object_with(&self, start: &[u8]) -> anyhow::Result<PathBuf> {
        let (image, has_page) =
            (fs::read(&self.image)?, |block: &&[u8]| block.chunks(4096).any(|page| page.starts_with(start)));
        let block = image.chunks(MIB as usize).rfind(has_page).context("the image lacks the page")?;
        Ok(self.path.join(Target::object(&Codec::new(None)?.name(block))))
    }
}

fn with_store(body: impl FnOnce(&Store) -> anyhow::Result<()>) {
    if !harness::skip_without_root() {
        Store::new().and_then(|store| body(&store)).expect("the test holds");
    }
}

#[test]
fn each_way_to_end_a_mount_leaves_no_mount_device_or_claim() {
    with_store(|store| {
        for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
            let mut mounted = store.mount()?;
            // Ctrl-Z does not suspend it, so it still answers.
            mounted.command.signal(Signal::TSTP)?;
            mounted.has_letter()?;
            let written = fs::write(store.point.join("new"), "x");
            ensure!(written.is_err_and(|error| error.kind() == ErrorKind::ReadOnlyFilesystem));
            mounted.stop(signal)?;
            mounted.wait_device_gone()?;
            ensure!(store.claims()? == 0);
        }
        let mut mounted = store.mount()?;
        shell::run(Command::new("umount").arg(&store.point))?;
        ensure!(mounted.command.end()?.0.success() && store.claims()? == 0);
        mounted.wait_device_gone()
    });
}

#[test]
fn a_busy_mount_ends_too_and_its_device_goes_with_its_last_user() {
    with_store(|store| {
        let mut mounted = store.mount()?;
        let open = File::open(store.point.join("large"))?;
        let printed = mounted.stop(Signal::TERM)?;
        ensure!(printed.contains("programs still use its files") && store.claims()? == 0, "{printed}");
        ensure!(open.read_exact_at(&mut [0; 4096], 4 * MIB).is_err());
        drop(open);
        mounted.wait_device_gone()
    });
}

#[test]
fn a_killed_command_leaves_no_mount_and_the_next_one_removes_that_of_two_killed_processes() {
    with_store(|store| {
        let mounted = store.mount()?;
        mounted.command.signal(Signal::KILL)?;
        mounted.wait_device_gone()?;
        ensure!(mount_at(&store.point)?.is_none());

        let mut killed = store.mount()?;
        // Stopped first, the command cannot react to the end of the other process.
        killed.command.signal(Signal::STOP)?;
        kill_process(Pid::from_raw(killed.processes()?[1].try_into()?).context("no process")?, Signal::KILL)?;
        killed.command.signal(Signal::KILL)?;
        killed.command.end()?;
        ensure!(mount_at(&store.point)?.is_some());
        let next = store.mount()?;
        next.has_letter()?;
        killed.wait_device_gone()?;
        ensure!(next.finish()?.contains("which a killed command had left"));
        shell::run(&mut store.scli(&["remove", "db"])?)?;
        ensure!(store.claims()? == 0, "the claims of killed commands stay");
        Ok(())
    });
}

fn wait_until_blocked(command: &Running) -> anyhow::Result<()> {
    shell::wait_until("a read waits", harness::DEADLINE_MIN, || BlockedFile::holds_up(command.pid()))
}

#[test]
fn a_mount_ends_while_a_read_waits_for_the_store() {
    with_store(|store| {
        let blocked = BlockedFile::cover(store.object_of_large()?)?;
        for signal in [Signal::INT, Signal::KILL] {
            let mut mounted = store.mount()?;
            let mut reader = Running::start(Command::new("md5sum").arg(store.point.join("large")))?;
            wait_until_blocked(&mounted.command)?;
            mounted.command.signal(signal)?;
            ensure!(mounted.command.end()?.0.success() == (signal == Signal::INT));
            let (_, printed) = reader.end()?;
            ensure!(printed.contains("Input/output error"), "after {signal:?}: {printed}");
            mounted.wait_device_gone()?;
        }
        blocked.uncover()
    });
}

#[test]
fn a_command_ends_while_the_replay_of_the_journal_waits_for_the_store() {
    with_store(|store| {
        let blocked = BlockedFile::cover(store.object_with(JOURNAL_MAGIC)?)?;
        for signal in [Signal::INT, Signal::KILL] {
            let mut command = Running::start(store.scli(&["mount", "db"])?.arg(&store.point))?;
            wait_until_blocked(&command)?;
            let mounter = format!("/proc/{}/exe", child_of(&command)?);
            command.signal(signal)?;
            let (status, printed) = command.end()?;
            ensure!(
                !status.success() && (signal == Signal::KILL || printed.contains("scli: interrupted")),
                "{printed}"
            );
            shell::wait_until("both have ended", harness::DEADLINE_MIN, || Ok(fs::read_link(&mounter).is_err()))?;
            ensure!(mount_at(&store.point)?.is_none());
        }
        blocked.uncover()
    });
}

#[test]
fn a_damaged_or_missing_object_gives_an_io_error_for_its_file_and_never_wrong_bytes() {
    with_store(|store| {
        let object = store.object_of_large()?;
        let whole = fs::read(&object)?;
        for how in ["is damaged", "is missing"] {
            match how {
                "is damaged" => File::options().write(true).open(&object)?.write_all_at(&[!whole[999]], 999)?,
                _ => fs::remove_file(&object)?,
            }
            let mounted = store.mount()?;
            let (mut file, mut start, expected) = (File::open(store.point.join("large"))?, Vec::new(), noise(1, 8));
            let error = file.read_to_end(&mut start).err().context("a damaged file was read")?;
            ensure!(Errno::from_io_error(&error) == Some(Errno::IO) && expected.starts_with(&start), "{error}");
            let mut failed = 0;
            for (at, expected) in (0..).step_by(4096).zip(expected.chunks(4096)) {
                let mut page = [0; 4096];
                match file.read_exact_at(&mut page, at) {
                    Ok(()) => ensure!(page == expected, "wrong bytes at {at}"),
                    Err(_) => failed += 1,
                }
            }
            ensure!((1..2048).contains(&failed), "{failed} pages");
            mounted.has_letter()?;
            drop(file);
            let printed = mounted.finish()?;
            ensure!(printed.matches(&format!("{} {how}", object.display())).count() == 1, "{printed}");
            ensure!(fs::read_dir(store.path.join("damaged"))?.count() == 1, "the next backup would not repair it");
        }
        Ok(())
    });
}

#[test]
fn a_store_that_is_read_only_or_full_is_mounted_with_a_warning() {
    with_store(|store| {
        let script = r#"set -e; mv "$0" "$0.old"; mkdir "$0"; mount -t tmpfs -o size=16m tmpfs "$0"; cp -a "$0.old/." "$0"
            ! cat /dev/zero >"$0/rest""#;
        shell::run(Command::new("bash").args(["-c", script]).arg(&store.path))?;
        for (option, reason) in [("remount,rw", "No space left"), ("remount,ro", "Read-only file system")] {
            shell::run(Command::new("mount").args(["-o", option]).arg(&store.path))?;
            let mounted = store.mount()?;
            mounted.has_letter()?;
            let printed = mounted.finish()?;
            ensure!(printed.contains("is not protected from being removed") && printed.contains(reason), "{printed}");
        }
        shell::run(Command::new("umount").arg(&store.path)).map(drop)
    });
}

#[test]
fn a_partition_is_found_or_named_and_what_cannot_be_mounted_is_explained() {
    with_store(|store| {
        let folder = store.folder.path();
        fs::write(folder.join("noise"), noise(2, 1))?;
        fs::write(folder.join("cut"), &fs::read(&store.image)?[..MIB as usize])?;
        back_up(&folder.join("noise"), "raw", &store.path, None)?;
        for (name, table, files) in [("one", "mbr", "noise noise noise noise"), ("two", "gpt", "cut")] {
            let disk = format!("nbdkit partitioning {files} ext4.origin partition-type={table}");
            let script = format!("nbdcopy -- [ {disk} ] {name} && truncate --size %1M {name}");
            shell::run(Command::new("bash").args(["-c", &script]).current_dir(folder))?;
            back_up(&folder.join(name), name, &store.path, None)?;
        }
        for (line, number) in [(&["mount", "one"][..], 6), (&["mount", "--partition", "2", "two"], 2)] {
            let mounted = Mounted::start(&mut store.scli(line)?, &store.point)?;
            mounted.has_letter()?;
            refused(store.scli(&["mount", "db"])?.arg(&store.point), "already mounted")?;
            ensure!(mounted.finish()?.contains(&format!("(ext4 in partition {number})")));
        }
        for (line, text) in [
            (
                &["mount", "two"][..],
                "choose one with --partition; its partitions are 1 (ext4, 1 MiB), 2 (ext4, 32 MiB)",
            ),
            (&["mount", "--partition", "1", "two"], "the kernel refuses its ext4 file system"),
            (&["mount", "raw"], "it holds no known file system"),
        ] {
            refused(store.scli(line)?.arg(&store.point), text)?;
        }
        refused(store.scli(&["mount", "db"])?.arg(&store.path), "is not empty")?;
        let public = tempfile::tempdir_in("/tmp")?;
        refused(store.scli(&["mount", "db"])?.arg(public.path()), "other users could read the files")?;
        refused(store.scli(&["mount", "db"])?.arg(store.point.join("none")), "must be an empty directory")?;
        ensure!(mount_at(&store.point)?.is_none() && store.claims()? == 0);
        Ok(())
    });
}

#[test]
#[ignore = "long: mounts a backup once for each of its objects"]
fn whichever_object_is_missing_the_files_are_right_or_give_an_error() {
    with_store(|store| {
        for (kind, mib) in [("ext4", 256), ("xfs", 300)] {
            let folder = crate::private_folder()?;
            let (origin, path) = (Origin::make(folder.path(), kind, mib)?, folder.path().join("store"));
            let content = |number: usize| noise(number as u64, 1)[..20_000].to_vec();
            // Only the journal has the later files, and the new content of the first ones.
            (0..100).try_for_each(|number| origin.write(&number.to_string(), b"old"))?;
            origin.unmount().and_then(|()| origin.mount("rw"))?;
            (0..300).try_for_each(|number| origin.write(&number.to_string(), &content(number)))?;
            back_up(&origin.cut_power()?, kind, &path, None)?;
            let (objects, mut outcomes) =
                (shell::run(Command::new("find").arg(path.join("objects")).args(["-type", "f"]))?, [0; 2]);
            for object in objects.lines() {
                fs::rename(object, folder.path().join("aside"))?;
                let mut command = store.scli(&["mount", kind, "--from", &url(&path)])?;
                match Mounted::start(&mut command, &store.point) {
                    Ok(mounted) => {
                        let names = fs::read_dir(&store.point).and_then(Iterator::collect::<Result<Vec<_>, _>>);
                        ensure!(names.map_or(true, |names| names.len() >= 300), "files vanish without {object}");
                        for number in 0..300 {
                            match fs::read(store.point.join(number.to_string())) {
                                Ok(found) => ensure!(found == content(number), "{number} is wrong without {object}"),
                                Err(error) => ensure!(Errno::from_io_error(&error) == Some(Errno::IO), "{error}"),
                            }
                        }
                        mounted.finish()?;
                        outcomes[0] += 1;
                    }
                    Err(error) => {
                        ensure!(error.to_string().contains(&format!("{object} is missing")), "{error}");
                        outcomes[1] += 1;
                    }
                }
                fs::rename(folder.path().join("aside"), object)?;
            }
            println!("{kind}: {} mounts, {} refusals", outcomes[0], outcomes[1]);
            ensure!(!outcomes.contains(&0));
        }
        Ok(())
    });
}
