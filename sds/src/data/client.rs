//! A client's connection after the handshake. Anybody can get this far: until one of its tickets is accepted, the connection is a
//! stranger (unauthenticated), and only the small frames that open a volume are read from it.
//!
//! What a client may have under way is bounded: beyond that its socket is simply not read, and it waits.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mdm_api::frame::{FrameBounds, FrameKind};
use mdm_api::ids::SdcId;
use mdm_api::model::Transport;
use mdm_api::ticket::Nonce;
use mdm_net::admission::Stranger;
use sds_api::client::{CONNECTION_BYTES_MAX, CONNECTION_REQUESTS_MAX, ClientReply, ClientRequest};
use sds_api::client_codec::CLIENT_BOUNDS;
use sds_api::id_table::IdTable;
use sds_api::open::{OPEN_BOUNDS, OPEN_BYTES_MAX, OpenMessage};
use sds_node::{ClientOpen, Event};
use tokio::sync::Notify;

use super::shared::Shared;
use super::socket::{Frame, FrameReader, Socket};
use mdm_net::clock;

const BOUNDS: FrameBounds = FrameBounds {
    header_bytes_max: if OPEN_BYTES_MAX > CLIENT_BOUNDS.header_bytes_max {
        OPEN_BYTES_MAX
    } else {
        CLIENT_BOUNDS.header_bytes_max
    },
    payload_bytes_max: CLIENT_BOUNDS.payload_bytes_max,
};

/// A client's connection.
pub(crate) struct Client {
    socket: Rc<Socket>,
    under_way: RefCell<IdTable<usize>>,
    bytes: Cell<usize>,
    /// Memory for the header of an answer.
    header: RefCell<Vec<u8>>,
    /// A ticket was accepted.
    is_known: Cell<bool>,
    becomes_known: Notify,
}

impl Client {
    /// Sends an answer.
    pub(crate) fn reply(&self, shared: &Shared, reply: &ClientReply) {
        let mut header = self.header.borrow_mut();
        header.clear();
        reply.encode_header(&mut header);
        self.socket.queue(FrameKind::ClientReply, &header, reply.payload());
        if let Some(bytes) = self.under_way.borrow_mut().remove(reply.tag) {
            self.bytes.set(self.bytes.get().saturating_sub(bytes));
            self.socket.made_room();
        }
        shared.touch(&self.socket);
    }

    /// Sends a message of the opening.
    pub(crate) fn send(&self, shared: &Shared, message: &OpenMessage) {
        self.socket.queue(FrameKind::DataOpen, &message.encode(), &[]);
        shared.touch(&self.socket);
    }

    /// Ends the connection with the reason.
    pub(crate) fn refuse(&self, text: String) {
        self.socket.queue(FrameKind::DataOpen, &OpenMessage::Refused { text }.encode(), &[]);
        self.socket.flush();
        self.socket.close();
    }

    /// A ticket of this client was accepted.
    pub(crate) fn let_in(&self) {
        if !self.is_known.replace(true) {
            self.becomes_known.notify_one();
        }
    }

    fn bounds(&self) -> FrameBounds {
        if self.is_known.get() { BOUNDS } else { OPEN_BOUNDS }
    }

    /// What protects its connection.
    pub(crate) fn transport(&self) -> Transport {
        self.socket.transport()
    }

    fn is_full(&self) -> bool {
        self.bytes.get() >= CONNECTION_BYTES_MAX
            || self.under_way.borrow().len() >= CONNECTION_REQUESTS_MAX
            || self.socket.out_bytes() >= CONNECTION_BYTES_MAX
    }

    fn began(&self, request: &ClientRequest) {
        let bytes = request.operation.held_bytes();
        let mut under_way = self.under_way.borrow_mut();
        if under_way.get(request.tag).is_none() {
            under_way.insert(request.tag, bytes);
            self.bytes.set(self.bytes.get() + bytes);
        }
    }
}

/// Serves a client that is `sdc` by its handshake, until the connection ends.
pub(crate) async fn serve(
    shared: &Rc<Shared>,
    socket: Rc<Socket>,
    reader: FrameReader,
    sdc: SdcId,
    nonces: (Nonce, Nonce),
    stranger: Stranger,
) {
    let connection = shared.next_connection.get();
    shared.next_connection.set(connection + 1);
    let client = Rc::new(Client {
        socket,
        under_way: RefCell::default(),
        bytes: Cell::new(0),
        header: RefCell::default(),
        is_known: Cell::new(false),
        becomes_known: Notify::new(),
    });
    shared.clients.borrow_mut().insert(connection, client.clone());
    tokio::select! {
        biased;
        () = listen(shared, &client, reader, (connection, sdc), nonces) => {}
        why = stranger.stays(&client.becomes_known, &shared.places.clients) => {
            tracing::debug!(%sdc, %why, "closing a client connection");
            client.refuse(why.to_string());
        }
    }
    client.socket.close();
    shared.clients.borrow_mut().remove(&connection);
    shared.push(Event::ClientGone { connection });
}

async fn listen(
    shared: &Shared,
    client: &Client,
    mut reader: FrameReader,
    (connection, sdc): (u64, SdcId),
    nonces: (Nonce, Nonce),
) {
    loop {
        if client.is_full() {
            // A group may be unavailable for hours: a client that disconnects meanwhile must not keep its connection slot.
            tokio::select! {
                () = room(client) => {}
                () = client.socket.hung_up() => return,
            }
        }
        match reader.next(|| client.bounds()).await {
            Ok(Some(frame)) if frame.kind != FrameKind::DataOpen && !client.is_known.get() => {
                return client.refuse("a request arrived before a volume was opened".to_owned());
            }
            Ok(Some(frame)) => match event(connection, sdc, &nonces, frame) {
                Ok(event) => {
                    if let Event::ClientRequest { request, .. } = &event {
                        client.began(request);
                    }
                    shared.push_slowly(event).await;
                }
                Err(text) => {
                    tracing::warn!(%sdc, text, "protocol error from a client");
                    return client.refuse(text);
                }
            },
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(%sdc, %error, "a client connection failed");
                if error.is_ours() {
                    client.refuse(error.to_string());
                }
                return;
            }
        }
    }
}

async fn room(client: &Client) {
    while client.is_full() && !client.socket.is_closed() {
        client.socket.room().await;
    }
}

fn event(connection: u64, sdc: SdcId, nonces: &(Nonce, Nonce), frame: Frame) -> Result<Event, String> {
    match frame.kind {
        FrameKind::ClientRequest => {
            let request = ClientRequest::decode(&frame.header, frame.payload).map_err(|error| error.to_string())?;
            Ok(Event::ClientRequest { connection, request })
        }
        FrameKind::DataOpen => match OpenMessage::decode(&frame.header).map_err(|error| error.to_string())? {
            OpenMessage::Open { request, ticket, proof } => Ok(Event::ClientOpen(ClientOpen {
                connection,
                sdc,
                request,
                ticket,
                proof,
                server_nonce: nonces.0,
                client_nonce: nonces.1,
                now_s: clock::wall_s(),
            })),
            OpenMessage::Close { handle } => Ok(Event::ClientClose { connection, handle }),
            _ => Err("unexpected handshake message".to_owned()),
        },
        other => Err(format!("unexpected frame of kind {other:?} from a client")),
    }
}
