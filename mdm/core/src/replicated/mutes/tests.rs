//! Promises of mutes, on alerts that are given directly.

use mdm_api::command::Severity::{Critical, Warning};

use super::*;
use crate::replicated::events::{Entry, Receiver};
use crate::replicated::limits::EVENTS_MAX;

const CODE: &str = "device_failed";

fn failed(server: usize, severity: Severity) -> Alert {
    let object = format!("device disk1 of SDS sds{server}");
    Alert { severity, code: CODE.to_owned(), object, message: "Failed".to_owned(), remedy: "replace it".to_owned() }
}

/// Mutes from time 0 to 100.
fn mute(state: &mut State, object: Option<&str>, current: &[Alert]) -> CommandResult {
    let asked = AdminCommand::MuteAlert {
        code: CODE.to_owned(),
        object: object.map(str::to_owned),
        for_s: 100,
        found: BTreeMap::new(),
    };
    let AdminCommand::MuteAlert { found, for_s, .. } = resolve(asked, || current.to_vec()) else {
        panic!("another command")
    };
    state.mute_alert(CODE, object, &found, for_s, 0)
}

/// Records the alerts as the leader does, and gives the notifications that follow: the severity, and whether it is over.
fn look(state: &mut State, current: &[Alert], at_s: u64) -> Vec<(Severity, bool)> {
    let before = state.last_entry();
    for _ in 0..2 {
        let (begun, over) = state.alert_changes(current);
        state.note_alerts(&begun, &over, at_s).unwrap();
    }
    let told = state.entries_for(Receiver::Webhook, before, 64).into_iter().map(|entry| match entry {
        Entry::Event(event) => (event.alert.severity, event.is_over),
        Entry::Audit(line) => panic!("{line:?}"),
    });
    told.collect()
}

#[test]
fn a_higher_severity_ends_the_mute_for_good_and_a_lower_one_does_not() {
    let mut state = State::default();
    mute(&mut state, Some("sds1"), &[failed(1, Warning)]).unwrap();
    assert_eq!(look(&mut state, &[failed(1, Warning)], 1), []);
    assert_eq!(look(&mut state, &[failed(1, Critical)], 2), [(Critical, false)]);
    assert_eq!(look(&mut state, &[failed(1, Warning)], 3), [(Warning, false)]);
    mute(&mut state, Some("sds1"), &[failed(1, Critical)]).unwrap();
    assert_eq!(look(&mut state, &[failed(1, Critical)], 4), []);
    assert_eq!(look(&mut state, &[failed(1, Warning)], 5), []);
}

#[test]
fn an_alert_that_comes_and_goes_stays_muted_and_its_end_is_told_once_after_the_mute() {
    let (mut state, current) = (State::default(), [failed(1, Warning)]);
    look(&mut state, &current, 0);
    mute(&mut state, None, &current).unwrap();
    assert_eq!(state.entries_for(Receiver::Webhook, 0, 64), [], "an event that still waited is muted too");
    for _ in 0..EVENTS_MAX {
        assert_eq!([look(&mut state, &current, 1), look(&mut state, &[], 1)], [[], []]);
    }
    assert_eq!(state.events.mutes.silent_events.len(), EVENTS_MAX);
    assert_eq!(look(&mut state, &[], 100), [(Warning, true)]);
    assert_eq!(state.entries_for(Receiver::Webhook, 0, 1).len(), 1, "muted events do not hold up later ones");
    assert_eq!(look(&mut state, &[], 101), []);
}

#[test]
fn a_mute_that_is_renewed_notifies_nobody() {
    let (mut state, current) = (State::default(), [failed(1, Warning)]);
    for object in [Some("sds1"), Some("disk1"), None, None] {
        mute(&mut state, object, &current).unwrap();
        assert_eq!((look(&mut state, &current, 1), state.mutes().len()), (vec![], 1));
    }
}

#[test]
fn an_object_is_found_in_any_letter_case() {
    for text in ["SDS1", "Device Disk1 of sds sds1"] {
        let mut state = State::default();
        mute(&mut state, Some(text), &[failed(0, Warning), failed(1, Warning)]).unwrap();
        assert_eq!(state.mutes().into_iter().map(|mute| mute.object).collect::<Vec<_>>(), [failed(1, Warning).object]);
        state.unmute_alert(CODE, Some(text)).unwrap();
    }
}

#[test]
fn what_is_ambiguous_or_too_much_is_refused_and_changes_nothing() {
    let mut state = State::default();
    let many: Vec<Alert> = (0..=MUTED_MAX).map(|server| failed(server, Warning)).collect();
    let refusal = mute(&mut state, Some("disk1"), &many[..2]).unwrap_err();
    assert_eq!(refusal.remedy, "name one of 'device disk1 of SDS sds0', 'device disk1 of SDS sds1'");
    assert_eq!(mute(&mut state, None, &many).unwrap_err().code, ErrorCode::TooMany);
    assert_eq!(state, State::default());
    mute(&mut state, None, &many[1..]).unwrap();
    assert_eq!(state.unmute_alert(CODE, Some("sds1")).unwrap_err().code, ErrorCode::WrongState);
    assert_eq!(state.mutes().len(), MUTED_MAX);
}

#[test]
fn a_muted_alert_is_not_mailed_until_its_mute_ends() {
    let (mut state, current) = (State::default(), [failed(1, Warning)]);
    let mailed = |state: &State| (state.unmuted_events(0).len(), state.unmuted_alerts().len());
    look(&mut state, &current, 0);
    assert_eq!(mailed(&state), (1, 1));
    mute(&mut state, None, &current).unwrap();
    assert_eq!(mailed(&state), (0, 0));
    look(&mut state, &current, 100);
    assert_eq!(mailed(&state), (1, 1));
}
