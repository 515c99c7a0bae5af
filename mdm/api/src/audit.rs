//! The audit: who asked for a change, and the lines that are kept of it.

use serde::{Deserialize, Serialize};

use crate::error::CommandError;
use crate::text::steers;

/// Who asked for a change, and from where.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct By {
    /// A person's account, or a daemon as people call it: `SDS sds1`. No account has a name of that form.
    pub account: String,
    /// The IP address that was called from; empty if it is not known.
    pub address: String,
}

/// An object that a change was about. Its name is the one that it had before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditObject {
    /// What it is: `volume`.
    #[serde(rename = "k")]
    pub kind: String,
    /// Its id; 0: there was no such object.
    #[serde(rename = "i", default, skip_serializing_if = "is_zero")]
    pub id: u64,
    /// Its name, or what it was called in the request.
    #[serde(rename = "n")]
    pub name: String,
}

/// One change that somebody asked for. The names of its fields are short, as thousands of lines are in every snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditLine {
    /// When: seconds since 1970.
    #[serde(rename = "t")]
    pub at_s: u64,
    /// The account or daemon.
    #[serde(rename = "u")]
    pub account: String,
    /// The IP address that it called from; empty if it is not known.
    #[serde(rename = "a")]
    pub address: String,
    /// What was asked for: `remove_volume`.
    #[serde(rename = "c")]
    pub action: String,
    /// What it was about, the main thing first.
    #[serde(rename = "o", default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<AuditObject>,
    /// What else is worth knowing, such as a new name; never a secret.
    #[serde(rename = "d", default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// Why it was refused; empty: it was done.
    #[serde(rename = "r", default, skip_serializing_if = "String::is_empty")]
    pub refusal: String,
    /// Its number, counted together with [events](crate::event::Event); 0: written down by an earlier release.
    #[serde(rename = "s", default, skip_serializing_if = "is_zero")]
    pub number: u64,
    /// The project that the account was limited to.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

/// Longest text in a line, in bytes.
const TEXT_BYTES_MAX: usize = 160;

impl AuditLine {
    /// Something that was done.
    pub fn new(by: By, at_s: u64, action: &str) -> Self {
        let By { account, address } = by;
        let (objects, detail, refusal) = Default::default();
        Self { at_s, account, address, action: action.to_owned(), objects, detail, refusal, number: 0, project: None }
    }

    /// The same, refused.
    pub fn refused(self, error: &CommandError) -> Self {
        Self { refusal: clip(&error.message), ..self }
    }
}

/// A text as a line has it: of bounded length, and one that moves no cursor.
pub fn clip(text: &str) -> String {
    let end = (0..=text.len().min(TEXT_BYTES_MAX)).rev().find(|end| text.is_char_boundary(*end));
    text[..end.unwrap_or(0)].chars().map(|c| if steers(c) { ' ' } else { c }).collect()
}

/// Which lines are wanted. What is left out does not matter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditFilter {
    /// Of this account or daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// About this object, by id or name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// Of so many seconds until now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within_s: Option<u64>,
}

impl AuditFilter {
    /// True if the line is wanted at that time.
    pub fn wants(&self, line: &AuditLine, now_s: u64) -> bool {
        let is_meant = |object: &AuditObject, text: &str| {
            object.name == text || (object.id != 0 && text.eq_ignore_ascii_case(&format!("{:016x}", object.id)))
        };
        self.account.as_ref().is_none_or(|account| *account == line.account)
            && self.object.as_ref().is_none_or(|text| line.objects.iter().any(|object| is_meant(object, text)))
            && self.within_s.is_none_or(|within_s| line.at_s >= now_s.saturating_sub(within_s))
    }
}

fn is_zero(id: &u64) -> bool {
    *id == 0
}
