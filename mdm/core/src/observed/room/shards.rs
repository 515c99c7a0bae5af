//! The space of a pool with rows. Its shards count as the data whose copies would take as much.

use mdm_api::assessment::PoolCoding;
use mdm_api::capacity::Packed;
use mdm_api::coding::{CodingReport, Scheme};
use mdm_api::model::StoragePool;
use mdm_api::space::Use;

use super::{copy_bytes, counted_once, holds, open_report};
use crate::observed::survey::{Row, Survey};
use crate::replicated::placement::Slot;

/// What the shards of a pool take when each position has one complete holder.
fn shard_bytes(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    if survey.widest_row(pool.id) == 0 {
        return 0;
    }
    let all = survey.positions_in(pool.id);
    let estimate = |is_meant: &dyn Fn(&Row<'_>) -> bool| {
        let known = survey.in_pool(pool.id).filter(|row| row.positions.held > 0 && open_report(row).is_some());
        let (held, bytes) = known.filter(|row| is_meant(row)).fold((0_u64, 0_u128), |(held, bytes), row| {
            (held + row.positions.held, bytes + u128::from(row.shard_bytes()))
        });
        (bytes * u128::from(all)).checked_div(held.into())
    };
    // Nobody knows how much of a position has arrived, or is kept.
    let bytes = estimate(&|row| row.is_fit && row.positions.complete == row.positions.named)
        .or_else(|| estimate(&|row| row.is_fit))
        .or_else(|| estimate(&|_| true));
    u64::try_from(bytes.unwrap_or_default()).unwrap_or(u64::MAX)
}

/// What the shards of an average position take.
pub(crate) fn position_bytes(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    shard_bytes(survey, pool).checked_div(survey.positions_in(pool.id)).unwrap_or_default()
}

/// The data whose copies would take as much as the shards of the pool.
pub(super) fn as_data(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    shard_bytes(survey, pool) / u64::from(pool.copies.max(1))
}

/// A figure that each device reports of the coded layers of its copies, for one copy of all groups.
fn of_stripes(survey: &Survey<'_>, pool: &StoragePool, bytes: fn(&CodingReport) -> u64) -> u64 {
    if survey.widest_row(pool.id) == 0 {
        return 0;
    }
    counted_once(survey, pool, |row| open_report(row).map(|_| row.coding.map_or(0, bytes)))
}

/// The coded data of a pool, uncompressed and counted once.
pub(crate) fn coded_bytes(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    of_stripes(survey, pool, |report| report.coded_bytes)
}

/// The shards of the compressed stripes of a pool.
pub(crate) fn packed_shards(survey: &Survey<'_>, pool: &StoragePool) -> Packed {
    Packed {
        bytes: of_stripes(survey, pool, |report| report.packed.bytes),
        unpacked_bytes: of_stripes(survey, pool, |report| report.packed.unpacked_bytes),
    }
}

/// By how much [`super::data_bytes`] would grow if the coded data were mirrored again. It is then uncompressed at first.
pub(crate) fn growth_if_mirrored(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    coded_bytes(survey, pool).saturating_sub(as_data(survey, pool))
}

/// A pool's data, counted as in [`super::data_bytes`].
#[derive(Clone, Copy)]
pub(crate) struct Mix {
    pub(crate) copies: u64,
    pub(crate) shards: u64,
    /// The positions of its widest row.
    width: u8,
}

impl Mix {
    pub(crate) fn of(survey: &Survey<'_>, pool: &StoragePool) -> Self {
        Self {
            copies: copy_bytes(survey, pool),
            shards: as_data(survey, pool),
            width: survey.widest_row(pool.id) as u8,
        }
    }

    pub(crate) fn bytes(self) -> u64 {
        self.copies.saturating_add(self.shards)
    }

    /// What it becomes when its stripes get this scheme, and so many more bytes are encoded.
    pub(crate) fn with_scheme(self, survey: &Survey<'_>, pool: &StoragePool, scheme: Scheme, encoded: u64) -> Self {
        let of_stripes = |from: Scheme| self.shards / from.width() as u64 * from.data() as u64;
        let encoded = encoded.min(self.copies);
        let images = survey.schemes_in(pool.id).map(of_stripes).max().unwrap_or_default()
            + encoded / u64::from(pool.copies.max(1));
        let shards = (images / scheme.data() as u64).saturating_mul(scheme.width() as u64);
        Self { copies: self.copies - encoded, shards, width: scheme.width() as u8 }
    }

    /// How large it may grow for copying to place it on these devices. 0 if they are in too few fault units.
    pub(crate) fn limit(self, devices: &[Slot], pool: &StoragePool) -> u64 {
        let (of_copies, width) = (holds(devices, pool, Use::Copy), self.width);
        if width == 0 {
            return of_copies;
        }
        // A row needs more fault units than copies do, so large units are of less use to it.
        let of_position = holds(devices, &StoragePool { copies: width, ..pool.clone() }, Use::Copy);
        let of_shards = u128::from(of_position) * u128::from(width) / u128::from(pool.copies.max(1));
        let (copies, shards) = (u128::from(self.copies), u128::from(self.shards));
        // Each device is divided between the two, as they need it. This is what both take, in the measure of copies.
        let Some(taken) = (shards * u128::from(of_copies)).checked_div(of_shards) else { return 0 };
        let bytes = (u128::from(of_copies) * (copies + shards)).checked_div(copies + taken);
        bytes.map_or(of_copies, |bytes| u64::try_from(bytes).unwrap_or(u64::MAX))
    }
}

/// How much new data all groups can take until its shards have filled so many bytes of a device. `None` if it gets no shards.
pub(super) fn data_until_filled(survey: &Survey<'_>, pool: &StoragePool, row: &Row<'_>, bytes: u64) -> Option<u64> {
    let scheme = pool.scheme()?;
    let all = u128::from(bytes) * u128::from(survey.positions_in(pool.id)) * scheme.data() as u128;
    let data = all.checked_div(u128::from(row.positions.held) * scheme.width() as u128)?;
    Some(u64::try_from(data).unwrap_or(u64::MAX))
}

/// What `data`, which is counted as in [`super::data_bytes`], becomes if the pool gets the copies of `wanted`. The parity follows the
/// copies. Without a scheme, all coded data is being mirrored again.
pub(crate) fn with_copies(survey: &Survey<'_>, pool: &StoragePool, wanted: &StoragePool, data: u64) -> u64 {
    let shards = match pool.scheme().zip(wanted.scheme()) {
        Some((from, to)) => {
            shard_bytes(survey, pool) / from.width() as u64 * to.width() as u64 / u64::from(wanted.copies)
        }
        None => coded_bytes(survey, pool),
    };
    data.saturating_add(shards).saturating_sub(as_data(survey, pool))
}

/// The part of [`growth_if_mirrored`] that is not owed to compression.
pub(crate) fn saved_by_coding(survey: &Survey<'_>, pool: &StoragePool) -> u64 {
    let by_compression = packed_shards(survey, pool).saved_bytes() / u64::from(pool.copies.max(1));
    growth_if_mirrored(survey, pool).saturating_sub(by_compression)
}

/// What the devices report of the pool's erasure coding. `None` if it has neither a scheme nor rows.
pub(crate) fn coding_figures(survey: &Survey<'_>, pool: &StoragePool) -> Option<PoolCoding> {
    if pool.scheme().is_none() && survey.widest_row(pool.id) == 0 {
        return None;
    }
    let reports = survey.in_pool(pool.id).filter(|row| row.is_fit).filter_map(|row| row.coding);
    let figures = PoolCoding {
        coded_bytes: coded_bytes(survey, pool),
        outdated_bytes: of_stripes(survey, pool, |report| report.outdated_bytes),
        saved_bytes: saved_by_coding(survey, pool).saturating_mul(pool.copies.into()),
        layers_due: reports.fold(0, |sum, report| sum.saturating_add(report.layers_due)),
        ..PoolCoding::default()
    };
    Some(figures)
}

/// How large [`super::data_bytes`] may be for copying to place it on these devices, with the present mix of copies and shards. 0 if
/// they are in too few fault units.
pub(crate) fn holds_mix(survey: &Survey<'_>, devices: &[Slot], pool: &StoragePool) -> u64 {
    let even = match survey.widest_row(pool.id) {
        0 => holds(devices, pool, Use::Copy),
        _ => Mix::of(survey, pool).limit(devices, pool),
    };
    // A device holds whole groups, so it may leave the space of the largest one unused. Not if it holds all of them.
    let (count, copies) = (devices.len() as u64, u64::from(pool.copies.max(1)));
    let (largest, _) = survey.local(pool.id).largest;
    even.saturating_sub(if count > copies { largest.saturating_mul(count) / copies } else { 0 })
}
