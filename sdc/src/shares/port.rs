//! Connections between the data clients of a share. Both sides show their certificates of the system.
//!
//! The user sends four numbers: the version, the volume, the owner's mapping, and when it became a user. The owner
//! answers with the version once it serves. All that follows is NFS.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use mdm_api::control::PeerRole;
use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::share::{PORT, ShareRoute};
use mdm_client::pki;
use mdm_net::admission::{Strangers, next_caller};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::rustls::CommonState;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::relay::{BUFFER_BYTES, Caller, Connection};
use crate::manager::Manager;

const VERSION: u64 = 1;
const STRANGERS_MAX: usize = 256;
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Stream = TlsStream<BufReader<TcpStream>>;

/// Where this host serves its shares. It closes with this value.
pub(super) struct Port {
    number: u16,
    _task: JoinSet<()>,
}

impl Port {
    /// Takes any port if another program has the usual one. Users learn it from the leader.
    pub(super) fn open(manager: Arc<Manager>) -> io::Result<Self> {
        let addresses = |port| [SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)), (Ipv4Addr::UNSPECIFIED, port).into()];
        let listener = std::net::TcpListener::bind([PORT, 0].map(addresses).as_flattened())?;
        listener.set_nonblocking(true)?;
        let number = listener.local_addr()?.port();
        let mut task = JoinSet::new();
        task.spawn(serve(TcpListener::from_std(listener)?, manager));
        Ok(Self { number, _task: task })
    }

    pub(super) fn number(&self) -> u16 {
        self.number
    }
}

async fn serve(listener: TcpListener, manager: Arc<Manager>) {
    let strangers = Strangers::new(STRANGERS_MAX, HANDSHAKE_TIMEOUT);
    loop {
        let (stream, address) = next_caller(|| listener.accept()).await;
        let stranger = strangers.enter(address.ip().to_canonical()).await;
        let manager = manager.clone();
        let relay = async move {
            let (connection, stream) = stranger.during(accept(&manager, stream)).await??;
            drop(stranger);
            connection.relay(stream).await
        };
        tokio::spawn(async move {
            if let Err(error) = relay.await {
                tracing::debug!(%address, %error, "a connection to a share was refused, or has ended");
            }
        });
    }
}

async fn accept(manager: &Manager, stream: TcpStream) -> anyhow::Result<(Connection, Stream)> {
    let identity = manager.link().identity().context("this host has no certificate")?;
    let mut stream = TlsAcceptor::from(pki::server_config(&identity)?).accept(prepare(stream)?).await?;
    let (sdc, serial) = certified(stream.get_ref().1)?;
    ensure!(stream.read_u64().await? == VERSION, "the caller has an unknown version");
    let volume = VolumeId(stream.read_u64().await?);
    let mapped = AttachGeneration(stream.read_u64().await?);
    let caller = Caller { sdc, since: Revision(stream.read_u64().await?), serial: Some(serial) };
    let connection = connect_here(manager, volume, mapped, caller).await?;
    stream.write_u64(VERSION).await?;
    stream.flush().await?;
    Ok((connection, stream.into()))
}

/// Connects to a share that this host serves.
pub(super) async fn connect_here(
    manager: &Manager,
    volume: VolumeId,
    mapped: AttachGeneration,
    caller: Caller,
) -> anyhow::Result<Connection> {
    let endpoint = manager.shares().table().owners.get(&(volume, mapped)).and_then(|owner| owner.endpoint());
    endpoint.context("its server does not run")?.connect(caller).await
}

/// Connects to a share that another host serves.
pub(super) async fn call(
    manager: &Manager,
    volume: VolumeId,
    since: Revision,
    route: &ShareRoute,
) -> anyhow::Result<Stream> {
    let identity = manager.link().identity().context("this host has no certificate")?;
    let connector = TlsConnector::from(pki::client_config(&identity.authority_pem, Some(&identity))?);
    let stream = mdm_net::resolve::connect(route.address.as_ref().context("it has no address yet")?).await?;
    let name = pki::role_dns(PeerRole::Sdc(route.owner.sdc)).try_into()?;
    let mut stream = connector.connect(name, prepare(stream)?).await?;
    let (sdc, serial) = certified(stream.get_ref().1)?;
    ensure!(route.owner.holds(sdc, serial), "another host answers there");
    stream.write_all([VERSION, volume.0, route.mapped.0, since.0].map(u64::to_be_bytes).as_flattened()).await?;
    stream.flush().await?;
    ensure!(stream.read_u64().await.is_ok_and(|version| version == VERSION), "it does not serve this host yet");
    Ok(stream.into())
}

fn prepare(stream: TcpStream) -> io::Result<BufReader<TcpStream>> {
    mdm_net::tune(&stream)?;
    mdm_net::tolerate_stall(&stream, Duration::from_millis(mdm_api::share::LEASE_MS))?;
    Ok(BufReader::with_capacity(BUFFER_BYTES, stream))
}

/// The data client at the other end, and the number of its certificate.
fn certified(tls: &CommonState) -> anyhow::Result<(SdcId, u64)> {
    match tls.peer_certificates().and_then(<[_]>::first).and_then(pki::certified) {
        Some(pki::Facts { role: PeerRole::Sdc(sdc), serial, .. }) => Ok((sdc, serial)),
        _ => bail!("the other side is no data client of this system"),
    }
}
