//! Alerts about systems that are set up so that the loss of one host, fault set or zone stops them.

use std::collections::BTreeSet;

use mdm_api::address::{host_of, is_localhost};
use mdm_api::command::{Alert, Severity};
use mdm_api::model::Mdm;
use mdm_api::mutants::{self, Mutant};

use super::{LeaderView, alert};
use crate::answers::assessment::Facts;
use crate::observed::topology::Host;
use crate::replicated::names::named;
use crate::replicated::state::State;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Alert> {
    let hosts = facts.hosts.all.iter().flat_map(|host| [doubled_copies(facts, host), most_managers(facts, host)]);
    let sets = facts.fault_sets.all.iter().map(|set| most_managers_in_set(facts, set));
    let zones = facts.zones.hosts.all.iter().map(|zone| most_managers_in_zone(facts, zone));
    hosts.chain(sets).chain(zones).chain([too_few_managers(facts.state, facts.view)]).flatten().collect()
}

fn title(host: &Host<'_>) -> String {
    format!("host {}", host.addresses.first().unwrap_or(&host.name))
}

fn doubled_copies(facts: &Facts<'_>, host: &Host<'_>) -> Option<Alert> {
    let pool = facts.state.storage_pools().get(&facts.doubled_on(host).next()?.config.pg.pool)?;
    let servers = named(host.servers.iter().filter_map(|sds| facts.state.sds().get(sds)).map(|sds| &sds.name));
    let message = format!(
        "Its data servers {servers} hold copies of the same data in storage pool {}: these copies fail together",
        pool.name
    );
    let remedy = format!(
        "put {servers} into one fault set: create it with `scli fault-set add`. Then run `scli sds set-fault-set NAME --fault-set SET` \
         for each. The pool needs at least {} hosts",
        pool.copies
    );
    Some(alert(Severity::Warning, "copies_on_one_host", title(host), message, remedy))
}

/// What to say if these hosts run half of the managers or more.
fn lost_majority(facts: &Facts<'_>, host: &Host<'_>) -> Option<String> {
    let own = host.managers.iter().filter_map(|mdm| facts.state.mdms().get(mdm)).filter(|mdm| mdm.voter);
    let count = Some(own.clone().count()).filter(|count| *count > 1)?;
    let all = Some(facts.majority_without(|_| false).all).filter(|all| *all >= 3 && 2 * count >= *all)?;
    Some(format!("It runs {count} of {all} metadata managers ({})", named(own.map(|mdm| &mdm.name))))
}

fn most_managers(facts: &Facts<'_>, host: &Host<'_>) -> Option<Alert> {
    let message = lost_majority(facts, host)? + ": if it fails, there is no failover, no repair and no change";
    let remedy = "add a manager on another host with `mdm join`, then remove one of these with `scli mdm remove`";
    Some(alert(Severity::Warning, "managers_on_one_host", title(host), message, remedy))
}

fn most_managers_in_set(facts: &Facts<'_>, set: &Host<'_>) -> Option<Alert> {
    let message = lost_majority(facts, set).filter(|_| !mutants::is_on(Mutant::IgnoreManagersInFaultSet))?
        + ": if it fails, there is no failover, and volumes hang in the other fault sets too";
    let remedy = "add a manager outside this fault set with `mdm join`, then remove one of these with `scli mdm remove`. \
                  With two fault sets, one manager must run in a third place; it can be a tie-breaker: `mdm join --tie-breaker`";
    Some(alert(Severity::Warning, "managers_in_one_fault_set", format!("fault set {}", set.name), message, remedy))
}

fn most_managers_in_zone(facts: &Facts<'_>, zone: &Host<'_>) -> Option<Alert> {
    // If all data is in this zone, no manager elsewhere would keep a volume running.
    facts.state.sds().values().find(|sds| sds.zone != zone.zone)?;
    let message =
        lost_majority(facts, zone)? + ": if it fails, there is no failover, and volumes hang in the other zones too";
    let remedy = "add a manager outside this zone with `mdm join`, then remove one of these with `scli mdm remove`. \
                  With two zones, one manager must run in a third place; it can be a tie-breaker: `mdm join --tie-breaker`";
    Some(alert(Severity::Warning, "managers_in_one_zone", format!("zone {}", zone.name), message, remedy))
}

/// Fewer than three managers do not outlive the loss of a host. Where all data is on one host, nothing would.
fn too_few_managers(state: &State, view: &LeaderView<'_>) -> Option<Alert> {
    let managers: Vec<&Mdm> = view.cluster.members.iter().map(|member| &member.mdm).filter(|mdm| mdm.voter).collect();
    // While one is disconnected, that alert says enough.
    if managers.len() >= 3 || view.cluster.members.iter().any(|member| member.mdm.voter && !member.connected) {
        return None;
    }
    let addresses = state.sds().values().flat_map(|sds| &sds.addresses);
    let servers: BTreeSet<&str> =
        addresses.map(|address| host_of(address)).filter(|host| !is_localhost(host)).collect();
    if servers.len() < 2 {
        return None;
    }
    // Servers and managers of one name are a host.
    let is_host = |name: &String| state.sds().values().any(|sds| sds.name == *name);
    let host = |mdm: &&Mdm| if is_host(&mdm.name) { mdm.name.clone() } else { host_of(&mdm.address).to_owned() };
    let beside: Vec<String> = managers.iter().filter(|mdm| servers.contains(host_of(&mdm.address))).map(host).collect();
    let (hosts, then) = match beside.is_empty() {
        true => (managers.iter().map(host).collect(), " and then a data server"),
        false => (beside, ""),
    };
    let (why, remedy) = match managers.len() {
        1 => (
            "there is no other manager to take over",
            "add managers on two more hosts with `mdm join`; one can be a tie-breaker, which needs no disks: `mdm join --tie-breaker`",
        ),
        _ => ("one manager alone cannot take over", "add a third host as a tie-breaker: `mdm join --tie-breaker`"),
    };
    let message = format!("If {} fails{then}, all volumes become unavailable, because {why}", hosts.join(" or "));
    let object = format!("MDM {}", named(managers.iter().map(|mdm| mdm.name.clone())));
    Some(alert(Severity::Warning, "mdm_too_few", object, message, remedy))
}
