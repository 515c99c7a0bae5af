//! Options of TCP connections between daemons.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

const USER_TIMEOUT: Duration = Duration::from_secs(3);

/// Sets a TCP connection up: no delay, and a dead peer is noticed within about 3 s.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(1))
        .with_interval(Duration::from_secs(1))
        .with_retries(3);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))
}

/// Lets a connection that [`tune`] has set up survive if the other host freezes for so long. The timeout is twice as
/// long, because the pauses between retransmissions double.
pub fn tolerate_stall(stream: &TcpStream, stall: Duration) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(USER_TIMEOUT.max(2 * stall)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_outlasts_a_tolerated_stall_and_the_default_changes_nothing() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        for (stall_ms, timeout) in [(1200, USER_TIMEOUT), (5000, Duration::from_secs(10))] {
            tolerate_stall(&stream, Duration::from_millis(stall_ms)).unwrap();
            assert_eq!(socket2::SockRef::from(&stream).tcp_user_timeout().unwrap(), Some(timeout));
        }
    }
}
