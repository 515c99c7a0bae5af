//! Whole data servers against promises: what is acknowledged stays, what is fenced stops, what fails is told.

use crate::world::{SDC, Server, VOLUME, World, device, mapping, sds};
use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::map::{MapKey, MapObject};
use mdm_api::model::{DeviceState, Sds};
use sds_api::client::{ClientAnswer, ClientError, ClientOperation};
use sds_node::Event;
use sds_store::io::DiskError;

/// Two servers, all groups on both, led by the first; the volume is open there.
fn pair() -> (World, u32) {
    let mut world = World::new(2);
    world.place(&[device(1), device(2)], &[]);
    let handle = world.open(sds(1));
    (world, handle)
}

#[test]
fn what_was_written_is_read_whatever_its_alignment() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 4096, &[7; 8192]);
    world.write(sds(1), handle, 0, 5000, b"in the middle");
    let read = world.read(sds(1), handle, 0, 4096, 8192);
    let mut expected = vec![7; 8192];
    expected[904..917].copy_from_slice(b"in the middle");
    assert!(read == expected);
    assert!(world.read(sds(1), handle, 1, 0, 4096) == vec![0; 4096]);
}

#[test]
fn every_acknowledged_write_survives_the_death_of_its_primary() {
    let (mut world, handle) = pair();
    for chunk in 0..8 {
        world.write(sds(1), handle, chunk, 0, &[chunk as u8 + 1; 4096]);
    }
    world.kill(sds(1));
    world.place(&[device(2)], &[device(1)]);
    let handle = world.open(sds(2));
    for chunk in 0..8 {
        assert!(world.read(sds(2), handle, chunk, 0, 4096) == vec![chunk as u8 + 1; 4096], "chunk {chunk}");
    }
}

#[test]
fn a_server_that_returns_catches_up_and_can_lead_again() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    world.kill(sds(1));
    world.place(&[device(2)], &[device(1)]);
    let handle = world.open(sds(2));
    for chunk in 0..8 {
        world.write(sds(2), handle, chunk, 4096, &[chunk as u8 + 10; 4096]);
    }
    world.start(sds(1));
    world.run_until("both are in sync", |world| world.map.pgs().all(|config| config.isr.len() == 2));
    world.kill(sds(2));
    world.place(&[device(1)], &[device(2)]);
    let handle = world.open(sds(1));
    assert!(world.read(sds(1), handle, 0, 0, 4096) == vec![1; 4096]);
    for chunk in 0..8 {
        assert!(world.read(sds(1), handle, chunk, 4096, 4096) == vec![chunk as u8 + 10; 4096], "chunk {chunk}");
    }
}

#[test]
fn everything_acknowledged_is_there_after_all_processes_died_at_once() {
    let (mut world, handle) = pair();
    for chunk in 0..8 {
        world.write(sds(1), handle, chunk, 8192, &[chunk as u8 + 30; 12_288]);
    }
    world.kill(sds(1));
    world.kill(sds(2));
    world.start(sds(1));
    world.start(sds(2));
    world.run_until("both have registered", |world| world.servers.values().all(|server| server.node.is_current()));
    let handle = world.open(sds(1));
    for chunk in 0..8 {
        assert!(world.read(sds(1), handle, chunk, 8192, 12_288) == vec![chunk as u8 + 30; 12_288], "chunk {chunk}");
    }
}

#[test]
fn a_dead_secondary_is_proposed_for_removal_before_anything_is_acknowledged_without_it() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    world.kill(sds(2));
    world.write(sds(1), handle, 0, 0, &[2; 4096]);
    let written = world.map.pgs().filter(|config| config.isr == [device(1)]).count();
    assert!(written >= 1, "the group that was written to has shrunk first");
}

#[test]
fn a_write_that_is_asked_for_again_is_answered_to_who_asked_last() {
    let (mut world, handle) = pair();
    world.vanish(sds(2));
    let operation = world.write_operation(0, &[1; 4096]);
    let tags: Vec<u64> = (0..3).map(|_| world.request(sds(1), handle, 0, operation.clone())).collect();
    world.run_until("all are answered", |world| world.replies.len() == 3);
    let answers: Vec<_> = tags.iter().map(|tag| world.replies[&(sds(1), *tag)].clone()).collect();
    assert_eq!(answers, [Err(ClientError::Retry), Err(ClientError::Retry), Ok(ClientAnswer::Done)]);
}

#[test]
fn nothing_is_read_for_a_connection_that_has_ended() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    // Without a lease reads wait, and nobody says that the other one is dead.
    world.is_silent = true;
    world.vanish(sds(2));
    world.wait_ms(2000);
    for _ in 0..64 {
        world.request(sds(1), handle, 0, ClientOperation::Read { offset: 0, length: 4096 });
    }
    world.wait_ms(10);
    let waiting =
        |world: &World| -> usize { world.servers[&sds(1)].node.replicas().map(|(.., status)| status.requests).sum() };
    assert_eq!(waiting(&world), 64);
    world.send(sds(1), Event::ClientGone { connection: 1 });
    world.wait_ms(10);
    assert_eq!(waiting(&world), 0);
}

// F2, F3: no connection says that the host is gone; the map does.
#[test]
fn a_server_that_the_map_calls_dead_is_not_waited_for_as_long_as_one_that_is_only_silent() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    world.vanish(sds(2));
    let dead = Sds { connected: false, ..world.map.sds(sds(2)).unwrap().clone() };
    world.change(vec![MapObject::Sds(dead)], vec![]);
    let began = world.now;
    world.write(sds(1), handle, 0, 0, &[2; 4096]);
    assert!(world.now.ms_since(began) < 600, "{} ms", world.now.ms_since(began));
}

#[test]
fn nothing_of_a_fenced_generation_is_taken_once_the_fence_is_reported() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    let mut fenced = mapping(2);
    (fenced.fenced, fenced.fence_revision) = (false, world.map.revision().next());
    let revision = world.change(vec![MapObject::Mapping(fenced)], vec![]);
    world.run_until("the fence holds", |world| {
        world.servers[&sds(1)].node.heartbeat(world.now).fenced_through >= revision
    });
    let operation = world.write_operation(0, &[2; 4096]);
    assert_eq!(world.perform(sds(1), handle, 0, operation), Err(ClientError::Fenced));
    let handle = world.open(sds(1));
    assert!(world.read(sds(1), handle, 0, 0, 4096) == vec![1; 4096]);
}

#[test]
fn nothing_is_kept_of_a_mapping_that_is_gone() {
    let (mut world, handle) = pair();
    for chunk in 0..8 {
        world.write(sds(1), handle, chunk, 0, &[1; 4096]);
    }
    let sessions = |world: &World| -> Vec<usize> {
        let replicas = |server: &Server| -> usize {
            let node = &server.node;
            node.replicas().filter_map(|(pg, device, _)| Some(node.replica(pg, device)?.sessions())).sum()
        };
        world.servers.values().map(replicas).collect()
    };
    let before = sessions(&world);
    assert!(before[0] > 0 && before[0] == before[1], "{before:?}");
    // Mapped anew: whoever does not lead is told of no fence.
    world.change(vec![MapObject::Mapping(mapping(2))], vec![]);
    let handle = world.open(sds(1));
    for _ in 0..200 {
        world.write(sds(1), handle, 0, 0, &[2; 64 << 10]); // until states are saved
    }
    assert_eq!(sessions(&world)[1], 1);
    world.change(vec![], vec![MapKey::Mapping(VOLUME, SDC)]);
    world.place(&[device(2), device(1)], &[]);
    world.run_until("the other one leads", |world| world.servers[&sds(2)].node.leaders().count() == 4);
    assert_eq!(sessions(&world)[1], 0);
}

#[test]
fn a_server_leads_with_what_was_copied_to_it_when_all_other_copies_are_given_up() {
    let mut world = World::retaining(2, 0);
    world.place(&[device(1)], &[]);
    let handle = world.open(sds(1));
    for chunk in 0..8 {
        world.write(sds(1), handle, chunk, 0, &[1; 4096]);
    }
    world.hold_data(2, true);
    world.place(&[device(1)], &[device(2)]);
    let has_a_part = |world: &World| {
        let mut replicas = world.servers[&sds(2)].node.replicas();
        replicas.all(|(.., status)| !status.complete)
    };
    world.run_until("copies are on their way", has_a_part);
    world.write(sds(1), handle, 0, 4096, &[2; 4096]);
    world.kill(sds(1));
    world.place(&[device(2)], &[]);
    world.hold_data(2, false);
    let handle = world.open(sds(2));
    for chunk in 0..8 {
        world.write(sds(2), handle, chunk, 0, &[3; 4096]);
    }
    world.kill(sds(2));
    world.start(sds(2));
    world.run_until("it is back", |world| world.servers[&sds(2)].node.leaders().count() == 4);
    let handle = world.open(sds(2));
    for chunk in 0..8 {
        assert!(world.read(sds(2), handle, chunk, 0, 4096) == vec![3; 4096], "chunk {chunk}");
    }
}

#[test]
fn a_device_that_is_named_again_while_it_forgets_a_group_gets_its_copy() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    world.stall(2, Some(DiskError::Io));
    world.place(&[device(1)], &[]);
    world.wait_ms(50);
    world.place(&[device(1)], &[device(2)]);
    world.wait_ms(50);
    world.stall(2, None);
    world.run_until("both have it", |world| world.map.pgs().all(|config| config.isr.len() == 2));
}

#[test]
fn fences_are_not_reported_while_a_group_is_on_its_way_into_service() {
    let mut world = World::new(2);
    world.wait_ms(100);
    let before = world.servers[&sds(1)].node.heartbeat(world.now).fenced_through;
    assert_eq!(before, world.map.revision());
    world.kill(sds(2));
    world.place(&[device(1), device(2)], &[]);
    world.wait_ms(200);
    assert_eq!(world.servers[&sds(1)].node.heartbeat(world.now).fenced_through, before);
}

#[test]
fn a_ticket_that_is_newer_than_the_map_waits_for_it() {
    let (mut world, _) = pair();
    let newer = Revision(world.map.revision().0 + 1);
    let credential = world.credential(1, newer);
    world.send_open(sds(1), &credential);
    world.wait_ms(200);
    assert_eq!(world.opened.get(&sds(1)), None);
    world.change(vec![MapObject::Mapping(mapping(1))], vec![]);
    world.run_until("it opens", |world| world.opened.contains_key(&sds(1)));
    assert!(world.opened[&sds(1)].is_ok());
    let credential = world.credential(1, Revision(newer.0 + 5));
    world.send_open(sds(1), &credential);
    world.run_until("it is told to try again", |world| world.opened.contains_key(&sds(1)));
    assert!(world.opened[&sds(1)].is_err());
}

#[test]
fn a_forged_or_replayed_ticket_opens_nothing() {
    let (mut world, _) = pair();
    let good = world.credential(1, world.map.revision());
    let mut forged = good.clone();
    forged.ticket[20] ^= 1;
    let mut replayed = good.clone();
    replayed.secret = [0; 32];
    for credential in [forged, replayed] {
        world.send_open(sds(1), &credential);
        world.run_until("it is answered", |world| world.opened.contains_key(&sds(1)));
        assert!(world.opened[&sds(1)].is_err());
    }
}

#[test]
fn a_ticket_is_judged_by_the_clock_that_dated_it() {
    let (mut world, _) = pair();
    // This server's own clock shows 1000, an hour and more less than the manager's.
    let credential = world.credential_from(5000, 1, world.map.revision());
    let open = |world: &mut World| {
        world.send_open(sds(1), &credential);
        world.run_until("there is an answer", |world| world.opened.contains_key(&sds(1)));
        world.opened[&sds(1)].clone()
    };
    assert!(open(&mut world).unwrap_err().contains("by this server's clock"));
    world.send(sds(1), Event::ManagerTime { wall_s: 5100 });
    assert!(open(&mut world).is_ok());
    world.send(sds(1), Event::ManagerTime { wall_s: 9000 });
    let refusal = open(&mut world).unwrap_err();
    assert!(refusal.contains("expired 2000 s ago by the metadata manager's clock"), "{refusal}");
}

#[test]
fn what_lies_outside_of_the_volume_or_elsewhere_is_refused() {
    let (mut world, handle) = pair();
    let read = |length| ClientOperation::Read { offset: 0, length };
    assert_eq!(world.perform(sds(1), handle, 8, read(4096)), Err(ClientError::OutOfRange));
    assert_eq!(world.perform(sds(1), handle + 1, 0, read(4096)), Err(ClientError::UnknownHandle));
    let handle = world.open(sds(2));
    assert!(matches!(world.perform(sds(2), handle, 0, read(4096)), Err(ClientError::WrongPrimary(_))));
    let mut removed = world.map.volume(VOLUME).unwrap().clone();
    removed.removing = true;
    world.change(vec![MapObject::Volume(removed)], vec![]);
    assert_eq!(world.perform(sds(2), handle, 0, read(4096)), Err(ClientError::Fenced));
}

#[test]
fn damage_in_flight_is_found_before_anything_is_written() {
    let (mut world, handle) = pair();
    let mut operation = world.write_operation(0, &[5; 4096]);
    if let ClientOperation::Write { checksums, .. } = &mut operation {
        checksums[0] ^= 1;
    }
    assert_eq!(world.perform(sds(1), handle, 0, operation), Err(ClientError::Damaged));
    assert!(world.read(sds(1), handle, 0, 0, 4096) == vec![0; 4096]);
}

#[test]
fn a_write_error_fails_the_device_once_and_the_system_is_told() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    world.disks.get_mut(&device(1)).unwrap().medium.condition.fails_writes = true;
    let operation = world.write_operation(0, &[2; 4096]);
    let tag = world.request(sds(1), handle, 0, operation);
    world.run_until("the system knows", |world| world.map.device(device(1)).unwrap().state == DeviceState::Failed);
    world.run_until("the client is answered", |world| world.replies.contains_key(&(sds(1), tag)));
    assert!(world.replies[&(sds(1), tag)].is_err());
    world.place(&[device(2)], &[]);
    let handle = world.open(sds(2));
    let read = world.read(sds(2), handle, 0, 0, 4096);
    assert!(read == vec![1; 4096] || read == vec![2; 4096], "the unanswered write took effect whole or not at all");
}

#[test]
fn a_device_that_fails_before_its_server_has_registered_is_told_of_after_it() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    world.kill(sds(1));
    world.is_silent = true;
    world.start(sds(1));
    let failures = |world: &World| world.servers[&sds(1)].node.stats().device_failures;
    world.run_until("the device is open", |world| world.servers[&sds(1)].node.stats().devices[0].store.is_some());
    world.lose_device(1);
    world.run_until("the device has failed", |world| failures(world) == 1);
    world.is_silent = false;
    world.run_until("the system knows", |world| world.map.device(device(1)).unwrap().state == DeviceState::Failed);
}

#[test]
fn a_removed_volume_is_dropped_on_all_copies_and_reported() {
    let (mut world, handle) = pair();
    for chunk in 0..8 {
        world.write(sds(1), handle, chunk, 0, &vec![3; 65_536]);
    }
    let mut volume = world.map.volume(VOLUME).unwrap().clone();
    volume.removing = true;
    world.change(vec![MapObject::Volume(volume)], vec![]);
    for number in [1, 2] {
        world.run_until("the volume is reported as dropped", |world| {
            world.servers[&sds(number)].node.heartbeat(world.now).dropped == [VOLUME]
        });
    }
    world.run_until("its space comes back on both copies", |world| {
        [1, 2].iter().all(|number| {
            let stats = world.servers[&sds(*number)].node.stats();
            let (space, _) = stats.devices[0].store.unwrap();
            space.aus_free == space.aus_total
        })
    });
}

#[test]
fn a_device_that_is_no_longer_named_forgets_the_group() {
    let mut world = World::new(3);
    world.place(&[device(1), device(2)], &[]);
    let handle = world.open(sds(1));
    world.write(sds(1), handle, 0, 0, &vec![3; 65_536]);
    world.place(&[device(1), device(3)], &[]);
    world.run_until("nothing is left", |world| {
        let stats = world.servers[&sds(2)].node.stats();
        let (space, _) = stats.devices[0].store.unwrap();
        space.aus_free == space.aus_total && stats.roles.iter().sum::<usize>() == 0
    });
}

#[test]
fn a_group_without_a_primary_reports_the_end_of_its_log() {
    let (mut world, handle) = pair();
    world.write(sds(1), handle, 0, 0, &[1; 4096]);
    let unavailable = world.map.pgs().cloned().map(|mut config| {
        config.epoch = config.epoch.next();
        config.primary = None;
        MapObject::Pg(config)
    });
    let unavailable: Vec<MapObject> = unavailable.collect();
    let count = unavailable.len();
    world.change(unavailable, vec![]);
    world.run_until("both report", |world| {
        [1, 2].iter().all(|number| world.servers[&sds(*number)].node.heartbeat(world.now).tails.len() == count)
    });
}

#[test]
fn a_second_process_under_the_same_id_stops_the_first() {
    let (mut world, _) = pair();
    let mut record = world.map.sds(sds(1)).unwrap().clone();
    record.incarnation = Some(mdm_api::ids::ProcessIncarnation(99_999));
    world.change(vec![MapObject::Sds(record)], vec![]);
    world.run_until("it stops", |world| world.servers[&sds(1)].stopped.is_some());
}

#[test]
fn a_server_that_is_late_takes_all_input_before_it_runs_its_timers() {
    let (mut world, _) = pair();
    let (node, mut now) = (&mut world.servers.get_mut(&sds(1)).unwrap().node, world.now);
    for _ in 0..3 {
        now = now.plus_ms(200);
        node.step(now, Event::ManagerTime { wall_s: 1000 }, &mut Vec::new());
        assert!(node.next_deadline() <= now, "input has run the timers");
    }
    node.step(now, Event::Tick, &mut Vec::new());
    assert!(node.next_deadline() > now);
}

#[test]
fn heartbeats_name_the_servers_with_which_leases_are_exchanged() {
    let (mut world, _) = pair();
    world.wait_ms(500);
    let heartbeat = world.servers[&sds(1)].node.heartbeat(world.now);
    assert_eq!(
        (heartbeat.leases_with.as_slice(), heartbeat.unreachable.as_slice()),
        ([sds(2)].as_slice(), [].as_slice())
    );
    world.kill(sds(2));
    world.wait_ms(700);
    let heartbeat = world.servers[&sds(1)].node.heartbeat(world.now);
    assert_eq!(
        (heartbeat.leases_with.as_slice(), heartbeat.unreachable.as_slice()),
        ([].as_slice(), [sds(2)].as_slice())
    );
    assert_eq!(world.map.mapping(VOLUME, SDC).unwrap().generation, AttachGeneration(1));

    // Who holds no device wants no connection: nothing is wrong with the way there.
    let mut lost = world.map.device(device(2)).unwrap().clone();
    lost.opened_by = None;
    world.change(vec![MapObject::Device(lost)], vec![]);
    world.wait_ms(100);
    assert_eq!(world.servers[&sds(1)].node.heartbeat(world.now).unreachable, []);
}

#[test]
fn a_failure_is_rehearsed_once_and_by_the_process_that_was_told_to() {
    let (mut world, _) = pair();
    let tell = |world: &mut World, rehearsal_s| {
        let record = world.map.sds(sds(1)).unwrap().clone();
        let revision = world.change(vec![MapObject::Sds(Sds { rehearsal_s, ..record })], vec![]);
        world.run_until("it hears of it", |world| world.servers[&sds(1)].node.map().revision() >= revision);
        world.silent.clone()
    };
    assert_eq!(tell(&mut world, Some(5)), [sds(1)]);
    assert_eq!(tell(&mut world, Some(5)).len(), 1, "heard twice");
    assert_eq!(tell(&mut world, None).len(), 1);
    assert_eq!(tell(&mut world, Some(6)).len(), 2);
    world.kill(sds(1));
    world.start(sds(1));
    world.run_until("it is back", |world| world.servers[&sds(1)].node.is_current());
    assert_eq!(tell(&mut world, Some(6)).len(), 2, "its predecessor was told");
}
