//! Promises about what people are told.

mod file_systems;
mod gains;
mod hosts;
mod journals;
mod local;
mod reports;
mod size;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::audit::By;
use mdm_api::command::{AdminCommand, DaemonCommand, NewSnapshot};
use mdm_api::control::{DeviceReport, PeerRole};
use mdm_api::ids::{DeviceId, MdmId, SdsId};
use mdm_api::slow::{SlowMark, SlowStage};

use super::*;
use crate::answers::view::{cluster_view, system_view};
use crate::replicated::command::{Command, LeaderCommand, SlowChange};
use crate::testing::{GIB, Live, World, id};

struct Watch {
    live: Live,
    away: BTreeSet<MdmId>,
    clients: Clients,
    seconds: Vec<SecondHost>,
    clocks_apart_s: BTreeMap<MdmId, u64>,
    undelivered: BTreeMap<(Receiver, Failure), String>,
    time_s: u64,
}

impl Watch {
    fn new(servers: usize) -> Self {
        let mut world = World::new(servers, 2, 2, 64);
        world.add_volume("data", GIB);
        let mut live = Live::new(world);
        live.pass(6000);
        let unserved = BTreeMap::new();
        let clients = Clients { silent_ms: BTreeMap::new(), follows: BTreeSet::new(), seen_ms: 10_000, unserved };
        Self {
            live,
            away: BTreeSet::new(),
            clients,
            seconds: Vec::new(),
            clocks_apart_s: BTreeMap::new(),
            undelivered: BTreeMap::new(),
            time_s: 0,
        }
    }

    fn with_view<T>(&self, read: impl FnOnce(&State, &LeaderView<'_>) -> T) -> T {
        let state = &self.live.world.state;
        let connected = state.mdms().keys().copied().filter(|mdm| !self.away.contains(mdm)).collect();
        let cluster = cluster_view(state, MdmId(0), None, &connected).unwrap();
        let (observed, clients, seconds, now) = (&self.live.observed, &self.clients, &self.seconds, self.live.now);
        let (clocks_apart_s, undelivered, time_s) = (&self.clocks_apart_s, &self.undelivered, self.time_s);
        let (cluster, stalled_managers) = (&cluster, &BTreeSet::new());
        read(
            state,
            &LeaderView {
                observed,
                cluster,
                stalled_managers,
                clients,
                seconds,
                clocks_apart_s,
                undelivered,
                now,
                time_s,
            },
        )
    }

    fn alerts(&self) -> Vec<Alert> {
        self.with_view(alerts)
    }

    fn codes(&self) -> Vec<String> {
        self.alerts().into_iter().map(|alert| alert.code).collect()
    }

    /// All servers that live report their devices as `report` says.
    fn report(&mut self, report: impl Fn(&mut DeviceReport)) {
        let servers = self.live.world.state.sds().keys().copied().filter(|sds| !self.live.dead.contains(sds));
        let servers: Vec<SdsId> = servers.collect();
        for sds in servers {
            let mut heartbeat = self.live.world.heartbeat(sds);
            let own = self.live.world.state.devices().values().filter(|device| device.sds == sds);
            heartbeat.devices = own
                .map(|device| {
                    let mut filled = device_report(device.id, 0, 4 * GIB);
                    report(&mut filled);
                    filled
                })
                .collect();
            self.live.observed.heartbeat(self.live.now, heartbeat, 1200);
        }
    }
}

fn device_report(device: DeviceId, used_bytes: u64, free_bytes: u64) -> DeviceReport {
    DeviceReport { device, used_bytes, free_bytes, ..DeviceReport::default() }
}

#[test]
fn a_system_that_is_well_has_no_alerts() {
    let mut watch = Watch::new(3);
    watch.report(|_| {});
    assert_eq!(watch.alerts(), []);
}

#[test]
fn a_server_that_is_away_is_named_with_what_it_means_for_the_volumes() {
    let mut watch = Watch::new(3);
    let sds = *watch.live.world.state.sds().keys().next().unwrap();
    watch.live.resync = false;
    watch.live.kill(sds);
    watch.live.pass(5000);
    let alerts = watch.alerts();
    assert_eq!(watch.codes(), ["groups_degraded", "sds_away"]);
    assert!(alerts[0].message.contains("data"), "{alerts:?}");
    assert!(alerts[1].object.contains("sds1"), "{alerts:?}");
    assert!(alerts.iter().all(|alert| !alert.remedy.is_empty()));
}

#[test]
fn groups_whose_last_copies_are_away_come_first() {
    let mut watch = Watch::new(2);
    for sds in watch.live.world.state.sds().keys().copied().collect::<Vec<_>>() {
        watch.live.kill(sds);
    }
    watch.live.pass(10_000);
    let alerts = watch.alerts();
    assert_eq!(watch.codes(), ["groups_not_served", "sds_away", "sds_away"]);
    assert_eq!(alerts[0].severity, Severity::Critical);
    assert!(alerts[0].message.contains("data") && alerts[0].remedy.contains("SDS sds1"), "{alerts:?}");
    let view = watch.with_view(|state, view| system_view(state, view, Vec::new())).unwrap();
    assert_eq!(view.unavailable_volumes, watch.live.world.state.volumes().keys().copied().collect::<Vec<_>>());
}

#[test]
fn a_volume_that_cannot_be_opened_because_of_another_pool_is_unavailable() {
    let mut watch = Watch::new(2);
    let world = &mut watch.live.world;
    let first_devices = world.state.devices().keys().copied().collect();
    let pool = world.add_pool("other", 2, 4);
    for sds in world.state.sds().keys().copied().collect::<Vec<_>>() {
        world.add_device_to(Some(pool), sds, "/dev/other", 4 * GIB);
    }
    let (name, storage_pool) = ("logs".to_owned(), Some(id(pool.0)));
    world.admin(AdminCommand::AddVolume { name, storage_pool, size_bytes: GIB, labels: BTreeMap::new() }).unwrap();
    let (volume, sdc) = (*world.state.volumes().keys().last().unwrap(), world.add_sdc(1));
    world.map(volume, sdc).unwrap();
    world.daemon(DaemonCommand::OpenMapping { volume, sdc, opener: 1 }).unwrap();
    watch.live.stalled = first_devices;
    watch.live.pass(10_000);
    let is_unavailable = |watch: &Watch| {
        watch
            .with_view(|state, view| system_view(state, view, Vec::new()))
            .unwrap()
            .unavailable_volumes
            .contains(&volume)
    };
    assert!(!is_unavailable(&watch));
    // The client starts again.
    watch.live.world.daemon(DaemonCommand::OpenMapping { volume, sdc, opener: 2 }).unwrap();
    assert!(is_unavailable(&watch));
    let alerts = watch.alerts();
    assert!(alerts[0].message.ends_with("clients cannot open the volumes logs"), "{alerts:?}");
}

#[test]
fn copies_of_a_server_in_maintenance_are_waited_for_and_not_rebuilt() {
    let mut watch = Watch::new(3);
    let sds = *watch.live.world.state.sds().keys().next().unwrap();
    let awaited = |watch: &Watch| {
        let view = watch.with_view(|state, view| system_view(state, view, Vec::new())).unwrap();
        let pool = &view.storage_pools[0];
        (pool.awaited.clone(), pool.rebuild_chunks_left > 0, pool.rebuild_remaining_s)
    };
    watch.report(|report| (report.used_bytes, report.free_bytes) = (GIB, 3 * GIB));
    let maintain = AdminCommand::MaintainSds { sds: id(sds.0), for_s: 7200, protected: false };
    watch.live.world.admin(maintain).unwrap();
    watch.live.pass(2000);
    assert_eq!(awaited(&watch).0, [], "it is still there");
    watch.live.kill(sds);
    watch.live.pass(100_000);
    watch.report(|report| (report.used_bytes, report.free_bytes) = (GIB, 3 * GIB));
    assert_eq!(awaited(&watch), (vec![sds], true, None));
    watch.live.resync = false;
    watch.live.world.admin(AdminCommand::EndMaintenance { sds: id(sds.0) }).unwrap();
    watch.live.pass(1000);
    watch.report(|report| (report.used_bytes, report.free_bytes) = (GIB, 3 * GIB));
    assert_eq!(awaited(&watch), (vec![], true, None), "from now on copies are made elsewhere");
}

#[test]
fn a_rebuild_is_no_growth_of_the_data() {
    let mut watch = Watch::new(3);
    // Each group has 100 MiB, and nothing is written.
    let fill = |watch: &mut Watch| {
        let mut copies: BTreeMap<_, u64> = BTreeMap::new();
        for device in watch.live.world.state.pgs().values().flat_map(|record| &record.config.isr) {
            *copies.entry(*device).or_default() += 100 << 20;
        }
        watch.report(|report| {
            report.used_bytes = copies.get(&report.device).copied().unwrap_or_default();
            report.free_bytes = 8 * GIB - report.used_bytes;
        });
    };
    let lost = *watch.live.world.state.sds().keys().next().unwrap();
    for minute in 0..60 {
        if minute == 20 {
            watch.live.kill(lost);
        }
        watch.live.pass(60_000);
        fill(&mut watch);
        let view = watch.with_view(|state, view| system_view(state, view, Vec::new())).unwrap();
        assert_eq!(view.storage_pools[0].full_in_s, None, "minute {minute}");
    }
}

#[test]
fn a_pool_says_how_full_it_is_before_and_when_writes_wait() {
    let mut watch = Watch::new(3);
    // Some devices have a copy more than others, and are fuller than the mean. Each keeps a reserve.
    for (percent, code, severity) in [
        (72, "pool_cannot_heal", Severity::Warning),
        (74, "pool_nearly_full", Severity::Warning),
        (83, "pool_nearly_full", Severity::Critical),
    ] {
        watch.report(|report| {
            report.used_bytes = 4 * GIB * percent / 100;
            report.free_bytes = 4 * GIB - report.used_bytes;
        });
        let alerts = watch.alerts();
        assert!(
            alerts.len() == 1 && alerts[0].code == code && alerts[0].severity == severity,
            "{percent} %: {alerts:?}"
        );
    }
    watch.report(|report| report.places_percent = 85);
    let alerts = watch.alerts();
    assert!(alerts[0].code == "pool_nearly_full" && alerts[0].remedy.contains("snapshot remove"), "{alerts:?}");
    watch.report(|report| report.full = true);
    assert_eq!(watch.codes(), ["pool_full"]);
    watch.report(|report| (report.full, report.places_percent) = (true, 94));
    assert!(watch.alerts()[0].message.ends_with("entries. A device has used 94 % of its chunk table"));
}

#[test]
fn a_device_that_cannot_keep_its_reservations_is_critical() {
    let mut watch = Watch::new(3);
    watch.report(|report| report.capacity.is_overcommitted = true);
    assert_eq!(watch.codes(), ["reservation_short"]);
    watch.report(|report| report.capacity.is_overcommitted = false);
    assert!(watch.codes().is_empty());
}

#[test]
fn advice_for_space_says_how_a_thick_volume_frees_it() {
    let mut watch = Watch::new(3);
    watch.report(|report| report.capacity.is_overcommitted = true);
    assert!(!watch.alerts()[0].remedy.contains("set-provisioning"));
    let volume = id(watch.live.world.state.volumes().keys().next().unwrap().0);
    watch.live.world.admin(AdminCommand::SetThick { volume, is_thick: true }).unwrap();
    assert!(watch.alerts()[0].remedy.contains("only if it becomes thin (`scli volume set-provisioning`)"));
}

#[test]
fn a_filling_pool_says_what_its_compressed_data_would_take() {
    let mut watch = Watch::new(2);
    watch.report(|report| {
        (report.used_bytes, report.free_bytes) = (4 * GIB * 85 / 100, 4 * GIB * 15 / 100);
        report.capacity.packed = mdm_api::capacity::Packed { bytes: GIB, unpacked_bytes: 3 * GIB };
    });
    let message = &watch.alerts()[0].message;
    assert!(message.contains("takes 2 GiB, and 6 GiB once it is overwritten"), "{message}");
}

#[test]
fn a_full_pool_that_has_got_new_devices_asks_for_no_more_before_data_moves() {
    let mut watch = Watch::new(2);
    let old: BTreeSet<_> = watch.live.world.state.devices().keys().copied().collect();
    let fill = |report: &mut DeviceReport| {
        report.used_bytes = if old.contains(&report.device) { 4 * GIB * 88 / 100 } else { 0 };
        report.free_bytes = 4 * GIB - report.used_bytes;
    };
    let remedy = |watch: &mut Watch| {
        watch.report(fill);
        watch.alerts().into_iter().find(|alert| alert.code == "pool_nearly_full").unwrap().remedy
    };
    let text = remedy(&mut watch);
    assert!(text.starts_with("add devices"), "{text}");
    for sds in watch.live.world.state.sds().keys().copied().collect::<Vec<_>>() {
        watch.live.world.add_device_of(sds, "/dev/new", 4 * GIB);
    }
    let text = remedy(&mut watch);
    assert!(text.starts_with("wait: data moves"), "{text}");
}

#[test]
fn devices_are_not_emptied_where_the_others_have_no_room_for_it() {
    let mut watch = Watch::new(3);
    let device = *watch.live.world.state.devices().keys().next().unwrap();
    let fill = |percent| {
        move |report: &mut DeviceReport| {
            report.used_bytes = 4 * GIB * percent / 100;
            report.free_bytes = 4 * GIB - report.used_bytes;
        }
    };
    // One of six.
    for (percent, is_right) in [(71, true), (72, false)] {
        watch.report(fill(percent));
        let remove =
            AdminCommand::RemoveDevice { device: id(device.0), force: false, accept_loss: vec![], erase: false };
        let admitted = crate::answers::admit::by_servers(&watch.live.world.state, &watch.live.observed, remove.clone());
        assert_eq!(admitted.is_ok(), is_right, "{percent} % of each device are used: {admitted:?}");
        let by_force =
            AdminCommand::RemoveDevice { device: id(device.0), force: true, accept_loss: vec![], erase: false };
        assert!(crate::answers::admit::by_servers(&watch.live.world.state, &watch.live.observed, by_force).is_ok());
    }
    // One that is lost has nothing that would have to be moved: the others have it, or get it anyway.
    watch.report(fill(84));
    let lost = watch.live.world.state.devices()[&device].sds;
    watch.live.kill(lost);
    watch.live.pass(5000);
    let remove = AdminCommand::RemoveSds { sds: id(lost.0), force: false, accept_loss: vec![], erase: false };
    assert!(crate::answers::admit::by_servers(&watch.live.world.state, &watch.live.observed, remove).is_ok());
    watch.live.restart(lost);
    watch.live.pass(2000);
    // Of the one that is leaving the free part is not counted any more.
    watch.report(fill(70));
    assert_eq!(watch.codes(), ["pool_cannot_heal"]);
    watch
        .live
        .world
        .admin(AdminCommand::RemoveDevice { device: id(device.0), force: false, accept_loss: vec![], erase: false })
        .unwrap();
    watch.report(fill(70));
    assert!(watch.codes().contains(&"pool_nearly_full".to_owned()), "{:?}", watch.codes());
}

#[test]
fn a_replacement_that_is_too_small_raises_an_alert_and_can_be_cancelled() {
    let mut watch = Watch::new(2);
    let old = watch.live.world.state.devices().values().next().unwrap().clone();
    let replace = AdminCommand::ReplaceDevice { device: id(old.id.0), path: "/dev/small".to_owned(), erase_old: false };
    watch.live.world.admin(replace).unwrap();
    let new = *watch.live.world.state.replaced.keys().next().unwrap();
    let device = mdm_api::command::PresentedDevice { size_bytes: GIB / 2, ..watch.live.world.presented(new) };
    let incarnation = watch.live.world.process(old.sds);
    watch.live.world.daemon(DaemonCommand::DeviceReady { sds: old.sds, incarnation, device }).unwrap();
    watch.report(|report| (report.used_bytes, report.free_bytes) = (3 * GIB, GIB));
    let waits = |watch: &Watch| watch.alerts().into_iter().find(|alert| alert.code == "replacement_waits");
    let alert = waits(&watch).unwrap();
    assert!(alert.message.contains("GiB") && alert.remedy.contains("scli device keep disk0-old"), "{alert:?}");
    watch.live.world.admin(AdminCommand::KeepDevice { device: "disk0-old".into() }).unwrap();
    assert_eq!(waits(&watch), None);
    watch
        .live
        .world
        .admin(AdminCommand::ReplaceDevice { device: id(old.id.0), path: "/dev/large".to_owned(), erase_old: false })
        .unwrap();
}

#[test]
fn nobody_is_told_to_start_a_server_that_opens_its_devices() {
    let mut watch = Watch::new(3);
    let sds = *watch.live.world.state.sds().keys().next().unwrap();
    let remedy = |watch: &Watch| watch.alerts().into_iter().find(|alert| alert.code == "sds_away").unwrap().remedy;
    watch.live.kill(sds);
    watch.live.pass(10_000);
    let start = remedy(&watch);
    let mut heartbeat = watch.live.world.heartbeat(sds);
    heartbeat.opening = watch.live.world.state.devices_of(sds);
    watch.live.observed.heartbeat(watch.live.now, heartbeat, 1000);
    assert!(start.starts_with("start") && remedy(&watch).starts_with("wait"), "{start}");
    watch.live.kill(sds);
    assert_eq!(remedy(&watch), start);
}

#[test]
fn a_server_that_was_reset_is_told_to_join_again() {
    let mut watch = Watch::new(3);
    let sds = *watch.live.world.state.sds().keys().next().unwrap();
    watch.live.world.admin(AdminCommand::ResetSds { sds: id(sds.0) }).unwrap();
    watch.live.kill(sds);
    watch.live.pass(3000);
    let alert = watch.alerts().into_iter().find(|alert| alert.code == "sds_away").unwrap();
    assert!(alert.remedy.contains("--for sds:sds1") && alert.remedy.contains("`sds join`"), "{alert:?}");
}

#[test]
fn the_alerts_of_failed_devices_advise_what_loses_no_data() {
    let mut watch = Watch::new(2);
    for (device, sds) in watch.live.world.state.devices().values().map(|d| (d.id, d.sds)).collect::<Vec<_>>() {
        let (incarnation, reason) = (watch.live.world.process(sds), "EIO".to_owned());
        let failed = DaemonCommand::DeviceFailed { sds, incarnation, device, reason, open_count: None };
        watch.live.world.daemon(failed).unwrap();
    }
    let failed: Vec<Alert> = watch.alerts().into_iter().filter(|alert| alert.code == "device_failed").collect();
    assert_eq!(failed.len(), 4);
    for Alert { remedy, .. } in failed {
        assert!(remedy.starts_with("keep the disk") && remedy.contains("scli device clear-error"), "{remedy}");
        assert!(!remedy.contains("--force") && !remedy.contains("device replace"), "{remedy}");
    }
}

#[test]
fn a_hanging_disk_is_kept_while_the_other_copy_has_a_torn_log() {
    let mut watch = Watch::new(2);
    let config = watch.live.world.pg(watch.live.world.pg_ids()[0]);
    let [hanging, other] = config.isr.try_into().unwrap();
    let remedy = |watch: &mut Watch| {
        watch.report(|report| {
            report.silent = report.device == hanging;
            report.problem = report.silent.then(|| "it does not respond".to_owned());
        });
        watch.live.observed.observe(&watch.live.world.state, watch.live.now);
        watch.alerts().into_iter().find(|alert| alert.code == "device_unusable").unwrap().remedy
    };
    assert!(remedy(&mut watch).starts_with("reconnect or replace"));
    let since = watch.live.world.state.revision();
    watch.live.world.state.pgs.edit(config.pg, |record| _ = record.uncertain.insert(other, since));
    assert!(remedy(&mut watch).starts_with("keep the disk"));
}

/// Two servers with two devices each. One device is marked as slow. Returns it, and the other device of its server.
fn with_a_slow_device() -> (Watch, [DeviceId; 2]) {
    let mut watch = Watch::new(2);
    let world = &mut watch.live.world;
    let own: [DeviceId; 2] = world.state.devices_of(*world.state.sds().keys().next().unwrap()).try_into().unwrap();
    let mark = SlowChange { device: own[0], from: SlowMark::default(), to: Some(SlowStage::Demoted) };
    world.run(Command::Leader(LeaderCommand::MarkSlowDevices(vec![mark]))).unwrap();
    (watch, own)
}

#[test]
fn a_slow_device_is_not_said_to_be_emptied_onto_a_device_that_hangs() {
    let (mut watch, [_, other]) = with_a_slow_device();
    let message = |watch: &Watch| watch.alerts().into_iter().find(|alert| alert.code == "device_slow").unwrap().message;
    watch.report(|_| {});
    assert!(message(&watch).contains("Its copies move after"), "{}", message(&watch));
    watch.live.stalled.insert(other);
    watch.live.pass(3000);
    assert!(message(&watch).contains("Its copies stay until"), "{}", message(&watch));
}

#[test]
fn a_slow_device_that_hangs_or_is_not_opened_is_treated_as_broken() {
    let hang = |live: &mut Live, device| _ = live.stalled.insert(device);
    let restart_without = |live: &mut Live, device| {
        let sds = live.world.state.devices()[&device].sds;
        live.world.register_with(sds, |devices| devices.retain(|other| other.device != device));
    };
    let cases: [(fn(&mut Live, DeviceId), _); 2] = [(hang, "device_unusable"), (restart_without, "device_not_opened")];
    for (fault, code) in cases {
        let (mut watch, [slow, _]) = with_a_slow_device();
        let clear = |Watch { live, .. }: &Watch| {
            let command = AdminCommand::ClearDeviceError { device: id(slow.0) };
            crate::answers::admit::by_servers(&live.world.state, &live.observed, command)
        };
        clear(&watch).unwrap();
        fault(&mut watch.live, slow);
        watch.live.pass(15_000);
        let alert = watch.alerts().into_iter().find(|alert| alert.code == code).unwrap();
        assert!(alert.remedy.starts_with("reconnect or replace"), "{alert:?}");
        assert!(clear(&watch).unwrap_err().message.contains("stays marked"));
    }
}

#[test]
fn snapshots_promise_nothing() {
    let mut watch = Watch::new(2);
    let volume = watch.live.world.add_volume("large", 3 * GIB);
    for number in 0..7 {
        let one = NewSnapshot { volume: id(volume.0), name: format!("day{number}"), labels: Default::default() };
        let add = AdminCommand::AddSnapshots { snapshots: vec![one], is_clone: false, is_read_only: true };
        watch.live.world.admin(add).unwrap();
        watch.live.pass(2000);
    }
    watch.report(|report| (report.used_bytes, report.free_bytes) = (2 * GIB, 2 * GIB));
    assert_eq!(watch.codes(), Vec::<String>::new());
}

#[test]
fn promises_count_once_half_of_the_pool_is_taken() {
    let mut watch = Watch::new(2);
    watch.live.world.add_volume("large", 8 * GIB);
    watch.live.world.add_volume("huge", 8 * GIB);
    watch.report(|_| {});
    assert_eq!(watch.alerts(), [], "to promise more than there is is what thin volumes are for");
    watch.report(|report| (report.used_bytes, report.free_bytes) = (2 * GIB, 2 * GIB));
    assert_eq!(watch.codes(), ["pool_overpromised"]);
}

#[test]
fn a_device_says_why_it_is_not_used_and_what_it_lost() {
    let mut watch = Watch::new(3);
    watch.report(|report| report.problem = Some("its file is gone".to_owned()));
    let alerts = watch.alerts();
    assert!(alerts.iter().all(|alert| alert.code == "device_unusable" && alert.message.contains("its file is gone")));
    assert!(alerts[0].object.contains("SDS sds1"), "{alerts:?}");
    let view = watch.with_view(|state, view| system_view(state, view, Vec::new())).unwrap();
    assert!(view.devices.iter().all(|device| device.problem.as_deref() == Some("its file is gone")));
    assert_eq!(view.storage_pools[0].capacity_bytes, 0, "nobody can write there");
    watch.report(|report| report.lost_blocks = 3);
    assert_eq!(watch.alerts()[0].severity, Severity::Critical);
}

#[test]
fn lost_blocks_count_although_the_primary_has_reported_them_before_it_led() {
    let mut watch = Watch::new(2);
    let state = &watch.live.world.state;
    let (pg, volume) = (*state.pgs().keys().next().unwrap(), state.volumes().values().next().unwrap());
    let layer = (volume.vtree, Default::default());
    watch.report(|report| report.standby_losses = vec![mdm_api::damage::StandbyLoss { pg, layer, blocks: 1 }]);
    assert_eq!(watch.codes(), ["blocks_lost"], "both copies report it, and it counts once");
}

#[test]
fn managers_that_are_away_are_counted_against_the_majority() {
    let mut watch = Watch::new(2);
    let mut members = vec![*watch.live.world.state.mdms().keys().next().unwrap()];
    for number in 2..=5_u64 {
        let add = mdm_api::command::AdminCommand::AddMdm {
            name: format!("mdm{number}"),
            role: mdm_api::model::MdmRole::Manager,
            address: format!("127.0.0.{number}:6611"),
            peer_address: format!("127.0.0.{number}:9011"),
            store_id: number,
        };
        let mdm = MdmId(watch.live.world.object(add));
        watch.live.world.leader(crate::LeaderCommand::SetMdmVoter { mdm, voter: true }).unwrap();
        members.push(mdm);
    }
    assert_eq!(watch.alerts(), []);
    watch.away.insert(members[4]);
    assert_eq!(watch.alerts()[0].severity, Severity::Warning);
    assert!(watch.alerts()[0].message.contains("If 2 more fail"), "{:?}", watch.alerts());
    watch.away.insert(members[3]);
    assert_eq!(watch.alerts()[0].severity, Severity::Critical);
}

#[test]
fn two_data_servers_without_a_third_manager_are_told_what_the_loss_of_a_host_means() {
    let mut watch = Watch::new(2);
    assert_eq!(watch.alerts(), [], "on one host nothing else would help");
    let servers: Vec<SdsId> = watch.live.world.state.sds().keys().copied().collect();
    for (sds, host) in servers.iter().zip(["10.0.0.1", "10.0.0.2"]) {
        watch.live.world.move_server(*sds, &format!("{host}:7072"));
    }
    watch.live.pass(6000);
    let told = |watch: &Watch| {
        let alerts = watch.alerts();
        assert!(alerts.len() == 1 && alerts[0].code == "mdm_too_few", "{alerts:?}");
        (alerts[0].message.clone(), alerts[0].remedy.clone())
    };
    let (message, remedy) = told(&watch);
    assert!(message.starts_with("If 127.0.0.1 fails and then a data server, all volumes"), "{message}");
    assert!(remedy.contains("two more hosts"), "{remedy}");
    let second = watch.live.world.add_voter("sds2", "10.0.0.2", 6611);
    let (message, remedy) = told(&watch);
    assert!(message.starts_with("If sds2 fails, all volumes") && message.ends_with("cannot take over"), "{message}");
    assert!(remedy.ends_with("`mdm join --tie-breaker`"), "{remedy}");
    watch.away.insert(second);
    assert_eq!(watch.codes(), ["mdm_away"], "that says enough");
}

#[test]
fn a_volume_that_its_client_does_not_serve_is_named_after_a_while() {
    let mut watch = Watch::new(2);
    let sdc = watch.live.world.add_sdc(1);
    let volume = *watch.live.world.state.volumes().keys().next().unwrap();
    watch.live.world.map(volume, sdc).unwrap();
    watch.live.pass(20_000);
    assert_eq!(watch.alerts(), []);
    watch.live.pass(20_000);
    assert_eq!(watch.codes(), ["volume_not_served"]);
    watch.live.world.daemon(DaemonCommand::OpenMapping { volume, sdc, opener: 1 }).unwrap();
    watch.live.pass(1000);
    assert_eq!(watch.alerts(), []);
    watch.clients.silent_ms.insert(sdc, 60_000);
    assert_eq!(watch.codes(), ["sdc_away"]);
    let unmap = mdm_api::command::AdminCommand::UnmapVolume { volume: id(volume.0), sdc: None };
    watch.live.world.admin(unmap).unwrap();
    assert_eq!(watch.alerts(), [], "a client without volumes may be away");
}

#[test]
fn a_volume_that_its_host_cannot_use_is_named_with_the_reason() {
    let mut watch = Watch::new(2);
    let sdc = watch.live.world.add_sdc(1);
    let volume = *watch.live.world.state.volumes().keys().next().unwrap();
    watch.live.world.map(volume, sdc).unwrap();
    watch.live.world.daemon(DaemonCommand::OpenMapping { volume, sdc, opener: 1 }).unwrap();
    watch.clients.unserved.insert((sdc, volume), "the kernel has no nbd".to_owned());
    let alerts = watch.alerts();
    assert_eq!(watch.codes(), ["volume_not_served"], "it is open, and of no use");
    assert!(
        alerts[0].message.contains("volume data is mapped to it and cannot be used there: the kernel has no nbd"),
        "{alerts:?}"
    );
    watch.clients.silent_ms.insert(sdc, 60_000);
    assert_eq!(watch.codes(), ["sdc_away"], "that says enough");
    watch.clients = Clients { silent_ms: BTreeMap::new(), unserved: BTreeMap::new(), ..watch.clients };
    assert_eq!(watch.alerts(), []);
}

#[test]
fn clocks_and_doubled_identities_are_named() {
    let mut watch = Watch::new(2);
    let sds = *watch.live.world.state.sds().keys().next().unwrap();
    watch.live.observed.clock(sds, 1_700_000_000, 1_700_001_800);
    let (first, second) = ("10.0.0.5".to_owned(), "10.0.0.7".to_owned());
    watch.seconds.push(SecondHost { who: "SDC web1".to_owned(), first, second });
    let mdm = *watch.live.world.state.mdms().keys().next().unwrap();
    watch.clocks_apart_s.insert(mdm, 59);
    let alerts = watch.alerts();
    assert_eq!(watch.codes(), ["clocks_apart", "identity_twice"]);
    assert!(alerts[0].message.contains("1800 s"), "{alerts:?}");
    assert!(alerts[1].message.contains("10.0.0.5") && alerts[1].message.contains("10.0.0.7"), "{alerts:?}");
    watch.clocks_apart_s.insert(mdm, 2_678_400);
    let first = watch.alerts().remove(0);
    assert!(first.object == "MDM mdm1" && first.message.contains("31 days"), "{first:?}");
}

#[test]
fn a_receiver_that_takes_no_events_for_minutes_is_named_with_the_reason() {
    let mut watch = Watch::new(3);
    watch.undelivered.insert((Receiver::Webhook, Failure::Delayed), "it responds with status 404".to_owned());
    let sent = LeaderCommand::EntriesSent { to: Receiver::Webhook, through: watch.live.world.state.last_entry() };
    watch.live.world.leader(sent).unwrap();
    watch.time_s = u64::MAX;
    assert!(watch.codes().is_empty(), "it has got all that there is");
    let by = Some(By { account: "alice".to_owned(), address: String::new() });
    let add = Command::Admin(AdminCommand::AddProtectionDomain { name: "hers".to_owned() });
    watch.live.world.run_by(add, by).unwrap();
    let began_s = watch.live.world.state.last_audited().unwrap().at_s;
    watch.time_s = began_s + 299;
    assert!(watch.codes().is_empty(), "it may restart");
    watch.time_s = began_s + 300;
    let alerts = watch.alerts();
    assert_eq!(watch.codes(), ["events_not_delivered"]);
    assert!(alerts[0].object == "web service" && alerts[0].message.contains("status 404"), "{alerts:?}");
    watch.undelivered.clear();
    assert!(watch.codes().is_empty());
}

#[test]
fn what_repeats_is_summed_up_and_the_order_stays() {
    let mut watch = Watch::new(40);
    let servers: Vec<SdsId> = watch.live.world.state.sds().keys().copied().collect();
    for sds in &servers[..30] {
        watch.live.world.down(*sds);
    }
    let alerts = watch.alerts();
    assert!(alerts.len() < 10, "{}", alerts.len());
    assert!(alerts.iter().any(|alert| alert.code == "sds_away" && alert.object == "25 more"), "{alerts:?}");
    assert_eq!(alerts, watch.alerts());
}

#[test]
fn an_upgrade_that_stands_still_for_a_day_is_reported_with_the_daemons_that_are_left() {
    let mut watch = Watch::new(3);
    let servers: Vec<SdsId> = watch.live.world.state.sds().keys().copied().collect();
    let runs = |watch: &mut Watch, server: usize, version: &str| {
        let live = &mut watch.live;
        live.observed.versions.note(&live.world.state, live.now, PeerRole::Sds(servers[server]), version.to_owned());
    };
    let after_hours = |watch: &mut Watch, hours: u64| {
        watch.live.now = watch.live.now.plus_ms(hours * 3_600_000);
        watch.alerts().into_iter().find(|alert| alert.code == "versions_differ").map(|alert| alert.message)
    };
    (0..3).for_each(|server| runs(&mut watch, server, "0.5.0"));
    assert_eq!(after_hours(&mut watch, 48), None);
    runs(&mut watch, 0, "0.6.0");
    assert_eq!(after_hours(&mut watch, 23), None);
    runs(&mut watch, 1, "0.6.0");
    assert_eq!(after_hours(&mut watch, 23), None, "the upgrade makes progress");
    runs(&mut watch, 2, "0.5.0");
    let left = &watch.live.world.state.sds()[&servers[2]].name.clone();
    let message = after_hours(&mut watch, 1).expect("a restart of the old version is no progress");
    assert!(message.contains(&format!("0.5.0 on SDS {left}; 0.6.0 on SDS")), "{message}");
    runs(&mut watch, 2, "0.6.0");
    assert_eq!(after_hours(&mut watch, 48), None);
}

#[test]
fn a_host_with_two_copies_or_most_managers_is_named() {
    let mut watch = Watch::new(3);
    let servers: Vec<SdsId> = watch.live.world.state.sds().keys().copied().collect();
    for (sds, address) in servers.into_iter().zip(["10.0.0.1:7072", "10.0.0.1:7073", "10.0.0.3:7072"]) {
        watch.live.world.move_server(sds, address);
        watch.live.pass(6000);
    }
    watch.live.world.add_voter("mdm2", "10.0.0.3", 6612);
    watch.live.world.add_voter("mdm3", "10.0.0.3", 6613);
    let found: Vec<String> = watch.alerts().iter().map(|alert| format!("{} {}", alert.code, alert.object)).collect();
    assert_eq!(found, ["copies_on_one_host host 10.0.0.1", "managers_on_one_host host 10.0.0.3"]);
    assert_eq!(watch.with_view(assess).summary.assessment.critical_hosts, ["10.0.0.1", "sds3"]);
}

#[test]
fn a_renewal_that_keeps_failing_is_an_alert_until_it_succeeds() {
    let mut watch = Watch::new(2);
    let daemon = PeerRole::Sds(*watch.live.world.state.sds().keys().next().unwrap());
    let mut after = |attempts, is_due, days: u64| {
        for _ in 0..attempts {
            watch.live.now = watch.live.now.plus_ms(10_000);
            watch.live.observed.renewals.note(daemon, is_due, days * 86_400, watch.live.now);
        }
        watch.alerts().into_iter().find(|alert| alert.code == "certificate_not_renewed").map(|alert| alert.severity)
    };
    assert_eq!(after(12, true, 40), None);
    assert_eq!(after(1, true, 40), Some(Severity::Warning));
    assert_eq!(after(1, true, 6), Some(Severity::Critical));
    assert_eq!(after(1, false, 90), None);
}
