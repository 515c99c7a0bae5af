//! What compression saves in a pool, and how much thick volumes may reserve there, from the reports of its devices.

use mdm_api::capacity::{DeviceCapacity, Estimate, PoolCapacity};
use mdm_api::command::DaemonCommand;
use mdm_api::footprint::Use;
use mdm_api::model::{StoragePool, Volume};

use crate::observed::room::{counted_once, packed_shards, room_beside_thin, striped_part};
use crate::observed::survey::{Row, Survey};
use crate::observed::trash::trash_bytes;
use crate::observed::volume_use::head_bytes;
use crate::{Command, LeaderCommand, Observed, State};

pub use crate::replicated::command::ThickRoom;

/// Thick volumes leave this part of a pool unreserved, because their chunks are not spread exactly evenly.
const UNRESERVED_PART: u64 = 32;

/// The measurements for a command. Empty unless it may reserve space.
pub fn thick_room(state: &State, observed: &Observed, command: &Command) -> Vec<ThickRoom> {
    let footprint = if let Command::Admin(command) = command { command.footprint() } else { Default::default() };
    let is_step = matches!(
        command,
        Command::Daemon(DaemonCommand::ReportTask { .. } | DaemonCommand::Replicator { .. })
            | Command::Leader(
                LeaderCommand::StepJob { .. }
                    | LeaderCommand::StepPolicy { .. }
                    | LeaderCommand::GrowVolume { .. }
                    | LeaderCommand::StepReplication { .. }
            )
    );
    let may_grow = footprint.grows_reservations || is_step;
    let may_reserve = footprint.adds_reservation || may_grow && state.volumes.thick().next().is_some();
    if !may_reserve {
        return Vec::new();
    }
    let survey = Survey::of(state, observed);
    let converted = footprint.volumes.iter().find(|subject| subject.usage == Use::MakeThick);
    let converted = converted.and_then(|subject| state.find_subject(subject));
    let measure = |pool: &StoragePool| {
        // A new leader knows nothing of a device until its next heartbeat.
        let is_known = survey.in_pool(pool.id).all(|row| !row.is_fit || row.copies == 0 || row.report.is_some());
        if !is_known {
            return ThickRoom { pool: pool.id, max_bytes: None, written_bytes: 0 };
        }
        let room = room_beside_thin(&survey, pool);
        let written_bytes = counted_once(&survey, pool, |row| Some(reported(row)?.thick_bytes));
        // Devices may still count the data of a volume that has just become thin as thick.
        let released = written_bytes.saturating_sub(state.thick_bytes(pool.id));
        let converted = converted.filter(|volume| volume.pool == pool.id);
        let free_bytes =
            room.free_bytes + converted.map_or(0, |volume| plain_bytes(state, observed, &survey, pool, volume));
        let free_bytes = free_bytes + trash_bytes(state, observed, &survey, pool).min(room.used_bytes());
        let max_bytes = free_bytes.saturating_sub(released + room.capacity_bytes / UNRESERVED_PART);
        ThickRoom { pool: pool.id, max_bytes: Some(max_bytes), written_bytes }
    };
    state.storage_pools().values().map(measure).collect()
}

/// The data of a thin volume that a reservation would cover: what it has written since its last snapshot, unless that may be cold.
fn plain_bytes(state: &State, observed: &Observed, survey: &Survey<'_>, pool: &StoragePool, volume: &Volume) -> u64 {
    let cold: u64 = survey.in_pool(pool.id).filter_map(reported).map(|own| own.packed.unpacked_bytes).sum();
    let cold = cold + survey.in_pool(pool.id).map(Row::coded_bytes).sum::<u64>();
    let own = head_bytes(state, observed, volume).saturating_sub(cold) / u64::from(pool.copies);
    // The figures of volumes are older than those of devices.
    let all = striped_part(survey, pool, |row| {
        let report = crate::observed::room::open_report(row)?;
        Some(report.used_bytes.saturating_sub(report.freed_bytes + report.capacity.packed.bytes))
    });
    own.min(all).min(volume.size_bytes)
}

fn reported(row: &Row<'_>) -> Option<DeviceCapacity> {
    crate::observed::room::open_report(row).map(|report| report.capacity)
}

/// What thick volumes have reserved and not written, counted once.
pub(crate) fn reserved_bytes(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    counted_once(survey, pool, |row| Some(reported(row)?.reserved_bytes))
}

/// The figures of a pool.
pub(crate) fn of_pool(state: &State, survey: &Survey<'_>, pool: &StoragePool) -> PoolCapacity {
    let mut packed = packed_shards(survey, pool);
    for own in survey.in_pool(pool.id).filter(|row| row.is_fit || row.copies > 0).filter_map(reported) {
        packed.bytes += own.packed.bytes;
        packed.unpacked_bytes += own.packed.unpacked_bytes;
    }
    let thick_bytes = state.thick_bytes(pool.id);
    let reserved_bytes = reserved_bytes(survey, pool).min(thick_bytes);
    PoolCapacity { packed, thick_bytes, reserved_bytes, estimate: estimate(survey, pool) }
}

fn estimate(survey: &Survey<'_>, pool: &StoragePool) -> Option<Estimate> {
    let mut sum = Estimate { asked_s: pool.compression.estimate_s?, ..Estimate::default() };
    for row in survey.in_pool(pool.id).filter(|row| row.is_fit && row.report.is_none_or(|own| own.problem.is_none())) {
        let own = reported(row)?.estimate.filter(|own| own.asked_s == sum.asked_s)?;
        sum.layers += own.layers;
        sum.used_bytes += own.used_bytes;
        sum.saving_bytes += own.saving_bytes;
    }
    Some(sum)
}

#[cfg(test)]
mod tests;
