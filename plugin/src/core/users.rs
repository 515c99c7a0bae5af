//! Which containers and services use which volumes, from the engine's list and from the reports of other hosts.

use std::collections::BTreeMap;

use mdm_api::command::SystemView;
use mdm_api::file_system::{UserKind, VolumeUser};
use mdm_api::ids::{SdcId, VolumeId};
use serde_json::Value;

/// The users of each volume, by its name in Docker.
pub type ByName = BTreeMap<String, Vec<VolumeUser>>;

/// Adds the containers of an engine's list, whether they run or not. `is_own` recognises the name of this driver.
pub fn add(users: &mut ByName, containers: &[Value], is_own: impl Fn(&str) -> bool) {
    for container in containers {
        let mounts = container["Mounts"].as_array().into_iter().flatten();
        let own = mounts.filter(|mount| mount["Type"] == "volume" && mount["Driver"].as_str().is_some_and(&is_own));
        for name in own.filter_map(|mount| mount["Name"].as_str()) {
            users.entry(name.to_owned()).or_default().push(user(container));
        }
    }
}

/// People know the containers of Swarm and Compose by their services.
fn user(container: &Value) -> VolumeUser {
    let label = |key: &str| container["Labels"][key].as_str();
    let is_stopped = !matches!(container["State"].as_str(), Some("running" | "paused" | "restarting"));
    let in_compose = label("com.docker.compose.project").zip(label("com.docker.compose.service"));
    let in_compose = in_compose.map(|(project, service)| format!("{project}/{service}"));
    if let Some(service) = label("com.docker.swarm.service.name").or(in_compose.as_deref()) {
        return VolumeUser::new(UserKind::Service, service, is_stopped);
    }
    // A link gives a container a second name, such as `/web/db`.
    let names = container["Names"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let name = names.map(|name| name.trim_start_matches('/')).find(|name| !name.contains('/'));
    VolumeUser::new(UserKind::Container, name.or(container["Id"].as_str()).unwrap_or_default(), is_stopped)
}

/// The name of a data client, or its id.
pub fn host_name(view: &SystemView, sdc: SdcId) -> String {
    let client = view.sdcs.iter().find(|client| client.sdc.id == sdc);
    client.and_then(|client| client.sdc.name.clone()).unwrap_or_else(|| sdc.to_string())
}

/// The users of a volume, such as `stopped container db on host2`. Those on the host `except` are left out.
pub fn titles(view: &SystemView, volume: VolumeId, except: Option<SdcId>) -> Vec<String> {
    let users = view.file_system(volume).into_iter().flat_map(|known| known.named_users());
    let others = users.filter(|(sdc, _)| Some(*sdc) != except);
    others.map(|(sdc, user)| format!("{} on {}", user.title(), host_name(view, sdc))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_are_known_by_their_services_and_only_this_drivers_volumes_count() {
        let mounts = json!([
            { "Type": "volume", "Name": "db", "Driver": "ashlar" },
            { "Type": "volume", "Name": "cache", "Driver": "local" },
            { "Type": "bind", "Source": "/etc" },
        ]);
        let container = |state: &str, labels: Value| json!({ "Names": ["/web/pg", "/pg"], "State": state, "Labels": labels, "Mounts": mounts });
        let listed = [
            container("exited", Value::Null),
            container("paused", json!({ "com.docker.swarm.service.name": "orders_db" })),
            container("created", json!({ "com.docker.compose.project": "shop", "com.docker.compose.service": "db" })),
            json!({}),
        ];
        let mut users = ByName::new();
        add(&mut users, &listed, |driver| driver == "ashlar");
        let titles = Vec::from_iter(users["db"].iter().map(VolumeUser::title));
        assert_eq!(titles, ["stopped container pg", "service orders_db", "stopped service shop/db"]);
        assert_eq!(users.len(), 1);
    }
}
