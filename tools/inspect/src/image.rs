//! A device as it is, and a store that runs on it and only reads.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, bail};
use bytes::Bytes;
use mdm_api::epoch::{Nanos, Seq};
use sds_api::answer::Answer;
use sds_api::buf::AlignedBuf;
use sds_api::store::{Request, Token};
use sds_disk::InspectedDevice;
use sds_store::action::Action;
use sds_store::error::OpenError;
use sds_store::event::Event;
use sds_store::io::{DiskDone, DiskError, DiskOp, DiskRequest};
use sds_store::open::{OpenParameters, Opened, Opener};
use sds_store::recovered::Recovered;
use sds_store::store::{Options, Store};
use sds_store::superblock::SuperBlock;

/// What each store keeps in memory of its journal and of its checksums: there may be many devices.
const CACHE_BYTES: usize = 4 << 20;

/// The device under a sheet of glass.
pub struct Image {
    device: InspectedDevice,
}

impl Image {
    /// Opens a device for looking. One that a data server uses changes while it is looked at: that is refused. For as long as this
    /// is open no data server can have it.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let device = sds_disk::inspect(path)?;
        if !device.lock().with_context(|| format!("cannot access {}", path.display()))? {
            bail!("{} is in use by a data server: stop it first", path.display());
        }
        Ok(Self { device })
    }

    /// Bytes of the device.
    pub fn size(&self) -> u64 {
        self.device.size()
    }

    pub fn read(&self, offset: u64, length: u64) -> Result<Bytes, DiskError> {
        let length = usize::try_from(length).map_err(|_| DiskError::Io)?;
        let mut buffer = AlignedBuf::to_fill(length.max(1));
        self.device.read_exact_at(&mut buffer, offset).map_err(|_| DiskError::Io)?;
        Ok(buffer.freeze())
    }

    /// Reads are carried out. Recovery also writes the super block, which nobody reads again: that is only answered.
    fn carry_out(&self, request: &DiskRequest) -> Result<Bytes, DiskError> {
        match &request.op {
            DiskOp::Read { offset, length } => self.read(*offset, u64::from(*length)),
            DiskOp::Write { .. } | DiskOp::Flush | DiskOp::Discard { .. } => Ok(Bytes::new()),
        }
    }
}

/// A store on an image.
pub struct OfflineStore {
    image: Image,
    store: Store,
    /// What recovery found.
    pub recovered: Recovered,
    token: u64,
}

impl OfflineStore {
    /// Runs recovery.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let image = Image::open(path)?;
        let options = Options {
            only_reads: true,
            payload_cache_bytes: CACHE_BYTES,
            checksum_cache_bytes: CACHE_BYTES,
            ..Options::default()
        };
        let mut opener = Opener::new(OpenParameters { size_bytes: image.size(), options, ..OpenParameters::default() });
        let mut requests = Vec::new();
        opener.start(&mut requests).with_context(|| path.display().to_string())?;
        let mut at = 0;
        loop {
            let Some(request) = requests.get(at).cloned() else { bail!("{}: recovery did not finish", path.display()) };
            at += 1;
            let result = image.carry_out(&request);
            match opener.step(DiskDone { id: request.id, result }, &mut requests) {
                Some(Ok(Opened { store, recovered })) => return Ok(Self { image, store, recovered, token: 0 }),
                Some(Err(OpenError::NotFormatted)) => {
                    bail!("{} is not an Ashlar device, or its super blocks are lost", path.display())
                }
                Some(Err(error)) => return Err(error).with_context(|| path.display().to_string()),
                None => {}
            }
        }
    }

    /// Takes every entry that is there as committed: right for a system that had come to rest, whose in-sync copies all
    /// have the same entries.
    pub fn commit_all(&mut self) {
        let ends: Vec<(mdm_api::ids::PgId, Seq)> = self
            .recovered
            .pgs
            .iter()
            .filter_map(|pg| pg.entries.last().map(|last| (pg.pg, last.entry.version.seq)))
            .collect();
        for (pg, through) in ends {
            self.step(Request::Commit { pg, through });
        }
    }

    /// Space figures.
    pub fn space(&self) -> sds_store::counters::Space {
        self.store.space()
    }

    fn step(&mut self, request: Request) -> Vec<Action> {
        self.token += 1;
        let mut out = Vec::new();
        self.store.step(Nanos(self.token), Event::Request { token: Token(self.token), request }, &mut out);
        out
    }

    /// Asks the store and carries out what it needs until it has answered.
    pub fn ask(&mut self, request: Request) -> anyhow::Result<Answer> {
        let mut todo = self.step(request);
        let mut at = 0;
        while let Some(output) = todo.get(at).cloned() {
            at += 1;
            match output {
                Action::Disk(request) => {
                    let result = self.image.carry_out(&request);
                    let done = Event::Disk(DiskDone { id: request.id, result });
                    self.store.step(Nanos(self.token), done, &mut todo);
                }
                Action::Done { result, .. } => return Ok(result?),
                Action::Failed { cause } => bail!("the store failed: {cause}"),
                Action::WantState { .. }
                | Action::BadBlock { .. }
                | Action::Restored { .. }
                | Action::Damaged { .. }
                | Action::Pack(_) => {}
            }
        }
        bail!("the store does not respond")
    }

    /// What the device says of itself; the open count is the next one.
    pub fn super_block(&self) -> &SuperBlock {
        self.store.super_block()
    }

    /// The open device, its store and what was found, for those who read several at a time.
    pub fn into_parts(self) -> (File, Store, Recovered) {
        (self.image.device.into_file(), self.store, self.recovered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_no_device_is_named_whatever_its_size() {
        for size in [0, 4096, 16 << 20] {
            let file = tempfile::NamedTempFile::new().unwrap();
            file.as_file().set_len(size).unwrap();
            let message = format!("{:#}", OfflineStore::open(file.path()).err().unwrap());
            assert!(message.contains(file.path().to_str().unwrap()), "{size} bytes: {message}");
        }
    }
}
