//! Targets, hosts and namespaces in the managers' state.

use mdm_api::command::{AdminCommand as Admin, CommandResult, DaemonCommand};
use mdm_api::error::ErrorCode;
use mdm_api::ids::{SdcId, SdtId, VolumeId};
use mdm_api::map::MapView;
use mdm_api::model::Mapping;
use mdm_api::nvme::ReservationAction::{self, Acquire, Register};
use mdm_api::nvme::{IpRole, NvmeCommand, Opening, Registrant, ReservationType, Secret, TargetChange, TargetCommand};

use crate::testing::{Follower, GIB, World, code, id};

struct Site {
    world: World,
    targets: [SdtId; 2],
    hosts: [SdcId; 2],
    /// It is mapped to both hosts.
    volume: VolumeId,
}

fn add_target(name: &str, ip: &str) -> Admin {
    let ips = vec![(ip.parse().unwrap(), IpRole::default())];
    Admin::Nvme(NvmeCommand::AddTarget {
        name: name.to_owned(),
        protection_domain: None,
        ips,
        nvme_port: 4420,
        discovery_port: 8009,
    })
}

fn add_host(nqn: &str) -> Admin {
    Admin::Nvme(NvmeCommand::AddHost { name: None, nqn: nqn.to_owned(), targets_max: 0, addresses_max: 0 })
}

impl Site {
    fn new() -> Self {
        let mut world = World::new(2, 1, 2, 4);
        let targets =
            [("one", "10.0.0.1"), ("two", "10.0.0.2")].map(|(name, ip)| SdtId(world.object(add_target(name, ip))));
        let hosts = ["nqn.a", "nqn.b"].map(|nqn| SdcId(world.object(add_host(nqn))));
        let volume = world.add_volume("db", GIB);
        hosts.into_iter().for_each(|host| _ = world.map(volume, host).unwrap());
        Self { world, targets, hosts, volume }
    }

    fn mapping(&self, host: usize) -> Mapping {
        self.world.state.mappings()[&(self.volume, self.hosts[host])].clone()
    }

    fn opening(&self, host: usize, opener: u64) -> Opening {
        Opening { volume: self.volume, host: self.hosts[host], seen: self.mapping(host).generation, opener }
    }

    fn command(&mut self, target: usize, command: TargetCommand) -> CommandResult {
        self.world.daemon(DaemonCommand::Target { sdt: self.targets[target], command })
    }

    fn open(&mut self, target: usize, opening: Opening) {
        self.command(target, TargetCommand::Open(vec![opening])).unwrap();
    }

    fn has_session(&self, target: usize, opener: u64) -> bool {
        self.world.state.host_of_opening(self.targets[target], self.volume, opener).is_some()
    }

    fn reserve(&mut self, host: usize, action: ReservationAction) -> CommandResult {
        let (volume, generation) = (self.volume, self.mapping(host).generation);
        self.command(0, TargetCommand::Reserve { volume, host: self.hosts[host], generation, action })
    }

    fn nsid_of_new_volume(&mut self, name: &str) -> u32 {
        let volume = self.world.add_volume(name, GIB);
        self.world.map(volume, self.hosts[0]).unwrap();
        self.world.state.nvme.namespaces[&volume].nsid
    }
}

#[test]
fn a_late_or_repeated_opening_takes_no_session_away() {
    let mut site = Site::new();
    let (first, late) = (site.opening(0, 11), site.opening(0, 13));
    site.open(0, first);
    site.open(1, site.opening(0, 15));
    site.open(0, late);
    site.open(0, first);
    assert_eq!(
        [(0, 11), (0, 13), (0, 15), (1, 15)].map(|(target, opener)| site.has_session(target, opener)),
        [false, false, false, true]
    );
}

#[test]
fn a_target_opens_no_volume_of_a_data_client() {
    let mut site = Site::new();
    site.hosts[0] = site.world.add_sdc(1);
    site.world.map(site.volume, site.hosts[0]).unwrap();
    let before = site.mapping(0);
    site.open(0, site.opening(0, 11));
    assert_eq!(site.mapping(0), before);
}

#[test]
fn a_target_that_is_reset_or_removed_is_fenced() {
    for change in [TargetChange::Reset, TargetChange::Remove { force: true }] {
        let mut site = Site::new();
        site.open(0, site.opening(0, 11));
        let before = site.mapping(0).generation;
        site.world.admin(Admin::Nvme(NvmeCommand::ChangeTarget { sdt: "one".into(), change })).unwrap();
        assert!(site.mapping(0).generation > before && !site.has_session(0, 11));
    }
}

#[test]
fn a_reservation_fences_the_hosts_that_lose_a_right_and_ends_with_the_mapping() {
    let mut site = Site::new();
    site.open(0, site.opening(0, 11));
    site.open(0, site.opening(1, 13));
    site.reserve(0, Register(Registrant { key: 1, host_id: [0; 16] })).unwrap();
    assert!(site.has_session(0, 13));
    site.reserve(0, Acquire { key: 1, kind: ReservationType::WriteExclusive }).unwrap();
    assert!(site.has_session(0, 11) && !site.has_session(0, 13));
    let client = site.world.add_sdc(1);
    assert_eq!(code(site.world.map(site.volume, client)), ErrorCode::MappedElsewhere);
    site.world.admin(Admin::UnmapVolume { volume: id(site.volume.0), sdc: Some(id(site.hosts[0].0)) }).unwrap();
    site.world.map(site.volume, client).unwrap();
}

#[test]
fn a_namespace_id_goes_to_another_volume_only_after_a_day_without_hosts() {
    let mut site = Site::new();
    site.world.admin(Admin::UnmapVolume { volume: id(site.volume.0), sdc: None }).unwrap();
    assert_eq!(site.nsid_of_new_volume("soon"), 2);
    site.world.skip_s(24 * 3600);
    assert_eq!(site.nsid_of_new_volume("later"), 1);
}

#[test]
fn only_targets_get_the_secrets_of_hosts() {
    let mut site = Site::new();
    let (server, client) = (*site.world.state.sds().keys().next().unwrap(), site.world.add_sdc(1));
    let mut followers = [MapView::Sdt(site.targets[0]), MapView::Sds(server), MapView::Sdc(client)].map(Follower::new);
    for (of_host, expected) in [(Some(Secret { hash: 0, key: vec![1; 32] }), [true, false, false]), (None, [false; 3])]
    {
        site.world
            .admin(Admin::Nvme(NvmeCommand::SetHostSecrets {
                host: "nqn.a".into(),
                of_host,
                of_targets: None,
                force: false,
            }))
            .unwrap();
        for follower in &mut followers {
            follower.follow(&site.world.state);
            follower.check(&site.world.state);
        }
        assert_eq!(followers.each_ref().map(|follower| follower.map().host_secrets(site.hosts[0]).is_some()), expected);
    }
}

#[test]
fn names_addresses_and_nqns_are_unique_and_usable() {
    let mut site = Site::new();
    for (command, expected) in [
        (add_target("one", "10.0.0.3"), ErrorCode::NameInUse),
        (add_target("three", "10.0.0.1"), ErrorCode::InvalidArgument),
        (add_target("three", "0.0.0.0"), ErrorCode::InvalidArgument),
        (add_host("nqn.a"), ErrorCode::NameInUse),
        (add_host("iqn.1993-08.org.debian"), ErrorCode::InvalidArgument),
        (add_host("nqn.a b"), ErrorCode::InvalidArgument),
    ] {
        assert_eq!(code(site.world.admin(command.clone())), expected, "{command:?}");
    }
}
