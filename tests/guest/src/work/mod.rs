//! What this program does inside the guest.

pub mod churn;
pub mod fio;
pub mod stamp;

use std::fs::OpenOptions;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use sds_api::buf::AlignedBuf;

/// Asks the data client of this host and prints its answer.
pub fn ask(request: &str) -> anyhow::Result<()> {
    let request = serde_json::from_str(request).context("not a request")?;
    let answer = sdc_api::client::ask(Path::new(sdc_api::SOCKET_DEFAULT), &request, Duration::from_secs(35))?;
    println!("{}", serde_json::to_string(&answer)?);
    Ok(())
}

/// Reads the first block of each device past the page cache, each in a thread, and prints how long that took.
pub fn read_all(devices: &[PathBuf]) -> anyhow::Result<()> {
    let read = |path: &PathBuf| {
        let file =
            OpenOptions::new().read(true).custom_flags(rustix::fs::OFlags::DIRECT.bits().cast_signed()).open(path)?;
        file.read_exact_at(&mut AlignedBuf::zeroed(4096), 0)
    };
    let started = Instant::now();
    std::thread::scope(|scope| {
        let threads: Vec<_> = devices.iter().map(|path| scope.spawn(move || read(path))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
    })?;
    println!("took-ms {}", started.elapsed().as_millis());
    Ok(())
}
