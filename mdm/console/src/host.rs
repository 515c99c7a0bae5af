//! A host with several data servers, shown as one server. Its data servers are its processes.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::ids::SdsId;
use mdm_view::hosts::{self, Host};
use mdm_view::rows::{self, Row, size};

use crate::hardware::{server_sheet, server_state};
use crate::links;
use crate::object::Sheet;
use crate::seen::Seen;
use crate::widgets::{Tone, plain_panel, tag};
use crate::words::{capital, number};

/// The tone of a text of [`Host::state`]; none for other texts.
pub fn tone(state: &str) -> Option<Tone> {
    match state {
        "connected" => Some(Tone::Good),
        _ if state.ends_with("connected") => Some(Tone::Bad),
        _ => state.ends_with("in maintenance").then_some(Tone::Weak),
    }
}

pub fn state(host: &Host<'_>) -> (Tone, String) {
    let state = host.state();
    (tone(&state).unwrap_or(Tone::Bad), capital(&state))
}

/// The kind of page for a host with so many processes: a single one needs no page above its own.
pub fn noun(processes: usize) -> &'static str {
    if processes > 1 { "host" } else { "sds" }
}

/// The host of a data server, if that has other processes too.
pub fn above(view: &SystemView, id: SdsId) -> Option<Host<'_>> {
    hosts::of(view, id).filter(Host::has_several)
}

pub fn sheet(seen: &Seen<'_>, host: &Host<'_>) -> Sheet {
    let address = host.address().unwrap_or_default();
    let mut sheet = server_sheet(seen, "host", host.processes(), address);
    sheet.parts.insert(1, plain_panel("Processes", &processes(seen.view, host)));
    let (tone, word) = state(host);
    Sheet { state: tag((tone, &word)), ..sheet }
}

fn processes(view: &SystemView, host: &Host<'_>) -> Html {
    let figure = |row: &Row, key| row.field(key).as_u64().unwrap_or_default();
    html! {
        table {
            thead { tr {
                th { "Process" } th { "State" } th.n { "Disks" } th.n.more { "Requests/s" } th.n.more { "Throughput" } th.more { "Addresses" }
            } }
            tbody {
                @for sds in host.processes() {
                    @let row = rows::server(view, sds);
                    tr data-key=(sds.id) {
                        th scope="row" { (links::to("sds", sds.id.0, &sds.name)) }
                        td { (tag(server_state(sds))) }
                        td.n { (figure(&row, "devices")) }
                        td.n.more { (number(figure(&row, "read_iops") + figure(&row, "write_iops"))) }
                        td.n.more { (size(figure(&row, "read_bytes_per_s") + figure(&row, "write_bytes_per_s"))) "/s" }
                        td.more { (sds.addresses.join(", ")) }
                    }
                }
            }
        }
        p.quiet { "Each process serves some of the disks. Its page has its charts." }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::command::Query;
    use mdm_api::model::UserRole;
    use serde_json::json;

    use super::*;
    use crate::Page;
    use crate::testing::as_administrator;

    const HOST: &str = "/console/show/host/0000000000000001";

    /// Two data servers at one address, of which the second is disconnected, and one elsewhere.
    fn system(fault_set: Option<u64>) -> SystemView {
        let sds = |id: u64, name: &str, address: &str| {
            json!({
                "id": id, "name": name, "protection_domain": 9, "fault_set": fault_set, "addresses": [address], "incarnation": 1,
                "connected": id != 2,
            })
        };
        let view = json!({
            "system": { "id": 1, "name": "dev" }, "revision": 1, "protection_domains": [], "fault_sets": [], "storage_pools": [],
            "sds": [sds(1, "big", "<i>:7072"), sds(2, "big-2", "<i>:7073"), sds(3, "small", "10.0.0.2:7072")], "devices": [],
            "sdcs": [], "volumes": [], "mappings": [],
            "cluster": { "system": 1, "name": "dev", "members": [], "leader": null, "answered_by": 3 },
        });
        serde_json::from_value(view).unwrap()
    }

    fn page(view: &SystemView, path: &str) -> String {
        as_administrator(view, |seen| crate::show(&Page::of(path.trim_start_matches("/console"), "").unwrap(), seen))
    }

    #[test]
    fn the_list_and_the_cards_show_a_host_once_with_its_worst_state() {
        for path in ["/list/sds", "/storage"] {
            let page = page(&system(Some(7)), path);
            assert!(
                page.contains(HOST) && page.contains("tag bad\">1 of 2 connected") && !page.contains("big-2"),
                "{page}"
            );
            assert!(page.contains("/console/show/sds/0000000000000003"), "a single process has no page above its own");
        }
    }

    #[test]
    fn a_system_with_one_data_server_on_each_host_shows_no_hosts() {
        for path in ["/list/sds", "/storage", "/show/sds/0000000000000002"] {
            let page = page(&system(None), path);
            assert!(page.contains("big-2") && !page.contains("/host") && !page.contains("rocess"), "{page}");
        }
    }

    #[test]
    fn a_host_and_its_processes_link_to_each_other_and_texts_stay_text() {
        let (view, process) = (system(Some(7)), "/console/show/sds/0000000000000002");
        let host = page(&view, HOST);
        assert!(
            host.contains(process) && host.contains("/console/do/host/maintenance?host=0000000000000001"),
            "{host}"
        );
        assert!(host.contains("&lt;i&gt;") && !host.contains("<i>"), "{host}");
        assert!(page(&view, process).contains(HOST));
    }

    #[test]
    fn the_maintenance_form_checks_all_processes_of_the_host() {
        let form = Page::of("/do/host/maintenance", "host=0000000000000001").unwrap();
        let Some(Query::May(question)) = form.queries(&system(Some(7)), UserRole::Administrator).pop() else {
            panic!("a question")
        };
        assert_eq!(question.objects, ["big".into(), "big-2".into(), "<i>".into()], "its address means its manager too");
    }
}
