//! The records of NVMe targets.

use core::net::IpAddr;

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::SdtId;
use mdm_api::map::MapKey;
use mdm_api::nvme::{ADDRESSES_MAX, CONTROLLERS_PER_TARGET, IpRole, TARGETS_MAX, Target, TargetChange};

use crate::replicated::apply::name::{check_name, in_use};
use crate::replicated::apply::{object, refuse};
use crate::replicated::state::{JoinStatus, State};

impl State {
    pub(super) fn add_target(
        &mut self,
        name: &str,
        domain: Option<&ObjectRef>,
        ips: &[(IpAddr, IpRole)],
        (nvme_port, discovery_port): (u16, u16),
    ) -> CommandResult {
        let is_free = |first: &u16| self.nvme.targets.values().all(|other| other.first_controller != *first);
        let mut ranges = (0..TARGETS_MAX as u16).map(|range| 1 + range * CONTROLLERS_PER_TARGET);
        let Some(first_controller) = ranges.find(is_free) else {
            let message = format!("There are too many NVMe targets: the limit is {TARGETS_MAX}");
            return refuse(ErrorCode::TooMany, message, "remove one first");
        };
        let mut target = Target {
            id: SdtId(0),
            name: name.to_owned(),
            protection_domain: self.find_domain_or_only(domain)?.id,
            ips: ips.to_vec(),
            nvme_port,
            discovery_port,
            first_controller,
            has_joined: false,
            is_in_maintenance: false,
        };
        self.check_target(&target)?;
        target.id = SdtId(self.ids.allocate());
        self.put_target(target)
    }

    pub(super) fn change_target(&mut self, sdt: &ObjectRef, change: &TargetChange) -> CommandResult {
        let mut target = self.find_target(sdt)?.clone();
        let id = target.id;
        match change {
            TargetChange::Rename(name) => target.name.clone_from(name),
            TargetChange::SetPorts { nvme_port, discovery_port } => {
                target.nvme_port = nvme_port.unwrap_or(target.nvme_port);
                target.discovery_port = discovery_port.unwrap_or(target.discovery_port);
            }
            TargetChange::SetIp(ip, role) => match target.ips.iter_mut().find(|(own, _)| own == ip) {
                Some((_, own)) => *own = *role,
                None => target.ips.push((*ip, *role)),
            },
            TargetChange::RemoveIp(ip) if target.ips.iter().all(|(own, _)| own != ip) => {
                let message = format!("SDT '{}' does not have the address {ip}", target.name);
                return refuse(ErrorCode::NotFound, message, "`scli sdt list` shows its addresses");
            }
            TargetChange::RemoveIp(ip) => target.ips.retain(|(own, _)| own != ip),
            TargetChange::StartMaintenance { .. } => target.is_in_maintenance = true,
            TargetChange::EndMaintenance => target.is_in_maintenance = false,
            TargetChange::Reset => {
                self.join_status.insert(id.0, JoinStatus::Reset);
                self.void_certificates(id.0);
                self.fence_sessions_of(id);
                target.has_joined = false;
            }
            TargetChange::Remove { .. } => return self.remove_target(id),
        }
        self.check_target(&target)?;
        self.put_target(target)
    }

    pub(super) fn register_target(&mut self, id: SdtId) -> CommandResult {
        self.confirm_joined(id.0);
        match self.nvme.targets.get(&id).filter(|target| !target.has_joined) {
            Some(target) => self.put_target(Target { has_joined: true, ..target.clone() }),
            None => object(id.0),
        }
    }

    fn remove_target(&mut self, id: SdtId) -> CommandResult {
        self.fence_sessions_of(id);
        self.nvme.targets.remove(&id);
        self.join_status.remove(&id.0);
        self.forget_certificates(id.0);
        self.add_tombstone(MapKey::Sdt(id));
        object(id.0)
    }

    fn put_target(&mut self, target: Target) -> CommandResult {
        let id = target.id;
        self.nvme.targets.insert(id, target);
        self.touch(MapKey::Sdt(id));
        object(id.0)
    }

    fn check_target(&self, target: &Target) -> Result<(), CommandError> {
        check_name(&target.name)?;
        let mut others = self.nvme.targets.values().filter(|other| other.id != target.id);
        if others.clone().any(|other| other.name == target.name) {
            return in_use("SDT", &target.name);
        }
        let invalid = |message: String, remedy: &str| refuse(ErrorCode::InvalidArgument, message, remedy);
        if target.addresses().next().is_none() || target.ips.len() > ADDRESSES_MAX || target.nvme_port == 0 {
            return invalid(
                format!("A target needs a port, and 1 to {ADDRESSES_MAX} addresses for hosts"),
                "to change its only address, add the new one first",
            );
        }
        for (at, (ip, _)) in target.ips.iter().enumerate() {
            if ip.is_unspecified() || ip.is_multicast() {
                return invalid(format!("Hosts cannot connect to {ip}"), "give an address of the target's machine");
            }
            if target.ips[..at].iter().any(|(earlier, _)| earlier == ip) {
                return invalid(format!("The address {ip} is given twice"), "give it once");
            }
        }
        let shared = |other: &Target| other.listeners().find(|address| target.listeners().any(|own| own == *address));
        match others.find_map(|other| Some((other, shared(other)?))) {
            Some((other, address)) => {
                invalid(format!("SDT '{}' already listens on {address}", other.name), "use another address or port")
            }
            None => Ok(()),
        }
    }
}
