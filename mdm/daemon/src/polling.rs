//! The setting `poll_us`, which the files of all daemons that carry I/O have.

use std::path::Path;
use std::time::Duration;

pub use mdm_net::polling::runtime;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize};
use toml::de::{DeTable, ValueDeserializer};

use crate::config::{ConfigError, refusal, text_of};

const KEY: &str = "poll_us";
const DEFAULT_US: u64 = 200;
const MAX_US: u64 = 1000;

/// A daemon's own configuration, and how long its threads poll.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct WithPolling<C> {
    #[serde(flatten)]
    pub config: C,
    poll_us: PollUs,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct PollUs(u64);

impl<'de> Deserialize<'de> for PollUs {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        let micros = u64::deserialize(value).ok().filter(|micros| *micros <= MAX_US);
        micros.map(Self).ok_or_else(|| D::Error::custom(format!("{KEY} must be a number from 0 to {MAX_US}")))
    }
}

impl<C> WithPolling<C> {
    /// For a file that lacks the key.
    pub fn by_default(config: C) -> Self {
        Self { config, poll_us: PollUs(DEFAULT_US) }
    }

    /// The longest time that a thread polls before it sleeps.
    pub fn span_max(&self) -> Duration {
        Duration::from_micros(self.poll_us.0)
    }
}

impl<C: DeserializeOwned> WithPolling<C> {
    /// As [`crate::config::read`].
    pub fn read(path: &Path, keys: &'static str) -> Result<Self, ConfigError> {
        let text = text_of(path)?;
        Self::parse(&text).map_err(|error| refusal(path, &text, keys, &error))
    }

    fn parse(text: &str) -> Result<Self, toml::de::Error> {
        let mut table = DeTable::parse(text)?;
        let given = table.get_mut().remove(KEY).map(|value| PollUs::deserialize(ValueDeserializer::from(value)));
        let config = C::deserialize(toml::de::Deserializer::from(table))?;
        Ok(Self { config, poll_us: given.unwrap_or(Ok(PollUs(DEFAULT_US)))? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize, Serialize)]
    #[serde(deny_unknown_fields)]
    struct Own {
        name: String,
        #[serde(default)]
        section: toml::Table,
    }

    #[test]
    fn the_key_has_a_default_and_a_limit_and_other_keys_are_checked_as_before() {
        let span = |text| WithPolling::<Own>::parse(text).map(|read| read.span_max().as_micros());
        assert_eq!(span("name = 'a'"), Ok(200));
        assert_eq!(span("poll_us = 0\nname = 'a'"), Ok(0));
        assert_eq!(span("name = 'a'\npoll_us = 1000"), Ok(1000));
        for bad in ["poll_us = 1001", "poll_us = -1", "poll_us = 'off'", "poll_us = 1.5"] {
            let error = WithPolling::<Own>::parse(&format!("name = 'a'\n{bad}")).unwrap_err();
            assert_eq!(error.message(), "poll_us must be a number from 0 to 1000");
        }
        assert!(span("name = 'a'\npoll = 5").unwrap_err().message().contains("unknown field `poll`"));
    }

    #[test]
    fn the_values_in_effect_can_be_read_again() {
        let read = WithPolling::<Own>::parse("name = 'a'\npoll_us = 7\n[section]\nkey = 1").unwrap();
        let again = WithPolling::<Own>::parse(&toml::to_string(&read).unwrap()).unwrap();
        assert_eq!((again.span_max(), again.config.section), (read.span_max(), read.config.section));
    }
}
