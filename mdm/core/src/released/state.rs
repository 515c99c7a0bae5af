//! A state in which every table has something.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::audit::AuditLine;
use mdm_api::command::{CommandAnswer, Severity};
use mdm_api::disk::DiskLabel;
use mdm_api::epoch::Revision;
use mdm_api::ids::DeviceId;

use super::messages::answers;
use super::records;
use super::records::{PG, text};
use crate::replicated::apply::copies::Growing;
use crate::replicated::events::{Events, Receiver};
use crate::replicated::mutes::{MuteRecord, Mutes};
use crate::replicated::state::{
    Appointment, Changes, Devices, Given, IdAllocator, JoinStatus, JoinToken, PgRecord, Recent, Registration,
    Replacement, State, SystemRecord, Trust, UserRecord,
};

fn one<K: Ord, V>(key: K, value: V) -> BTreeMap<K, V> {
    BTreeMap::from([(key, value)])
}

pub(super) fn full() -> State {
    let system = SystemRecord {
        system: records::system(),
        authority_certificate_pem: text("certificate"),
        authority_key_pem: text("authority's key"),
        join_token_hash: [6; 32],
    };
    let pg = PgRecord {
        config: records::pg(),
        appointed_at: Revision(30),
        leader: Some(Appointment { device: DeviceId(8), incarnation: records::pg().primary_incarnation }),
        earlier_leases_over: true,
        uncertain: one(DeviceId(13), Revision(29)),
        suspects: BTreeSet::from([DeviceId(14)]),
        replacing: Some(Replacement { from: DeviceId(13), to: DeviceId(14) }),
        new_copies: BTreeSet::new(),
        is_doubled: false,
        is_crowded: false,
    };
    let registration =
        Registration { nonces: vec![61, 62], refused: vec![(DeviceId(17), text("why"))], removing: true };
    let mut changes = Changes::default();
    for (key, revision) in records::keys().into_iter().zip(1..) {
        changes.touch(key, Revision(revision));
    }
    changes.add_tombstone(mdm_api::map::MapKey::Device(DeviceId(18)), Revision(40));
    let (mut recent_admin, mut recent_daemon) = (Recent::default(), Recent::default());
    for (answer, id) in answers().into_iter().zip(1..) {
        recent_admin.put(id, answer, 100);
    }
    recent_daemon.put(u128::MAX, CommandAnswer::Done, 100);
    State {
        revision: Revision(40),
        ids: IdAllocator::new(records::system().id),
        system: Some(system),
        mdms: one(records::mdm().id, records::mdm()),
        domains: one(records::domain().id, records::domain()),
        fault_sets: one(records::fault_set().id, records::fault_set()),
        pools: one(records::pool().id, records::pool()),
        sds: one(records::sds().id, records::sds()),
        registrations: one(records::sds().id, registration),
        devices: Devices::from(one(records::device().id, records::device())),
        sdcs: one(records::sdc().id, records::sdc()),
        volumes: one(records::volume().id, records::volume()).into(),
        mappings: one((records::volume().id, records::sdc().id), records::mapping()),
        pgs: one(PG, pg).into(),
        keys: one(records::key().id, records::key()),
        users: one(records::user().id, UserRecord::new(records::user(), text("$argon2id$"))),
        changes,
        recent_admin,
        recent_daemon,
        // What came later has a sample of its own: here it is left out, as the first release left it out.
        ..State::default()
    }
}

/// What the state has besides since it was released.
pub(super) fn trust() -> Trust {
    Trust {
        certificates: one(6, Given { holds: vec![90, 91], at_s: 1_700_000_000, turn: 1 }),
        replaced: one(records::key().id, 1_700_000_001),
        turn: 1,
        authorities: 2,
        cross_pem: text("by the one before"),
        former_pem: Some(text("certificate")),
        accepted_from: Default::default(),
    }
}

/// With what came after the first release.
pub(super) fn later() -> State {
    let mut state = full();
    state.audit.push(records::audit_line());
    state.ended_sessions = one(50, 1_700_001_800);
    state
}

/// Join tokens and who has joined.
pub(super) fn tokens() -> State {
    let token = JoinToken { made: super::commands::new_token(), used_by: vec![6, 9] };
    let join_status = BTreeMap::from([(6, JoinStatus::Joined(token.id())), (9, JoinStatus::Reset)]);
    State { log_rules: 1, tokens: one(token.id(), token), join_status, ..State::default() }
}

/// The session of a long task.
pub(super) fn tasks() -> State {
    State { log_rules: 7, task_sessions: one(51, super::commands::task_session()), ..State::default() }
}

/// Events, and a line of the audit that is counted with them.
pub(super) fn events() -> State {
    let event = records::event();
    let key = (event.alert.code.clone(), event.alert.object.clone());
    let events = Events {
        last: 8,
        open: one(key, event.alert.severity),
        kept: [event].into(),
        sent: one(Receiver::Webhook, 7),
        ..Events::default()
    };
    let mut state = State { log_rules: 3, events, ..State::default() };
    state.audit.push(AuditLine { number: 8, ..records::audit_line() });
    state
}

/// With a mute, and one that has ended.
pub(super) fn muted() -> State {
    let objects = one(text("SDS sds1"), Severity::Warning);
    let mutes = Mutes {
        active: vec![MuteRecord { code: text("sds_away"), objects, is_for_all: true, until_s: 1_700_003_600 }],
        ended: one((text("mdm_away"), text("MDM mdm1")), Severity::Critical),
        silent_events: [7].into(),
    };
    State { log_rules: 8, events: Events { mutes, ..Events::default() }, ..State::default() }
}

/// With the time of its last change.
pub(super) fn timed() -> State {
    State { log_rules: 7, changed_s: 1_700_000_000, ..State::default() }
}

/// With a pool that is getting another copy, and a device that takes the place of another one.
pub(super) fn growing() -> State {
    let growing = one(records::pool().id, Growing { from: 2, min_isr: 2 });
    State { log_rules: 7, growing, replaced: one(DeviceId(13), DeviceId(8)), ..State::default() }
}

/// With what is printed on a disk.
pub(super) fn labelled() -> State {
    State { log_rules: 7, disks: one(DeviceId(8), DiskLabel::new("PM9A3", "S64", "Slot 3")), ..State::default() }
}

/// With what came of a comparison of copies.
pub(super) fn compared() -> State {
    State { log_rules: 7, comparisons: one(records::pool().id, records::comparison()), ..State::default() }
}

#[test]
fn a_state_has_its_version_before_it() {
    let state = full();
    let bytes = state.to_bytes();
    assert_eq!(bytes[0], 1);
    assert_eq!(bytes[1..], mdm_api::msgpack::to_vec(&state));
    assert_eq!(State::from_bytes(&bytes).unwrap(), state);
    let bytes = tokens().to_bytes();
    assert_eq!(bytes[0], 2, "the first release would drop the tokens");
    assert_eq!(State::from_bytes(&bytes).unwrap(), tokens());
    let bytes = events().to_bytes();
    assert_eq!(bytes[0], 3, "a release without events would drop them");
    assert_eq!(State::from_bytes(&bytes).unwrap(), events());
    let bytes = tasks().to_bytes();
    assert_eq!(bytes[0], 6, "a release without sessions of tasks would drop them");
    assert_eq!(State::from_bytes(&bytes).unwrap(), tasks());
    let bytes = timed().to_bytes();
    assert_eq!(bytes[0], 6, "a release without the time would drop it");
    assert_eq!(State::from_bytes(&bytes).unwrap(), timed());
    assert_eq!(growing().to_bytes()[0], 6, "a release that cannot do this would drop it");
}
