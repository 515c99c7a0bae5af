//! Files of a log and messages between members are written, and read, as they were released. Recorded bytes never change; a
//! new record is made by `ASHLAR_RECORD=1 cargo test -p mdm-raft released`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use crate::files::{FileOp, SNAPSHOT, STABLE, recover};
use crate::identity::{Envelope, Payload, Refusal, SeenPeers, Start, StoreId};
use crate::log::LogWriter;
use crate::members::{Member, MemberStatus, Members, MembersChange};
use crate::message::{self, change_data, command_data};
use crate::snapshot::Snapshot;
use crate::stable::Stable;
use crate::{MdmId, MdmRole, SystemId};

const STORE: StoreId = StoreId(77);
const SYSTEM: SystemId = SystemId(0x0102_0304_0506_0708);

fn member(role: MdmRole, address: &str) -> Member {
    Member { store: StoreId(78), role, status: MemberStatus::Learner, addresses: vec![address.to_owned()] }
}

fn entries() -> Vec<Entry> {
    let votes = [
        MembersChange::Add { id: MdmId(3), member: member(MdmRole::TieBreaker, "10.0.0.3:9011") },
        MembersChange::Promote { id: MdmId(3) },
        MembersChange::Remove { id: MdmId(3) },
    ];
    let moved = MembersChange::SetAddresses { id: MdmId(2), addresses: vec!["10.0.0.2:9011".to_owned()] };
    let mut entries = vec![Entry::default(), Entry::default(), Entry::default()];
    entries[1].data = command_data(b"command").into();
    entries[2].data = change_data(&moved).into();
    entries.extend(votes.map(|change| {
        let mut entry = Entry { context: change.encode().into(), ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry
    }));
    for (entry, index) in entries.iter_mut().zip(11..) {
        (entry.index, entry.term) = (index, 5);
    }
    entries
}

fn snapshot() -> Snapshot {
    let members = Members::bootstrap(MdmId(2), member(MdmRole::Manager, "10.0.0.2:9011"));
    Snapshot { index: 10, term: 4, position: 0, members, state: Bytes::from_static(b"state") }
}

fn envelope(payload: Payload) -> Envelope {
    let start = Start { count: 3, nonce: 33 };
    let (from, to, position) = (MdmId(2), MdmId(3), 20);
    Envelope { system: SYSTEM, from, to, store: StoreId(78), start, start_position: 19, position, payload }
}

fn stable() -> Stable {
    let mut peers = SeenPeers::default();
    peers.classify(&snapshot().members, SYSTEM, &envelope(Payload::Here));
    let start = Start { count: 4, nonce: 44 };
    let (store, id, system) = (STORE, 1, SYSTEM.0);
    Stable { store, id, system, start, term: 5, vote: 2, commit: 12, position: 6, has_snapshot: true, peers }
}

fn log() -> BTreeMap<String, Bytes> {
    let (mut log, first) = LogWriter::create(STORE);
    let mut ops = vec![first];
    log.append(&entries(), 0, 1 << 20, &mut ops);
    let mut files: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for op in ops {
        match op {
            FileOp::Replace { file, bytes } => drop(files.insert(file, bytes.to_vec())),
            FileOp::ReplaceWithParts { file, parts } => drop(files.insert(file, parts.concat())),
            FileOp::Append { file, bytes } => files.get_mut(&file).unwrap().extend_from_slice(&bytes),
            FileOp::Sync { .. } | FileOp::Remove { .. } => {}
        }
    }
    files.into_iter().map(|(name, bytes)| (name, Bytes::from(bytes))).collect()
}

/// What is recorded under these names; the samples' own bytes where they are being recorded.
fn recorded(samples: &BTreeMap<String, Bytes>) -> BTreeMap<String, Bytes> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden/raft.txt");
    let hex = |bytes: &Bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let mut lines: BTreeMap<&str, String> =
        text.lines().filter_map(|line| line.split_once(' ')).map(|(name, hex)| (name, hex.to_owned())).collect();
    if std::env::var_os("ASHLAR_RECORD").is_some() {
        for (name, bytes) in samples {
            lines.entry(name).or_insert_with(|| hex(bytes));
        }
        let all: Vec<String> = lines.iter().map(|(name, hex)| format!("{name} {hex}\n")).collect();
        std::fs::write(&path, all.concat()).unwrap();
    }
    let byte = |text: &str, at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    let bytes = |text: &String| (0..text.len()).step_by(2).map(|at| byte(text, at)).collect();
    lines.iter().map(|(name, hex)| ((*name).to_owned(), bytes(hex))).collect()
}

#[test]
fn files_and_messages_are_read_and_written_as_they_were_released() {
    let mut samples = log();
    samples.insert(STABLE.to_owned(), stable().encode());
    samples.insert(SNAPSHOT.to_owned(), snapshot().encode_file(STORE));
    let refused = |reason| Payload::Refused { reason, start: Start { count: 3, nonce: 33 } };
    let envelopes = [
        ("envelope.raft", envelope(Payload::Raft(Bytes::from_static(b"message")))),
        ("envelope.here", envelope(Payload::Here)),
        ("envelope.other-system", envelope(refused(Refusal::OtherSystem))),
        ("envelope.other-store", envelope(refused(Refusal::OtherStore))),
        ("envelope.rolled-back", envelope(refused(Refusal::RolledBack))),
        ("envelope.removed", envelope(refused(Refusal::Removed))),
    ];
    samples.extend(envelopes.iter().map(|(name, envelope)| ((*name).to_owned(), envelope.encode())));
    let kinds = [
        MessageType::MsgAppend,
        MessageType::MsgAppendResponse,
        MessageType::MsgRequestVote,
        MessageType::MsgRequestVoteResponse,
        MessageType::MsgHeartbeat,
        MessageType::MsgHeartbeatResponse,
        MessageType::MsgTimeoutNow,
        MessageType::MsgRequestPreVote,
        MessageType::MsgRequestPreVoteResponse,
    ];
    let messages = kinds.map(|kind| {
        let mut message = Message { from: 2, to: 3, term: 5, log_term: 4, index: 10, commit: 9, ..Message::default() };
        (message.commit_term, message.reject_hint, message.reject) = (3, 8, true);
        message.context = Bytes::from_static(b"context");
        message.set_msg_type(kind);
        if kind == MessageType::MsgAppend {
            message.set_entries(entries().into());
        }
        message
    });
    let name = |message: &Message| format!("message.{:?}", message.get_msg_type());
    samples.extend(messages.iter().map(|message| (name(message), message::encode(message).unwrap())));

    let recorded = recorded(&samples);
    for (name, bytes) in &samples {
        assert_eq!(recorded.get(name), Some(bytes), "{name} is written otherwise than it was released");
    }
    for (name, envelope) in &envelopes {
        assert_eq!(Envelope::decode(&recorded[*name]).as_ref(), Ok(envelope));
    }
    for message in &messages {
        assert_eq!(message::decode(&recorded[&name(message)], 2, 3).as_ref(), Ok(message));
    }
    let recovered = recover(&recorded).unwrap().expect("a log");
    assert_eq!((&recovered.stable, &recovered.snapshot), (&stable(), &Some(snapshot())));
    assert_eq!(recovered.entries, entries());
}
