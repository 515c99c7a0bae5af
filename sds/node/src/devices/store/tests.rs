//! Requests on their way into a store that lies in memory.
#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use bytes::Bytes;
use mdm_api::epoch::{Epoch, Term, Version};
use mdm_api::ids::{DeviceId, DeviceIncarnation, SystemId};
use rig::Medium;
use rig::disk::Disk;
use sds_api::answer::Answer;
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::LayerContent;
use sds_store::format::FormatParameters;
use sds_store::open::OpenParameters;

use super::*;

const SIZE: u64 = 16 << 20;

fn opened() -> (OpenStore, Disk) {
    let (system, device, incarnation) = (SystemId(1), DeviceId(2), DeviceIncarnation(3));
    let (mut medium, journal_bytes) = (Disk::blank(SIZE), Some(1 << 20));
    let parameters =
        FormatParameters { system, device, incarnation, size_bytes: SIZE, salt: 4, journal_bytes, force: false };
    medium.format(parameters).unwrap();
    let opened = medium.open(OpenParameters { size_bytes: SIZE, ..OpenParameters::default() }).unwrap();
    (OpenStore::new(opened.store), medium)
}

/// The answers to replicas, in order, once the disk has nothing more to do.
fn answers(store: &mut OpenStore, medium: &mut Disk, out: &mut Vec<Outcome>) -> Vec<u64> {
    store.upkeep(Nanos(0), out);
    while !store.disk_requests.is_empty() {
        let done = medium.at_once(store.disk_requests.remove(0));
        store.disk(Nanos(0), done, out);
        store.begin_slice();
        while store.upkeep(Nanos(0), out) {}
    }
    let answer = |outcome| match outcome {
        Outcome::Durable { token, .. } | Outcome::Replica { token, result: Ok(Answer::Done), .. } => Some(token.0),
        Outcome::Failed { reason } => panic!("{reason}"),
        _ => None,
    };
    out.drain(..).filter_map(answer).collect()
}

fn append(pg: PgId, seq: u64) -> Request {
    let version = Version { term: Term(1), seq: Seq(seq) };
    let body = EntryBody::EpochStart { epoch: Epoch(1) };
    Request::Append { entries: vec![Entry { pg, version, identity: None, body }] }
}

#[test]
fn what_is_asked_for_a_group_that_is_being_forgotten_is_for_its_next_life() {
    let (mut store, mut medium) = opened();
    let (pg, now, mut out) = (PgId::default(), Nanos(0), Vec::new());
    // Its pool goes, and is there anew before the store has let go of it. What the replica before was to be told, the new one
    // is not.
    store.submit(now, pg, Token(2), append(pg, 5), &mut out);
    store.forget(now, pg, &mut out);
    store.submit(now, pg, Token(1), Request::Promise { pg, term: Term(1) }, &mut out);
    store.submit(now, pg, Token(2), append(pg, 1), &mut out);
    assert!(!out.iter().any(|outcome| matches!(outcome, Outcome::Durable { .. } | Outcome::Replica { .. })));
    assert_eq!(answers(&mut store, &mut medium, &mut out), [1, 2]);
    // A replica begins anew, and is dropped at once: of what it wanted between, nothing is done.
    store.submit(now, pg, Token(3), Request::ForgetPg { pg }, &mut out);
    store.submit(now, pg, Token(4), Request::Promise { pg, term: Term(2) }, &mut out);
    store.submit(now, pg, Token(5), Request::ForgetPg { pg }, &mut out);
    store.submit(now, pg, Token(6), append(pg, 1), &mut out);
    assert_eq!(answers(&mut store, &mut medium, &mut out), [3, 5, 6]);
}

#[test]
fn a_state_waits_only_for_what_it_speaks_of() {
    let pg = PgId::default();
    let install = || Request::Install { pg, layer: LayerKey::default(), content: LayerContent::default() };
    let state = Request::SaveState { pg, through: Seq(5), state: Bytes::new() };
    let passes = |held: Vec<Request>| may_pass(&held.into_iter().map(|request| (Token(0), request)).collect(), &state);
    assert!(passes(vec![append(pg, 6), install(), append(pg, 7)]));
    assert!(!passes(vec![append(pg, 5), install()]));
    assert!(!passes(vec![install(), Request::Promise { pg, term: Term(2) }]));
}
