//! `bench managers --growth`: how the cost of each cell grows when the system doubles.
//!
//! The three systems run at the same time and take turns, one tick each. So they meet the same load of the machine, and none has the
//! processor's cache to itself.

use std::sync::mpsc::{Receiver, Sender, channel};

use anyhow::{anyhow, ensure};
use serde::Serialize;

use super::{Size, cells};
use crate::Format;

/// Twice the system may cost this many times as much. A cost that grows with the square would show as 4.
const GROWTH_MAX: f64 = 2.4;
/// CPU times are noisy, so a cell fails only if it is above the limit in this many runs.
const RUNS_MAX: usize = 6;

/// The place of one system in the circle. Dropping it lets the others run freely.
pub struct Turn {
    mine: Receiver<()>,
    next: Sender<()>,
}

impl Turn {
    /// Lets the next system run, and waits for this one's next turn. False if another system has ended.
    pub fn pass(&self) -> bool {
        self.next.send(()).is_ok() && self.mine.recv().is_ok()
    }
}

#[derive(Serialize)]
struct Growth {
    cell: &'static str,
    /// From a quarter of the size to a half, and from there to the whole.
    factors: [f64; 2],
}

fn measure(size: &Size) -> anyhow::Result<Vec<Growth>> {
    let (mut senders, receivers): (Vec<_>, Vec<_>) = (0..3).map(|_| channel()).unzip();
    senders[0].send(())?;
    senders.rotate_left(1);
    let turns = receivers.into_iter().zip(senders).map(|(mine, next)| Turn { mine, next });
    let costs = std::thread::scope(|scope| {
        let start = |(turn, divisor): (Turn, u32)| {
            scope.spawn(move || {
                turn.mine.recv()?;
                cells::costs(&size.divided(divisor), turn)
            })
        };
        let threads: Vec<_> = turns.zip([4, 2, 1]).map(start).collect();
        let ended = threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a system has panicked"))?);
        ended.collect::<anyhow::Result<Vec<_>>>()
    })?;
    let growth = |(place, (cell, _)): (usize, &(&'static str, f64))| Growth {
        cell,
        factors: [0, 1].map(|from| costs[from + 1][place].1 / costs[from][place].1),
    };
    Ok(costs[0].iter().enumerate().map(growth).collect())
}

pub fn run(size: &Size, check: bool, format: Format) -> anyhow::Result<()> {
    let is_steep = |growth: &Growth| growth.factors.iter().any(|factor| *factor > GROWTH_MAX);
    let mut all = measure(size)?;
    for _ in 1..RUNS_MAX {
        if !all.iter().any(is_steep) {
            break;
        }
        for (known, again) in all.iter_mut().zip(measure(size)?) {
            known.factors = [0, 1].map(|step| known.factors[step].min(again.factors[step]));
        }
    }
    match format {
        Format::Json => println!("{}", serde_json::to_string_pretty(&all)?),
        Format::Table => {
            let [quarter, half, whole] = [4, 2, 1].map(|divisor| size.servers / divisor);
            println!("{:<12} {quarter:>4} to {half:<4} {half:>4} to {whole:<4} servers", "growth");
            for growth in &all {
                let (Growth { cell, factors: [first, second] }, verdict) =
                    (growth, if is_steep(growth) { "missed" } else { "" });
                println!("{cell:<12} {first:>8.2} {second:>12.2}     {verdict}");
            }
        }
    }
    let steep: Vec<&str> = all.iter().filter(|growth| is_steep(growth)).map(|growth| growth.cell).collect();
    ensure!(
        !check || steep.is_empty(),
        "twice the system costs more than {GROWTH_MAX} times as much in: {}",
        steep.join(", ")
    );
    Ok(())
}
