//! A volume of this host, read and written by the data client's NBD socket.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, ensure};
use sdc_nbd::client::Client;
use sdc_nbd::survey::Survey;
use sdc_nbd::wire::Command;

use crate::BLOCK_BYTES;
use crate::restore::Sink;
use crate::save::{Source, State};

/// How long a connection may take to come up.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How much one question about blocks is about.
const ASKED_BYTES: u64 = 1 << 30;

/// A volume that the data client serves.
pub struct Volume {
    socket: PathBuf,
    export: String,
    size_bytes: u64,
    /// What a backup compares it with.
    former: Option<String>,
    idle: Mutex<Vec<Client>>,
}

impl Volume {
    /// Connects. `former`: the export of the snapshot that the former backup was made of.
    pub fn connect(socket: PathBuf, export: String, former: Option<String>) -> anyhow::Result<Self> {
        let first = Client::connect(&socket, &export, TIMEOUT)?;
        let size_bytes = first.info().size_bytes;
        Ok(Self { socket, export, size_bytes, former, idle: Mutex::new(vec![first]) })
    }

    /// Makes a range read as zeros, and frees its space.
    pub fn zero(&self, offset: u64, length: u32) -> anyhow::Result<()> {
        self.with_client(|client| Ok(client.command(Command::WriteZeroes, 0, offset, length)?))
    }

    /// Does something on a connection that nobody else uses. One that failed is not used again.
    fn with_client<T>(&self, work: impl FnOnce(&mut Client) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut client = match idle {
            Some(client) => client,
            None => Client::connect(&self.socket, &self.export, TIMEOUT)?,
        };
        let done = work(&mut client)?;
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(client);
        Ok(done)
    }

    /// Marks the blocks of which something is said that is to be known, among `count` from `first` on.
    fn survey(&self, former: Option<&str>, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        let mut survey = Survey::connect(&self.socket, &self.export, former, TIMEOUT)?;
        let mut marked = vec![false; count];
        let start = first as u64 * BLOCK_BYTES;
        let end = (start + count as u64 * BLOCK_BYTES).min(self.size_bytes);
        for_each_set(&mut survey, start..end, |at, length| {
            let blocks = (at - start) / BLOCK_BYTES..(at + length - start).div_ceil(BLOCK_BYTES);
            marked[blocks.start as usize..blocks.end as usize].fill(true);
        })?;
        Ok(marked)
    }
}

impl Source for Volume {
    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    fn look(&self, first: usize, count: usize) -> anyhow::Result<Vec<State>> {
        let differs = match &self.former {
            Some(former) => self
                .survey(Some(former), first, count)
                .context("cannot find the blocks that changed since the last backup")?,
            None => vec![true; count],
        };
        State::of_blocks(differs, || self.survey(None, first, count))
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        self.with_client(|client| Ok(client.read(offset, into)?))
    }
}

impl Sink for Volume {
    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        self.with_client(|client| Ok(client.write(offset, bytes)?))
    }

    fn finish(&self) -> anyhow::Result<()> {
        self.with_client(|client| Ok(client.command(Command::Flush, 0, 0, 0)?))
    }

    fn holds(&self, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        self.survey(None, first, count)
    }

    fn read_back(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        self.read(offset, into)
    }
}

/// First byte and length of each range in which an export may differ from another one of the same client.
pub fn differences(socket: &Path, export: &str, other: &str) -> anyhow::Result<Vec<(u64, u64)>> {
    let mut survey = Survey::connect(socket, export, Some(other), TIMEOUT)?;
    let (mut found, whole): (Vec<(u64, u64)>, _) = (Vec::new(), 0..survey.size_bytes());
    for_each_set(&mut survey, whole, |at, more| match found.last_mut() {
        Some((offset, length)) if *offset + *length == at => *length += more,
        _ => found.push((at, more)),
    })?;
    Ok(found)
}

/// Goes through what is said of a range; first byte and length of each run of which it is true.
fn for_each_set(survey: &mut Survey, range: Range<u64>, mut take: impl FnMut(u64, u64)) -> anyhow::Result<()> {
    let mut at = range.start;
    while at < range.end {
        let runs = survey.ask(at, (range.end - at).min(ASKED_BYTES) as u32)?;
        ensure!(!runs.is_empty(), "the data client returned no block status for offset {at}");
        for run in runs {
            if run.is_set {
                take(at, run.length);
            }
            at += run.length;
        }
    }
    Ok(())
}
