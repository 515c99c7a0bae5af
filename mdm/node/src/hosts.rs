//! Members tell the leader about their hosts. The report travels with that of the time, where earlier releases ignore it.

use mdm_api::control::PeerRole;
use mdm_api::epoch::Nanos;
use mdm_api::ids::MdmId;
use serde::{Deserialize, Serialize};

use crate::node::Node;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct HostReport {
    dead_after_ms: u64,
    /// Of the file system of the data directory.
    free_bytes: u64,
}

impl Node {
    pub(crate) fn note_free_space(&mut self, now: Nanos, free_bytes: u64) {
        let report = HostReport { dead_after_ms: self.timing.dead_after_ms, free_bytes };
        self.own_host = Some(report);
        self.host_told(self.id, report, now);
    }

    pub(crate) fn host_told(&mut self, member: MdmId, report: HostReport, now: Nanos) {
        self.observed.hosts.note_dead_after(now, PeerRole::Mdm(member), report.dead_after_ms);
        self.observed.hosts.note_free_bytes(member, report.free_bytes);
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::control::TimeReport;
    use mdm_api::msgpack;

    use super::*;
    use crate::time::MemberReport;

    #[test]
    fn earlier_releases_read_the_time_of_a_report_with_a_host() {
        let time = TimeReport { clock_s: 7, time_s: Some(8) };
        let mut report: MemberReport = msgpack::from_slice(&msgpack::to_vec(&time)).unwrap();
        report.host = Some(HostReport { dead_after_ms: 1200, free_bytes: 1 });
        assert_eq!(msgpack::from_slice::<TimeReport>(&msgpack::to_vec(&report)).unwrap(), time);
    }
}
