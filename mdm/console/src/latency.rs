//! The panels that show where the time of requests goes.

use maud::{Html, html};
use mdm_api::latency::{DiskTimes, Explanation};
use mdm_api::text::milliseconds;
use mdm_api::usage::BOUNDS_US;
use mdm_view::cells::cell;

use crate::seen::Seen;
use crate::widgets::{percent, plain_panel};
use crate::words::number;

/// Reads and writes are the columns, so that the table fits a phone.
pub fn of_volume(seen: &Seen<'_>, found: &Explanation) -> Html {
    let rows = mdm_view::latency::rows(found);
    let body = html! {
        p { (crate::message::linked(seen, &found.message)) }
        @if !rows.is_empty() {
            table {
                thead { tr {
                    th { "Operation" }
                    @for row in &rows { th.n { (row.text("operation").unwrap_or_default()) } }
                } }
                tbody {
                    @for (title, at) in ["Requests", "Latency", "Client queue", "Network", "Copies", "Disk"].into_iter().zip(1..) {
                        tr {
                            th scope="row" { (title) }
                            @for (key, value) in rows.iter().map(|row| &row.0[at]) { td.n { (cell(key, value)) } }
                        }
                    }
                }
            }
        }
    };
    plain_panel("Latency by part", &body)
}

pub fn of_disk(times: &DiskTimes) -> Html {
    let title = |bucket: usize| match BOUNDS_US.get(bucket) {
        Some(bound) => format!("up to {}", milliseconds((*bound).into())),
        None => "longer".to_owned(),
    };
    let body = html! {
        table {
            thead { tr { th { "Latency" } th.n { "Operations" } th.n { "Share" } } }
            tbody {
                @for (bucket, count) in times.histogram.0.map(u64::from).into_iter().enumerate().filter(|(_, count)| *count > 0) {
                    tr { th scope="row" { (title(bucket)) } td.n { (number(count)) } td.n { (percent(count, times.operations())) " %" } }
                }
            }
        }
    };
    plain_panel("The disk's operations in the last 15 seconds", &body)
}
