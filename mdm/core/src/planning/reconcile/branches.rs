//! Ancestors of volumes: a branch leaves their lists when every primary of their groups has moved its data to an older one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use mdm_api::control::EmptiedBranches;
use mdm_api::ids::{PgId, SdsId, StoragePoolId, VtreeId};
use mdm_api::model::Volume;

use crate::observed::Observed;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::state::State;

/// Branches that no volume needs any more.
pub fn propose(state: &State, observed: &Observed) -> Vec<Command> {
    let reported = observed.heartbeat_records().flat_map(|(_, last)| &last.heartbeat.emptied);
    let reported: BTreeSet<VtreeId> = reported.map(|emptied| emptied.vtree).collect();
    if reported.is_empty() {
        return Vec::new();
    }
    let mut trees: BTreeMap<(StoragePoolId, VtreeId), Vec<&Volume>> = BTreeMap::new();
    for volume in state.volumes().values().filter(|volume| reported.contains(&volume.vtree)) {
        trees.entry((volume.pool, volume.vtree)).or_default().push(volume);
    }
    let mut ranges = BTreeMap::new();
    let mut commands = Vec::new();
    for ((_, vtree), volumes) in trees {
        let range = state.range_of(volumes[0]);
        let Some(reports) = ranges.entry(range.start).or_insert_with(|| reports(state, observed, range)) else {
            continue;
        };
        let by_server = reports.values().map(|all| {
            let own = all.iter().filter(|emptied| emptied.vtree == vtree);
            own.flat_map(|emptied| branches(&volumes, emptied)).collect::<BTreeSet<u64>>()
        });
        if let Some(everywhere) = by_server.reduce(|one, other| &one & &other).filter(|found| !found.is_empty()) {
            commands.push(Command::Leader(LeaderCommand::BranchesEmptied { vtree, branches: everywhere }));
        }
    }
    commands
}

/// What the primaries of all groups of a layout report. `None`: a group has no active primary, or one reports nothing.
fn reports<'a>(
    state: &State,
    observed: &'a Observed,
    range: Range<PgId>,
) -> Option<BTreeMap<SdsId, &'a [EmptiedBranches]>> {
    let mut reports = BTreeMap::new();
    for record in state.pgs.deciding(range) {
        observed.active_through(state, record)?;
        let sds = state.sds_of(record.config.primary?)?.id;
        let heartbeat = observed.heartbeat_of(sds, record.config.primary_incarnation);
        reports.insert(sds, heartbeat.map(|heartbeat| &heartbeat.emptied[..]).filter(|emptied| !emptied.is_empty())?);
    }
    Some(reports)
}

/// The branches that a report means. Every volume that shows the newest of them has the same older ancestors.
fn branches<'a>(volumes: &[&'a Volume], emptied: &EmptiedBranches) -> impl Iterator<Item = u64> + use<'a> {
    let EmptiedBranches { base, newest, .. } = *emptied;
    let from_newest = |volume: &&'a Volume| {
        let place = volume.ancestors.binary_search_by(|ancestor| newest.cmp(&ancestor.branch())).ok()?;
        volume.ancestors.get(place..)
    };
    let ancestors = volumes.iter().find_map(from_newest).unwrap_or_default();
    ancestors.iter().map(|ancestor| ancestor.branch()).take_while(move |branch| *branch > base)
}

#[cfg(test)]
mod tests {
    use mdm_api::command::{AdminCommand, NewSnapshot};

    use super::*;
    use crate::replicated::limits::ANCESTORS_MAX;
    use crate::testing::{GIB, Live, World, id};

    #[test]
    fn a_volume_at_the_limit_gets_snapshots_again_when_all_primaries_have_emptied_its_branches() {
        let mut world = World::new(3, 1, 2, 8);
        let volume = world.add_volume("db", GIB);
        let mut live = Live::new(world);
        live.pass(2000);
        let ancestors = (1..=ANCESTORS_MAX as u64).rev().map(mdm_api::epoch::SnapSeq::first_of).collect();
        let record = live.world.state.volumes.get_mut(&volume).unwrap();
        (record.snap_seq, record.ancestors) = (mdm_api::epoch::SnapSeq::first_of(2000), ancestors);
        let vtree = record.vtree;
        let snapshots = vec![NewSnapshot { volume: id(volume.0), name: String::new(), labels: BTreeMap::new() }];
        let snapshot = AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: false };
        assert!(live.world.admin(snapshot.clone()).is_err());
        let servers: Vec<SdsId> = live.world.state.sds().keys().copied().collect();
        for (sds, newest) in servers.into_iter().zip([1024, 1000, 1010]) {
            assert_eq!(propose(&live.world.state, &live.observed), [], "a primary has yet to report");
            let mut heartbeat = live.world.heartbeat(sds);
            heartbeat.emptied = vec![EmptiedBranches { vtree, base: 2, newest }];
            live.observed.heartbeat(live.now, heartbeat, 1000);
        }
        for command in propose(&live.world.state, &live.observed) {
            live.world.run(command).unwrap();
        }
        let left = live.world.state.volumes()[&volume].ancestors.iter().map(|ancestor| ancestor.branch());
        assert!(left.eq((1001..=1024).rev().chain([2, 1])), "only what all have reported goes");
        assert_eq!(propose(&live.world.state, &live.observed), []);
        live.world.admin(snapshot).unwrap();
    }
}
