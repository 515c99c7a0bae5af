//! What is kept of a disk from one check to the next.

use std::collections::BTreeMap;

use mdm_api::health::{CheckError, DiskHealth, Media, NEW_DEFECTS_MAX};
use serde::{Deserialize, Serialize};

use super::smartctl::Reading;

const HOT_HARD_DISK_C: i16 = 60;
const HOT_SSD_C: i16 = 70;
/// A hot disk must cool down this far below its limit.
const COOLING_C: i16 = 5;
const HOUR_S: u64 = 3600;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) health: DiskHealth,
    pub(super) protocol: Option<String>,
    /// The first count of defects in each of the last 24 hours.
    defects_by_hour: BTreeMap<u64, u64>,
}

impl Record {
    /// A check without a result keeps the earlier findings: a dying disk often stops answering.
    pub(super) fn update(&mut self, reading: Result<Reading, CheckError>, now_s: u64) {
        match reading {
            Ok(Reading::Asleep) => (self.health.is_hot, self.health.temperature_c) = (false, None),
            Ok(Reading::Awake { mut health, protocol }) => {
                health.is_hot |= self.is_beyond_limit(&health);
                health.new_defects = self.health.new_defects.max(self.new_defects(health.defects, now_s / HOUR_S));
                (self.health, self.protocol) = (health, protocol);
            }
            // The disk may have moved to another kind of controller.
            Err(error) => (self.health.error, self.protocol) = (Some(error), None),
        }
    }

    fn is_beyond_limit(&self, health: &DiskHealth) -> bool {
        let limit = if health.media == Some(Media::Hdd) { HOT_HARD_DISK_C } else { HOT_SSD_C };
        let limit = if self.health.is_hot { limit - COOLING_C + 1 } else { limit };
        health.temperature_c.is_some_and(|celsius| celsius >= limit)
    }

    fn new_defects(&mut self, defects: Option<u64>, hour: u64) -> Option<u64> {
        self.defects_by_hour.retain(|at, _| (hour.saturating_sub(24)..=hour).contains(at));
        self.defects_by_hour.entry(hour).or_insert(defects?);
        Some(defects?.saturating_sub(*self.defects_by_hour.values().min()?)).filter(|new| *new >= NEW_DEFECTS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::health::Verdict;

    use super::*;

    fn check(record: &mut Record, hour: u64, celsius: i16, defects: u64) -> Option<&'static str> {
        let mut health = DiskHealth::default();
        (health.verdict, health.media) = (Some(Verdict::Passed), Some(Media::Hdd));
        (health.temperature_c, health.defects) = (Some(celsius), Some(defects));
        record.update(Ok(Reading::Awake { health, protocol: None }), hour * HOUR_S);
        record.health.word()
    }

    #[test]
    fn a_hot_disk_stays_hot_until_it_is_five_degrees_below_the_limit() {
        let mut record = Record::default();
        let words = [59, 60, 56, 55, 59].map(|celsius| check(&mut record, 0, celsius, 0).unwrap());
        assert_eq!(words, ["good", "hot", "hot", "good", "good"]);
    }

    #[test]
    fn a_quick_growth_of_defects_is_a_failure_and_it_is_not_forgotten() {
        let mut record = Record::default();
        assert!((0..30).all(|day| check(&mut record, 24 * day, 30, 2 * day) == Some("good")));
        assert_eq!(check(&mut record, 24 * 29 + 3, 30, 2 * 29 + 10), Some("failing"));
        assert_eq!(check(&mut record, 24 * 40, 30, 2 * 29 + 10), Some("failing"));
        record.update(Err(CheckError::TimedOut), 0);
        assert_eq!(record.health.word(), Some("failing"));
    }

    #[test]
    fn a_hard_disk_that_comes_with_many_defects_is_failing() {
        assert_eq!([99, 100].map(|count| check(&mut Record::default(), 0, 30, count).unwrap()), ["good", "failing"]);
    }

    #[test]
    fn a_good_disk_that_cannot_be_checked_any_more_is_unknown() {
        let mut record = Record::default();
        check(&mut record, 0, 30, 0);
        record.update(Err(CheckError::NotInstalled), 0);
        assert_eq!(record.health.word(), None);
    }
}
