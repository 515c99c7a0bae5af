//! Locked snapshots: no role can remove or change them until the lock expires, so they survive when everything else is deleted.
//!
//! A SuperUser can end a lock early, but only after a delay, so that a stolen account is noticed before the snapshots are gone.

use mdm_api::command::AdminCommand;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::footprint::Use;
use mdm_api::limits::{LOCK_NOTICE_S, LOCK_S_MAX};
use mdm_api::model::{LOCK_LABEL, Volume};
use mdm_api::roles::{self, Actor, Attempt, span};

use super::refuse;
use crate::replicated::state::State;

/// When a lock of that value ends, if it is one. `+90` is 90 seconds from now.
fn end(value: &str, now_s: u64) -> Option<u64> {
    match value.strip_prefix('+') {
        Some(span) => now_s.checked_add(span.parse().ok()?),
        None => value.parse().ok(),
    }
}

/// Refuses to remove a locked snapshot. That holds for all actors, and under all log rules.
pub(super) fn check_unlocked(volume: &Volume, at_s: u64) -> Result<(), CommandError> {
    roles::check(roles::lock_role(volume, at_s), volume, Attempt::new(Actor::User, Use::Remove, 0))
}

/// The value of a lock as it is kept.
pub(super) fn lock(name: &str, is_read_only: bool, value: &str, at_s: u64) -> Result<String, CommandError> {
    let Some(until) = end(value, at_s) else {
        let message = format!("'{value}' is not a valid time for label '{LOCK_LABEL}'");
        return refuse(ErrorCode::InvalidArgument, message, "give seconds since 1970, or +SECONDS from now");
    };
    if !is_read_only {
        let message = format!("'{name}' is writable and cannot be locked");
        return refuse(ErrorCode::InvalidArgument, message, "create a locked snapshot of it with --locked-for");
    }
    Ok(until.to_string())
}

/// The same for a volume that may be locked already: then only for longer, unless `may_shorten`.
pub(super) fn lock_again(volume: &Volume, value: &str, at_s: u64, may_shorten: bool) -> Result<String, CommandError> {
    let kept = if value.is_empty() { String::new() } else { lock(&volume.name, volume.is_read_only(), value, at_s)? };
    let until: Option<u64> = kept.parse().ok();
    let leaves_notice = until.is_some_and(|until| until >= at_s.saturating_add(LOCK_NOTICE_S));
    if volume.locked_until() > until && !(may_shorten && leaves_notice) {
        check_unlocked(volume, at_s)?;
    }
    Ok(kept)
}

impl State {
    /// True if the command would end a lock earlier, which is a SuperUser's to do.
    pub fn shortens_lock(&self, command: &AdminCommand, now_s: u64) -> bool {
        let AdminCommand::LabelVolume { volume, key, value } = command else { return false };
        let locked = self.find_volume(volume).ok().filter(|_| key == LOCK_LABEL).and_then(Volume::locked_until);
        locked.is_some_and(|until| until > now_s && end(value, now_s).is_none_or(|end| end < until))
    }
}

/// Refuses to lock a snapshot for longer than anybody can mean.
pub(crate) fn check_span(value: &str, now_s: u64) -> Result<(), CommandError> {
    if end(value, now_s).is_some_and(|end| end > now_s.saturating_add(LOCK_S_MAX)) {
        let message = format!("A snapshot can be locked for at most {}", span(LOCK_S_MAX));
        return refuse(ErrorCode::InvalidArgument, message, "give a shorter time, such as 30d");
    }
    Ok(())
}
