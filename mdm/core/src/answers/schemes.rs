//! Whether the data of a pool would fit its servers with a scheme of erasure coding. The command and the estimate share this.

use std::collections::BTreeMap;

use mdm_api::coding::Scheme;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::model::StoragePool;
use mdm_api::mutants::{self, Mutant};
use mdm_api::text::size;

use crate::observed::room::{self, Mix, counted_once, open_report};
use crate::observed::survey::Survey;
use crate::observed::trash::lasting_bytes;
use crate::observed::volume_use::volume_use;
use crate::replicated::placement::{Slot, Units, slots_in};
use crate::{Observed, State};

/// Shards that can use less than so many percent of the space for copies are held back by small servers.
const EVEN_PERCENT: u64 = 90;

/// True if the stripes of this scheme would fill the pool's small servers long before copies do.
pub(crate) fn has_small_servers(state: &State, pool: &StoragePool, scheme: Scheme) -> bool {
    let units = Units::of(slots_in(state, pool.id).map(|(_, slot)| slot));
    let [for_shards, for_copies] =
        [scheme.width() as u8, pool.copies].map(|width| units.usable_bytes(width).saturating_mul(width.into()));
    (1..for_copies / 100 * EVEN_PERCENT).contains(&for_shards)
}

/// A pool's data and devices.
pub(crate) struct SchemeFit<'a> {
    survey: &'a Survey<'a>,
    pool: &'a StoragePool,
    devices: Vec<Slot>,
    present: Mix,
    /// The part of it that gives way when space is short.
    trash_bytes: u64,
    /// The part of its copies that may be encoded.
    codable_bytes: u64,
}

impl<'a> SchemeFit<'a> {
    pub(crate) fn of(state: &State, observed: &Observed, survey: &'a Survey<'a>, pool: &'a StoragePool) -> Self {
        let present = Mix::of(survey, pool);
        let uses = volume_use(state, observed);
        let used = uses.iter().filter_map(|used| Some((state.volumes().get(&used.volume)?, used.tree_bytes)));
        let excluded = used.filter(|(volume, _)| volume.pool == pool.id && !volume.may_be_coded());
        let excluded: u64 = BTreeMap::from_iter(excluded.map(|(volume, bytes)| (volume.vtree, bytes))).values().sum();
        let thick = counted_once(survey, pool, |row| {
            open_report(row).map(|report| report.capacity.thick_bytes + report.capacity.reserved_bytes)
        });
        Self {
            survey,
            pool,
            devices: slots_in(state, pool.id).map(|(_, slot)| slot).collect(),
            present,
            trash_bytes: present.bytes().saturating_sub(lasting_bytes(state, observed, survey, pool)),
            codable_bytes: present.copies.saturating_sub(excluded.saturating_add(thick)),
        }
    }

    /// Refuses a scheme that would fill the pool beyond the limit for rebuilds, unless it would be no fuller than it is. Nobody knows how
    /// much data will grow cold, so both none and all must fit. `None` stands for copies.
    pub(crate) fn check(&self, state: &State, scheme: Option<Scheme>) -> Result<(), CommandError> {
        let Some(scheme) = scheme else {
            let for_copies = room::fits(state, self.pool, |_| true);
            let growth = room::growth_if_mirrored(self.survey, self.pool);
            let data = self.lasting(self.present).saturating_add(growth);
            return if growth == 0 || data <= for_copies { Ok(()) } else { Err(self.refusal(None, data, for_copies)) };
        };
        let (present, is_uneven) = (self.present, has_small_servers(state, self.pool, scheme));
        let [none, all] =
            [0, self.codable_bytes].map(|bytes| present.with_scheme(self.survey, self.pool, scheme, bytes));
        // Small servers may get the shards of other groups before their own copies go. If they gain nothing in the end, they would then
        // wait for each other.
        let mut midway = none;
        midway.shards = none.shards.midpoint(all.shards);
        let midway = (is_uneven && self.is_fuller(all, EVEN_PERCENT)).then_some(midway);
        for mix in [none, all].into_iter().chain(midway).filter(|mix| mix.shards > 0 && self.is_fuller(*mix, 100)) {
            let data = self.lasting(mix);
            let limit = self.allowing_for_imbalance(mix.limit(&self.devices, self.pool), scheme);
            if data > limit && !mutants::is_on(Mutant::AcceptAnyScheme) {
                let mut error = self.refusal(Some(scheme), data, limit);
                if is_uneven {
                    error.message +=
                        &format!(". Each stripe needs {} servers, so the small ones would fill up", scheme.width());
                    error.remedy = "add devices to the smallest servers first, or remove volumes".to_owned();
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// True if the pool's fill with this mix is more than so many percent of its present one.
    fn is_fuller(&self, mix: Mix, percent: u64) -> bool {
        let [limit, present_limit] = [mix, self.present].map(|mix| u128::from(mix.limit(&self.devices, self.pool)));
        let [bytes, present] = [mix, self.present].map(|mix| u128::from(mix.bytes()));
        bytes * present_limit > present * limit - present * limit / 100 * u128::from(100 - percent)
            || present_limit == 0 && bytes > present
    }

    /// Each device may hold one position more than its share.
    fn allowing_for_imbalance(&self, limit: u64, scheme: Scheme) -> u64 {
        let positions = u64::from(self.pool.pg_count) * scheme.width() as u64;
        limit / (positions + self.devices.len() as u64).max(1) * positions
    }

    fn lasting(&self, mix: Mix) -> u64 {
        let trash = u128::from(self.trash_bytes) * u128::from(mix.bytes()) / u128::from(self.present.bytes().max(1));
        mix.bytes().saturating_sub(u64::try_from(trash).unwrap_or(u64::MAX))
    }

    fn refusal(&self, scheme: Option<Scheme>, data: u64, limit: u64) -> CommandError {
        let [missing, data, limit] =
            [data - limit, data, limit].map(|bytes| size(bytes.saturating_mul(self.pool.copies.into())));
        let (name, how) =
            (&self.pool.name, scheme.map_or("without erasure coding".to_owned(), |scheme| format!("with {scheme}")));
        CommandError::new(
            ErrorCode::WrongState,
            format!(
                "The data of storage pool '{name}' would take {data} of its devices {how}, but only {limit} can be used"
            ),
            format!("add devices with more than {missing} first, or remove volumes"),
        )
    }
}
