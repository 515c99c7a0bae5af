//! `mdm run`: opens the member of a data directory and serves until it is told to stop.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use mdm_api::control::PeerRole;
use mdm_api::ids::MdmId;
use mdm_client::{Connector, MdmClient};
use mdm_net::LOCK_TIMEOUT;
use mdm_node::Node;
use mdm_raft::{Recovered, Settings, StoreId};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use crate::announce;
use crate::certificate::Shown;
use crate::clock;
use crate::config::Config;
use crate::directory::{Directory, MemberFile};
use crate::disk::Disk;
use crate::event_loop::{EventLoop, INBOX, Input, PEER_INBOX};
use crate::events;
use crate::free_space;
use crate::gateway::{self, Gateway};
use crate::handshake::{Handshake, Port};
use crate::history::Recorder;
use crate::ldap;
use crate::leader;
use crate::listen::{self, Inside};
use crate::metrics::Metrics;
use crate::password::Checker;
use crate::peers::{AddressBook, Peers};
use crate::places::Places;

/// How long an address of the configuration may take to appear on this host.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// How often it is looked for.
const ADDRESS_PAUSE: Duration = Duration::from_secs(2);

/// Runs the member until SIGTERM or SIGINT, or until it must not go on.
pub fn run(config_path: &Path) -> anyhow::Result<()> {
    let config = Config::read(config_path)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(serve(&config))
}

async fn serve(config: &Config) -> anyhow::Result<()> {
    let (control_places, peer_places, gateway_places) =
        Places::of(daemon::files::raise().context("cannot raise the limit of open files")?);
    let directory = Directory::open(&config.data_directory, false, LOCK_TIMEOUT)?;
    let member = directory.member()?;
    ensure!(
        !member.is_being_rescued,
        "the rescue of this manager has not finished, so it knows no volumes: run `mdm rescue --map` again"
    );
    let identity = directory.identity()?;
    // The ports first: one that is in use is found before anything is written.
    let control = bind(config.listen, "listen").await?;
    let peer = bind(config.peer_listen, "peer_listen").await?;

    let metrics = Metrics::new()?;
    let end_signal = daemon::signal::end()?;
    let (inbox, inbox_receiver) = mpsc::channel(INBOX);
    let (peer_events, peer_inbox) = mpsc::channel(PEER_INBOX);
    let (stop, stopped) = watch::channel(false);
    let leader = watch::Sender::new(None);
    let known_leader = leader.subscribe();
    let (id, system) = (member.mdm()?, member.system()?);
    let connector = Connector::of_daemon(identity.clone(), PeerRole::Mdm(id), system)?;
    let connector = connector.reached_at(config.public_peer_address());
    let shown = Shown::new(connector.clone(), &identity, &config.data_directory)?;
    let handshake = Handshake {
        tls: shown.acceptor(),
        system,
        mdm: id,
        leader: leader.subscribe(),
        event_loop: inbox.clone(),
        is_rescue: false,
        dead_after: Duration::from_millis(config.dead_after_ms),
    };
    let members = leader::follow(leader.subscribe());
    tokio::spawn(shown.clone().keep_young(members.clone()));
    let book: AddressBook = member.peers()?.into_iter().collect();
    let newest = watch::Sender::new(0);
    events::start(&config.events, &inbox, &newest);
    free_space::watch(config.data_directory.clone(), inbox.clone()).context("cannot start a thread")?;
    let parts = EventLoopParts {
        newest,
        shown,
        connector: connector.clone(),
        inbox: inbox_receiver,
        self_inbox: inbox.clone(),
        peer_inbox,
        peers: Peers::new(connector.clone(), book, peer_events.clone()),
        leader,
        stop: stopped,
        metrics: metrics.clone(),
        directory: config.directory.clone().map(ldap::Directory::new),
    };
    let (member, mut event_loop) = start_event_loop(config, directory, member, parts)?;

    let recorder = config.gateway_listen.map(|address| {
        let recorder = Recorder::open(&config.data_directory);
        let client = MdmClient::start(connector, members, None);
        tokio::spawn(recorder.clone().run(client.clone(), address.port()));
        tokio::spawn(serve_gateway(
            id,
            address,
            config.clone(),
            inbox.clone(),
            client,
            recorder.clone(),
            gateway_places,
        ));
        recorder
    });
    let inside = Inside { handshake, inbox, peers: peer_events, member };
    tokio::spawn(listen::accept(control, Port::Control, control_places, inside.clone()));
    tokio::spawn(listen::accept(peer, Port::Peers, peer_places, inside));
    if let Some(address) = config.metrics_listen {
        let is_ready = move || known_leader.borrow().is_some();
        tokio::spawn(daemon::metrics::serve_with_readiness(address, move || metrics.text(), is_ready));
    }
    tracing::info!(%id, %system, listen = %config.listen, peer_listen = %config.peer_listen, "metadata manager started");

    let ended = tokio::select! {
        () = end_signal => None,
        ended = &mut event_loop => Some(ended),
    };
    let ended = match ended {
        Some(ended) => ended,
        None => {
            tracing::info!("received a signal; stopping");
            stop.send_replace(true);
            let ended = event_loop.await;
            if let Some(recorder) = recorder {
                recorder.save().await;
            }
            ended
        }
    };
    ended.map_err(|_| anyhow!("the MDM's main thread ended unexpectedly: this is a bug, see the log"))?
}

/// Serves the gateway for as long as the process runs.
async fn serve_gateway(
    own: MdmId,
    address: SocketAddr,
    config: Config,
    inbox: mpsc::Sender<Input>,
    client: MdmClient,
    recorder: Arc<Recorder>,
    places: Places,
) {
    let acceptor = Arc::new(watch::Sender::new(None));
    let authority = watch::Sender::new(String::new());
    let gateway = Gateway::new(own, inbox.clone(), client, recorder, authority.subscribe());
    let listener = daemon::listen::when_free(address, "gateway_listen").await;
    let source = certificate_source(&config, address);
    let kept = gateway::keep_certificate(source, inbox, acceptor.clone(), authority);
    tracing::info!(%address, "the gateway is listening");
    tokio::select! {
        () = gateway::serve(listener, acceptor.subscribe(), places, gateway) => {}
        () = kept => {}
    }
}

/// The operator's certificate, or the names by which this host is reached for one of the system's authority.
fn certificate_source(config: &Config, address: SocketAddr) -> gateway::Source {
    if let (Some(certificate), Some(key)) = (&config.gateway_certificate, &config.gateway_key) {
        return gateway::Source::Files(certificate.clone(), key.clone());
    }
    let public = config.public_address();
    let host = public.rsplit_once(':').map_or(public.as_str(), |(host, _)| host);
    let node = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let own = Some(address.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
    let names = ["localhost", "127.0.0.1", "::1", host.trim_matches(['[', ']']), &node].map(str::to_owned);
    let mut names: Vec<String> = names.into_iter().chain(own).filter(|name| !name.is_empty()).collect();
    names.sort();
    names.dedup();
    gateway::Source::Authority(names)
}

struct EventLoopParts {
    newest: watch::Sender<u64>,
    shown: Shown,
    connector: Connector,
    inbox: mpsc::Receiver<crate::event_loop::Input>,
    self_inbox: mpsc::Sender<crate::event_loop::Input>,
    peer_inbox: mpsc::Receiver<mdm_node::Event>,
    peers: Peers,
    leader: watch::Sender<Option<mdm_api::control::MdmAddress>>,
    stop: watch::Receiver<bool>,
    metrics: Metrics,
    directory: Option<ldap::Directory>,
}

/// Opens the member and starts its thread: its runtime, and what tells how it has ended.
fn start_event_loop(
    config: &Config,
    directory: Directory,
    member: MemberFile,
    parts: EventLoopParts,
) -> anyhow::Result<(Handle, tokio::sync::oneshot::Receiver<anyhow::Result<()>>)> {
    let log = directory.log(&member)?;
    let mut first = Vec::new();
    let mut node = open(&log.read().context("cannot read the log")?, &member, |log| log, &mut first)?;
    if parts.directory.is_some() {
        node.use_directory();
    }
    node.use_timing(config.timing()?);
    node.send_entries_to(config.events.receivers());
    // A clock that has lost the time is behind what the system has seen.
    let now_s = clock::now()?.wall_s.max(node.state().changed_s());
    parts.shown.refresh(node.state(), node.id(), now_s)?;
    if let Some(change) = announce::address_change(node.state(), node.id(), config) {
        tokio::spawn(announce::send_to_all(parts.connector, change));
    }
    let (disk, disk_events) = Disk::start(log)?;
    let event_loop = EventLoop {
        node,
        system: member.system()?,
        disk,
        disk_events,
        peers: parts.peers,
        inbox: parts.inbox,
        self_inbox: parts.self_inbox,
        peer_inbox: parts.peer_inbox,
        leader: parts.leader,
        stop: parts.stop,
        checker: Checker::new()?,
        directory: parts.directory,
        metrics: parts.metrics,
        connections: BTreeMap::new(),
        newest: parts.newest,
        tester: events::Tester::new(config.events.clone()),
        leads: false,
    };
    let (ended, receiver) = tokio::sync::oneshot::channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(4)
        .build()
        .context("cannot start the runtime")?;
    let handle = runtime.handle().clone();
    let run = move || {
        let result = runtime.block_on(event_loop.run(first));
        // The directory is given back only when nothing writes in it any more.
        drop(directory);
        if ended.send(result).is_err() {
            tracing::debug!("the MDM's main thread ended after shutdown");
        }
    };
    std::thread::Builder::new().name("member".to_owned()).spawn(run).context("cannot start a thread")?;
    Ok((handle, receiver))
}

/// Opens the log of a member; `trust`: how much of it counts as committed.
pub(crate) fn open(
    files: &BTreeMap<mdm_raft::FileName, bytes::Bytes>,
    member: &MemberFile,
    trust: impl FnOnce(Recovered) -> Recovered,
    first: &mut Vec<mdm_node::Action>,
) -> anyhow::Result<Node> {
    let settings = settings(member)?;
    let clock = clock::now()?;
    match mdm_raft::recover(files)? {
        Some(recovered) => {
            if recovered.store() != StoreId(member.store()?) {
                return Err(anyhow!(
                    "the log in the data directory belongs to another MDM ({} instead of {}): remove this MDM with \
                     `scli mdm remove`, empty its data directory and join it again with `mdm join`",
                    recovered.store(),
                    member.store
                ));
            }
            Ok(Node::open(settings, trust(recovered), clock, first)?.started_by(daemon::cli::launcher()))
        }
        // Creation and joining make the log before the member is written: a missing one was lost.
        None => Err(anyhow!(
            "the log of this MDM is missing from its data directory: remove the MDM with `scli mdm remove`, empty its \
             data directory and join it again with `mdm join`"
        )),
    }
}

/// How the member runs. Seeds are new at each start.
pub(crate) fn settings(member: &MemberFile) -> anyhow::Result<Settings> {
    Ok(Settings::new(member.mdm()?, member.system()?, mdm_net::clock::random_id()?, mdm_net::clock::random_id()?))
}

/// Listens. At boot the host may get its address a little later than this program starts.
pub(crate) async fn bind(address: SocketAddr, key: &str) -> anyhow::Result<TcpListener> {
    let begun = Instant::now();
    let mut bound = TcpListener::bind(address).await;
    while matches!(&bound, Err(error) if error.kind() == ErrorKind::AddrNotAvailable)
        && begun.elapsed() < ADDRESS_TIMEOUT
    {
        tracing::warn!(%address, "this host does not have the address yet; waiting for it");
        tokio::time::sleep(ADDRESS_PAUSE).await;
        bound = TcpListener::bind(address).await;
    }
    bound.map_err(|error| match error.kind() {
        ErrorKind::AddrInUse => {
            anyhow!(
                "{address} is in use: stop the program that listens there, or set another {key} in the configuration"
            )
        }
        ErrorKind::AddrNotAvailable => {
            anyhow!("{address} is not an address of this host: set another {key} in the configuration")
        }
        _ => anyhow!("cannot listen on {address}: {error}: set another {key} in the configuration"),
    })
}
