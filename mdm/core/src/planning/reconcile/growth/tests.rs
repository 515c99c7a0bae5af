//! Volumes that grow by themselves, from a host's report to the event.

use mdm_api::command::AdminCommand as Admin;
use mdm_api::control::DeviceReport;
use mdm_api::file_system::{HostReport, MAX_SIZE_LABEL, VolumeReport};
use mdm_api::ids::SdcId;
use mdm_api::project::Amount;

use super::*;
use crate::observed::file_systems::{Reporter, report};
use crate::testing::{GIB, World};

/// Two servers with a device of 100 GiB each, and a host.
struct Site {
    world: World,
    observed: Observed,
    grower: Grower,
    host: SdcId,
    now: Nanos,
}

impl Site {
    fn new(used_gib: u64) -> Self {
        let mut world = World::new(2, 0, 2, 8);
        let mut observed = Observed::default();
        for sds in Vec::from_iter(world.state.sds().keys().copied()) {
            let device = world.add_device_of(sds, "/dev/sdb", 100 * GIB);
            let (used_bytes, free_bytes) = (used_gib * GIB, (100 - used_gib) * GIB);
            let mut heartbeat = world.heartbeat(sds);
            heartbeat.devices = vec![DeviceReport { device, used_bytes, free_bytes, ..DeviceReport::default() }];
            observed.heartbeat(Nanos(1), heartbeat, 1000);
        }
        let host = world.add_sdc(1);
        Self { world, observed, grower: Grower::default(), host, now: Nanos(1) }
    }

    /// A mapped volume of 8 GiB.
    fn add(&mut self, name: &str, max_size: &str) -> VolumeId {
        let volume = self.world.add_volume(name, 8 * GIB);
        let (key, value) = (MAX_SIZE_LABEL.to_owned(), max_size.to_owned());
        self.world.admin(Admin::LabelVolume { volume: name.into(), key, value }).unwrap();
        self.world.map(volume, self.host).unwrap();
        volume
    }

    fn size(&self, volume: VolumeId) -> u64 {
        self.world.state.volumes()[&volume].size_bytes
    }

    /// The file system has grown to the volume's size, and is used to this percentage.
    fn fill(&self, volume: VolumeId, percent: u64) -> Fill {
        let mut fill = Fill::default();
        (fill.size_bytes, fill.device_bytes) = (self.size(volume), self.size(volume));
        fill.available_bytes = fill.size_bytes / 100 * (100 - percent);
        fill.used_bytes = fill.size_bytes / 100 * percent;
        fill
    }

    fn report_from(&mut self, sdc: SdcId, reporter: Reporter<'_>, volume: VolumeId, fill: Fill) {
        for part in HostReport::split(sdc, [VolumeReport::new(volume, Some(fill), None)]) {
            report(&self.world.state, &mut self.observed, reporter, part, self.now);
        }
    }

    fn report(&mut self, volume: VolumeId, fill: Fill) {
        self.report_from(self.host, Reporter::Account(None), volume, fill);
    }

    fn propose(&mut self) -> Vec<Command> {
        self.now = self.now.plus_ms(RETRY_MS);
        self.grower.propose(&self.world.state, &mut self.observed, self.now, 0)
    }

    fn reconcile(&mut self) {
        for command in self.propose() {
            self.world.run(command).unwrap();
        }
    }

    /// The size in GiB after a report, and the leader's pass.
    fn after(&mut self, volume: VolumeId, fill: Fill) -> u64 {
        self.report(volume, fill);
        self.reconcile();
        self.size(volume) / GIB
    }

    fn obstacle(&self, volume: VolumeId) -> String {
        let (state, observed) = (&self.world.state, &self.observed);
        let mut budget = Budget::of(state, observed, &Survey::of(state, observed));
        budget.next_size(&state.volumes()[&volume], &self.fill(volume, 100), 0).unwrap().unwrap_err().reason
    }
}

#[test]
fn a_runaway_writer_stops_at_the_maximum_size_with_an_event_for_each_step() {
    let mut site = Site::new(0);
    let db = site.add("db", "20GiB");
    let sizes = [74, 75, 100, 100, 100].map(|percent| site.after(db, site.fill(db, percent)));
    assert_eq!(sizes, [8, 12, 18, 20, 20]);
    let events = site.world.state.events(&Default::default(), 0);
    assert_eq!(events.len(), 3);
    assert_eq!(
        events[2].alert.message,
        "It was filling up, and has grown from 18 GiB to 20 GiB. Its maximum size is 20 GiB"
    );
}

#[test]
fn nothing_grows_without_a_maximum_size_or_while_it_is_read_only() {
    let mut site = Site::new(0);
    let (plain, archive) = (site.add("plain", ""), site.add("archive", "20GiB"));
    let mut read_only = site.fill(archive, 100);
    read_only.is_read_only = true;
    assert_eq!([site.after(plain, site.fill(plain, 100)), site.after(archive, read_only)], [8, 8]);
}

#[test]
fn the_next_step_waits_until_the_file_system_has_followed_the_last_one() {
    let mut site = Site::new(0);
    let db = site.add("db", "50GiB");
    let before = site.fill(db, 90);
    assert_eq!([(); 3].map(|()| site.after(db, before.clone())), [12; 3]);
}

#[test]
fn a_fast_writer_and_a_lack_of_inodes_are_reasons_too() {
    let mut site = Site::new(0);
    let (fast, small_files) = (site.add("fast", "50GiB"), site.add("small-files", "50GiB"));
    let rushing = |percent| {
        let mut fill = site.fill(fast, percent);
        fill.rise_bytes_per_s = 4 * GIB;
        fill
    };
    assert_eq!([rushing(5), rushing(30)].map(|fill| site.after(fast, fill)), [8, 16]);
    let mut fill = site.fill(small_files, 1);
    (fill.inodes, fill.used_inodes) = (100, 80);
    assert_eq!(site.after(small_files, fill), 12);
}

#[test]
fn volumes_that_grow_at_once_share_what_the_quota_has_left() {
    let mut site = Site::new(0);
    site.world
        .admin(Admin::AddProject { name: "web".to_owned(), quota: Amount { bytes: 21 * GIB, volumes: 0 } })
        .unwrap();
    let both = ["one", "two"].map(|name| {
        let volume = site.add(name, "50GiB");
        site.world.admin(Admin::SetVolumeProject { volume: name.into(), project: Some("web".into()) }).unwrap();
        site.report(volume, site.fill(volume, 90));
        volume
    });
    site.reconcile();
    assert_eq!(both.map(|volume| site.size(volume) / GIB), [12, 9]);
    assert_eq!(site.obstacle(both[1]), "The quota of project 'web' has only 0 B left");
    let beyond = LeaderCommand::GrowVolume { volume: both[1], from_bytes: 9 * GIB, to_bytes: 10 * GIB };
    assert!(site.world.leader(beyond).is_err(), "the log checks the quota again");
}

#[test]
fn growth_leaves_a_tenth_of_the_pool_free_even_if_the_volumes_data_has_not_arrived_yet() {
    let mut site = Site::new(82);
    let db = site.add("db", "50GiB");
    assert_eq!(site.after(db, site.fill(db, 100)), 8);
    assert!(site.obstacle(db).ends_with("would be more than 90 % full"));
}

#[test]
fn a_step_that_comes_twice_or_after_a_change_does_nothing() {
    let mut site = Site::new(0);
    let [twice, capped] = ["twice", "capped"].map(|name| site.add(name, "50GiB"));
    site.report(twice, site.fill(twice, 90));
    site.report(capped, site.fill(capped, 90));
    let steps = site.propose();
    let (key, value) = (MAX_SIZE_LABEL.to_owned(), "9GiB".to_owned());
    site.world.admin(Admin::LabelVolume { volume: "capped".into(), key, value }).unwrap();
    for step in steps.iter().chain(&steps) {
        site.world.run(step.clone()).unwrap();
    }
    assert_eq!([site.size(twice), site.size(capped)], [12 * GIB, 8 * GIB]);
    assert_eq!(site.world.state.events(&Default::default(), 0).len(), 1);
}

#[test]
fn only_the_host_that_has_the_volume_and_an_account_that_sees_it_are_believed() {
    let mut site = Site::new(0);
    let (db, host, other) = (site.add("db", "50GiB"), site.host, site.world.add_sdc(2));
    for (sdc, reporter) in
        [(other, Reporter::Account(None)), (host, Reporter::Account(Some("web"))), (host, Reporter::Client(other))]
    {
        site.report_from(sdc, reporter, db, site.fill(db, 100));
        assert_eq!(site.propose(), [], "{reporter:?}");
    }
    site.report_from(host, Reporter::Client(host), db, site.fill(db, 100));
    assert_eq!(site.propose().len(), 1);
}
