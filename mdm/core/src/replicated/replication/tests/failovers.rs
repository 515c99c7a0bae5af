//! What changes of roles keep, and which properties travel.

use mdm_api::model::{AccessMode, KEY_LABEL};
use mdm_api::policy::PolicySettings;
use mdm_api::protection::Gap;

use super::*;
use crate::answers::failover::preview;
use crate::answers::protection::protection;

impl Site {
    fn names(&self) -> Vec<&str> {
        self.world.state.volumes().values().filter(|own| !own.removing).map(|own| own.name.as_str()).collect()
    }

    fn set_aside(&self) -> usize {
        self.world.state.volumes().values().filter(|own| own.extra.replica.is_set_aside && !own.removing).count()
    }

    fn set_project(&mut self, name: &str) {
        self.world.admin(Admin::SetVolumeProject { volume: "db".into(), project: Some(name.into()) }).unwrap();
    }

    fn add_project(&mut self, name: &str) {
        self.world.admin(Admin::AddProject { name: name.to_owned(), quota: Default::default() }).unwrap();
    }
}

fn switch(from: &mut Site, to: &mut Site) {
    from.change(Change::Switchover { force: false }).unwrap();
    settle(from, to);
}

fn fail_over(a: &mut Site, b: &mut Site, cut: u64) {
    b.change(Change::Failover { cut: Some(cut), is_confirmed: true }).unwrap();
    settle(a, b);
}

#[test]
fn a_volume_that_joins_again_gets_its_former_replica() {
    let (mut a, mut b) = sites(|_, _| {});
    let replica = b.volume("db").id;
    a.change(Change::RemoveVolume("db".into())).unwrap();
    settle(&mut a, &mut b);
    a.world.admin(Admin::RenameVolume { volume: "db".into(), name: "new".to_owned() }).unwrap();
    a.change(Change::AddVolumes(vec!["new".into()])).unwrap();
    settle(&mut a, &mut b);
    assert_eq!((b.group().members[0].volume, b.set_aside()), (replica, 1), "{:?}", b.names());
}

#[test]
fn a_former_replica_that_is_in_use_stays_with_its_hosts() {
    let (mut a, mut b) = sites(|_, _| {});
    a.change(Change::RemoveVolume("db".into())).unwrap();
    settle(&mut a, &mut b);
    let host = b.world.add_sdc(1);
    b.world.map(b.volume("db").id, host).unwrap();
    a.change(Change::AddVolumes(vec!["db".into()])).unwrap();
    settle(&mut a, &mut b);
    assert_eq!(b.group().members[0].volume, b.volume("db-a").id);
    switch(&mut a, &mut b);
    switch(&mut b, &mut a);
    assert_eq!(a.volume("db").labels[DOCKER_NAME_LABEL], "data", "the name that was taken there has travelled on");
}

#[test]
fn a_failover_keeps_all_cuts_and_volumes_and_can_be_repeated() {
    let (mut a, mut b) = sites(|_, _| {});
    keep(&mut a, &mut b, 3);
    a.world.add_volume("log", GIB);
    a.change(Change::AddVolumes(vec!["log".into()])).unwrap();
    settle(&mut a, &mut b);
    let numbers = Vec::from_iter(b.group().cuts.iter().map(|cut| cut.id.number));
    b.world.skip_s(100_000);
    fail_over(&mut a, &mut b, numbers[2]);
    fail_over(&mut a, &mut b, numbers[1]);
    assert_eq!((b.group().first.unwrap().number, b.group().cuts.len(), b.group().members.len()), (numbers[1], 3, 2));
    assert_eq!(b.set_aside(), 2, "what the first failover had: {:?}", b.names());

    assert_eq!(code(b.change(Change::RemoveCut(numbers[2]))), ErrorCode::WrongState, "the failback needs it");
    b.change(Change::RemoveCut(numbers[0])).unwrap();
    a.change(Change::Follow { is_confirmed: true, force: false }).unwrap();
    settle(&mut a, &mut b);
    assert_eq!((b.group().cuts.len(), b.set_aside()), (1, 5), "{:?}", b.names());
}

#[test]
fn the_target_keeps_its_cut_after_a_loss_although_the_source_has_dropped_its_own() {
    let (mut a, mut b) = sites(|_, _| {});
    a.world.state.pause_rescued_groups(0);
    a.change(Change::Pause { drops_cuts: true }).unwrap();
    a.change(Change::Resume).unwrap();
    (0..3).for_each(|_| sync(&mut a, &mut b));
    assert_eq!(b.set_aside(), 1, "{:?}", b.names());
}

#[test]
fn a_switchover_there_and_back_changes_no_property_and_later_changes_travel() {
    let (mut a, mut b) = sites(|a, b| {
        ["red", "blue"].into_iter().for_each(|name| a.add_project(name));
        ["rot", "blue"].into_iter().for_each(|name| b.add_project(name));
        a.set_project("red");
        a.world.admin(Admin::SetAccessLimit { volume: "db".into(), access: AccessMode::ReadOnly }).unwrap();
    });
    let properties = |site: &Site| (site.volume("db").project.clone().unwrap(), site.volume("db").is_limited);
    b.set_project("rot");
    for there in ["rot", "rot", "blue"] {
        if there == "blue" {
            a.set_project(there);
        }
        let here = properties(&a);
        switch(&mut a, &mut b);
        assert_eq!(properties(&b), (there.to_owned(), true));
        switch(&mut b, &mut a);
        assert_eq!(properties(&a), here);
    }
}

#[test]
fn a_test_names_all_that_a_failover_would_lack() {
    let (mut a, mut b) = sites(|a, b| {
        a.add_project("red");
        a.set_project("red");
        a.label("db", KEY_LABEL, "main").unwrap();
        let mut settings = PolicySettings::default();
        (settings.every_s, settings.keep, settings.store) = (3600, vec![1], Some("nas".to_owned()));
        let volumes = vec!["db".into()];
        a.world.admin(Admin::AddPolicy { name: "nightly".to_owned(), settings, volumes, is_paused: false }).unwrap();
        b.world.add_volume("db", GIB);
    });
    let test = Change::Test { name: "test".to_owned(), cut: None };
    let live = crate::testing::Live::new(World::new(2, 1, 2, 4));
    let advice = preview(&b.world.state, &live.observed, &"shop".into(), &test, 0).unwrap();
    assert_eq!(Vec::from_iter(advice.findings.iter().map(|own| &own.title)), ["Names", "Projects", "Keys", "Policies"]);
    switch(&mut a, &mut b);
    assert_eq!(protection(&b.world.state, None, 0)[0].gap, Some(Gap::PolicyMissing));
}

#[test]
fn giving_a_group_back_warns_of_its_backups() {
    let (mut a, mut b) = sites(|_, _| {});
    b.change(FAILOVER).unwrap();
    settle(&mut a, &mut b);
    let live = crate::testing::Live::new(World::new(2, 1, 2, 4));
    let back = Change::GiveBack { is_confirmed: false, force: false };
    let warnings = |site: &Site| preview(&site.world.state, &live.observed, &"shop".into(), &back, 0).unwrap().findings;
    assert!(warnings(&b).is_empty());
    let id = b.volume("db").id;
    b.world.state.change_volume(id, |volume| volume.extra.backups.extend([("nas".to_owned(), Default::default())]));
    assert_eq!(warnings(&b)[0].title, "Backups");
}

#[test]
fn a_project_cannot_remove_what_was_put_aside() {
    let (mut a, mut b) = sites(|a, _| {
        a.add_project("red");
        a.set_project("red");
    });
    b.change(FAILOVER).unwrap();
    settle(&mut a, &mut b);
    a.change(Change::Follow { is_confirmed: true, force: false }).unwrap();
    settle(&mut a, &mut b);
    let saved = a.names().into_iter().find(|name| name.contains("-before-")).unwrap();
    let command = crate::Command::Admin(Admin::RemoveVolume { volume: saved.into(), only_snapshot: false });
    let mut entry = crate::LogEntry { command, request_id: 0, ..a.world.log.last().unwrap().clone() };
    entry.project = Some("red".to_owned());
    assert_eq!(code(crate::apply(&mut a.world.state, &entry).result), ErrorCode::PermissionDenied);
    entry.project = None;
    crate::apply(&mut a.world.state, &entry).result.unwrap();
}

#[test]
fn a_source_that_repeats_its_failover_shows_no_cut_of_its_own_as_a_recovery_point() {
    let (a, _) = sites(|_, _| {});
    let role = Role::TakingOver { cut: a.group().cuts[0].id, era: None };
    assert_eq!(recovery_point(&Group { role, ..a.group().clone() }), None);
}
