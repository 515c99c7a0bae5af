//! A host's volume, open at this target.

use std::collections::btree_map::Entry;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use mdm_api::nvme::Opening;
use sdc_client::cipher::{VolumeCipher, is_header};
use sdc_client::io::{IoError, IoOutput, IoRequest};
use sdc_client::runtime::{Cluster, OpenError, Volume};
use sdc_nvme::limits::{REPORT_MS, SECTOR_BYTES};
use sdc_nvme::target::{Event, SessionId, Work};
use sdc_volume::content::{Content, UnlockError};
use sdc_volume::link::IoReports;
use sdc_volume::metrics::Metrics;
use sdc_volume::volume::{OpenVolume, policy};

use crate::server::Server;

/// The physical block of a namespace.
const BLOCK: u64 = 4096;
/// Longer than the failover of a data server, and shorter than [`sdc_nvme::limits::STUCK_MS`].
const FIRST_BLOCK_TIMEOUT: Duration = Duration::from_secs(4);

enum Failure {
    /// The core tries again if the host still asks.
    Passing(OpenError),
    Lasting(anyhow::Error),
}

impl<E: Into<OpenError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Passing(error.into())
    }
}

/// Opens the volume, and returns when the session has failed.
pub(crate) async fn run(server: Arc<Server>, opening: Opening) -> Event {
    let ended = match open(&server, opening).await {
        Ok((volume, is_checked)) => {
            let stored = volume.stored().clone();
            tokio::select! {
                error = follow(&server, opening, Arc::new(volume)) => error.into(),
                Err(failure) = unlock(stored, None), if !is_checked => failure,
            }
        }
        Err(failure) => failure,
    };
    match ended {
        Failure::Passing(error) => {
            tracing::debug!(volume = %opening.volume, %error, "a session has ended");
            Event::Ended(opening.opener, None)
        }
        Failure::Lasting(error) => Event::Ended(opening.opener, Some(format!("{error:#}"))),
    }
}

/// Also returns whether the first block was checked.
async fn open(server: &Arc<Server>, opening: Opening) -> Result<(OpenVolume, bool), Failure> {
    let map = server.lock().map.clone();
    let record = map.volume(opening.volume).ok_or(IoError::VolumeGone)?;
    let mapping = map.mapping(opening.volume, opening.host).ok_or(IoError::Revoked)?;
    // A target without the key must not take the volume from one that has it.
    let cipher = server.encryption.cipher(record).await.map_err(Failure::Lasting)?;
    let opened = server.managers.open(opening).await?;
    let stored = server.client.open_for(opening.host, opening.volume, opened, policy(record)).await?;
    // In a failover, one unavailable group must not block the whole volume.
    let may_check_later = cipher.is_none() && mapping.opened_by != 0;
    let (content, is_checked) = tokio::select! {
        content = unlock(stored.clone(), cipher) => (content?, true),
        () = tokio::time::sleep(FIRST_BLOCK_TIMEOUT), if may_check_later => (Content::plain(stored.clone()), false),
        error = report_waiting(server, opening.opener, &stored) => return Err(error.into()),
    };
    let metrics = match server.lock().hosts.entry(opening.host) {
        Entry::Occupied(known) => known.get().metrics().of_volume(opening.volume),
        Entry::Vacant(new) => {
            new.insert(IoReports::new(Metrics::new().map_err(Failure::Lasting)?)).metrics().of_volume(opening.volume)
        }
    };
    Ok((OpenVolume::new(content, record, mapping.limits, metrics), is_checked))
}

/// Only the first block shows whether a volume without a label is encrypted, so this waits for it.
async fn unlock(stored: Volume, cipher: Option<VolumeCipher>) -> Result<Content, Failure> {
    if let Some(cipher) = cipher {
        return Content::encrypted(stored, cipher).await.map_err(|error| match error {
            UnlockError::Io(error) => error.into(),
            error => Failure::Lasting(error.into()),
        });
    }
    match stored.read(0, SECTOR_BYTES).await {
        Ok(first) if is_header(&first.concat()) => Err(Failure::Lasting(anyhow!(
            "a data client has encrypted the volume, but its label 'encryption-key' names no key"
        ))),
        // A block without a good copy must not lock the host out of the other blocks.
        Ok(_) | Err(IoError::Medium) => Ok(Content::plain(stored)),
        Err(error) => Err(error.into()),
    }
}

/// Tells the core every second what hangs in a session.
async fn report_waiting(server: &Arc<Server>, session: SessionId, stored: &Volume) -> IoError {
    loop {
        tokio::time::sleep(Duration::from_millis(REPORT_MS)).await;
        match stored.waiting().await {
            Ok(waiting) => server.handle(Event::Waiting(session, waiting)),
            Err(error) => return error,
        }
    }
}

async fn follow(server: &Arc<Server>, opening: Opening, volume: Arc<OpenVolume>) -> IoError {
    let (mut maps, mut state) = (server.managers.link.map(), volume.stored().watch());
    server.lock().volumes.insert(opening.opener, volume.clone());
    server.handle(Event::Opened(opening.opener, volume.stored().generation()));
    let mut reports = pin!(report_waiting(server, opening.opener, volume.stored()));
    loop {
        let map = maps.borrow_and_update().clone();
        match map.mapping(opening.volume, opening.host).zip(map.volume(opening.volume)) {
            Some((mapping, record)) if policy(record) == volume.policy() => volume.set_limits(mapping.limits),
            _ => return IoError::Closed,
        }
        if let Some(error) = state.borrow_and_update().failed.clone() {
            return error;
        }
        tokio::select! {
            Ok(()) = maps.changed() => {}
            Ok(()) = state.changed() => {}
            error = &mut reports => return error,
        }
    }
}

/// Whole blocks go first. Zeros in a part of a block are a write, which waits in a full pool.
async fn discard(volume: &OpenVolume, ranges: &[(u64, u64)]) -> Result<(), IoError> {
    for &(offset, length) in ranges {
        wait_for_size(volume, offset + length).await?;
        volume.trim(offset, length).await?;
    }
    for &(offset, length) in ranges {
        let end = offset + length;
        let head = offset..offset.next_multiple_of(BLOCK).min(end);
        let tail = (end / BLOCK * BLOCK).max(head.end)..end;
        for part in [head, tail].into_iter().filter(|part| !part.is_empty()) {
            volume.zero(part.start, part.end - part.start).await?;
        }
    }
    Ok(())
}

pub(crate) async fn execute(volume: Option<Arc<OpenVolume>>, work: Work) -> Result<IoOutput, IoError> {
    let volume = volume.ok_or(IoError::Closed)?;
    let request = match work {
        Work::Io(request) => request,
        Work::Discard(ranges) => return discard(&volume, &ranges).await.map(|()| IoOutput::Done),
    };
    let (offset, length) = request.range();
    wait_for_size(&volume, offset + length).await?;
    match request {
        IoRequest::Read { offset, length } => return volume.read(offset, length).await.map(IoOutput::Data),
        IoRequest::Write { offset, data } => volume.write(offset, data).await?,
        IoRequest::Zero { offset, length } => volume.zero(offset, length).await?,
        IoRequest::CompareWrite { offset, expected, data } => volume.compare_write(offset, expected, data).await?,
        _ => return Err(IoError::Protocol("NVMe has no such request")),
    }
    Ok(IoOutput::Done)
}

/// The core has checked the range, but it may have learnt a new size before the session.
async fn wait_for_size(volume: &OpenVolume, end: u64) -> Result<(), IoError> {
    if end > volume.size_bytes() {
        let mut state = volume.stored().watch();
        while end > volume.size_bytes() {
            state.changed().await.map_err(|_| IoError::Closed)?;
        }
    }
    Ok(())
}
