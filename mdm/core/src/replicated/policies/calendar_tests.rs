//! Policies with calendars, and what is known of the backups of a volume.

use mdm_api::command::AdminCommand as Admin;
use mdm_api::job::JobOrder;
use mdm_api::policy::PolicyChange;
use mdm_api::protection::Gap;
use mdm_api::task::TaskEvent;
use mdm_api::text::moment;

use super::*;
use crate::answers::protection::protection;
use crate::replicated::jobs::site::{Site, succeed};

/// Noon of the Fridays before Europe changed its clocks in 2026.
const SPRING_S: u64 = 1_774_612_800;
const AUTUMN_S: u64 = SPRING_S + 210 * DAY_S;

fn in_berlin(every_s: u64, weekdays: &str) -> PolicySettings {
    let mut settings = PolicySettings::default();
    (settings.every_s, settings.at_s, settings.keep) = (every_s, 9000, vec![1]);
    settings.calendar.time_zone = Some("Europe/Berlin".to_owned());
    settings.calendar.weekdays = Weekdays::parse(weekdays).unwrap();
    settings
}

fn runs(settings: &PolicySettings, from_s: u64) -> Vec<String> {
    let times = successors(Some(from_s), |time_s| Some(next_run_after(settings, *time_s)));
    times.skip(1).take(3).map(|time_s| moment(time_s)[5..16].replace('T', " ")).collect()
}

fn with_policy(settings: PolicySettings) -> Site {
    let mut site = Site::new();
    site.admin(Admin::AddPolicy { name: "p".to_owned(), settings, volumes: vec!["db".into()], is_paused: true })
        .unwrap();
    site
}

fn run(site: &mut Site) {
    site.admin(Admin::ChangePolicy { policy: "p".into(), change: PolicyChange::Run }).unwrap();
    site.pass(6);
}

#[test]
fn a_run_at_half_past_two_comes_once_on_the_days_when_clocks_change() {
    assert_eq!(runs(&in_berlin(DAY_S, "all"), SPRING_S), ["03-28 01:30", "03-29 01:30", "03-30 00:30"]);
    assert_eq!(runs(&in_berlin(DAY_S, "all"), AUTUMN_S), ["10-24 00:30", "10-25 00:30", "10-26 01:30"]);
    assert_eq!(runs(&in_berlin(3600, "all"), AUTUMN_S + 36 * 3600), ["10-25 00:30", "10-25 01:30", "10-25 02:30"]);
}

#[test]
fn a_run_that_the_clocks_skip_into_the_next_day_keeps_its_weekday() {
    // On 27 March 2027, the clocks of Nuuk go from 23:00 to midnight. That is 01:00 UTC.
    let mut settings = in_berlin(7 * DAY_S, "sat");
    (settings.at_s, settings.calendar.time_zone) = (DAY_S - 1800, Some("America/Nuuk".to_owned()));
    let change_s = SPRING_S + 365 * DAY_S + 13 * 3600;
    for from_s in [change_s - DAY_S, change_s + 60] {
        assert_eq!(runs(&settings, from_s), ["03-28 01:30", "04-04 00:30", "04-11 00:30"]);
    }
}

#[test]
fn weekdays_are_those_of_the_time_zone() {
    assert_eq!(runs(&in_berlin(3600, "mon"), SPRING_S), ["03-29 22:30", "03-29 23:30", "03-30 00:30"]);
    assert_eq!(runs(&in_berlin(7 * DAY_S, "sat"), SPRING_S), ["03-28 01:30", "04-04 00:30", "04-11 00:30"]);
    assert_eq!(next_run_after(&in_berlin(DAY_S, "sat"), u64::MAX), u64::MAX);
}

#[test]
fn the_leader_plans_a_calendar_and_keeps_one_snapshot_of_each_day() {
    let mut settings = in_berlin(DAY_S, "mon-fri");
    settings.calendar.keep = [3, 0, 0];
    let first_s = next_run_after(&settings, Site::new().now_s + 10);
    let mut site = with_policy(settings);
    for _ in 0..4 {
        site.now_s += 60;
        (0..2).for_each(|_| run(&mut site));
        site.now_s += DAY_S;
    }
    assert_eq!(site.names(), ["db", "db-4", "db-6", "db-8"]);
    assert_eq!(site.state().policy_views()[0].policy.next_run_s, first_s);
}

#[test]
fn a_volume_without_a_recent_verified_backup_is_an_alert_whatever_the_cause() {
    let mut settings = in_berlin(DAY_S, "all");
    (settings.store, settings.verifies) = (Some("nas".to_owned()), true);
    let mut site = with_policy(settings);
    assert_eq!(site.codes(), [""; 0]);
    site.now_s += 2 * DAY_S;
    // This runner is too old to verify.
    run(&mut site);
    let own = protection(site.state(), None, site.now_s)[0];
    assert_eq!((own.backup_s.is_some(), own.verified_s, own.gap), (true, None, Some(Gap::BackupOverdue)));
    assert_eq!(site.codes(), ["backup_overdue"]);

    site.answer = |_| Some(TaskEvent::Verified);
    run(&mut site);
    site.answer = succeed;
    site.pass(3);
    assert_eq!(site.codes(), [""; 0]);
    assert_eq!(protection(site.state(), Some("other"), site.now_s), []);
}

#[test]
fn only_the_first_backup_after_a_loss_does_without_a_base() {
    let mut site = Site::new();
    for (has_lost, bases) in [(false, 0), (false, 1), (true, 0), (false, 1)] {
        site.live.world.state.doubt_backup_bases(|_| has_lost);
        site.answer = |_| None;
        site.start(JobOrder::Backup { volume: "db".into(), store: "nas".to_owned(), keep: None, is_new_store: false });
        site.pass(5);
        assert_eq!(site.backup_task().earlier.len(), bases);
        site.answer = succeed;
        site.pass(5);
    }
}

#[test]
fn backups_that_a_person_has_declared_lost_are_no_protection() {
    let mut site = Site::new();
    for is_new_store in [false, true] {
        site.start(JobOrder::Backup { volume: "db".into(), store: "nas".to_owned(), keep: None, is_new_store });
        site.pass(5);
        assert_eq!(protection(site.state(), None, site.now_s).is_empty(), is_new_store);
        site.answer = |_| None;
    }
}
