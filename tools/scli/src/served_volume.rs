//! Reads and writes a volume that this host's data client serves, also through a restart of that client.

use std::time::{Duration, Instant};

use ::backup::restore::Sink;
use ::backup::save::Source;
use ::backup::volume::Volume;
use sdc_nbd::client::ClientError;
use sdc_nbd::wire::errno;

use crate::host::Served;

/// How long the data client may be down.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);

/// Its calls block.
pub struct ServedVolume(Volume);

impl ServedVolume {
    pub async fn connect(served: &Served) -> anyhow::Result<Self> {
        let (socket, export) = (served.socket.clone(), served.export.clone());
        tokio::task::spawn_blocking(move || Volume::connect(socket, export, None).map(Self)).await?
    }

    pub fn size_bytes(&self) -> u64 {
        self.0.size_bytes()
    }

    pub fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        persist(|| self.0.read(offset, into))
    }

    /// The data is durable when it returns.
    pub fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        persist(|| self.0.write(offset, bytes))
    }

    pub fn zero(&self, offset: u64, length: u32) -> anyhow::Result<()> {
        persist(|| self.0.zero(offset, length))
    }

    /// Which of `count` blocks from `first` on may hold anything but zeros.
    pub fn holds(&self, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        persist(|| self.0.holds(first, count))
    }
}

/// Repeats a request while the data client cannot be reached.
fn persist<T>(mut request: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let mut failing_since = None;
    loop {
        match request() {
            Err(error)
                if matches!(error.downcast_ref(), Some(ClientError::Io(_) | ClientError::Request(errno::SHUTDOWN))) =>
            {
                if failing_since.get_or_insert_with(Instant::now).elapsed() > TIMEOUT {
                    return Err(error.context("this host's data client does not respond"));
                }
                std::thread::sleep(PAUSE);
            }
            done => return done,
        }
    }
}

/// True for the error of a write to a full pool.
pub fn is_out_of_space(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Request(errno::NOSPC)))
}
