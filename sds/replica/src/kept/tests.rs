//! Which copies count as newer.

use mdm_api::command::StoreVerdict;
use mdm_api::epoch::{Epoch, Nanos, Seq, Term, Version};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId};
use mdm_api::timing::Timing;
use sds_api::entry::{Entry, EntryBody};

use crate::{Context, FastWrites, Identity, Leases, Recovered, Replica, RetainedBudget};

fn replica(committed: u64, last: u64) -> Replica {
    let me =
        Identity { pg: PgId::default(), device: DeviceId(1), server: SdsId(1), incarnation: ProcessIncarnation(1) };
    let mut context = Context {
        background: Default::default(),
        leases: Leases::new(me.server, me.incarnation, Timing::DEFAULT, Nanos(0)),
        credits: Default::default(),
        resync: Default::default(),
        retained: RetainedBudget { limit: 1 << 20, used: 0 },
        fast_writes: FastWrites::On,
    };
    let entry = |seq| Entry {
        pg: me.pg,
        version: Version { term: Term(3), seq: Seq(seq) },
        identity: None,
        body: EntryBody::EpochStart { epoch: Epoch(3) },
    };
    let entries = (1..=last).map(entry).collect();
    let recovered =
        Recovered { promised: Term(3), state: None, committed: Seq(committed), entries, verdict: StoreVerdict::Clean };
    Replica::new(me, Some(recovered), &mut context)
}

#[test]
fn a_copy_is_newer_only_if_the_primary_lacks_one_of_its_committed_entries() {
    let primary = replica(30, 31);
    assert!(!primary.is_newer(&replica(31, 32).tail()));
    assert!(primary.is_newer(&replica(32, 32).tail()));
}
