//! The leader's answers to `scli can`, and the commands that depend on them.

use std::collections::BTreeSet;

use mdm_api::advice::{Advice, Question};
use mdm_api::command::ObjectRef;
use mdm_api::epoch::Nanos;
use mdm_api::error::CommandError;
use mdm_api::ids::MdmId;
use mdm_api::latency::Explanation;
use mdm_core::advice::{advise, check_stop, check_zone_stop};
use mdm_core::why_slow;
use mdm_core::{Observed, admit};

use crate::node::Node;

impl Node {
    /// The answer to `volume why-slow`.
    pub fn why_slow(&self, now: Nanos, volume: &ObjectRef) -> Result<Explanation, CommandError> {
        why_slow::explain(&self.state, &self.observed, volume, now)
    }

    /// Whether something may be done, as this leader sees it.
    pub fn advise(&self, now: Nanos, wall_s: u64, question: &Question) -> Result<Advice, CommandError> {
        self.with_view(now, |view| advise(&self.state, view, wall_s, question))
    }
}

impl admit::Leader for Node {
    fn observed(&self) -> &Observed {
        &self.observed
    }

    fn connected(&self, now: Nanos) -> BTreeSet<MdmId> {
        self.connected_members(now)
    }

    fn check_stop(&self, now: Nanos, sds: &ObjectRef) -> Result<(), CommandError> {
        self.with_view(now, |view| check_stop(&self.state, view, sds))
    }

    fn check_zone_stop(&self, now: Nanos, zone: &ObjectRef) -> Result<(), CommandError> {
        self.with_view(now, |view| check_zone_stop(&self.state, view, zone))
    }
}
