//! The process of a metadata manager without threads and sockets, for tests and benchmarks. Its disk answers at once. Its caller
//! supplies time and connections.

use std::collections::BTreeMap;

use bytes::Bytes;
use mdm_api::command::NewAuthority;
use mdm_api::control::LOG_RULES;
use mdm_api::epoch::Nanos;
use mdm_api::ids::SystemId;
use mdm_node::{Action, Clock, CreateSystem, Event, Node, join_secret_hash};
use mdm_raft::FileOp;

pub const SYSTEM: SystemId = SystemId(0x0123_4567_89ab_cdef);
/// That of the system's first token, for hosts.
pub const JOIN_SECRET: &str = "invited";
/// That of every account.
pub const PASSWORD: &str = "right";

/// The order for a new system.
pub fn create_system() -> CreateSystem {
    CreateSystem {
        system: SYSTEM,
        name: "s".to_owned(),
        authority_certificate_pem: "certificate".to_owned(),
        authority_key_pem: "key".to_owned(),
        mdm_name: "mdm1".to_owned(),
        mdm_address: "h1:6611".to_owned(),
        mdm_peer_address: "h1:9011".to_owned(),
        mdm_store_id: 101,
        admin_password_hash: "$argon2id$hash".to_owned(),
        join_token_hash: join_secret_hash(JOIN_SECRET),
        log_rules: LOG_RULES,
    }
}

/// The clock of one step. Its randomness follows from `number`.
pub fn clock(now: Nanos, number: u64) -> Clock {
    let mut seed = [7; 32];
    seed[..8].copy_from_slice(&number.to_le_bytes());
    Clock { now, wall_s: 1_700_000_000 + now.0 / 1_000_000_000, seed }
}

/// A running manager.
pub struct Process {
    pub node: Node,
    files: Option<BTreeMap<String, Vec<u8>>>,
}

/// What has become of an action.
pub enum Served {
    /// It is done, and this event says so.
    Here(Event),
    /// It needs a connection or another process.
    Elsewhere(Action),
}

impl Process {
    /// `files`: those that the node was opened from.
    pub fn new(node: Node, files: &BTreeMap<String, Bytes>) -> Self {
        Self { node, files: Some(files.iter().map(|(name, bytes)| (name.clone(), bytes.to_vec())).collect()) }
    }

    /// One that never starts again, so that its log takes no memory.
    pub fn without_files(node: Node) -> Self {
        Self { node, files: None }
    }

    /// Ends it, and returns the files that it leaves.
    pub fn kill(self) -> BTreeMap<String, Bytes> {
        self.files.into_iter().flatten().map(|(name, bytes)| (name, bytes.into())).collect()
    }

    /// Carries out an action that concerns only this process.
    pub fn carry_out(&mut self, action: Action) -> Served {
        Served::Here(match action {
            Action::Persist { id, ops } => {
                if let Some(files) = &mut self.files {
                    ops.into_iter().for_each(|op| execute(files, op));
                }
                Event::Persisted(id)
            }
            Action::Save(order) => Event::Saved { index: order.index, state: order.run() },
            Action::Digest(order) => Event::Digested { index: order.index, digest: order.digest() },
            Action::CheckPassword { key, user, password, .. } => {
                let right = user.is_some() && password == PASSWORD;
                Event::PasswordChecked { key, user, right }
            }
            Action::MakeAuthority { key, request_id, number, .. } => {
                let [certificate_pem, key_pem, cross_pem] =
                    ["certificate", "key", "cross"].map(|part| format!("{part} {number}"));
                let authority = Ok(Box::new(NewAuthority { number, certificate_pem, key_pem, cross_pem }));
                Event::AuthorityMade { key, request_id, authority }
            }
            other => return Served::Elsewhere(other),
        })
    }
}

fn execute(files: &mut BTreeMap<String, Vec<u8>>, op: FileOp) {
    match op {
        FileOp::Append { file, bytes } => {
            files.get_mut(&file).expect("appended to a file that exists").extend_from_slice(&bytes)
        }
        FileOp::Sync { .. } => {}
        FileOp::Replace { file, bytes } => drop(files.insert(file, bytes.to_vec())),
        FileOp::ReplaceWithParts { file, parts } => drop(files.insert(file, parts.concat())),
        FileOp::Remove { file } => drop(files.remove(&file)),
    }
}
