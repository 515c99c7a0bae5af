//! Where the leading manager should run: in the preferred zone, and outside a zone in maintenance.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{MdmId, ZoneId};
use mdm_api::model::MdmRole;
use mdm_api::zone::{Zone, ZoneState};

use crate::observed::topology::Hosts;
use crate::replicated::state::State;

/// The time between two looks.
const LOOK_EVERY_MS: u64 = 500;
/// A manager gets the leadership only if it has been heard for so long without a break.
const STEADY_MS: u64 = 5000;

/// What a leader remembers to decide on a hand-over.
#[derive(Clone, Debug)]
pub struct Seat {
    heard_since: BTreeMap<MdmId, Nanos>,
    /// The preferred zone and the zones in maintenance at the last look.
    wishes: Option<(Option<ZoneId>, BTreeSet<ZoneId>)>,
    /// No hand-over begins before this, unless an administrator changes these wishes.
    stays_until: Nanos,
    stay_ms: u64,
    looked_at: Option<Nanos>,
}

impl Seat {
    /// A new leader stays for `stay_ms`. Its predecessor may have had a reason to hand over, and must be free to do so again.
    pub fn new(now: Nanos, stay_ms: u64) -> Self {
        Self { heard_since: BTreeMap::new(), wishes: None, stays_until: now.plus_ms(stay_ms), stay_ms, looked_at: None }
    }

    /// The managers to which the leader `own` should hand over now. `connected` gives the members that it hears.
    pub fn successors(
        &mut self,
        state: &State,
        own: MdmId,
        connected: impl FnOnce() -> BTreeSet<MdmId>,
        now: Nanos,
    ) -> Vec<MdmId> {
        if self.looked_at.is_some_and(|at| now.ms_since(at) < LOOK_EVERY_MS) {
            return Vec::new();
        }
        self.looked_at = Some(now);
        let since = |mdm| (mdm, self.heard_since.get(&mdm).copied().unwrap_or(now));
        self.heard_since = connected().into_iter().map(since).collect();
        let zones = state.zones();
        let is_out = |zone: &ZoneId| ZoneState::of(*zone, state.sds().values()) == Some(ZoneState::InMaintenance);
        let out = BTreeSet::from_iter(zones.names.keys().copied().filter(is_out));
        let wishes = (zones.preferred, out.clone());
        if self.wishes.replace(wishes.clone()).is_some_and(|before| before != wishes) {
            self.stays_until = now;
        }
        if now < self.stays_until || wishes == Default::default() {
            return Vec::new();
        }
        let hosts = Hosts::of(state);
        let rank = |mdm| match hosts.zone_of(state, mdm) {
            Some(Zone::Named(zone)) => (!out.contains(&zone), Some(zone) == zones.preferred),
            _ => (true, false),
        };
        let managers = state.mdms().values().filter(|mdm| mdm.voter && mdm.role == MdmRole::Manager).map(|mdm| mdm.id);
        let is_steady = |mdm: &MdmId| self.heard_since.get(mdm).is_some_and(|since| now.ms_since(*since) >= STEADY_MS);
        let better = Vec::from_iter(managers.filter(|mdm| is_steady(mdm) && rank(*mdm) > rank(own)));
        if !better.is_empty() {
            // A hand-over that fails holds up all changes for an election timeout, so it is not repeated soon.
            self.stays_until = now.plus_ms(self.stay_ms);
        }
        better
    }
}
