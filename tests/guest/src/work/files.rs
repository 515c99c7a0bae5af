//! What programs do with files, at random. Each step is done on a share and on a local directory, and must end alike.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;

use anyhow::{Context, ensure};
use random::Random;

const FOLDERS: [&str; 4] = ["", "a/", "b/", "a/c/"];
const NAMES: usize = 5;
const BYTES_MAX: usize = 20_000;

#[derive(Debug)]
enum Step {
    /// With its permissions. It fails if the file exists.
    Create(String, u32, usize),
    Append(String, usize),
    Truncate(String, u64),
    Chmod(String, u32),
    Read(String),
    Rename(String, String),
    Link(String, String),
    Symlink(String),
    Unlink(String),
    MakeDirectory(&'static str),
    RemoveDirectory(&'static str),
}

impl Step {
    fn draw(random: &mut Random) -> Self {
        let mut path = || format!("{}{}", FOLDERS[random.index(FOLDERS.len())], random.index(NAMES));
        let (one, other, folder) = (path(), path(), FOLDERS[1 + random.index(FOLDERS.len() - 1)]);
        let (mode, length) = (if random.chance(30) { 0o444 } else { 0o644 }, random.index(BYTES_MAX));
        match random.below(18) {
            0..3 => Self::Create(one, mode, length),
            3 => Self::Append(one, length),
            4 => Self::Truncate(one, length as u64),
            5 => Self::Chmod(one, mode),
            6 => Self::Read(one),
            7..10 => Self::Rename(one, other),
            10 => Self::Link(one, other),
            11 => Self::Symlink(format!("{one}.link")),
            12 => Self::Unlink(format!("{one}.link")),
            13..16 => Self::Unlink(one),
            16 => Self::MakeDirectory(folder),
            _ => Self::RemoveDirectory(folder),
        }
    }

    /// Returns what it has read.
    fn apply(&self, root: &Path, byte: u8) -> io::Result<Vec<u8>> {
        let (at, mut options) = (|path: &str| root.join(path), File::options());
        let write = |mut file: File, length| file.write_all(&vec![byte; length]).and_then(|()| file.sync_all());
        match self {
            Self::Read(path) => return fs::read(at(path)),
            Self::Create(path, mode, length) => {
                write(options.write(true).create_new(true).mode(*mode).open(at(path))?, *length)
            }
            Self::Append(path, length) => write(options.append(true).open(at(path))?, *length),
            Self::Truncate(path, length) => options.write(true).open(at(path))?.set_len(*length),
            Self::Chmod(path, mode) => fs::set_permissions(at(path), Permissions::from_mode(*mode)),
            Self::Rename(from, to) => fs::rename(at(from), at(to)),
            Self::Link(from, to) => fs::hard_link(at(from), at(to)),
            Self::Symlink(path) => symlink("elsewhere", at(path)),
            Self::Unlink(path) => fs::remove_file(at(path)),
            Self::MakeDirectory(path) => fs::create_dir(at(path)),
            Self::RemoveDirectory(path) => fs::remove_dir(at(path)),
        }
        .map(|()| Vec::new())
    }
}

/// Works in `share/NAME` and in `model`, and counts in `share/counter` together with other hosts. Prints its number of counts.
pub fn run(share: &Path, name: &str, model: &Path, until: &Path) -> anyhow::Result<()> {
    let (own, mut random) = (share.join(name), Random(random::mix(name.bytes().map(u64::from).sum())));
    fs::create_dir(&own)?;
    let mut rounds = 0_u64;
    while !until.exists() {
        for _ in 0..10 {
            let (step, byte) = (Step::draw(&mut random), random.word().to_le_bytes()[0]);
            let [found, expected] = [&own, model].map(|root| step.apply(root, byte).map_err(|error| error.kind()));
            ensure!(
                found == expected,
                "{step:?} gives {:?}, not {:?}",
                found.map(|all| all.len()),
                expected.map(|all| all.len())
            );
        }
        let socket = UnixListener::bind(own.join("socket")).map(drop).map_err(|error| error.kind());
        ensure!(socket == Err(ErrorKind::PermissionDenied), "a socket gives {socket:?}");
        count(&share.join("counter")).context("cannot count")?;
        rounds += 1;
    }
    println!("{rounds}");
    Ok(())
}

/// Adds 1 under a lock.
fn count(path: &Path) -> anyhow::Result<()> {
    let (mut file, mut text) = (File::options().read(true).write(true).open(path)?, String::new());
    file.lock()?;
    file.read_to_string(&mut text)?;
    file.rewind()?;
    write!(file, "{}", text.trim().parse::<u64>()? + 1)?;
    Ok(file.sync_all()?)
}
