//! The configuration file. The peers are not in it: the managers keep them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

const KEYS: &str = "name, data_directory, managers, listen, metrics_listen";

/// `replicator.toml`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    /// Its name among the data clients.
    #[serde(default = "name")]
    pub(crate) name: String,
    pub(crate) data_directory: PathBuf,
    /// Where the metadata managers are, if none answers where it was last known.
    #[serde(default, deserialize_with = "mdm_client::managers::read")]
    pub(crate) managers: Vec<String>,
    /// The port for the replicators of peers.
    #[serde(default = "listen")]
    pub(crate) listen: SocketAddr,
    pub(crate) metrics_listen: Option<SocketAddr>,
}

/// The host's own name may be that of its data client.
fn name() -> String {
    daemon::host_name::shortened(&format!("replicator-{}", rustix::system::uname().nodename().to_string_lossy()))
}

/// PowerFlex uses this port for replication too.
fn listen() -> SocketAddr {
    (Ipv4Addr::UNSPECIFIED, 11088).into()
}

impl Config {
    pub(crate) fn load(path: &Path) -> anyhow::Result<Self> {
        Ok(daemon::config::read(path, KEYS)?)
    }
}
