//! Recovery after a process was killed.

use mdm_api::epoch::Seq;
use sds_api::answer::Answer;
use sds_api::store::Request;
use sds_store::recovered::Verdict;
use sds_store::store::Options;

use crate::support::model::{layer, pg, write};
use crate::support::{Disk, Machine, open};

#[test]
fn what_an_opening_has_found_outlives_a_power_cut() {
    let mut machine = Machine::fresh(16 << 20, 256 << 10);
    for seq in 1..=3 {
        let entries = vec![write(pg(0), 1, seq, layer(1, 0, 0), seq as u16, &[seq])];
        assert_eq!(machine.call(Request::Append { entries }), Ok(Answer::Done));
    }
    machine.run_disk();
    machine.request(Request::Append { entries: vec![write(pg(0), 1, 4, layer(1, 0, 0), 4, &[4])] });
    machine.disk.orphan_first_write();
    let last = |disk: &mut Disk| {
        let (_, recovered) = open(disk, Options::default()).unwrap();
        assert_eq!(recovered.verdict, Verdict::Clean);
        recovered.pgs[0].entries.last().map(|found| found.entry.version.seq)
    };
    assert_eq!(last(&mut machine.disk), Some(Seq(4)));
    assert_eq!(last(&mut machine.disk.without_cache()), Some(Seq(4)), "it was told of, so it counts as durable");
}
