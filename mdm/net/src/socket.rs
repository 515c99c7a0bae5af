//! Both ends of a stream socket, unix or TCP, for as few wake-ups as there can be.
//!
//! A unix socket signals writability whenever its peer reads, which would cost one more wake-up per reply. So writability is watched only
//! while the socket is full. `recv` and `sendmsg` skip the file checks of `read` and `writev`.

#![allow(unsafe_code)]

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvFlags, SendAncillaryBuffer, SendFlags, Shutdown, recv, recvmsg, send, sendmsg,
};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};

/// Reads.
#[derive(Debug)]
pub struct Reader(AsyncFd<Arc<OwnedFd>>);

/// Writes.
#[derive(Debug)]
pub struct Writer {
    socket: Arc<OwnedFd>,
    /// Tells when there is room again.
    full: Option<AsyncFd<OwnedFd>>,
}

/// The socket must not block. Must run inside the tokio runtime that serves it.
///
/// # Errors
/// The event loop takes no more sockets.
pub fn split(socket: impl Into<OwnedFd>) -> io::Result<(Reader, Writer)> {
    let socket = Arc::new(socket.into());
    // SAFETY: it is one open descriptor for as long as anybody has it.
    let reader = unsafe { AsyncFd::register_with_interest(Arc::clone(&socket), Interest::READABLE) }?;
    Ok((Reader(reader), Writer { socket, full: None }))
}

/// The socket itself, for another event loop.
///
/// # Errors
/// Somebody else still has one of the ends.
pub fn reunite(reader: Reader, writer: Writer) -> io::Result<OwnedFd> {
    drop(writer);
    Arc::try_unwrap(reader.0.into_inner()).map_err(|_| io::Error::other("the socket is still in use"))
}

/// Registers a duplicate of the descriptor, independently of existing registrations.
fn watch(socket: &OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an owned descriptor is open, and stays the same, for as long as it lives.
    Ok(unsafe { AsyncFd::register_with_interest(socket.try_clone()?, interest) }?)
}

impl Reader {
    /// Reads into all parts with one call; 0 bytes at the end of the stream.
    pub fn poll_read_vectored(&mut self, cx: &mut Context<'_>, into: &mut [IoSliceMut<'_>]) -> Poll<io::Result<usize>> {
        let room = into.iter().map(|part| part.len()).sum();
        self.poll(cx, room, |socket| match into {
            [only] => recv(socket, &mut **only, RecvFlags::empty()).map(|(count, _)| count),
            _ => recvmsg(socket, into, &mut RecvAncillaryBuffer::default(), RecvFlags::empty()).map(|got| got.bytes),
        })
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        room: usize,
        mut read: impl FnMut(&OwnedFd) -> rustix::io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.0.poll_read_ready(cx))?;
            match read(ready.get_inner()) {
                Ok(count) => {
                    // What leaves room has emptied the socket: no need to be told so by another call.
                    if (1..room).contains(&count) {
                        ready.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(Errno::AGAIN) => ready.clear_ready(),
                Err(Errno::INTR) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }
}

impl AsyncRead for Reader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // SAFETY: nothing that was written there is undone.
        let room = unsafe { into.unfilled_mut() };
        let count = ready!(self.poll(cx, room.len(), |socket| {
            recv(socket, &mut *room, RecvFlags::empty()).map(|((filled, _), _)| filled.len())
        }))?;
        // SAFETY: the kernel has filled that much.
        unsafe { into.assume_init(count) };
        into.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl Writer {
    /// Writes as much as the socket takes now.
    ///
    /// # Errors
    /// `WouldBlock` if it is full: [`Writer::room`] waits for it. Others end the connection.
    pub fn try_write(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        Ok(rustix::io::retry_on_intr(|| match parts {
            [only] => send(&self.socket, only, SendFlags::NOSIGNAL),
            _ => sendmsg(&self.socket, parts, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL),
        })?)
    }

    /// Waits until the peer has closed its end, whether or not somebody reads what came before.
    ///
    /// # Errors
    /// The event loop takes no more sockets.
    pub async fn hung_up(&self) -> io::Result<()> {
        let socket = watch(&self.socket, Interest::READABLE)?;
        loop {
            let mut ready = socket.readable().await?;
            if ready.ready().is_read_closed() {
                return Ok(());
            }
            ready.clear_ready_matching(Ready::READABLE);
        }
    }

    /// Waits until the socket takes more.
    ///
    /// # Errors
    /// The event loop takes no more sockets.
    pub async fn room(&self) -> io::Result<()> {
        watch(&self.socket, Interest::WRITABLE)?.writable().await.map(drop)
    }

    fn poll(&mut self, cx: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        loop {
            if let Some(full) = &self.full {
                let mut ready = ready!(full.poll_write_ready(cx))?;
                if let Ok(written) = ready.try_io(|_| self.try_write(parts)) {
                    return Poll::Ready(written);
                }
                continue;
            }
            match self.try_write(parts) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.full = Some(watch(&self.socket, Interest::WRITABLE)?)
                }
                written => return Poll::Ready(written),
            }
        }
    }
}

impl AsyncWrite for Writer {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// A reply is over.
    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.full = None;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(rustix::net::shutdown(&self.socket, Shutdown::Write)?))
    }
}

/// The packets that a TCP connection has sent. The counts wrap.
#[derive(Clone, Copy, Debug, Default)]
pub struct Segments {
    /// Acknowledged.
    pub delivered: u32,
    /// Sent again, and not reported as duplicates.
    pub lost: u32,
}

/// Asks the kernel.
pub fn segments(socket: &OwnedFd) -> io::Result<Segments> {
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the structure has only integers, and the kernel writes at most `length` bytes of it.
    let info = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let status = libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut length,
        );
        (status == 0).then_some(info).ok_or_else(io::Error::last_os_error)?
    };
    Ok(Segments { delivered: info.tcpi_delivered, lost: info.tcpi_total_retrans.wrapping_sub(info.tcpi_dsack_dups) })
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn what_does_not_fit_the_socket_is_written_once_there_is_room_and_the_end_is_seen() {
        let (near, far) = UnixStream::pair().expect("pair");
        near.set_nonblocking(true).expect("near");
        far.set_nonblocking(true).expect("far");
        let (mut answers, mut writer) = split(near).expect("near");
        let (mut reader, mut answering) = split(far).expect("far");
        let data: Vec<u8> = (0..3_000_000_u32).map(|number| (number / 7) as u8).collect();
        let writing = async {
            writer.write_all(&data).await.expect("written");
            assert!(writer.full.is_some(), "it was full");
            writer.flush().await.expect("flushed");
            assert!(writer.full.is_none());
            writer.shutdown().await.expect("shut down");
            let mut answer = String::new();
            answers.read_to_string(&mut answer).await.expect("answered");
            answer
        };
        let reading = async {
            let mut read = Vec::new();
            reader.read_to_end(&mut read).await.expect("read");
            assert!(read == data);
            answering.write_all(b"all").await.expect("answered");
            drop((reader, answering));
        };
        assert_eq!(tokio::join!(writing, reading).0, "all");
    }

    #[tokio::test]
    async fn a_peer_that_hangs_up_is_noticed_though_nobody_reads_what_it_has_sent() {
        let (near, mut far) = UnixStream::pair().expect("pair");
        near.set_nonblocking(true).expect("near");
        let (_reader, writer) = split(near).expect("near");
        std::io::Write::write_all(&mut far, b"one").expect("sent");
        let mut hung_up = std::pin::pin!(writer.hung_up());
        for _ in 0..100 {
            let turn = std::future::poll_fn(|cx| Poll::Ready(hung_up.as_mut().poll(cx).is_pending()));
            assert!(turn.await, "it is there");
            tokio::task::yield_now().await;
        }
        std::io::Write::write_all(&mut far, b"two").expect("sent");
        drop(far);
        hung_up.await.expect("noticed");
    }
}
