//! What an import reads: a block device, a file, or the export of an NBD server. Nothing here can write to it.

use std::fs::File;
use std::io::{ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use ::backup::BLOCK_BYTES;
use anyhow::{Context, anyhow, bail, ensure};
use rustix::fs::{Advice, OFlags, fadvise};
use sdc_api::uri::Address;
use sdc_nbd::attach::writers::lasting_writers;
use sdc_nbd::client::ClientError;
use sdc_nbd::remote::Remote;

use crate::holes::blocks_with_data;
use crate::mount::partitions;
use crate::signature::{self, FOOTER_BYTES, PROBE_BYTES, Wrapping};

/// How long an NBD server may be silent.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Its calls block. Behind its end, it reads as zeros.
pub struct Source {
    /// As the user has named it.
    pub name: String,
    pub size_bytes: u64,
    kind: Kind,
}

enum Kind {
    Device(File),
    /// With the time of its last change.
    Image(File, SystemTime),
    Export(Export),
}

impl Source {
    pub fn open(name: String) -> anyhow::Result<Self> {
        let opened = if name.contains("://") { open_export(&name) } else { open_path(&name) };
        let (kind, size_bytes) = opened.with_context(|| format!("cannot import {name}"))?;
        ensure!(size_bytes > 0, "cannot import {name}: it is empty");
        ensure!(i64::try_from(size_bytes).is_ok(), "cannot import {name}: no disk has its size of {size_bytes} bytes");
        Ok(Self { name, size_bytes, kind })
    }

    /// Fails, and says what to do, if the source is not the raw bytes of a whole disk.
    pub fn check_raw(&self) -> anyhow::Result<()> {
        let mut first = vec![0; PROBE_BYTES.next_power_of_two()];
        self.read(0, &mut first)?;
        // NBD servers may refuse a read that is not aligned.
        let start = self.size_bytes.saturating_sub(FOOTER_BYTES as u64) / BLOCK_BYTES * BLOCK_BYTES;
        let mut last = vec![0; (self.size_bytes - start) as usize];
        self.read(start, &mut last)?;
        let footer = &last[last.len().saturating_sub(FOOTER_BYTES)..];
        let Some(wrapping) = signature::wrapping(&first, footer) else { return self.check_partitions(&first) };
        let name = &self.name;
        let file = if matches!(self.kind, Kind::Export(_)) { "FILE" } else { name };
        let (format, way) = match wrapping {
            Wrapping::Image(format, driver) => (
                format,
                format!(
                    "serve it with `qemu-nbd --read-only --persistent --format {driver} --socket /run/import.sock {file}` and \
                     import 'nbd+unix:///?socket=/run/import.sock', or convert it with `qemu-img convert -f {driver} -O raw \
                     {file} disk.raw`"
                ),
            ),
            Wrapping::Packed(format, tool) => (format, format!("unpack it with `{tool}`, and import the disk in it")),
        };
        bail!("{name} has the format {format}, and is not a raw disk: {way}. To copy its bytes as they are, add --raw")
    }

    fn check_partitions(&self, first: &[u8]) -> anyhow::Result<()> {
        // The boot sector of a file system can look like a table.
        if signature::content(first).is_some() {
            return Ok(());
        }
        let read = |offset: u64, length: usize| {
            let offset = offset.min(self.size_bytes);
            if let Some(known) = first.get(offset as usize..).and_then(|rest| rest.get(..length)) {
                return Ok(known.to_vec());
            }
            let (start, skipped) = (offset - offset % BLOCK_BYTES, (offset % BLOCK_BYTES) as usize);
            let mut blocks = vec![0; (skipped + length).next_multiple_of(BLOCK_BYTES as usize)];
            if start < self.size_bytes {
                self.read(start, &mut blocks).map_err(std::io::Error::other)?;
            }
            Ok(blocks[skipped..][..length].to_vec())
        };
        let Some(defect) = partitions::defect(&read, self.size_bytes)? else { return Ok(()) };
        bail!("cannot import {}: {defect}. To copy its bytes as they are, add --raw", self.name)
    }

    pub fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        let (inside, behind) =
            into.split_at_mut(self.size_bytes.saturating_sub(offset).min(into.len() as u64) as usize);
        behind.fill(0);
        let read = match &self.kind {
            Kind::Device(file) | Kind::Image(file, _) => match file.read_exact_at(inside, offset) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Err(self.changed("it has shrunk")),
                read => read.map_err(anyhow::Error::from),
            },
            Kind::Export(export) => export.ask(|remote| remote.read(offset, inside)),
        };
        read.with_context(|| format!("cannot read {} at byte {offset}", self.name))
    }

    /// Which of `count` blocks from `first` on may hold anything but zeros.
    pub fn holds(&self, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        let failed = || format!("cannot find the holes of {}", self.name);
        let start = first as u64 * BLOCK_BYTES;
        let end = self.size_bytes.clamp(start, start + count as u64 * BLOCK_BYTES);
        let mut held = vec![false; count];
        let mut mark = |range: std::ops::Range<u64>| {
            held[((range.start - start) / BLOCK_BYTES) as usize..(range.end - start).div_ceil(BLOCK_BYTES) as usize]
                .fill(true);
        };
        match &self.kind {
            Kind::Image(file, _) => return blocks_with_data(file, first, count).with_context(failed),
            Kind::Device(_) => mark(start..end),
            Kind::Export(export) => export.ask(|remote| remote.for_each_data(start..end, mark)).with_context(failed)?,
        }
        Ok(held)
    }

    /// Makes the next reads come from the disk. The cache of this host would hide what another host writes.
    pub fn drop_cache(&self) -> anyhow::Result<()> {
        let (Kind::Device(file) | Kind::Image(file, _)) = &self.kind else { return Ok(()) };
        fadvise(file, 0, None, Advice::DontNeed).with_context(|| format!("cannot drop the cache of {}", self.name))
    }

    /// Ends the use of the source. Fails if its size or its time show a change since it was opened, or if it has got a writer.
    pub fn finish(&self) -> anyhow::Result<()> {
        if let Kind::Device(file) | Kind::Image(file, _) = &self.kind {
            check_unused(&self.name, file).with_context(|| format!("cannot import {}", self.name))?;
        }
        let is_same = match &self.kind {
            Kind::Device(file) => length(file)? == self.size_bytes,
            Kind::Image(file, time) => length(file)? == self.size_bytes && file.metadata()?.modified()? == *time,
            Kind::Export(export) => {
                // All was read, so a server that has just gone makes no difference.
                let _courtesy = export.ask(Remote::disconnect);
                true
            }
        };
        if is_same { Ok(()) } else { Err(self.changed("it has another size or time")) }
    }

    /// The error for a source that somebody writes to.
    pub fn changed(&self, evidence: &str) -> anyhow::Error {
        anyhow!(
            "{} has changed during the import ({evidence}): stop what writes to it, or import a snapshot of it",
            self.name
        )
    }
}

/// The connection, or why it has failed. All threads that wait for it report that reason.
struct Export(Mutex<Result<Remote, String>>);

impl Export {
    fn ask(&self, request: impl FnOnce(&mut Remote) -> Result<(), ClientError>) -> anyhow::Result<()> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let remote = state.as_mut().map_err(|reason| anyhow!("{reason}"))?;
        request(remote).map_err(explained).inspect_err(|error| *state = Err(error.to_string()))
    }
}

fn length(mut file: &File) -> std::io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

fn explained(error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Io(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            anyhow!("the NBD server did not respond for {} s", TIMEOUT.as_secs())
        }
        ClientError::Io(error) if error.kind() == ErrorKind::UnexpectedEof => {
            anyhow!("the NBD server has closed the connection")
        }
        error => anyhow!("{error}"),
    }
}

fn open_export(url: &str) -> anyhow::Result<(Kind, u64)> {
    let address = Address::parse(url).context(
        "a URL must be nbd://HOST[:PORT][/EXPORT] or nbd+unix:///[EXPORT]?socket=PATH; serve any other source, also one \
         with TLS, with `qemu-nbd --read-only`",
    )?;
    let remote = Remote::connect(&address, TIMEOUT).map_err(explained)?;
    let size_bytes = remote.size_bytes();
    Ok((Kind::Export(Export(Mutex::new(Ok(remote)))), size_bytes))
}

fn open_path(path: &str) -> anyhow::Result<(Kind, u64)> {
    let kind = std::fs::metadata(path)?.file_type();
    ensure!(!kind.is_dir(), "it is a directory: `ashlar-docker import` copies files into a Docker volume");
    ensure!(
        kind.is_file() || kind.is_block_device(),
        "it is neither a file nor a block device, and an import reads its source twice: write it to a file first"
    );
    // A device cannot be opened so while it is mounted, and cannot be mounted afterwards.
    let flags = if kind.is_block_device() { OFlags::EXCL } else { OFlags::empty() };
    let file = match File::options().read(true).custom_flags(flags.bits().cast_signed()).open(path) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {
            bail!("it is mounted, or in use by LVM, RAID or another program: stop that use, or import a snapshot of it")
        }
        opened => opened?,
    };
    check_unused(path, &file)?;
    let (changed, size_bytes) = (file.metadata()?.modified()?, length(&file)?);
    Ok((if kind.is_file() { Kind::Image(file, changed) } else { Kind::Device(file) }, size_bytes))
}

/// A writer may have newer data in its cache, so the source can be incomplete although it does not change.
fn check_unused(path: &str, file: &File) -> anyhow::Result<()> {
    let writers = Vec::from_iter(lasting_writers(path.as_ref(), file).context("cannot find out who uses it")?);
    ensure!(
        writers.is_empty(),
        "it is open for writing by {}: unmount it and stop that use, or import a snapshot of it",
        writers.join(", ")
    );
    Ok(())
}
