//! Coverage marks: which rows of the failure matrix and which invariants a run has reached.

use std::collections::BTreeMap;

/// Rows that a run can reach; each is hit where the simulator sees it happen.
pub const ROWS: [(&str, &str); 53] = [
    ("F1", "a primary's process dies"),
    ("F2", "a primary's host dies"),
    ("F3", "a secondary dies"),
    ("F4a", "both die, the primary returns first"),
    ("F4b", "both die, the secondary returns first"),
    ("F4c", "a secondary that was dropped returns alone"),
    ("F5", "power loss everywhere"),
    ("F6", "a primary is cut from the metadata manager"),
    ("F7", "primary and secondary are cut from each other"),
    ("F8", "a primary is alone with a client"),
    ("F9", "a secondary is cut from the metadata manager"),
    ("F10", "a one-way or lossy link"),
    ("F11", "a client is cut from a primary"),
    ("F12", "a client's map is stale"),
    ("F13", "a write or flush error at a primary"),
    ("F14", "a write error at a secondary"),
    ("F15", "a bad block at a primary, good at the secondary"),
    ("F16", "a block is bad on both"),
    ("F17", "rot in a journal"),
    ("F18", "rot in a super block or a metadata page"),
    ("F19", "a hung or slow disk"),
    ("F20", "no space"),
    ("F21", "the metadata manager's leader changes"),
    ("F22", "the metadata manager has no majority"),
    ("F23", "a write is sent again"),
    ("F24", "a late packet of a dead connection"),
    ("F25", "two clients write one block"),
    ("F26", "a client is detached by force"),
    ("F27", "a snapshot while a primary fails over"),
    ("F28", "a primary dies during resync"),
    ("F29", "a learner dies during resync"),
    ("F30", "a primary is suspended and resumed"),
    ("F31", "a secondary restarts just after granting"),
    ("F32", "an old device returns"),
    ("F33", "mixed versions"),
    ("F34", "most metadata managers are lost for good"),
    ("F35", "a page is decoded from other shards"),
    ("F36", "more holders are away than a stripe has parity"),
    ("F37", "a server dies while it encodes or rebuilds"),
    ("F38", "a page of a shard is bad"),
    ("F39", "a disk is rolled back"),
    ("F40", "a room is lost, cut off or in maintenance"),
    ("coded", "a seed has stripes"),
    ("shard loss", "a seed has lost or damaged a shard"),
    ("quiet", "a fault while a primary's server renews no leases"),
    ("batch", "messages of several groups share a frame"),
    ("joined", "the tail of a large write travels with the next write"),
    ("credit", "a write waits for credit"),
    ("slow", "a device is marked as slow"),
    ("excused", "all in-sync copies of a group are on damaged devices"),
    ("trash", "a snapshot is restored from the trash"),
    ("compound", "a seed has damage during another fault"),
    ("beyond repair", "damage takes the end of a log from all copies that are heard, and the seed ends"),
];

/// Invariants and statements; each is hit where it is checked and could have been broken.
pub const INVARIANTS: [(&str, &str); 48] = [
    ("I1", "a configuration follows another one"),
    ("I2", "a device leads again under a new process"),
    ("I3", "a configuration is looked at"),
    ("I4", "a configuration comes after a device was retired"),
    ("I5", "a learner joins the ISR"),
    ("I6", "two replicas committed the same entry"),
    ("I7", "a replica that had promised starts anew"),
    ("I8", "a replica that had acknowledged starts anew"),
    ("I9", "an appointed primary has all that was committed"),
    ("I10", "a replica that does not lead commits"),
    ("I11", "a primary begins to serve"),
    ("I12", "a replica is suspect"),
    ("I13", "a primary serves while an older one does not know"),
    ("I14", "a primary waits for leases that its server granted"),
    ("I15", "a grant excludes a group"),
    ("I16", "a write comes again that was committed before"),
    ("I17", "a fence is confirmed"),
    ("I18", "a snapshot is complete"),
    ("I19", "a freed unit waits for a checkpoint"),
    ("I20", "a checkpoint moves the journal's tail"),
    ("I21", "a block fails its checksum"),
    ("I22", "a store fails"),
    ("I23", "copies of a chunk are compared"),
    ("I24", "a write waits for space, or is refused"),
    ("I25", "a secondary holds read grants"),
    ("I43", "a device has packs"),
    ("I44", "a device with data of a thick volume is full"),
    ("I45", "a heartbeat finds layers that wait to be merged or removed"),
    ("I46", "only a copy that is not in sync has a block"),
    ("I57", "an encoding is committed"),
    ("I58", "the stripes of a group are decoded from the disks"),
    ("I59", "stripes are compared with what their holders have"),
    ("I60", "a seed with stripes ends without other shards"),
    ("I61", "a shard is rebuilt"),
    ("I62", "a disk that was rolled back is distrusted"),
    ("I63", "everything restarts while bad blocks are known"),
    ("I66", "the groups of a local volume are looked at"),
    ("I67", "a local volume is said to be on the host of its user"),
    ("I68", "the copies of all groups are spread over the rooms"),
    ("S1", "all probes end"),
    ("S2", "a probe hangs"),
    ("S3", "a host or a fault set is stopped after a yes"),
    ("S4", "a server is lost or a device removed after a yes"),
    ("S5", "data is said to be copied"),
    ("S6", "a remedy is followed"),
    ("S7", "the remedies heal the system"),
    ("S8", "the figures of volumes are compared after a loss"),
    ("S9", "all alerts have ended"),
];

/// What seeds reach seldom or never, and what speaks for it: a story (`tests/sim/stories`), or a test of real processes.
pub const ELSEWHERE: [(&str, &str); 6] = [
    ("I44", "story I44-thick-volume"),
    ("F16", "story F16-bad-on-both"),
    ("F20", "story F20-no-space"),
    ("I24", "story F20-no-space"),
    ("F28", "story F28-resync-interrupted"),
    ("F33", "one build runs here; tests/cluster, programs_of_another_version_are_told_so"),
];

/// How often each was hit.
#[derive(Clone, Debug, Default)]
pub struct Marks(BTreeMap<&'static str, u64>);

impl Marks {
    /// It happened.
    pub fn hit(&mut self, row: &'static str) {
        *self.0.entry(row).or_default() += 1;
    }

    /// It happened, if so.
    pub fn hit_if(&mut self, row: &'static str, holds: bool) {
        if holds {
            self.hit(row);
        }
    }

    /// Rows and invariants that were not hit, and are not spoken for elsewhere.
    pub fn missing(&self) -> Vec<&'static str> {
        let names = ROWS.iter().chain(&INVARIANTS).map(|(name, _)| *name);
        let is_spoken_for = |name: &str| ELSEWHERE.iter().any(|(other, _)| *other == name);
        names.filter(|name| self.count(name) == 0 && !is_spoken_for(name)).collect()
    }

    /// How often.
    pub fn count(&self, row: &str) -> u64 {
        self.0.get(row).copied().unwrap_or(0)
    }

    /// Adds another run's.
    pub fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(row, count)| *self.0.entry(row).or_default() += count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_and_invariants_are_named_once() {
        let all = || ROWS.iter().chain(&INVARIANTS).map(|(name, _)| *name);
        let names: std::collections::BTreeSet<&str> = all().collect();
        assert_eq!(names.len(), ROWS.len() + INVARIANTS.len());
        assert!(ELSEWHERE.iter().all(|(name, _)| names.contains(name)));
        assert_eq!(Marks::default().missing().len(), names.len() - ELSEWHERE.len());
    }
}
