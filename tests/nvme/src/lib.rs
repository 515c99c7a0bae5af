//! An NVMe/TCP host for tests and benchmarks, with blocking sockets. It has no multipath: its user chooses the controller.

mod queue;
pub mod sample;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use mdm_api::ids::VolumeId;
use mdm_api::nvme::{DISCOVERY_NQN, Secret};
use sdc_nvme::auth;
use sdc_nvme::command::{AnaState, Status, log};
use sdc_nvme::host::{self, Identity, MUST_AUTHENTICATE, NEW_CONTROLLER, Request};

pub use queue::{Answer, Queue};

const KEEP_ALIVE_PAUSE: Duration = Duration::from_secs(2);

/// A target has refused a command.
#[derive(Debug, PartialEq, Eq)]
pub struct Refused(pub Status);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the target answers {:?}", self.0)
    }
}

impl std::error::Error for Refused {}

#[derive(Clone, Debug)]
pub struct Host {
    pub nqn: String,
    pub id: [u8; 16],
    pub secret: Option<Secret>,
    /// The I/O queues of each controller.
    pub queues: u16,
    /// Without it, the host never reads the ANA log, and knows no namespaces.
    pub has_multipath: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Namespace {
    pub nsid: u32,
    pub size_bytes: u64,
    pub state: AnaState,
}

type Namespaces = Arc<Mutex<BTreeMap<VolumeId, Namespace>>>;

/// A thread serves its admin queue, as a kernel would.
pub struct Controller {
    pub io: Queue,
    pub other_queues: Vec<Queue>,
    admin: TcpStream,
    namespaces: Namespaces,
}

impl Host {
    pub fn named(name: &str) -> Self {
        Self { nqn: format!("nqn.2026-01.example:{name}"), id: [1; 16], secret: None, queues: 1, has_multipath: true }
    }

    fn identity(&self, subsystem_nqn: &str) -> Identity {
        Identity {
            host_nqn: self.nqn.clone(),
            host_id: self.id,
            subsystem_nqn: subsystem_nqn.to_owned(),
            keep_alive_ms: 120_000,
        }
    }

    /// The subsystem and address of each entry in the discovery log.
    pub fn discover(&self, address: SocketAddr) -> anyhow::Result<Vec<(String, SocketAddr)>> {
        let (mut admin, _) = self.connect_queue(Queue::open(address)?, DISCOVERY_NQN, NEW_CONTROLLER, 0)?;
        admin.call(host::enable())?;
        let log = admin.call(host::get_log(log::DISCOVERY, 64 << 10))?.data;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end_matches([' ', '\0']).to_owned();
        let entry = |entry: &[u8]| {
            Ok((
                text(&entry[256..512]),
                SocketAddr::new(text(&entry[512..768]).parse()?, text(&entry[32..64]).parse()?),
            ))
        };
        log.chunks(1024).skip(1).take(log[8].into()).map(entry).collect()
    }

    /// Asks the target at this address for its subsystem, and connects to that.
    pub fn connect(&self, address: SocketAddr) -> anyhow::Result<Controller> {
        let (subsystem, _) = self.discover(address)?.pop().context("discovery shows nothing")?;
        self.connect_to(address, &subsystem)
    }

    pub fn connect_to(&self, address: SocketAddr, subsystem: &str) -> anyhow::Result<Controller> {
        let (mut admin, id) = self.connect_queue(Queue::open(address)?, subsystem, NEW_CONTROLLER, 0)?;
        host::set_up().into_iter().try_for_each(|request| admin.call(request).map(drop))?;
        // As Linux does: first the sockets of all queues, then their Connect commands.
        let sockets: Vec<Queue> = (0..self.queues).map(|_| Queue::open(address)).collect::<Result<_, _>>()?;
        let connected =
            sockets.into_iter().zip(1..).map(|(queue, number)| Ok(self.connect_queue(queue, subsystem, id, number)?.0));
        let mut other_queues: Vec<Queue> = connected.collect::<anyhow::Result<_>>()?;
        let io = other_queues.remove(0);
        let has_multipath = self.has_multipath;
        let namespaces = Arc::new(Mutex::new(scan(&mut admin, has_multipath)?));
        let event = admin.submit(host::event_request());
        admin.flush()?;
        let controller =
            Controller { io, other_queues, admin: admin.stream().try_clone()?, namespaces: namespaces.clone() };
        // It ends with its connection.
        std::thread::spawn(move || follow_events(admin, event, &namespaces, has_multipath));
        Ok(controller)
    }

    fn connect_queue(
        &self,
        mut queue: Queue,
        subsystem: &str,
        controller: u16,
        number: u16,
    ) -> anyhow::Result<(Queue, u16)> {
        let result = queue.call(host::connect(&self.identity(subsystem), controller, number))?.result;
        if result & MUST_AUTHENTICATE != 0 {
            let secret = self.secret.as_ref().ok_or(Refused(Status::AUTHENTICATION_REQUIRED))?;
            queue.call(host::auth_send(auth::negotiation()))?;
            let challenge = queue.call(host::auth_receive())?.data;
            queue.call(host::auth_send(
                auth::reply(secret, &self.nqn, subsystem, &challenge).context("no challenge")?,
            ))?;
            ensure!(queue.call(host::auth_receive())?.data.starts_with(&[1, 3]), "the secret is refused");
        }
        Ok((queue, result as u16))
    }
}

fn scan(admin: &mut Queue, has_multipath: bool) -> anyhow::Result<BTreeMap<VolumeId, Namespace>> {
    admin.call(host::get_log(log::CHANGED_NAMESPACES, 4096))?;
    let mut all = BTreeMap::new();
    if !has_multipath {
        return Ok(all);
    }
    for (nsid, state) in host::ana_states(&admin.call(host::get_ana_log())?.data) {
        let data = admin.call(host::identify(0, nsid))?.data;
        let (sectors, volume) =
            (u64::from_le_bytes(data[..8].try_into()?), u64::from_be_bytes(data[104..112].try_into()?));
        all.insert(VolumeId(volume), Namespace { nsid, size_bytes: sectors * 512, state });
    }
    Ok(all)
}

fn follow_events(mut admin: Queue, mut event: u16, namespaces: &Namespaces, has_multipath: bool) -> anyhow::Result<()> {
    loop {
        admin.stream().set_read_timeout(Some(KEEP_ALIVE_PAUSE))?;
        let answer = admin.wait_for(event);
        admin.stream().set_read_timeout(None)?;
        match answer {
            Ok(_) => {
                event = admin.submit(host::event_request());
                let found = scan(&mut admin, has_multipath)?;
                *namespaces.lock().unwrap_or_else(PoisonError::into_inner) = found;
            }
            Err(error)
                if error
                    .downcast_ref::<std::io::Error>()
                    .is_some_and(|error| error.kind() == ErrorKind::WouldBlock) =>
            {
                admin.call(host::keep_alive())?;
            }
            Err(error) => return Err(error),
        }
    }
}

impl Controller {
    /// As of the last event.
    pub fn namespace(&self, volume: VolumeId) -> Option<Namespace> {
        self.namespaces.lock().unwrap_or_else(PoisonError::into_inner).get(&volume).copied()
    }

    /// Sends a command until the answer is not a path error.
    pub fn call(&mut self, request: &Request) -> anyhow::Result<Bytes> {
        for _ in 0..600 {
            match self.io.call(request.clone()) {
                Err(error) if error.downcast_ref::<Refused>().is_some_and(|refused| refused.0.is_path_error()) => {
                    std::thread::sleep(Duration::from_millis(100));
                }
                answer => return answer.map(|answer| answer.data),
            }
        }
        bail!("the path has not worked for a minute")
    }

    /// The host gives the controller up, and the target is not told: it gets no event request and no Keep Alive any more.
    pub fn abandon(&self) -> std::io::Result<()> {
        self.admin.shutdown(Shutdown::Read)
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        // It fails only if the connection has ended already.
        _ = self.admin.shutdown(Shutdown::Both);
    }
}
