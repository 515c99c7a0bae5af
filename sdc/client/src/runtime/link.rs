//! The connection to one data server, shared by the client's volumes of one pool: being made, or up.
//!
//! Always true: a session has an opening under way, or a handle, or neither; when a link is dropped, none of its answers is
//! delivered afterwards.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use mdm_api::epoch::Nanos;
use mdm_api::frame::FrameKind;
use mdm_api::model::Transport;
use mdm_api::ticket::Credential;
use mdm_net::gate::Gate;
use sds_api::client::{ClientAnswer, ClientReply, ClientRequest};
use sds_api::client_codec::CLIENT_BOUNDS;
use sds_api::open::{OpenMessage, OpenRefusal};

use super::clock;
use super::connect::{ConnectError, Wire};
use super::window::Window;

/// Answers that one link delivers before others have their turn.
const FRAMES_PER_TURN: usize = 64;
/// Frames that may wait to be written: what all sessions can have under way, and some. Beyond, the link is stuck.
const FRAMES_MAX: usize = 1 << 16;

/// What happens on a link.
pub(super) enum LinkEvent {
    /// It is up: what waits for it can be opened.
    Up,
    /// An answer.
    Reply(ClientReply),
    /// A volume is open.
    Opened { session_index: u16, handle: u32 },
    /// A volume is not.
    OpenRefused { session_index: u16, code: OpenRefusal, text: String },
    /// It is lost, or could not be made.
    Lost(ConnectError),
}

struct OpeningUnderWay {
    session_index: u16,
    credential: Credential,
    at: Nanos,
}

type Connecting = Pin<Box<dyn Future<Output = Result<Wire, ConnectError>> + Send>>;

enum State {
    Connecting(Connecting),
    Up(Box<Wire>),
}

pub(super) struct Link {
    state: State,
    /// What protects its data.
    pub transport: Transport,
    /// Sessions, by index, that wait for the link to come up.
    pub waiting: Vec<u16>,
    openings: BTreeMap<u32, OpeningUnderWay>,
    next_request: u32,
    handles: BTreeMap<u16, u32>,
    pub last_received: Nanos,
    header: Vec<u8>,
    window: Window,
    /// Open when there is something to write, or the connection has news.
    gate: Gate,
}

impl Link {
    pub fn new(connecting: Connecting, transport: Transport, now: Nanos) -> Self {
        Self {
            state: State::Connecting(connecting),
            transport,
            waiting: Vec::new(),
            openings: BTreeMap::new(),
            next_request: 0,
            handles: BTreeMap::new(),
            last_received: now,
            header: Vec::new(),
            window: Window::new(),
            gate: Gate::default(),
        }
    }

    pub fn is_up(&self) -> bool {
        matches!(self.state, State::Up(_))
    }

    /// True if the server runs on this host.
    pub fn is_local(&self) -> bool {
        matches!(&self.state, State::Up(wire) if wire.is_local)
    }

    /// True if no volume uses it.
    pub fn is_unused(&self) -> bool {
        self.waiting.is_empty() && self.openings.is_empty() && self.handles.is_empty()
    }

    /// The oldest opening that is not answered.
    pub fn oldest_opening(&self) -> Option<Nanos> {
        self.openings.values().map(|opening| opening.at).min()
    }

    /// Asks the server to open a volume. The link must be up.
    pub fn open(&mut self, session_index: u16, credential: Credential, now: Nanos) {
        let State::Up(wire) = &mut self.state else { return };
        self.next_request += 1;
        self.gate.open();
        wire.push_open(self.next_request, &credential);
        self.handles.remove(&session_index);
        self.openings.insert(self.next_request, OpeningUnderWay { session_index, credential, at: now });
    }

    /// Queues a request. Dropped while the link is not up: its sender learns of that anyway.
    pub fn send(&mut self, request: &ClientRequest) {
        if self.is_up() && self.window.admit(request) {
            self.push(request);
        }
    }

    fn push(&mut self, request: &ClientRequest) {
        let State::Up(wire) = &mut self.state else { return };
        self.gate.open();
        self.header.clear();
        request.encode_header(&mut self.header);
        wire.writer.push(FrameKind::ClientRequest, &self.header, [request.payload()]);
    }

    /// The session is done with the server.
    pub fn close(&mut self, session_index: u16) {
        self.waiting.retain(|waiting| *waiting != session_index);
        self.window.close(session_index);
        self.openings.retain(|_, opening| opening.session_index != session_index);
        if let (Some(handle), State::Up(wire)) = (self.handles.remove(&session_index), &mut self.state) {
            self.gate.open();
            wire.writer.push(FrameKind::DataOpen, &OpenMessage::Close { handle }.encode(), []);
        }
    }

    /// Writes what is queued and collects what has come. `Ready` if there may be more at once.
    pub fn drive(&mut self, cx: &Context<'_>, out: &mut Vec<LinkEvent>) -> Poll<()> {
        let Some(pass) = self.gate.pass(cx) else { return Poll::Pending };
        let cx = &mut Context::from_waker(&pass);
        let polled = match self.flush(cx) {
            Ok(()) => self.poll(cx, out),
            Err(error) => {
                out.push(LinkEvent::Lost(error));
                Poll::Ready(())
            }
        };
        if polled.is_ready() {
            self.gate.open();
        }
        polled
    }

    /// Writes what is queued, as far as the socket takes it.
    fn flush(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectError> {
        let State::Up(wire) = &mut self.state else { return Ok(()) };
        if wire.writer.frames() > FRAMES_MAX {
            return Err(ConnectError::Io(io::ErrorKind::TimedOut.into()));
        }
        let wire = &mut **wire;
        match wire.writer.poll_flush(cx, &mut wire.stream) {
            Poll::Ready(Err(error)) => Err(error.into()),
            Poll::Ready(Ok(())) | Poll::Pending => Ok(()),
        }
    }

    /// Collects what has come, at most one turn's worth. `Pending` once there is nothing more at the moment.
    fn poll(&mut self, cx: &mut Context<'_>, out: &mut Vec<LinkEvent>) -> Poll<()> {
        if let State::Connecting(connecting) = &mut self.state {
            match connecting.as_mut().poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(wire)) => {
                    self.last_received = clock::now();
                    self.state = State::Up(Box::new(wire));
                    out.push(LinkEvent::Up);
                }
                Poll::Ready(Err(error)) => out.push(LinkEvent::Lost(error)),
            }
            return Poll::Ready(());
        }
        for count in 0..FRAMES_PER_TURN {
            match self.poll_event(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(event)) => {
                    if count == 0 {
                        self.last_received = clock::now();
                    }
                    out.extend(event);
                }
                Poll::Ready(Err(error)) => {
                    out.push(LinkEvent::Lost(error));
                    break;
                }
            }
        }
        Poll::Ready(())
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<LinkEvent>, ConnectError>> {
        let State::Up(wire) = &mut self.state else { return Poll::Pending };
        let wire = &mut **wire;
        let frame = match wire.reader.poll_frame(cx, &mut wire.stream, CLIENT_BOUNDS) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Ok(Some(frame))) => frame,
            Poll::Ready(Ok(None)) => return Poll::Ready(Err(io::Error::from(io::ErrorKind::ConnectionReset).into())),
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
        };
        Poll::Ready(self.take_in(frame))
    }

    fn take_in(&mut self, (kind, payload): (FrameKind, Bytes)) -> Result<Option<LinkEvent>, ConnectError> {
        let State::Up(wire) = &mut self.state else { return Ok(None) };
        match kind {
            FrameKind::ClientReply => {
                let reply = ClientReply::decode(wire.reader.header(), payload).map_err(io::Error::other)?;
                if !matches!(reply.result, Ok(ClientAnswer::Data { .. })) {
                    self.window.answered(reply.tag);
                    while let Some(request) = self.window.release() {
                        self.push(&request);
                    }
                }
                Ok(Some(LinkEvent::Reply(reply)))
            }
            FrameKind::DataOpen => {
                let message = OpenMessage::decode(wire.reader.header()).map_err(io::Error::other)?;
                self.take_in_opening(message)
            }
            _ => Err(ConnectError::Protocol),
        }
    }

    fn take_in_opening(&mut self, message: OpenMessage) -> Result<Option<LinkEvent>, ConnectError> {
        match message {
            OpenMessage::Opened { request, handle, proof } => {
                // An answer to an opening that was closed meanwhile is nobody's; the handle is given back.
                let State::Up(wire) = &mut self.state else { return Ok(None) };
                let Some(opening) = self.openings.remove(&request) else {
                    self.gate.open();
                    wire.writer.push(FrameKind::DataOpen, &OpenMessage::Close { handle }.encode(), []);
                    return Ok(None);
                };
                if !wire.proves(&opening.credential, &proof) {
                    return Err(ConnectError::OtherServer(
                        "it does not have the key of the protection domain".to_owned(),
                    ));
                }
                self.handles.insert(opening.session_index, handle);
                Ok(Some(LinkEvent::Opened { session_index: opening.session_index, handle }))
            }
            OpenMessage::OpenRefused { request, code, text } => {
                let opening = self.openings.remove(&request);
                Ok(opening.map(|opening| LinkEvent::OpenRefused { session_index: opening.session_index, code, text }))
            }
            OpenMessage::Refused { text } => Err(ConnectError::Refused(text)),
            _ => Err(ConnectError::Protocol),
        }
    }
}
