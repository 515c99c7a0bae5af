//! The configuration file of a daemon, and the identity in its data directory.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use daemon::membership::{DaemonId, Membership};
use serde::Deserialize;
use toml::{Table, toml};

use super::Place;
use crate::core::role::{Role, address};
use crate::core::task::Identity;

/// Where the Secret with encryption keys is mounted.
const KEYS_DIRECTORY: &str = "/run/secrets/keys";

/// Writes the daemon's file, and returns its path.
pub(super) fn write(role: Role, place: &Place) -> anyhow::Result<PathBuf> {
    let path = std::env::temp_dir().join(format!("{}.toml", role.program()));
    let text = toml::to_string(&table(role, place))?;
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

fn table(role: Role, place: &Place) -> Table {
    let (name, directory, ports) = (role.daemon_name(&place.node), role.directory(), role.ports());
    let metrics = address(if place.public_metrics { &place.ip } else { "127.0.0.1" }, ports[ports.len() - 1]);
    let managers: Vec<&str> = place.managers.split(',').map(str::trim).filter(|one| !one.is_empty()).collect();
    let mut table = toml! { name = name data_directory = directory metrics_listen = metrics managers = managers };
    let mut set = |key: &str, value: toml::Value| drop(table.insert(key.to_owned(), value));
    if role == Role::Client {
        set("holder_cgroup", "ashlar-holders".into());
        set("detach_at_shutdown", true.into());
        set("backup_stores", place.backup_stores.clone().unwrap_or_default().into());
        set("encryption", toml! { key_directory = KEYS_DIRECTORY }.into());
    } else {
        set("listen", address(&place.ip, ports[0]).into());
    }
    if role == Role::Manager {
        set("peer_listen", address(&place.ip, ports[1]).into());
        if place.console_port != 0 {
            set("gateway_listen", address(&place.ip, place.console_port).into());
        }
    }
    if let Some(ms) = place.dead_after_ms.filter(|_| role != Role::Client) {
        set("dead_after_ms", ms.into());
    }
    if let Some(mib) = place.memory_budget_mib.filter(|_| role.program() == "sds") {
        set("memory_budget_mib", mib.into());
    }
    table
}

/// The identity of the role's daemon on this node, if it has joined a system.
pub(super) fn identity(role: Role) -> anyhow::Result<Option<Identity>> {
    #[derive(Deserialize)]
    struct Member {
        system: String,
        mdm: String,
    }
    let path =
        Path::new(&role.directory()).join(["member.toml", "identity", "identity", "identity.json"][role as usize]);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let damaged = || format!("{} is damaged", path.display());
    if role == Role::Manager {
        let Member { system, mdm } = toml::from_str(&text).with_context(damaged)?;
        return Ok(Some(Identity { system, id: mdm }));
    }
    let membership: Membership = serde_json::from_str(&text).with_context(damaged)?;
    let id = match membership.id {
        DaemonId::Sds(id) => id.to_string(),
        DaemonId::Sdc(id) => id.to_string(),
        _ => anyhow::bail!(damaged()),
    };
    Ok(Some(Identity { system: membership.system.to_string(), id }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_gets_only_the_settings_that_it_knows() {
        let place = Place { dead_after_ms: Some(5000), memory_budget_mib: Some(900), ..Place::default() };
        let has = |role| ["dead_after_ms", "memory_budget_mib"].map(|key| table(role, &place).contains_key(key));
        assert_eq!([Role::Manager, Role::Server, Role::Client].map(has), [[true, false], [true, true], [false, false]]);
    }

    #[test]
    fn a_daemon_listens_at_an_ipv6_address_and_has_its_keys() {
        let (node, ip) = ("node1".to_owned(), "fd00::1".to_owned());
        let place = Place { node, ip, ..Place::default() };
        let manager = table(Role::Manager, &place);
        assert_eq!(manager["peer_listen"].as_str(), Some("[fd00::1]:9011"));
        assert_eq!((manager["metrics_listen"].as_str(), manager.get("gateway_listen")), (Some("127.0.0.1:9611"), None));
        let client = table(Role::Client, &place);
        assert_eq!(client["encryption"]["key_directory"].as_str(), Some("/run/secrets/keys"));
    }
}
