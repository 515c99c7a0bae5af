//! The erasure coding of a pool, as fields and in words.

use mdm_api::assessment::{CodingPause, Resource};
use mdm_api::command::SystemView;
use mdm_api::model::StoragePool;
use serde_json::{Value, json};

use crate::rows::{size, span};

/// `4+1`, or `off` while data is mirrored again. `None` if the pool only mirrors.
pub fn scheme(view: &SystemView, pool: &StoragePool) -> Option<String> {
    pool.scheme().map(|scheme| scheme.to_string()).or_else(|| view.pool_coding(pool.id).map(|_| "off".to_owned()))
}

/// How much is coded, or how much a change has left to do. `None` if the pool only mirrors.
pub fn progress(view: &SystemView, pool: &StoragePool) -> Option<String> {
    conversion(view, pool).or_else(|| {
        let own = view.pool_assessment(pool.id)?;
        let coded = own.coding?.coded_bytes;
        let all = own.data_bytes.max(coded);
        let percent = u128::from(coded) * 100 / u128::from(all.max(1));
        let local = if view.extra.local_groups.contains_key(&pool.id) { "; local volumes stay mirrored" } else { "" };
        Some(format!("{} of {} coded ({percent} %){local}", size(coded), size(all)))
    })
}

/// What a new scheme or `off` has left to do, if anything.
pub(crate) fn conversion(view: &SystemView, pool: &StoragePool) -> Option<String> {
    let coding = view.pool_coding(pool.id)?;
    let (coded, left) = (size(coding.coded_bytes), size(coding.outdated_bytes));
    match pool.scheme() {
        None if coding.coded_bytes == 0 => Some("deleting its last shards".to_owned()),
        None => Some(format!("mirroring again: {coded} left")),
        Some(scheme) => (coding.outdated_bytes > 0).then(|| format!("changing to {scheme}: {left} of {coded} left")),
    }
}

/// The fields that lists do not show by default. They are null in a pool that does not use them.
pub(crate) fn details(view: &SystemView, pool: &StoragePool) -> [(&'static str, Value); 6] {
    let coding = view.pool_coding(pool.id);
    [
        ("code_after", json!(pool.extra.coding.map(|own| span(own.code_after_s)))),
        ("saved_by_coding_bytes", json!(coding.map(|own| own.saved_bytes))),
        ("coding_progress", json!(progress(view, pool))),
        ("coding_left_bytes", json!(coding.map(|own| own.outdated_bytes))),
        ("coding_pause", json!(coding.and_then(|own| own.pause).map(CodingPause::words))),
        ("full_first", json!(coding.and_then(|own| own.full_first).map(Resource::words))),
    ]
}
