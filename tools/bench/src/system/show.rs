//! Results, for people and for programs.

use std::collections::{BTreeMap, BTreeSet};

use comfy_table::Table;
use comfy_table::presets::NOTHING;
use serde_json::{Value, json};

use super::cell::Cell;
use super::idle::Idle;
use super::summary::Row;
use super::turn::Share;

/// Everything that was measured.
pub struct Results {
    /// Name and make of each target.
    pub targets: Vec<(String, String)>,
    pub size: u64,
    pub seconds: u64,
    pub rounds: usize,
    pub ping_pong_us: f64,
    pub cells: Vec<(Cell, Vec<Row>)>,
    pub idle: Vec<Idle>,
}

pub fn table(head: &[String], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(head);
    table.add_rows(rows);
    table.trim_fmt()
}

/// Columns of what requests cost; system calls come behind them.
const HEAD: [&str; 10] = [
    "cell",
    "target",
    "cpu us",
    "fio's cpu us",
    "switches",
    "written",
    "later cpu us",
    "later written",
    "wear",
    "link bytes",
];

fn figure(value: Option<f64>, digits: usize) -> String {
    value.map_or("-".to_owned(), |value| format!("{value:.digits$}"))
}

/// The sum, and behind it whose parts it has.
fn parts(values: &BTreeMap<String, f64>, unit: &str) -> String {
    let sum: f64 = values.values().sum();
    let list: Vec<String> = values.iter().map(|(name, value)| format!("{name} {value:.1}")).collect();
    if list.is_empty() { "-".to_owned() } else { format!("{sum:.1}{unit} ({})", list.join(", ")) }
}

fn by_program(row: &Row, figure: fn(&Share) -> f64) -> BTreeMap<String, f64> {
    row.shares.iter().map(|(program, share)| (program.clone(), figure(share))).collect()
}

impl Results {
    /// For people.
    pub fn text(&self) -> String {
        let about = self.targets.iter().map(|(name, about)| format!("{name}: {about}"));
        let about = about.chain([format!("A TCP ping-pong takes {:.0} us.", self.ping_pong_us)]);
        let mut blocks = vec![about.collect::<Vec<_>>().join("\n")];
        if !self.cells.is_empty() {
            blocks.push(self.speed());
        }
        blocks.push(self.cost());
        blocks.join("\n\n")
    }

    fn rows(&self) -> impl Iterator<Item = (&Cell, &Row)> {
        self.cells.iter().flat_map(|(cell, rows)| rows.iter().map(move |row| (cell, row)))
    }

    fn speed(&self) -> String {
        let there: BTreeSet<&String> = self.rows().flat_map(|(_, row)| row.ratios.keys()).collect();
        let mut head = ["cell", "target", "rate", "lowest", "highest"].map(str::to_owned).to_vec();
        head.extend(there.iter().map(|measure| format!("to {measure}")));
        head.extend(["p50 us", "p99 us", "steal"].map(str::to_owned));
        head.extend(there.iter().map(|measure| format!("p99 to {measure}")));
        let rows = self.rows().map(|(cell, row)| {
            let unit = if cell.is_large() { " MiB/s" } else { "/s" };
            let rate = row.rate;
            let mut line = vec![cell.name.to_owned(), row.target.clone(), format!("{:.0}{unit}", rate.median)];
            line.extend([rate.low, rate.high].map(|rate| format!("{rate:.0}")));
            line.extend(there.iter().map(|measure| figure(row.ratios.get(*measure).copied(), 2)));
            line.extend([row.p50_us, row.p99_us].map(|us| format!("{us:.0}")));
            line.push(format!("{:.2}", row.steal));
            line.extend(there.iter().map(|measure| figure(row.p99_ratios.get(*measure).copied(), 2)));
            line
        });
        table(&head, rows)
    }

    fn cost(&self) -> String {
        let with_calls = self.rows().any(|(_, row)| row.calls.is_some());
        let mut head = HEAD.map(str::to_owned).to_vec();
        head.extend(with_calls.then(|| "calls".to_owned()));
        let rows = self.rows().map(|(cell, row)| {
            let mut line = vec![cell.name.to_owned(), row.target.clone()];
            line.push(parts(&by_program(row, |share| share.cpu_us), ""));
            line.push(format!("{:.1}", row.fio_cpu_us));
            line.push(parts(&by_program(row, |share| share.switches), ""));
            line.push(figure(row.written, 2));
            line.push(figure(row.later.map(|later| later.cpu_us), 1));
            line.push(figure(row.later.map(|later| later.written), 2));
            line.push(figure(row.wear, 2));
            line.push(figure(row.link_bytes, 0));
            line.extend(with_calls.then(|| row.calls.as_ref().map_or("-".to_owned(), |calls| parts(calls, ""))));
            line
        });
        let idle = self.idle.iter().map(|idle| {
            let (cpu, switches) = (parts(&idle.cpu_percent, " %"), format!("{:.0}/s", idle.switches));
            let mut line = vec!["idle".to_owned(), idle.target.clone(), cpu, "-".to_owned(), switches];
            line.resize(head.len(), "-".to_owned());
            line
        });
        table(&head, rows.chain(idle))
    }

    /// For programs.
    pub fn json(&self) -> Value {
        let cells = self.rows().map(|(cell, row)| {
            json!({
                "cell": cell.name,
                "target": row.target,
                "unit": if cell.is_large() { "MiB/s" } else { "1/s" },
                "rate": row.rate.median,
                "rate_lowest": row.rate.low,
                "rate_highest": row.rate.high,
                "ratio_to": row.ratios,
                "p50_us": row.p50_us,
                "p99_us": row.p99_us,
                "p99_ratio_to": row.p99_ratios,
                "steal_processors": row.steal,
                "cpu_us_per_request": by_program(row, |share| share.cpu_us),
                "fio_cpu_us_per_request": row.fio_cpu_us,
                "context_switches_per_request": by_program(row, |share| share.switches),
                "device_bytes_per_byte": row.written,
                "later_cpu_us_per_request": row.later.map(|later| later.cpu_us),
                "later_device_bytes_per_byte": row.later.map(|later| later.written),
                "wear_bytes_per_byte": row.wear,
                "link_bytes_per_request": row.link_bytes,
                "system_calls_per_request": row.calls,
            })
        });
        let idle = self.idle.iter().map(|idle| {
            json!({ "target": idle.target, "cpu_percent": idle.cpu_percent, "context_switches_per_second": idle.switches })
        });
        json!({
            "targets": self.targets.iter().cloned().collect::<BTreeMap<_, _>>(),
            "size_bytes": self.size,
            "seconds": self.seconds,
            "rounds": self.rounds,
            "ping_pong_us": self.ping_pong_us,
            "cells": cells.collect::<Vec<_>>(),
            "idle": idle.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::cell::chosen;
    use crate::system::summary::Spread;
    use crate::system::turn::Later;

    fn results(calls: bool) -> Results {
        let named = |value: f64| BTreeMap::from([("sdc".to_owned(), value), ("sds".to_owned(), 2.0 * value)]);
        let share = |cpu_us| Share { cpu_us, switches: 0.5 };
        let row = Row {
            target: "ashlar".to_owned(),
            rate: Spread { median: 1000.4, low: 900.0, high: 1100.0 },
            ratios: BTreeMap::from([("raw".to_owned(), 0.5)]),
            p99_ratios: BTreeMap::from([("raw".to_owned(), 3.0)]),
            wear: Some(3.75),
            link_bytes: Some(8400.0),
            steal: 0.0,
            p50_us: 10.0,
            p99_us: 20.0,
            fio_cpu_us: 3.0,
            shares: BTreeMap::from([("sdc".to_owned(), share(1.0)), ("sds".to_owned(), share(4.0))]),
            written: Some(2.5),
            later: Some(Later { cpu_us: 7.0, written: 1.25 }),
            calls: calls.then(|| named(1.0)),
        };
        let idle = Idle { target: "ashlar".to_owned(), cpu_percent: named(0.4), switches: 12.0 };
        let targets = vec![("ashlar".to_owned(), "a system".to_owned())];
        let cells = vec![(chosen(&["4k-write-d1".to_owned()]).unwrap()[0], vec![row])];
        Results { targets, size: 1 << 30, seconds: 5, rounds: 3, ping_pong_us: 98.0, cells, idle: vec![idle] }
    }

    #[test]
    fn a_table_has_the_columns_that_were_measured() {
        let text = results(false).text();
        assert!(text.contains("to raw") && !text.contains("to qemu-nbd") && !text.contains("calls"), "{text}");
        assert!(text.contains("1000/s") && text.contains("5.0 (sdc 1.0, sds 4.0)"), "{text}");
        assert!(text.contains("2.50") && text.contains("7.0") && text.contains("1.25"), "{text}");
        assert!(text.contains("p99 to raw") && text.contains("3.75") && text.contains("takes 98 us"), "{text}");
        assert!(text.contains("1.2 % (sdc 0.4, sds 0.8)"), "{text}");
        assert!(results(true).text().contains("3.0 (sdc 1.0, sds 2.0)"));
    }

    #[test]
    fn programs_get_the_same_figures() {
        let json = results(false).json();
        assert_eq!(json["cells"][0]["cpu_us_per_request"]["sds"], 4.0);
        assert_eq!(json["cells"][0]["link_bytes_per_request"], 8400.0);
        assert_eq!(json["cells"][0]["ratio_to"]["raw"], 0.5);
        assert_eq!(json["cells"][0]["system_calls_per_request"], Value::Null);
        assert_eq!(json["idle"][0]["cpu_percent"]["sdc"], 0.4);
    }
}
