//! Accepts connections on both ports. Each starts in an unauthenticated slot, and moves to a slot for its kind once authenticated.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use mdm_api::control::PeerRole;
use mdm_api::error::CommandError;
use mdm_api::frame::FrameKind;
use mdm_net::admission::{MustGo, Stranger, next_caller};
use mdm_node::{Certificate, Event};
use mdm_raft::limits::MAX_MESSAGE_BYTES;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::connection;
use crate::event_loop::Input;
use crate::handshake::{Caller, Handshake, Port};
use crate::places::Places;

/// What a port's callers are led to.
#[derive(Clone)]
pub(crate) struct Inside {
    pub(crate) handshake: Handshake,
    pub(crate) inbox: mpsc::Sender<Input>,
    pub(crate) peers: mpsc::Sender<Event>,
    /// The runtime of the member's thread.
    pub(crate) member: Handle,
}

/// How often it is checked whether a member that is connected may still be.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Accepts callers until the process ends.
pub(crate) async fn accept(listener: TcpListener, port: Port, places: Places, inside: Inside) {
    loop {
        let (stream, address) = next_caller(|| listener.accept()).await;
        let stranger = places.strangers.enter(address.ip()).await;
        let (places, inside) = (places.clone(), inside.clone());
        tokio::spawn(async move {
            let strangers = places.strangers.clone();
            if let Err(error) = serve((stream, address), port, (stranger, places), inside).await
                && strangers.may_log()
            {
                tracing::info!(%address, error = %format!("{error:#}"), "connection rejected");
            }
        });
    }
}

async fn serve(
    (stream, address): (TcpStream, SocketAddr),
    port: Port,
    (stranger, places): (Stranger, Places),
    inside: Inside,
) -> anyhow::Result<()> {
    let caller = stranger.during(inside.handshake.accept(stream, port)).await??;
    let host = address.ip().to_canonical().to_string();
    // A certificate went with every other handshake.
    if matches!(caller.role, PeerRole::Tool | PeerRole::Joiner) {
        return connection::serve(caller, host, inside.inbox, Some((stranger, places.people))).await;
    }
    let _place = places.daemons.try_acquire().map_err(|_| MustGo::Full)?;
    drop(stranger);
    let runs = Event::Runs { daemon: caller.role, version: caller.version.clone() };
    if inside.inbox.send(Input::Event(runs)).await.is_err() {
        return Ok(()); // The member has stopped.
    }
    // Clients say little, and there may be thousands, each with a map to be written out.
    if matches!(caller.role, PeerRole::Sdc(_) | PeerRole::Sdt(_)) {
        return connection::serve(caller, host, inside.inbox, None).await;
    }
    // The others speak many times a second: on the member's thread, a message and its answer are one wake-up.
    let mut serving = JoinSet::new();
    let member = inside.member.clone();
    serving.spawn_on(serve_daemon(caller, host, port, inside), &member);
    match serving.join_next().await {
        Some(Err(error)) if error.is_panic() => Err(error.into()),
        Some(Ok(result)) => result,
        // The member has stopped.
        Some(Err(_)) | None => Ok(()),
    }
}

/// Serves a data server or another member from the thread that calls this.
async fn serve_daemon(caller: Caller, host: String, port: Port, inside: Inside) -> anyhow::Result<()> {
    let caller = caller.served_here()?;
    match port {
        Port::Control => connection::serve(caller, host, inside.inbox, None).await,
        Port::Peers => {
            let (role, certificate) = (caller.role, caller.certificate);
            tokio::select! {
                received = receive_from_peer(caller, &inside.peers) => received,
                error = shut_out(&inside.handshake, role, certificate) => Err(error.into()),
            }
        }
    }
}

/// Ends with the reason once another member is not one any more, or has a newer certificate.
async fn shut_out(handshake: &Handshake, role: PeerRole, certificate: Option<Certificate>) -> CommandError {
    loop {
        tokio::time::sleep(CHECK_PERIOD).await;
        if let Err(error) = handshake.check_caller(role, certificate, Port::Peers).await {
            return error;
        }
    }
}

/// Messages of another member, one way.
async fn receive_from_peer(caller: Caller, peers: &mpsc::Sender<Event>) -> anyhow::Result<()> {
    let Caller { role, log_rules, peer_address, mut reader, writer: _writer, .. } = caller;
    let PeerRole::Mdm(from) = role else { return Ok(()) };
    reader.bound(MAX_MESSAGE_BYTES + 1024);
    if let Some(peer_address) = peer_address
        && peers.send(Event::PeerAt { from, peer_address }).await.is_err()
    {
        return Ok(());
    }
    while let Some((kind, bytes)) = reader.next_frame().await? {
        if kind != FrameKind::Raft {
            anyhow::bail!("unexpected frame of kind {kind:?} between metadata managers");
        }
        if peers.send(Event::PeerMessage { from, log_rules, bytes: Bytes::from(bytes) }).await.is_err() {
            break;
        }
    }
    Ok(())
}
