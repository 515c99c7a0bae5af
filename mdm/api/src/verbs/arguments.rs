//! Arguments of verbs: their kinds, and the values given, checked.

use std::collections::BTreeMap;

use super::Verb;
use crate::calendar::{Weekdays, Zone};
use crate::command::ObjectRef;
use crate::error::{CommandError, ErrorCode};
use crate::ids::Guid;
use crate::invite::Invited;
use crate::limits::{NAME_BYTES_MAX, OBJECT_BYTES_MAX, TEXT_BYTES_MAX};

/// An argument.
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
#[non_exhaustive]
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
    /// Hours and minutes in UTC: `02:30`.
    TimeOfDay,
    /// An IPv4 or IPv6 address, without a port.
    Ip,
    /// Days of the week, such as `mon-fri`.
    Weekdays,
    /// The IANA name of a time zone.
    TimeZone,
}

impl Kind {
    /// A good value, for tests and examples.
    pub const fn sample(self) -> &'static str {
        match self {
            Self::Name | Self::Text(_) | Self::Object => "thing",
            Self::Size => "8GiB",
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

/// Bytes of a size in words. A bare number is GiB, as in ScaleIO. All units are powers of 1,024, also `GB`, as in ScaleIO and
/// Docker. The size is not rounded.
pub fn parse_size(text: &str) -> Result<u64, CommandError> {
    let bad = || invalid(format!("'{text}' is not a size"), "write it like 512MiB, 10GiB or 2TiB".to_owned());
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 = text[..digits].parse().map_err(|_| bad())?;
    let unit: u64 = match text[digits..].trim().to_ascii_lowercase().as_str() {
        "b" => 1,
        "k" | "kb" | "ki" | "kib" => 1 << 10,
        "m" | "mb" | "mi" | "mib" => 1 << 20,
        "" | "g" | "gb" | "gi" | "gib" => 1 << 30,
        "t" | "tb" | "ti" | "tib" => 1 << 40,
        "p" | "pb" | "pi" | "pib" => 1 << 50,
        _ => return Err(bad()),
    };
    number.checked_mul(unit).ok_or_else(bad)
}

/// Seconds of a span in words.
pub fn parse_span(text: &str) -> Result<u64, CommandError> {
    let bad = || invalid(format!("'{text}' is not a duration"), "write it like 90s, 30min, 12h or 7d".to_owned());
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 = text[..digits].parse().map_err(|_| bad())?;
    let unit: u64 = match text[digits..].trim().to_ascii_lowercase().as_str() {
        "s" => 1,
        "min" => 60,
        // A capital M often means months, and a lock of six months must not end after six minutes.
        "m" if text.ends_with('m') => 60,
        "h" => 3600,
        "d" => 24 * 3600,
        _ => return Err(bad()),
    };
    number.checked_mul(unit).ok_or_else(bad)
}

/// Seconds after midnight.
pub(super) fn parse_time_of_day(text: &str) -> Result<u64, CommandError> {
    let number =
        |digits: &str, end| digits.parse::<u64>().ok().filter(|number| *number < end && !digits.starts_with('+'));
    let parts = text.trim().split_once(':').filter(|(_, minutes)| minutes.len() == 2);
    let seconds = parts.and_then(|(hours, minutes)| Some(number(hours, 24)? * 3600 + number(minutes, 60)? * 60));
    seconds.ok_or_else(|| invalid(format!("'{text}' is not a time of day"), "write it like 02:30 or 23:00".to_owned()))
}

fn invalid(message: String, remedy: String) -> CommandError {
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
    fn sizes_are_read_with_units_and_a_bare_number_is_gib() {
        assert_eq!(parse_size("16"), Ok(16 << 30));
        assert_eq!(parse_size("512MiB"), Ok(512 << 20));
        assert_eq!(parse_size("2 tib"), Ok(2 << 40));
        assert_eq!(["10GB", "10gb", "10G", "10Gi"].map(parse_size), [const { Ok(10 << 30) }; 4]);
        for bad in ["", "GiB", "-1", "1.5GiB", "10XB", "99999999999PiB"] {
            assert_eq!(parse_size(bad).unwrap_err().code, ErrorCode::InvalidArgument, "{bad}");
        }
    }

    #[test]
    fn spans_of_time_are_read_with_their_unit() {
        assert_eq!(["90s", "30min", "12 h", "7d"].map(|text| parse_span(text).unwrap()), [90, 1800, 43_200, 604_800]);
        assert_eq!(parse_span("1m"), Ok(60));
        for bad in ["", "12", "h", "-1h", "6M", "99999999999999999999d"] {
            assert!(parse_span(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_time_of_day_has_hours_and_minutes() {
        assert_eq!(["0:00", "02:30", " 23:59"].map(|text| parse_time_of_day(text).unwrap()), [0, 9000, 86_340]);
        for bad in ["", "2", "24:00", "2:3", "02:60", "2:30pm", "02:30:00"] {
            assert!(parse_time_of_day(bad).is_err(), "{bad}");
        }
    }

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
