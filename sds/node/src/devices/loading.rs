//! Groups as a store has kept them, made ready for replicas: entries that may still have to be sent to another member are
//! read back first, a few at a time.
//!
//! Always true: data is read only for entries not known to be committed, which is at most what was in flight. For the rest
//! (gigabytes after many large writes) a replica has only the sequence and the identities, and reports that: a member that missed
//! any of them is compared by content.

use std::collections::{BTreeMap, VecDeque};

use mdm_api::epoch::{Nanos, Seq};
use mdm_api::ids::PgId;
use sds_api::entry::{Entry, EntryBody};
use sds_replica as replica;
use sds_store::recovered::{Recovered, RecoveredEntry, RecoveredPg, Verdict};

use super::store::OpenStore;
use crate::limits::{LOAD_TRIES, LOADS_IN_FLIGHT};
use crate::work::Outcome;

/// Groups on their way from the journal into memory.
pub(super) struct Loading {
    verdict: Verdict,
    groups: BTreeMap<PgId, RecoveredPg>,
    missing: VecDeque<(PgId, Seq)>,
    in_flight: usize,
    /// Entries that could not be read, and how often.
    failed: BTreeMap<(PgId, Seq), u32>,
}

impl Loading {
    pub(super) fn new(recovered: Recovered) -> Self {
        let mut groups: BTreeMap<PgId, RecoveredPg> =
            recovered.pgs.into_iter().map(|group| (group.pg, group)).collect();
        let absent = |found: &&RecoveredEntry| !found.resident && found.entry.payload_bytes() > 0;
        for group in groups.values_mut() {
            let committed = group.entries.iter_mut().take_while(|found| found.entry.version.seq <= group.committed);
            for found in committed.filter(|found| absent(&&**found)) {
                if let Some(layer) = found.entry.layer() {
                    found.entry.body = EntryBody::Elsewhere { layer };
                }
            }
        }
        let missing = groups
            .values()
            .flat_map(|group| group.entries.iter().filter(absent).map(|found| (group.pg, found.entry.version.seq)))
            .collect();
        Self { verdict: recovered.verdict, groups, missing, in_flight: 0, failed: BTreeMap::new() }
    }

    /// Asks for what is missing, as far as the bound allows.
    pub(super) fn proceed(&mut self, now: Nanos, store: &mut OpenStore, out: &mut Vec<Outcome>) {
        while self.in_flight < LOADS_IN_FLIGHT
            && let Some((pg, seq)) = self.missing.pop_front()
        {
            self.in_flight += 1;
            store.read_entry(now, pg, seq, out);
        }
    }

    /// An entry is in memory.
    pub(super) fn arrived(&mut self, pg: PgId, entry: Entry) {
        self.in_flight = self.in_flight.saturating_sub(1);
        let entries = self.groups.get_mut(&pg).map(|group| &mut group.entries);
        let Some(entries) = entries else { return };
        if let Ok(index) = entries.binary_search_by_key(&entry.version.seq, |found| found.entry.version.seq) {
            entries[index] = RecoveredEntry { entry, resident: true };
        }
    }

    /// An entry could not be read. Once it was tried often enough, it and what follows it in its group is missing, and so the
    /// group's replica is suspect (I12). True if so.
    pub(super) fn lost(&mut self, pg: PgId, seq: Seq) -> bool {
        self.in_flight = self.in_flight.saturating_sub(1);
        let tries = self.failed.entry((pg, seq)).or_default();
        *tries += 1;
        if *tries < LOAD_TRIES {
            self.missing.push_back((pg, seq));
            return false;
        }
        self.missing.retain(|(group, _)| *group != pg);
        if let Some(group) = self.groups.get_mut(&pg) {
            group.entries.retain(|found| found.entry.version.seq < seq);
            self.verdict = Verdict::Suspect { why: sds_store::recovered::Suspicion::JournalContradiction { lsn: 0 } };
        }
        true
    }

    pub(super) fn is_done(&self) -> bool {
        self.in_flight == 0 && self.missing.is_empty()
    }

    /// The verdict, which may have become worse, and the groups.
    pub(super) fn finish(self) -> (Verdict, BTreeMap<PgId, replica::Recovered>) {
        let verdict = self.verdict;
        (verdict, self.groups.into_iter().map(|(pg, group)| (pg, recovered(group, verdict))).collect())
    }
}

/// What the store has kept of a group, whose entries are all in memory.
pub fn recovered(group: RecoveredPg, found: Verdict) -> replica::Recovered {
    replica::Recovered {
        promised: group.promise.unwrap_or_default(),
        state: group.state,
        committed: group.committed,
        entries: group.entries.into_iter().map(|found| found.entry).collect(),
        verdict: found.summary(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mdm_api::epoch::{AttachGeneration, RequestNumber, Term, Version};
    use mdm_api::ids::{SdcId, VolumeId};
    use sds_api::block::{BlockRange, CHUNK_BLOCKS, LayerKey};
    use sds_api::entry::WriteIdentity;

    use super::*;

    #[test]
    fn a_start_reads_back_only_what_may_not_be_committed_however_much_was_written() {
        let pg = PgId::default();
        let identity = |seq| WriteIdentity {
            volume: VolumeId(1),
            sdc: SdcId(2),
            session: AttachGeneration(3),
            request: RequestNumber(seq),
            oldest_unacked: RequestNumber(seq),
        };
        let large = |seq| {
            let checksums = vec![0; usize::from(CHUNK_BLOCKS)];
            let (layer, blocks) = (LayerKey::default(), BlockRange::WHOLE);
            let body = EntryBody::Write { layer, blocks, checksums, data: Bytes::new() };
            let version = Version { term: Term(1), seq: Seq(seq) };
            RecoveredEntry { entry: Entry { pg, version, identity: Some(identity(seq)), body }, resident: false }
        };
        let group = RecoveredPg {
            pg,
            promise: None,
            state: None,
            committed: Seq(8190),
            highest_applied: Version::default(),
            entries: (1..=8192).map(large).collect(),
            layer_count: 1,
        };
        let mut loading = Loading::new(Recovered { verdict: Verdict::Clean, open_count: 2, pgs: vec![group] });
        assert_eq!(loading.missing, [(pg, Seq(8191)), (pg, Seq(8192))]);
        loading.missing.clear();
        let (_, groups) = loading.finish();
        let entries = &groups[&pg].entries;
        assert!(entries.iter().map(|entry| entry.identity).eq((1..=8192).map(|seq| Some(identity(seq)))));
        assert_eq!(entries.iter().map(Entry::payload_bytes).sum::<usize>(), 2 * BlockRange::WHOLE.bytes());
    }
}
