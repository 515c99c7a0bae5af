//! What a node does before Proxmox starts its guests. Each answer has one name in a line.

use super::activation::is_kept;
use crate::facts::Facts;
use crate::step::{Outcome, Step, done};

/// After a power cut, all nodes boot at once, and the first must wait for the data servers of the others.
pub fn await_system(facts: &Facts<'_>) -> Outcome {
    let pool = facts.pool()?;
    if pool.unavailable_pgs > 0 {
        return Ok(Step::Wait(format!("data of storage pool '{}' is unavailable: see `scli status`", pool.pool.name)));
    }
    done()
}

/// Ashlar's names of this storage's volumes that are mapped here, and that nothing keeps here.
pub fn leftovers(facts: &Facts<'_>) -> Outcome {
    let mapped = facts.volumes().filter(|volume| facts.own_mapping(volume.id).is_some());
    let left = mapped.filter(|volume| match facts.disk_name(volume) {
        Some(name) => !is_kept(facts, &name),
        None => facts.storage.prefix.source_of(volume).is_some(),
    });
    Ok(Step::Done(Vec::from_iter(left.map(|volume| volume.name.as_str())).join("\n")))
}

/// Ashlar's names of the disks that `ashlar-keep-attached` wants here.
pub fn disks_to_keep(facts: &Facts<'_>) -> Outcome {
    let kept = facts.disks().filter(|(name, _)| is_kept(facts, name));
    Ok(Step::Done(Vec::from_iter(kept.map(|(_, volume)| volume.name.as_str())).join("\n")))
}
