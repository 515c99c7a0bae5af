//! Questions that people ask before they do something, and the leader's answers.

use serde::{Deserialize, Serialize};

use crate::command::ObjectRef;

/// What people have in mind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Plan {
    /// To stop servers, managers, clients or whole hosts for a while.
    Stop,
    /// To remove devices or servers, whose data is moved away first.
    Remove,
    /// To lose devices or servers for good.
    Lose,
}

/// May that be done?
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// What would be done.
    pub plan: Plan,
    /// To which objects, all at once.
    pub objects: Vec<ObjectRef>,
}

/// An answer, with its reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advice {
    /// True if it may be done.
    pub may: bool,
    /// The answer in a sentence.
    pub message: String,
    /// What it means, and what to do.
    pub findings: Vec<Finding>,
}

/// One thing to know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What it is about, in a word or two.
    pub title: String,
    /// It, in one or more sentences.
    pub text: String,
}

impl Finding {
    /// The title of a new risk that a "yes" brings.
    pub const RISK: &str = "Risk";

    /// One thing to know.
    pub fn new(title: &str, text: impl Into<String>) -> Self {
        Self { title: title.to_owned(), text: text.into() }
    }
}

/// Whether the copies of a storage pool fit on its other servers after a server or a fault set is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Healing {
    /// They do.
    Possible,
    /// All servers together need so many bytes more, each in proportion to what it has.
    NeedsBytes(u64),
    /// Too few fault units would be left for the copies.
    NeedsServer,
}
