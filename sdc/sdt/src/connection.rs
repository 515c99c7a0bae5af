//! The socket of one queue.

use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use mdm_net::admission::{MustGo, Stranger};
use sdc_nvme::limits::DATA_MS;
use sdc_nvme::target::{ConnectionId, Event};
use sdc_nvme::wire::{Decoder, Outbox, Pdu};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::server::{Server, State};

/// While more than this waits to be sent, nothing more is read.
const UNSENT_BYTES_MAX: usize = 1 << 20;
/// The room for one read from a host, and for all input of a stranger.
const READ_BYTES: usize = 256 << 10;
const READ_BYTES_MIN: usize = 16 << 10;
const SLICES_MAX: usize = 128;

/// What the core has decided about a connection.
#[derive(Default)]
pub(crate) struct Output {
    outbox: Outbox,
    is_admitted: bool,
    is_closed: bool,
    changed: Arc<Notify>,
}

impl Output {
    pub(crate) fn send(&mut self, pdu: Pdu) {
        if self.is_empty() {
            self.changed.notify_one();
        }
        self.outbox.push(pdu);
    }

    pub(crate) fn admit(&mut self) {
        self.is_admitted = true;
        self.changed.notify_one();
    }

    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        self.changed.notify_one();
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.outbox.has_remaining()
    }

    fn takes_input(&self) -> bool {
        !self.is_closed && self.outbox.remaining() <= if self.is_admitted { UNSENT_BYTES_MAX } else { 0 }
    }

    /// Writes as much as the socket takes. True if it took any.
    fn write_to(&mut self, stream: &TcpStream) -> io::Result<bool> {
        let before = self.outbox.remaining();
        while !self.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let count = self.outbox.chunks_vectored(&mut slices);
            match stream.try_write_vectored(&slices[..count]) {
                Ok(written) => self.outbox.advance(written),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(self.outbox.remaining() < before)
    }
}

struct Connection {
    server: Arc<Server>,
    id: ConnectionId,
    decoder: Decoder,
    input: BytesMut,
    stranger: Option<Stranger>,
    /// Since when the socket has taken nothing of what waits.
    blocked_since: Option<Instant>,
}

pub(crate) async fn serve(server: Arc<Server>, id: ConnectionId, stream: TcpStream, stranger: Stranger) {
    let (decoder, stranger) = (Decoder::of_host(), Some(stranger));
    let mut connection = Connection { server, id, decoder, input: BytesMut::new(), stranger, blocked_since: None };
    if let Err(error) = connection.run(stream).await {
        tracing::debug!(%error, "a connection has ended");
    }
    let mut state = connection.server.lock();
    state.outputs.remove(&id);
    state.handle(&connection.server, Event::Closed(id));
}

impl Connection {
    async fn run(&mut self, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (from, to) = (stream.peer_addr()?.ip().to_canonical(), stream.local_addr()?);
        let changed = self.server.lock().outputs.entry(self.id).or_default().changed.clone();
        self.server.handle(Event::Accepted { connection: self.id, from, to });
        let (mut reader, writer) = stream.split();
        while let Some(takes_input) = self.exchange(writer.as_ref())? {
            self.make_room()?;
            let blocked = async {
                let deadline = self.blocked_since? + Duration::from_millis(DATA_MS);
                Some(tokio::time::timeout_at(deadline, writer.writable()).await)
            };
            let evicted = async { Some::<MustGo>(self.stranger.as_ref()?.must_go().await) };
            tokio::select! {
                biased;
                Some(reason) = evicted => return Err(io::Error::other(reason)),
                Some(writable) = blocked => writable??,
                read = reader.read_buf(&mut self.input), if takes_input => {
                    if read? == 0 {
                        break;
                    }
                }
                () = changed.notified() => {}
            }
        }
        Ok(())
    }

    fn make_room(&mut self) -> io::Result<()> {
        if self.stranger.is_some() {
            let room = READ_BYTES_MIN.checked_sub(self.input.len()).filter(|room| *room > 0);
            self.input.reserve(room.ok_or_else(|| io::Error::other("too much input before Connect"))?);
        } else if self.input.capacity() - self.input.len() < READ_BYTES_MIN {
            self.input.reserve(READ_BYTES);
        }
        Ok(())
    }

    /// Hands the input to the core, and its output to the socket. Returns whether more input is wanted; `None` if the connection ends.
    fn exchange(&mut self, stream: &TcpStream) -> io::Result<Option<bool>> {
        let server = self.server.clone();
        let mut state = server.lock();
        loop {
            let is_input_left = self.decode(&mut state);
            let Some(output) = state.outputs.get_mut(&self.id) else { return Ok(None) };
            let has_written = output.write_to(stream)?;
            if output.is_closed {
                return Ok(None);
            }
            if output.is_admitted {
                self.stranger = None;
            }
            let (is_empty, takes_input) = (output.is_empty(), output.takes_input());
            self.blocked_since = self.blocked_since.filter(|_| !has_written).or_else(|| (!is_empty).then(Instant::now));
            if has_written && is_empty {
                state.handle(&server, Event::Flushed(self.id));
            }
            if !(is_input_left && takes_input) {
                return Ok(Some(takes_input));
            }
        }
    }

    /// True if it stopped because too much output waits.
    fn decode(&mut self, state: &mut State) -> bool {
        while state.outputs.get(&self.id).is_some_and(Output::takes_input) {
            match self.decoder.decode(&mut self.input) {
                Ok(Some(pdu)) => state.handle(&self.server, Event::Received(self.id, pdu)),
                Ok(None) => return false,
                Err(fatal) => {
                    state.handle(&self.server, Event::Malformed(self.id, fatal));
                    return false;
                }
            }
        }
        true
    }
}
