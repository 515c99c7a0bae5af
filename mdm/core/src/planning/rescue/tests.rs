//! Nothing acknowledged is missing after a recovery, whatever the manager that is left has missed.

mod access;
mod knowledge;
mod local;
mod rows;

use mdm_api::command::AdminCommand;
use mdm_api::config::{PgChangeKind, PgConfig};
use mdm_api::epoch::{Epoch, Seq, Term, Version};
use mdm_api::ids::ProcessIncarnation;
use mdm_api::map::{MapDelta, MapView};
use mdm_api::recollection::{CopyContent, Led};

use super::*;
use crate::replicated::state::first_mdm_id;
use crate::testing::{World, id};

const NOW: Nanos = Nanos(1_000_000_000_000);
const NOW_S: u64 = 1_800_000_000;

fn mdm(world: &World) -> MdmId {
    first_mdm_id(world.state.system().unwrap().system.id)
}

/// What a server tells that has followed the map to here; its copies end with the given entry of their term.
fn recollection(world: &World, sds: SdsId, seq: u64) -> Recollection {
    let state = &world.state;
    let own = |device: DeviceId| state.devices()[&device].sds == sds;
    let copies = state.pgs().values().flat_map(|record| record.members().map(|device| (device, &record.config)));
    let copies = copies.filter(|(device, _)| own(*device)).map(|(device, config)| CopyReport {
        pg: config.pg,
        device,
        tail: Version { term: config.term, seq: Seq(seq) },
        promised: config.term,
        content: CopyContent::Whole,
    });
    let extra = mdm_api::recollection::RecollectionExtra {
        has_met_manager: true,
        ..mdm_api::recollection::RecollectionExtra::default()
    };
    Recollection {
        extra,
        sds,
        incarnation: state.sds()[&sds].incarnation,
        map: state.delta(MapView::Sds(sds), Revision(0)),
        devices: state.devices().keys().copied().filter(|device| own(*device)).collect(),
        copies: copies.collect(),
        wall_s: NOW_S,
        led: None,
        layers: Some(Vec::new()),
    }
}

/// The same after a restart: it has its copies, and no map.
fn after_restart(told: Recollection) -> Recollection {
    Recollection { incarnation: None, map: MapDelta::default(), ..told }
}

fn servers(world: &World) -> Vec<SdsId> {
    world.state.sds().keys().copied().collect()
}

/// A log whose entries are all committed for certain.
fn log_of(own: &State) -> OwnLog {
    OwnLog { committed: own.clone(), end: own.clone(), at: Box::new(|_| None) }
}

fn begin(world: &World, own: &State) -> Rescue {
    Rescue::new(NOW, mdm(world), log_of(own), Vec::new())
}

#[test]
fn a_manager_that_missed_the_last_changes_goes_on_with_what_the_data_servers_know() {
    let mut world = World::new(3, 1, 2, 8);
    world.add_volume("old", 1 << 30);
    let add = |number: u64| AdminCommand::AddMdm {
        name: format!("mdm{number}"),
        role: mdm_api::model::MdmRole::Manager,
        address: format!("127.0.0.1:{number}"),
        peer_address: format!("127.0.0.1:1{number}"),
        store_id: number,
    };
    world.admin(add(2)).unwrap();
    let own = world.state.clone();
    world.admin(add(3)).unwrap();
    let volume = world.add_volume("new", 1 << 30);
    let key = world.state.domain_keys().next().unwrap().clone();
    let mut rescue = begin(&world, &own);
    for sds in servers(&world) {
        rescue.hear(NOW, recollection(&world, sds, 5));
    }
    let mut renewed = rescue.finish(NOW, NOW_S, &[1; 32]).unwrap();
    assert_eq!(renewed.volumes(), world.state.volumes());
    assert_eq!(renewed.domain_keys().next(), Some(&key));
    assert_eq!(renewed.mdms().keys().copied().collect::<Vec<_>>(), [mdm(&world)]);
    for (pg, record) in renewed.pgs() {
        assert_eq!(record.config, world.pg(*pg), "whoever leads goes on");
    }
    // Whoever has any older map gets all of it anew, and ids and revisions are new.
    let delta = renewed.delta(MapView::Sds(servers(&world)[0]), world.state.revision());
    assert_eq!((delta.from, delta.to), (Revision(0), renewed.revision()));
    assert!(renewed.revision().0 > world.state.revision().0 + (1 << 29));
    let next = renewed.ids.allocate();
    assert!(next.rotate_right(32) > volume.0.rotate_right(32) + (1 << 20));
    assert_eq!(State::from_bytes(&renewed.to_bytes()).unwrap(), renewed);
}

/// Of a log that goes on after the last entry that is committed for certain.
fn rescue_with_end(world: &World, committed: &State, known: &State, end: &State) -> Rescue {
    let at = known.clone();
    let log = OwnLog { committed: committed.clone(), end: end.clone(), at: Box::new(move |_| Some(at.clone())) };
    Rescue::new(NOW, mdm(world), log, Vec::new())
}

#[test]
fn volumes_of_the_last_moment_are_there_though_no_data_server_has_heard_of_them() {
    let mut world = World::new(3, 1, 2, 8);
    world.add_volume("old", 1 << 30);
    let committed = world.state.clone();
    let older: Vec<Recollection> = servers(&world).into_iter().map(|sds| recollection(&world, sds, 5)).collect();
    world.add_volume("between", 1 << 30);
    let known = world.state.clone();
    let newer: Vec<Recollection> = servers(&world).into_iter().map(|sds| recollection(&world, sds, 5)).collect();
    let pg = world.pg_ids()[0];
    let config = world.pg(pg);
    let other = config.isr.iter().copied().find(|member| Some(*member) != config.primary).unwrap();
    world.change(pg, PgChangeKind::RemoveIsr(other)).unwrap();
    world.add_volume("new", 1 << 30);
    for told in [older, newer] {
        let mut rescue = rescue_with_end(&world, &committed, &known, &world.state);
        told.into_iter().for_each(|told| rescue.hear(NOW, told));
        let renewed = rescue.finish(NOW, NOW_S, &[1; 32]).unwrap();
        assert_eq!(renewed.volumes(), world.state.volumes());
        assert_eq!(renewed.pgs()[&pg].config, committed.pgs()[&pg].config, "its primary has heard of no other one");
    }
}

#[test]
fn the_end_of_a_log_does_not_count_where_others_have_decided_something_else() {
    let mut world = World::new(3, 1, 2, 8);
    let committed = world.state.clone();
    let mut other = World::new(3, 1, 2, 8);
    assert_eq!(other.state, committed);
    other.add_volume("overruled", 1 << 30);
    let known = other.state.clone();
    other.add_volume("overruled2", 1 << 30);
    world.add_volume("real", 1 << 30);
    let mut rescue = rescue_with_end(&world, &committed, &known, &other.state);
    servers(&world).into_iter().for_each(|sds| rescue.hear(NOW, recollection(&world, sds, 5)));
    let renewed = rescue.finish(NOW, NOW_S, &[1; 32]).unwrap();
    assert_eq!(renewed.volumes(), world.state.volumes());
}

#[test]
fn a_lone_primary_that_nobody_remembers_leads_again_and_not_the_copy_that_it_left_behind() {
    let mut world = World::new(2, 1, 2, 4);
    world.add_volume("v", 1 << 30);
    let own = world.state.clone();
    let all = servers(&world);
    let older = all.iter().map(|sds| (*sds, recollection(&world, *sds, 5))).collect::<BTreeMap<_, _>>();
    // The first server's groups go on alone; it is the only one that hears of it, and then it is restarted.
    let first = world.state.devices().values().find(|device| device.sds == all[0]).unwrap().id;
    let led: Vec<PgId> = world.pg_ids().into_iter().filter(|pg| world.pg(*pg).primary == Some(first)).collect();
    for pg in &led {
        let other = *world.pg(*pg).isr.iter().find(|member| **member != first).unwrap();
        world.change(*pg, PgChangeKind::RemoveIsr(other)).unwrap();
    }
    let mut rescue = begin(&world, &own);
    rescue.hear(NOW, older[&all[1]].clone());
    assert_eq!(rescue.obstacles(NOW, NOW_S), [Obstacle::Silent { sds: "sds1".to_owned() }]);
    let newer = recollection(&world, all[0], 9);
    rescue.hear(NOW, after_restart(newer));
    let renewed = rescue.finish(NOW, NOW_S, &[1; 32]).unwrap();
    assert!(!led.is_empty());
    for pg in led {
        let record = &renewed.pgs()[&pg];
        assert_eq!((record.config.primary, &record.config.isr[..]), (None, &[first][..]));
        assert_eq!(record.config.learners.len(), 1, "the other copy is brought up to date");
        assert_eq!(record.config.check(), Ok(()));
    }
}

#[test]
fn what_is_given_up_by_name_is_not_waited_for() {
    let mut world = World::new(3, 1, 2, 4);
    world.add_volume("v", 1 << 30);
    let all = servers(&world);
    let heard = |given_up: &[&str]| {
        let given_up = given_up.iter().map(|name| ObjectRef((*name).to_owned())).collect();
        let mut rescue = Rescue::new(NOW, mdm(&world), log_of(&world.state), given_up);
        rescue.hear(NOW, recollection(&world, all[0], 5));
        let closed = Recollection { devices: Vec::new(), ..recollection(&world, all[1], 5) };
        rescue.hear(NOW, closed);
        rescue.obstacles(NOW, NOW_S)
    };
    let device = world.state.devices().values().find(|device| device.sds == all[1]).unwrap();
    // Other servers have devices of that name.
    let closed = Obstacle::Closed { device: device.id.to_string(), sds: "sds2".to_owned() };
    let silent = Obstacle::Silent { sds: "sds3".to_owned() };
    assert_eq!(heard(&[]), [silent.clone(), closed]);
    assert_eq!(heard(&["sds2"]), [silent]);
    assert_eq!(heard(&["sds3", &id(device.id.0).0]), []);
    assert_eq!(heard(&["sds2", "sds3", "sds4"]), [Obstacle::NoSuchName("sds4".to_owned())]);
}

#[test]
fn a_failed_device_is_waited_for_only_if_it_has_a_last_copy() {
    let mut world = World::new(2, 1, 2, 4);
    world.add_volume("v", 1 << 30);
    let mut own = world.state.clone();
    for device in world.state.devices().keys() {
        own.devices.get_mut(device).unwrap().state = DeviceState::Failed;
    }
    let last = own.devices_of(servers(&world)[0])[0];
    for pg in world.state.pgs().keys() {
        own.pgs.edit(*pg, |record| record.config.isr.retain(|device| *device == last));
    }
    assert_eq!(begin(&world, &own).obstacles(NOW, NOW_S), [Obstacle::Silent { sds: "sds1".to_owned() }]);
}

#[test]
fn a_server_without_known_devices_is_waited_for_until_it_is_given_up() {
    let world = World::new(1, 0, 2, 4);
    assert_eq!(begin(&world, &world.state).obstacles(NOW, NOW_S), [Obstacle::Silent { sds: "sds1".to_owned() }]);
    let without = Rescue::new(NOW, mdm(&world), log_of(&world.state), vec![ObjectRef("sds1".to_owned())]);
    assert_eq!(without.obstacles(NOW, NOW_S), []);
}

#[test]
fn nothing_is_recovered_while_another_manager_leads() {
    let world = World::new(1, 1, 2, 4);
    let sds = servers(&world)[0];
    let mut rescue = begin(&world, &world.state);
    let led = |ms_ago| Recollection { led: Some(Led { by: MdmId(9), ms_ago }), ..recollection(&world, sds, 5) };
    rescue.hear(NOW, led(20_000));
    let by = MdmId(9).to_string();
    assert_eq!(rescue.obstacles(NOW, NOW_S), [Obstacle::WasLed { by: by.clone(), seconds: 40 }]);
    let later = NOW.plus_ms(40_000);
    rescue.hear(later, led(60_000));
    assert_eq!(rescue.obstacles(later, NOW_S), []);
    rescue.hear(later, led(10));
    assert_eq!(rescue.obstacles(later.plus_ms(LED_MS), NOW_S), [Obstacle::Led { by }]);
}

#[test]
fn what_a_server_tells_while_decisions_may_be_on_their_way_to_it_is_not_its_last_word() {
    let world = World::new(1, 1, 2, 4);
    let sds = servers(&world)[0];
    let mut rescue = begin(&world, &world.state);
    let led = |ms_ago| Recollection { led: Some(Led { by: mdm(&world), ms_ago }), ..recollection(&world, sds, 5) };
    rescue.hear(NOW, led(1000));
    assert_eq!(rescue.obstacles(NOW, NOW_S), [Obstacle::Silent { sds: "sds1".to_owned() }]);
    rescue.hear(NOW.plus_ms(SETTLED_MS), led(1000 + SETTLED_MS));
    assert_eq!(rescue.obstacles(NOW.plus_ms(SETTLED_MS), NOW_S), []);
}

#[test]
fn a_manager_whose_clock_is_far_off_does_not_go_on_alone() {
    let world = World::new(3, 1, 2, 4);
    let mut rescue = begin(&world, &world.state);
    for (place, sds) in servers(&world).into_iter().enumerate() {
        // One server's clock says nothing.
        let wall_s = if place == 0 { 0 } else { NOW_S };
        rescue.hear(NOW, Recollection { wall_s, ..recollection(&world, sds, 5) });
    }
    assert_eq!(rescue.obstacles(NOW, NOW_S + 3600), []);
    assert_eq!(rescue.obstacles(NOW, NOW_S - 48 * 3600), [Obstacle::WrongClock { hours: 48 }]);
}

fn copy(device: u64, term: u64, seq: u64, content: CopyContent) -> CopyReport {
    let tail = Version { term: Term(term), seq: Seq(seq) };
    CopyReport { pg: PgId::default(), device: DeviceId(device), tail, promised: Term(term), content }
}

/// A group of term 5 that device 1 leads, with device 2 in sync, device 3 learning, and a kept copy on device 4.
fn judged(is_led: bool, copies: &[CopyReport]) -> Judgement {
    let mut config = PgConfig {
        pg: PgId::default(),
        epoch: Epoch(6),
        term: Term(5),
        primary: Some(DeviceId(1)),
        primary_incarnation: ProcessIncarnation(1),
        isr: vec![DeviceId(1), DeviceId(2)],
        learners: vec![DeviceId(3)],
        previous_certified_dead: false,
        transfer_target: None,
        rest_given_up: false,
        extra: Default::default(),
    };
    config.keep(DeviceId(4), false);
    judge(&config, is_led, copies, |device| device.0 < 9)
}

#[test]
fn only_copies_that_have_every_acknowledged_write_are_in_sync_afterwards() {
    use CopyContent::{Damaged, Partial, Whole};
    use Judgement::{InSync, Stands, Unclear};
    let of = |devices: &[u64]| InSync(devices.iter().copied().map(DeviceId).collect());
    let cases = [
        // Nobody has written, or the primary that is known goes on.
        (false, vec![], Stands),
        (false, vec![copy(1, 0, 0, Whole)], Stands),
        (true, vec![copy(1, 5, 7, Whole), copy(2, 5, 9, Whole)], Stands),
        (true, vec![copy(1, 5, 7, Whole), CopyReport { promised: Term(7), ..copy(2, 5, 7, Whole) }], of(&[1, 2])),
        (true, vec![copy(1, 5, 7, Whole), CopyReport { promised: Term(7), ..copy(4, 5, 2, Whole) }], of(&[1, 2])),
        // It has ordered nothing in its term, so the configuration before it holds as well.
        (false, vec![copy(1, 4, 7, Whole), copy(2, 4, 9, Whole)], Stands),
        // It has ended: it may have gone on alone, or with the learner.
        (false, vec![copy(1, 5, 9, Whole), copy(2, 5, 7, Whole)], of(&[1])),
        (false, vec![copy(1, 5, 9, Whole), copy(2, 5, 9, Whole), copy(3, 5, 4, Partial)], Stands),
        (false, vec![copy(1, 5, 7, Whole), copy(2, 5, 7, Whole), copy(3, 5, 8, Whole)], of(&[3])),
        // Somebody else led after it, although it still runs.
        (true, vec![copy(1, 5, 9, Whole), copy(2, 5, 9, Whole), copy(3, 7, 8, Whole)], of(&[3])),
        // No member of the ISR is there: the learner lacks something.
        (false, vec![copy(3, 5, 4, Whole)], Stands),
        // What may be newer than all others cannot be used.
        (false, vec![copy(1, 5, 3, Damaged), copy(2, 5, 7, Whole)], Unclear(DeviceId(1))),
        (false, vec![copy(1, 5, 9, Whole), copy(3, 7, 8, Partial)], Unclear(DeviceId(3))),
        (false, vec![copy(1, 5, 9, Whole), copy(9, 7, 8, Whole)], Unclear(DeviceId(9))),
    ];
    for (is_led, copies, expected) in cases {
        assert_eq!(judged(is_led, &copies), expected, "{is_led} {copies:?}");
    }
}

// I46.
#[test]
fn a_rescue_does_not_wait_for_a_disk_that_is_being_erased_and_spares_one_that_has_a_copy() {
    let mut world = World::new(2, 1, 2, 4);
    world.add_volume("v", 1 << 30);
    let sds = servers(&world)[0];
    let device = world.add_device(sds, "/dev/leaving");
    let named = mdm_api::command::ObjectRef(device.to_string());
    world.admin(AdminCommand::RemoveDevice { device: named, force: false, accept_loss: vec![], erase: true }).unwrap();
    world.leader(crate::LeaderCommand::EraseDevices(vec![device])).unwrap();
    for has_copy in [false, true] {
        let mut rescue = begin(&world, &world.state);
        for server in servers(&world) {
            let mut told = recollection(&world, server, 5);
            told.devices.retain(|open| *open != device || has_copy);
            told.copies.extend((server == sds && has_copy).then_some(CopyReport { device, ..told.copies[0] }));
            rescue.hear(NOW, told);
        }
        let renewed = rescue.finish(NOW, NOW_S, &[1; 32]).unwrap();
        assert_eq!(renewed.devices()[&device].is_being_erased(), !has_copy);
    }
}
