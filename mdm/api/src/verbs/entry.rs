//! Short forms for the entries of the table of verbs.

use super::arguments::{Argument, Kind, Values};
use super::quantities::parse_span;
use super::{Call, Verb};
use crate::command::AdminCommand as Admin;
use crate::error::{CommandError, ErrorCode as E};
use crate::model::UserRole;

pub(super) type Made = Result<Call, CommandError>;

pub(super) const fn required(name: &'static str, kind: Kind, help: &'static str) -> Argument {
    Argument { name, kind, required: true, positional: false, repeated: false, help }
}

pub(super) const fn optional(name: &'static str, kind: Kind, help: &'static str) -> Argument {
    Argument { name, kind, required: false, positional: false, repeated: false, help }
}

/// The object that the verb is about: by position, by id or name.
pub(super) const fn target(name: &'static str, help: &'static str) -> Argument {
    Argument { name, kind: Kind::Object, required: true, positional: true, repeated: false, help }
}

pub(super) const NAME: Argument = required("name", Kind::Name, "Name: up to 31 letters, digits and = + / . _ -");
pub(super) const NEW_NAME: Argument =
    required("new-name", Kind::Name, "The new name: up to 31 letters, digits and = + / . _ -");

pub(super) const SINCE: Argument =
    optional("since", Kind::Span, "Only entries newer than this, such as 30min, 12h or 7d");

/// Seconds of [`SINCE`], if it is given.
pub(super) fn since(v: &Values) -> Result<Option<u64>, CommandError> {
    v.text_opt(SINCE.name).map(|text| parse_span(&text)).transpose()
}

pub(super) const MONITOR: UserRole = UserRole::Monitor;
pub(super) const CONFIGURE: UserRole = UserRole::Configure;
pub(super) const ADMINISTRATOR: UserRole = UserRole::Administrator;
pub(super) const SECURITY: UserRole = UserRole::Security;

pub(super) const fn verb(
    noun: &'static str,
    verb: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
    role: UserRole,
    errors: &'static [E],
    make: fn(&Values) -> Made,
) -> Verb {
    Verb { noun, verb, aliases: &[], about, arguments, role, errors, make }
}

pub(super) const fn list(noun: &'static str, about: &'static str) -> Verb {
    list_by(noun, about, &[super::lists::SORT])
}

/// A list with filters.
pub(super) const fn list_by(noun: &'static str, about: &'static str, arguments: &'static [Argument]) -> Verb {
    verb(noun, "list", about, arguments, MONITOR, &[], |_| Ok(Call::List))
}

pub(super) const fn show(
    noun: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
    errors: &'static [E],
) -> Verb {
    verb(noun, "show", about, arguments, MONITOR, errors, |v| Ok(Call::Show(v.object("object"))))
}

pub(super) fn change(command: Admin) -> Made {
    Ok(Call::Change(command))
}
