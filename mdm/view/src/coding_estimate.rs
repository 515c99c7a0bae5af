//! The answer of `storage-pool estimate --erasure-coding`: whether a scheme is worth using, for people and for programs.

use mdm_api::assessment::Resource;
use mdm_api::coding::Scheme;
use mdm_api::coding_estimate::{PoolEstimate, Usage, WithScheme};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::space::RECORDS_PERCENT_MAX;
use mdm_api::text::{sentence, size};
use serde_json::{Value, json};

/// Erasure coding makes reads and rebuilds slower, so it pays only if it gains so many percent.
const GAIN_PERCENT_MIN: i64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Pays,
    TooFewFaultUnits,
    NoData,
    SmallLayers,
    ExcludedVolumes,
    TableFull,
    UnequalServers,
    PresentScheme,
    DoesNotFit,
}

impl Verdict {
    fn word(self) -> &'static str {
        match self {
            Self::Pays => "pays",
            Self::TooFewFaultUnits => "too_few_fault_units",
            Self::NoData => "no_data",
            Self::SmallLayers => "small_layers",
            Self::ExcludedVolumes => "excluded_volumes",
            Self::TableFull => "chunk_table_full",
            Self::UnequalServers => "unequal_servers",
            Self::PresentScheme => "present_scheme",
            Self::DoesNotFit => "does_not_fit",
        }
    }
}

/// Which parts of a pool's space and of its chunk tables are taken.
#[derive(Clone, Copy)]
struct Fill {
    space: f64,
    table: f64,
}

impl Fill {
    fn fuller(self) -> f64 {
        self.space.max(self.table)
    }

    fn is_table_first(self) -> bool {
        self.table > self.space
    }
}

fn percent(part: f64) -> i64 {
    (100.0 * part).round() as i64
}

/// How many sets of so many failed disks among `disks` there are.
fn combinations(disks: usize, failed: usize) -> usize {
    (0..failed).fold(1, |count, taken| count * (disks - taken) / (taken + 1))
}

/// A pool's estimate for one scheme.
#[derive(Clone, Copy, Debug)]
pub struct Forecast<'a> {
    estimate: &'a PoolEstimate,
    with: &'a WithScheme,
    /// The scheme that the pool has now, if that is another one. All figures are compared with it, or else with copies.
    present: Option<&'a WithScheme>,
}

impl<'a> Forecast<'a> {
    /// For this scheme, or for that of `auto`. `None` if it does not fit the pool's copies.
    pub fn of(estimate: &'a PoolEstimate, scheme: Option<Scheme>) -> Option<Self> {
        let scheme = scheme.unwrap_or(estimate.auto);
        let find = |scheme| estimate.figures.schemes.iter().find(|with| with.scheme == scheme);
        let present = estimate.present.filter(|present| *present != scheme).and_then(find);
        Some(Self { estimate, with: find(scheme)?, present })
    }

    fn mirrored(&self) -> Usage {
        self.estimate.figures.mirrored
    }

    /// What the data takes as it is stored now, once all of it is cold.
    fn before(&self) -> Usage {
        self.present.map_or(self.mirrored(), |present| present.usage)
    }

    fn copies(&self) -> usize {
        self.with.scheme.parity() + 1
    }

    fn saving_bytes(&self) -> u64 {
        self.before().bytes.saturating_sub(self.with.usage.bytes)
    }

    fn saving_percent(&self) -> i64 {
        percent(self.saving_bytes() as f64 / self.before().bytes.max(1) as f64)
    }

    /// With a scheme, or with copies. The smallest servers decide when the space is full.
    fn fill(&self, with: Option<&WithScheme>) -> Fill {
        let PoolEstimate { reserved_bytes, disk_bytes, table_records, ref figures, ref unusable_bytes, .. } =
            *self.estimate;
        let usage = with.map_or(self.mirrored(), |with| with.usage);
        let part = |bytes: u64, width: usize| {
            let unusable =
                unusable_bytes.iter().find(|(own, _)| usize::from(*own) == width).map_or(0, |(_, bytes)| *bytes);
            bytes as f64 / disk_bytes.saturating_sub(unusable).max(1) as f64
        };
        let shard_bytes = with.map_or(0, |with| usage.bytes.saturating_sub(with.small_bytes + figures.excluded_bytes));
        let of_shards = with.map_or(0.0, |with| part(shard_bytes, with.scheme.width()));
        Fill {
            space: part(usage.bytes - shard_bytes + reserved_bytes, self.copies()) + of_shards,
            table: (usage.records + reserved_bytes / CHUNK_BYTES) as f64 / table_records.max(1) as f64,
        }
    }

    /// How much more data of the present kind fits, until the space or the chunk table is full. Negative if less does.
    fn more_data_percent(&self) -> i64 {
        let (before, after) = (self.fill(self.present).fuller(), self.fill(Some(self.with)).fuller());
        if after > 0.0 { percent(before / after - 1.0) } else { 0 }
    }

    /// How the risk of a loss changes, in whole sentences.
    fn risk(&self) -> String {
        let (copies, width) = (self.copies(), self.with.scheme.width());
        let before = self.present.map_or(copies, |present| present.scheme.width());
        let (survived, fatal) = if copies == 2 { ("one failure", "two") } else { ("two failures", "three") };
        let times = combinations(width, copies) as f64 / combinations(before, copies) as f64;
        let change = if times > 1.0 {
            format!("up to {} times as likely", (10.0 * times).round() / 10.0)
        } else {
            "less likely".to_owned()
        };
        format!(
            "All data still survives {survived}. Coded data depends on {width} disks instead of {before}, so a loss is {change} if \
             {fatal} disks fail together"
        )
    }

    /// Why `set` would refuse the scheme without `--accept-no-spare`.
    fn refusal(&self) -> Option<&CommandError> {
        self.estimate.refusals.iter().find(|(scheme, _)| *scheme == self.with.scheme).map(|(_, error)| error)
    }

    fn verdict(&self) -> Verdict {
        let gains_little = self.more_data_percent() < GAIN_PERCENT_MIN;
        let excluded_bytes = self.estimate.figures.excluded_bytes + self.estimate.reserved_bytes;
        if self.estimate.fault_units < self.with.scheme.width() as u64 {
            Verdict::TooFewFaultUnits
        } else if self.mirrored().bytes == 0 {
            Verdict::NoData
        } else if !gains_little && self.refusal().is_some_and(|error| error.code == ErrorCode::WrongState) {
            Verdict::DoesNotFit
        } else if !gains_little {
            Verdict::Pays
        } else if self.saving_percent() >= GAIN_PERCENT_MIN && self.fill(Some(self.with)).is_table_first() {
            Verdict::TableFull
        } else if self.saving_percent() >= GAIN_PERCENT_MIN && !self.estimate.unusable_bytes.is_empty() {
            Verdict::UnequalServers
        } else if self.present.is_some() {
            Verdict::PresentScheme
        } else if excluded_bytes > self.with.small_bytes {
            Verdict::ExcludedVolumes
        } else {
            Verdict::SmallLayers
        }
    }

    fn heading(&self) -> String {
        let coding = format!("Erasure coding with {}", self.with.scheme);
        let than = self.present.map(|present| format!(" than with the present {}", present.scheme)).unwrap_or_default();
        let change = match self.more_data_percent() {
            less @ ..0 => format!("about {} % less data would fit{than}", -less),
            more => format!("the pool would hold only about {more} % more{than}"),
        };
        let reason = match self.verdict() {
            Verdict::Pays => {
                return format!(
                    "With {}, about {} % more data would fit{than}.",
                    self.with.scheme,
                    self.more_data_percent()
                );
            }
            Verdict::UnequalServers => &format!(
                "each stripe needs {} servers, so the small ones would fill up first, and {change}",
                self.with.scheme.width()
            ),
            Verdict::PresentScheme => &change,
            Verdict::DoesNotFit => return format!("{coding} is not possible yet: the servers have too little space."),
            Verdict::TooFewFaultUnits => return format!("{coding} is not possible: the pool has too few servers."),
            Verdict::NoData => {
                return "There is nothing to estimate: the pool's working devices have no data of striped volumes."
                    .into();
            }
            Verdict::SmallLayers => "most of the data is in chunk layers that are too small or too sparse",
            Verdict::ExcludedVolumes => "most of the space belongs to thick volumes, or to volumes with coding off",
            Verdict::TableFull => "the chunk table would be full before the saved space could be used",
        };
        format!("{coding} is not worth it: {reason}.")
    }

    /// What a person must know beside the figures, in whole sentences.
    fn notes(&self) -> Vec<String> {
        let (mut notes, fill) = (Vec::new(), self.fill(Some(self.with)));
        notes.extend(self.refusal().map(|error| format!("{} {}", sentence(&error.message), sentence(&error.remedy))));
        if self.estimate.present == Some(self.with.scheme) {
            notes.push(format!("The pool has {} already. The figures compare it with copies.", self.with.scheme));
        }
        if fill.is_table_first() && percent(fill.table) > RECORDS_PERCENT_MAX as i64 {
            notes.push(format!(
                "Encoding stops while the chunk table is more than {RECORDS_PERCENT_MAX} % full, so less would be saved."
            ));
        }
        if !self.estimate.absent_servers.is_empty() {
            notes.push(format!(
                "These data servers have devices that are offline or unavailable: {}. Their data is assumed to be like the rest.",
                self.estimate.absent_servers.join(", ")
            ));
        }
        if self.mirrored().bytes > 0 {
            notes.push(format!(
                "The figures come from {} copies of chunk layers, and assume that all data grows cold. How much of it stays unchanged \
                 is not known: data that is overwritten often stays mirrored, and data that is encoded bit by bit takes more records.",
                self.estimate.sampled_layers
            ));
        }
        notes
    }

    fn figures(&self) -> [(&'static str, String); 6] {
        let (before, after) = (self.before(), self.with.usage);
        let (was, fill) = (self.fill(self.present), self.fill(Some(self.with)));
        let added = after.memory_bytes.saturating_sub(before.memory_bytes);
        let how = self.present.map_or("as copies".to_owned(), |present| format!("with {}", present.scheme));
        let change = match after.bytes.checked_sub(before.bytes) {
            Some(more @ 1..) => format!("{} more", size(more)),
            _ => format!("{} saved ({} %)", size(self.saving_bytes()), self.saving_percent()),
        };
        let space = format!("{} of disk instead of {} {how}: {change}", size(after.bytes), size(before.bytes));
        let mirrored = format!(
            "{} in small or sparse chunk layers, and {} of thick or excluded volumes",
            size(self.with.small_bytes),
            size(self.estimate.figures.excluded_bytes)
        );
        let memory = format!(
            "{} for the indexes instead of {}: about {} more on each of {} data servers",
            size(after.memory_bytes),
            size(before.memory_bytes),
            size(added / self.estimate.servers.max(1)),
            self.estimate.servers
        );
        let table = format!(
            "{} instead of {}: the chunk tables would be {} % full instead of {} %",
            after.records,
            before.records,
            percent(fill.table),
            percent(was.table)
        );
        let limit = if fill.is_table_first() { "would fill up before the disks" } else { "would not limit you" };
        let (from, to) = (percent(was.space), percent(fill.space));
        let usage = format!("Disk usage would go from {from} % to {to} %. The chunk tables {limit}");
        [
            ("Space", space),
            ("Not coded", mirrored),
            ("Memory", memory),
            ("Records", table),
            ("Usage", usage),
            ("Risk", self.risk()),
        ]
    }

    /// The verdict, and then the figures and notes with their titles.
    pub fn text(&self) -> (String, Vec<(&'static str, String)>) {
        let figures = self.figures().into_iter().filter(|_| self.mirrored().bytes > 0);
        (self.heading(), figures.chain(self.notes().into_iter().map(|note| ("Note", note))).collect())
    }

    /// The same for programs. Bytes and records are those of all devices together.
    pub fn json(&self) -> Value {
        let (before, after) = (self.mirrored(), self.with.usage);
        json!({
            "scheme": self.with.scheme.to_string(),
            "present_scheme": self.estimate.present.map(|scheme| scheme.to_string()),
            "risk": self.risk(),
            "pays": self.verdict() == Verdict::Pays,
            "verdict": self.verdict().word(),
            "message": self.heading(),
            "more_data_percent": self.more_data_percent(),
            "saving_bytes": self.saving_bytes(),
            "mirrored_bytes": before.bytes,
            "coded_bytes": after.bytes,
            "small_bytes": self.with.small_bytes,
            "excluded_bytes": self.estimate.figures.excluded_bytes,
            "mirrored_memory_bytes": before.memory_bytes,
            "coded_memory_bytes": after.memory_bytes,
            "mirrored_records": before.records,
            "coded_records": after.records,
            "table_records": self.estimate.table_records,
            "full_first": if self.fill(Some(self.with)).is_table_first() { Resource::ChunkTable } else { Resource::Space }.words(),
            "sampled_layers": self.estimate.sampled_layers,
            "absent_sds": self.estimate.absent_servers,
            "notes": self.notes(),
        })
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::coding_estimate::Figures;

    use super::*;

    const GIB: u64 = 1 << 30;

    /// Six servers whose 400 GiB of copies would take so much with 4+1.
    fn pool(coded_gib: u64) -> PoolEstimate {
        let mut figures = Figures::new(2);
        figures.mirrored = Usage::new(400 * GIB, 400_000, 98_000_000);
        figures.schemes[2].usage = Usage::new(coded_gib * GIB, 650_000, 320_000_000);
        let mut estimate = PoolEstimate::new(figures, Scheme::ALL[2]);
        (estimate.disk_bytes, estimate.table_records) = (1000 * GIB, 8_000_000);
        (estimate.servers, estimate.fault_units, estimate.sampled_layers) = (6, 6, 130_000);
        estimate
    }

    fn answer(estimate: &PoolEstimate) -> Value {
        Forecast::of(estimate, None).unwrap().json()
    }

    #[test]
    fn dense_data_pays_and_the_answer_says_what_it_cannot_know() {
        let answer = answer(&pool(250));
        assert_eq!(answer["message"], "With 4+1, about 60 % more data would fit.");
        assert_eq!((&answer["saving_bytes"], &answer["full_first"]), (&json!(150 * GIB), &json!("space")));
        assert!(answer["notes"][0].as_str().unwrap().contains("How much of it stays unchanged is not known"));
    }

    #[test]
    fn each_cause_why_coding_would_not_pay_is_named() {
        let changed = |coded_gib, change: fn(&mut PoolEstimate)| {
            let mut estimate = pool(coded_gib);
            change(&mut estimate);
            estimate
        };
        for (estimate, verdict) in [
            (changed(390, |own| own.figures.schemes[2].small_bytes = 370 * GIB), "small_layers"),
            (changed(390, |own| own.figures.excluded_bytes = 370 * GIB), "excluded_volumes"),
            (changed(250, |own| own.table_records = 1_000_000), "chunk_table_full"),
            (changed(250, |own| own.fault_units = 4), "too_few_fault_units"),
            (changed(0, |own| own.figures = Figures::new(2)), "no_data"),
        ] {
            let answer = answer(&estimate);
            assert_eq!((&answer["verdict"], &answer["pays"]), (&json!(verdict), &json!(false)));
        }
    }

    #[test]
    fn small_servers_limit_what_a_scheme_gains() {
        let mut estimate = pool(250);
        estimate.unusable_bytes = vec![(5, 500 * GIB)];
        let answer = answer(&estimate);
        assert_eq!((&answer["verdict"], &answer["more_data_percent"]), (&json!("unequal_servers"), &json!(-20)));
        assert!(answer["message"].as_str().unwrap().ends_with("fill up first, and about 20 % less data would fit."));
    }

    #[test]
    fn a_scheme_that_is_refused_for_space_is_not_recommended() {
        let mut estimate = pool(250);
        estimate.refusals =
            vec![(estimate.auto, CommandError::new(ErrorCode::WrongState, "It is too large", "add devices"))];
        let answer = answer(&estimate);
        assert_eq!((&answer["verdict"], &answer["pays"]), (&json!("does_not_fit"), &json!(false)));
        assert_eq!(answer["notes"][0], "It is too large. Add devices.");
    }

    #[test]
    fn a_scheme_is_compared_with_the_present_one() {
        let mut estimate = pool(250);
        estimate.figures.schemes[0].usage = Usage::new(300 * GIB, 650_000, 320_000_000);
        let mut message = |present: usize, asked: usize| {
            estimate.present = Some(Scheme::ALL[present]);
            Forecast::of(&estimate, Some(Scheme::ALL[asked])).unwrap().heading()
        };
        assert_eq!(
            message(2, 0),
            "Erasure coding with 2+1 is not worth it: about 17 % less data would fit than with the present 4+1."
        );
        assert_eq!(message(0, 2), "With 4+1, about 20 % more data would fit than with the present 2+1.");
    }

    #[test]
    fn the_answer_says_that_a_loss_becomes_more_likely() {
        assert_eq!(
            answer(&pool(250))["risk"],
            "All data still survives one failure. Coded data depends on 5 disks instead of 2, so a loss is up to 10 times as likely if \
             two disks fail together"
        );
    }

    #[test]
    fn a_full_table_an_absent_server_and_a_missing_spare_get_notes() {
        let mut estimate = pool(250);
        (estimate.table_records, estimate.absent_servers) = (800_000, vec!["sds3".to_owned()]);
        let error = CommandError::new(ErrorCode::TooFewFaultUnits, "No server is spare", "add one");
        estimate.refusals.push((estimate.auto, error));
        let notes = Forecast::of(&estimate, None).unwrap().notes();
        assert_eq!(notes[0], "No server is spare. Add one.");
        assert!(notes[1].starts_with("Encoding stops") && notes[2].contains("sds3"), "{notes:?}");
        assert!(Forecast::of(&estimate, Scheme::new(4, 2)).is_none());
    }
}
