//! Answers hold for whatever state a system is in, and have their reasons.

use std::collections::BTreeMap;

use mdm_api::error::ErrorCode;
use mdm_api::ids::{PgId, SdcId, SdsId, SdtId};
use mdm_api::nvme::{HostPath, IpRole, NvmeCommand, TargetReport};
use mdm_api::timing::Timing;
use proptest::prelude::*;

use super::*;
use crate::answers::view::{Clients, cluster_view};
use crate::observed::topology::Hosts;
use crate::testing::{GIB, Live, World, id};

/// What a leader answers.
fn ask(live: &Live, plan: Plan, objects: &[&str]) -> Result<Advice, CommandError> {
    let state = &live.world.state;
    let members: BTreeSet<MdmId> = state.mdms().keys().copied().collect();
    let own = *members.first().unwrap();
    let cluster = cluster_view(state, own, Some(own), &members).unwrap();
    let clients =
        Clients { silent_ms: BTreeMap::new(), follows: BTreeSet::new(), seen_ms: 1000, unserved: BTreeMap::new() };
    let (seconds, clocks_apart_s, undelivered) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    let view = LeaderView {
        observed: &live.observed,
        cluster: &cluster,
        stalled_managers: &BTreeSet::new(),
        clients: &clients,
        seconds: &seconds,
        clocks_apart_s: &clocks_apart_s,
        undelivered: &undelivered,
        now: live.now,
        time_s: 1_700_000_000,
    };
    let objects = objects.iter().map(|name| ObjectRef::from(*name)).collect();
    advise(state, &view, 1_700_000_000, &Question { plan, objects })
}

fn text<'a>(advice: &'a Advice, title: &str) -> &'a str {
    advice.findings.iter().find(|finding| finding.title == title).map_or("", |finding| &finding.text)
}

fn system(servers: usize) -> Live {
    let mut world = World::new(servers, 1, 2, 64);
    world.add_volume("db", GIB);
    let mut live = Live::new(world);
    live.pass(2000);
    live
}

#[test]
fn a_server_may_be_stopped_while_every_group_has_another_copy() {
    let mut live = system(4);
    let advice = ask(&live, Plan::Stop, &["sds2"]).unwrap();
    assert!(advice.may, "{advice:?}");
    assert_eq!(text(&advice, "Managers"), "");
    let both = ask(&live, Plan::Stop, &["sds2", "sds3"]).unwrap();
    assert!(!both.may && both.message.contains("db"), "{both:?}");
    let sds1 = *live.world.state.sds().keys().next().unwrap();
    live.resync = false;
    live.kill(sds1);
    live.pass(5000);
    let advice = ask(&live, Plan::Stop, &["sds2"]).unwrap();
    assert!(!advice.may && text(&advice, "What to do").contains("sds1"), "{advice:?}");
}

#[test]
fn a_stop_that_leaves_writes_on_one_disk_says_so_also_before_there_is_data() {
    for (servers, copies, remedy) in [(2, 2, Some("add a third server")), (3, 2, Some("--copies 3")), (3, 3, None)] {
        let mut world = World::new(servers, 1, copies, 16);
        world.add_volume("db", GIB);
        let mut live = Live::new(world);
        live.pass(2000);
        let advice = ask(&live, Plan::Stop, &["sds2"]).unwrap();
        let said = text(&advice, "Writes");
        let is_right =
            remedy.map_or(said.is_empty(), |remedy| said.contains("rest on one disk") && said.contains(remedy));
        assert!(advice.may && is_right, "{advice:?}");
    }
}

#[test]
fn no_server_may_be_stopped_whose_groups_could_move_out_of_an_nvme_hosts_reach() {
    let mut live = system(2);
    let ip = "10.0.0.9".parse().unwrap();
    let (name, ips) = ("sdt1".to_owned(), vec![(ip, IpRole::default())]);
    let add = NvmeCommand::AddTarget { name, protection_domain: None, ips, nvme_port: 4420, discovery_port: 8009 };
    let target = SdtId(live.world.object(AdminCommand::Nvme(add)));
    live.world.state.nvme.targets.entry(target).and_modify(|target| target.has_joined = true);
    let add = NvmeCommand::AddHost { name: None, nqn: "nqn.a".to_owned(), targets_max: 0, addresses_max: 0 };
    let host = SdcId(live.world.object(AdminCommand::Nvme(add)));
    let path = HostPath { host, target, controller: 1, from: ip, to: (ip, 4420).into(), host_id: [0; 16] };
    let sds1 = *live.world.state.sds().keys().next().unwrap();
    for (unreachable, may) in [(vec![], true), (vec![sds1], false)] {
        let report = TargetReport { paths: vec![path.clone()], unreachable, ..TargetReport::default() };
        live.observed.targets.note(&live.world.state, target, report, live.now);
        let advice = ask(&live, Plan::Stop, &["sds2"]).unwrap();
        assert!(advice.may == may && text(&advice, "What to do").contains("sdt1") != may, "{advice:?}");
    }
}

#[test]
fn no_server_may_be_stopped_while_another_is_stopping() {
    let mut live = system(4);
    let mut heartbeat = live.world.heartbeat(*live.world.state.sds().keys().next().unwrap());
    heartbeat.is_stopping = true;
    live.observed.heartbeat(live.now, heartbeat, Timing::DEFAULT.dead_after_ms);
    let advice = ask(&live, Plan::Stop, &["sds2"]).unwrap();
    assert!(!advice.may && text(&advice, "What to do").contains("sds1"), "{advice:?}");
}

#[test]
fn what_is_lost_for_good_is_named_before_it_happens() {
    let live = system(3);
    assert!(ask(&live, Plan::Lose, &["sds1"]).unwrap().may);
    let advice = ask(&live, Plan::Lose, &["sds1", "sds2"]).unwrap();
    assert!(!advice.may && advice.message.contains("db"), "{advice:?}");
}

#[test]
fn only_what_the_command_would_do_can_be_removed() {
    let (two, three) = (system(2), system(3));
    let advice = ask(&two, Plan::Remove, &["sds1"]).unwrap();
    assert!(!advice.may && text(&advice, "Reason").contains("2 copies"), "{advice:?}");
    assert!(ask(&three, Plan::Remove, &["sds1"]).unwrap().may);
    let device = three.world.state.devices().values().next().unwrap();
    assert!(ask(&three, Plan::Remove, &[&device.id.to_string()]).unwrap().may);
    assert!(!ask(&three, Plan::Remove, &["sds1", "sds2"]).unwrap().may);
}

#[test]
fn a_manager_may_be_stopped_while_a_majority_stays_and_unknown_names_are_refused() {
    let live = system(3);
    let advice = ask(&live, Plan::Stop, &["mdm1"]).unwrap();
    assert!(!advice.may && text(&advice, "Reason").contains("0 of 1"), "{advice:?}");
    assert_eq!(ask(&live, Plan::Stop, &["nobody"]).unwrap_err().code, ErrorCode::NotFound);
    assert_eq!(ask(&live, Plan::Lose, &["nobody"]).unwrap_err().code, ErrorCode::DeviceNotFound);
}

#[test]
fn a_host_is_everything_that_is_called_like_it_and_lives_at_its_address() {
    let mut live = system(3);
    let server = |name: &str, address: &str| AdminCommand::AddSds {
        name: name.to_owned(),
        protection_domain: None,
        fault_set: None,
        addresses: vec![address.to_owned()],
    };
    let first = SdsId(live.world.object(server("host1", "10.0.0.1:7072")));
    let second = SdsId(live.world.object(server("host1-2", "10.0.0.1:7073")));
    let only = Parts::meant(&live.world.state, &Hosts::of(&live.world.state), Plan::Stop, "host1").unwrap();
    assert_eq!(only.servers, BTreeSet::from([first]));
    let mdm = *live.world.state.mdms().keys().next().unwrap();
    live.world.admin(AdminCommand::RenameMdm { mdm: id(mdm.0), name: "host1".to_owned() }).unwrap();
    for name in ["host1", "10.0.0.1"] {
        let host = Parts::meant(&live.world.state, &Hosts::of(&live.world.state), Plan::Stop, name).unwrap();
        assert_eq!(host.servers, BTreeSet::from([first, second]), "{name}");
    }
}

#[test]
fn an_answer_about_a_data_server_mentions_the_manager_on_its_host() {
    let mut live = system(3);
    let sds = *live.world.state.sds().keys().next().unwrap();
    live.world.move_server(sds, "10.0.0.1:7072");
    live.world.add_voter("mdm2", "10.0.0.1", 6612);
    live.pass(6000);
    let advice = ask(&live, Plan::Stop, &["sds1"]).unwrap();
    assert!(advice.may && text(&advice, "Host").contains("MDM mdm2. Do not stop the whole host"), "{advice:?}");
    let advice = ask(&live, Plan::Stop, &["sds1", "10.0.0.1"]).unwrap();
    assert!(!advice.may && advice.message.starts_with("Do not stop 10.0.0.1. The metadata"), "{advice:?}");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: random::cases(500) as u32,
        max_shrink_iters: 200,
        ..ProptestConfig::default()
    })]

    /// Faults of any kind and order: a yes holds, and a no has a reason.
    #[test]
    fn an_answer_agrees_with_what_happens_then(
        servers in 2..6_usize,
        copies in 2..4_u8,
        steps in proptest::collection::vec((0..6_u8, 0..6_usize), 0..8),
        asked in 0..6_usize,
    ) {
        prop_assume!(servers >= usize::from(copies));
        let mut world = World::new(servers, 1, copies, 8);
        world.add_volume("v", GIB);
        let mut live = Live::new(world);
        live.pass(600);
        let all: Vec<SdsId> = live.world.state.sds().keys().copied().collect();
        for (kind, index) in steps {
            let sds = all[index % all.len()];
            match kind {
                0 => live.kill(sds),
                1 if live.dead.contains(&sds) => live.restart(sds),
                2 => {
                    // A refusal is as good.
                    let protected = index % 2 == 0;
                    let _ = live.world.admin(AdminCommand::MaintainSds { sds: id(sds.0), for_s: 3600, protected });
                }
                3 => live.resync = index % 2 == 0,
                _ => {}
            }
            live.pass(if kind == 4 { 70_000 } else { 3000 });
        }
        let sds = all[asked % all.len()];
        prop_assume!(!live.dead.contains(&sds));
        let advice = ask(&live, Plan::Stop, &[&sds.to_string()]).unwrap();
        let own: BTreeSet<DeviceId> = live.world.state.devices_of(sds).into_iter().collect();
        let held: Vec<PgId> =
            live.world.state.pgs().values().filter(|r| r.config.isr.iter().any(|d| own.contains(d))).map(|r| r.config.pg).collect();
        live.resync = false;
        live.kill(sds);
        live.pass(Timing::DEFAULT.dead_after_ms + 5000);
        let state = &live.world.state;
        let serves = |pg: &PgId| {
            let record = &state.pgs()[pg];
            let in_sync = record.config.isr.iter().filter(|device| state.can_lead(record, **device));
            let needed = state.storage_pools()[&pg.pool].min_isr.max(1);
            record.config.primary.is_some()
                && in_sync.filter(|device| !state.is_in_maintenance(**device)).count() >= usize::from(needed)
        };
        prop_assert_eq!(advice.may, held.iter().all(serves), "{:?}", advice);
    }
}

#[test]
fn the_servers_of_a_lost_room_can_be_removed_once_the_other_room_has_all_copies() {
    let mut live = system(4);
    let servers = Vec::from_iter(live.world.state.sds().keys().copied());
    for (room, own) in ["room-a", "room-b"].into_iter().zip(servers.chunks(2)) {
        own.iter().for_each(|sds| live.world.move_server(*sds, &format!("host{sds}:7072")));
        live.world.set_zone(room, own.iter().map(|sds| sds.0)).unwrap();
    }
    live.pass(120_000);
    let both = ask(&live, Plan::Stop, &["room-a", "room-b"]).unwrap();
    assert!(text(&both, "What to do").contains("stop only one of them"), "{both:?}");
    servers[..2].iter().for_each(|sds| live.kill(*sds));
    live.pass(10_000);
    let lost = servers[0].to_string();
    assert!(!ask(&live, Plan::Remove, &[&lost]).unwrap().may);
    live.pass(2_000_000);
    let advice = ask(&live, Plan::Remove, &[&lost]).unwrap();
    assert!(advice.may, "{advice:?}");
}
