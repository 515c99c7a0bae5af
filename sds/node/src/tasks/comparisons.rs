//! Comparisons of copies: while a pool's record asks for one, the groups that are led here have their turns, one after the other.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::comparison::{ComparisonReport, DIFFERENCES_MAX, Difference};
use mdm_api::epoch::{Nanos, Term};
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use sds_api::block::LayerKey;
use sds_replica::Event as ReplicaEvent;

use crate::groups::group::Group;
use crate::limits::COMPARE_AGAIN_MS;
use crate::state::State;
use crate::work::WorkQueue;

/// What was found in a pool.
#[derive(Default)]
struct Found {
    number: u64,
    differences: BTreeSet<Difference>,
}

/// Where the comparisons stand.
#[derive(Default)]
pub(crate) struct Comparisons {
    found: BTreeMap<StoragePoolId, Found>,
    /// The comparison that each group has had, and in which term.
    compared: BTreeMap<PgId, (Term, u64)>,
    current: Option<(PgId, DeviceId, Term)>,
    /// One could not be compared: it has another turn when others had theirs, and not before this.
    again: Nanos,
    /// Whose turn it was last.
    last: PgId,
}

impl Comparisons {
    /// Has the next group compared.
    pub(crate) fn advance(&mut self, state: &State, work: &mut WorkQueue) {
        let wanted = comparing(state);
        if wanted.is_empty() {
            *self = Self::default();
            return;
        }
        self.found.retain(|pool, found| wanted.get(pool) == Some(&found.number));
        if let Some((pg, device, term)) = self.current {
            if state.groups.get(pg, device).and_then(Group::serving_term) == Some(term) {
                return;
            }
            self.current = None;
        }
        if state.now() < self.again {
            return;
        }
        let Self { compared, last, .. } = &*self;
        let is_due = |(pg, device, group): (PgId, DeviceId, &Group)| {
            let (term, number) = (group.serving_term()?, *wanted.get(&pg.pool)?);
            (compared.get(&pg) != Some(&(term, number))).then_some((pg, device, term, number))
        };
        let due = || state.groups.iter().filter_map(is_due);
        let Some((pg, device, term, number)) = due().find(|(pg, ..)| pg > last).or_else(|| due().next()) else {
            return;
        };
        self.last = pg;
        let Some(members) = comparable_members(state, pg, device) else {
            self.again = state.now().plus_ms(COMPARE_AGAIN_MS);
            return;
        };
        self.current = Some((pg, device, term));
        self.found.entry(pg.pool).or_default().number = number;
        work.for_replica(pg, device, ReplicaEvent::Compare { number, members });
    }

    /// A group was compared.
    pub(crate) fn compared(
        &mut self,
        state: &State,
        (pg, device): (PgId, DeviceId),
        number: u64,
        is_complete: bool,
        differences: Vec<(LayerKey, DeviceId)>,
        work: &mut WorkQueue,
    ) {
        let Some((_, _, term)) = self.current.take_if(|(own, of, _)| (*own, *of) == (pg, device)) else {
            return;
        };
        let Some(found) = self.found.get_mut(&pg.pool).filter(|found| found.number == number) else {
            return;
        };
        if !is_complete {
            self.again = state.now().plus_ms(COMPARE_AGAIN_MS);
            return;
        }
        let all = differences.into_iter().map(|(layer, other)| Difference {
            pg,
            vtree: layer.chunk.vtree,
            chunk: layer.chunk.index,
            snap_seq: layer.snap_seq,
            devices: (device, other),
        });
        found.differences.retain(|difference| difference.pg != pg); // of an earlier term
        found.differences.extend(all.take(DIFFERENCES_MAX.saturating_sub(found.differences.len())));
        self.compared.insert(pg, (term, number));
        self.advance(state, work);
    }

    /// What is known of the groups that are led here.
    pub(crate) fn reports(&self, state: &State) -> Vec<ComparisonReport> {
        let wanted = comparing(state);
        if wanted.is_empty() {
            return Vec::new();
        }
        let led = state.process.led_groups();
        let report = |(pool, number): (StoragePoolId, u64)| {
            let mut own = led.iter().filter(|(pg, ..)| pg.pool == pool);
            let is_done = own.all(|(pg, _, term)| self.compared.get(pg) == Some(&(*term, number)));
            let found = self.found.get(&pool).filter(|found| found.number == number);
            let differences = found.map_or_else(Vec::new, |found| found.differences.iter().copied().collect());
            ComparisonReport { pool, number, is_done, skipped: 0, differences }
        };
        wanted.into_iter().map(report).collect()
    }
}

/// The comparisons that are under way.
fn comparing(state: &State) -> BTreeMap<StoragePoolId, u64> {
    state.map().storage_pools().filter_map(|pool| Some((pool.id, pool.comparing?))).collect()
}

/// The other in-sync members. `None`: one is not connected now.
fn comparable_members(state: &State, pg: PgId, device: DeviceId) -> Option<BTreeSet<DeviceId>> {
    let is_reachable = |server| server == state.process.sds() || state.peers.is_up(server);
    let others = state.map().pg(pg)?.isr.iter().copied().filter(|member| *member != device);
    others.map(|member| is_reachable(state.map().device(member)?.sds).then_some(member)).collect()
}
