//! Listening on addresses that come up later than this daemon does, as they may when a host boots.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::Context;
use socket2::{Domain, Socket, Type};

/// How often an address that this host does not have is tried again.
const AGAIN: Duration = Duration::from_millis(500);
/// Connections that wait to be accepted.
const BACKLOG: i32 = 4096;

/// Listens for clients and other servers. A single address is waited for. With several, a dead network card must not keep the server
/// from starting.
pub(crate) fn for_data(addresses: &[SocketAddr]) -> anyhow::Result<Vec<TcpListener>> {
    let listen = |address: &SocketAddr| {
        let bound = match addresses {
            [_] => retry_bind(*address, AGAIN, || TcpListener::bind(address)),
            _ => bind_in_advance(*address),
        };
        let listener = bound.with_context(|| {
            let key = if addresses.first() == Some(address) { "listen" } else { "also_listen" };
            format!("cannot listen on {address}: stop what uses the port, or change '{key}' in the configuration")
        })?;
        listener.set_nonblocking(true).context("cannot set up the listening socket")?;
        Ok(listener)
    };
    addresses.iter().map(listen).collect()
}

/// Also succeeds if the host does not have the address yet.
fn bind_in_advance(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv4() { socket.set_freebind_v4(true) } else { socket.set_freebind_v6(true) }?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

fn retry_bind<T>(address: SocketAddr, again: Duration, bind: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut is_logged = false;
    loop {
        match bind() {
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                if !is_logged {
                    tracing::warn!(%address, "this host does not have the address; waiting for it to come up");
                }
                is_logged = true;
                std::thread::sleep(again);
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const NOBODYS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)), 0);

    #[test]
    fn with_several_addresses_one_that_is_missing_is_not_waited_for() {
        assert_eq!(for_data(&[NOBODYS, "127.0.0.1:0".parse().unwrap()]).unwrap().len(), 2);
    }

    #[test]
    fn an_address_that_comes_up_late_is_waited_for_and_a_used_port_is_not() {
        assert_eq!(TcpListener::bind(NOBODYS).unwrap_err().kind(), ErrorKind::AddrNotAvailable);
        let tries = Cell::new(0);
        let bound = retry_bind(NOBODYS, Duration::ZERO, || {
            tries.set(tries.get() + 1);
            if tries.get() < 5 { TcpListener::bind(NOBODYS) } else { TcpListener::bind("127.0.0.1:0") }
        });
        let used = bound.unwrap().local_addr().unwrap();
        assert_eq!(tries.get(), 5);
        let listener = TcpListener::bind(used).unwrap();
        let refused = retry_bind(used, Duration::ZERO, || TcpListener::bind(listener.local_addr()?));
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::AddrInUse);
    }
}
