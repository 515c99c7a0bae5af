//! From what people write to the object that they mean.
//!
//! 16 hex digits are tried as an id first, then as a name; clients are also found by GUID and by address. A parent may be
//! left out where there is only one to choose.

use mdm_api::command::ObjectRef;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::ids::{
    DeviceId, FaultSetId, Guid, MdmId, ProtectionDomainId, SdcId, SdsId, StoragePoolId, UserId, VolumeId,
};
use mdm_api::model::{Device, FaultSet, Mdm, ProtectionDomain, Sdc, Sds, StoragePool, User, Volume};

use super::State;

fn find<'a, T: 'a>(
    objects: impl Iterator<Item = &'a T>,
    reference: &ObjectRef,
    by_id: impl Fn(u64) -> Option<&'a T>,
    is_named: impl Fn(&T, &str) -> bool,
    absent: impl FnOnce() -> CommandError,
    kind: &str,
) -> Result<&'a T, CommandError> {
    let text = reference.0.as_str();
    let digits = text.strip_prefix("0x").unwrap_or(text);
    if digits.len() == 16
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        && let Some(object) = u64::from_str_radix(digits, 16).ok().and_then(by_id)
    {
        return Ok(object);
    }
    let mut named = objects.filter(|object| is_named(object, text));
    match (named.next(), named.next()) {
        (Some(object), None) => Ok(object),
        (Some(_), Some(_)) => Err(CommandError::new(
            ErrorCode::InvalidArgument,
            format!("Several objects of type {kind} match '{text}'"),
            "specify it by its id",
        )),
        (None, _) => Err(absent()),
    }
}

fn only<'a, T>(
    mut objects: impl Iterator<Item = &'a T>,
    kind: &str,
    none: ErrorCode,
    add: &str,
) -> Result<&'a T, CommandError> {
    match (objects.next(), objects.next()) {
        (Some(object), None) => Ok(object),
        (None, _) => Err(CommandError::new(none, format!("There is no {kind} yet"), add)),
        (Some(_), Some(_)) => Err(CommandError::new(
            ErrorCode::InvalidArgument,
            format!("There is more than one {kind}"),
            "specify which one to use",
        )),
    }
}

macro_rules! resolve {
    ($name:ident, $map:ident, $id:ident, $object:ty, $named:expr, $code:ident, $message:literal, $remedy:literal, $kind:literal) => {
        pub(crate) fn $name(&self, reference: &ObjectRef) -> Result<&$object, CommandError> {
            let absent =
                || CommandError::new(ErrorCode::$code, format!(concat!($message, " '{}'"), reference.0), $remedy);
            find(self.$map.values(), reference, |id| self.$map.get(&$id(id)), $named, absent, $kind)
        }
    };
}

impl State {
    resolve!(
        find_mdm,
        mdms,
        MdmId,
        Mdm,
        |mdm, text| mdm.name == text,
        MdmNotFound,
        "Could not find the MDM",
        "`scli mdm list` shows all",
        "MDM"
    );
    resolve!(
        find_domain,
        domains,
        ProtectionDomainId,
        ProtectionDomain,
        |domain, text| domain.name == text,
        ProtectionDomainNotFound,
        "Could not find Protection Domain",
        "`scli protection-domain list` shows all",
        "protection domain"
    );
    resolve!(
        find_fault_set,
        fault_sets,
        FaultSetId,
        FaultSet,
        |set, text| set.name == text,
        FaultSetNotFound,
        "Could not find the Fault Set",
        "`scli fault-set list` shows all",
        "fault set"
    );
    resolve!(
        find_pool,
        pools,
        StoragePoolId,
        StoragePool,
        |pool, text| pool.name == text,
        StoragePoolNotFound,
        "Could not find Storage Pool",
        "`scli storage-pool list` shows all",
        "storage pool"
    );
    resolve!(
        find_sds_by_any_text,
        sds,
        SdsId,
        Sds,
        |sds, text| sds.name == text || sds.addresses.iter().any(|a| is_at(a, text)),
        SdsNotFound,
        "Could not find SDS",
        "`scli sds list` shows all",
        "SDS"
    );
    resolve!(
        find_device,
        devices,
        DeviceId,
        Device,
        |device, text| device.name == text || device.path == text,
        DeviceNotFound,
        "Could not find the device",
        "`scli device list` shows all",
        "device"
    );
    resolve!(
        find_sdc_by_any_text,
        sdcs,
        SdcId,
        Sdc,
        is_sdc,
        SdcNotFound,
        "Could not find the SDC",
        "`scli sdc list` shows all, and `scli nvme-host list` the NVMe hosts",
        "SDC"
    );

    /// The data servers of one host have the same address, and the first is often called like that host.
    pub(crate) fn find_sds(&self, reference: &ObjectRef) -> Result<&Sds, CommandError> {
        let named = || self.sds.values().find(|sds| sds.name == reference.0);
        self.find_sds_by_any_text(reference).or_else(|error| self.by_name_alone(named).ok_or(error))
    }

    /// So have the data client and the replicator of one host.
    pub(crate) fn find_sdc(&self, reference: &ObjectRef) -> Result<&Sdc, CommandError> {
        let named = || self.sdcs.values().find(|sdc| sdc.name.as_ref() == Some(&reference.0));
        self.find_sdc_by_any_text(reference).or_else(|error| self.by_name_alone(named).ok_or(error))
    }

    fn by_name_alone<T>(&self, named: impl FnOnce() -> Option<T>) -> Option<T> {
        self.follows(Feature::NamesBeforeAddresses).then(named).flatten()
    }

    pub(crate) fn find_volume(&self, reference: &ObjectRef) -> Result<&Volume, CommandError> {
        let is_named = |volume: &Volume, text: &str| !volume.is_removed() && volume.name == text;
        let by_id = |id| self.volumes.get(&VolumeId(id)).filter(|volume| !volume.is_trashed());
        find(self.volumes.values(), reference, by_id, is_named, || volume_not_found(reference), "volume")
    }

    pub(crate) fn find_user(&self, reference: &ObjectRef) -> Result<&User, CommandError> {
        let absent = || {
            let message = format!("Could not find the user '{}'", reference.0);
            CommandError::new(ErrorCode::UserNotFound, message, "`scli user list` shows all")
        };
        let users = self.users.values().map(|record| &record.user);
        find(
            users,
            reference,
            |id| self.users.get(&UserId(id)).map(|record| &record.user),
            |user, text| user.name == text,
            absent,
            "user",
        )
    }

    pub(crate) fn find_domain_or_only(&self, reference: Option<&ObjectRef>) -> Result<&ProtectionDomain, CommandError> {
        match reference {
            Some(reference) => self.find_domain(reference),
            None => only(
                self.domains.values(),
                "protection domain",
                ErrorCode::ProtectionDomainNotFound,
                "add one with `scli protection-domain add`",
            ),
        }
    }

    /// The pool that is meant; without a reference the only one `within` (a server's domain, or all).
    pub(crate) fn find_pool_or_only(
        &self,
        reference: Option<&ObjectRef>,
        within: impl Fn(&StoragePool) -> bool,
    ) -> Result<&StoragePool, CommandError> {
        match reference {
            Some(reference) => self.find_pool(reference),
            None => only(
                self.pools.values().filter(|pool| within(pool)),
                "storage pool",
                ErrorCode::StoragePoolNotFound,
                "add one with `scli storage-pool add`",
            ),
        }
    }
}

pub(crate) fn volume_not_found(reference: &ObjectRef) -> CommandError {
    let message = format!("Could not find the volume '{}'", reference.0);
    CommandError::new(ErrorCode::VolumeNotFound, message, "`scli volume list` shows all")
}

/// True if the text is the address, with or without its port.
pub(crate) fn is_at(address: &str, text: &str) -> bool {
    address == text || address.rsplit_once(':').is_some_and(|(host, _)| host == text)
}

fn is_sdc(sdc: &Sdc, text: &str) -> bool {
    sdc.name.as_deref() == Some(text)
        || text.parse::<Guid>().is_ok_and(|guid| guid == sdc.guid)
        || sdc.nvme.as_ref().map_or_else(|| is_at(&sdc.address, text), |host| host.nqn == text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn a_name_wins_over_the_addresses_of_others_once_all_managers_know_that() {
        let mut world = World::new(2, 0, 2, 8);
        let servers = Vec::from_iter(world.state.sds().values().map(|sds| (sds.id, sds.name.clone())));
        let (id, name) = &servers[0];
        world.move_server(servers[1].0, &format!("{name}:7073"));
        let found = |state: &State| state.find_sds(&name.as_str().into()).ok().map(|sds| sds.id);
        world.state.log_rules = Feature::NamesBeforeAddresses.log_rules();
        assert_eq!(found(&world.state), Some(*id));
        world.state.log_rules -= 1;
        assert_eq!(found(&world.state), None);
    }
}
