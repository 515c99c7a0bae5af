//! An NVMe/TCP host within the measuring process. fio has no engine for that outside the kernel.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use nvme_host::Host;
use random::Random;
use sdc_nvme::command::Status;
use sdc_nvme::host::{read, write};

use super::cell::Cell;
use super::job::{Extent, Outcome};
use super::library::places;

/// The host has one volume.
const NSID: u32 = 1;

pub struct NvmeHost {
    pub host: Host,
    pub target: SocketAddr,
}

impl NvmeHost {
    /// Sends the requests of a cell on one queue, as fio would.
    pub fn run(&self, cell: &Cell, size: u64, extent: Extent) -> anyhow::Result<Outcome> {
        let mut controller = self.host.connect(self.target)?;
        // The first command opens the session.
        controller.call(&read(NSID, 0, 4096))?;
        let (mut data, mut random) = (vec![0; cell.bytes as usize], Random(1));
        random.fill(&mut data);
        let (data, cpu_ns, begun) = (Bytes::from(data), usage::cpu_ns(), Instant::now());
        let mut senders: Vec<_> = (0..u64::from(cell.depth)).map(|number| places(cell, size, extent, number)).collect();
        let (mut idle, mut running, mut took) = (Vec::from_iter(0..senders.len()), HashMap::new(), Vec::new());
        let mut now = begun;
        loop {
            let is_over = matches!(extent, Extent::Seconds(seconds, _) if now - begun >= Duration::from_secs(seconds));
            for sender in idle.drain(..).filter(|_| !is_over) {
                let Some(place) = senders[sender].next() else { continue };
                let is_write = random.below(100) < cell.write_percent();
                let request = if is_write { write(NSID, place, data.clone()) } else { read(NSID, place, cell.bytes) };
                running.insert(controller.io.submit(request), (sender, now));
            }
            if running.is_empty() {
                return Outcome::of_latencies(took, cell.bytes, begun.elapsed(), usage::cpu_ns() - cpu_ns);
            }
            let answer = controller.io.next_answer()?;
            ensure!(answer.status == Status::SUCCESS, "the target answers {:?}", answer.status);
            let (sender, since) = running.remove(&answer.id).context("an answer to no request")?;
            now = Instant::now();
            took.push(now - since);
            idle.push(sender);
        }
    }
}
