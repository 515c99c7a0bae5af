//! How long this machine takes to wake a thread. Polling gains the more, the longer that is.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Instant;

use anyhow::anyhow;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::hosts::Network;
use crate::median::median;

const EXCHANGES: usize = 2000;

/// The time in which a byte goes to a sleeping thread on another processor and back, over TCP. In a network, it goes to another host.
pub fn median_us(network: Option<&Network>) -> anyhow::Result<f64> {
    let (listener, asking) = match network.map(|network| &network.hosts[..]) {
        Some([first, second, ..]) => {
            let listener = second.inside(|| Ok(TcpListener::bind((second.address, 0))?))?;
            let asking = first.inside(|| Ok(TcpStream::connect(listener.local_addr()?)?))?;
            (listener, asking)
        }
        _ => {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let asking = TcpStream::connect(listener.local_addr()?)?;
            (listener, asking)
        }
    };
    let (answering, _) = listener.accept()?;
    let answers = std::thread::spawn(move || exchange(answering, 1, false));
    let asks = std::thread::spawn(move || exchange(asking, 0, true));
    let [_, took_us] = [answers, asks].map(|thread| thread.join().map_err(|_| anyhow!("the ping-pong has failed")));
    Ok(median(took_us??))
}

/// Runs on the allowed processor with this index, if there is one. Returns the time of each exchange.
fn exchange(mut stream: TcpStream, processor: usize, begins: bool) -> io::Result<Vec<f64>> {
    let allowed = sched_getaffinity(None)?;
    if let Some(processor) = (0..CpuSet::MAX_CPU).filter(|at| allowed.is_set(*at)).nth(processor) {
        let mut only = CpuSet::new();
        only.set(processor);
        sched_setaffinity(None, &only)?;
    }
    stream.set_nodelay(true)?;
    let once = |number| {
        let began = Instant::now();
        if begins || number > 0 {
            stream.write_all(&[0])?;
        }
        if number < EXCHANGES {
            stream.read_exact(&mut [0])?;
        }
        Ok(began.elapsed().as_secs_f64() * 1e6)
    };
    (0..EXCHANGES + usize::from(!begins)).map(once).collect()
}
