//! The options of `storage-pool set` for erasure coding. They make a command of their own.

use super::arguments::{Argument, Kind, Values, invalid};
use super::entry::optional;
use super::quantities::parse_span;
use crate::coding::{CodingChoice, CodingCommand};
use crate::command::AdminCommand;
use crate::error::CommandError;

pub(super) const ERASURE_CODING: Argument = optional(
    "erasure-coding",
    Kind::Choice(CodingChoice::WORDS),
    "Store cold data as data shards + parity shards. auto: the widest scheme that leaves a spare server. off: mirror all data again",
);
pub(super) const CODE_AFTER: Argument = optional(
    "code-after",
    Kind::Span,
    "For how long data must not change before it is encoded, such as 12h; default 3d",
);
pub(super) const ACCEPT_NO_SPARE: Argument = optional(
    "accept-no-spare",
    Kind::Flag,
    "Allow a scheme, or a third copy, with which stripes need all servers; the shards of a lost server are then not rebuilt until it is replaced",
);
pub(super) const NAMES: [&str; 3] = [ERASURE_CODING.name, CODE_AFTER.name, ACCEPT_NO_SPARE.name];

/// `None` if none of these options is given.
pub(super) fn command(values: &Values, has_other_settings: bool) -> Result<Option<AdminCommand>, CommandError> {
    let choice = values.text_opt(ERASURE_CODING.name).map(|text| {
        text.parse::<CodingChoice>().map_err(|error| invalid(format!("--erasure-coding {text}"), error.to_string()))
    });
    let choice = choice.transpose()?;
    let code_after_s = values.text_opt(CODE_AFTER.name).map(|text| parse_span(&text)).transpose()?;
    let accepts_no_spare = values.flag(ACCEPT_NO_SPARE.name);
    if accepts_no_spare
        && choice.is_none_or(|choice| choice == CodingChoice::Off)
        && values.text_opt("copies").is_none()
    {
        let remedy = "give --erasure-coding with auto or a scheme, such as 4+1, or give --copies";
        return Err(invalid("--accept-no-spare needs a scheme".to_owned(), remedy.to_owned()));
    }
    if choice.is_none() && code_after_s.is_none() {
        return Ok(None);
    }
    if has_other_settings {
        let message = "Erasure coding cannot be changed together with other settings";
        return Err(invalid(message.to_owned(), "change the others first, and then erasure coding".to_owned()));
    }
    let storage_pool = values.object("storage-pool");
    Ok(Some(AdminCommand::Coding(CodingCommand::Set { storage_pool, choice, code_after_s, accepts_no_spare })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verbs::{Call, find};

    fn set(given: &[(&'static str, &str)]) -> Result<Call, CommandError> {
        let (verb, mut values) = (find("storage-pool", "set").unwrap(), Values::default());
        for (name, value) in [("storage-pool", "pool1")].iter().chain(given) {
            values.set(name, (*value).to_owned());
        }
        values.check(verb)?;
        (verb.make)(&values)
    }

    #[test]
    fn the_scheme_and_the_age_are_set_together_or_alone() {
        let call = |choice: Option<&str>, code_after_s, accepts_no_spare| {
            let (storage_pool, choice) = ("pool1".into(), choice.map(|text| text.parse().unwrap()));
            let set = CodingCommand::Set { storage_pool, choice, code_after_s, accepts_no_spare };
            Ok(Call::Change(AdminCommand::Coding(set)))
        };
        let all = [("erasure-coding", "4+1"), ("code-after", "2h"), ("accept-no-spare", "true")];
        assert_eq!(set(&all), call(Some("4+1"), Some(7200), true));
        assert_eq!(set(&[("erasure-coding", "off")]), call(Some("off"), None, false));
        assert_eq!(set(&[("code-after", "1d")]), call(None, Some(86_400), false));
    }

    #[test]
    fn no_option_is_dropped_silently() {
        let others = find("storage-pool", "set").unwrap().compatible_arguments().filter(|other| !other.required);
        for other in others {
            let error = set(&[("erasure-coding", "auto"), (other.name, other.kind.sample())]).unwrap_err();
            assert!(error.message.contains("together"), "{}: {error}", other.name);
        }
        for beside in [("erasure-coding", "off"), ("code-after", "1d")] {
            let error = set(&[("accept-no-spare", "true"), beside]).unwrap_err();
            assert_eq!(error.message, "--accept-no-spare needs a scheme");
        }
        let third = set(&[("accept-no-spare", "true"), ("copies", "3")]);
        assert!(matches!(third, Ok(Call::Change(AdminCommand::ConfigureStoragePool { accepts_no_spare: true, .. }))));
        assert!(set(&[("erasure-coding", "5+1")]).unwrap_err().remedy.contains("auto, 2+1"));
    }
}
