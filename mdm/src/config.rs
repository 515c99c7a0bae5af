//! The configuration file of a metadata manager: what may stand in it, and one clear line when it is wrong.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use mdm_api::timing::{DeadAfterError, Timing};
use serde::{Deserialize, Serialize};

use crate::events::EventsConfig;
use crate::ldap::DirectoryConfig;

/// The keys that may stand in the file, for the message about one that may not.
const KEYS: &str = "name, data_directory, listen, peer_listen, address, peer_address, managers, metrics_listen, \
                    gateway_listen, gateway_certificate, gateway_key, dead_after_ms, [directory], [events]";

/// A configuration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Name of this member, unique in the system.
    pub name: String,
    /// Where it keeps its log, its key and its certificate. Nobody else may read it.
    pub data_directory: PathBuf,
    /// `ip:port` for control connections (scli, servers, clients); 6611 by custom.
    pub listen: SocketAddr,
    /// `ip:port` for the other members; 9011 by custom.
    pub peer_listen: SocketAddr,
    /// `host:port` by which others reach `listen`; needed where that is 0.0.0.0 or [::].
    pub address: Option<String>,
    /// `host:port` by which the other members reach `peer_listen`.
    pub peer_address: Option<String>,
    /// Where all members are, as `address` of each says: asked by one that knows only where the others were.
    #[serde(default, deserialize_with = "mdm_client::managers::read")]
    pub managers: Vec<String>,
    /// `ip:port` for Prometheus; no metrics without it.
    pub metrics_listen: Option<SocketAddr>,
    /// `ip:port` for ScaleIO's REST API over HTTPS; 443 by custom, no gateway without it.
    pub gateway_listen: Option<SocketAddr>,
    /// The certificate that the gateway shows, with its chain, as PEM; otherwise one of the system's authority.
    pub gateway_certificate: Option<PathBuf>,
    /// The key of that certificate, as PEM.
    pub gateway_key: Option<PathBuf>,
    /// The silence after which a data server counts as dead.
    #[serde(default = "default_dead_after_ms")]
    pub dead_after_ms: u64,
    /// The directory (LDAP or Active Directory) for users without a local account.
    pub directory: Option<DirectoryConfig>,
    /// Who else gets events and lines of the audit.
    #[serde(default)]
    pub events: EventsConfig,
}

fn default_dead_after_ms() -> u64 {
    Timing::DEFAULT.dead_after_ms
}

/// Why there is no configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// Not readable, or not understood.
    #[error(transparent)]
    File(#[from] daemon::config::ConfigError),
    /// A certificate is of no use without its key.
    #[error("{0}: {1} go together: set both, or neither")]
    HalfCertificate(PathBuf, &'static str),
    /// The settings for mail cannot work.
    #[error("{0}: in [events.mail]: {1}")]
    Mail(PathBuf, String),
    /// The settings for the webhook cannot work.
    #[error("{0}: in [events]: {1}")]
    Webhook(PathBuf, String),
    /// A time is out of range.
    #[error("{0}: {1}")]
    Timing(PathBuf, DeadAfterError),
    /// Others could not reach this member.
    #[error("{path}: other hosts cannot reach {listen}: also set {key} = \"HOST:PORT\"")]
    Unreachable {
        /// The file.
        path: PathBuf,
        /// What was given.
        listen: SocketAddr,
        /// What is missing.
        key: &'static str,
    },
}

impl Config {
    /// Reads and checks a file.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        Self::check(path, daemon::config::read(path, KEYS)?)
    }

    fn check(path: &Path, config: Self) -> Result<Self, ConfigError> {
        let unreachable = |listen: SocketAddr, key| ConfigError::Unreachable { path: path.to_owned(), listen, key };
        if config.listen.ip().is_unspecified() && config.address.is_none() {
            return Err(unreachable(config.listen, "address"));
        }
        if config.peer_listen.ip().is_unspecified() && config.peer_address.is_none() {
            return Err(unreachable(config.peer_listen, "peer_address"));
        }
        if config.gateway_certificate.is_some() != config.gateway_key.is_some() {
            return Err(ConfigError::HalfCertificate(path.to_owned(), "gateway_certificate and gateway_key"));
        }
        if config.events.certificate.is_some() != config.events.key.is_some() {
            return Err(ConfigError::HalfCertificate(path.to_owned(), "certificate and key of [events]"));
        }
        config.events.check_webhook().map_err(|error| ConfigError::Webhook(path.to_owned(), error.to_string()))?;
        if let Some(mail) = &config.events.mail {
            mail.check().map_err(|error| ConfigError::Mail(path.to_owned(), error.to_string()))?;
        }
        config.timing().map_err(|error| ConfigError::Timing(path.to_owned(), error))?;
        Ok(config)
    }

    pub(crate) fn timing(&self) -> Result<Timing, DeadAfterError> {
        Timing::with_dead_after_ms(self.dead_after_ms)
    }

    /// By what others reach the control port.
    pub fn public_address(&self) -> String {
        self.address.clone().unwrap_or_else(|| self.listen.to_string())
    }

    /// By what the other members reach this one.
    pub fn public_peer_address(&self) -> String {
        self.peer_address.clone().unwrap_or_else(|| self.peer_listen.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str =
        "name = \"mdm1\"\ndata_directory = \"/d\"\nlisten = \"10.0.0.1:6611\"\npeer_listen = \"10.0.0.1:9011\"\n";

    fn parse(text: &str) -> Result<Config, ConfigError> {
        let path = Path::new("mdm.toml");
        Config::check(path, daemon::config::parse(path, text, KEYS)?)
    }

    #[test]
    fn a_file_with_the_least_that_is_needed_is_enough() {
        let config = parse(GOOD).unwrap();
        assert_eq!(config.public_address(), "10.0.0.1:6611");
        assert_eq!(config.public_peer_address(), "10.0.0.1:9011");
        assert_eq!(config.metrics_listen, None);
    }

    #[test]
    fn a_directory_is_encrypted_and_its_groups_give_roles_that_exist() {
        let directory = "[directory]\nurl = \"ldaps://dc1.example.org\"\nauthority = \"/a\"\nbind_name = \"cn=a\"\n\
                         bind_password_file = \"/p\"\nbase = \"dc=example\"\n\
                         groups = [{ name = \"cn=admins\", role = \"Administrator\" }]\n";
        let read = parse(&format!("{GOOD}{directory}")).unwrap().directory.unwrap();
        assert_eq!(read.groups[0].role, mdm_api::model::UserRole::Administrator);
        for (good, bad) in [("ldaps://dc1.example.org", "http://dc1"), ("Administrator", "root")] {
            let error = parse(&format!("{GOOD}{}", directory.replace(good, bad))).unwrap_err().to_string();
            assert!(error.contains(bad) && error.lines().count() == 1, "{error}");
        }
    }

    #[test]
    fn events_go_to_addresses_of_the_right_kind_and_a_secret_in_one_is_not_repeated() {
        let read = |line: &str| parse(&format!("{GOOD}[events]\n{line}\n"));
        assert_eq!(read("syslog = \"tls://logs:6514\"").unwrap().events.receivers().len(), 1);
        for bad in ["syslog = \"udp://logs:514\"", "syslog = \"tcp://logs\"", "webhook = \"ftp://h/s3cret\""] {
            let error = read(bad).unwrap_err().to_string();
            assert!(error.contains("://HOST") && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn mail_is_encrypted_by_default_and_settings_that_cannot_work_are_refused() {
        let good = format!("{GOOD}[events.mail]\nhost = 'smtp'\nfrom = 'a@example.org'\nto = ['b@example.org']\n");
        let mail = parse(&good).unwrap().events.mail.unwrap();
        assert_eq!((mail.security, mail.port()), (crate::events::Security::StartTls, 587));
        for (bad, said) in [
            (format!("{good}user = 'u'\npassword_file = '/p'\nsecurity = 'none'"), "never sent without TLS"),
            (format!("{good}user = 'u'"), "password_file"),
            (format!("{good}password = 's3cret'"), "password_file"),
            (format!("{good}delay_s = 601"), "between 1 and 600"),
            (good.replace("'smtp'", "'smtp://u:s3cret@smtp:25'"), "without a port"),
            (good.replace("'b@example.org'", ""), "1 to 100 addresses"),
            (good.replace("b@", "ü@"), "ASCII"),
            (good.replace("'a@example.org'", r#""a@example.org\r\nBcc: c@example.org""#), "line 7"),
        ] {
            let error = parse(&bad).unwrap_err().to_string();
            assert!(error.contains(said) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn an_unknown_key_is_named_with_its_line_and_the_right_ones() {
        let error = parse(&format!("{GOOD}lisen = \"x\"\n")).unwrap_err().to_string();
        assert!(error.contains("mdm.toml: line 5") && error.contains("lisen") && error.contains("data_directory"));
        assert_eq!(error.lines().count(), 1, "{error}");
    }

    #[test]
    fn a_certificate_without_its_key_is_refused() {
        for (half, other) in
            [("gateway_certificate = \"/c\"", "gateway_key"), ("[events]\nkey = \"/k\"", "certificate")]
        {
            let error = parse(&format!("{GOOD}{half}\n")).unwrap_err().to_string();
            assert!(error.contains(other), "{error}");
        }
    }

    #[test]
    fn an_address_that_nobody_can_reach_is_refused() {
        let error = parse(&GOOD.replace("10.0.0.1:6611", "0.0.0.0:6611")).unwrap_err().to_string();
        assert!(error.contains("address = "), "{error}");
        parse(&format!("{}address = \"mdm1:6611\"\n", GOOD.replace("10.0.0.1:6611", "0.0.0.0:6611"))).unwrap();
    }

    #[test]
    fn the_time_until_a_server_is_dead_can_be_raised_but_not_lowered() {
        assert_eq!(parse(GOOD).unwrap().timing(), Ok(Timing::DEFAULT));
        assert_eq!(parse(&format!("{GOOD}dead_after_ms = 5000")).unwrap().timing().unwrap().dead_after_ms, 5000);
        let error = parse(&format!("{GOOD}dead_after_ms = 5")).unwrap_err().to_string();
        assert_eq!(error, "mdm.toml: dead_after_ms must be from 1200 to 10000, not 5");
    }
}
