//! A small client of NFS 4.1 (RFC 8881), in place of a node's kernel. Unlike libnfs, it recovers from a restart of its server.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::{Buf, Bytes};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::site::{Node, TIMEOUT};

pub const OK: u32 = 0;
pub const PERM: u32 = 1;
pub const NOSPC: u32 = 28;
pub const DENIED: u32 = 10_010;
pub const NO_GRACE: u32 = 10_033;
const DELAY: u32 = 10_008;
const GRACE: u32 = 10_013;
const BADSESSION: u32 = 10_052;

const LAST_FRAGMENT: u32 = 1 << 31;
const GRACE_PAUSE: Duration = Duration::from_millis(100);
/// The operation and the status with which each result begins.
const RESULT_HEAD: usize = 8;

/// What [`Client::create`] makes.
#[derive(Clone, Copy)]
pub enum Kind {
    Directory = 2,
    Socket = 6,
    Pipe = 7,
}

fn words(all: &[u32]) -> Vec<u8> {
    all.iter().flat_map(|word| word.to_be_bytes()).collect()
}

fn opaque(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    let mut all = [&words(&[bytes.len() as u32]), bytes].concat();
    all.resize(all.len().next_multiple_of(4), 0);
    all
}

fn take_opaque(from: &mut Bytes) -> Bytes {
    let length = from.get_u32() as usize;
    from.split_to(length.next_multiple_of(4)).slice(..length)
}

/// PUTROOTFH and LOOKUP.
fn enter_share() -> [Vec<u8>; 2] {
    [words(&[24]), [words(&[15]), opaque("data")].concat()]
}

/// A file that is open for reading and writing.
#[derive(Clone)]
pub struct OpenFile {
    handle: Bytes,
    state: Bytes,
}

impl OpenFile {
    /// PUTFH.
    fn choose(&self) -> Vec<u8> {
        [words(&[22]), opaque(&self.handle)].concat()
    }
}

pub struct Client {
    namespace: File,
    name: String,
    connection: Option<TcpStream>,
    id: Bytes,
    session: Bytes,
    sequence: u32,
    /// What it reclaims.
    pub locked: Option<OpenFile>,
    /// The status of its last reclaim.
    pub reclaimed: Option<u32>,
}

impl Client {
    /// Connects to the one share of a node.
    pub fn connect(node: &Node, name: &str) -> anyhow::Result<Self> {
        let pin = node.machine.bash(&format!("echo {}/*.net", node.own("run/sdc.shares")))?;
        let mut client = Self {
            namespace: File::open(node.machine.path(pin.trim()))?,
            name: name.to_owned(),
            connection: None,
            id: Bytes::new(),
            session: Bytes::new(),
            sequence: 0,
            locked: None,
            reclaimed: None,
        };
        client.recover().map(|()| client)
    }

    fn open_connection(&self) -> io::Result<TcpStream> {
        let inside = || {
            move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            TcpStream::connect("127.0.0.1:2049")
        };
        let connection = std::thread::scope(|scope| scope.spawn(inside).join().expect("it does not panic"))?;
        connection.set_read_timeout(Some(TIMEOUT)).map(|()| connection)
    }

    fn send(&mut self, call: &[u8]) -> io::Result<Bytes> {
        let mut connection = self.connection.take().map_or_else(|| self.open_connection(), Ok)?;
        connection.write_all(&[&words(&[LAST_FRAGMENT | call.len() as u32]), call].concat())?;
        let (mut reply, mut mark) = (Vec::new(), [0; 4]);
        while u32::from_be_bytes(mark) & LAST_FRAGMENT == 0 {
            connection.read_exact(&mut mark)?;
            let start = reply.len();
            reply.resize(start + (u32::from_be_bytes(mark) & !LAST_FRAGMENT) as usize, 0);
            connection.read_exact(&mut reply[start..])?;
        }
        self.connection = Some(connection);
        Ok(reply.into())
    }

    /// A COMPOUND of root. Like a hard mount, it sends that again until it gets a reply. Returns its status and results.
    fn compound(&mut self, operations: &[Vec<u8>]) -> anyhow::Result<(u32, Bytes)> {
        let head = words(&[1, 0, 2, 100_003, 4, 1, 1, 20, 0, 0, 0, 0, 0, 0, 0, 0, 1, operations.len() as u32]);
        let (call, deadline) = ([head, operations.concat()].concat(), Instant::now() + TIMEOUT);
        let mut reply = loop {
            match self.send(&call) {
                Ok(reply) => break reply.slice(24..),
                Err(error) if Instant::now() > deadline => return Err(error).context("the share does not answer"),
                Err(_) => std::thread::sleep(GRACE_PAUSE),
            }
        };
        let status = reply.get_u32();
        take_opaque(&mut reply);
        Ok((status, reply.slice(4..)))
    }

    /// The same after a SEQUENCE.
    fn in_session(&mut self, operations: &[Vec<u8>]) -> anyhow::Result<(u32, Bytes)> {
        self.sequence += 1;
        let sequence = [&words(&[53])[..], &self.session, &words(&[self.sequence, 0, 0, 1])].concat();
        let (status, results) = self.compound(&[&[sequence], operations].concat())?;
        Ok((status, results.slice(results.len().min(RESULT_HEAD + 36)..)))
    }

    /// EXCHANGE_ID, CREATE_SESSION, the reclaim of its lock, and RECLAIM_COMPLETE.
    fn recover(&mut self) -> anyhow::Result<()> {
        let (status, mut result) =
            self.compound(&[[words(&[42, 0, 0]), opaque(&self.name), words(&[1, 0, 0])].concat()])?;
        ensure!(status == OK, "EXCHANGE_ID gives {status}");
        self.id = result.split_to(RESULT_HEAD + 8).slice(RESULT_HEAD..);
        let channel = words(&[0, 1 << 20, 1 << 20, 4096, 8, 1, 0]);
        let (begin, end) = (words(&[result.get_u32(), 0]), words(&[0, 1, 0]));
        let (status, result) =
            self.compound(&[[&words(&[43])[..], &self.id, &begin, &channel, &channel, &end].concat()])?;
        ensure!(status == OK, "CREATE_SESSION gives {status}");
        (self.session, self.sequence) = (result.slice(RESULT_HEAD..RESULT_HEAD + 16), 0);
        if let Some(mut file) = self.locked.take() {
            let (mut status, results) = self.in_session(&[file.choose(), self.opening(&words(&[0, 1, 0]))])?;
            if status == OK {
                file.state = results.slice(2 * RESULT_HEAD..2 * RESULT_HEAD + 16);
                status = self.in_session(&[file.choose(), self.locking(&file, true)])?.0;
            }
            (self.locked, self.reclaimed) = ((status == OK).then_some(file), Some(status));
        }
        self.in_session(&[words(&[58, 0])]).map(drop)
    }

    /// Waits through restarts of the server, and through their grace periods.
    fn call(&mut self, operations: impl Fn(&Self) -> Vec<Vec<u8>>) -> anyhow::Result<(u32, Bytes)> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.in_session(&operations(self))? {
                (BADSESSION, _) => self.recover()?,
                (GRACE | DELAY, _) => std::thread::sleep(GRACE_PAUSE),
                done => return Ok(done),
            }
            ensure!(Instant::now() < deadline, "the grace period does not end");
        }
    }

    /// OPEN, with the arguments that follow its owner.
    fn opening(&self, how: &[u8]) -> Vec<u8> {
        [&words(&[18, 0, 3, 0])[..], &self.id, &opaque("opener"), how].concat()
    }

    /// LOCK, of all bytes and for writing.
    fn locking(&self, file: &OpenFile, is_reclaim: bool) -> Vec<u8> {
        let range = words(&[12, 2, is_reclaim.into(), 0, 0, u32::MAX, u32::MAX, 1, 0]);
        [&range[..], &file.state, &words(&[0]), &self.id, &opaque("locker")].concat()
    }

    /// Its next call begins with a recovery.
    pub fn lose_session(&mut self) {
        self.session = vec![0; 16].into();
    }

    /// Only renews its lease.
    pub fn renew(&mut self) -> anyhow::Result<()> {
        self.call(|_| Vec::new()).map(drop)
    }

    /// Asks how full the share is, as the kernel does for `statfs`. That renews its lease too.
    pub fn ask_for_space(&mut self, file: &OpenFile) -> anyhow::Result<()> {
        let (status, _) = self.call(|_| vec![file.choose(), words(&[9, 2, 0x00e0_0000, 0x1c00])])?;
        ensure!(status == OK, "GETATTR gives {status}");
        Ok(())
    }

    /// Creates the file if it is missing.
    pub fn open(&mut self, name: &str) -> anyhow::Result<OpenFile> {
        let how = [words(&[1, 0, 2, 0, 2, 4, 0o600, 0]), opaque(name)].concat();
        let (status, mut results) = self.call(|own| [enter_share(), [own.opening(&how), words(&[10])]].concat())?;
        ensure!(status == OK, "the OPEN of {name} gives {status}");
        let state = results.split_to(3 * RESULT_HEAD + 40).slice(3 * RESULT_HEAD..3 * RESULT_HEAD + 16);
        let attribute_words = results.get_u32() as usize;
        results.advance(4 * attribute_words);
        // No delegation, and perhaps the reason.
        let reason_bytes = if results.get_u32() == 0 { 0 } else { 4 };
        results.advance(reason_bytes + RESULT_HEAD);
        Ok(OpenFile { handle: take_opaque(&mut results), state })
    }

    pub fn lock(&mut self, name: &str) -> anyhow::Result<u32> {
        let file = self.open(name)?;
        let (status, _) = self.call(|own| vec![file.choose(), own.locking(&file, false)])?;
        if status == OK {
            self.locked = Some(file);
        }
        Ok(status)
    }

    /// Writes durably.
    pub fn write(&mut self, file: &OpenFile, offset: u32, bytes: &[u8]) -> anyhow::Result<u32> {
        let write = [&words(&[38])[..], &file.state, &words(&[0, offset, 2]), &opaque(bytes)].concat();
        Ok(self.call(|_| vec![file.choose(), write.clone()])?.0)
    }

    pub fn create(&mut self, name: &str, kind: Kind) -> anyhow::Result<u32> {
        let create = [words(&[6, kind as u32]), opaque(name), words(&[0, 0])].concat();
        Ok(self.call(|_| [&enter_share()[..], std::slice::from_ref(&create)].concat())?.0)
    }

    pub fn rename(&mut self, from: &str, to: &str) -> anyhow::Result<u32> {
        let rename = [words(&[29]), opaque(from), opaque(to)].concat();
        Ok(self.call(|_| [enter_share(), [words(&[32]), rename.clone()]].concat())?.0)
    }
}
