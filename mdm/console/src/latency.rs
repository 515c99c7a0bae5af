//! The panels that show where the time of requests goes.

use maud::{Markup, html};
use mdm_api::command::SystemView;
use mdm_api::latency::{DiskTimes, Explanation};
use mdm_api::text::milliseconds;
use mdm_api::usage::BOUNDS_US;
use mdm_view::cells::cell;

use crate::links;
use crate::widgets::{percent, plain_panel};
use crate::words::number;

pub fn of_volume(view: &SystemView, found: &Explanation) -> Markup {
    let rows = mdm_view::latency::rows(found);
    let body = html! {
        p { (links::linked(view, &found.message)) }
        @if !rows.is_empty() {
            table {
                thead { tr {
                    th { "Operation" }
                    @for title in ["Requests", "Latency", "Client queue", "Network", "Copies", "Disk"] { th.n { (title) } }
                } }
                tbody {
                    @for row in &rows {
                        tr {
                            th scope="row" { (row.text("operation").unwrap_or_default()) }
                            @for (key, value) in &row.0[1..] { td.n { (cell(key, value)) } }
                        }
                    }
                }
            }
        }
    };
    plain_panel("Where the time goes", &body)
}

pub fn of_disk(times: &DiskTimes) -> Markup {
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
