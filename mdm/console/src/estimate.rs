//! The result of an estimate, on the page of its pool.

use maud::{Html, html};
use mdm_api::command::StoragePoolView;
use mdm_view::coding_estimate::Forecast;
use mdm_view::space::compression_in_words;

use crate::message::linked;
use crate::seen::Seen;
use crate::widgets::{fact, plain_panel};
use crate::words::capital;

/// Empty unless the user has just asked for one.
pub fn panel(seen: &Seen<'_>, own: &StoragePoolView) -> Html {
    if seen.query.text("done") != Some("storage-pool.estimate") {
        return html! {};
    }
    let (title, result) = match seen.query.text("with-erasure-coding") {
        Some(scheme) => ("Estimate of erasure coding", of_coding(seen, own, scheme)),
        None => ("Estimate of compression", of_compression(own)),
    };
    let waiting = || html! { p role="status" { "There is no result yet, or no longer. The disks need a few seconds for their samples." } };
    plain_panel(title, &result.unwrap_or_else(waiting))
}

fn of_compression(own: &StoragePoolView) -> Option<Html> {
    let text = compression_in_words(&own.capacity.estimate?, own.pool.copies, own.capacity.packed.saved_bytes());
    Some(html! { p { (capital(&text)) } })
}

/// `auto` is no scheme, and so stands for the one that the pool would get.
fn of_coding(seen: &Seen<'_>, own: &StoragePoolView, scheme: &str) -> Option<Html> {
    let (heading, figures) =
        Forecast::of(seen.view.extra.coding_estimates.get(&own.pool.id)?, scheme.parse().ok())?.text();
    Some(
        html! { p { (linked(seen, &heading)) } dl.facts { @for (title, text) in &figures { (fact(title, linked(seen, text))) } } },
    )
}
