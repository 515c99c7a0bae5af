//! The daemons that a node can run, and the names that Kubernetes and the system have for them.

use daemon::host_name::shortened;
use serde::{Deserialize, Serialize};

/// The prefix of our labels and annotations.
pub const PREFIX: &str = "ashlar.csi/";
/// The folder on each node that has the identities of its daemons.
pub const STATE_DIRECTORY: &str = "/var/lib/ashlar";
/// The exit code of a daemon's pod that has no identity, and could not join.
pub const EXIT_NO_IDENTITY: u8 = 3;

/// In the order of an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Manager,
    Server,
    /// Holds the second copy if there is only one node.
    SecondServer,
    Client,
}

impl Role {
    pub const ALL: [Self; 4] = [Self::Manager, Self::Server, Self::SecondServer, Self::Client];
    pub const SERVERS: [Self; 2] = [Self::Server, Self::SecondServer];

    /// As in labels and on the command line.
    pub fn word(self) -> &'static str {
        ["manager", "server", "second-server", "client"][self as usize]
    }

    /// The label that gives a node this role.
    pub fn label(self) -> String {
        format!("{PREFIX}{}", self.word())
    }

    pub fn program(self) -> &'static str {
        ["mdm", "sds", "sds", "sdc"][self as usize]
    }

    pub fn is_server(self) -> bool {
        Self::SERVERS.contains(&self)
    }

    /// The daemon's data directory, as with packages.
    pub fn directory(self) -> String {
        format!("{STATE_DIRECTORY}/{}", ["mdm", "sds", "sds-2", "sdc"][self as usize])
    }

    /// A server's device, if that is a file.
    pub fn device_file(self) -> String {
        format!("{STATE_DIRECTORY}/device{}", if self == Self::SecondServer { 2 } else { 1 })
    }

    /// The TCP ports of the daemon: first the one for its clients, last the one for metrics.
    pub fn ports(self) -> &'static [u16] {
        match self {
            Self::Manager => &[6611, 9011, 9611],
            Self::Server => &[7072, 9612],
            Self::SecondServer => &[7073, 9622],
            Self::Client => &[9613],
        }
    }

    /// The daemon's name in the system.
    pub fn daemon_name(self, node: &str) -> String {
        if self == Self::SecondServer { shortened(&format!("{node}-2")) } else { shortened(node) }
    }

    /// The key of the daemon's join token in its Secret.
    pub fn token_key(self, node: &str) -> String {
        format!("{}.{}", shortened(node), self.word())
    }
}

/// The value of a role's label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Label {
    Yes,
    /// The daemon runs until it has left the system.
    Remove,
    No,
    /// The node's data client comes from the Debian package.
    Package,
}

impl Label {
    pub fn word(self) -> &'static str {
        ["yes", "remove", "no", "package"][self as usize]
    }

    /// The DaemonSets know only these exact words, so anything else means no.
    pub fn of(word: &str) -> Self {
        [Self::Yes, Self::Remove, Self::Package].into_iter().find(|label| label.word() == word).unwrap_or(Self::No)
    }
}

/// `ip:port`, for both versions of IP.
pub fn address(ip: &str, port: u16) -> String {
    mdm_api::address::join_host_port(ip, port)
}

/// A short digest, for names of objects.
pub fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..12].to_owned()
}
