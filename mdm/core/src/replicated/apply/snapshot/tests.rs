//! Promises about snapshots, clones and the return to them.

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand, CommandAnswer, CommandResult, NewSnapshot};
use mdm_api::error::ErrorCode;
use mdm_api::ids::VolumeId;
use mdm_api::limits::{LOCK_NOTICE_S, LOCK_S_MAX};
use mdm_api::model::{AccessMode, KEY_LABEL, LOCK_LABEL, SERIES_KEEP_LABEL, SERIES_LABEL, Volume};

use crate::observed::Observed;
use crate::planning::reconcile;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::limits::SNAPSHOT_HOLD_MS;
use crate::replicated::rules::NUMBERED_SNAPSHOTS;
use crate::testing::{GIB, Live, World, code, id};

fn take(world: &mut World, volumes: &[VolumeId], is_clone: bool) -> CommandResult {
    let new = |volume: &VolumeId| NewSnapshot { volume: id(volume.0), name: String::new(), labels: BTreeMap::new() };
    let snapshots = volumes.iter().map(new).collect();
    world.admin(AdminCommand::AddSnapshots { snapshots, is_clone, is_read_only: false })
}

fn taken(result: CommandResult) -> Vec<VolumeId> {
    let Ok(CommandAnswer::Snapshots { volumes, .. }) = result else { panic!("{result:?}") };
    volumes
}

fn volume(live: &Live, id: VolumeId) -> Volume {
    live.world.state.volumes()[&id].clone()
}

fn live() -> (Live, VolumeId) {
    let mut world = World::new(3, 1, 2, 16);
    let volume = world.add_volume("db", GIB);
    (Live::new(world), volume)
}

#[test]
fn a_snapshot_shows_what_was_written_before_it_and_nothing_that_comes_after() {
    let (mut live, db) = live();
    let before = volume(&live, db).snap_seq;
    let first = taken(take(&mut live.world, &[db], false))[0];
    live.pass(1000);
    let between = volume(&live, db).snap_seq;
    let second = taken(take(&mut live.world, &[db], false))[0];
    live.pass(1000);
    let (db, first, second) = (volume(&live, db), volume(&live, first), volume(&live, second));
    assert_eq!((first.name.as_str(), second.name.as_str()), ("db-1", "db-2"));
    assert!(first.shows(before) && !first.shows(between) && !first.shows(db.snap_seq));
    assert!(second.shows(before) && second.shows(between) && !second.shows(db.snap_seq));
    assert!(db.shows(before) && db.shows(between));
    assert!([&first, &second].iter().all(|copy| !db.shows(copy.snap_seq)), "what is written to a copy is its own");
    assert!([&db, &first, &second].iter().all(|volume| volume.cut.is_none()), "they are complete");
}

#[test]
fn names_of_snapshots_number_upwards_and_none_comes_twice() {
    let (mut live, db) = live();
    let name = |live: &mut Live, of: VolumeId| {
        let snapshot = taken(take(&mut live.world, &[of], false))[0];
        live.pass(1000);
        (snapshot, volume(live, snapshot).name)
    };
    let remove = |live: &mut Live, snapshot: VolumeId| {
        live.world.admin(AdminCommand::RemoveVolume { volume: id(snapshot.0), only_snapshot: true }).unwrap();
        live.pass(1000);
    };
    let made: Vec<(VolumeId, String)> = (0..3).map(|_| name(&mut live, db)).collect();
    for (snapshot, _) in &made {
        remove(&mut live, *snapshot);
    }
    let (fourth, of_db) = name(&mut live, db);
    assert_eq!(of_db, "db-4");
    assert_eq!(name(&mut live, fourth).1, "db-4-1", "each has numbers of its own");
    live.world.admin(AdminCommand::RenameVolume { volume: id(fourth.0), name: "db-5".to_owned() }).unwrap();
    assert_eq!(name(&mut live, db).1, "db-6", "a name in use is passed over");
    let kept = AdminCommand::RestoreVolume { volume: None, snapshot: id(fourth.0), keep: Some(String::new()) };
    live.world.admin(kept).unwrap();
    assert!(live.world.state.volumes().values().any(|volume| volume.name == "db-7"));
}

#[test]
fn numbers_go_on_from_those_that_an_earlier_release_gave() {
    let (mut live, db) = live();
    live.world.state.log_rules = NUMBERED_SNAPSHOTS - 1;
    let named = |live: &mut Live, name: &str| {
        let snapshot = NewSnapshot { volume: id(db.0), name: name.to_owned(), labels: BTreeMap::new() };
        let add = AdminCommand::AddSnapshots { snapshots: vec![snapshot], is_clone: false, is_read_only: false };
        let made = taken(live.world.admin(add))[0];
        live.pass(1000);
        (made, volume(live, made).name)
    };
    let first = named(&mut live, "").0;
    for name in ["", "db-20241224", "db-new"] {
        named(&mut live, name);
    }
    live.world.admin(AdminCommand::RemoveVolume { volume: id(first.0), only_snapshot: true }).unwrap();
    live.pass(1000);
    assert_eq!(named(&mut live, "").1, "db-1", "as that release does, while one of the members has it");
    live.world.state.log_rules = NUMBERED_SNAPSHOTS;
    assert_eq!(named(&mut live, "").1, "db-3");
}

#[test]
fn a_locked_snapshot_stays_until_its_time_whoever_wants_to_remove_it() {
    let (mut live, db) = live();
    let add = |labels: &[(&str, &str)], is_read_only| {
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let snapshots = vec![NewSnapshot { volume: id(db.0), name: String::new(), labels }];
        AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only }
    };
    let refused = live.world.admin(add(&[(LOCK_LABEL, "+1000")], false));
    assert_eq!(code(refused), ErrorCode::InvalidArgument, "it could be written to");
    let series = [(LOCK_LABEL, "+1000"), (SERIES_LABEL, "daily"), (SERIES_KEEP_LABEL, "1")];
    let locked = taken(live.world.admin(add(&series, true)))[0];
    let now_s = volume(&live, locked).created_s;
    live.pass(1000);
    taken(live.world.admin(add(&series[1..], true)));
    live.pass(1000);
    assert!(!volume(&live, locked).removing, "the end of a series waits as well");
    let label = |value: &str| AdminCommand::LabelVolume {
        volume: id(locked.0),
        key: LOCK_LABEL.to_owned(),
        value: value.to_owned(),
    };
    let remove = || AdminCommand::RemoveVolume { volume: id(locked.0), only_snapshot: false };
    for command in [remove(), label(""), label("5"), label("+10")] {
        assert!(live.world.state.shortens_lock(&command, now_s) == matches!(command, AdminCommand::LabelVolume { .. }));
        assert_eq!(code(live.world.admin(command)), ErrorCode::PermissionDenied);
    }
    assert!(!live.world.state.shortens_lock(&label("+2000"), now_s));
    live.world.admin(label("+2000")).unwrap();
    live.world.skip_s(1100);
    let refused = live.world.admin(remove()).unwrap_err();
    assert!(refused.to_string().contains("locked for another 15 min"), "{refused}");
    live.world.skip_s(1000);
    live.world.admin(remove()).unwrap();
}

#[test]
fn a_lock_by_mistake_ends_after_a_week_and_no_sooner() {
    let (mut live, db) = live();
    let labels = BTreeMap::from([(LOCK_LABEL.to_owned(), format!("+{LOCK_S_MAX}"))]);
    let snapshots = vec![NewSnapshot { volume: id(db.0), name: String::new(), labels }];
    let locked =
        taken(live.world.admin(AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: true }))[0];
    live.pass(1000);
    let label = |span_s: u64| AdminCommand::LabelVolume {
        volume: id(locked.0),
        key: LOCK_LABEL.to_owned(),
        value: format!("+{span_s}"),
    };
    let remove = || AdminCommand::RemoveVolume { volume: id(locked.0), only_snapshot: true };
    let refused = live.world.admin(remove()).unwrap_err();
    assert!(refused.remedy.contains("--value +604800"), "{refused}");
    assert_eq!(code(live.world.admin(label(LOCK_NOTICE_S - 1))), ErrorCode::PermissionDenied);
    live.world.admin(label(LOCK_NOTICE_S)).unwrap();
    live.world.skip_s(LOCK_NOTICE_S - 100);
    assert_eq!(code(live.world.admin(remove())), ErrorCode::PermissionDenied);
    live.world.skip_s(200);
    live.world.admin(remove()).unwrap();
}

#[test]
fn volumes_that_are_taken_together_are_held_until_every_server_knows() {
    let (mut live, db) = live();
    let log = live.world.add_volume("log", GIB);
    live.pass(1000);
    let both = taken(take(&mut live.world, &[db, log], false));
    assert!([db, log, both[0], both[1]].iter().all(|id| volume(&live, *id).cut.is_some()));
    assert_eq!(code(take(&mut live.world, &[db], false)), ErrorCode::Busy);
    let sdc = live.world.add_sdc(1);
    assert_eq!(code(live.world.map(both[0], sdc)), ErrorCode::Busy, "nobody sees half a snapshot");
    live.pass(1000);
    assert!([db, log, both[0], both[1]].iter().all(|id| volume(&live, *id).cut.is_none()));
    assert!(live.world.map(both[0], sdc).is_ok());
}

#[test]
fn a_snapshot_for_which_servers_do_not_answer_comes_to_nothing_and_writes_go_on() {
    let (mut live, db) = live();
    let log = live.world.add_volume("log", GIB);
    live.pass(1000);
    let mut silence = Observed::default();
    silence.lead(live.now);
    let late = live.now.plus_ms(SNAPSHOT_HOLD_MS);
    let one = taken(take(&mut live.world, &[db], false))[0];
    silence.observe(&live.world.state, live.now);
    assert_eq!(reconcile::snapshot::propose(&live.world.state, &silence, late), [], "nobody waits for it");
    live.pass(1000);
    let both = taken(take(&mut live.world, &[db, log], false));
    silence.observe(&live.world.state, live.now);
    assert_eq!(reconcile::snapshot::propose(&live.world.state, &silence, live.now), []);
    let late = live.now.plus_ms(SNAPSHOT_HOLD_MS);
    let proposed = reconcile::snapshot::propose(&live.world.state, &silence, late);
    let [Command::Leader(LeaderCommand::SnapshotsAbandoned { .. })] = proposed.as_slice() else {
        panic!("{proposed:?}");
    };
    live.world.run(proposed[0].clone()).unwrap();
    assert!([db, log, one].iter().all(|id| volume(&live, *id).cut.is_none()));
    assert!(both.iter().all(|id| !live.world.state.volumes().contains_key(id)));
}

#[test]
fn a_volume_returns_to_a_snapshot_and_what_it_had_is_kept() {
    let (mut live, db) = live();
    let snapshot = taken(take(&mut live.world, &[db], false))[0];
    live.pass(1000);
    let later = volume(&live, db).snap_seq;
    let resize = AdminCommand::ResizeVolume { volume: id(db.0), size_bytes: 2 * GIB };
    live.world.admin(resize).unwrap();
    let restore = |keep: Option<&str>| AdminCommand::RestoreVolume {
        volume: None,
        snapshot: id(snapshot.0),
        keep: keep.map(str::to_owned),
    };
    let sdc = live.world.add_sdc(1);
    live.world.map(db, sdc).unwrap();
    assert_eq!(code(live.world.admin(restore(None))), ErrorCode::VolumeMapped);
    live.world.admin(AdminCommand::UnmapVolume { volume: id(db.0), sdc: None }).unwrap();
    live.pass(1000);
    live.world.admin(restore(Some("old"))).unwrap();
    let old = live.world.state.volumes().values().find(|volume| volume.name == "old").unwrap().clone();
    let (db, snapshot) = (volume(&live, db), volume(&live, snapshot));
    assert!(!db.shows(later) && old.shows(later), "what was written since is in the kept one alone");
    assert_eq!((db.size_bytes, old.size_bytes), (GIB, 2 * GIB));
    assert!(!db.shows(snapshot.snap_seq) && !snapshot.shows(db.snap_seq), "each goes on by itself");
    assert_eq!(old.snap_seq, later);
}

#[test]
fn the_volumes_of_a_tree_are_removed_in_any_order() {
    let (mut live, db) = live();
    let snapshot = taken(take(&mut live.world, &[db], false))[0];
    live.pass(1000);
    let clone = taken(take(&mut live.world, &[snapshot], true))[0];
    live.pass(1000);
    assert_eq!(volume(&live, clone).key_root(), db, "keys of encrypted content follow the first volume");
    for next in [db, snapshot, clone] {
        live.world.admin(AdminCommand::RemoveVolume { volume: id(next.0), only_snapshot: false }).unwrap();
        live.pass(1000);
        assert!(!live.world.state.volumes().contains_key(&next));
    }
}

#[test]
fn a_copy_has_the_key_of_its_volume_whatever_else_it_is_given() {
    let (mut live, db) = live();
    let (key, value) = (KEY_LABEL.to_owned(), "main".to_owned());
    live.world.admin(AdminCommand::LabelVolume { volume: id(db.0), key, value }).unwrap();
    let copy = taken(take(&mut live.world, &[db], true))[0];
    assert_eq!(volume(&live, copy).labels.get(KEY_LABEL).map(String::as_str), Some("main"));
}

#[test]
fn more_snapshots_than_a_branch_counts_are_no_end() {
    let (mut live, db) = live();
    for _ in 0..3 {
        taken(take(&mut live.world, &[db], false));
        live.pass(1000);
    }
    let before = volume(&live, db).snap_seq;
    live.world.state.volumes.get_mut(&db).unwrap().snap_seq.0 |= (1 << 20) - 1;
    let last = volume(&live, db).snap_seq;
    let copy = taken(take(&mut live.world, &[db], false))[0];
    let db = volume(&live, db);
    assert!(db.snap_seq > last && db.shows(last) && db.shows(before) && volume(&live, copy).shows(last));
}

#[test]
fn nobody_writes_to_a_snapshot_that_is_there_to_be_read() {
    let (mut live, db) = live();
    let snapshot = NewSnapshot { volume: id(db.0), name: "kept".to_owned(), labels: BTreeMap::new() };
    let command = AdminCommand::AddSnapshots { snapshots: vec![snapshot], is_clone: false, is_read_only: true };
    let kept = taken(live.world.admin(command))[0];
    live.pass(1000);
    let sdc = live.world.add_sdc(1);
    live.world.map(kept, sdc).unwrap();
    assert_eq!(live.world.state.mappings()[&(kept, sdc)].access, AccessMode::ReadOnly);
    let access = AccessMode::ReadWrite;
    let refused = live.world.admin(AdminCommand::SetMappingAccess { volume: id(kept.0), sdc: id(sdc.0), access });
    assert_eq!(code(refused), ErrorCode::InvalidArgument);
    let clone = taken(take(&mut live.world, &[kept], true))[0];
    live.pass(1000);
    live.world.map(clone, sdc).unwrap();
    assert_eq!(live.world.state.mappings()[&(clone, sdc)].access, AccessMode::ReadWrite, "a clone of it is a volume");
}

#[test]
fn of_a_series_so_many_are_kept_and_nothing_else_is_removed() {
    let (mut live, db) = live();
    let other = taken(take(&mut live.world, &[db], false))[0];
    live.pass(1000);
    let add = |live: &mut Live, series: &str, keep: &str| {
        let labels =
            [(SERIES_LABEL, series), (SERIES_KEEP_LABEL, keep)].map(|(key, value)| (key.to_owned(), value.to_owned()));
        let snapshot = NewSnapshot { volume: id(db.0), name: String::new(), labels: labels.into() };
        let command = AdminCommand::AddSnapshots { snapshots: vec![snapshot], is_clone: false, is_read_only: false };
        let made = taken(live.world.admin(command))[0];
        live.pass(1000);
        made
    };
    let daily = add(&mut live, "daily", "3");
    let hourly: Vec<VolumeId> = (0..4).map(|_| add(&mut live, "hourly", "2")).collect();
    let there = |live: &Live, id: &VolumeId| live.world.state.volumes().contains_key(id);
    assert_eq!(hourly.iter().map(|id| there(&live, id)).collect::<Vec<_>>(), [false, false, true, true]);
    assert!(there(&live, &daily) && there(&live, &other) && there(&live, &db));
    let sdc = live.world.add_sdc(1);
    live.world.map(hourly[2], sdc).unwrap();
    let copy = taken(take(&mut live.world, &[hourly[3]], false))[0];
    live.pass(1000);
    assert!(!volume(&live, copy).labels.contains_key(SERIES_LABEL), "a copy is not of the series");
    add(&mut live, "hourly", "1");
    assert!(there(&live, &hourly[2]) && !there(&live, &hourly[3]), "one in use stays");
}

#[test]
fn a_clone_does_not_inherit_the_policies_of_a_containers_volume() {
    let rules = mdm_api::feature::Feature::ClonesWithoutPolicies.log_rules();
    for (log_rules, is_inherited) in [(rules - 1, true), (rules, false)] {
        let mut world = World::new(2, 1, 2, 4);
        world.add_volume("db", GIB);
        let (key, value) = ("docker.policy".to_owned(), "nightly".to_owned());
        world.admin(AdminCommand::LabelVolume { volume: "db".into(), key: key.clone(), value }).unwrap();
        world.state.log_rules = log_rules;
        let snapshots = vec![NewSnapshot { volume: "db".into(), name: "test".to_owned(), labels: BTreeMap::new() }];
        world.admin(AdminCommand::AddSnapshots { snapshots, is_clone: true, is_read_only: false }).unwrap();
        assert_eq!(world.state.find_volume(&"test".into()).unwrap().labels.contains_key(&key), is_inherited);
    }
}
