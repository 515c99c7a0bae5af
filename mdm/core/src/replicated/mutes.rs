//! Mutes: alerts that notify nobody for a time.
//!
//! A mute covers alerts as they were when it began. Their events are still recorded, but only the log server gets them. When a mute
//! ends, each of its alerts gets an event that says whether it still holds. All of this is replicated, so any leader continues it.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::audit::clip;
use mdm_api::command::{AdminCommand, Alert, CommandAnswer, CommandResult, Severity, SystemView};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::mute::{MUTE_S_MAX, Mute};
use mdm_api::text::span;
use serde::{Deserialize, Serialize};

use crate::replicated::events::AlertKey;
use crate::replicated::names::named;
use crate::replicated::state::State;

/// Alerts that can be muted at a time. Every view of the system lists them.
const MUTED_MAX: usize = 1024;

/// What one command has muted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MuteRecord {
    pub(crate) code: String,
    /// The objects, with the severities that their alerts had.
    pub(crate) objects: BTreeMap<String, Severity>,
    /// The command named no object, so a further one ends the mute.
    pub(crate) is_for_all: bool,
    pub(crate) until_s: u64,
}

impl MuteRecord {
    fn covers(&self, code: &str, object: &str) -> bool {
        self.code == code && self.objects.contains_key(object)
    }

    fn is_ended_by(&self, alert: &Alert) -> bool {
        self.code == alert.code
            && self.objects.get(&alert.object).map_or(self.is_for_all, |muted| alert.severity > *muted)
    }
}

/// The mutes, and their effect on events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mutes {
    pub(crate) active: Vec<MuteRecord>,
    /// Alerts whose mute has ended, and that have had no event since.
    pub(crate) ended: BTreeMap<AlertKey, Severity>,
    /// Numbers of the kept events that notify nobody.
    pub(crate) silent_events: BTreeSet<u64>,
}

impl Mutes {
    pub(crate) fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn covers(&self, code: &str, object: &str) -> bool {
        self.active.iter().any(|mute| mute.covers(code, object))
    }

    /// True if the alert is worse than a mute allows.
    pub(crate) fn is_worse(&self, alert: &Alert) -> bool {
        self.active.iter().any(|mute| mute.is_ended_by(alert))
    }

    /// Ends the mutes whose time is over, and those for which one of these alerts is too bad.
    pub(crate) fn update(&mut self, begun: &[Alert], now_s: u64) {
        self.end(|mute| mute.until_s <= now_s || begun.iter().any(|alert| mute.is_ended_by(alert)));
    }

    fn end(&mut self, is_meant: impl Fn(&MuteRecord) -> bool) {
        let ended: Vec<MuteRecord> = self.active.extract_if(.., |mute| is_meant(mute)).collect();
        for MuteRecord { code, objects, .. } in ended {
            for (object, severity) in objects {
                if !self.covers(&code, &object) {
                    self.ended.insert((code.clone(), object), severity);
                }
            }
        }
    }
}

/// Completes a command to mute with the alerts that it means: only the leader knows them. `current` gives all alerts.
pub fn resolve(mut command: AdminCommand, current: impl FnOnce() -> Vec<Alert>) -> AdminCommand {
    if let AdminCommand::MuteAlert { code, object, found, .. } = &mut command {
        let mut own: Vec<Alert> = current().into_iter().filter(|alert| alert.code == *code).collect();
        // If an object has two alerts with one code, the worse one counts.
        own.sort_by_key(|alert| alert.severity);
        let own = own.into_iter().map(|alert| (alert.object, alert.severity)).collect();
        *found = select(own, object.as_deref()).into_iter().take(MUTED_MAX + 1).collect();
    }
    command
}

/// The objects that a user's text means: the whole object, such as `SDS sds2`, or a name in it. Letter case matters only where an
/// object matches exactly.
fn select(mut objects: BTreeMap<String, Severity>, text: Option<&str>) -> BTreeMap<String, Severity> {
    match text {
        None => {}
        Some(text) if objects.contains_key(text) => objects.retain(|object, _| object == text),
        Some(text) if objects.keys().any(|object| words(object).any(|word| word == text)) => {
            objects.retain(|object, _| words(object).any(|word| word == text));
        }
        Some(text) => {
            objects.retain(|object, _| words(object).chain([&**object]).any(|it| it.eq_ignore_ascii_case(text)))
        }
    }
    objects
}

fn words(object: &str) -> impl Iterator<Item = &str> {
    object.split(' ').map(|word| word.trim_end_matches(','))
}

/// Refuses a selection that is empty or ambiguous. `kind`: `current` or `muted`.
fn check_selection(
    kind: &str,
    code: &str,
    object: Option<&str>,
    found: &BTreeMap<String, Severity>,
) -> Result<(), CommandError> {
    let of = object.map(|object| format!(" for '{}'", clip(object))).unwrap_or_default();
    if found.is_empty() {
        let message = format!("There is no {kind} alert '{}'{of}", clip(code));
        let remedy = "`scli alert list` shows each alert's object, and its code in parentheses";
        return Err(CommandError::new(ErrorCode::NotFound, message, remedy));
    }
    if object.is_some() && found.len() > 1 {
        let remedy = format!("name one of {}", named(found.keys().map(|object| format!("'{object}'"))));
        return Err(CommandError::new(
            ErrorCode::InvalidArgument,
            format!("There are several alerts '{code}'{of}"),
            remedy,
        ));
    }
    Ok(())
}

/// Marks a line that sums up alerts as muted if all of them are. `current` gives all alerts, and is called only if that can matter.
pub fn mark_summaries(view: &mut SystemView, current: impl FnOnce() -> Vec<Alert>) {
    let can_be = |line: &&Alert| !view.is_muted(line) && view.mutes.iter().any(|mute| mute.code == line.code);
    let lines: Vec<Alert> = view.alerts.iter().filter(can_be).cloned().collect();
    if lines.is_empty() {
        return;
    }
    let all = current();
    let has =
        |list: &[Alert], one: &Alert| list.iter().any(|other| other.code == one.code && other.object == one.object);
    for Alert { severity, code, object, .. } in lines.into_iter().filter(|line| !has(&all, line)) {
        let summed =
            all.iter().filter(|alert| alert.severity == severity && alert.code == code && !has(&view.alerts, alert));
        let ends: Option<Vec<u64>> = summed.map(|alert| view.muted_until_s(alert)).collect();
        if let Some(until_s) = ends.into_iter().flatten().min() {
            view.mutes.push(Mute { code, object, severity, until_s });
        }
    }
}

impl State {
    /// The mute of each muted alert.
    pub fn mutes(&self) -> Vec<Mute> {
        let each = self.events.mutes.active.iter().flat_map(|MuteRecord { code, objects, until_s, .. }| {
            objects.iter().map(|(object, severity)| Mute {
                code: code.clone(),
                object: object.clone(),
                severity: *severity,
                until_s: *until_s,
            })
        });
        each.collect()
    }

    /// True if the time of a mute is over. The next [`NoteAlerts`](crate::LeaderCommand::NoteAlerts) ends it.
    pub fn has_expired_mute(&self, now_s: u64) -> bool {
        self.events.mutes.active.iter().any(|mute| mute.until_s <= now_s)
    }

    pub(crate) fn mute_alert(
        &mut self,
        code: &str,
        object: Option<&str>,
        found: &BTreeMap<String, Severity>,
        for_s: u64,
        at_s: u64,
    ) -> CommandResult {
        if !(1..=MUTE_S_MAX).contains(&for_s) {
            let message = format!("A mute must last between 1 s and {}", span(MUTE_S_MAX));
            return Err(CommandError::new(ErrorCode::InvalidArgument, message, "use a duration such as 12h or 7d"));
        }
        check_selection("current", code, object, found)?;
        let (mutes, is_for_all) = (&mut self.events.mutes, object.is_none());
        let is_replaced = |old: &MuteRecord| {
            old.code == code && (is_for_all || !old.is_for_all && old.objects.keys().eq(found.keys()))
        };
        let others: usize = mutes.active.iter().filter(|old| !is_replaced(old)).map(|old| old.objects.len()).sum();
        if others + found.len() > MUTED_MAX {
            let message = format!("At most {MUTED_MAX} alerts can be muted at a time");
            return Err(CommandError::new(ErrorCode::TooMany, message, "name an object, or unmute other alerts"));
        }
        let mute = MuteRecord {
            code: code.to_owned(),
            objects: found.clone(),
            is_for_all,
            until_s: at_s.saturating_add(for_s),
        };
        mutes.end(is_replaced);
        mutes.ended.retain(|(code, object), _| !mute.covers(code, object));
        // Earlier events may still wait for a slow receiver.
        let earlier = self.events.kept.iter().filter(|event| mute.covers(&event.alert.code, &event.alert.object));
        mutes.silent_events.extend(earlier.map(|event| event.number));
        mutes.active.push(mute);
        Ok(CommandAnswer::Done)
    }

    pub(crate) fn unmute_alert(&mut self, code: &str, object: Option<&str>) -> CommandResult {
        let mutes = &mut self.events.mutes;
        let own = mutes.active.iter().filter(|mute| mute.code == code);
        let found = select(own.flat_map(|mute| mute.objects.clone()).collect(), object);
        check_selection("muted", code, object, &found)?;
        let is_meant = |mute: &MuteRecord| found.keys().any(|object| mute.covers(code, object));
        if object.is_some() && mutes.active.iter().any(|mute| is_meant(mute) && mute.objects.len() > 1) {
            let message = format!("The alert '{code}' is muted for several objects together");
            let remedy = format!("leave out the object: `scli alert unmute {code}`");
            return Err(CommandError::new(ErrorCode::WrongState, message, remedy));
        }
        mutes.end(is_meant);
        Ok(CommandAnswer::Done)
    }
}

#[cfg(test)]
mod tests;
