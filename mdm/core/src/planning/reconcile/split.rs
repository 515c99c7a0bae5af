//! When the two zones of a pool lose each other and the leader still hears both, all groups continue in the leader's zone.
//!
//! Otherwise each primary would drop the members in the other zone. Each zone would keep half of the groups, and no striped volume
//! would work. A local group that is led at home stays there, so that each zone keeps its own local volumes.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::control::Heartbeat;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, StoragePoolId};
use mdm_api::mutants::{self, Mutant};
use mdm_api::timing::Timing;
use mdm_api::zone::Zone;

use super::appoint::batches;
use super::roles::is_steady;
use crate::observed::Observed;
use crate::observed::topology::Hosts;
use crate::replicated::command::{Command, PgUpdate, PgUpdateKind};
use crate::replicated::limits::PG_STARTS_MAX;
use crate::replicated::placement::slots_in;
use crate::replicated::state::{PgRecord, State};

/// To be done before what primaries ask for. Where one would drop a member in the leader's zone, that member leads instead, which makes
/// the request stale. Connections end only seconds later, so the evidence is a lease that is owed.
pub fn before_changes(
    state: &State,
    observed: &Observed,
    timing: &Timing,
    now: Nanos,
    changes: &[PgChange],
) -> Vec<Command> {
    let split = Split::new(state, observed, timing, now);
    let are_apart = |asking: &Heartbeat, other: &Heartbeat| {
        (asking.unreachable.contains(&other.sds) || asking.extra.silent_peers.contains(&other.sds))
            && (other.unreachable.contains(&asking.sds) || !other.leases_with.contains(&asking.sds))
    };
    let replace = |change: &PgChange| {
        let PgChangeKind::RemoveIsr(member) = change.kind else { return None };
        let record = state.pgs().get(&change.pg).filter(|record| record.config.epoch == change.epoch)?;
        split.hand_to(record, member, are_apart)
    };
    batches(&Vec::from_iter(changes.iter().filter_map(replace)))
}

/// The same for idle groups, whose primaries ask for nothing once the connection has ended.
pub fn propose(state: &State, observed: &Observed, timing: &Timing, now: Nanos) -> Vec<Command> {
    let split = Split::new(state, observed, timing, now);
    let are_apart = |one: &Heartbeat, other: &Heartbeat| {
        one.unreachable.contains(&other.sds) && other.unreachable.contains(&one.sds)
    };
    let complaining = observed.complaining_servers(now);
    let devices = complaining.iter().flat_map(|sds| state.devices.of(*sds));
    let leading = devices.filter(|device| state.pgs.holdings().get(&device.id).is_some_and(|held| held.leads() > 0));
    let outside = leading.filter(|device| split.is_outside(device.id) && split.has_two_zones(device.pool));
    let led = outside
        .flat_map(|device| state.pgs.naming(device.id).filter(|record| record.config.primary == Some(device.id)));
    let replace =
        |record: &PgRecord| record.config.isr.iter().find_map(|member| split.hand_to(record, *member, are_apart));
    batches(&Vec::from_iter(led.filter_map(replace).take(PG_STARTS_MAX)))
}

/// What takes a pass over all servers or devices is computed only when a link is in doubt.
struct Split<'a> {
    state: &'a State,
    observed: &'a Observed,
    timing: &'a Timing,
    now: Nanos,
    own_zone: OnceCell<Option<Zone>>,
    has_two_zones: RefCell<BTreeMap<StoragePoolId, bool>>,
}

impl<'a> Split<'a> {
    fn new(state: &'a State, observed: &'a Observed, timing: &'a Timing, now: Nanos) -> Self {
        Self { state, observed, timing, now, own_zone: OnceCell::new(), has_two_zones: RefCell::default() }
    }

    /// Makes the member primary, if it is cut off from a primary outside the leader's zone, and that zone can go on alone.
    fn hand_to(
        &self,
        record: &PgRecord,
        member: DeviceId,
        are_apart: impl Fn(&Heartbeat, &Heartbeat) -> bool,
    ) -> Option<PgUpdate> {
        let (state, config) = (self.state, &record.config);
        let (primary, heard) = (config.primary?, self.heartbeat(member)?);
        let is_split = are_apart(self.heartbeat(primary)?, heard)
            && self.is_outside(primary)
            && self.has_two_zones(config.pg.pool)
            && !self.observed.homes.is_at_home(state, config.pg, primary);
        if !is_split || !self.can_continue(record, member) || mutants::is_on(Mutant::DivideGroupsInSplit) {
            return None;
        }
        let staying = config.isr.iter().copied().filter(|device| self.can_continue(record, *device));
        let kind = PgUpdateKind::ReplacePrimary { device: member, incarnation: heard.incarnation? };
        (state.spread(staying) >= state.storage_pools().get(&config.pg.pool)?.min_isr.into()).then_some(PgUpdate {
            pg: config.pg,
            epoch: config.epoch,
            kind,
        })
    }

    /// True if the member is in the leader's zone, works steadily, and surely has all confirmed writes.
    fn can_continue(&self, record: &PgRecord, member: DeviceId) -> bool {
        let (state, observed) = (self.state, self.observed);
        self.heartbeat(member).is_some_and(|heard| !heard.is_stopping && !observed.has_gone_back(state, heard.sds))
            && self.zone_of(member) == self.own_zone()
            && state.can_lead(record, member)
            && !record.uncertain.contains_key(&member)
            && !state.is_in_maintenance(member)
            && is_steady(state, observed, member, self.now)
    }

    /// The last heartbeat of the device's server, if it is recent and of the present process.
    fn heartbeat(&self, device: DeviceId) -> Option<&'a Heartbeat> {
        let sds = self.state.sds_of(device)?;
        let last = self.observed.heartbeat_record(sds.id)?;
        let is_recent = self.now.ms_since(last.at) < 2 * self.timing.heartbeat_ms && last.reset_at.is_none();
        self.observed.heartbeat_of(sds.id, sds.incarnation?).filter(|_| is_recent)
    }

    fn own_zone(&self) -> Option<Zone> {
        *self.own_zone.get_or_init(|| Hosts::of(self.state).zone_of(self.state, self.observed.member))
    }

    fn zone_of(&self, device: DeviceId) -> Option<Zone> {
        self.state.sds_of(device).map(Zone::of)
    }

    /// False also if the leader has no zone.
    fn is_outside(&self, device: DeviceId) -> bool {
        self.own_zone().is_some_and(|own| Some(own) != self.zone_of(device))
    }

    fn has_two_zones(&self, pool: StoragePoolId) -> bool {
        *self.has_two_zones.borrow_mut().entry(pool).or_insert_with(|| {
            BTreeSet::from_iter(slots_in(self.state, pool).filter_map(|(device, _)| self.zone_of(device))).len() == 2
        })
    }
}
