//! What holds for a whole zone. Texts and remedies then name the zone, and not each of its servers.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::assessment::Safety;
use mdm_api::control::PeerRole;
use mdm_api::ids::{MdmId, SdsId, ZoneId};
use mdm_api::remedy::Remedy;
use mdm_api::zone::{ZoneAssessment, ZoneState};

use super::{Causes, Facts};
use crate::observed::topology::{Host, Hosts};
use crate::replicated::state::State;

pub(crate) struct ZoneFacts<'a> {
    /// Each as if it were one host.
    pub(crate) hosts: Hosts<'a>,
    /// The zones that are in maintenance, and those of which nothing is heard, not even through other servers.
    pub(crate) out_of_service: BTreeMap<ZoneId, ZoneState>,
    /// Pairs of zones between which links are broken that have no one server in common; the lower id first.
    pub(crate) split: BTreeSet<(ZoneId, ZoneId)>,
}

impl<'a> ZoneFacts<'a> {
    pub(super) fn of(state: &'a State, hosts: &Hosts<'a>, causes: &Causes) -> Self {
        let is_silent = |zone| {
            let mut comebacks = state.servers_in(zone).map(|sds| causes.servers.get(&sds.id));
            comebacks.all(|remedy| matches!(remedy, Some(Remedy::Start { .. })))
        };
        let out_of_service = state.zones().names.keys().filter_map(|zone| {
            let own = ZoneState::of(*zone, state.sds().values())?;
            (own == ZoneState::InMaintenance || is_silent(*zone)).then_some((*zone, own))
        });
        let mut ends: BTreeMap<(ZoneId, ZoneId), [BTreeSet<SdsId>; 2]> = BTreeMap::new();
        for (one, other) in &causes.broken_links {
            let (one, other) = ((state.sds()[one].zone, *one), (state.sds()[other].zone, *other));
            if let ((Some(low), from), (Some(high), to)) = (one.min(other), one.max(other))
                && low != high
            {
                let [lower, higher] = ends.entry((low, high)).or_default();
                lower.insert(from);
                higher.insert(to);
            }
        }
        let split = ends.into_iter().filter(|(_, ends)| ends.iter().all(|own| own.len() > 1)).map(|(pair, _)| pair);
        Self { hosts: hosts.by_zone(state), out_of_service: out_of_service.collect(), split: split.collect() }
    }

    /// The zone of a manager, if it is out of service.
    pub(crate) fn away_with(&self, mdm: MdmId) -> Option<ZoneId> {
        let zone = self.hosts.all.iter().find(|zone| zone.managers.contains(&mdm))?.zone?;
        self.out_of_service.contains_key(&zone).then_some(zone)
    }
}

impl Facts<'_> {
    /// The same remedy for the whole zone, if all its servers need it.
    pub(crate) fn for_zone(&self, remedy: Remedy) -> Remedy {
        let zones = &self.zones;
        let zone_of = |sds: SdsId| self.state.sds().get(&sds)?.zone;
        let is_in = |own: ZoneState| move |zone: &ZoneId| zones.out_of_service.get(zone) == Some(&own);
        let is_off = |zone: &ZoneId| {
            zones.out_of_service.contains_key(zone) && self.state.servers_in(*zone).all(|sds| !sds.connected)
        };
        let found = match remedy {
            Remedy::Start { daemon: PeerRole::Sds(sds) } => {
                zone_of(sds).filter(is_off).map(|zone| Remedy::StartZone { zone })
            }
            Remedy::Start { daemon: PeerRole::Mdm(mdm) } => {
                zones.away_with(mdm).filter(is_off).map(|zone| Remedy::StartZone { zone })
            }
            Remedy::EndMaintenance { sds } => {
                zone_of(sds).filter(is_in(ZoneState::InMaintenance)).map(|zone| Remedy::EndZoneMaintenance { zone })
            }
            Remedy::FixLink { from: PeerRole::Sds(one), to: PeerRole::Sds(other) } => {
                let pair = zone_of(one).zip(zone_of(other)).map(|(one, other)| (one.min(other), one.max(other)));
                pair.filter(|pair| zones.split.contains(pair)).map(|(from, to)| Remedy::FixZoneLink { from, to })
            }
            _ => None,
        };
        found.unwrap_or(remedy)
    }

    /// [`Self::for_zone`] for each of them, without repetitions.
    pub(crate) fn for_zones(&self, remedies: Vec<Remedy>) -> Vec<Remedy> {
        let mut seen = BTreeSet::new();
        remedies.into_iter().map(|remedy| self.for_zone(remedy)).filter(|remedy| seen.insert(*remedy)).collect()
    }

    pub(super) fn zone_assessments(&self, safety: Safety) -> Vec<ZoneAssessment> {
        let zones = &self.zones.hosts;
        let is_judged = safety != Safety::Unavailable && !zones.all.is_empty();
        let critical =
            BTreeSet::from_iter(is_judged.then(|| self.critical(zones)).into_iter().flatten().map(|own| own.zone));
        let assess = |own: &Host<'_>| {
            let zone = own.zone?;
            let pairs = self.zones.split.iter().filter(|(one, other)| zone == *one || zone == *other);
            Some(ZoneAssessment {
                zone,
                managers: own.managers.clone(),
                is_critical: critical.contains(&own.zone),
                cut_off_from: pairs.map(|(one, other)| if zone == *one { *other } else { *one }).collect(),
            })
        };
        zones.all.iter().filter_map(assess).collect()
    }
}
