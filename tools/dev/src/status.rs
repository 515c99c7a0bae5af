//! `dev status`: nodes, volumes, health.

use std::time::Duration;

use comfy_table::Table;
use comfy_table::presets::NOTHING;
use daemon::printing::{print, printable};
use mdm_api::command::{Alert, SystemView};
use mdm_api::model::Sds;
use mdm_api::nvme::TargetState;
use sdc_api::{LocalAnswer, LocalRequest, LocalStatus, client};
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::node::{Life, life};
use crate::state::{Node, Role, State};

/// How to show it.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text.
    Table,
    /// JSON, for scripts.
    Json,
}

/// The status of the system, with what its clients report.
pub struct SystemStatus {
    view: Result<SystemView, String>,
    clients: Vec<(String, Result<LocalStatus, String>)>,
}

/// What the managers say.
pub fn view(state: &State) -> anyhow::Result<SystemView> {
    Admin::login(state, Duration::from_secs(3)).and_then(|admin| admin.view(Duration::from_secs(3)))
}

/// Asks the system and its clients once.
pub fn fetch(state: &State) -> SystemStatus {
    let view = view(state);
    let clients = state.saved.nodes.iter().filter(|n| n.role == Role::Sdc).map(|node| {
        let answer = client::ask(node.address.as_ref(), &LocalRequest::Status, Duration::from_secs(3));
        let status = match answer {
            Ok(LocalAnswer::Status(status)) => Ok(*status),
            Ok(LocalAnswer::Refused(error)) => Err(error.to_string()),
            Ok(other) => Err(format!("unexpected answer: {other:?}")),
            Err(error) => Err(error.to_string()),
        };
        (node.name.clone(), status)
    });
    SystemStatus { view: view.map_err(|error| format!("{error:#}")), clients: clients.collect() }
}

impl SystemStatus {
    /// A node's state in a word: `healthy` only if its process runs and the system counts on it.
    fn state_of(&self, node: &Node) -> &'static str {
        let life = life(node);
        if life != Life::Running {
            return life.word();
        }
        let Ok(view) = &self.view else { return "unknown" };
        let fine = match node.role {
            Role::Mdm => view.cluster.members.iter().any(|m| m.mdm.name == node.name && m.connected && m.mdm.voter),
            Role::Sds => {
                let former = node.process.and_then(|process| process.follows);
                let is_counted_on = |s: &Sds| s.connected && (former.is_none() || s.incarnation != former);
                view.sds.iter().any(|s| s.name == node.name && is_counted_on(s))
            }
            Role::Sdc => self.clients.iter().any(|(name, status)| *name == node.name && status.is_ok()),
            Role::Docker => crate::docker::is_listening(),
            Role::Replicator => view.sdcs.iter().any(|own| own.sdc.name.as_ref() == Some(&node.name) && own.connected),
            Role::Sdt => view.nvme.targets.iter().any(|shown| {
                shown.target.name == node.name && matches!(shown.state, TargetState::Normal | TargetState::Maintenance)
            }),
        };
        if fine { "healthy" } else { "joining" }
    }

    /// Degraded and unavailable groups and chunks still to be copied.
    fn groups(&self) -> Option<(u64, u64, u64)> {
        let pools = &self.view.as_ref().ok()?.storage_pools;
        let sum = |field: fn(&mdm_api::command::StoragePoolView) -> u64| pools.iter().map(field).sum();
        Some((sum(|p| p.degraded_pgs.into()), sum(|p| p.unavailable_pgs.into()), sum(|p| p.rebuild_chunks_left)))
    }

    /// True if every node is healthy, every group has all its copies, every mapped volume is served, and no alert stands.
    pub fn healthy(&self, state: &State) -> bool {
        self.groups().is_some_and(|groups| groups == (0, 0, 0))
            && state.saved.nodes.iter().all(|node| self.state_of(node) == "healthy")
            && self.view.iter().all(|view| view.assessment.unreported_devices == 0)
            && self.alerts().is_empty()
            && self.not_served(state).is_empty()
    }

    fn alerts(&self) -> &[Alert] {
        self.view.as_ref().map_or(&[], |view| &view.alerts)
    }

    /// Mapped volumes that a client does not serve, or not as it should, each with the reason.
    fn not_served(&self, state: &State) -> Vec<String> {
        let mut found = Vec::new();
        for (client, status) in &self.clients {
            let Ok(status) = status else { continue };
            let with_problem = status.volumes.iter().filter_map(|v| Some((&v.name, v.problem.as_ref()?)));
            found.extend(with_problem.map(|(name, problem)| format!("volume {name} at {client}: {problem}")));
            let mounted = |name: &str| state.saved.volumes.iter().any(|made| made.name == name && made.mount.is_some());
            let bare = status.volumes.iter().filter(|v| v.problem.is_none() && v.device.is_none() && mounted(&v.name));
            found.extend(bare.map(|v| format!("volume {} at {client}: it has no block device yet", v.name)));
            let Ok(view) = &self.view else { continue };
            let own = |sdc| status.systems.iter().any(|system| system.system == view.system.id && system.sdc == sdc);
            for mapping in view.mappings.iter().filter(|mapping| own(mapping.sdc) && !mapping.revoked) {
                if !status.volumes.iter().any(|volume| volume.volume == mapping.volume) {
                    let volume = view.volumes.iter().find(|volume| volume.id == mapping.volume);
                    let name = volume.map_or_else(|| mapping.volume.to_string(), |volume| volume.name.clone());
                    found.push(format!("volume {name} at {client}: the client has not received the mapping yet"));
                }
            }
        }
        found
    }

    fn volumes(&self) -> Vec<Value> {
        let volumes =
            self.clients.iter().filter_map(|(_, status)| status.as_ref().ok()).flat_map(|status| &status.volumes);
        volumes
            .map(|v| {
                json!({
                    "name": v.name, "size_bytes": v.size_bytes, "nbd_uri": v.nbd_uri, "device": v.device,
                    "problem": v.problem,
                })
            })
            .collect()
    }

    fn json(&self, state: &State) -> Value {
        let nodes: Vec<Value> = state
            .saved
            .nodes
            .iter()
            .map(|node| {
                json!({
                    "name": node.name,
                    "role": node.role.program(),
                    "pid": if life(node) == Life::Dead { None } else { node.process.map(|p| p.pid) },
                    "address": node.address,
                    "state": self.state_of(node),
                    "log": node.log,
                })
            })
            .collect();
        let groups = self.groups();
        json!({
            "healthy": self.healthy(state),
            "nodes": nodes,
            "volumes": self.volumes(),
            "leader": self.view.as_ref().ok().and_then(|view| {
                let leader = view.cluster.leader?;
                view.cluster.members.iter().find(|m| m.mdm.id == leader).map(|m| m.mdm.name.clone())
            }),
            "placement_groups": groups.map(|(degraded, unavailable, chunks)| json!({
                "degraded": degraded, "dark": unavailable, "rebuild_chunks_left": chunks,
            })),
            "problem": self.view.as_ref().err(),
            "alerts": self.alerts(),
        })
    }
}

/// `dev status`.
pub fn show(state: &State, format: Format) -> anyhow::Result<()> {
    let status = fetch(state);
    let text = match format {
        Format::Json => serde_json::to_string_pretty(&status.json(state))?,
        Format::Table => status.table(state),
    };
    Ok(print(&format!("{text}\n"))?)
}

impl SystemStatus {
    fn table(&self, state: &State) -> String {
        let mut nodes = Table::new();
        nodes.load_style(NOTHING).set_header(["NODE", "STATE", "PID", "ADDRESS", "LOG"]);
        for node in &state.saved.nodes {
            let alive = node.process.filter(|_| life(node) != Life::Dead);
            let pid = alive.map_or("-".to_owned(), |process| process.pid.to_string());
            let log = node.log.display().to_string();
            nodes.add_row([&node.name, self.state_of(node), &pid, &node.address, &log].map(str::to_owned));
        }
        let mut volumes = Table::new();
        volumes.load_style(NOTHING).set_header(["VOLUME", "SIZE", "DEVICE", "NBD"]);
        for volume in self.volumes() {
            let text = |key: &str| printable(volume[key].as_str().unwrap_or("-")).into_owned();
            let mib = volume["size_bytes"].as_u64().unwrap_or(0) >> 20;
            volumes.add_row([text("name"), format!("{mib} MiB"), text("device"), text("nbd_uri")]);
        }
        format!("{nodes}\n\n{volumes}\n\n{}", self.verdict(state))
    }

    /// What is wrong, a line each; or that nothing is.
    fn verdict(&self, state: &State) -> String {
        if self.healthy(state) {
            return "All healthy.".to_owned();
        }
        let mut lines = Vec::new();
        match (self.groups(), &self.view) {
            (Some((0, 0, 0)), _) | (None, Ok(_)) => {}
            (Some((degraded, unavailable, chunks)), _) => lines.push(format!(
                "Placement groups: {degraded} degraded, {unavailable} unavailable; {chunks} chunks to be copied."
            )),
            (None, Err(_)) if state.saved.nodes.iter().all(|node| life(node) == Life::Dead) => {
                return format!("No node is running: start them with '{} start all'.", crate::build::called());
            }
            (None, Err(error)) => lines.push(format!("The system does not respond: {error}")),
        }
        let severity = |alert: &Alert| format!("{:?}", alert.severity);
        lines.extend(
            self.alerts().iter().map(|a| format!("{}: {}: {}: {}", severity(a), a.object, a.message, a.remedy)),
        );
        lines.extend(self.not_served(state).into_iter().map(|what| format!("Not served: {what}")));
        let nodes = state.saved.nodes.iter().map(|node| (&node.name, self.state_of(node)));
        lines.extend(nodes.filter(|(_, state)| *state != "healthy").map(|(name, state)| format!("{name} is {state}.")));
        lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{MadeVolume, Saved};

    fn status(volumes: Value, alerts: Value) -> SystemStatus {
        let view = json!({
            "system": { "id": 1, "name": "dev" }, "revision": 1, "protection_domains": [], "fault_sets": [],
            "storage_pools": [], "sds": [], "devices": [], "sdcs": [], "volumes": [],
            "mappings": [{
                "volume": 7, "sdc": 2, "access": "ReadWrite", "limits": { "iops": 0, "bandwidth_bytes_per_s": 0 },
                "mapped": 1, "generation": 1, "opened_by": 0, "fence_revision": 0, "fenced": true, "revoked": false,
            }],
            "cluster": { "system": 1, "name": "dev", "members": [], "leader": null, "answered_by": 3 },
            "alerts": alerts,
        });
        let client = json!({
            "guid": vec![1; 16], "version": "", "volumes": volumes,
            "systems": [{ "system": "0000000000000001", "sdc": "0000000000000002", "mdms": [], "connected": true }],
        });
        let clients = vec![("sdc1".to_owned(), Ok(serde_json::from_value(client).unwrap()))];
        SystemStatus { view: Ok(serde_json::from_value(view).unwrap()), clients }
    }

    fn volume(device: Option<&str>, problem: Option<&str>) -> Value {
        json!([{
            "system": "0000000000000001", "volume": "0000000000000007", "name": "data", "size_bytes": 1 << 20,
            "access": "ReadWrite", "nbd_uri": "nbd+unix:///data", "device": device, "mechanism": null, "problem": problem,
        }])
    }

    #[test]
    fn a_server_that_died_unnoticed_is_not_healthy_before_its_new_process_has_registered() {
        let mut status = status(json!([]), json!([]));
        let counted = |process: u64| {
            let sds = json!({
                "id": 5, "name": "sds1", "protection_domain": 1, "fault_set": null, "addresses": [],
                "incarnation": process, "connected": true,
            });
            serde_json::from_value(sds).unwrap()
        };
        let pid = std::process::id();
        let started = crate::node::stat(pid as i32).unwrap().starttime;
        let node = json!({
            "name": "sds1", "role": "sds", "address": "", "config": "", "log": "", "namespace": null, "ip": null,
            "process": { "pid": pid, "started": started, "follows": 8 },
        });
        let node = serde_json::from_value(node).unwrap();
        for (process, expected) in [(8, "joining"), (9, "healthy")] {
            status.view.as_mut().unwrap().sds = vec![counted(process)];
            assert_eq!(status.state_of(&node), expected);
        }
    }

    #[test]
    fn nothing_is_called_healthy_while_a_mapped_volume_is_not_served_or_an_alert_stands() {
        let made = MadeVolume { name: "data".to_owned(), mount: Some("/mnt".into()) };
        let (sockets, nodes) = ("/".into(), vec![]);
        let saved = Saved { sockets, nodes, volumes: vec![made], ready: true, network: None };
        let state = State::of(saved);
        let verdict = |volumes, alerts| status(volumes, alerts).verdict(&state);
        let device = Some("/dev/nbd0");
        assert_eq!(verdict(volume(device, None), json!([])), "All healthy.");
        assert_eq!(
            verdict(volume(None, None), json!([])),
            "Not served: volume data at sdc1: it has no block device yet"
        );
        assert_eq!(verdict(volume(device, Some("lost")), json!([])), "Not served: volume data at sdc1: lost");
        assert!(verdict(json!([]), json!([])).starts_with("Not served: volume 0000000000000007 at sdc1"));
        let alert = json!([{
            "severity": "Warning", "code": "x", "object": "pool 'p'", "message": "it is full", "remedy": "add devices",
        }]);
        assert_eq!(verdict(volume(device, None), alert), "Warning: pool 'p': it is full: add devices");
    }
}
