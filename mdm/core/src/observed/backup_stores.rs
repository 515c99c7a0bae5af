//! What data clients have found in their backup stores.

use std::collections::BTreeMap;

use mdm_api::backup_store::{DAMAGED_NAMED_MAX, REPORT_MS, StoreCheck};
use mdm_api::epoch::Nanos;
use mdm_api::ids::SdcId;
use mdm_api::task::TEXT_BYTES_MAX;

use super::Observed;
use crate::State;

/// A report that was not repeated for so long counts no more.
const KEPT_MS: u64 = 6 * REPORT_MS;

/// The last report of each client, by the names of stores.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreChecks(BTreeMap<SdcId, BTreeMap<String, (Nanos, StoreCheck)>>);

impl StoreChecks {
    pub(crate) fn of(&self, sdc: SdcId, store: &str, now: Nanos) -> Option<&StoreCheck> {
        let (at, check) = self.0.get(&sdc)?.get(store)?;
        (now.ms_since(*at) < KEPT_MS).then_some(check)
    }
}

/// Takes a client's report. True if the store is empty although this system has backups there.
pub fn report(
    state: &State,
    observed: &mut Observed,
    sdc: SdcId,
    (store, mut check): (String, StoreCheck),
    now: Nanos,
) -> bool {
    let has_backups = |times: &mdm_api::protection::BackupTimes| times.newest_s > 0;
    let lacks_backups =
        check.is_empty && state.volumes().values().any(|own| own.extra.backups.get(&store).is_some_and(has_backups));
    let clip = |text: &mut String| text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    check.problem.iter_mut().for_each(clip);
    if let Some(contents) = &mut check.contents {
        contents.damaged.truncate(DAMAGED_NAMED_MAX);
        contents.damaged.iter_mut().chain(&mut contents.cleanup_problem).for_each(clip);
    }
    let all = &mut observed.store_checks.0;
    if all.len() > state.sdcs().len() {
        all.retain(|sdc, _| state.sdcs().contains_key(sdc));
    }
    let (own, configured) = (all.entry(sdc).or_default(), observed.runners.stores(sdc));
    own.insert(store, (now, check));
    own.retain(|store, _| configured.contains(store));
    observed.catalogues.retain(|store| all.values().any(|own| own.contains_key(store)));
    lacks_backups
}
