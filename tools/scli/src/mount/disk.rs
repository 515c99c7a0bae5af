//! A backup or a snapshot as the disk below a mount.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use ::backup::reader::Reader;
use anyhow::Context;
use sdc_nbd::scratch::Disk;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::progress::remark;
use crate::served_volume::ServedVolume;

/// So many different errors are printed.
const PRINTED_MAX: usize = 100;

pub enum Content {
    Backup(Reader),
    Snapshot(Arc<ServedVolume>),
}

impl Content {
    async fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        match self {
            Self::Backup(reader) => reader.read(offset, into).await,
            Self::Snapshot(volume) => {
                let (volume, mut bytes) = (Arc::clone(volume), vec![0; into.len()]);
                let read = tokio::task::spawn_blocking(move || volume.read(offset, &mut bytes).map(|()| bytes));
                into.copy_from_slice(&read.await?.context("cannot read the snapshot")?);
                Ok(())
            }
        }
    }
}

/// Its reads block, and must come from other threads than that of the runtime.
pub struct ClosableDisk {
    content: Content,
    runtime: Handle,
    is_closed: watch::Sender<bool>,
    printed: Mutex<BTreeSet<String>>,
}

impl ClosableDisk {
    pub fn new(content: Content) -> Self {
        Self { content, runtime: Handle::current(), is_closed: watch::Sender::new(false), printed: Mutex::default() }
    }

    /// Fails all reads from now on, also those that wait for a server. They would hold up the unmount.
    pub fn close(&self) {
        self.is_closed.send_replace(true);
    }

    /// So many bytes, or fewer at the end of the disk.
    pub fn read_up_to(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.size_bytes().saturating_sub(offset).min(length as u64) as usize];
        if !bytes.is_empty() {
            self.read(offset, &mut bytes)?;
        }
        Ok(bytes)
    }
}

impl Disk for ClosableDisk {
    fn size_bytes(&self) -> u64 {
        match &self.content {
            Content::Backup(reader) => reader.size_bytes(),
            Content::Snapshot(volume) => volume.size_bytes(),
        }
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let mut is_closed = self.is_closed.subscribe();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = is_closed.wait_for(|is_closed| *is_closed) => Err(io::Error::other("the command has ended")),
                read = self.content.read(offset, into) => read.map_err(|error| io::Error::other(format!("{error:#}"))),
            }
        })
    }

    fn report(&self, error: io::Error) {
        let mut printed = self.printed.lock().unwrap_or_else(PoisonError::into_inner);
        if !*self.is_closed.borrow() && printed.len() < PRINTED_MAX && printed.insert(error.to_string()) {
            let more = if printed.len() == PRINTED_MAX { "; further errors are not printed" } else { "" };
            remark(&format!("a read gets an I/O error: {error}{more}"));
        }
    }
}
