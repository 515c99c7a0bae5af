//! The leader's checks of the names, labels and other texts that a command stores.

use std::num::NonZeroUsize;

use mdm_api::address::host_of;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::footprint::Footprint;
use mdm_api::labels::{Label, Values};
use mdm_api::nvme::check_nqn;
use mdm_api::text::steers;
use mdm_api::verbs::parse_size;

use super::refuse;
use crate::State;
use crate::replicated::apply::lock;

pub(super) fn check(state: &State, footprint: &Footprint<'_>, now_s: u64) -> Result<(), CommandError> {
    footprint.nqn.map_or(Ok(()), check_nqn)?;
    footprint.names.iter().try_for_each(|name| check_name(name))?;
    footprint.password_hash.map_or(Ok(()), check_hash)?;
    if let Some(address) = footprint.public_address.filter(|address| is_wildcard(address)) {
        let message = format!("Other hosts cannot connect to {address}");
        return refuse(
            ErrorCode::InvalidArgument,
            message,
            "give one of the addresses that `ip address` shows on its host",
        );
    }
    footprint.texts.iter().try_for_each(|(what, text)| check_text(what, text))?;
    footprint.labels.iter().try_for_each(|(key, value)| check_label(state, key, value, now_s))
}

fn check_label(state: &State, key: &str, value: &str, now_s: u64) -> Result<(), CommandError> {
    check_text("label", value)?;
    let invalid = |remedy: String| {
        refuse(ErrorCode::InvalidArgument, format!("'{value}' is not a valid value for label '{key}'"), remedy)
    };
    match Label::of(key).values {
        _ if value.is_empty() => Ok(()),
        Values::OneOf(words) if !words.contains(&value) => {
            invalid(format!("give {}, in lower case", words.join(" or ")))
        }
        Values::Count if value.parse::<NonZeroUsize>().is_err() => invalid("give a whole number above 0".to_owned()),
        Values::Size if !parse_size(value).is_ok_and(|bytes| bytes > 0) => {
            invalid("give a size such as 100GiB".to_owned())
        }
        Values::Time => lock::check_span(value, now_s),
        Values::Policies => check_policy_names(state, value),
        _ => Ok(()),
    }
}

/// A misspelt option `policy` would leave a volume without snapshots or backups.
fn check_policy_names(state: &State, names: &str) -> Result<(), CommandError> {
    let is_unknown = |name: &&str| state.policies.values().all(|record| record.policy.name != *name);
    names.split(',').filter(|name| !name.is_empty()).find(is_unknown).map_or(Ok(()), |name| {
        refuse(ErrorCode::InvalidArgument, format!("There is no policy '{name}'"), "`scli policy list` shows all")
    })
}

/// Beyond [`crate::apply()`]'s rules: names become names of files and links.
pub(super) fn check_name(name: &str) -> Result<(), CommandError> {
    match name {
        "." | ".." => {
            refuse(ErrorCode::NameInvalid, format!("'{name}' is not a valid name"), "include a letter or a digit")
        }
        _ => Ok(()),
    }
}

/// How every password is hashed: argon2id with 19 MiB and 2 rounds. A check obeys the costs that a hash names, so one with
/// others could take all memory of every manager.
pub(super) const PASSWORD_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$";

/// True for a password's hash that costs what it should.
pub fn is_password_hash(hash: &str) -> bool {
    let parts = hash.strip_prefix(PASSWORD_HASH).and_then(|rest| rest.split_once('$'));
    let is_base64 = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte));
    parts.is_some_and(|(salt, hash)| {
        (11..=64).contains(&salt.len()) && hash.len() == 43 && is_base64(salt) && is_base64(hash)
    })
}

fn check_hash(hash: &str) -> Result<(), CommandError> {
    if is_password_hash(hash) {
        return Ok(());
    }
    let message = "Unsupported password hash".to_owned();
    refuse(ErrorCode::InvalidArgument, message, "set the password with `scli` from this release")
}

fn is_wildcard(address: &str) -> bool {
    [address, host_of(address)].iter().any(|host| ["0.0.0.0", "[::]"].contains(host)) || address == "::"
}

/// What is shown on terminals moves no cursor there.
pub(super) fn check_text(what: &str, text: &str) -> Result<(), CommandError> {
    if text.chars().any(steers) {
        let message = format!("The {what} {text:?} contains control characters");
        return refuse(ErrorCode::InvalidArgument, message, "remove them");
    }
    Ok(())
}

pub(super) fn printable(text: String) -> String {
    text.chars().map(|c| if steers(c) { ' ' } else { c }).collect()
}
