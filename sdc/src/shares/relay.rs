//! The owner's end of a user's connection. It passes bytes only under a lease (I51), and only for a user (I52).
//!
//! Before a planned stop, it takes no more calls, and delivers the replies to those that it has taken.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::FutureExt;
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::SdcId;
use mdm_api::model::AccessMode;
use mdm_api::share::{SharePeer, USERS_MAX};
use mdm_net::clock;
use sdc_client::share::{DRAIN_MS, FINISH_MS};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::demand::{ConnectionDemand, Demand};
use super::namespace::{NFS_ADDRESS, Namespace};
use super::records::RecordWatch;
use super::rivals::{Finder, InProgress};
use super::rpc::{CALL, REPLY, Scanner};
use crate::export::VolumeExport;

pub(super) const BUFFER_BYTES: usize = 128 << 10;
/// Ganesha lets only 127.0.0.1 write.
const READER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// A user's kernel has one connection, and the one before may still be ending.
const CONNECTIONS_MAX: usize = 4 * USERS_MAX;

/// Who calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Caller {
    pub(super) sdc: SdcId,
    pub(super) since: Revision,
    /// The number of its certificate. `None` for this host.
    pub(super) serial: Option<u64>,
}

/// What may pass. All connections end when its sender is dropped.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Gate {
    /// Empty until it has begun.
    pub(super) lease: Range<Nanos>,
    /// It is enough for a connection without a call about files.
    pub(super) renewal_lease: Range<Nanos>,
    pub(super) users: Vec<(SharePeer, Revision, AccessMode)>,
    /// The server is about to stop, so only replies pass.
    pub(super) is_closing: bool,
}

impl Gate {
    fn access(&self, caller: Caller) -> Option<AccessMode> {
        let is_caller =
            |peer: &SharePeer| caller.serial.map_or(peer.sdc == caller.sdc, |own| peer.holds(caller.sdc, own));
        self.users.iter().find(|(peer, since, _)| *since == caller.since && is_caller(peer)).map(|user| user.2)
    }
}

/// One run of an NFS server, as connections see it.
pub(super) struct Endpoint {
    namespace: Namespace,
    export: Arc<VolumeExport>,
    gate: watch::Receiver<Gate>,
    records: Arc<RecordWatch>,
    demand: Arc<Demand>,
    /// Each user's connections whose requests may be in progress.
    unfinished: watch::Sender<BTreeMap<(SdcId, Revision), usize>>,
    places: Arc<Semaphore>,
}

impl Endpoint {
    pub(super) fn new(
        namespace: Namespace,
        export: Arc<VolumeExport>,
        gate: watch::Receiver<Gate>,
        records: Arc<RecordWatch>,
        demand: Arc<Demand>,
    ) -> Self {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Self { namespace, export, gate, records, demand, unfinished: watch::Sender::default(), places }
    }

    /// True if no user has a connection.
    pub(super) fn is_idle(&self) -> bool {
        self.unfinished.borrow().is_empty()
    }

    /// Waits until it takes no more calls, and has answered all.
    pub(super) async fn finished(&self) {
        self.until(|gate| gate.is_closing).await;
        // The sender is in `self`, so this cannot fail.
        drop(self.unfinished.subscribe().wait_for(BTreeMap::is_empty).await);
    }

    /// True if the server works for nobody who has been removed.
    pub(super) fn is_drained(&self) -> bool {
        let gate = self.gate.borrow();
        self.unfinished.borrow().keys().all(|&(sdc, since)| gate.access(Caller { sdc, since, serial: None }).is_some())
    }

    /// Waits until the caller's bytes may pass. `needs_lease` is false if they concern no file.
    async fn admit(&self, caller: Caller, needs_lease: bool) -> anyhow::Result<AccessMode> {
        let mut gate = self.gate.clone();
        let is_decided = |gate: &Gate| {
            let is_open = if needs_lease { &gate.lease } else { &gate.renewal_lease }.contains(&clock::now());
            if needs_lease && !is_open {
                self.demand.waiting.notify_one();
            }
            is_open || gate.access(caller).is_none()
        };
        let access = gate.wait_for(is_decided).await?.access(caller).context("the caller is no user of the share")?;
        // A fenced volume gives Ganesha errors. The user must not get them: the next owner answers instead.
        ensure!(gate.has_changed().is_ok() && !self.export.has_ended(), "the server has ended");
        Ok(access)
    }

    pub(super) async fn connect(self: Arc<Self>, caller: Caller) -> anyhow::Result<Connection> {
        let is_read_only = self.admit(caller, false).await? == AccessMode::ReadOnly;
        ensure!(!self.gate.borrow().is_closing, "its server is about to stop");
        let place = self.places.clone().try_acquire_owned().context("the share has too many connections")?;
        let socket = self.namespace.within(TcpSocket::new_v4)?;
        socket.bind((if is_read_only { READER_ADDRESS } else { Ipv4Addr::LOCALHOST }, 0).into())?;
        let server = socket.connect(NFS_ADDRESS).await?;
        server.set_nodelay(true)?;
        Ok(Connection { endpoint: self, caller, server, _place: place })
    }

    /// Whenever this is cancelled, `calls` has counted exactly those that the server has got.
    async fn pass_calls(
        &self,
        caller: Caller,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        calls: &mut Scanner,
        rivals: &InProgress,
        demand: &ConnectionDemand<'_>,
    ) -> anyhow::Result<()> {
        let (mut buffer, mut finder) = (Vec::with_capacity(BUFFER_BYTES), Finder::new());
        while fill(&mut from, &mut buffer).await? {
            let found = finder.find(&buffer, |call| demand.note_call(call.is_renewal()));
            self.admit(caller, demand.is_busy()).await?;
            let mut start = 0;
            for rival in found {
                write_calls(&mut to, &buffer[start..rival.last_byte], calls).await?;
                start = rival.last_byte;
                rivals.admit(&rival).await;
                self.admit(caller, demand.is_busy()).await?;
            }
            write_calls(&mut to, &buffer[start..], calls).await?;
        }
        Ok(())
    }

    /// `delivered` gets the number of those that are on their way to the user, and the time of the last one.
    async fn pass_replies(
        &self,
        caller: Caller,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        replies: &mut Scanner,
        rivals: &InProgress,
        demand: &ConnectionDemand<'_>,
        delivered: &watch::Sender<(u64, Instant)>,
    ) -> anyhow::Result<()> {
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        while fill(&mut from, &mut buffer).await? {
            replies.scan(&buffer, |reply| rivals.note_reply(&reply));
            self.records.until_saved().await?;
            self.admit(caller, demand.is_busy()).await?;
            to.write_all(&buffer).await?;
            to.flush().await?;
            demand.note_delivered(replies.count);
            delivered.send_replace((replies.count, Instant::now()));
        }
        Ok(())
    }

    async fn until(&self, holds: impl Fn(&Gate) -> bool) {
        // The gate is also gone when the server has ended.
        drop(self.gate.clone().wait_for(holds).await);
    }
}

async fn write_calls(to: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8], calls: &mut Scanner) -> io::Result<()> {
    while !bytes.is_empty() {
        let (written, rest) = bytes.split_at(to.write(bytes).await?);
        calls.count_in(written);
        bytes = rest;
    }
    Ok(())
}

/// Reads all that has arrived, as far as it fits. TLS gives only one record at a time. False at the end of the stream.
async fn fill(from: &mut (impl AsyncRead + Unpin), buffer: &mut Vec<u8>) -> io::Result<bool> {
    buffer.clear();
    let mut length = from.read_buf(buffer).await?;
    while length > 0 && buffer.len() < BUFFER_BYTES {
        length = from.read_buf(buffer).now_or_never().unwrap_or(Ok(0))?;
    }
    Ok(!buffer.is_empty())
}

/// Passes bytes on without any check.
pub(super) async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> anyhow::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while fill(&mut from, &mut buffer).await? {
        to.write_all(&buffer).await?;
        to.flush().await?;
    }
    Ok(())
}

/// The user's kernel sends these calls again, to the next server.
async fn discard(mut from: impl AsyncRead + Unpin) -> anyhow::Result<()> {
    Ok(tokio::io::copy(&mut from, &mut tokio::io::sink()).await.map(drop)?)
}

/// A user's connection to the NFS server.
pub(super) struct Connection {
    endpoint: Arc<Endpoint>,
    caller: Caller,
    server: TcpStream,
    _place: OwnedSemaphorePermit,
}

impl Connection {
    /// If this is cancelled, the user counts as unfinished until the server ends.
    pub(super) async fn relay(mut self, user: impl AsyncRead + AsyncWrite) -> anyhow::Result<()> {
        let caller = self.caller;
        let key = (caller.sdc, caller.since);
        self.endpoint.unfinished.send_modify(|all| *all.entry(key).or_default() += 1);
        let (mut calls, mut replies) = (Scanner::new(CALL), Scanner::new(REPLY));
        let endpoint = self.endpoint.clone();
        let result = tokio::select! {
            result = self.exchange(user, &mut calls, &mut replies) => result,
            () = endpoint.until(|gate| gate.access(caller).is_none()) => Ok(()),
        };
        timeout(Duration::from_millis(DRAIN_MS), self.drain(calls.count, replies)).await??;
        self.endpoint.unfinished.send_modify(|all| {
            all.entry(key).and_modify(|count| *count -= 1);
            all.retain(|_, count| *count > 0);
        });
        result
    }

    /// Ends when either side does, or when a closing server has answered all calls.
    async fn exchange(
        &mut self,
        user: impl AsyncRead + AsyncWrite,
        calls: &mut Scanner,
        replies: &mut Scanner,
    ) -> anyhow::Result<()> {
        let (endpoint, caller, delivered) = (&self.endpoint, self.caller, watch::Sender::new((0, Instant::now())));
        let (mut from_user, mut to_user) = tokio::io::split(user);
        let (from_server, to_server) = self.server.split();
        let (rivals, demand) = (InProgress::default(), ConnectionDemand::new(&endpoint.demand));
        let calling = async {
            tokio::select! {
                biased;
                () = endpoint.until(|gate| gate.is_closing) => {}
                ended = endpoint.pass_calls(caller, &mut from_user, to_server, calls, &rivals, &demand) => return ended,
            }
            let mut delivered = delivered.subscribe();
            tokio::select! {
                _ = delivered.wait_for(|(count, _)| *count >= calls.count) => Ok(()),
                ended = discard(&mut from_user) => ended,
            }
        };
        let replying = endpoint.pass_replies(caller, from_server, &mut to_user, replies, &rivals, &demand, &delivered);
        tokio::select! {
            ended = calling => ended?,
            ended = replying => return ended,
        }
        if caller.serial.is_some() && endpoint.gate.borrow().is_closing {
            // The other host closes its side when it has all replies. A reset before that would destroy them.
            let deadline = delivered.borrow().1 + Duration::from_millis(FINISH_MS);
            to_user.shutdown().await?;
            timeout_at(deadline, discard(from_user)).await.context("the user is silent")??;
        }
        Ok(())
    }

    async fn drain(&mut self, calls: u64, mut replies: Scanner) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        while replies.count < calls {
            match self.server.read(&mut buffer).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                length => replies.count_in(&buffer[..length]),
            }
        }
        Ok(())
    }
}
