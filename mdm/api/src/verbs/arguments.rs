//! Arguments of verbs: their kinds, and the values given, checked.

use std::collections::BTreeMap;

use super::Verb;
use super::quantities::{parse_rate, parse_size, parse_span, parse_time_of_day};
use crate::calendar::{Weekdays, Zone};
use crate::command::ObjectRef;
use crate::error::{CommandError, ErrorCode};
use crate::ids::Guid;
use crate::invite::Invited;
use crate::limits::{NAME_BYTES_MAX, OBJECT_BYTES_MAX, TEXT_BYTES_MAX};

/// An argument.
#[derive(Clone, Copy)]
pub struct Argument {
    /// Its name, as in `--size`.
    pub name: &'static str,
    /// What it takes.
    pub kind: Kind,
    /// True if it must be given.
    pub required: bool,
    /// True if it is given by position, not by name.
    pub positional: bool,
    /// True if it may be given several times.
    pub repeated: bool,
    /// One line of help.
    pub help: &'static str,
}

/// What an argument takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A new name.
    Name,
    /// Any text of at most so many bytes.
    Text(usize),
    /// An object, by id or name.
    Object,
    /// A size: `512MiB`, `10GiB`, `1TiB`; a bare number is GiB.
    Size,
    /// A span of time: `90s`, `30min`, `12h`, `7d`.
    Span,
    /// A whole number.
    Number {
        /// The least.
        min: u64,
        /// The most.
        max: u64,
    },
    /// `host:port`.
    Address,
    /// A path on the server.
    Path,
    /// A host's GUID.
    Guid,
    /// Who may join by a token: `sds:NAME` and the like.
    Invited,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// Given or not.
    Flag,
    /// Hours and minutes, perhaps with a time zone: `02:30`, `02:30 UTC`.
    TimeOfDay,
    /// An IPv4 or IPv6 address, without a port.
    Ip,
    /// Days of the week, such as `mon-fri`.
    Weekdays,
    /// The IANA name of a time zone.
    TimeZone,
    /// Bytes per second: `100MiB`, `100MB/s`.
    Rate,
}

impl Kind {
    /// A good value, for tests and examples.
    pub const fn sample(self) -> &'static str {
        match self {
            Self::Name | Self::Text(_) | Self::Object => "thing",
            Self::Size | Self::Rate => "8GiB",
            Self::Span => "12h",
            Self::Number { .. } => "2",
            Self::Address => "10.0.0.1:7072",
            Self::Path => "/dev/sdb",
            Self::Guid => "271BAD82-08EE-44F2-A2B1-7E2787C27BE1",
            Self::Invited => "sds:thing",
            Self::Choice(words) => words[0],
            Self::Flag => "true",
            Self::TimeOfDay => "02:30",
            Self::Weekdays => "mon-fri",
            Self::TimeZone => "Europe/Berlin",
            Self::Ip => "10.0.0.1",
        }
    }

    /// The longest value, in bytes.
    const fn bytes_max(self) -> usize {
        match self {
            Self::Name => NAME_BYTES_MAX,
            Self::Text(most) => most,
            Self::Address | Self::Path => TEXT_BYTES_MAX,
            _ => OBJECT_BYTES_MAX,
        }
    }

    fn check(self, name: &str, value: &str) -> Result<(), CommandError> {
        // What is too long is not repeated.
        let (bytes, most) = (value.len(), self.bytes_max());
        if bytes > most && self == Self::Name {
            let message = format!("The given name exceeds the allowed length of {most} characters.");
            return Err(CommandError::new(
                ErrorCode::NameTooLong,
                message,
                format!("--{name} is {bytes} bytes long: shorten it"),
            ));
        }
        if bytes > most {
            return Err(invalid(format!("--{name} is too long: {bytes} bytes"), format!("use at most {most} bytes")));
        }
        let bad = |what: &str| Err(invalid(format!("--{name} {value}"), what.to_owned()));
        match self {
            Self::Size => parse_size(value).map(drop),
            Self::Rate => parse_rate(value).map(drop),
            Self::Span => parse_span(value).map(drop),
            Self::TimeOfDay => parse_time_of_day(value).map(drop),
            Self::Weekdays => Weekdays::parse(value).map(drop),
            Self::TimeZone => Zone::find(Some(value.trim())).map(drop),
            Self::Number { min, max } => match value.parse::<u64>() {
                Ok(number) if (min..=max).contains(&number) => Ok(()),
                _ => bad(&format!("give a whole number from {min} to {max}")),
            },
            Self::Guid if value.parse::<Guid>().is_err() => {
                bad("give a GUID such as 271BAD82-08EE-44F2-A2B1-7E2787C27BE1")
            }
            Self::Ip if value.parse::<core::net::IpAddr>().is_err() => {
                bad("give an IP address without a port, such as 10.0.0.1 or fd00::1")
            }
            Self::Invited => value.parse::<Invited>().map(drop),
            Self::Choice(words) if !words.contains(&value) => bad(&format!("choose one of {}", words.join(", "))),
            Self::Address => match value.rsplit_once(':') {
                Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => Ok(()),
                _ => bad("give an address as host:port"),
            },
            Self::Path if !value.starts_with('/') => bad("give an absolute path"),
            Self::Name | Self::Text(_) | Self::Object | Self::Path if value.is_empty() => bad("must not be empty"),
            _ => Ok(()),
        }
    }
}

pub(super) fn invalid(message: String, remedy: String) -> CommandError {
    CommandError::new(ErrorCode::InvalidArgument, message, remedy)
}

/// The values given for a verb's arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values {
    values: BTreeMap<&'static str, Vec<String>>,
}

impl Values {
    /// Gives a value.
    pub fn set(&mut self, name: &'static str, value: String) {
        self.values.entry(name).or_default().push(value);
    }

    /// Checks every value against its argument, and that what is required is there.
    pub fn check(&self, verb: &Verb) -> Result<(), CommandError> {
        for argument in verb.arguments {
            let given = self.values.get(argument.name).map_or(&[][..], Vec::as_slice);
            if argument.required && given.is_empty() {
                return Err(invalid(format!("--{} is missing", argument.name), argument.help.to_owned()));
            }
            if given.len() > 1 && !argument.repeated {
                return Err(invalid(format!("--{} is given twice", argument.name), "give it once".to_owned()));
            }
            for value in given {
                argument.kind.check(argument.name, value)?;
            }
        }
        Ok(())
    }

    fn first(&self, name: &str) -> Option<&str> {
        self.values.get(name).and_then(|values| values.first()).map(String::as_str)
    }

    /// A text that was required.
    pub fn text(&self, name: &str) -> String {
        self.first(name).unwrap_or_default().to_owned()
    }

    /// A text, if given.
    pub fn text_opt(&self, name: &str) -> Option<String> {
        self.first(name).map(str::to_owned)
    }

    /// All texts.
    pub fn texts(&self, name: &str) -> Vec<String> {
        self.values.get(name).cloned().unwrap_or_default()
    }

    /// An object that was required.
    pub fn object(&self, name: &str) -> ObjectRef {
        ObjectRef(self.text(name))
    }

    /// An object, if given.
    pub fn object_opt(&self, name: &str) -> Option<ObjectRef> {
        self.first(name).map(ObjectRef::from)
    }

    /// A number, 0 if not given.
    pub fn number(&self, name: &str) -> Result<u64, CommandError> {
        match self.first(name) {
            None => Ok(0),
            Some(text) => {
                text.parse().map_err(|_| invalid(format!("--{name} {text}"), "give a whole number".to_owned()))
            }
        }
    }

    /// A size in bytes.
    pub fn size(&self, name: &str) -> Result<u64, CommandError> {
        parse_size(&self.text(name))
    }

    /// A flag.
    pub fn flag(&self, name: &str) -> bool {
        self.first(name).is_some_and(|value| value != "false")
    }

    /// A GUID.
    pub fn guid(&self, name: &str) -> Result<Guid, CommandError> {
        self.text(name).parse().map_err(|error| invalid(format!("{error}"), "give the host's GUID".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_is_too_long_is_refused_with_the_greatest_length() {
        let refused = |noun: &str, verb: &str, name: &'static str, bytes: usize| {
            let verb = super::super::find(noun, verb).unwrap();
            let mut values = Values::default();
            for argument in verb.arguments.iter().filter(|argument| argument.required || argument.name == name) {
                let value = if argument.name == name { "x".repeat(bytes) } else { argument.kind.sample().to_owned() };
                values.set(argument.name, value);
            }
            values.check(verb).err()
        };
        assert_eq!(refused("volume", "add", "name", 31), None);
        assert_eq!(refused("volume", "add", "name", 32).unwrap().code, ErrorCode::NameTooLong);
        assert_eq!(refused("volume", "label", "value", 255), None);
        for (noun, verb, name, most) in [("volume", "label", "value", "255"), ("volume", "map", "sdc", "255")] {
            let error = refused(noun, verb, name, 60_000).unwrap();
            assert!(error.remedy.contains(most) && error.to_string().len() < 200, "{error}");
        }
    }

    #[test]
    fn a_bad_value_names_the_argument_and_what_it_takes() {
        let mut values = Values::default();
        values.set("volume", "v".to_owned());
        values.set("sdc", "s".to_owned());
        values.set("access", "write".to_owned());
        let error = values.check(super::super::find("volume", "map").unwrap()).unwrap_err();
        assert!(error.to_string().contains("--access write"), "{error}");
    }
}
