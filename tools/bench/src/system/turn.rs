//! One turn of a target in a cell, as figures for each request.

use std::collections::BTreeMap;

use super::cell::Cell;
use super::job::Outcome;
use super::kernel::Used;
use super::processes::Process;

/// What the processes of one program used for each request.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Share {
    /// CPU time in microseconds.
    pub cpu_us: f64,
    /// Context switches.
    pub switches: f64,
}

/// What a target put off, and did when nobody asked for anything any more.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Later {
    /// CPU microseconds for each request, of all its processes.
    pub cpu_us: f64,
    /// Bytes written to devices for each byte of data.
    pub written: f64,
}

/// What a target did in one turn.
#[derive(Clone, Debug)]
pub struct Turn {
    /// Requests a second, or MiB a second in a cell of large requests.
    pub rate: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// Processors that the host of this virtual machine took away meanwhile.
    pub steal: f64,
    /// CPU microseconds of fio for each request.
    pub fio_cpu_us: f64,
    /// The target's own part, by program.
    pub shares: BTreeMap<String, Share>,
    /// Bytes written to devices for each byte of data, where the kernel tells.
    pub written: Option<f64>,
    /// What came behind that; known where `written` is.
    pub later: Option<Later>,
    /// Bytes of data that the requests have written.
    pub data_bytes: u64,
    /// Bytes for each of these that the devices themselves have counted, until the target was at rest.
    pub wear: Option<f64>,
    /// Requests that were answered.
    pub requests: u64,
    /// Bytes that the hosts have sent to each other for each of these, until the target was at rest.
    pub link_bytes: Option<f64>,
}

/// Bytes that all of them had written, if the kernel tells it of each.
fn written(used: &[(Process, Used)]) -> Option<f64> {
    let bytes: Option<Vec<u64>> = used.iter().map(|(_, used)| used.written).collect();
    bytes.filter(|all| !all.is_empty()).map(|all| all.iter().sum::<u64>() as f64)
}

impl Turn {
    /// Divides by what was done: what was used meanwhile, and from then until the target was at rest.
    pub fn of(cell: &Cell, outcome: Outcome, used: &[(Process, Used)], later: &[(Process, Used)]) -> Self {
        let requests = outcome.requests.max(1) as f64;
        let mut shares: BTreeMap<String, Share> = BTreeMap::new();
        for (process, used) in used {
            let share = shares.entry(process.program.clone()).or_default();
            share.cpu_us += used.cpu_ns as f64 / 1e3 / requests;
            share.switches += used.switches as f64 / requests;
        }
        let data_bytes = outcome.bytes * cell.write_percent() / 100;
        let bytes = data_bytes as f64;
        let later_cpu_ns: u64 = later.iter().map(|(_, used)| used.cpu_ns).sum();
        let done = if cell.is_large() { outcome.bytes as f64 / f64::from(1 << 20) } else { requests };
        Self {
            rate: done / outcome.seconds,
            p50_us: outcome.p50_us,
            p99_us: outcome.p99_us,
            steal: 0.0,
            fio_cpu_us: outcome.cpu_us / requests,
            shares,
            written: written(used).filter(|_| bytes > 0.0).map(|written| written / bytes),
            later: written(later)
                .filter(|_| bytes > 0.0)
                .map(|written| Later { cpu_us: later_cpu_ns as f64 / 1e3 / requests, written: written / bytes }),
            data_bytes,
            wear: None,
            requests: outcome.requests.max(1),
            link_bytes: None,
        }
    }

    /// The devices have counted so many written bytes for this turn.
    pub fn with_wear(self, on_devices: Option<u64>) -> Self {
        let wear = on_devices.filter(|_| self.data_bytes > 0).map(|bytes| bytes as f64 / self.data_bytes as f64);
        Self { wear, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::cell::chosen;

    fn used(name: &str, cpu_ns: u64, written: Option<u64>) -> (Process, Used) {
        let process = Process { id: 1, name: name.to_owned(), program: name[..3].to_owned() };
        (process, Used { cpu_ns, switches: 30, written })
    }

    fn turn(cell: &str, used: &[(Process, Used)], later: &[(Process, Used)]) -> Turn {
        let cell = chosen(&[cell.to_owned()]).unwrap()[0];
        let requests = 10;
        let bytes = requests * cell.bytes;
        let outcome =
            Outcome { requests, bytes, seconds: 2.0, p50_us: 1.0, p99_us: 2.0, longest_us: 3.0, cpu_us: 50.0 };
        Turn::of(&cell, outcome, used, later)
    }

    #[test]
    fn daemons_of_one_kind_are_counted_together_and_what_comes_later_apart() {
        let used = |name, cpu_ns| used(name, cpu_ns, Some(40_960));
        let turn = turn(
            "4k-write-d1",
            &[used("sds1", 40_000), used("sds2", 60_000), used("sdc1", 10_000)],
            &[used("sds1", 5_000)],
        );
        assert_eq!(turn.shares["sds"], Share { cpu_us: 10.0, switches: 6.0 });
        assert_eq!(turn.shares["sdc"], Share { cpu_us: 1.0, switches: 3.0 });
        assert_eq!((turn.rate, turn.fio_cpu_us, turn.written), (5.0, 5.0, Some(3.0)));
        assert_eq!(turn.later, Some(Later { cpu_us: 0.5, written: 1.0 }));
        assert_eq!(turn.with_wear(Some(184_320)).wear, Some(4.5));
    }

    #[test]
    fn bytes_written_are_told_only_where_all_are_known_and_something_was_asked() {
        assert_eq!(turn("4k-write-d1", &[used("sds1", 1, None), used("sds2", 1, Some(7))], &[]).written, None);
        assert_eq!(turn("4k-read-d1", &[used("sds1", 1, Some(7))], &[]).written, None);
        assert_eq!(turn("4k-write-d1", &[], &[]).written, None);
    }

    #[test]
    fn large_requests_are_rated_in_mib() {
        assert_eq!(turn("1m-read", &[], &[]).rate.to_bits(), 5.0_f64.to_bits());
    }
}
