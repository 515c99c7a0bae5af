//! Who has a volume, and how it is taken back.
//!
//! Proxmox often leaves volumes active, for example after a restore or an offline migration. Yet a mapping is never
//! guessed to be stale: after a failed migration, the guest may run on either node.

use mdm_api::command::AdminCommand;
use mdm_api::ids::SdcId;
use mdm_api::model::{Mapping, Volume};

use crate::facts::{Facts, reference};
use crate::names::Name;
use crate::step::Step;

/// What the host of another data client is to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder<'a> {
    Online(&'a str),
    Offline(&'a str),
    Outside,
}

/// The volume's mappings to other hosts, without those of jobs and those that are being removed.
pub(crate) fn holders<'a>(facts: &Facts<'a>, volume: &Volume) -> Vec<(&'a Mapping, Holder<'a>)> {
    let is_other = |mapping: &&Mapping| mapping.sdc != facts.sdc && mapping.job.is_none() && !mapping.revoked;
    let holder = |mapping: &Mapping| match facts.cluster.node_of(mapping.sdc) {
        Some((name, node)) if node.is_online => Holder::Online(name),
        Some((name, _)) => Holder::Offline(name),
        None => Holder::Outside,
    };
    facts.mappings(volume.id).filter(is_other).map(|mapping| (mapping, holder(mapping))).collect()
}

/// Refuses to take a volume from an offline node, unless this node is sure that the guest must not run there.
/// `name`: the volume's, or that of its disk if it is a snapshot.
pub(crate) fn may_fence(facts: &Facts<'_>, volume: &Volume, name: &Name, sdc: SdcId, node: &str) -> Result<(), String> {
    let held = format!("volume '{}' is mapped to the offline node {node}", volume.name);
    if !facts.cluster.has_quorum {
        Err(format!("{held}, and this node has no quorum: restore the quorum first"))
    } else if name.is_template() || facts.cluster.is_here(name.guest()) {
        Ok(())
    } else {
        let (guest, unmap) = (name.guest(), unmap_by_hand(facts, volume, sdc));
        Err(format!(
            "{held}, and the configuration of guest {guest} is not on this node: if {node} is off, run {unmap}"
        ))
    }
}

pub(crate) fn held_outside(facts: &Facts<'_>, volume: &Volume, sdc: SdcId) -> String {
    let (host, unmap) = (host_name(facts, sdc), unmap_by_hand(facts, volume, sdc));
    format!(
        "volume '{}' is mapped to {host}, which is no node of this cluster: stop its use there, then run {unmap}",
        volume.name
    )
}

fn unmap_by_hand(facts: &Facts<'_>, volume: &Volume, sdc: SdcId) -> String {
    format!("`scli volume unmap {} --sdc {}`", volume.name, host_name(facts, sdc))
}

fn host_name(facts: &Facts<'_>, sdc: SdcId) -> String {
    let client = facts.view.sdcs.iter().find(|client| client.sdc.id == sdc);
    client.and_then(|client| client.sdc.name.clone()).unwrap_or_else(|| sdc.to_string())
}

pub(crate) fn unmap(volume: &Volume, sdc: SdcId) -> Step {
    Step::Change(AdminCommand::UnmapVolume { volume: reference(volume.id), sdc: Some(reference(sdc)) })
}

/// A mapping that is being removed disappears when every data server rejects its client (P8).
pub(crate) fn await_fence(facts: &Facts<'_>, volume: &Volume, mapping: &Mapping) -> Step {
    Step::Wait(format!(
        "not all data servers have confirmed that volume '{}' is unmapped from {}: see `scli status`",
        volume.name,
        host_name(facts, mapping.sdc)
    ))
}

/// The next step that takes a volume from this node.
pub(crate) fn here(facts: &Facts<'_>, volume: &Volume) -> Option<Step> {
    let is_mapped = facts.own_mapping(volume.id).is_some_and(|mapping| !mapping.revoked);
    let is_attached = facts.device(volume.id).is_some();
    // Without the lock, another call could attach the volume between these two steps.
    if (is_attached || is_mapped) && !facts.locked.contains(&volume.id) {
        Some(Step::Lock(volume.id))
    } else if is_attached {
        Some(Step::Detach(volume.id))
    } else {
        is_mapped.then(|| unmap(volume, facts.sdc))
    }
}

/// Refuses a volume that cannot be released. Otherwise gives the next step that takes it from the other online nodes.
pub(crate) fn from_online_nodes(facts: &Facts<'_>, volume: &Volume, name: &Name) -> Result<Option<Step>, String> {
    if let Some((mapping, job)) = facts.mappings(volume.id).find_map(|mapping| Some((mapping, mapping.job?))) {
        // This very call may have cancelled it.
        if facts.view.jobs.iter().any(|own| own.id == job && !own.state.is_active()) {
            return Ok(Some(await_fence(facts, volume, mapping)));
        }
        return Err(format!("job {job} uses volume '{}': wait for it, see `scli job list`", volume.name));
    }
    let mut step = None;
    for (mapping, holder) in holders(facts, volume) {
        match holder {
            Holder::Online(node) => {
                step = step.or(Some(Step::LetGo { node: node.to_owned(), volume: volume.name.clone() }))
            }
            Holder::Offline(node) => may_fence(facts, volume, name, mapping.sdc, node)?,
            Holder::Outside => return Err(held_outside(facts, volume, mapping.sdc)),
        }
    }
    Ok(step)
}

/// The next step that takes a volume from all nodes. Offline nodes come last, because they cannot refuse.
pub(crate) fn everywhere(facts: &Facts<'_>, volume: &Volume, name: &Name) -> Result<Option<Step>, String> {
    let offline = || holders(facts, volume).first().map(|(mapping, _)| unmap(volume, mapping.sdc));
    let unfenced = || facts.mappings(volume.id).next().map(|mapping| await_fence(facts, volume, mapping));
    Ok(from_online_nodes(facts, volume, name)?.or_else(|| here(facts, volume)).or_else(offline).or_else(unfenced))
}
