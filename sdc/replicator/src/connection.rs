//! A connection between two replicators. Each side checks the other's certificate against the authority of one peer.

use std::io::{self, ErrorKind};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use mdm_api::ids::{GroupId, PeerId};
use mdm_api::replication::{CutId, Peer};
use mdm_client::pki::{self, Identity};
use prometheus::IntCounter;
use replicator_core::protocol::{MESSAGE_BYTES_MAX, Message};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::state::State;

/// A connection ends if no byte moves for so long.
pub(crate) const SILENCE: Duration = Duration::from_secs(10);

/// A handshake takes three round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Reader {
    stream: ReadHalf<TlsStream<TcpStream>>,
    bytes: IntCounter,
}

pub(crate) struct Writer {
    stream: WriteHalf<TlsStream<TcpStream>>,
    bytes: IntCounter,
}

async fn in_time<T>(io: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(SILENCE, io).await.unwrap_or_else(|_| Err(io::Error::new(ErrorKind::TimedOut, "it does not respond")))
}

impl Reader {
    pub(crate) async fn next(&mut self) -> anyhow::Result<Message> {
        let length = in_time(self.stream.read_u32_le()).await.map_err(explain)? as usize;
        ensure!(length <= MESSAGE_BYTES_MAX, "it has sent a message of {length} bytes, which is too long");
        // A slow line needs longer for the whole, and memory is taken only for what has arrived.
        let mut bytes = Vec::with_capacity(length.min(2 << 20));
        while bytes.len() < length {
            let mut rest = (&mut self.stream).take((length - bytes.len()) as u64);
            ensure!(in_time(rest.read_buf(&mut bytes)).await.map_err(explain)? > 0, "it has closed the connection");
        }
        self.bytes.inc_by(4 + length as u64);
        Message::decode(&bytes).context("it has sent a message that this release cannot read")
    }
}

impl Writer {
    pub(crate) async fn send(&mut self, message: &Message) -> anyhow::Result<()> {
        self.send_encoded(&message.encode()).await
    }

    pub(crate) async fn send_encoded(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        for piece in bytes.chunks(64 << 10) {
            in_time(self.stream.write_all(piece)).await.map_err(explain)?;
            self.bytes.inc_by(piece.len() as u64);
        }
        in_time(self.stream.flush()).await.map_err(explain)
    }
}

/// What TLS reports, in words that name the remedy.
fn explain(error: io::Error) -> anyhow::Error {
    use tokio_rustls::rustls::Error as Tls;
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(Tls::InvalidCertificate(cause)) => {
            anyhow!(
                "its certificate is not that of this peer's replicator ({cause}): check the address, or run `scli peer set --authority` here"
            )
        }
        Some(Tls::AlertReceived(_)) => {
            anyhow!("it refuses this system's certificate: run `scli peer add`, or `scli peer set --authority`, there")
        }
        _ if error.kind() == ErrorKind::UnexpectedEof => anyhow!("it has closed the connection"),
        _ => error.into(),
    }
}

fn split(state: &State, peer: &Peer, stream: TlsStream<TcpStream>) -> (Reader, Writer) {
    let (reader, writer) = tokio::io::split(stream);
    let bytes = |direction| state.metrics.line_bytes.with_label_values(&[peer.name.as_str(), direction]);
    (Reader { stream: reader, bytes: bytes("received") }, Writer { stream: writer, bytes: bytes("sent") })
}

fn identity(state: &State) -> anyhow::Result<Identity> {
    state.host.link.identity().context("this replicator has no certificate")
}

/// Connects to one of a peer's replicators, for news or for a cut.
pub(crate) async fn call(
    state: &State,
    peer: PeerId,
    address: &str,
    cut: Option<(GroupId, CutId)>,
) -> anyhow::Result<(Reader, Writer)> {
    let peer = state.peer(peer).context("the peer was removed")?;
    let connector = TlsConnector::from(pki::client_config(&peer.authority_pem, Some(&identity(state)?))?);
    let connect = async {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let stream = connector.connect(ServerName::try_from(pki::REPLICATOR_DNS)?, socket).await.map_err(explain)?;
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        ensure!(leaf.is_some_and(pki::is_replicator), "its certificate is not that of a replicator");
        Ok(stream)
    };
    let stream = timeout(HANDSHAKE_TIMEOUT, connect).await.map_err(|_| anyhow!("it does not respond"))??;
    let (mut reader, mut writer) = split(state, &peer, stream.into());
    writer.send(&Message::hello(cut)).await?;
    match reader.next().await? {
        Message::Welcome => Ok((reader, writer)),
        Message::Refused(reason) => bail!("{reason}"),
        _ => bail!("it does not answer the greeting"),
    }
}

/// A caller gets nothing unless the authority of a peer has certified it as a replicator.
pub(crate) async fn accept(state: &State, socket: TcpStream) -> anyhow::Result<(Peer, Reader, Writer)> {
    let peers = Vec::from_iter(state.relay.borrow().briefing().peers.iter().map(|own| own.peer.clone()));
    let own = identity(state)?;
    // With its own authority among them, TLS can refuse in words even while there is no peer.
    let authority_pem = peers
        .iter()
        .map(|peer| peer.authority_pem.as_str())
        .filter(|pem| pki::are_roots(pem))
        .chain([own.authority_pem.as_str()])
        .collect();
    let acceptor = TlsAcceptor::from(pki::server_config(&Identity { authority_pem, ..own })?);
    socket.set_nodelay(true)?;
    let stream = acceptor.accept(socket).await?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let peer = peers.into_iter().find(|peer| pki::is_replicator_of(&peer.authority_pem, chain));
    let peer = peer.context("its certificate is not that of a peer's replicator, or has expired")?;
    let (reader, writer) = split(state, &peer, stream.into());
    Ok((peer, reader, writer))
}
