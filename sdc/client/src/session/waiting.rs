//! Requests that hang, as a client reports them to the metadata manager.
//!
//! Ages are those of pieces, so a long discard that makes progress does not count. A change or flush that is held behind another change
//! shows in the age of that one.
//!
//! Silence alone does not make a server unreachable, because a primary also holds requests while its group lacks copies. A silent
//! connection is replaced, and the attempt to open the next one tells the two cases apart.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::VolumeId;
use mdm_api::io::{IoReport, REPORT_MS, REPORT_WAITING_MAX, UNREACHABLE_MAX, WAITING_MS, Waiting};

use super::Session;
use super::piece::{State, Work};

impl Session {
    /// What hangs now, if anything. It looks at every piece, so call it once for a report.
    pub fn waiting(&self, now: Nanos) -> Option<Waiting> {
        let (mut waiting, mut unreachable) = (Waiting::ended(self.identity.volume), BTreeSet::new());
        // A write that was refused long ago waits for something else now.
        let is_refused = now.ms_since(self.no_space_at) < REPORT_MS;
        for (_, piece) in self.pieces.iter() {
            let age_ms = now.ms_since(piece.since);
            let is_of_change = piece.changes() || matches!(piece.work, Work::Find { .. });
            let oldest_ms = if is_of_change { &mut waiting.write_ms } else { &mut waiting.read_ms };
            *oldest_ms = age_ms.max(*oldest_ms);
            if age_ms < WAITING_MS {
                continue;
            }
            waiting.lacks_space |= is_refused && piece.no_space_since.is_some();
            if matches!(piece.state, State::Parked(_) | State::Waiting(_)) {
                let primary = self.groups.get(&piece.group).and_then(|group| Some(group.route?.sds));
                unreachable.extend(primary.filter(|sds| self.unreachable.contains(sds)));
            }
        }
        waiting.unreachable = unreachable.into_iter().take(UNREACHABLE_MAX).collect();
        waiting.hangs().then_some(waiting)
    }
}

/// Makes reports from [`Session::waiting`] of all sessions of a client.
#[derive(Debug, Default)]
pub struct WaitingReports {
    /// Volumes that hung at the last report.
    listed: Vec<VolumeId>,
}

impl WaitingReports {
    /// The reports of one period. A volume that hung in the period before and no longer does is listed as ended.
    pub fn reports(&mut self, span_ms: u64, waiting: Vec<Waiting>) -> Vec<IoReport> {
        let before = std::mem::replace(&mut self.listed, waiting.iter().map(|waiting| waiting.volume).collect());
        let mut all = BTreeMap::new();
        for waiting in before.into_iter().map(Waiting::ended).chain(waiting) {
            all.insert(waiting.volume, waiting);
        }
        let all: Vec<Waiting> = all.into_values().collect();
        let report = |waiting: &[Waiting]| IoReport { span_ms, waiting: waiting.to_vec(), ..IoReport::default() };
        all.chunks(REPORT_WAITING_MAX).map(report).collect()
    }
}
