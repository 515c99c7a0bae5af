//! The rounds of a cell, in which all targets take turns.

use std::path::Path;

use anyhow::Context;

use super::cell::Cell;
use super::disks::Disks;
use super::hosts::Network;
use super::job::Extent;
use super::summary::{self, Rounds, Row};
use super::target::Target;
use super::turn::Turn;
use super::{Arguments, calls};

/// What is the same for all cells.
pub struct Rig<'a> {
    pub arguments: &'a Arguments,
    pub scratch: &'a Path,
    pub disks: &'a Disks,
    pub network: Option<&'a Network>,
    /// The targets that keep the volumes. A cell may use those through a file system.
    pub systems: &'a [Target],
}

impl Rig<'_> {
    /// All turns of a cell.
    pub fn measure(&self, cell: &Cell, targets: &[Target], with_calls: bool) -> anyhow::Result<Vec<Row>> {
        let Arguments { rounds, seconds, size, .. } = *self.arguments;
        let of = |target: &Target| Rounds { target: target.name.clone(), turns: vec![], calls: None };
        let mut all: Vec<Rounds> = targets.iter().map(of).collect();
        for round in 0..usize::from(rounds) {
            eprintln!("{}, round {} of {rounds}", cell.name, round + 1);
            for turn in 0..targets.len() {
                // Everybody comes first once, and behind everybody else.
                let at = (turn + round) % targets.len();
                all[at].turns.push(self.turn(&targets[at], cell, Extent::Seconds(seconds, round + 1))?);
            }
        }
        for system in self.systems {
            system.workers.check_copies().with_context(|| format!("{} after {}", system.name, cell.name))?;
        }
        if with_calls {
            for (turns, target) in all.iter_mut().zip(targets) {
                turns.calls = calls::count(target, cell, size, self.scratch)?;
            }
        }
        Ok(summary::rows(&all))
    }

    fn turn(&self, target: &Target, cell: &Cell, extent: Extent) -> anyhow::Result<Turn> {
        let counters = || anyhow::Ok([self.disks.written_bytes()?, self.network.map(Network::sent_bytes).transpose()?]);
        let before = counters()?;
        let turn = target.turn(cell, self.arguments.size, extent, self.scratch)?;
        let after = counters()?;
        let [on_devices, on_links] = [0, 1].map(|at| Some(after[at]? - before[at]?));
        let link_bytes = on_links.map(|bytes| bytes as f64 / turn.requests as f64);
        Ok(Turn { link_bytes, ..turn.with_wear(on_devices) })
    }
}
