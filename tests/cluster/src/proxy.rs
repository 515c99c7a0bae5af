//! A line between two sites: a TCP proxy that counts its bytes, and breaks its connections again and again.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// It runs until the test's process ends.
pub struct Proxy {
    pub address: SocketAddr,
    /// In both directions.
    bytes: AtomicU64,
    breaks: AtomicU64,
    /// A connection breaks after so many bytes in one direction.
    break_after: AtomicU64,
}

impl Proxy {
    pub fn start(to: String) -> io::Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let own = Arc::new(Self {
            address: listener.local_addr()?,
            bytes: 0.into(),
            breaks: 0.into(),
            break_after: u64::MAX.into(),
        });
        let proxy = own.clone();
        std::thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                // While the other end is down, the caller's connection is closed.
                let Ok(called) = TcpStream::connect(&to) else { continue };
                let ends = [caller, called].map(Arc::new);
                for (from, to) in [(0, 1), (1, 0)] {
                    let (proxy, ends) = (proxy.clone(), ends.clone());
                    std::thread::spawn(move || {
                        let carried = proxy.carry(&ends[from], &ends[to]);
                        (carried, ends.map(|end| end.shutdown(Shutdown::Both)))
                    });
                }
            }
        });
        Ok(own)
    }

    fn carry(&self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        let (mut buffer, mut carried) = (vec![0; 256 << 10], 0);
        to.set_nodelay(true)?;
        while carried < self.break_after.load(Ordering::Relaxed) {
            let length = from.read(&mut buffer)?;
            if length == 0 {
                return Ok(());
            }
            to.write_all(&buffer[..length])?;
            carried += length as u64;
            self.bytes.fetch_add(length as u64, Ordering::Relaxed);
        }
        self.breaks.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    pub fn break_after(&self, bytes: u64) {
        self.break_after.store(bytes, Ordering::Relaxed);
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn breaks(&self) -> u64 {
        self.breaks.load(Ordering::Relaxed)
    }
}
