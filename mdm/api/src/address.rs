//! The hosts in the addresses of daemons.

/// An address without its port.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// True for the address that all daemons of a trial system have. They stand for separate hosts there.
pub fn is_localhost(host: &str) -> bool {
    ["127.0.0.1", "localhost", "[::1]", "::1"].contains(&host)
}
