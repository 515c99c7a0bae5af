//! What this program does inside the guest.

pub mod churn;
pub mod files;
pub mod fio;
pub mod lines;
pub mod records;
pub mod stamp;

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Barrier;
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

/// Reads the first block of each device past the page cache, each in a thread. Prints the time from the first read to the end of the last.
pub fn read_all(devices: &[PathBuf]) -> anyhow::Result<()> {
    let open =
        |path| OpenOptions::new().read(true).custom_flags(rustix::fs::OFlags::DIRECT.bits().cast_signed()).open(path);
    let files = devices.iter().map(open).collect::<Result<Vec<_>, _>>()?;
    // An emulated kernel takes seconds to start and end so many threads.
    let barrier = Barrier::new(files.len());
    let read = |file: &File| {
        let mut block = AlignedBuf::zeroed(4096);
        barrier.wait();
        let (started, result) = (Instant::now(), file.read_exact_at(&mut block, 0));
        let ended = Instant::now();
        barrier.wait();
        result.map(|()| [started, ended])
    };
    let times = std::thread::scope(|scope| {
        let threads: Vec<_> = files.iter().map(|file| scope.spawn(move || read(file))).collect();
        threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect::<Result<Vec<_>, _>>()
    })?;
    let (first, last) = times.iter().flatten().min().zip(times.iter().flatten().max()).context("no devices")?;
    println!("took-ms {}", (*last - *first).as_millis());
    Ok(())
}
