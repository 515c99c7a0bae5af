//! Requests of a suspect replica to its store: nothing that it does not know, and all that it must save.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use mdm_api::command::StoreVerdict;
use mdm_api::config::PgConfig;
use mdm_api::epoch::{Epoch, Nanos, Seq, Term, Version};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId, StoragePoolId};
use mdm_api::timing::Timing;
use sds_api::answer::Answer;
use sds_api::entry::{Entry, EntryBody};
use sds_api::peer::{PeerBody, PeerMessage};
use sds_api::store::Request;
use sds_replica::{
    Action, Context, Credits, Event, Identity, Leases, MemberLocation, Recovered, Replica, ResyncBudget,
    RetainedBudget, Urgency,
};

const PG: PgId = PgId { pool: StoragePoolId(1), index: 0 };
const OWN: DeviceId = DeviceId(10);
const PRIMARY: DeviceId = DeviceId(11);
const PROCESS: ProcessIncarnation = ProcessIncarnation(5);
const TERM: Term = Term(7);
const IDENTITY: Identity = Identity { pg: PG, device: OWN, server: SdsId(1), incarnation: PROCESS };

/// A replica that learns: its store committed 48 entries and could read back the first 13.
struct Learner {
    replica: Replica,
    context: Context,
    now: Nanos,
}

impl Learner {
    fn new() -> Self {
        let mut budget = ResyncBudget::default();
        (budget.slots, budget.is_open) = (2, true);
        let mut context = Context {
            background: Default::default(),
            leases: Leases::new(SdsId(1), PROCESS, Timing::DEFAULT, Nanos(0)),
            credits: Credits::default(),
            resync: BTreeMap::from([(PG.pool, budget)]),
            retained: RetainedBudget { limit: 1 << 20, used: 0 },
            fast_writes: sds_replica::FastWrites::On,
        };
        let entry = |seq| Entry {
            pg: PG,
            version: Version { term: Term(3), seq: Seq(seq) },
            identity: None,
            body: EntryBody::EpochStart { epoch: Epoch(3) },
        };
        let recovered = Recovered {
            promised: Term(3),
            state: None,
            committed: Seq(48),
            entries: (1..=13).map(entry).collect(),
            verdict: StoreVerdict::Suspect,
        };
        let replica = Replica::new(IDENTITY, Some(recovered), &mut context);
        Self { replica, context, now: Nanos(1_000_000_000) }
    }

    /// The next start, of a device of which the store says nothing bad any more.
    fn restarted(mut self, state: (Seq, Bytes)) -> Replica {
        let committed = state.0;
        let recovered =
            Recovered { promised: TERM, state: Some(state), committed, entries: vec![], verdict: StoreVerdict::Clean };
        self.replica.close(&mut self.context);
        Replica::new(IDENTITY, Some(recovered), &mut self.context)
    }

    /// What the store is asked, in order. Everything that it is asked is done at once.
    fn step(&mut self, event: Event) -> Vec<Request> {
        let (mut asked, mut events) = (Vec::new(), vec![event]);
        while let Some(event) = events.pop() {
            let mut actions = Vec::new();
            self.replica.step(self.now, event, &mut self.context, &mut actions);
            for action in actions {
                if let Action::Store { token, request } = action {
                    asked.push(request);
                    events.insert(0, Event::Store { token, result: Ok(Answer::Done) });
                }
            }
        }
        asked
    }

    fn primary_sends(&mut self, body: PeerBody) -> Vec<Request> {
        let incarnation = ProcessIncarnation(6);
        self.step(Event::Peer(PeerMessage {
            pg: PG,
            term: TERM,
            from: PRIMARY,
            to: OWN,
            incarnation,
            to_incarnation: PROCESS,
            body,
        }))
    }

    fn configure(&mut self, config: PgConfig) -> Vec<Request> {
        let location = |device, server, incarnation| MemberLocation {
            device,
            server: SdsId(server),
            incarnation,
            is_down: false,
            is_stalled: false,
            is_hard_disk: false,
        };
        let locations = vec![location(OWN, 1, PROCESS), location(PRIMARY, 2, ProcessIncarnation(6))];
        self.step(Event::Config { config, min_isr: 1, urgency: Urgency::LastCopy, locations })
    }

    fn follow(&mut self) {
        self.configure(led_by_another());
        self.step(Event::PeerConnected { device: PRIMARY, incarnation: ProcessIncarnation(6) });
        self.primary_sends(PeerBody::Activate { ask: 1, epoch: Epoch(8) });
    }
}

fn led_by_another() -> PgConfig {
    PgConfig {
        pg: PG,
        epoch: Epoch(8),
        term: TERM,
        primary: Some(PRIMARY),
        primary_incarnation: ProcessIncarnation(6),
        previous_certified_dead: false,
        transfer_target: None,
        rest_given_up: false,
        extra: Default::default(),
        isr: vec![PRIMARY],
        learners: vec![OWN],
    }
}

/// The state of a primary as of the first entry of its term, without sessions.
fn state_of(through: Version) -> Bytes {
    let mut out = vec![1, 0];
    out.put_u64_le(through.term.0);
    out.put_u64_le(through.seq.0);
    out.put_u32_le(2);
    for (term, first) in [(3, 1), (through.term.0, through.seq.0)] {
        out.put_u64_le(term);
        out.put_u64_le(first);
    }
    out.put_u32_le(0);
    out.into()
}

// Found by simulation: the state as of entry 13 let nothing of the journal go, was asked for again and again, and filled it.
#[test]
fn a_suspect_replica_saves_no_state_of_its_own() {
    let mut learner = Learner::new();
    assert_eq!(learner.step(Event::WantState), []);
    learner.follow();
    assert_eq!(learner.step(Event::WantState), []);
}

// Found by simulation: a full device waited for units that were free but for the journal, whose tail waited for this.
#[test]
fn a_suspect_replica_that_follows_a_stream_saves_the_state_that_came_with_it() {
    let mut learner = Learner::new();
    learner.follow();
    let through = Version { term: TERM, seq: Seq(49) };
    learner.primary_sends(PeerBody::Reset { stream: 1, through, state: state_of(through) });
    let asked = learner.step(Event::WantState);
    assert!(matches!(asked[..], [Request::SaveState { through: Seq(49), .. }]), "{asked:?}");
}

#[test]
fn what_a_suspect_store_may_hold_beyond_what_could_be_read_is_void_before_the_stream_begins() {
    let mut learner = Learner::new();
    learner.follow();
    let through = Version { term: TERM, seq: Seq(49) };
    let asked = learner.primary_sends(PeerBody::Reset { stream: 1, through, state: state_of(through) });
    let is_truncation = |request: &Request| matches!(request, Request::Truncate { after: Seq(48), .. });
    let is_state = |request: &Request| matches!(request, Request::SaveState { through: Seq(49), .. });
    assert!(asked.iter().any(is_truncation), "{asked:?}");
    assert!(asked.iter().position(is_truncation) < asked.iter().position(is_state), "{asked:?}");
    assert!(asked.iter().any(is_state), "{asked:?}");
}

#[test]
fn a_stream_from_before_what_a_suspect_store_knows_as_committed_starts_from_nothing() {
    let mut learner = Learner::new();
    learner.follow();
    let through = Version { term: TERM, seq: Seq(20) };
    let asked = learner.primary_sends(PeerBody::Reset { stream: 1, through, state: state_of(through) });
    assert!(matches!(asked.first(), Some(Request::ForgetPg { .. })), "{asked:?}");
}

/// The state in the one request to save one.
fn saved(asked: Vec<Request>) -> (Seq, Bytes) {
    let mut states = asked.into_iter().filter_map(|request| match request {
        Request::SaveState { through, state, .. } => Some((through, state)),
        _ => None,
    });
    let state = states.next().expect("a state is saved");
    assert_eq!(states.next(), None);
    state
}

// Found by simulation: a copy that had been made anew did not lead after a restart, since others on its device had not been.
#[test]
fn a_copy_stays_in_doubt_by_its_own_state_until_it_is_made_anew() {
    let mut learner = Learner::new();
    assert!(!learner.replica.keeps_its_doubt());
    let state = saved(learner.step(Event::SaveDoubt));
    assert!(learner.replica.keeps_its_doubt());
    assert_eq!(learner.step(Event::SaveDoubt), []);
    assert!(learner.restarted(state).is_suspect());

    let begin = |learner: &mut Learner| {
        learner.follow();
        let through = Version { term: TERM, seq: Seq(49) };
        saved(learner.primary_sends(PeerBody::Reset { stream: 1, through, state: state_of(through) }))
    };
    let mut learner = Learner::new();
    let state = begin(&mut learner);
    assert!(learner.restarted(state).is_suspect(), "its layers are not known to be what their versions say");
    let mut learner = Learner::new();
    begin(&mut learner);
    let state = saved(learner.step(Event::SaveDoubt));
    assert!(learner.replica.keeps_its_doubt());
    assert!(learner.restarted(state).is_suspect());

    let mut learner = Learner::new();
    begin(&mut learner);
    let state = saved(learner.primary_sends(PeerBody::Complete { stream: 1, number: 1 }));
    let restarted = learner.restarted(state);
    assert!(restarted.is_complete() && !restarted.is_suspect());
}

#[test]
fn the_only_copy_leads_in_doubt_if_the_rest_is_given_up_and_keeps_all_that_it_could_read() {
    for rest_given_up in [false, true] {
        let alone = PgConfig {
            primary: Some(OWN),
            primary_incarnation: PROCESS,
            isr: vec![OWN],
            learners: vec![],
            rest_given_up,
            extra: Default::default(),
            ..led_by_another()
        };
        let mut learner = Learner::new();
        let asked = learner.configure(alone);
        assert_eq!(learner.replica.role().leads(), rest_given_up);
        assert_eq!(learner.replica.is_suspect(), !rest_given_up);
        if rest_given_up {
            let is_void = |request: &Request| matches!(request, Request::Truncate { after: Seq(48), .. });
            assert!(asked.iter().any(is_void), "what lies beyond is no order: {asked:?}");
            let (through, _) = saved(asked);
            assert!(through > Seq(48), "the order goes on beyond all that the store knows");
        } else {
            assert_eq!(asked, []);
        }
    }
}
