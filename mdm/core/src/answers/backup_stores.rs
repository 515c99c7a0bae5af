//! The named backup stores, each with the newest of what its data clients have found.

use std::collections::BTreeMap;

use mdm_api::backup_store::{StoreCheck, StoreView};
use mdm_api::epoch::Nanos;
use mdm_api::ids::SdcId;
use mdm_api::job::is_url;

use crate::State;
use crate::observed::Observed;

/// The stores that clients have or policies name, in the order of their names.
pub fn views(state: &State, observed: &Observed, now: Nanos) -> Vec<StoreView> {
    let of_policies = state.backup_policies().filter_map(|policy| policy.settings.store.as_ref());
    let mut clients: BTreeMap<&String, Vec<SdcId>> = of_policies.map(|store| (store, Vec::new())).collect();
    for (sdc, store) in observed.runners.offered_stores(now).filter(|(_, store)| !is_url(store)) {
        clients.entry(store).or_default().push(sdc);
    }
    let view = |(name, clients): (&String, Vec<SdcId>)| {
        let checks = clients.iter().filter_map(|sdc| Some((*sdc, observed.store_checks.of(*sdc, name, now)?)));
        let checks = Vec::from_iter(checks);
        let mut view = StoreView {
            cut_off: checks.iter().filter(|(_, check)| check.problem.is_some()).map(|(sdc, _)| *sdc).collect(),
            check: combined(&Vec::from_iter(checks.into_iter().map(|(_, check)| check))),
            ..StoreView::default()
        };
        (view.name, view.clients) = (name.clone(), clients);
        view
    };
    clients.into_iter().map(view).collect()
}

/// Trouble counts if any client has it. Clients that cannot reach the store keep what they last counted.
fn combined(checks: &[&StoreCheck]) -> StoreCheck {
    let newest = checks.iter().max_by_key(|check| (check.problem.is_none(), check.checked_s));
    let mut all = newest.copied().cloned().unwrap_or_default();
    all.problem = checks.iter().find_map(|check| check.problem.clone());
    all.catalogue = None;
    all.is_full = checks.iter().any(|check| check.is_full);
    let contents = checks.iter().filter_map(|check| Some((check.contents.as_ref()?, check.checked_s)));
    all.contents = contents.max_by_key(|(own, checked_s)| (own.counted_s, *checked_s)).map(|(own, _)| own.clone());
    all
}
