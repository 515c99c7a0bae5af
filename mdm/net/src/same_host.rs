//! The way from a client to a data server of its own host: a unix socket beside the server's TCP port, which costs both
//! ends less than TCP does.
//!
//! Always true: the socket lasts as long as its server and is seen where the server's loopback is, as its name is an abstract
//! one; a client uses it only if root or its own user listens there, so nobody else on the host can take a server's place.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as PlainStream;

use mdm_api::ids::{SdsId, SystemId};
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tokio::net::{UnixListener, UnixStream};

/// What the kernel may hold for each direction, as far as `net.core.wmem_max` allows: large payloads then take few turns.
const BUFFER_BYTES: usize = 4 << 20;

fn name(system: SystemId, sds: SdsId) -> String {
    format!("\0ashlar/{system}/sds/{sds}")
}

/// Listens for clients of this host.
///
/// # Errors
/// The system refuses, or another process has this server's name.
pub fn listen(system: SystemId, sds: SdsId) -> io::Result<UnixListener> {
    UnixListener::bind(name(system, sds))
}

/// Takes the name of a server that does not run, for as long as the result is kept. Its clients then use TCP, as those of other hosts do.
///
/// # Errors
/// As [`listen`].
pub fn withhold(system: SystemId, sds: SdsId) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(name(system, sds))?)?;
    Ok(socket.into())
}

/// Connects to a server, if it runs on this host.
pub async fn connect(system: SystemId, sds: SdsId) -> Option<PlainStream> {
    let stream = UnixStream::connect(name(system, sds)).await.ok()?;
    let user = stream.peer_cred().ok()?.uid();
    if user != 0 && user != rustix::process::geteuid().as_raw() {
        tracing::warn!(%sds, user, "the local socket of this data server belongs to another user and is not trusted; using TCP instead");
        return None;
    }
    widen(stream).ok()
}

/// Accepts one of them.
///
/// # Errors
/// The caller has gone, or the system refuses.
pub async fn accept(listener: &UnixListener) -> io::Result<PlainStream> {
    widen(listener.accept().await?.0)
}

fn widen(stream: UnixStream) -> io::Result<PlainStream> {
    SockRef::from(&stream).set_send_buffer_size(BUFFER_BYTES)?;
    stream.into_std()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_server_is_found_on_its_host_for_as_long_as_it_lives() {
        let (system, sds) = (SystemId(u64::from(std::process::id())), SdsId(7));
        assert!(connect(system, sds).await.is_none());
        let listener = listen(system, sds).unwrap();
        assert_eq!(listen(system, sds).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(connect(system, SdsId(8)).await.is_none());
        let (called, accepted) = tokio::join!(connect(system, sds), accept(&listener));
        let of = |stream| UnixStream::from_std(stream).unwrap();
        let (mut called, mut accepted) = (of(called.unwrap()), of(accepted.unwrap()));
        called.write_all(b"to the server").await.unwrap();
        let mut received = [0; 13];
        accepted.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"to the server");
        drop(accepted);
        assert_eq!(called.read(&mut received).await.unwrap(), 0);
        drop(listener);
        assert!(connect(system, sds).await.is_none());
    }

    #[tokio::test]
    async fn a_name_that_is_withheld_serves_neither_a_server_nor_a_client() {
        let (system, sds) = (SystemId(u64::from(std::process::id())), SdsId(9));
        let _withheld = withhold(system, sds).unwrap();
        assert_eq!(listen(system, sds).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(connect(system, sds).await.is_none());
    }
}
