//! Private network namespaces. NFS believes any user id, so no other program of the host may reach its port.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::sync::Arc;

use rustix::process::{Signal, set_parent_process_death_signal};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

/// Where NFS is served within such a namespace.
pub(super) const NFS_ADDRESS: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 2049));

#[derive(Clone)]
pub(super) struct Namespace(Arc<File>);

impl Namespace {
    pub(super) fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(Self(Arc::new(File::open(path)?)))
    }

    /// The namespace that is mounted on this file, or a new one. So it outlasts the daemon.
    pub(super) fn pinned(path: &Path) -> io::Result<Self> {
        let is_pinned = rustix::fs::statfs(path).is_ok_and(|system| system.f_type == libc::NSFS_MAGIC);
        if !is_pinned {
            File::create(path)?;
            on_new_thread(|| {
                isolate_network()?;
                Ok(rustix::mount::mount_bind("/proc/thread-self/ns/net", path)?)
            })?;
        }
        Self::open(path)
    }

    /// Moves the calling thread into it.
    pub(super) fn enter(&self) -> io::Result<()> {
        Ok(move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    /// Runs something short in it. A socket stays in the namespace in which it was created.
    pub(super) fn within<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        on_new_thread(|| self.enter().and_then(|()| work()))
    }
}

fn on_new_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .spawn_scoped(scope, work)?
            .join()
            .map_err(|_| io::Error::other("a thread panicked"))?
    })
}

/// Gives the calling thread new namespaces of these kinds.
pub(super) fn unshare(kinds: UnshareFlags) -> io::Result<()> {
    // SAFETY: the table of file descriptors stays shared.
    Ok(unsafe { rustix::thread::unshare_unsafe(kinds - UnshareFlags::FILES) }?)
}

/// Gives the calling thread a network with only a loopback device.
pub(super) fn isolate_network() -> io::Result<()> {
    unshare(UnshareFlags::NEWNET)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    // SAFETY: zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name[..2].copy_from_slice(&b"lo".map(|letter| letter as libc::c_char));
    request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
    // SAFETY: the call reads one `ifreq`, which outlives it.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Has the program killed when the calling thread ends, so that it cannot keep the thread's namespaces alive.
pub(super) fn end_with_caller(command: &mut tokio::process::Command) {
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
}
