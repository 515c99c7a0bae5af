//! PowerFlex's objects for replication: `PeerMdm`, `ReplicationConsistencyGroup` and `ReplicationPair`.

use mdm_api::model::Volume;
use mdm_api::replication::{Group, GroupState, GroupView, Member, PERIOD_S_MAX, PERIOD_S_MIN, Part, PeerView, Role};
use serde_json::{Value, json};

use crate::cluster::{host, port};
use crate::fields::Fields;
use crate::objects::Site;
use crate::refusal::Refusal;

pub(crate) const RPO: &str = "rpoInSeconds";
pub(crate) const VOLUMES: &str = "ashlarVolumeIds";

pub(crate) fn rpo(fields: &Fields) -> Result<Vec<String>, Refusal> {
    Ok(fields.number(RPO)?.map(|seconds| format!("{seconds}s")).into_iter().collect())
}

/// The other half of the objective is left for the transfer.
pub(crate) fn period(fields: &Fields) -> Result<Vec<String>, Refusal> {
    let period = |seconds: u64| format!("{}s", (seconds / 2).clamp(PERIOD_S_MIN, PERIOD_S_MAX));
    Ok(fields.number(RPO)?.map(period).into_iter().collect())
}

pub(crate) fn volumes(fields: &Fields) -> Result<Vec<String>, Refusal> {
    Ok(fields.texts(VOLUMES))
}

pub(crate) fn of_peer(site: &Site<'_>, PeerView { peer, problem, .. }: &PeerView) -> Value {
    json!({
        "name": peer.name,
        "systemId": site.view.system.id.to_string(),
        "peerSystemId": peer.system.map(|id| id.to_string()),
        "ipList": peer.addresses.iter().map(|address| json!({ "ip": host(address) })).collect::<Value>(),
        "port": peer.addresses.first().map(|address| port(address)),
        "membershipState": if problem.is_none() { "Joined" } else { "Decoupled" },
        "couplingRC": problem.as_deref().unwrap_or("SUCCESS"),
    })
}

fn is_paused(group: &Group) -> bool {
    group.pause.is_some() || group.heard.as_ref().is_some_and(|heard| heard.pause.is_some())
}

pub(crate) fn of_group(site: &Site<'_>, view: &GroupView) -> Value {
    let (group, peer) = (&view.group, site.view.replication.peer(view.group.peer));
    let pool = group.members.first().and_then(|member| site.volume(member.volume)).map(|volume| volume.pool);
    let pool = pool.or(peer.map(|peer| peer.pool)).and_then(|id| site.pool(id));
    let (failover_type, failover_state) = match (view.state, group.role) {
        (GroupState::FailedOver | GroupState::OutOfDate, _) => ("Failover", "Done"),
        (_, Role::TakingOver { era: None, .. }) => ("Failover", "Pending"),
        (_, Role::TakingOver { .. } | Role::HandingOver { .. }) => ("Switchover", "Pending"),
        _ => ("None", "None"),
    };
    json!({
        "name": group.name,
        "remoteId": group.id.to_string(),
        "peerMdmId": group.peer.to_string(),
        "destinationSystemId": peer.and_then(|peer| peer.system).map(|id| id.to_string()),
        "protectionDomainId": pool.map(|own| own.pool.protection_domain.to_string()),
        RPO: group.settings.rpo_s,
        "replicationDirection": if group.role.is_source() { "LocalToRemote" } else { "RemoteToLocal" },
        "pauseMode": if is_paused(group) { "OnlyTrackChanges" } else { "None" },
        "freezeState": if group.frozen.is_some() { "Frozen" } else { "Unfrozen" },
        "lifetimeState": if group.is_removed { "RemovePending" } else { "Normal" },
        "failoverType": failover_type,
        "failoverState": failover_state,
        "abstractState": match view.state {
            GroupState::Late => "RpoViolation",
            GroupState::Paused => "StoppedByUser",
            GroupState::Broken | GroupState::OutOfDate => "Error",
            _ => "Ok",
        },
        "ashlarState": view.state.word(),
        "ashlarRecoveryPoint": view.recovery.map(|point| point.taken_s),
    })
}

pub(crate) fn of_pair(view: &GroupView, member: &Member) -> Value {
    let group = &view.group;
    let newest = if group.role.is_target() { group.cuts.last() } else { group.common.and_then(|id| group.cut(id)) };
    let is_copied = newest.is_some() && group.uncopied().all(|other| other != member);
    json!({
        "name": member.info.name,
        "replicationConsistencyGroupId": group.id.to_string(),
        "localVolumeId": member.volume.to_string(),
        "remoteVolumeId": null,
        "copyType": "OnlineCopy",
        "lifetimeState": "Normal",
        "initialCopyState": if is_copied { "Done" } else { "InProgress" },
        "userRequestedPauseTransmitInitCopy": !is_copied && is_paused(group),
    })
}

/// The fields in which a replicated volume differs from others.
pub(crate) fn of_volume(volume: &Volume) -> impl Iterator<Item = (String, Value)> {
    let fields = [("volumeReplicationState", json!("Replicated")), ("pairIds", json!([volume.id.to_string()]))];
    let is_replicated = volume.is_replica(Part::Member) || volume.is_replica(Part::Landing);
    fields.into_iter().filter(move |_| is_replicated).map(|(name, value)| (name.to_owned(), value))
}

pub(crate) fn statistics(view: &GroupView) -> Value {
    json!({ "numOfRplPairs": view.group.members.len(), "lagPersistentInMillis": view.age_s.map(|age_s| age_s * 1000) })
}
