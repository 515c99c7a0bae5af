//! Schedules and retention, with clocks that jump and systems that are down.

use mdm_api::command::AdminCommand as Admin;
use mdm_api::job::JobOrder;
use mdm_api::model::LOCK_LABEL;
use mdm_api::policy::{POLICY_BACKUP_LABEL, PolicyChange};
use mdm_api::task::TaskEvent;

use super::*;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::jobs::site::{START_S, Site, succeed};
use crate::testing::{GIB, id};

const HOUR_S: u64 = 3600;

fn hourly(keep: &[u32]) -> PolicySettings {
    let mut settings = PolicySettings::default();
    (settings.every_s, settings.keep) = (HOUR_S, keep.to_vec());
    settings
}

fn site_with(settings: PolicySettings) -> Site {
    let mut site = Site::new();
    let volumes = if settings.label.is_some() { Vec::new() } else { vec!["db".into()] };
    site.admin(Admin::AddPolicy { name: "p".to_owned(), settings, volumes, is_paused: false }).unwrap();
    site
}

impl Site {
    /// Time passes without anything to do, until the given second of the test.
    fn idle_until(&mut self, after_start_s: u64) {
        let seconds = START_S + after_start_s - self.now_s;
        (self.live.now, self.now_s) = (self.live.now.plus_ms(seconds * 1000), self.now_s + seconds);
        self.pass(8);
    }

    /// The numbers of the policy's snapshots, ascending.
    fn numbers(&self) -> Vec<u64> {
        let snapshots = self.state().volumes().values().filter(|volume| !volume.removing);
        let mut numbers: Vec<u64> = snapshots.filter_map(policy_of_snapshot).map(|(_, number)| number).collect();
        numbers.sort_unstable();
        numbers
    }
}

#[test]
fn runs_are_aligned_to_the_time_of_day_and_weekly_ones_to_sunday() {
    let mut weekly = hourly(&[1]);
    (weekly.every_s, weekly.at_s) = (7 * 24 * HOUR_S, 2 * HOUR_S);
    let next = next_run_after(&weekly, START_S);
    assert_eq!(mdm_api::text::moment(next), "2023-11-19T02:00:00Z");
    assert_eq!(next_run_after(&weekly, next), next + weekly.every_s);
    assert_eq!(next_run_after(&hourly(&[1]), START_S - 1), START_S);
}

#[test]
fn each_level_keeps_its_number_of_snapshots_for_their_whole_lifetime() {
    for keep in [&[1][..], &[3], &[1, 1], &[4, 3], &[2, 3, 2], &[24, 7, 4]] {
        let mut kept: Vec<(u64, VolumeId)> = Vec::new();
        for number in 0..1500 {
            kept.insert(0, (number, VolumeId(number)));
            for gone in expired(keep, &kept) {
                // A lock lasts for the lifetime, so it must end when retention wants the snapshot gone, and not much sooner.
                assert_eq!(number - gone.0, lifetime_runs(keep, gone.0), "{keep:?}: {gone:?}");
                kept.retain(|(_, own)| *own != gone);
            }
        }
        assert_eq!(kept.len() as u32, keep.iter().sum::<u32>(), "{keep:?}");
    }
}

#[test]
fn a_policy_takes_a_snapshot_each_hour_and_keeps_the_newest() {
    let mut site = site_with(hourly(&[2, 1]));
    for (hour, expected) in (1..).zip([&[0][..], &[0, 1], &[0, 1, 2], &[0, 2, 3], &[2, 3, 4]]) {
        site.idle_until(hour * HOUR_S);
        assert_eq!((site.numbers(), site.codes()), (expected.to_vec(), vec![]));
    }
}

#[test]
fn retention_includes_a_snapshot_that_completes_while_the_leader_settles_another() {
    let mut site = site_with(hourly(&[1]));
    let labels = [("docker.policy".to_owned(), "p".to_owned())].into();
    let storage_pool = Some("fast".into());
    site.admin(Admin::AddVolume { name: "log".to_owned(), storage_pool, size_bytes: GIB, labels }).unwrap();
    site.pass(8);
    site.idle_until(HOUR_S);
    site.admin(Admin::UnmapVolume { volume: "db".into(), sdc: None }).unwrap();
    site.pass(2);
    site.admin(Admin::ChangePolicy { policy: "p".into(), change: PolicyChange::Run }).unwrap();
    // After a failure, the volumes of two pools are taken one after the other.
    site.live
        .world
        .state
        .policies
        .values_mut()
        .flat_map(|record| &mut record.queue)
        .for_each(|own| own.is_retry = true);
    let run =
        |site: &mut Site, commands: Vec<Command>| commands.into_iter().for_each(|own| drop(site.run(own).unwrap()));
    let complete = [0, 1].map(|_| {
        let snapshots = site.propose();
        run(&mut site, snapshots);
        vec![Command::Leader(LeaderCommand::SnapshotsComplete { taken: site.state().revision() })]
    });
    assert_eq!(site.numbers(), [0, 0, 1, 1]);
    let [first, second] = complete;
    run(&mut site, first);
    let settle = site.propose();
    run(&mut site, [second, settle].concat());
    site.pass(8);
    assert_eq!(site.numbers(), [1, 1]);
}

#[test]
fn after_a_long_outage_there_is_one_run_and_an_alert_and_nothing_is_lost() {
    let mut site = site_with(hourly(&[3]));
    (1..=2).for_each(|hour| site.idle_until(hour * HOUR_S));
    site.idle_until(1000 * HOUR_S + 900);
    site.pass(30);
    assert_eq!((site.numbers(), site.codes()), (vec![0, 1, 2], vec!["policy_missed".to_owned()]));
    site.idle_until(1001 * HOUR_S);
    assert_eq!((site.numbers(), site.codes()), (vec![1, 2, 3], vec![]));
}

#[test]
fn a_clock_that_jumps_back_and_forth_causes_no_flood_and_no_silence() {
    let mut site = site_with(hourly(&[5]));
    site.idle_until(HOUR_S);
    for years in [1, 0, 2, 0, 3] {
        site.now_s = START_S + 2 * HOUR_S + years * 365 * 24 * HOUR_S;
        site.pass(5);
    }
    assert_eq!(site.numbers(), [0], "runs keep their distance by the leader's monotonic clock");
    site.idle_until(site.now_s - START_S + HOUR_S);
    assert_eq!(site.numbers(), [0, 1]);
    // The next run is now scheduled years ahead.
    site.now_s = START_S + 3 * HOUR_S;
    (4..=5).for_each(|hour| site.idle_until(hour * HOUR_S));
    assert_eq!(site.numbers(), [0, 1, 2, 3]);
}

#[test]
fn a_label_selects_volumes_but_not_their_snapshots() {
    let mut settings = hourly(&[2]);
    settings.label = Some("tier=gold".to_owned());
    let mut site = site_with(settings);
    for (name, key, value) in [("a", "tier", "gold"), ("b", "tier", "tin"), ("c", "docker.policy", "other,p")] {
        let labels = [(key.to_owned(), value.to_owned())].into();
        let add =
            Admin::AddVolume { name: name.to_owned(), storage_pool: Some("fast".into()), size_bytes: GIB, labels };
        site.admin(add).unwrap();
    }
    site.pass(8);
    (1..=3).for_each(|hour| site.idle_until(hour * HOUR_S));
    assert_eq!(site.names(), ["a", "a-2", "a-3", "b", "c", "c-2", "c-3", "db"]);
}

#[test]
fn an_expired_snapshot_stays_while_it_is_mapped() {
    let mut settings = hourly(&[1]);
    (settings.is_writable, settings.is_locked) = (true, false);
    let mut site = site_with(settings);
    site.idle_until(HOUR_S);
    let first = site.state().find_volume(&"db-1".into()).unwrap().id;
    site.live.world.map(first, site.clients[1]).unwrap();
    site.idle_until(2 * HOUR_S);
    assert_eq!(site.numbers(), [0, 1]);
    site.admin(Admin::UnmapVolume { volume: id(first.0), sdc: None }).unwrap();
    site.idle_until(3 * HOUR_S);
    assert_eq!(site.numbers(), [2]);
}

#[test]
fn extra_runs_cannot_push_out_locked_snapshots() {
    let mut settings = hourly(&[1]);
    settings.is_locked = true;
    let mut site = site_with(settings);
    for _ in 0..3 {
        site.admin(Admin::ChangePolicy { policy: "p".into(), change: PolicyChange::Run }).unwrap();
        site.pass(4);
    }
    assert_eq!(site.numbers(), [0, 1, 2]);
    assert!(site.state().find_volume(&"db-1".into()).unwrap().labels.contains_key(LOCK_LABEL));
    site.idle_until(HOUR_S);
    assert_eq!(site.numbers(), [3]);
}

#[test]
fn a_snapshot_is_locked_until_the_run_that_replaces_it() {
    let mut settings = hourly(&[2]);
    settings.is_locked = true;
    let mut site = site_with(settings);
    // Runs begin late by different times.
    for (hour, late_s) in [(1, 900), (2, 0), (3, 0), (4, 40)] {
        site.idle_until(hour * HOUR_S + late_s);
        let newest = site.state().find_volume(&ObjectRef(format!("db-{hour}"))).unwrap();
        assert_eq!(newest.locked_until(), Some(START_S + (hour + 2) * HOUR_S));
        assert_eq!(site.numbers(), Vec::from_iter(hour.saturating_sub(2)..hour));
    }
}

#[test]
fn a_backup_that_fails_or_has_no_runner_is_an_alert_until_one_succeeds() {
    let mut settings = hourly(&[2]);
    settings.store = Some("nas".to_owned());
    let mut site = site_with(settings);
    site.answer = |_| Some(TaskEvent::Failed { reason: "the bucket is gone".to_owned(), is_resumable: false });
    site.idle_until(HOUR_S);
    assert!(
        matches!(&site.alerts()[..], [alert] if alert.message.contains("db: on data client ") && alert.message.ends_with(", the bucket is gone")),
        "{:?}",
        site.alerts()
    );
    site.answer = succeed;
    let running = std::mem::take(&mut site.running);
    site.idle_until(2 * HOUR_S);
    site.pass(30);
    assert!(site.alerts()[0].message.contains("are disconnected"), "{:?}", site.alerts());
    site.running = running;
    site.pass(8);
    assert_eq!((site.codes(), site.names().len()), (vec![], 2));
}

#[test]
fn the_run_after_a_failed_backup_saves_the_present_data() {
    let mut settings = hourly(&[2]);
    settings.store = Some("nas".to_owned());
    let mut site = site_with(settings);
    site.answer = |_| Some(TaskEvent::Failed { reason: "no space".to_owned(), is_resumable: true });
    site.start(JobOrder::Backup { volume: "db".into(), store: "nas".to_owned(), keep: None, is_new_store: false });
    site.pass(8);
    assert_eq!(site.names(), ["db", "db-1"]);
    site.answer = succeed;
    site.idle_until(HOUR_S);
    assert_eq!((site.names(), site.codes()), (vec!["db", "db-2"], vec![]));
}

#[test]
fn a_users_backup_does_not_continue_the_failed_one_of_a_policy() {
    let mut settings = hourly(&[2]);
    settings.store = Some("nas".to_owned());
    let mut site = site_with(settings);
    site.answer = |_| Some(TaskEvent::Failed { reason: "no space".to_owned(), is_resumable: true });
    site.idle_until(HOUR_S);
    site.answer = succeed;
    site.start(JobOrder::Backup { volume: "db".into(), store: "nas".to_owned(), keep: None, is_new_store: false });
    site.pass(8);
    assert_eq!(site.names(), ["db", "db-2"]);
}

#[test]
fn backups_are_counted_by_the_id_of_their_volume_and_not_by_its_name() {
    let mut settings = hourly(&[2]);
    settings.store = Some("nas".to_owned());
    let mut site = site_with(settings);
    site.answer = |_| None;
    site.idle_until(HOUR_S);
    assert!(site.backup_task().labels[POLICY_BACKUP_LABEL].ends_with(&format!("/{}", site.volume)));
}
