//! A hash of all that the stores of a thread ask for. A change that only moves code leaves it as it is.

use std::cell::Cell;

use sds_api::answer::Answer;
use sds_api::checksum::crc32c_append;
use sds_store::action::Action;
use sds_store::io::{DiskOp, DiskRequest};

thread_local!(static HASH: Cell<u32> = const { Cell::new(0) });

fn add(bytes: &[u8]) {
    HASH.set(crc32c_append(HASH.get(), bytes));
}

/// Payloads of answers are left out: the tests compare them with the model.
pub fn note(action: &Action) {
    match action {
        Action::Disk(DiskRequest { id, class, op: DiskOp::Write { offset, buffers, durable } }) => {
            add(format!("{id:?} {class:?} {offset} {durable}").as_bytes());
            buffers.iter().for_each(|buffer| add(buffer));
        }
        Action::Done { token, result: Ok(Answer::Read(_) | Answer::Captured(_) | Answer::Entry(_)) } => {
            add(&token.0.to_le_bytes());
        }
        Action::Pack(_) => add(b"pack"),
        other => add(format!("{other:?}").as_bytes()),
    }
}

/// The hash since the last call.
pub fn take() -> u32 {
    HASH.take()
}
