//! PowerFlex's objects for NVMe: `Sdt`, `Host` and `NvmeController`.

use mdm_api::nvme::{HostPath, IpRole, NvmeCommand, NvmeHost, TargetChange, TargetState, TargetView, subsystem_nqn};
use serde_json::{Value, json};

use crate::fields::Fields;
use crate::objects::Site;
use crate::refusal::Refusal;

pub(crate) const HOST_TYPE: &str = "NVMeHost";

const ROLES: [(&str, IpRole); 3] =
    [("StorageAndHost", IpRole::StorageAndHost), ("HostOnly", IpRole::HostOnly), ("StorageOnly", IpRole::StorageOnly)];

pub(crate) fn of_target(site: &Site<'_>, view: &TargetView) -> Value {
    let target = &view.target;
    let is_connected = !matches!(view.state, TargetState::NotJoined | TargetState::Disconnected);
    json!({
        "name": target.name,
        "systemId": site.view.system.id.to_string(),
        "protectionDomainId": target.protection_domain.to_string(),
        "faultSetId": null,
        "sdtState": "Normal",
        "membershipState": if target.has_joined { "Joined" } else { "JoinPending" },
        "mdmConnectionState": if is_connected { "Connected" } else { "Disconnected" },
        "maintenanceState": if target.is_in_maintenance { "InMaintenance" } else { "NoMaintenance" },
        "ipList": target.ips.iter().map(|(ip, role)| json!({ "ip": ip.to_string(), "role": role })).collect::<Value>(),
        "nvmePort": target.nvme_port,
        "discoveryPort": target.discovery_port,
    })
}

/// The fields in which an NVMe host differs from a data client.
pub(crate) fn of_host(host: &NvmeHost) -> impl Iterator<Item = (String, Value)> {
    let fields = [
        ("hostType", json!(HOST_TYPE)),
        ("nqn", json!(host.nqn)),
        ("maxNumPaths", json!(host.targets_max)),
        ("maxNumSysPorts", json!(host.addresses_max)),
    ];
    let absent = ["sdcGuid", "sdcIp", "sdcIps"].map(|name| (name, Value::Null));
    fields.into_iter().chain(absent).map(|(name, value)| (name.to_owned(), value))
}

pub(crate) fn of_controller(site: &Site<'_>, path: &HostPath) -> Value {
    json!({
        "name": null,
        "hostId": path.host.to_string(),
        "sdtId": path.target.to_string(),
        "controllerId": path.controller,
        "hostIp": path.from.to_string(),
        "sysPortIp": path.to.ip().to_string(),
        "subsystem": subsystem_nqn(site.view.system.id),
        "isConnected": true,
        "isAssigned": true,
    })
}

/// The entries of a new target's `ips`. One client puts each in an object of its own.
fn entries(fields: &Fields) -> impl Iterator<Item = Fields> {
    let entries = fields.objects("ips").into_iter().map(|entry| entry.object("SdtIp").unwrap_or(entry));
    entries.filter(|entry| entry.text("ip").is_some())
}

pub(crate) fn ips(fields: &Fields) -> Result<Vec<String>, Refusal> {
    Ok(entries(fields).filter_map(|entry| entry.text("ip")).collect())
}

fn role(fields: &Fields) -> Result<IpRole, Refusal> {
    let Some(text) = fields.text("newRole").or_else(|| fields.text("role")) else { return Ok(IpRole::default()) };
    let known = ROLES.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(&text)).map(|(_, role)| role);
    known.ok_or_else(|| {
        Refusal::malformed(format!("role must be one of StorageAndHost, HostOnly, StorageOnly, not '{text}'"))
    })
}

/// Adds the roles of addresses, which the verbs do not have.
pub(crate) fn with_roles(mut command: NvmeCommand, fields: &Fields) -> Result<NvmeCommand, Refusal> {
    match &mut command {
        NvmeCommand::AddTarget { ips, .. } => {
            for ((_, own), entry) in ips.iter_mut().zip(entries(fields)) {
                *own = role(&entry)?;
            }
        }
        NvmeCommand::ChangeTarget { change: TargetChange::SetIp(_, own), .. } => *own = role(fields)?,
        _ => {}
    }
    Ok(command)
}
