//! All turns of a cell, as medians and ratios.

use std::collections::{BTreeMap, BTreeSet};

use super::turn::{Later, Share, Turn};
use crate::median::median;

/// Ashlar's targets. Every target is compared to all the others.
const OURS: [&str; 4] = ["ashlar", "library", "striped", "local"];

/// What is typical, and how far turns lie apart.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    pub median: f64,
    pub low: f64,
    pub high: f64,
}

/// What a target did in a cell.
#[derive(Clone, Debug)]
pub struct Row {
    pub target: String,
    pub rate: Spread,
    /// Medians of the ratios of the rounds, to each target that is not Ashlar.
    pub ratios: BTreeMap<String, f64>,
    /// The same for p99.
    pub p99_ratios: BTreeMap<String, f64>,
    /// The most processors that the machine's host took away in a round.
    pub steal: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub fio_cpu_us: f64,
    pub shares: BTreeMap<String, Share>,
    pub written: Option<f64>,
    pub later: Option<Later>,
    pub wear: Option<f64>,
    pub link_bytes: Option<f64>,
    /// System calls for each request, by program, if they were counted.
    pub calls: Option<BTreeMap<String, f64>>,
}

/// The turns of one target, in the order of the rounds.
pub struct Rounds {
    pub target: String,
    pub turns: Vec<Turn>,
    pub calls: Option<BTreeMap<String, f64>>,
}

/// A row for each target of a cell.
pub fn rows(all: &[Rounds]) -> Vec<Row> {
    all.iter().map(|own| row(own, all)).collect()
}

fn row(own: &Rounds, all: &[Rounds]) -> Row {
    let of = |figure: fn(&Turn) -> f64| median(own.turns.iter().map(figure));
    let rates = || own.turns.iter().map(|turn| turn.rate);
    let ratios = |figure: fn(&Turn) -> f64| {
        let ratio = |other: &Rounds| {
            // Round by round: what disturbs the machine for a while disturbs both.
            let pairs = own.turns.iter().zip(&other.turns);
            (other.target.clone(), median(pairs.map(|(turn, other)| figure(turn) / figure(other).max(1e-9))))
        };
        all.iter().filter(|other| !OURS.contains(&other.target.as_str())).map(ratio).collect()
    };
    let programs: BTreeSet<&String> = own.turns.iter().flat_map(|turn| turn.shares.keys()).collect();
    let share = |program: &String| {
        let of = |figure: fn(&Share) -> f64| {
            median(own.turns.iter().map(|turn| turn.shares.get(program).map_or(0.0, figure)))
        };
        (program.clone(), Share { cpu_us: of(|share| share.cpu_us), switches: of(|share| share.switches) })
    };
    let written: Option<Vec<f64>> = own.turns.iter().map(|turn| turn.written).collect();
    let later: Option<Vec<Later>> = own.turns.iter().map(|turn| turn.later).collect();
    let later = later.map(|all| Later {
        cpu_us: median(all.iter().map(|later| later.cpu_us)),
        written: median(all.iter().map(|later| later.written)),
    });
    Row {
        target: own.target.clone(),
        rate: Spread {
            median: of(|turn| turn.rate),
            low: rates().fold(f64::INFINITY, f64::min),
            high: rates().fold(0.0, f64::max),
        },
        ratios: ratios(|turn| turn.rate),
        p99_ratios: ratios(|turn| turn.p99_us),
        steal: own.turns.iter().map(|turn| turn.steal).fold(0.0, f64::max),
        p50_us: of(|turn| turn.p50_us),
        p99_us: of(|turn| turn.p99_us),
        fio_cpu_us: of(|turn| turn.fio_cpu_us),
        shares: programs.into_iter().map(share).collect(),
        written: written.map(median),
        later,
        wear: own.turns.iter().map(|turn| turn.wear).collect::<Option<Vec<f64>>>().map(median),
        link_bytes: own.turns.iter().map(|turn| turn.link_bytes).collect::<Option<Vec<f64>>>().map(median),
        calls: own.calls.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(target: &str, rates: &[f64]) -> Rounds {
        let turn = |rate: &f64| Turn {
            rate: *rate,
            p50_us: 1.0,
            p99_us: 2.0,
            steal: 0.0,
            fio_cpu_us: 3.0,
            shares: BTreeMap::from([("sds".to_owned(), Share { cpu_us: *rate, switches: 1.0 })]),
            written: Some(2.0),
            later: None,
            data_bytes: 0,
            wear: None,
            requests: 1,
            link_bytes: None,
        };
        Rounds { target: target.to_owned(), turns: rates.iter().map(turn).collect(), calls: None }
    }

    #[test]
    fn a_ratio_is_taken_within_each_round() {
        // The machine was slower in each round; the ratio was a half in all but one.
        let rows = rows(&[turns("raw", &[100.0, 50.0, 10.0]), turns("ashlar", &[50.0, 25.0, 9.0])]);
        assert_eq!(rows[1].ratios, BTreeMap::from([("raw".to_owned(), 0.5)]));
        assert_eq!(rows[1].rate, Spread { median: 25.0, low: 9.0, high: 50.0 });
        assert_eq!(rows[1].shares["sds"], Share { cpu_us: 25.0, switches: 1.0 });
        assert_eq!(rows[0].ratios["raw"].to_bits(), 1.0_f64.to_bits());
    }
}
