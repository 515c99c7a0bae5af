//! The addresses of daemons: their hosts, and who uses them.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// Who connects to an address of a data server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AddressRole {
    /// Data servers and data clients.
    #[default]
    All,
    /// Only other data servers.
    Servers,
    /// Only data clients.
    Clients,
}

impl AddressRole {
    /// The words of `scli`.
    pub const WORDS: &[&str] = &[Self::All.word(), Self::Servers.word(), Self::Clients.word()];

    /// Its word in `scli`.
    pub const fn word(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Servers => "servers",
            Self::Clients => "clients",
        }
    }

    /// The role with this word.
    pub fn from_word(word: &str) -> Option<Self> {
        [Self::All, Self::Servers, Self::Clients].into_iter().find(|role| role.word() == word)
    }
}

/// What happens to one address of a data server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressChange {
    /// The server gets it.
    Add(AddressRole),
    /// It gets another role.
    SetRole(AddressRole),
    /// The server loses it.
    Remove,
}

/// An address without its port.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// `host:port`. An IPv6 address gets brackets unless it has them.
pub fn join_host_port(host: &str, port: impl Display) -> String {
    let needs_brackets = host.contains(':') && !host.starts_with('[');
    if needs_brackets { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// True for the address that all daemons of a trial system have. They stand for separate hosts there.
pub fn is_localhost(host: &str) -> bool {
    ["127.0.0.1", "localhost", "[::1]", "::1"].contains(&host)
}
