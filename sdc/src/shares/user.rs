//! One share that this host uses: it takes the kernel's connections to whichever host owns the share.
//!
//! While there is no owner, a connection waits here. A closed one would make the kernel pause longer each time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use mdm_api::epoch::Revision;
use mdm_api::ids::{SystemId, VolumeId};
use mdm_api::share::{ShareRoute, UsedShare};
use mdm_net::admission::next_caller;
use sdc_api::share::USER_MECHANISM;
use sdc_api::{LocalError, LocalErrorCode, LocalVolume};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::io::InspectWriter;

use super::mount::ShareMount;
use super::port::{self, HANDSHAKE_TIMEOUT};
use super::relay::{BUFFER_BYTES, Caller, Connection};
use super::{refusal, rpc};
use crate::host_shutdown;
use crate::manager::Manager;

const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// How long a tool's request waits. Tools ask again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The kernel renews its locks only after two thirds of the server's lease. More requests leave more time for a pause.
const RENEWAL_PAUSE: Duration = Duration::from_secs(3);
/// The read-ahead is set at so many renewals after a mount, because a udev rule of nfs-utils resets it a little later.
const READ_AHEAD_ROUNDS: u64 = 10;
/// A user that has waited so long for an owner that serves is cut off from it.
const CUT_OFF: Duration = Duration::from_secs(10);
/// At shutdown, a mount that has hung for so long gets errors.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(45);
/// The kernel connects again within this time if it still has requests.
const LINGER: Duration = Duration::from_secs(30);
/// How long the kernel may take to read the last replies of a connection, and how often that is checked.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const READ_PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
struct State {
    share: UsedShare,
    is_attached: bool,
    /// All requests get errors.
    is_failed: bool,
    is_removed: bool,
    /// Since when the leader says that the share is served.
    served_since: Option<Instant>,
    /// Since when a connection waits for the owner.
    waiting_since: Option<Instant>,
    last_error: Option<String>,
}

/// A connection to the owner.
enum Upstream {
    Local(Connection),
    Remote(port::Stream),
}

pub(super) struct User {
    manager: Arc<Manager>,
    volume: VolumeId,
    since: Revision,
    mount: ShareMount,
    state: watch::Sender<State>,
    /// Held during each call on the mount, so a hung mount ties up only one thread.
    turn: Arc<Mutex<()>>,
}

impl User {
    pub(super) fn start(manager: &Arc<Manager>, key: (VolumeId, Revision)) -> Result<Arc<Self>, String> {
        let failed = |error| format!("the data client cannot set up a network namespace: {error}");
        let mount = ShareMount::prepare(&manager.shares().directory, manager.sdc(), key).map_err(failed)?;
        let listener = mount.listen().map_err(failed)?;
        let state = watch::Sender::new(State { is_attached: mount.is_mounted().map_err(failed)?, ..State::default() });
        let user = Arc::new(Self {
            manager: manager.clone(),
            volume: key.0,
            since: key.1,
            mount,
            state,
            turn: Arc::default(),
        });
        tokio::spawn(user.clone().run(listener));
        Ok(user)
    }

    pub(super) fn assign(&self, share: UsedShare) {
        self.state.send_modify(|state| {
            state.served_since = share.problem.is_none().then(|| state.served_since.unwrap_or_else(Instant::now));
            state.share = share;
        });
    }

    pub(super) fn remove(&self) {
        self.state.send_modify(|state| {
            state.is_removed = true;
            state.is_failed = true;
        });
    }

    pub(super) fn is_cut_off(&self) -> bool {
        let state = self.state.borrow();
        [state.served_since, state.waiting_since].iter().all(|since| since.is_some_and(|at| at.elapsed() >= CUT_OFF))
    }

    pub(super) fn local_volume(&self, system: SystemId) -> Option<LocalVolume> {
        let problem = self.problem();
        let state = self.state.borrow();
        state.is_attached.then(|| LocalVolume {
            system,
            volume: self.volume,
            name: state.share.name.clone(),
            size_bytes: state.share.size_bytes,
            access: state.share.user.access(),
            nbd_uri: String::new(),
            device: Some(self.mount.point.display().to_string()),
            mechanism: Some(USER_MECHANISM.to_owned()),
            problem: state.waiting_since.map(|_| format!("the share waits: {problem}")),
        })
    }

    fn problem(&self) -> String {
        let state = self.state.borrow();
        let known = state.share.problem.as_ref().or(state.last_error.as_ref());
        known.map_or("its owner does not answer", String::as_str).to_owned()
    }

    pub(super) async fn attach(&self) -> Result<(), LocalError> {
        let share = self.state.borrow().share.clone();
        self.state.send_modify(|state| state.is_failed = state.is_removed);
        let is_read_only = share.user.is_read_only;
        let (code, why) = match timeout(REQUEST_TIMEOUT, self.on_mount(move |mount| mount.mount(is_read_only))).await {
            Ok(Ok(())) => {
                self.state.send_modify(|state| state.is_attached = true);
                return Ok(());
            }
            Ok(Err(error)) if error.raw_os_error() == Some(libc::ENODEV) => {
                (LocalErrorCode::NoMechanism, "its kernel has no NFS: check `modprobe nfsv4`".to_owned())
            }
            Ok(Err(error)) => (LocalErrorCode::Failed, error.to_string()),
            Err(_) if self.state.borrow().share.needs_person => (LocalErrorCode::NoMechanism, self.problem()),
            Err(_) => (LocalErrorCode::Unavailable, self.problem()),
        };
        Err(refusal(code, &share.name, why))
    }

    pub(super) async fn detach(self: Arc<Self>, force: bool) -> Result<(), LocalError> {
        self.state.send_modify(|state| state.is_failed |= force);
        let user = self.clone();
        let detached = async {
            if !force && let Some(point) = self.mount.other_point().await? {
                return Err(io::Error::other(format!("it is mounted at {point}")));
            }
            let turn = self.turn.clone().lock_owned().await;
            // The mount stays attached until its data is written, also if this request has given up.
            let unmounted = tokio::spawn(async move {
                let _turn = turn;
                user.mount.unmount(force).await.map(|()| user.state.send_modify(|state| state.is_attached = false))
            });
            unmounted.await?
        };
        let detached =
            timeout(REQUEST_TIMEOUT, detached).await.unwrap_or_else(|_| Err(io::Error::other(self.problem())));
        self.state.send_modify(|state| state.is_attached &= !force);
        detached.map_err(|error| LocalError {
            code: LocalErrorCode::InUse,
            message: format!("share '{}' cannot be unmounted", self.state.borrow().share.name),
            remedy: error.to_string(),
        })
    }

    /// Makes a call that may hang. It gets no thread of the runtime, which waits for those when the daemon ends.
    async fn on_mount(&self, call: impl FnOnce(&ShareMount) -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let turn = self.turn.clone().lock_owned().await;
        let mount = self.mount.clone();
        let (sender, result) = oneshot::channel();
        std::thread::Builder::new().spawn(move || {
            let _turn = turn;
            sender.send(call(&mount))
        })?;
        result.await.map_err(io::Error::other)?
    }

    async fn until(&self, holds: impl Fn(&State) -> bool) {
        // The sender is in `self`, so this cannot fail.
        drop(self.state.subscribe().wait_for(holds).await);
    }

    async fn run(self: Arc<Self>, listener: TcpListener) {
        let life = async {
            tokio::select! {
                () = self.keep_alive() => {}
                () = self.until(|state| state.is_removed) => {}
            }
            self.clean_up().await
        };
        let ended = tokio::select! {
            () = self.accept(listener) => Ok(()),
            ended = life => ended,
        };
        if let Err(error) = ended {
            tracing::error!(volume = %self.volume, %error, "cannot remove the mount of a share");
        }
    }

    /// Keeps the locks alive, and lets a hung mount fail when the host shuts down.
    async fn keep_alive(&self) {
        let mut attached_rounds = 0;
        loop {
            sleep(RENEWAL_PAUSE).await;
            let is_hung = self.state.borrow().waiting_since.is_some_and(|at| at.elapsed() >= SHUTDOWN_TIMEOUT);
            if is_hung && host_shutdown::has_begun(self.manager.shares().is_in_pod).await {
                tracing::warn!(volume = %self.volume, "the host shuts down, and a share hangs: its I/O now fails");
                self.state.send_modify(|state| state.is_failed = true);
            }
            let is_attached = self.state.borrow().is_attached;
            attached_rounds = if is_attached { attached_rounds + 1 } else { 0 };
            if (1..=READ_AHEAD_ROUNDS).contains(&attached_rounds)
                && let Err(error) = self.mount.read_ahead()
                && attached_rounds == READ_AHEAD_ROUNDS
            {
                tracing::warn!(volume = %self.volume, %error, "cannot let a share read ahead, so large files are read slowly");
            }
            let renewal = self.on_mount(|mount| Ok(rustix::fs::statvfs(&mount.point).map(drop)?));
            if is_attached && let Ok(Err(error)) = timeout(RENEWAL_PAUSE, renewal).await {
                tracing::debug!(volume = %self.volume, %error, "a share does not work");
            }
        }
    }

    /// Containers that still have the share get errors until they end. Without a listener, they would hang.
    async fn clean_up(&self) -> io::Result<()> {
        let _turn = self.turn.lock().await;
        let was_mounted = self.mount.is_mounted()?;
        self.mount.unmount(true).await?;
        while self.mount.other_point().await?.is_some() {
            sleep(RENEWAL_PAUSE).await;
        }
        if was_mounted {
            sleep(LINGER).await;
        }
        self.mount.remove_namespace()
    }

    async fn accept(self: &Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                (kernel, _) = next_caller(|| listener.accept()) => drop(connections.spawn(self.clone().relay(kernel))),
                Some(ended) = connections.join_next() => {
                    tracing::debug!(volume = %self.volume, ?ended, "a connection to a share has ended");
                    self.state.send_modify(|state| _ = state.waiting_since.take_if(|_| connections.is_empty()));
                }
            }
        }
    }

    async fn relay(self: Arc<Self>, mut kernel: TcpStream) -> anyhow::Result<()> {
        kernel.set_nodelay(true)?;
        while !kernel.ready(Interest::READABLE).await?.is_read_closed() {
            if self.state.borrow().is_failed {
                return self.fail_requests(kernel).await;
            }
            self.state.send_modify(|state| _ = state.waiting_since.get_or_insert_with(Instant::now));
            let route = self.state.borrow().share.route.clone();
            let mapped = route.as_ref().map(|route| route.mapped);
            let outdated =
                || self.until(|now| now.is_failed || now.share.route.as_ref().map(|own| own.mapped) != mapped);
            let connected = tokio::select! {
                connected = self.connect(route.as_ref()) => connected,
                () = outdated() => continue,
            };
            self.state.send_modify(|state| {
                state.last_error = connected.as_ref().err().map(|error| format!("{error:#}"));
                state.waiting_since.take_if(|_| connected.is_ok());
            });
            match connected {
                Ok(upstream) => {
                    let ended = tokio::select! {
                        ended = upstream.relay(self.watching_locks(&mut kernel)) => ended,
                        () = outdated() => Ok(()),
                    };
                    return self.until_read(&kernel).await.and(ended);
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
        Ok(kernel.shutdown().await?)
    }

    /// The kernel's connection, whose replies are looked at for a loss of locks.
    fn watching_locks(&self, kernel: &mut TcpStream) -> impl AsyncRead + AsyncWrite {
        let mut replies = rpc::Scanner::new(rpc::REPLY);
        InspectWriter::new(kernel, move |bytes| {
            replies.scan(bytes, |reply| {
                if reply.reports_lost_locks() {
                    self.manager.shares().note_lost_locks(self.volume);
                }
            });
        })
    }

    /// The kernel drops the replies that it has not read when its connection closes.
    async fn until_read(&self, kernel: &TcpStream) -> anyhow::Result<()> {
        let (port, deadline) = (kernel.peer_addr()?.port(), Instant::now() + READ_TIMEOUT);
        loop {
            let mount = self.mount.clone();
            if !tokio::task::spawn_blocking(move || mount.has_unread_replies(port)).await?? {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the kernel does not read its last replies");
            sleep(READ_PAUSE).await;
        }
    }

    async fn connect(&self, route: Option<&ShareRoute>) -> anyhow::Result<Upstream> {
        let route = route.context("it has no owner")?;
        let sdc = self.manager.sdc();
        if route.owner.sdc == sdc {
            let caller = Caller { sdc, since: self.since, serial: None };
            return port::connect_here(&self.manager, self.volume, route.mapped, caller).await.map(Upstream::Local);
        }
        let called = timeout(HANDSHAKE_TIMEOUT, port::call(&self.manager, self.volume, self.since, route)).await;
        let stream = called.ok().context("no answer").flatten();
        let address = route.address.as_deref().unwrap_or("an unknown address");
        stream.map(Upstream::Remote).with_context(|| format!("cannot reach its owner at {address}"))
    }

    async fn fail_requests(&self, mut kernel: TcpStream) -> anyhow::Result<()> {
        self.state.send_modify(|state| state.waiting_since = None);
        let mut calls = rpc::Scanner::new(rpc::CALL);
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        while kernel.read_buf(&mut buffer).await? > 0 && self.state.borrow().is_failed {
            let mut replies = Vec::new();
            calls.scan(&buffer, |call| replies.extend(rpc::failure(call.id())));
            kernel.write_all(&replies).await?;
            buffer.clear();
        }
        Ok(())
    }
}

impl Upstream {
    /// Ends as soon as either side does. The kernel then connects again, and repeats its requests.
    async fn relay(self, kernel: impl AsyncRead + AsyncWrite) -> anyhow::Result<()> {
        let owner = match self {
            Self::Local(connection) => return connection.relay(kernel).await,
            Self::Remote(stream) => stream,
        };
        let (from_kernel, to_kernel) = tokio::io::split(kernel);
        let (from_owner, to_owner) = tokio::io::split(owner);
        tokio::select! {
            ended = super::relay::copy(from_kernel, to_owner) => ended,
            ended = super::relay::copy(from_owner, to_kernel) => ended,
        }
    }
}
