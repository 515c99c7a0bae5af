//! Muted alerts: how they are listed, and what receivers get.

use mdm_api::command::{AdminCommand, Severity};
use mdm_api::error::ErrorCode;
use mdm_api::mute::MUTE_S_MAX;
use mdm_core::events::{Entry, Receiver};
use mdm_node::Event;

use crate::refused;
use crate::system::System;

const CODE: &str = "sds_away";
const NOTHING: [&str; 0] = [];
/// A server is missed, and that is recorded.
const NOTICED_MS: u64 = 8000;

fn mute(code: &str, object: Option<&str>, for_s: u64) -> AdminCommand {
    // The leader does not believe what a caller puts here.
    let found = [("SDS sds9".to_owned(), Severity::Critical)].into();
    AdminCommand::MuteAlert { code: code.to_owned(), object: object.map(str::to_owned), for_s, found }
}

fn unmute(object: Option<&str>) -> AdminCommand {
    AdminCommand::UnmuteAlert { code: CODE.to_owned(), object: object.map(str::to_owned) }
}

fn about_servers(entries: &[Entry]) -> Vec<String> {
    let own = entries.iter().filter_map(|entry| match entry {
        Entry::Event(event) if event.alert.code == CODE => Some(format!("{} {}", event.alert.object, event.state())),
        _ => None,
    });
    own.collect()
}

/// Delivers what waits for the webhook.
fn notified(system: &mut System) -> Vec<String> {
    let to = Receiver::Webhook;
    let entries = system.world.node(system.leader).entries_for(to, 0);
    if let Some(last) = entries.last() {
        system.world.step(system.leader, Event::EntriesSent { to, through: last.number() });
        system.run(200);
    }
    about_servers(&entries)
}

/// For each listed alert about a server, whether it is muted.
fn muted(system: &mut System) -> Vec<bool> {
    let view = system.view();
    view.alerts.iter().filter(|alert| alert.code == CODE).map(|alert| view.is_muted(alert)).collect()
}

fn set_alive(system: &mut System, server: usize, is_alive: bool) {
    system.servers[server].is_alive = is_alive;
    system.run(NOTICED_MS);
}

fn without_first_server(mut system: System) -> System {
    system.world.send_entries_to(Receiver::Webhook);
    system.run(62_000);
    set_alive(&mut system, 0, false);
    assert_eq!(notified(&mut system), ["SDS sds1 begun"]);
    system
}

#[test]
fn a_muted_alert_reaches_only_the_log_server_until_it_is_unmuted() {
    let mut system = without_first_server(System::new());
    system.admin(mute(CODE, Some("sds1"), 3600));
    let line = system.world.node(system.leader).state().last_audited().unwrap().clone();
    assert_eq!(
        [&line.account, &line.action, &line.objects[0].name, &line.detail],
        ["admin", "mute_alert", CODE, "sds1, for 3600 s"]
    );
    set_alive(&mut system, 0, true);
    set_alive(&mut system, 0, false);
    assert_eq!(muted(&mut system), [true]);
    assert_eq!(notified(&mut system), NOTHING);
    let logged = system.world.node(system.leader).state().entries_for(Receiver::Syslog, line.number, 64);
    assert_eq!(about_servers(&logged), ["SDS sds1 over", "SDS sds1 begun"]);
    system.admin(unmute(Some("SDS sds1")));
    assert_eq!(muted(&mut system), [false]);
    system.run(NOTICED_MS);
    assert_eq!(notified(&mut system), ["SDS sds1 begun"]);
}

#[test]
fn the_next_leader_keeps_a_mute_and_notifies_once_when_its_time_is_over() {
    let mut system = without_first_server(System::with_three_managers());
    system.admin(mute(CODE, Some("sds1"), 40));
    system.change_leader();
    system.run(NOTICED_MS);
    assert_eq!(muted(&mut system), [true]);
    assert_eq!(notified(&mut system), NOTHING);
    system.run(90_000);
    assert_eq!(muted(&mut system), [false]);
    assert_eq!(notified(&mut system), ["SDS sds1 begun"]);
}

#[test]
fn the_next_leader_notifies_if_the_leader_dies_just_after_a_mute_has_ended() {
    let mut system = without_first_server(System::with_three_managers());
    system.admin(mute(CODE, None, 3600));
    system.admin(unmute(None));
    system.change_leader();
    system.run(NOTICED_MS);
    assert_eq!(notified(&mut system), ["SDS sds1 begun"]);
}

#[test]
fn a_further_object_is_notified_and_ends_a_mute_that_names_no_object() {
    for (object, told) in [(Some("sds1"), &["SDS sds2 begun"][..]), (None, &["SDS sds2 begun", "SDS sds1 begun"])] {
        let mut system = without_first_server(System::new());
        system.admin(mute(CODE, object, 3600));
        set_alive(&mut system, 1, false);
        system.run(NOTICED_MS);
        assert_eq!(muted(&mut system), [object.is_some(), false]);
        assert_eq!(notified(&mut system), told);
    }
}

#[test]
fn a_line_that_sums_up_alerts_is_muted_only_if_all_of_them_are() {
    let mut system = System::new();
    (3..=8).for_each(|number| system.add_server(number));
    (0..7).for_each(|server| set_alive(&mut system, server, false));
    system.admin(mute(CODE, Some("sds6"), 3600));
    assert_eq!(muted(&mut system), [false; 6]);
    system.admin(mute(CODE, Some("sds7"), 3600));
    assert_eq!(muted(&mut system), [false, false, false, false, false, true]);
    system.admin(mute(CODE, None, 3600));
    assert_eq!(muted(&mut system), [true; 6]);
}

#[test]
fn a_wrong_code_object_or_time_is_refused_and_audited() {
    let mut system = without_first_server(System::new());
    let wrong_time = "A mute must last between 1 s and 30 days";
    for (command, code, text) in [
        (mute("sds_awya", None, 60), ErrorCode::NotFound, "There is no current alert 'sds_awya'"),
        (mute(CODE, Some("sd"), 60), ErrorCode::NotFound, "There is no current alert 'sds_away' for 'sd'"),
        (mute(CODE, Some("sds2"), 60), ErrorCode::NotFound, "There is no current alert 'sds_away' for 'sds2'"),
        (mute(CODE, None, 0), ErrorCode::InvalidArgument, wrong_time),
        (mute(CODE, None, MUTE_S_MAX + 1), ErrorCode::InvalidArgument, wrong_time),
        (unmute(None), ErrorCode::NotFound, "There is no muted alert 'sds_away'"),
    ] {
        let asked = system.ask(command);
        system.run(200);
        assert_eq!(refused(system.answer(asked)), code, "{text}");
        assert_eq!(system.world.node(system.leader).state().last_audited().unwrap().refusal, text);
    }
    assert_eq!(system.view().mutes, []);
}
