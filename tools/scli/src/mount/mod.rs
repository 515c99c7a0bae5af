//! `scli snapshot mount` and `scli backup mount`: the files of a snapshot or a backup, read-only, for as long as the command runs.
//!
//! ```text
//!   directory ─▶ ext4 or XFS ─▶ loop device ─▶ this process: a layer in memory ─▶ backup store, or data client
//!   └──────── held by the mounter ────────┘
//! ```
//!
//! Always true: the snapshot or backup is never written to. The journal is replayed into the layer.

pub mod backup;
mod disk;
mod layout;
pub mod mounter;
pub mod partitions;
pub mod snapshot;
mod table;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};
use mdm_api::labels::{FORMAT_DONE, FORMAT_STATE_LABELS};
use mdm_api::text::printable;
use plugin_volumes::tools::DATA;
use sdc_nbd::scratch::{self, Disk};

use crate::output::{self, Format};
use crate::progress::remark;
use crate::signals::{Interrupt, refuse_suspension};
use disk::{ClosableDisk, Content};
use layout::FileSystem;
use mounter::{Mounter, Order};

/// The verb's name.
pub const VERB: &str = "mount";

/// The verb, for what `subject` names.
pub fn command(about: &'static str, subject: Arg) -> Command {
    let directory = Arg::new("directory").required(true).value_parser(value_parser!(PathBuf));
    let partition = Arg::new("partition").long("partition").value_parser(value_parser!(u32).range(1..));
    Command::new(VERB)
        .about(about)
        .arg(subject)
        .arg(directory.help("An empty directory in which the files appear"))
        .arg(partition.help("Number of the partition; optional if only one has ext4 or XFS"))
}

/// What is mounted.
struct Subject<'a> {
    /// Such as `snapshot db-1`.
    title: String,
    id: String,
    labels: &'a BTreeMap<String, String>,
}

/// True if a directory above this one keeps other users out. A mount hides the directory's own mode, and its files keep theirs.
fn is_private(directory: &Path) -> std::io::Result<bool> {
    for above in directory.ancestors().skip(1) {
        if above.metadata()?.mode() & 0o011 == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Where and how the user wants the files.
struct Request {
    directory: String,
    partition: Option<u32>,
    format: Format,
    interrupt: Interrupt,
}

impl Request {
    /// Checks the command line. From now on, a signal is kept until [`Self::show`] takes it.
    fn new(given: &ArgMatches, format: Format) -> anyhow::Result<Self> {
        ensure!(rustix::process::geteuid().is_root(), "only root can mount: run the command with sudo");
        table::detach_abandoned()?;
        let named = given.get_one::<PathBuf>("directory").context("name a directory")?;
        let unusable = || format!("cannot use {}, which must be an empty directory", named.display());
        let directory = named.canonicalize().with_context(unusable)?;
        let directory = directory.to_str().context("its path is not UTF-8").with_context(unusable)?.to_owned();
        let is_mount_point = table::read()?.iter().any(|mount| mount.point == directory);
        ensure!(!is_mount_point, "something is already mounted at {directory}: name another directory");
        let is_empty = std::fs::read_dir(&directory).with_context(unusable)?.next().is_none();
        ensure!(is_empty, "{directory} is not empty, and a mount would hide its files: name an empty directory");
        ensure!(
            is_private(directory.as_ref()).with_context(unusable)?,
            "other users could read the files at {directory}: name a directory below one that only its owner can enter, such as \
             /mnt/private/old after `mkdir -p -m 700 /mnt/private`"
        );
        Ok(Self { directory, partition: given.get_one("partition").copied(), format, interrupt: Interrupt::listen() })
    }

    /// Mounts the content, and returns when it is unmounted again.
    async fn show(&self, subject: &Subject<'_>, content: Content) -> anyhow::Result<()> {
        let disk = Arc::new(ClosableDisk::new(content));
        let refusal = || format!("cannot mount {}", subject.title);
        let (asked, partition) = (Arc::clone(&disk), self.partition);
        let choose = move || layout::choose(&|at, length| asked.read_up_to(at, length), asked.size_bytes(), partition);
        let Some(chosen) = self.interrupt.unless(tokio::task::spawn_blocking(choose)).await else {
            disk.close();
            return Err(interrupted());
        };
        let order = Order { file_system: chosen?.with_context(refusal)?, directory: self.directory.clone() };
        refuse_suspension("this command answers the reads of the mount, so it cannot be suspended. Ctrl-C unmounts")?;
        let file = scratch::serve(disk.clone()).context("cannot use FUSE, which a mount needs")?;
        let mut mounter = Mounter::start(file, &order)?;
        let mut was_mounted = false;
        let held = self.interrupt.unless(async {
            while mounter.is_mounted().await? {
                was_mounted = true;
                self.announce(subject, &order.file_system)?;
            }
            anyhow::Ok(())
        });
        let held = held.await;
        disk.close();
        let finished = mounter.finish().await;
        let busy = match (&held, was_mounted) {
            (None, false) => return Err(finished.err().map_or_else(interrupted, |error| error.context("interrupted"))),
            (_, false) => finished.with_context(refusal)?,
            (_, true) => finished?,
        };
        if let Some(device) = busy {
            remark(&format!(
                "{} is unmounted, but programs still use its files: their reads now fail, and the kernel removes {device} \
                 when the last one has left",
                self.directory
            ));
        }
        held.unwrap_or(Ok(()))
    }

    fn announce(&self, subject: &Subject<'_>, file_system: &FileSystem) -> anyhow::Result<()> {
        let (directory, kind) = (&self.directory, file_system.kind.name());
        let partition = file_system.partition.map(|number| format!(" in partition {number}")).unwrap_or_default();
        let files = files_of(directory, subject.labels);
        let hint = if files == *directory { String::new() } else { format!(" The container's files are in {files}.") };
        if let Some(all) = &file_system.among {
            remark(&format!(
                "only one partition has ext4 or XFS, and the files of the others are not shown. The partitions are {all}"
            ));
        }
        let text = format!(
            "Mounted {} read-only at {directory} ({kind}{partition}).{hint} Press Ctrl-C to unmount it.",
            subject.title
        );
        let fields = [
            ("id", subject.id.clone()),
            ("directory", directory.clone()),
            ("files", files),
            ("file_system", kind.to_owned()),
        ];
        output::print_done(&printable(&text), &fields, self.format)
    }
}

fn interrupted() -> anyhow::Error {
    anyhow::anyhow!("interrupted")
}

/// Where the files are that the users of a volume saw. Containers see only a folder of a file system that Ashlar has created.
fn files_of(directory: &str, labels: &BTreeMap<String, String>) -> String {
    let is_ours = FORMAT_STATE_LABELS.iter().any(|key| labels.get(*key).is_some_and(|state| state == FORMAT_DONE));
    if is_ours { Path::new(directory).join(DATA).display().to_string() } else { directory.to_owned() }
}
