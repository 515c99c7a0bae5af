//! Local groups follow a user that stays, and no other.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{AdminCommand, CommandAnswer, NewSnapshot};
use mdm_api::ids::{SdcId, SdsId, VolumeId};
use mdm_api::io::{IoReport, REPORT_MS};
use mdm_api::job::JobOrder;
use mdm_api::latency::{ClientTimes, ReadWrite};
use mdm_api::layout::LayoutKind;
use mdm_api::location::Location;
use mdm_api::model::RebuildSpeed;

use super::*;
use crate::testing::{GIB, Live, World, id};

const MIB: u64 = 1 << 20;

/// A pool with two copies and one local volume of four groups, which `sds1` leads. Each server has a client on its host.
struct Hosts {
    live: Live,
    volume: VolumeId,
    clients: Vec<SdcId>,
    /// The servers that each client reports, and its requests in each report.
    reports: BTreeMap<SdcId, (Vec<SdsId>, u64)>,
}

impl Hosts {
    /// Each device has 4 GiB.
    fn new(servers: usize, devices: usize, group_bytes: u64) -> Self {
        let mut live = Live::new(World::new(servers, devices, 2, 16));
        live.group_bytes = Some(0);
        let servers = Vec::from_iter(live.world.state.sds().keys().copied());
        let clients = Vec::from_iter((1..=servers.len() as u8).map(|number| live.world.add_sdc(number)));
        let reports = clients.iter().zip(servers).map(|(sdc, sds)| (*sdc, (vec![sds], 0))).collect();
        let mut hosts = Self { live, volume: VolumeId(0), clients, reports };
        hosts.volume = hosts.add("db", "sds1", group_bytes);
        hosts
    }

    fn add(&mut self, name: &str, near: &str, group_bytes: u64) -> VolumeId {
        let volume = self.live.world.add_local_volume(name, 4 * MIB, Some(near));
        let groups = self.groups_of(volume);
        self.live.local_bytes.extend(groups.into_iter().map(|pg| (pg, group_bytes)));
        volume
    }

    fn groups_of(&self, volume: VolumeId) -> Vec<PgId> {
        let state = &self.live.world.state;
        state.pgs.within(state.range_of(&state.volumes[&volume])).map(|record| record.config.pg).collect()
    }

    fn server(&self, host: usize) -> SdsId {
        *self.live.world.state.sds().keys().nth(host).unwrap()
    }

    /// The volume is mapped to this host alone.
    fn use_on(&mut self, host: usize) {
        if self.live.world.state.mappings_of(self.volume).next().is_some() {
            self.live.world.admin(AdminCommand::UnmapVolume { volume: id(self.volume.0), sdc: None }).unwrap();
        }
        self.live.world.map(self.volume, self.clients[host]).unwrap();
    }

    /// Fails if a group has fewer than two copies in sync while all servers run.
    fn pass_s(&mut self, seconds: u64) {
        for _ in 0..seconds * 1000 / REPORT_MS {
            for (sdc, (servers, requests)) in &self.reports {
                let reads = ClientTimes { requests: *requests, ..Default::default() };
                let times = vec![(self.volume, ReadWrite { reads, ..Default::default() })];
                let report = IoReport {
                    times,
                    location: Some(Location { servers: servers.clone(), zone: None }),
                    ..Default::default()
                };
                self.live.observed.homes.note(&self.live.world.state, *sdc, &report, self.live.now);
            }
            let next = self.live.now.plus_ms(REPORT_MS);
            while self.live.now < next {
                self.live.pass(1);
                let mut groups = self.live.world.state.pgs().values();
                assert!(!self.live.dead.is_empty() || groups.all(|record| record.config.isr.len() >= 2));
            }
        }
    }

    fn locality(&self) -> Locality {
        let state = &self.live.world.state;
        locality(state, &self.live.observed, &state.volumes[&self.volume], self.live.now).unwrap()
    }

    fn members(&self) -> Vec<BTreeSet<DeviceId>> {
        let members = |pg| self.live.world.pg(pg).holders().collect();
        self.groups_of(self.volume).into_iter().map(members).collect()
    }

    fn primaries_of(&self, volume: VolumeId) -> BTreeSet<DeviceId> {
        self.groups_of(volume).into_iter().filter_map(|pg| self.live.world.pg(pg).primary).collect()
    }

    fn leaders_of(&self, volume: VolumeId) -> BTreeSet<SdsId> {
        self.primaries_of(volume).iter().map(|device| self.live.world.state.devices()[device].sds).collect()
    }

    fn assert_local_to(&self, host: usize) {
        let found = self.locality();
        assert_eq!((found.home, found.state), (Some((self.clients[host], 100)), LocalState::Local));
        assert_eq!(self.leaders_of(self.volume), [self.server(host)].into());
    }

    /// A host that lacks a copy of some group.
    fn stranger(&self) -> usize {
        let state = &self.live.world.state;
        let lacks = |sds| self.members().iter().any(|own| own.iter().all(|device| state.devices()[device].sds != sds));
        (1..self.clients.len()).find(|host| lacks(self.server(*host))).unwrap()
    }
}

#[test]
fn data_follows_after_a_minute_for_each_gib_and_spreads_over_the_disks_of_the_host() {
    let mut hosts = Hosts::new(5, 4, GIB / 8 * 3);
    let (host, before) = (hosts.stranger(), hosts.members());
    assert_eq!(hosts.locality().state, LocalState::Unused);
    hosts.use_on(host);
    hosts.pass_s(80);
    assert!(matches!(hosts.locality().state, LocalState::Waiting { left_s: 10..=12 }), "{:?}", hosts.locality());
    assert_eq!(hosts.members(), before);
    hosts.pass_s(25);
    hosts.assert_local_to(host);
    assert!(hosts.primaries_of(hosts.volume).len() >= 3);
    let settled = hosts.live.world.state.pgs().clone();
    hosts.pass_s(20);
    assert!(*hosts.live.world.state.pgs() == settled, "groups still move");
}

#[test]
fn a_user_that_moves_every_minute_gets_primaries_but_no_copy() {
    let mut hosts = Hosts::new(4, 1, MIB);
    hosts.use_on(0);
    hosts.pass_s(15);
    let before = hosts.members();
    for host in [1, 2, 3, 0] {
        hosts.use_on(host);
        hosts.pass_s(60);
        assert_eq!(hosts.members(), before);
        let device = hosts.live.world.state.devices_of(hosts.server(host))[0];
        let mut groups = hosts.groups_of(hosts.volume).into_iter().map(|pg| hosts.live.world.pg(pg));
        assert!(groups.all(|config| config.isr.contains(&device) == (config.primary == Some(device))));
    }
}

#[test]
fn a_restart_of_the_user_goes_on_with_the_wait_and_a_new_leader_begins_it_again() {
    let mut hosts = Hosts::new(5, 4, GIB / 4);
    let host = hosts.stranger();
    hosts.use_on(host);
    hosts.pass_s(30);
    hosts.live.world.admin(AdminCommand::UnmapVolume { volume: id(hosts.volume.0), sdc: None }).unwrap();
    hosts.pass_s(40);
    hosts.use_on(host);
    hosts.pass_s(5);
    assert!(matches!(hosts.locality().state, LocalState::Waiting { left_s: 24..=28 }), "{:?}", hosts.locality());
    hosts.live.observed.lead(hosts.live.now);
    hosts.pass_s(5);
    assert!(matches!(hosts.locality().state, LocalState::Waiting { left_s: 55..=57 }), "{:?}", hosts.locality());
}

#[test]
fn among_several_hosts_the_one_with_three_quarters_of_the_requests_is_the_home() {
    let mut hosts = Hosts::new(3, 1, MIB);
    let [_, one, other] = hosts.clients[..] else { panic!() };
    for (sdc, requests) in [(one, 70), (other, 30)] {
        hosts.live.world.map(hosts.volume, sdc).unwrap();
        hosts.reports.get_mut(&sdc).unwrap().1 = requests;
    }
    hosts.pass_s(20);
    assert_eq!(
        (hosts.locality().state, hosts.leaders_of(hosts.volume)),
        (LocalState::SeveralUsers, [hosts.server(0)].into())
    );
    hosts.reports.get_mut(&other).unwrap().1 = 0;
    hosts.pass_s(35);
    hosts.assert_local_to(1);
}

#[test]
fn neither_a_mapped_snapshot_nor_a_client_without_a_server_draws_data() {
    let mut hosts = Hosts::new(3, 1, MIB);
    let snapshots = vec![NewSnapshot { volume: id(hosts.volume.0), name: String::new(), labels: BTreeMap::new() }];
    let taken = hosts.live.world.admin(AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: false });
    let Ok(CommandAnswer::Snapshots { volumes, .. }) = taken else { panic!("{taken:?}") };
    hosts.pass_s(5);
    hosts.live.world.map(volumes[0], hosts.clients[1]).unwrap();
    hosts.pass_s(20);
    assert_eq!(hosts.locality().state, LocalState::Unused);
    hosts.reports.get_mut(&hosts.clients[2]).unwrap().0.clear();
    hosts.use_on(2);
    hosts.pass_s(20);
    assert_eq!(
        (hosts.locality().state, hosts.leaders_of(hosts.volume)),
        (LocalState::NoServer, [hosts.server(0)].into())
    );
}

#[test]
fn a_full_home_takes_what_fits_and_says_that_it_has_no_space() {
    let mut hosts = Hosts::new(8, 1, 32 * MIB);
    let host = hosts.stranger();
    let name = format!("sds{}", host + 1);
    // With these, the host is 74.2 % full, and has space for one more group.
    let device = hosts.live.world.state.devices_of(hosts.server(host))[0];
    let filler = (3040 * MIB - hosts.live.local_bytes_on(device)) / 4;
    let other = hosts.add("other", &name, filler);
    hosts.live.world.map(other, hosts.clients[host]).unwrap();
    hosts.use_on(host);
    hosts.pass_s(40);
    assert_eq!(hosts.locality().state, LocalState::NoSpace);
    assert_eq!(hosts.live.local_bytes_on(device), 3072 * MIB);
    let settled = hosts.live.world.state.pgs().clone();
    hosts.pass_s(20);
    assert!(*hosts.live.world.state.pgs() == settled, "groups still move");
}

#[test]
fn a_guest_that_maintenance_has_driven_away_draws_no_copy_and_gets_its_primaries_back() {
    let mut hosts = Hosts::new(4, 1, MIB);
    hosts.use_on(0);
    hosts.pass_s(15);
    let (host, before) = (hosts.stranger(), hosts.members());
    hosts.live.world.admin(AdminCommand::MaintainSds { sds: "sds1".into(), for_s: 3600, protected: false }).unwrap();
    hosts.use_on(host);
    hosts.pass_s(130);
    hosts.live.world.admin(AdminCommand::EndMaintenance { sds: "sds1".into() }).unwrap();
    hosts.pass_s(30);
    hosts.use_on(0);
    hosts.pass_s(20);
    hosts.assert_local_to(0);
    assert_eq!(hosts.members(), before);
}

#[test]
fn a_home_that_fails_and_returns_leads_again() {
    let mut hosts = Hosts::new(4, 1, MIB);
    hosts.use_on(0);
    hosts.pass_s(15);
    hosts.live.kill(hosts.server(0));
    hosts.pass_s(80);
    assert_eq!(hosts.locality().percent(), Some(0));
    hosts.live.restart(hosts.server(0));
    hosts.pass_s(30);
    hosts.assert_local_to(0);
}

#[test]
fn a_copy_in_the_fault_set_of_the_home_leads_until_the_home_has_its_own() {
    let mut hosts = Hosts::new(4, 1, GIB / 2);
    let state = &hosts.live.world.state;
    let mut others = hosts.members()[0].iter().map(|device| state.devices()[device].sds).collect::<BTreeSet<_>>();
    others.remove(&hosts.server(0));
    let (neighbour, group) = (others.pop_first().unwrap(), hosts.groups_of(hosts.volume)[0]);
    let host = (1..4).find(|host| hosts.server(*host) != neighbour).unwrap();
    let (home, leader) = (hosts.server(host), |hosts: &Hosts| {
        hosts.live.world.state.sds_of(hosts.live.world.pg(group).primary?).map(|sds| sds.id)
    });
    hosts.live.world.add_fault_set("rack", &[home, neighbour]);
    hosts.use_on(host);
    hosts.pass_s(40);
    assert_eq!(leader(&hosts), Some(neighbour));
    hosts.pass_s(150);
    hosts.assert_local_to(host);
}

#[test]
fn a_rebuild_takes_a_lost_copy_to_the_home_without_a_wait() {
    let mut hosts = Hosts::new(6, 1, GIB / 2);
    let host = hosts.stranger();
    // The wait for following stands still, so only the rebuild can bring copies there.
    let (storage_pool, rebuild) = ("pool".into(), Some(RebuildSpeed::Paused));
    hosts.live.world.admin(AdminCommand::SetStoragePool { storage_pool, copies: 0, min_isr: 0, rebuild }).unwrap();
    hosts.use_on(host);
    hosts.pass_s(5);
    hosts.live.kill(hosts.server(0));
    let is_rebuilt = |hosts: &Hosts| {
        let state = &hosts.live.world.state;
        let works = |device: &&DeviceId| state.devices()[*device].sds != hosts.server(0);
        hosts.members().iter().all(|own| own.iter().filter(works).count() == 2)
    };
    for _ in 0..200 {
        if !is_rebuilt(&hosts) {
            hosts.pass_s(5);
        }
    }
    let (state, home) = (&hosts.live.world.state, hosts.server(host));
    assert!(hosts.members().iter().all(|own| own.iter().any(|device| state.devices()[device].sds == home)));
}

#[test]
fn a_paused_rebuild_postpones_the_copies() {
    let mut hosts = Hosts::new(5, 1, MIB);
    let (storage_pool, rebuild) = ("pool".into(), Some(RebuildSpeed::Paused));
    hosts.live.world.admin(AdminCommand::SetStoragePool { storage_pool, copies: 0, min_isr: 0, rebuild }).unwrap();
    let (host, before) = (hosts.stranger(), hosts.members());
    hosts.use_on(host);
    hosts.pass_s(30);
    assert_eq!((hosts.locality().state, hosts.members()), (LocalState::Postponed, before));
}

#[test]
fn a_volume_that_becomes_local_is_copied_to_the_host_of_its_user() {
    let mut hosts = Hosts::new(4, 1, MIB);
    let striped = hosts.live.world.add_volume("old", 4 * MIB);
    hosts.live.world.map(striped, hosts.clients[2]).unwrap();
    let order = JobOrder::Convert { volume: "old".into(), storage_pool: None, layout: LayoutKind::Local };
    hosts.live.world.admin(AdminCommand::StartJob { order, sdc: None }).unwrap();
    let work = hosts.live.world.state.volumes().values().find(|volume| volume.job.is_some()).unwrap().id;
    let groups = hosts.groups_of(work);
    hosts.live.local_bytes.extend(groups.into_iter().map(|pg| (pg, 0)));
    hosts.pass_s(25);
    assert_eq!(hosts.leaders_of(work), [hosts.server(2)].into());
}
