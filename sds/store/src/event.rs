//! Events of a store.
//!
//! A request is answered exactly once, by [`crate::action::Action::Done`] with its token, except [`Request::Commit`], which has no
//! answer. Requests take effect in the order in which they are handed in. Answers of different requests may come in any
//! order, except that appends of one placement group are answered in their order (I8).

use sds_api::store::{Request, Token};

use crate::io::DiskDone;
use crate::pack::PackDone;

/// What a store is told.
#[derive(Clone, Debug)]
pub enum Event {
    /// A request to the store.
    Request {
        /// Comes back with the answer.
        token: Token,
        request: Request,
    },
    /// A disk operation ended.
    Disk(DiskDone),
    /// A task of [`crate::action::Action::Pack`] ended.
    Packed(Box<PackDone>),
    /// Time has passed. Wanted every 10 to 100 ms while the store is open: pacing and idle work hang on it.
    Tick,
}
