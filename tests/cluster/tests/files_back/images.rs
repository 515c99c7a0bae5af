//! Images with file systems, and backups of them that no system has made.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use backup::catalogue::Backup;
use backup::codec::Codec;
use backup::save::{Source, State, save};
use backup::target::Target;
use cluster::shell;
use random::Random;

use crate::MIB;
use crate::mounted::mount_at;

pub const LETTER: &str = "the file that somebody has deleted\n";

/// Bytes that cannot be compressed.
pub fn noise(seed: u64, mib: u64) -> Vec<u8> {
    let mut bytes = vec![0; (mib * MIB) as usize];
    Random(random::mix(seed)).fill(&mut bytes);
    bytes
}

/// A file system in a file. It is mounted at first.
pub struct Origin {
    image: PathBuf,
    pub point: PathBuf,
}

impl Origin {
    pub fn make(folder: &Path, kind: &str, mib: u64) -> anyhow::Result<Self> {
        let (image, point) = (folder.join(format!("{kind}.origin")), folder.join(format!("{kind}.mounted")));
        File::create(&image)?.set_len(mib * MIB)?;
        fs::create_dir(&point)?;
        // The journal is not in the first block of the backup.
        let options: &[&str] =
            if kind == "ext4" { &["-b", "4096", "-E", "lazy_itable_init=0", "-J", "location=20M"] } else { &[] };
        shell::run(Command::new(format!("mkfs.{kind}")).arg("-q").args(options).arg(&image))?;
        let origin = Self { image, point };
        origin.mount("rw").map(|()| origin)
    }

    pub fn mount(&self, options: &str) -> anyhow::Result<()> {
        shell::run(Command::new("mount").args(["-o", "loop", "-o", options]).args([&self.image, &self.point])).map(drop)
    }

    pub fn unmount(&self) -> anyhow::Result<()> {
        shell::run(Command::new("umount").arg(&self.point)).map(drop)
    }

    pub fn write(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let mut file = File::create(self.point.join(name))?;
        file.write_all(content)?;
        Ok(file.sync_all()?)
    }

    /// Writes the file `letter`, and returns the image as a power cut leaves it. Only its journal knows that file.
    pub fn crash(&self) -> anyhow::Result<PathBuf> {
        for option in ["--freeze", "--unfreeze"] {
            shell::run(Command::new("fsfreeze").arg(option).arg(&self.point))?;
        }
        self.write("letter", LETTER.as_bytes())?;
        let image = self.cut_power()?;
        if image.ends_with("ext4.origin") {
            // ext4 writes its directory even after a shutdown.
            shell::run(Command::new("debugfs").args(["-w", "-R", "unlink letter"]).arg(&image))?;
        }
        Ok(image)
    }

    /// Unmounts it so that its journal must be replayed, and returns the image.
    pub fn cut_power(&self) -> anyhow::Result<PathBuf> {
        shell::run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.point))?;
        self.unmount().map(|()| self.image.clone())
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        if let Err(error) = mount_at(&self.point).and_then(|mount| mount.map_or(Ok(()), |_| self.unmount())) {
            eprintln!("{error:#}");
        }
    }
}

struct Image(File, u64);

impl Source for Image {
    fn size_bytes(&self) -> u64 {
        self.1
    }

    fn look(&self, _: usize, count: usize) -> anyhow::Result<Vec<State>> {
        Ok(vec![State::Unknown; count])
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        Ok(self.0.read_exact_at(into, offset)?)
    }
}

/// Backs an image up into a directory, as a volume of this name.
pub fn back_up(image: &Path, name: &str, store: &Path, key_file: Option<&Path>) -> anyhow::Result<Backup> {
    let size_bytes = image.metadata()?.len();
    let backup = Backup {
        volume: name.to_owned(),
        system: "1".to_owned(),
        snapshot: name.to_owned(),
        taken_s: 1_700_000_000,
        size_bytes,
        volume_bytes: size_bytes,
        labels: Default::default(),
        written_bytes: 0,
        lists: String::new(),
    };
    fs::create_dir_all(store)?;
    let codec = key_file.map_or_else(|| Codec::new(None), Codec::with_key_file)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let target = Target::open(&url(store), [], codec, true).await?;
        save(&target, Arc::new(Image(File::open(image)?, size_bytes)), backup, None, &Arc::default()).await
    })
}

pub fn url(store: &Path) -> String {
    format!("file://{}", store.display())
}
