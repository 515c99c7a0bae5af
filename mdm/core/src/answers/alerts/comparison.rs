//! Copies that differ from each other (I23).

use mdm_api::command::{Alert, Severity};
use mdm_api::ids::DeviceId;
use mdm_api::placement::CHUNK_BYTES;

use super::alert;
use crate::answers::assessment::PoolFacts;
use crate::replicated::names::named;
use crate::replicated::state::State;

pub(super) fn check(state: &State, own: &PoolFacts<'_>) -> Option<Alert> {
    let (pool, found) = (own.pool, &own.differences);
    let first = found.first()?;
    let volumes = state.volumes().values().filter(|v| v.vtree == first.vtree && v.shows(first.snap_seq));
    let device = |id: DeviceId| state.devices().get(&id).map_or_else(|| id.to_string(), |device| device.name.clone());
    let others = match found.len() - 1 {
        0 => String::new(),
        more => format!(", and {more} more places"),
    };
    let message = format!(
        "Copies differ: volume {} at {} MiB, on the devices {} and {} (placement group {}){others}",
        named(volumes.map(|volume| volume.name.clone())),
        (first.chunk * CHUNK_BYTES) >> 20,
        device(first.devices.0),
        device(first.devices.1),
        first.pg.index,
    );
    let remedy = "find out which copy is right, then run `scli device recopy` on the device with the wrong copy";
    Some(alert(Severity::Critical, "copies_differ", format!("storage pool {}", pool.name), message, remedy))
}
