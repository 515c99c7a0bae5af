//! Which data servers count as one host, and what a host shows and sends.

use mdm_api::advice::Finding;
use mdm_api::model::Maintenance;

use super::*;

const START: HostMaintenance = HostMaintenance::Start { for_s: 60, protected: false };

/// Connected data servers with a device each: name, fault set and address.
fn system(servers: &[(&str, Option<u64>, &str)]) -> SystemView {
    let sds = servers.iter().zip(1..).map(|((name, set, address), id)| {
        json!({
            "id": id, "name": name, "protection_domain": 9, "fault_set": set, "addresses": [address], "incarnation": 1,
            "connected": true,
        })
    });
    let devices = (1..=servers.len()).map(|sds| {
        let device = json!({
            "id": 10 + sds, "name": "disk1", "sds": sds, "pool": 8, "path": "/dev/sdb", "incarnation": 1, "open_count": 1,
            "opened_by": 1, "size_bytes": 100, "state": "Normal", "suspect": false, "error": null,
        });
        json!({ "device": device, "used_bytes": 7 })
    });
    let view = json!({
        "system": { "id": 1, "name": "dev" }, "revision": 1, "protection_domains": [], "fault_sets": [], "storage_pools": [],
        "sds": sds.collect::<Value>(), "devices": devices.collect::<Value>(), "sdcs": [], "volumes": [], "mappings": [],
        "cluster": { "system": 1, "name": "dev", "members": [], "leader": null, "answered_by": 3 },
    });
    serde_json::from_value(view).unwrap()
}

/// Two hosts in one fault set; the first has two data servers.
fn rack() -> SystemView {
    system(&[("a-2", Some(7), "10.0.0.1:7073"), ("b", Some(7), "10.0.0.2:7072"), ("a", Some(7), "10.0.0.1:7072")])
}

fn names(view: &SystemView) -> Vec<Vec<&str>> {
    hosts(view).iter().map(|host| host.processes().iter().map(|sds| sds.name.as_str()).collect()).collect()
}

#[test]
fn a_rack_is_split_into_its_hosts_and_the_lowest_port_names_each() {
    assert_eq!(names(&rack()), [vec!["a", "a-2"], vec!["b"]]);
    let view = system(&[("a", Some(7), "[fd00::1]:7072"), ("a-2", Some(7), "[fd00::1]:7073")]);
    assert_eq!(names(&view), [["a", "a-2"]]);
}

#[test]
fn servers_at_one_address_stay_separate_unless_they_share_a_fault_set() {
    let sets = [None, None, Some(7), Some(8)];
    let view = system(&sets.map(|set| ("sds", set, "127.0.0.1:7072")));
    assert_eq!(hosts(&view).len(), 4);
    assert_eq!(find(&view, &"127.0.0.1".into()).unwrap_err().code, ErrorCode::InvalidArgument);
}

#[test]
fn a_host_is_found_by_any_of_its_data_servers_or_its_address() {
    let view = rack();
    for text in ["a", "a-2", "0000000000000001", "0x0000000000000003", "10.0.0.1"] {
        assert_eq!(find(&view, &text.into()).unwrap().name(), "a", "{text}");
    }
    assert_eq!(find(&view, &"c".into()).unwrap_err().code, ErrorCode::SdsNotFound);
}

#[test]
fn the_row_of_a_host_sums_its_data_servers() {
    let view = rack();
    let row = hosts(&view)[0].details(&view).into_object();
    let figures = ["processes", "devices", "capacity_bytes", "used_bytes"].map(|key| row[key].as_u64().unwrap());
    assert_eq!(figures, [2, 2, 200, 14]);
    assert_eq!((&row["address"], &row["sds"]), (&json!("10.0.0.1"), &json!(["a", "a-2"])));
}

#[test]
fn a_host_has_the_worst_state_of_its_data_servers() {
    let (up, down, out, off) = ((true, false), (false, false), (true, true), (false, true));
    for (states, expected) in [
        ([up, up], "connected"),
        ([up, down], "1 of 2 connected"),
        ([down, down], "disconnected"),
        ([out, off], "in maintenance"),
        ([up, off], "1 of 2 in maintenance"),
        ([out, down], "1 of 2 connected"),
    ] {
        let mut view = rack();
        for (at, (connected, is_out)) in [0, 2].into_iter().zip(states) {
            view.sds[at].connected = connected;
            view.sds[at].maintenance = is_out.then_some(Maintenance { until_s: 1, protected: false });
        }
        assert_eq!(hosts(&view)[0].state(), expected);
    }
}

#[test]
fn maintenance_is_checked_for_the_data_servers_that_enter_it_and_renewed_without_a_check() {
    let mut view = rack();
    let checked = |view: &SystemView, change| hosts(view)[0].check(change).map(|question| question.objects.len());
    assert_eq!((checked(&view, START), checked(&view, HostMaintenance::End)), (Some(2), None));
    view.sds[0].maintenance = Some(Maintenance { until_s: 1, protected: false });
    assert_eq!(checked(&view, START), Some(1));
    view.sds[2].maintenance = view.sds[0].maintenance;
    assert_eq!(checked(&view, START), None);
    assert_eq!(hosts(&view)[0].commands(START).count(), 2);
}

#[test]
fn a_refusal_names_the_host_and_says_what_to_do() {
    let view = rack();
    let host = &hosts(&view)[0];
    let (question, ids) = (host.check(START).unwrap(), "0000000000000003, 0000000000000001");
    let findings = vec![
        Finding::new("Reason", format!("Without {ids}, data is unavailable.")),
        Finding::new("What to do", "Start b."),
    ];
    let error =
        host.demand(&question, &Advice { may: false, message: format!("Do not stop {ids}."), findings }).unwrap_err();
    assert_eq!(
        (error.message.as_str(), error.remedy.as_str()),
        ("Do not stop a", "Without a, data is unavailable. Start b")
    );
}
