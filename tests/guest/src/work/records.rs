//! Programs that append records and sync them until their volume is taken away, each in another way.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::time::Duration;

use anyhow::{Context, ensure};
use sds_api::buf::AlignedBuf;

const RECORD_BYTES: usize = 4096;
const PAUSE: Duration = Duration::from_millis(10);

/// How a record reaches the device before its sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Buffered,
    Direct,
    Ranges,
    /// The record is the file's name, and its directory is synced.
    Renamed,
}

const WAYS: [Way; 4] = [Way::Buffered, Way::Direct, Way::Ranges, Way::Renamed];

struct Log {
    way: Way,
    directory: PathBuf,
    /// The directory, for `Way::Renamed`.
    file: File,
    written: u64,
    confirmed: u64,
}

fn record(number: u64) -> Vec<u8> {
    (number + 1).to_le_bytes().repeat(RECORD_BYTES / 8)
}

impl Log {
    fn create(top: &Path, way: Way) -> io::Result<Self> {
        let directory = top.join(format!("{way:?}"));
        fs::create_dir(&directory)?;
        let flags = if way == Way::Direct { libc::O_DIRECT } else { 0 };
        let file = File::options().write(true).create_new(true).custom_flags(flags).open(directory.join("0"))?;
        let file = if way == Way::Renamed { File::open(&directory)? } else { file };
        rustix::fs::syncfs(&file)?;
        Ok(Self { way, directory, file, written: 0, confirmed: 0 })
    }

    fn write(&mut self) -> io::Result<()> {
        let name = |number: u64| self.directory.join(number.to_string());
        match self.way {
            Way::Renamed => fs::rename(name(self.written), name(self.written + 1))?,
            _ => self
                .file
                .write_all_at(&AlignedBuf::copy_of(&record(self.written)), self.written * RECORD_BYTES as u64)?,
        }
        if self.way == Way::Ranges {
            write_ranges(&self.file)?;
        }
        self.written += 1;
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        if self.way == Way::Renamed { self.file.sync_all() } else { self.file.sync_data() }?;
        self.confirmed = self.written;
        Ok(())
    }

    /// Returns at the first error.
    fn append(&mut self) {
        while self.write().and_then(|()| self.sync()).is_ok() {
            std::thread::sleep(PAUSE);
        }
    }
}

#[allow(unsafe_code)]
fn write_ranges(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: takes numbers and no pointers.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Prints how many records of each way were confirmed. With `holds`, each has one record that is written and not synced when `until`
/// appears. Another file's sync then fails the journal, and only then are they synced. Otherwise they go on until an error.
pub fn run(directory: &Path, until: &Path, holds: bool) -> anyhow::Result<()> {
    fs::create_dir(directory)?;
    let other = File::create(directory.join("other"))?;
    let mut logs = WAYS.into_iter().map(|way| Log::create(directory, way)).collect::<io::Result<Vec<_>>>()?;
    logs.iter_mut().try_for_each(|log| log.write().and_then(|()| log.sync()))?;
    if holds {
        logs.iter_mut().try_for_each(Log::write)?;
        other.set_len(1)?;
        println!("begun");
        while !until.exists() {
            std::thread::sleep(PAUSE);
        }
        ensure!(other.sync_all().is_err(), "the volume was not taken away, or the journal was written too early");
        println!("refused {}", logs.iter_mut().filter_map(|log| log.sync().err()).count());
    } else {
        let started = Barrier::new(logs.len() + 1);
        std::thread::scope(|scope| {
            for log in &mut logs {
                scope.spawn(|| (started.wait(), log.append()));
            }
            started.wait();
            println!("begun");
        });
    }
    logs.iter().for_each(|log| println!("{:?} {}", log.way, log.confirmed));
    Ok(())
}

/// Fails unless the directory has all records that `run` has said were confirmed.
pub fn check(directory: &Path, said: &Path) -> anyhow::Result<()> {
    let said = fs::read_to_string(said)?;
    for way in WAYS {
        let name = format!("{way:?}");
        let confirmed: u64 =
            said.lines().find_map(|line| line.strip_prefix(&name)?.trim().parse().ok()).context(name.clone())?;
        let file = fs::read_dir(directory.join(&name))?.next().context("its file is gone")??;
        let found = match way {
            Way::Renamed => file.file_name().to_string_lossy().parse()?,
            _ => (0..)
                .zip(fs::read(file.path())?.chunks(RECORD_BYTES))
                .take_while(|(at, own)| *own == record(*at))
                .count() as u64,
        };
        ensure!(found >= confirmed, "{name}: {confirmed} records were confirmed, and {found} are there");
    }
    Ok(())
}
