//! Cuts in a pool that fills up.

use mdm_api::replication::Space;

use super::*;

fn set_space(site: &mut Site, space: Space) {
    site.world.leader(LeaderCommand::SetGroupSpace { group: site.group().id, space }).unwrap();
}

#[test]
fn a_filling_target_keeps_its_locked_cuts_and_the_newest() {
    let (mut a, mut b) = sites(|_, _| {});
    keep(&mut a, &mut b, 24);
    let locked = b.group().common.unwrap();
    set_space(&mut b, Space::Tight);
    (0..4).for_each(|_| sync(&mut a, &mut b));
    let cuts = |site: &Site| Vec::from_iter(site.group().cuts.iter().map(|cut| cut.id));
    assert_eq!(cuts(&b), [locked, a.group().common.unwrap()]);
    b.world.skip_s(1_000_000);
    set_space(&mut b, Space::Tight);
    settle(&mut a, &mut b);
    assert_eq!(cuts(&b).len(), 2, "time alone removes nothing");
}

#[test]
fn a_full_target_frees_a_partial_cut_and_tells_the_source() {
    let (mut a, mut b) = sites(|_, _| {});
    let whole = b.group().members[0].content;
    a.change(Change::Sync).unwrap();
    (0..4).for_each(|_| a.step());
    b.hear(0, a.summary().unwrap()).unwrap();
    b.step();
    assert!(b.group().landing.is_some());
    set_space(&mut b, Space::Full);
    settle(&mut a, &mut b);
    assert_eq!((&b.group().landing, b.group().members[0].content), (&None, whole));
    assert!(a.group().follower().unwrap().problem.as_ref().unwrap().contains("no space"));
    set_space(&mut b, Space::Enough);
    settle(&mut a, &mut b);
    assert!(a.group().pending.is_none() && b.group().members[0].content != whole);
}

#[test]
fn a_source_that_gives_up_its_common_cut_leaves_the_target_its_copy() {
    let (mut a, mut b) = sites(|_, _| {});
    let cut = a.group().common.unwrap();
    a.world.leader(LeaderCommand::ReleaseCut { group: a.group().id, cut }).unwrap();
    settle(&mut a, &mut b);
    assert!(a.group().cuts.is_empty() && recovery_point(b.group()).unwrap().cut == cut);
    sync(&mut a, &mut b);
    assert!(b.group().common > Some(cut));
}

#[test]
fn a_cut_that_arrives_while_it_is_given_up_stays_common() {
    let (mut a, _) = sites(|_, _| {});
    let cut = a.group().common.unwrap();
    set_space(&mut a, Space::Full);
    a.world.leader(LeaderCommand::GiveUpCut { group: a.group().id, cut }).unwrap();
    assert!(a.group().common == Some(cut) && a.group().cut(cut).is_some());
}
