//! The line "Failures": which servers and fault sets can fail, and whether their copies are rebuilt then.

use mdm_api::advice::Healing;
use mdm_api::assessment::{Assessment, Safety};
use mdm_api::command::{StoragePoolView, SystemView};

use super::NAMED_MAX;
use crate::rows::size;
use crate::zones::listed;

pub(super) fn line(view: &SystemView, facts: &Assessment) -> String {
    tolerance(view, facts) + &survived(facts)
}

fn tolerance(view: &SystemView, facts: &Assessment) -> String {
    let servers = match facts.safety {
        Safety::Unavailable => return "Another failure can make more data unavailable.".to_owned(),
        _ if !facts.critical_hosts.is_empty() => {
            return critical(&facts.critical_hosts, "servers") + &critical_fault_sets(view, facts).unwrap_or_default();
        }
        Safety::AtRisk => "Any one more server can fail.".to_owned(),
        Safety::Safe => any_server(view),
    };
    if facts.is_single_host {
        return servers + " All servers run on one host, which must not fail.";
    }
    servers + &critical_fault_sets(view, facts).or_else(|| any_fault_set(view, facts)).unwrap_or_default()
}

fn critical(names: &[String], kind: &str) -> String {
    let shown = Vec::from_iter(names.iter().take(NAMED_MAX).map(String::as_str));
    let more = if names.len() > NAMED_MAX { format!(" This is also true of other {kind}.") } else { String::new() };
    format!("If {} fails, data can become unavailable.{more}", listed(&shown, "or"))
}

fn critical_fault_sets(view: &SystemView, facts: &Assessment) -> Option<String> {
    let sets = view.fault_sets.iter().filter(|set| facts.critical_fault_sets.contains(&set.id));
    let names = Vec::from_iter(sets.map(|set| format!("fault set {}", set.name)));
    (!names.is_empty()).then(|| format!(" {}", critical(&names, "fault sets")))
}

/// With erasure coding, the number of copies no longer tells this.
fn survived(facts: &Assessment) -> String {
    let has_coding = facts.pools.iter().any(|pool| pool.coding.is_some());
    match facts.failures_survived().filter(|_| has_coding) {
        None => String::new(),
        Some(0) => " Some data has no redundancy left.".to_owned(),
        Some(1) => " All data survives 1 failure.".to_owned(),
        Some(count) => format!(" All data survives {count} failures at once."),
    }
}

/// The first pool that cannot rebuild everything, and why.
fn first_lack(
    view: &SystemView,
    healing: fn(&StoragePoolView) -> Option<Healing>,
) -> Option<(&StoragePoolView, Healing)> {
    let mut all = view.storage_pools.iter().filter_map(|pool| Some((pool, healing(pool)?)));
    all.find(|(_, healing)| *healing != Healing::Possible)
}

fn parts(pool: &StoragePoolView) -> &'static str {
    if pool.pool.scheme().is_some() { "shards" } else { "copies" }
}

fn any_server(view: &SystemView) -> String {
    let Some((pool, healing)) = first_lack(view, |pool| pool.server_healing.or(pool.healing)) else {
        return "Any one server can fail. The other servers have space for its copies.".to_owned();
    };
    let name = &pool.pool.name;
    match healing {
        Healing::NeedsBytes(bytes) => format!(
            "Any one server can fail, but then pool {name} has no space for all copies: it needs {} more.",
            size(bytes)
        ),
        _ if pool.server_healing.is_some() => format!(
            "Any one server can fail. In pool {name}, its {} are rebuilt only if its fault set has another working server.",
            parts(pool)
        ),
        _ if pool.pool.extra.zone_copies_max.is_some() => format!(
            "Any one server can fail. In pool {name}, its copies are rebuilt only if its zone has a spare server."
        ),
        _ if pool.pool.scheme().is_some() => format!(
            "Any one server can fail. Pool {name} has no spare server, so its shards cannot be rebuilt until it returns."
        ),
        // Shards remain for a while after erasure coding is switched off.
        _ if pool.pool.extra.coding.is_some() => format!(
            "Any one server can fail. Pool {name} has no spare server, so its copies or shards cannot be rebuilt until it returns."
        ),
        _ => format!(
            "Any one server can fail. Pool {name} has no spare server, so its copies cannot be rebuilt until it returns."
        ),
    }
}

/// `None` unless the data is safe, and a pool has a fault set of several hosts.
fn any_fault_set(view: &SystemView, facts: &Assessment) -> Option<String> {
    view.storage_pools.iter().find(|pool| pool.server_healing.is_some()).filter(|_| facts.safety == Safety::Safe)?;
    let then = match first_lack(view, |pool| pool.server_healing.and(pool.healing)) {
        None => ", and the others have space for its copies".to_owned(),
        Some((pool, Healing::NeedsBytes(bytes))) => {
            format!(", but pool {} needs {} more to rebuild it", pool.pool.name, size(bytes))
        }
        Some((pool, _)) => format!(
            ". Pool {} has no spare fault set, so its {} cannot be rebuilt until it returns",
            pool.pool.name,
            parts(pool)
        ),
    };
    let managers = view.cluster.members.iter().filter(|member| facts.unplaced_managers.contains(&member.mdm.id));
    let assumption = match Vec::from_iter(managers.map(|member| member.mdm.name.as_str()))[..] {
        [] => String::new(),
        [name] => format!(" This assumes that MDM {name} runs outside the fault sets."),
        ref names => format!(" This assumes that the MDMs {} run outside the fault sets.", names.join(", ")),
    };
    Some(format!(" A whole fault set can fail{then}.{assumption}"))
}

/// What one pool can rebuild, for its page in the console.
pub fn pool_failures(pool: &StoragePoolView) -> String {
    let needs = |unit, bytes| format!("After a {unit} fails, it needs {} more for all copies.", size(bytes));
    let server = match pool.server_healing.or(pool.healing) {
        None => return "No disk has reported its space yet.".to_owned(),
        Some(Healing::Possible) => "The other servers have space for the copies of any one that fails.".to_owned(),
        Some(Healing::NeedsBytes(bytes)) => needs("server", bytes),
        Some(Healing::NeedsServer) if pool.server_healing.is_some() => {
            "The copies of a failed server are rebuilt only if its fault set has another working server.".to_owned()
        }
        Some(Healing::NeedsServer) => "The copies of a failed server cannot be rebuilt until it returns.".to_owned(),
    };
    match pool.server_healing.and(pool.healing) {
        None => server,
        Some(Healing::Possible) => server + " The same holds for a whole fault set.",
        Some(Healing::NeedsBytes(bytes)) => format!("{server} {}", needs("whole fault set", bytes)),
        Some(Healing::NeedsServer) => server + " The copies of a failed fault set cannot be rebuilt until it returns.",
    }
}
