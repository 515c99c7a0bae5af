//! Alerts about zones that are out of service, and about pools that would not outlive the loss of a zone.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{Alert, Severity};
use mdm_api::ids::{DeviceId, ZoneId};
use mdm_api::remedy::{Condition, Remedy};
use mdm_api::zone::ZoneState;

use super::remedies::{best, pool_argument};
use super::{Problem, alert};
use crate::answers::assessment::{Facts, PoolFacts};
use crate::observed::room::CopySpace;
use crate::observed::topology::Host;
use crate::replicated::names::named;
use crate::replicated::state::{FaultUnit, PgRecord, of_pool};

pub(super) fn outages(facts: &Facts<'_>) -> Vec<Problem> {
    let away = facts.zones.hosts.all.iter().filter_map(|zone| out_of_service(facts, zone));
    let split = facts.zones.split.iter().map(|&(from, to)| {
        let zones = facts.state.zones();
        let object = format!("zones {} and {}", zones.name(from), zones.name(to));
        let message = "Their data servers run but cannot reach each other, so the copies of only one zone stay in sync";
        let remedies = vec![Remedy::FixZoneLink { from, to }];
        Problem::new(facts, Severity::Critical, "zones_split", object, message.to_owned(), remedies)
    });
    away.chain(split).collect()
}

fn out_of_service(facts: &Facts<'_>, host: &Host<'_>) -> Option<Problem> {
    let (zone, object) = (host.zone?, format!("zone {}", host.name));
    let away = facts.view.cluster.members.iter().filter(|one| one.mdm.voter && !one.connected);
    let has_manager = away.into_iter().any(|one| host.managers.contains(&one.mdm.id));
    let managers = match facts.majority_without(|_| false).spare() {
        Some(0) if has_manager => ". If one more metadata manager fails, there is no failover, no repair and no change",
        _ => "",
    };
    Some(if *facts.zones.out_of_service.get(&zone)? == ZoneState::InMaintenance {
        let comebacks =
            BTreeSet::from_iter(host.servers.iter().filter_map(|sds| facts.causes.servers.get(sds)).copied());
        let remedies = best(&comebacks).into_iter().chain([Remedy::EndZoneMaintenance { zone }]).collect();
        let message = format!("In maintenance mode: while it is offline, its copies are not replaced{managers}");
        Problem::new(facts, Severity::Warning, "zone_in_maintenance", object, message, remedies)
    } else {
        let message = format!("It is offline, or cut off from the other zones{managers}");
        Problem::new(facts, Severity::Critical, "zone_away", object, message, vec![Remedy::StartZone { zone }])
            .note("If it stays offline, see \"Work on without a room\" in the manual")
    })
}

/// The pool is set up so that the loss of a zone stops its volumes.
pub(super) fn critical(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Alert> {
    let (state, pool) = (facts.state, own.pool);
    if state.zones().names.is_empty() || state.pgs.count_in(pool.id) == 0 || pool.outlives_a_zone() {
        return None;
    }
    let (mut units, mut outside) = (BTreeMap::<ZoneId, BTreeSet<FaultUnit>>::new(), BTreeSet::new());
    for (slot, sds) in facts.survey.in_pool(pool.id).filter_map(|row| row.slot.zip(row.sds)) {
        match sds.zone {
            Some(zone) => units.entry(zone).or_default().insert(slot.unit),
            None => outside.insert(&sds.name),
        };
    }
    let (smallest, least) =
        units.iter().map(|(zone, own)| (state.zones().name(*zone), own.len())).min_by_key(|own| own.1)?;
    let set = format!("scli storage-pool set {}", pool_argument(state, pool.id));
    let (cause, remedy) = match pool.extra.zone_copies_max {
        None if !outside.is_empty() => (
            format!("Its copies are not spread over zones, because {} are in no zone", named(outside)),
            "put them into zones: `scli zone set ZONE HOST...`".to_owned(),
        ),
        // The pool is meant for one zone. The status says that this zone must not fail.
        None if units.len() == 1 => return None,
        None => ("Its erasure coding ignores zones".to_owned(), format!("switch it off: `{set} --erasure-coding off`")),
        Some(most) => (
            format!("A zone has up to {most} of its {} copies, and writes need {}", pool.copies, pool.min_isr),
            match pool.copies - most {
                _ if least < 2 && pool.copies > 2 && units.len() == 2 => {
                    format!("add a data server to zone {smallest}, and keep four copies")
                }
                1 if pool.copies < 4 && units.values().all(|own| own.len() > 1) => {
                    format!("keep four copies: `{set} --copies 4`")
                }
                left => format!("let writes go on with fewer copies: `{set} --min-in-sync {left}`"),
            },
        ),
    };
    let message = format!("{cause}: if a zone fails, its volumes can stop");
    Some(alert(Severity::Warning, "zone_critical", format!("storage pool {}", pool.name), message, remedy))
}

/// Groups have all their copies, but too many of them in one zone. While a zone is out of service, its own alert says enough.
pub(super) fn crowded(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Problem> {
    let (state, pool) = (facts.state, own.pool);
    let most = pool.extra.zone_copies_max.filter(|_| facts.zones.out_of_service.is_empty())?;
    // A surplus copy, which is about to be dropped, puts nothing at risk.
    let depends_on = |record: &PgRecord, zone: ZoneId| {
        let is_outside = |device: &DeviceId| state.sds_of(*device).is_some_and(|sds| sds.zone != Some(zone));
        state.spread(record.config.isr.iter().copied().filter(is_outside))
            < usize::from(pool.copies.saturating_sub(most))
    };
    let is_meant = |record: &&PgRecord| {
        record.is_crowded
            && !own.lacking.groups.contains(&record.config.pg)
            && state.zones().names.keys().any(|zone| depends_on(record, *zone))
    };
    let groups = Vec::from_iter(of_pool(&facts.troubled, pool.id).iter().copied().filter(is_meant));
    let first = groups.first()?;
    let space = CopySpace::of(facts.view.observed, facts.survey, pool);
    let has_place = |record: &&PgRecord| record.replacing.is_some() || space.has_target(state, record);
    let remedy = if groups.iter().any(has_place) {
        let link = facts.causes.link_to_all(state, first.config.primary.as_slice(), space.targets(state, first));
        link.or(own.pause()).unwrap_or(Remedy::Wait { until: Condition::Rebalanced })
    } else {
        let taken = state.taken_by(state.staying_isr(first));
        let returning = own.returns(facts).into_iter().find(|own| taken.is_free(own.unit, own.zone));
        returning.map_or_else(|| own.more_space(), |own| own.remedy)
    };
    let message = format!(
        "{} of {} placement groups have too many copies in one zone: its loss can stop their volumes, or lose their data",
        groups.len(),
        state.pgs.count_in(pool.id)
    );
    let object = format!("storage pool {}", pool.name);
    Some(Problem::new(facts, Severity::Warning, "zone_crowded", object, message, vec![remedy]))
}
