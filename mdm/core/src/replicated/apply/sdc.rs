//! Data clients.

use mdm_api::command::{CommandAnswer, CommandResult, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{Guid, SdcId};
use mdm_api::map::MapKey;
use mdm_api::model::{Sdc, SdcKind};

use super::name::{check_name, check_text, in_use};
use super::{id_ref, object, refuse};
use crate::replicated::limits::{FIRST_SDCS_MAX, SDCS_MAX};
use crate::replicated::state::State;

impl State {
    /// Adds a client, or finds the one that this host already is.
    pub(super) fn add_sdc(&mut self, guid: Guid, name: Option<&str>) -> CommandResult {
        if let Some(sdc) = self.sdc_by_guid(guid) {
            let id = self.find_data_client(&id_ref(sdc.id))?.id;
            self.name_sdc(id, name)?;
            return object(id.0);
        }
        object(self.new_sdc(guid, name, String::new())?.0)
    }

    pub(super) fn add_replicator(&mut self, guid: Guid, name: Option<&str>) -> CommandResult {
        let added = self.add_sdc(guid, name)?;
        if let Some(sdc) = self.sdcs.values_mut().find(|sdc| sdc.guid == guid) {
            sdc.is_replicator = true;
        }
        Ok(added)
    }

    /// A client daemon has started.
    pub(super) fn register_sdc(
        &mut self,
        guid: Guid,
        name: Option<&str>,
        address: &str,
        ip: Option<&str>,
    ) -> CommandResult {
        check_text("address", address)?;
        let id = match self.sdc_by_guid(guid).map(|sdc| sdc.id) {
            Some(id) => {
                self.name_sdc(id, name)?;
                id
            }
            None => self.new_sdc(guid, name, address.to_owned())?,
        };
        self.confirm_joined(id.0);
        let is_other = |sdc: &&mut Sdc| sdc.address != address || ip.is_some_and(|ip| sdc.ip.as_deref() != Some(ip));
        if let Some(sdc) = self.sdcs.get_mut(&id).filter(is_other) {
            sdc.address = address.to_owned();
            sdc.ip = ip.map(str::to_owned).or(sdc.ip.take());
            self.touch(MapKey::Sdc(id));
        }
        Ok(CommandAnswer::SdcRegistered { id })
    }

    pub(super) fn new_sdc(&mut self, guid: Guid, name: Option<&str>, address: String) -> Result<SdcId, CommandError> {
        if guid == Guid::default() {
            return refuse(
                ErrorCode::InvalidArgument,
                "The GUID is all zero",
                "use the GUID that the SDC generated: see `drv_cfg --query_guid`",
            );
        }
        self.check_sdc_name(None, name)?;
        self.check_count("SDCs", self.sdcs.len(), FIRST_SDCS_MAX, SDCS_MAX)?;
        let id = SdcId(self.ids.allocate());
        self.sdcs.insert(
            id,
            Sdc {
                id,
                guid,
                name: name.map(str::to_owned),
                address,
                ip: None,
                nvme: None,
                is_replicator: false,
                zone: None,
            },
        );
        self.touch(MapKey::Sdc(id));
        Ok(id)
    }

    fn check_sdc_name(&self, id: Option<SdcId>, name: Option<&str>) -> Result<(), CommandError> {
        let Some(name) = name else { return Ok(()) };
        check_name(name)?;
        if self.sdcs.values().any(|sdc| Some(sdc.id) != id && sdc.name.as_deref() == Some(name)) {
            return in_use("SDC", name);
        }
        Ok(())
    }

    /// Gives a client its first name; one that it already has is changed by `rename` alone.
    fn name_sdc(&mut self, id: SdcId, name: Option<&str>) -> Result<(), CommandError> {
        if self.sdcs.get(&id).is_some_and(|sdc| sdc.name.is_some()) || name.is_none() {
            return Ok(());
        }
        self.check_sdc_name(Some(id), name)?;
        if let Some(sdc) = self.sdcs.get_mut(&id) {
            sdc.name = name.map(str::to_owned);
        }
        self.touch(MapKey::Sdc(id));
        Ok(())
    }

    pub(super) fn rename_sdc(&mut self, sdc: &ObjectRef, name: &str) -> CommandResult {
        let id = self.find_sdc(sdc)?.id;
        self.check_sdc_name(Some(id), Some(name))?;
        if let Some(sdc) = self.sdcs.get_mut(&id) {
            sdc.name = Some(name.to_owned());
        }
        self.touch(MapKey::Sdc(id));
        object(id.0)
    }

    pub(super) fn remove_sdc(&mut self, sdc: &ObjectRef) -> CommandResult {
        let sdc = self.find_sdc(sdc)?;
        let id = sdc.id;
        self.check_no_shares(id)?;
        let mapped = self.mappings.keys().filter(|(_, mapped)| *mapped == id).count();
        if mapped > 0 {
            let name = sdc.name.clone().unwrap_or_else(|| id.to_string());
            let kind = if sdc.kind() == SdcKind::NvmeHost { "NVMe host" } else { "SDC" };
            return refuse(
                ErrorCode::SdcHasMappings,
                format!("{kind} '{name}' has {mapped} mapped volumes"),
                "unmap them first with `scli volume unmap`",
            );
        }
        self.dismiss_replicator(id);
        self.sdcs.remove(&id);
        self.join_status.remove(&id.0);
        self.job_runners.remove(&id);
        self.forget_host_secrets(id);
        self.forget_certificates(id.0);
        self.add_tombstone(MapKey::Sdc(id));
        object(id.0)
    }
}
