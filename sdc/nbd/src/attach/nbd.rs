//! Kernel nbd devices: connect, reconnect, resize, disconnect.
//!
//! Promise over a restart of the daemon, however it ends: the device stays, I/O waits; requests that were in flight are
//! sent again by the kernel when its time-out fires ([`TIMEOUT_S`]), later ones as soon as there are new sockets. With the
//! daemon away for more than 24 hours the device fails.
//!
//! The kernel waits for a slow device, and resends to one that stands still ([`super::resends`]). So some request must be answered
//! within each time-out. The kernel is not offered zeroing that keeps its space, which is as slow as writing and has no upper bound; it
//! writes the zeros itself. Discards have a bound, and so has what is in flight under a limit ([`super::pace`]).

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use super::device_setup::{Bound, begin_set_up, set_up};
use super::netlink::{Nbd, TIMEOUT_S};
use super::pace::Pace;
use super::resends::Late;
use super::state::{Mechanism, Record, Records};
use super::{AttachConfig, AttachError, VolumeSpec, failed, motion};
use crate::client::{Client, ClientError, ExportInfo};
use crate::wire::flags;

/// Each step of a handshake with our own server.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Longest discard: as many chunks as the data client gives back side by side.
const DISCARD_BOUND: Bound = ("discard_max_bytes", 64 << 20);
/// When a request is late, in milliseconds.
const LATE_BOUND: Bound = ("io_timeout", 1000 * TIMEOUT_S);
/// With the kernel's own 128 KiB, a buffered read of a large file waits for one round trip after the other.
const READ_AHEAD: Bound = ("read_ahead_kb", 1024);
/// How long what is in flight may take before a device grows: it may have to be sent again first.
const DRAINING: Duration = Duration::from_secs(TIMEOUT_S + 2);
/// What the server offers and the kernel does not get.
const WITHHELD: u16 = flags::WRITE_ZEROES | flags::FAST_ZERO;

fn open() -> Result<Nbd, AttachError> {
    Nbd::open().map_err(failed("the kernel's nbd driver is no longer available"))
}

fn sockets(
    config: &AttachConfig,
    volume: &VolumeSpec,
    count: usize,
) -> Result<(Vec<UnixStream>, ExportInfo), AttachError> {
    let connect = || {
        let client = Client::connect(&config.socket, &volume.export, TIMEOUT)?;
        // The kernel cannot disconnect a device while a send blocks, and sets no limit of its own for a device that it waits for.
        client.set_send_timeout(Duration::from_secs(TIMEOUT_S)).map_err(ClientError::from)?;
        Ok::<_, AttachError>(client)
    };
    let first = connect()?;
    let info = first.info();
    let count = if info.flags & flags::CAN_MULTI_CONN == 0 { 1 } else { count.clamp(1, 16) };
    let mut sockets = vec![first.into_stream()];
    for _ in 1..count {
        sockets.push(connect()?.into_stream());
    }
    Ok((sockets, info))
}

pub(super) fn attach(config: &AttachConfig, records: &Records, volume: &VolumeSpec) -> Result<Record, AttachError> {
    let (sockets, info) = sockets(config, volume, config.nbd_connections)?;
    if info.size_bytes != volume.size_bytes {
        return Err(AttachError::InvalidSize(volume.size_bytes));
    }
    let mut server_flags = info.flags & !WITHHELD;
    if volume.read_only {
        server_flags |= flags::READ_ONLY;
    }
    let mut nbd = open()?;
    let identity = Record::identity(config.links.system, volume);
    let index = nbd
        .connect(&sockets, info.size_bytes, server_flags, &identity)
        .map_err(failed("the kernel rejects the nbd connection"))?;
    let record = Record {
        volume: volume.clone(),
        mechanism: Mechanism::Nbd,
        device: PathBuf::from(format!("/dev/nbd{index}")),
        index,
        pid: 0,
        started: 0,
        file: PathBuf::new(),
    };
    if let Err(error) = records.put(&record) {
        if let Err(error) = nbd.disconnect(index) {
            tracing::warn!(index, %error, "cannot clean up after a failed attach");
        }
        return Err(error);
    }
    let mut bounds = vec![LATE_BOUND];
    bounds.extend(Pace::default().bounds(sockets.len() as u64));
    bounds.extend((server_flags & flags::TRIM != 0).then_some(DISCARD_BOUND));
    bounds.push(READ_AHEAD);
    set_up(&config.holder, &record.device, &bounds);
    Ok(record)
}

fn backend(index: u32) -> io::Result<Option<String>> {
    match fs::read_to_string(format!("/sys/block/nbd{index}/backend")) {
        Ok(text) => Ok(Some(text.trim_end().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// How many connections the device has: an earlier release, or another setting, may have attached it. The kernel gives each a
/// queue.
fn connections(index: u32) -> Result<usize, AttachError> {
    let path = format!("/sys/block/nbd{index}/mq");
    let queues = fs::read_dir(&path).map_err(failed(format!("cannot read {path}")))?;
    Ok(queues.count().clamp(1, 16))
}

/// True if the kernel's device is still the one of the record.
pub(super) fn alive(system: u64, record: &Record) -> io::Result<bool> {
    Ok(backend(record.index)?.is_some_and(|backend| backend == Record::identity(system, &record.volume)))
}

/// Disconnects devices of this system that no record knows: their maker died between the two. What was done.
pub(super) fn remove_stale(system: u64, records: &Records) -> Result<Vec<String>, AttachError> {
    let prefix = Record::identity_prefix(system);
    let recorded: Vec<u32> = records
        .all()?
        .into_iter()
        .flatten()
        .filter(|record| record.mechanism == Mechanism::Nbd)
        .map(|record| record.index)
        .collect();
    let mut removed = Vec::new();
    let blocks = fs::read_dir("/sys/block").map_err(failed("cannot read /sys/block"))?;
    for name in blocks.flatten().map(|entry| entry.file_name()) {
        let index = name.to_str().and_then(|name| name.strip_prefix("nbd")).and_then(|index| index.parse().ok());
        let Some(index) = index.filter(|index| !recorded.contains(index)) else { continue };
        let backend = backend(index).map_err(failed(format!("cannot find the owner of /dev/nbd{index}")))?;
        if backend.is_some_and(|backend| backend.starts_with(&prefix)) {
            let gone = open()?.disconnect(index);
            gone.map_err(failed(format!("cannot disconnect /dev/nbd{index}, which has no attach record")))?;
            removed.push(format!("/dev/nbd{index}"));
        }
    }
    Ok(removed)
}

/// Offers new sockets to replace dead ones; surplus sockets are closed. If the volume grew meanwhile, `resize` reports that to
/// the kernel separately.
pub(super) fn reconnect(config: &AttachConfig, record: &Record) -> Result<(), AttachError> {
    let (sockets, info) = sockets(config, &record.volume, connections(record.index)?)?;
    if info.size_bytes < record.volume.size_bytes {
        return Err(AttachError::Server(ClientError::Protocol("the export shrank")));
    }
    let identity = Record::identity(config.links.system, &record.volume);
    open()?.reconfigure(record.index, &sockets, &identity).map_err(failed("the kernel refuses new sockets"))
}

/// Does not wait for the device, which may need new sockets from the caller.
pub(super) fn treat_late_requests(config: &AttachConfig, record: &Record, late: Late) -> Result<(), AttachError> {
    let identity = Record::identity(config.links.system, &record.volume);
    open()?.treat_late_requests(record.index, late, &identity).map_err(failed("the kernel refuses the time-out"))?;
    match late {
        Late::Awaited => begin_set_up(&config.holder, &record.device, &[LATE_BOUND]).map(drop),
        Late::Resent => Ok(()),
    }
}

/// The present read-ahead, which may be an administrator's. Linux 6.12 resets it with each change of the size or of a limit.
fn read_ahead(index: u32) -> Result<Bound, AttachError> {
    let path = format!("/sys/block/nbd{index}/bdi/read_ahead_kb");
    let kib = fs::read_to_string(&path).and_then(|text| text.trim().parse().map_err(io::Error::other));
    Ok((READ_AHEAD.0, kib.map_err(failed(format!("cannot read {path}")))?))
}

/// Newer kernels wait until nothing is in flight, and let nobody attach, reconnect or detach any nbd device meanwhile. So the
/// device has living sockets before, the volume answers, and what it was asked has been answered.
pub(super) fn resize(config: &AttachConfig, record: &Record, size_bytes: u64) -> Result<(), AttachError> {
    reconnect(config, record)?;
    let mut client = Client::connect(&config.socket, &record.volume.export, TIMEOUT)?;
    client.set_timeout(Some(Duration::from_secs(TIMEOUT_S))).map_err(ClientError::from)?;
    client.read(0, &mut [0; 4096])?;
    let silent = || AttachError::Silent(record.device.display().to_string());
    let drains = motion::drains(record.index, DRAINING).map_err(failed("cannot read the counters of the device"))?;
    drains.then_some(()).ok_or_else(silent)?;
    let identity = Record::identity(config.links.system, &record.volume);
    let read_ahead = read_ahead(record.index)?;
    open()?.resize(record.index, size_bytes, &identity).map_err(failed("the kernel refuses the new size"))?;
    // Older kernels forget it with the size.
    set_up(&config.holder, &record.device, &[DISCARD_BOUND, read_ahead]);
    Ok(())
}

/// Bounds what the device has in flight, so that it is answered in time under these limits. Nor does this process look up what
/// the queue has: the kernel shows it to nobody while a bound waits for requests that wait for new sockets from here.
pub(super) fn bound(config: &AttachConfig, record: &Record, pace: Pace) -> Result<(), AttachError> {
    let connections = connections(record.index)? as u64;
    let [request_kib, requests] = pace.bounds(connections);
    set_up(&config.holder, &record.device, &[request_kib, requests, read_ahead(record.index)?]);
    match pace.too_slow(connections) {
        Some(Pace { requests, bytes }) => {
            Err(AttachError::TooSlow { name: record.volume.name.clone(), requests, bytes })
        }
        None => Ok(()),
    }
}

/// Takes the device down. What nobody could claim fails for its users; the kernel keeps its number taken until they let go.
pub(super) fn detach(record: &Record, exclusive: Option<File>) -> Result<(), AttachError> {
    let gone = open()?.disconnect(record.index);
    drop(exclusive);
    gone.map_err(failed(format!("cannot disconnect {}", record.device.display())))
}
