//! One screen says how the system is, in each of its states. The stories `S-*` of the simulator show it for whole systems.

use mdm_api::advice::Healing;
use mdm_api::assessment::PoolAssessment;
use mdm_api::command::Alert;
use mdm_api::ids::{MdmId, StoragePoolId};
use mdm_api::zone::ZoneAssessment;
use serde_json::{Value, json};

use super::*;

fn alert(severity: Severity, code: &str, remedy: &str) -> Alert {
    let (object, message) = ("storage pool pool1".to_owned(), "Something".to_owned());
    Alert { severity, code: code.to_owned(), object, message, remedy: remedy.to_owned() }
}

/// A pool of 4 TiB for data, a quarter of it used, with so many groups in each state.
fn view(groups: [u32; 3], managers: [bool; 3], alerts: Vec<Alert>) -> SystemView {
    let member = |(index, connected): (usize, &bool)| {
        let address = format!("10.0.0.{}:6611", index + 1);
        let mdm = json!({
            "id": index + 1, "name": format!("mdm{}", index + 1), "role": "Manager", "address": address,
            "peer_address": address, "store_id": 1, "voter": true,
        });
        json!({ "mdm": mdm, "connected": connected })
    };
    let members: Vec<Value> = managers.iter().enumerate().map(member).collect();
    let cluster = json!({ "system": 1, "name": "ashlar1", "members": members, "leader": 1, "answered_by": 1 });
    let pool = json!({
        "id": 4, "name": "pool1", "protection_domain": 3, "copies": 2, "min_isr": 1, "pg_count": 1024, "placement_version": 1,
    });
    let pool = json!({
        "pool": pool, "capacity_bytes": 8_u64 << 40, "used_bytes": 2_u64 << 40, "healthy_pgs": groups[0],
        "degraded_pgs": groups[1], "dark_pgs": groups[2], "rebuild_chunks_left": groups[1] * 1024,
        "rebuild_remaining_s": if groups[1] > 0 { json!(660) } else { Value::Null },
        "room": { "capacity_bytes": 4_u64 << 40, "free_bytes": 3_u64 << 40 }, "healing": "Possible",
    });
    let view = json!({
        "system": { "id": 1, "name": "ashlar1" }, "revision": 9, "protection_domains": [], "fault_sets": [],
        "storage_pools": [pool], "sds": [], "devices": [], "sdcs": [], "volumes": [], "mappings": [], "cluster": cluster,
    });
    let since = alerts.iter().map(|_| 1_772_373_907).collect();
    let incomplete = groups[1] + groups[2];
    let pool = PoolAssessment {
        pool: StoragePoolId(4),
        data_bytes: u64::from(groups[0] + incomplete) << 30,
        incomplete_groups: incomplete.into(),
        incomplete_bytes: u64::from(incomplete) << 30,
        is_copying: groups[1] > 0,
        ..PoolAssessment::default()
    };
    let safety = match groups {
        [_, 0, 0] => Safety::Safe,
        [_, _, 0] => Safety::AtRisk,
        _ => Safety::Unavailable,
    };
    let assessment = Assessment { safety, pools: vec![pool], ..Assessment::default() };
    SystemView { alerts, alerts_since_s: since, assessment, ..serde_json::from_value(view).unwrap() }
}

fn shown(status: &Status) -> String {
    status.findings.iter().map(|one| format!("{}: {}\n", one.title, one.text)).collect()
}

#[test]
fn a_system_that_is_well_is_safe_and_says_since_when() {
    let over =
        Event { number: 1, at_s: 1_772_373_907, is_over: true, alert: alert(Severity::Warning, "groups_degraded", "") };
    let status = status(&view([1024, 0, 0], [true; 3], vec![]), &[over]);
    assert_eq!((status.safety, status.safety.exit_code()), (Safety::Safe, 0));
    let expected = "\
Copies: All copies have been complete since 2026-03-01 14:05 UTC.
Data: About 1 TiB in 0 volumes.
Space: 1 TiB of 4 TiB are used.
Failures: Any one server can fail. The other servers have space for its copies.
Managers: 3 of 3 are running. One can fail.
Rebuild: No data is being copied.
What to do: Nothing.
";
    assert_eq!(shown(&status), expected);
}

#[test]
fn missing_copies_are_a_risk_and_data_that_is_not_served_comes_first() {
    let degraded = alert(Severity::Warning, "groups_degraded", "start SDS sds2");
    let at_risk = status(&view([512, 512, 0], [true, true, false], vec![degraded.clone()]), &[]);
    assert_eq!((at_risk.safety, at_risk.safety.exit_code()), (Safety::AtRisk, 3));
    let text = shown(&at_risk);
    for part in [
        "About 512 GiB of data have had fewer copies than they should since 2026-03-01 14:05 UTC.",
        "About 512 GiB are being copied: 11 min left.",
        "2 of 3 are running. If one fails, failover and repairs stop.",
        "What to do: Start SDS sds2.",
    ] {
        assert!(text.contains(part), "{text}");
    }
    let dark = alert(Severity::Critical, "groups_not_served", "start SDS sds1");
    let unavailable = status(&view([0, 512, 512], [true; 3], vec![dark, degraded]), &[]);
    assert_eq!((unavailable.safety, unavailable.safety.exit_code()), (Safety::Unavailable, 4));
    assert!(shown(&unavailable).contains("What to do: Urgent: Start SDS sds1. 1 more in `scli alert list`."));
}

#[test]
fn the_last_comparison_is_told() {
    let mut view = view([1024, 0, 0], [true; 3], vec![]);
    view.storage_pools[0].comparison = Some(Comparison { ended_s: 1_772_373_907, ..Comparison::default() });
    let told = "All copies are complete. They were last compared on 2026-03-01 14:05 UTC. No differences were found.";
    assert!(shown(&status(&view, &[])).contains(&format!("{told}\n")));
    view.storage_pools[0].pool.comparing = Some(1);
    assert!(shown(&status(&view, &[])).contains(&format!("{told} They are being compared now.\n")));
}

#[test]
fn a_pool_that_makes_copies_otherwise_than_usual_is_named() {
    let mut view = view([1024, 0, 0], [true; 3], vec![]);
    view.storage_pools[0].pool.speed = RebuildSpeed::Fast;
    assert!(shown(&status(&view, &[])).contains("Rebuild: No data is being copied. Pool pool1: fast.\n"));
    view.storage_pools[0].pool.paused_until_s = Some(1_772_373_907);
    assert!(shown(&status(&view, &[])).contains("Pool pool1: paused until 2026-03-01 14:05 UTC.\n"));
}

#[test]
fn reservations_and_compression_are_named_with_the_space() {
    let mut view = view([1024, 0, 0], [true; 3], Vec::new());
    let capacity = &mut view.storage_pools[0].capacity;
    (capacity.reserved_bytes, capacity.packed.bytes, capacity.packed.unpacked_bytes) = (5 << 30, 2 << 30, 8 << 30);
    let told = "are used. Of that, 5 GiB are reserved for thick volumes. Compression saves 6 GiB of disk space, enough for 3 GiB of new data.";
    assert!(shown(&status(&view, &[])).contains(told));
}

/// A pool with 1 TiB of data, of which a half is coded. It has so many data shards, and so much is left of a change.
fn coded(data_shards: u8, outdated_bytes: u64) -> SystemView {
    let mut view = view([1024, 0, 0], [true; 3], Vec::new());
    let settings = json!({ "data_shards": data_shards, "code_after_s": 3 * 86_400 });
    view.storage_pools[0].pool.extra.coding = serde_json::from_value(settings).unwrap();
    let coding = json!({
        "coded_bytes": 512_u64 << 30, "outdated_bytes": outdated_bytes, "saved_bytes": 384_u64 << 30, "pause": "space",
        "full_first": "chunk_table",
    });
    let pool = json!({ "pool": 4, "data_bytes": 1_u64 << 40, "failures_survived": 1, "coding": coding });
    view.assessment = serde_json::from_value(json!({ "pools": [pool] })).unwrap();
    view
}

#[test]
fn erasure_coding_is_named_with_the_space_and_the_failures() {
    let text = shown(&status(&coded(4, 0), &[]));
    assert!(
        text.contains("are used. Erasure coding saves 384 GiB of disk space, enough for 192 GiB of new data.\n"),
        "{text}"
    );
    assert!(text.contains("for its copies. All data survives 1 failure.\n"), "{text}");
}

#[test]
fn the_status_names_a_conversion_until_the_last_shard_is_deleted() {
    let text = |view: &SystemView| shown(&status(view, &[]));
    assert!(text(&coded(2, 1 << 30)).contains(" Pool pool1 is changing to 2+1: 1 GiB of 512 GiB left.\n"));
    let mut view = coded(0, 512 << 30);
    assert!(text(&view).contains(" Pool pool1 is mirroring again: 512 GiB left.\n"));
    view.assessment.pools[0].coding = Some(Default::default());
    assert!(text(&view).contains(" Pool pool1 is deleting its last shards.\n"));
    assert!(!text(&coded(4, 0)).contains("Pool pool1"));
}

#[test]
fn a_pool_shows_its_scheme_its_progress_and_all_that_it_saves() {
    let pool = |view: &SystemView| crate::rows::rows(view, "storage-pool").remove(0).into_object();
    for (data_shards, left, scheme, progress) in [
        (4, 0, "4+1", "512 GiB of 1 TiB coded (50 %)"),
        (2, 1 << 30, "2+1", "changing to 2+1: 1 GiB of 512 GiB left"),
        (0, 512 << 30, "off", "mirroring again: 512 GiB left"),
    ] {
        let mut view = coded(data_shards, left);
        view.storage_pools[0].capacity.packed.unpacked_bytes = 16 << 30;
        let pool = pool(&view);
        let keys = ["scheme", "coding_progress", "code_after", "coding_pause", "full_first"];
        assert_eq!(keys.map(|key| &pool[key]), [scheme, progress, "3 days", "a device is too full", "chunk table"]);
        assert_eq!(pool["saved_bytes"], 400_u64 << 30);
    }
    let mirrored = pool(&view([1024, 0, 0], [true; 3], Vec::new()));
    assert!(["scheme", "coded_bytes", "saved_bytes", "coding_progress"].iter().all(|key| mirrored[key].is_null()));
}

#[test]
fn a_pool_without_room_for_its_copies_says_so() {
    let mut view = view([1024, 0, 0], [true; 3], vec![]);
    for (healing, part) in
        [(Healing::NeedsBytes(1 << 40), "it needs 1 TiB more"), (Healing::NeedsServer, "has no spare server")]
    {
        view.storage_pools[0].healing = Some(healing);
        assert!(shown(&status(&view, &[])).contains(part));
    }
}

#[test]
fn status_lists_and_the_console_tell_servers_and_fault_sets_apart() {
    let (possible, no_space, no_unit) = (Healing::Possible, Healing::NeedsBytes(1 << 40), Healing::NeedsServer);
    let mut view = view([1024, 0, 0], [true; 3], vec![]);
    for (server, set, in_status, in_list, in_console) in [
        (possible, possible, "can fail, and the others have space", "yes", "The same holds for a whole fault set"),
        (
            possible,
            no_space,
            "its copies. A whole fault set can fail, but pool pool1 needs 1 TiB more",
            "servers only: 1 TiB more space needed",
            "that fails. After a whole fault set fails, it needs 1 TiB more",
        ),
        (
            possible,
            no_unit,
            "The other servers have space for its copies. A whole fault set can fail. Pool pool1 has no spare fault set",
            "servers only: one more fault set needed",
            "that fails. The copies of a failed fault set cannot be rebuilt",
        ),
        (no_space, no_unit, "but then pool pool1 has no space", "no: 1 TiB more space needed", "After a server fails"),
        (
            no_unit,
            no_unit,
            "only if its fault set has another",
            "no: one more fault set needed",
            "only if its fault set",
        ),
    ] {
        (view.storage_pools[0].server_healing, view.storage_pools[0].healing) = (Some(server), Some(set));
        let (text, pool) = (shown(&status(&view, &[])), &view.storage_pools[0]);
        assert!(text.contains(in_status) && !text.contains("has no spare server"), "{text}");
        assert_eq!(crate::rows::can_heal(pool).as_deref(), Some(in_list));
        assert!(pool_failures(pool).contains(in_console), "{}", pool_failures(pool));
    }
}

#[test]
fn copies_without_a_report_are_not_called_complete_and_are_waited_for() {
    let mut view = view([1024, 0, 0], [true; 3], vec![]);
    let facts = &mut view.assessment;
    (facts.safety, facts.unreported_devices, facts.is_provisional) = (Safety::AtRisk, 2, true);
    let text = shown(&status(&view, &[]));
    assert!(text.contains("Copies: 2 devices have no recent report") && text.contains("What to do: Wait"), "{text}");
    assert!(unfinished::missing_copies(&view).is_some() && unfinished::unfinished(&view).is_some());
}

/// The screen of a system that is well. Each state below names the lines that differ from it.
const WELL: [(&str, &str); 7] = [
    ("Copies", "All copies are complete."),
    ("Data", "About 1 TiB in 0 volumes."),
    ("Space", "1 TiB of 4 TiB are used."),
    ("Failures", "Any one server can fail. The other servers have space for its copies."),
    ("Managers", "3 of 3 are running. One can fail."),
    ("Rebuild", "No data is being copied."),
    ("What to do", "Nothing."),
];

#[track_caller]
fn shows(view: &SystemView, safety: Safety, differences: &[(&str, &str)]) {
    let line = |(title, well): (&str, &str)| {
        let text = differences.iter().find(|(other, _)| *other == title).map_or(well, |(_, text)| text);
        let has_problem = title == "What to do" && !view.alerts.is_empty();
        format!("{}{title}: {text}\n", if has_problem { "Problem: Storage pool pool1: Something.\n" } else { "" })
    };
    let status = status(view, &[]);
    assert_eq!((status.safety, shown(&status)), (safety, WELL.map(line).concat()));
}

#[test]
fn the_whole_screen_is_right_in_twelve_states() {
    let well = |change: fn(&mut StoragePoolView)| {
        let mut view = view([1024, 0, 0], [true; 3], vec![]);
        change(&mut view.storage_pools[0]);
        view
    };
    let with = |groups, severity, code| {
        let mut view = view(groups, [true; 3], vec![alert(severity, code, "do this")]);
        match code {
            "copies_differ" => view.assessment.safety = Safety::AtRisk,
            "pool_full" => view.assessment.safety = Safety::Unavailable,
            _ => {}
        }
        view
    };
    let (later, now) = (("What to do", "Do this."), ("What to do", "Urgent: Do this."));
    let fragile = ("Failures", "Any one more server can fail.");
    let thin = ("Copies", "About 512 GiB of data have had fewer copies than they should since 2026-03-01 14:05 UTC.");

    shows(&well(|_| {}), Safety::Safe, &[]);
    let empty = [("Copies", "There is no data yet."), ("Data", "About 0 B in 0 volumes.")];
    shows(&view([0; 3], [true; 3], vec![]), Safety::Safe, &empty);
    let filling = ("Space", "1 TiB of 4 TiB are used. At the present rate, pool pool1 is full in 40 days.");
    shows(&well(|pool| pool.full_in_s = Some(40 * 24 * 3600)), Safety::Safe, &[filling]);
    let no_space = "Any one server can fail, but then pool pool1 has no space for all copies: it needs 1 TiB more.";
    shows(&well(|pool| pool.healing = Some(Healing::NeedsBytes(1 << 40))), Safety::Safe, &[("Failures", no_space)]);
    let no_server =
        "Any one server can fail. Pool pool1 has no spare server, so its copies cannot be rebuilt until it returns.";
    shows(&well(|pool| pool.healing = Some(Healing::NeedsServer)), Safety::Safe, &[("Failures", no_server)]);
    let paused = ("Rebuild", "No data is being copied. Pool pool1: paused until 2026-03-01 14:05 UTC.");
    shows(&well(|pool| pool.pool.paused_until_s = Some(1_772_373_907)), Safety::Safe, &[paused]);
    let comparing = ("Copies", "All copies are complete. They are being compared now.");
    shows(&well(|pool| pool.pool.comparing = Some(1)), Safety::Safe, &[comparing]);
    let manager_away = view([1024, 0, 0], [true, true, false], vec![alert(Severity::Critical, "mdm_away", "do this")]);
    shows(
        &manager_away,
        Safety::Safe,
        &[("Managers", "2 of 3 are running. If one fails, failover and repairs stop."), now],
    );

    let rebuilding = ("Rebuild", "About 512 GiB are being copied: 11 min left.");
    shows(
        &with([512, 512, 0], Severity::Warning, "groups_degraded"),
        Safety::AtRisk,
        &[thin, fragile, rebuilding, later],
    );
    shows(&with([1024, 0, 0], Severity::Critical, "copies_differ"), Safety::AtRisk, &[fragile, now]);
    let fragile = ("Failures", "Another failure can make more data unavailable.");
    shows(&with([512, 0, 512], Severity::Critical, "groups_not_served"), Safety::Unavailable, &[thin, fragile, now]);
    shows(&with([1024, 0, 0], Severity::Critical, "pool_full"), Safety::Unavailable, &[fragile, now]);
}

#[test]
fn a_backlog_has_a_line_only_while_there_is_one() {
    let mut view = view([1024, 0, 0], [true; 3], vec![]);
    assert!(!shown(&status(&view, &[])).contains("Backlog"));
    let facts = &mut view.assessment;
    facts.backlog.merge_layers = 5000;
    facts.backlog.removal_layers = 70;
    assert!(shown(&status(&view, &[])).contains("still take space: about 5000 to merge, 70 to delete.\n"));
}

#[test]
fn missing_copies_are_progress_only_while_they_are_being_made() {
    let mut view = view([512, 512, 0], [true; 3], vec![alert(Severity::Warning, "groups_degraded", "")]);
    assert!(crate::unfinished::is_progressing(&view));
    view.assessment.pools[0].is_copying = false;
    assert!(!crate::unfinished::is_progressing(&view));
}

#[test]
fn an_affected_disk_is_named_with_its_guest() {
    let mut view = view([1000, 0, 24], [true; 3], Vec::new());
    let disk = json!({
        "id": 7, "name": "pve.vm-100-disk-0", "pool": 4, "vtree": 1, "size_bytes": 1 << 20, "snap_seq": 1, "created_s": 1,
        "removing": false, "labels": { GUEST_LABEL: "VM 100 (web1)" },
    });
    view.volumes.push(serde_json::from_value(disk).unwrap());
    let mut facts = Assessment::default();
    facts.volumes.push((view.volumes[0].id, Impact::Hangs));
    assert_eq!(volumes(&view, &facts), "Parts of pve.vm-100-disk-0 of VM 100 (web1) cannot be read or written.");
}

#[test]
fn local_volumes_that_follow_their_users_are_counted_under_rebuild() {
    let mut view = view([1024, 0, 0], [true; 3], Vec::new());
    let of = |state| json!({ "vtree": 1, "home": [2, 50], "state": state });
    view.extra.localities = serde_json::from_value(json!([of("Moving"), of("NoSpace"), of("Moving")])).unwrap();
    assert!(shown(&status(&view, &[])).contains(" 2 local volumes are moving to the hosts of their users.\n"));
}

#[test]
fn the_zone_of_a_tie_breaker_can_fail_only_while_the_other_managers_are_a_majority() {
    for (managers, can_fail) in [([true, true, true], true), ([true, false, true], false)] {
        let mut view = view([8, 0, 0], managers, Vec::new());
        view.assessment.zones = vec![ZoneAssessment { managers: vec![MdmId(3)], ..ZoneAssessment::default() }];
        assert_eq!(*crate::zones::rows(&view)[0].field("can_fail"), can_fail);
    }
}
