//! The whole replicated state, and look-ups in it.
//!
//! Owns every object of the system. Changed by [`crate::apply()`] alone. Always true: every configuration of a group
//! satisfies [`PgConfig::check`]; ids are never used twice; equal logs make equal bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use mdm_api::comparison::Comparison;
use mdm_api::config::PgConfig;
use mdm_api::disk::DiskLabel;
use mdm_api::epoch::{AttachGeneration, JournalPosition, Revision};
use mdm_api::ids::{
    DeviceId, FaultSetId, Guid, JobId, KeyId, MdmId, PgId, PolicyId, ProtectionDomainId, SdcId, SdsId, StoragePoolId,
    UserId, VolumeId,
};
use mdm_api::layout::Layout;
use mdm_api::map::MapKey;
use mdm_api::model::{
    Device, DeviceState, DomainKey, FaultSet, Mapping, Mdm, ProtectionDomain, Sdc, Sds, StoragePool, System, User,
    UserRole, Volume,
};
use serde::{Deserialize, Serialize};

use crate::replicated::apply::copies::Growing;
use crate::replicated::audit::Audit;
use crate::replicated::command::{NewToken, TaskSession, is_first};
use crate::replicated::events::Events;
use crate::replicated::jobs::Job;
use crate::replicated::nvme::NvmeState;
use crate::replicated::policies::PolicyRecord;
use crate::replicated::projects::Project;
use crate::replicated::replication::ReplicationState;

mod changes;
mod delta;
mod devices;
mod digest;
mod groups;
mod id_allocator;
mod journals;
mod pg;
mod recent;
pub(crate) mod resolve;
mod rows;
mod shard_index;
mod snapshot;
mod trust;
mod volumes;

pub(crate) use changes::Changes;
pub use delta::Deltas;
pub(crate) use devices::{Brief, Devices};
pub(crate) use groups::{Groups, Holding, ROLE, of_pool};
pub(crate) use id_allocator::IdAllocator;
pub use id_allocator::first_mdm_id;
pub(crate) use journals::Journals;
pub use pg::{Appointment, FaultUnit, PgRecord, Replacement};
pub(crate) use recent::Recent;
pub(crate) use rows::rows_on;
pub(crate) use shard_index::Positions;
pub use snapshot::SnapshotError;
pub use trust::UNNUMBERED;
pub(crate) use trust::{Given, Trust};
pub(crate) use volumes::Volumes;

/// What else is known of the system, and is nobody's business.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemRecord {
    /// The public record.
    pub system: System,
    /// The authority's certificate.
    pub authority_certificate_pem: String,
    /// The authority's key.
    pub authority_key_pem: String,
    /// Digest of the join token of an earlier release. Nobody joins by it any more.
    pub join_token_hash: [u8; 32],
}

impl std::fmt::Debug for SystemRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SystemRecord").field("system", &self.system).finish_non_exhaustive()
    }
}

/// An account with its password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The account.
    pub user: User,
    /// Its password, as an argon2 PHC string.
    pub password_hash: String,
    /// Set while the password is one that others may have seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<PasswordExpiry>,
}

impl UserRecord {
    /// An account whose password does not expire.
    pub(crate) fn new(user: User, password_hash: String) -> Self {
        Self { user, password_hash, expiry: None }
    }

    /// True if its password no longer opens it.
    pub fn is_locked(&self, wall_s: u64) -> bool {
        self.expiry.is_some_and(|expiry| expiry.at_s <= wall_s)
    }

    /// True if its password may be that of a Docker token from before such tokens expired.
    pub fn is_on_probation(&self) -> bool {
        self.expiry.is_some_and(|expiry| expiry.token.is_none())
    }
}

/// The end of a password that stands in a token for a Docker host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordExpiry {
    /// When: seconds since 1970; 0 once the token is revoked.
    pub at_s: u64,
    /// The id of the token. Without one, the account is on probation: it is not known whether its host has joined.
    pub token: Option<u64>,
}

impl std::fmt::Debug for UserRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UserRecord").field("user", &self.user).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinToken {
    /// As it was made.
    pub(crate) made: NewToken,
    /// Who has joined by it.
    pub(crate) used_by: Vec<u64>,
}

/// How far a server or client has joined that does not simply run under the certificate that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinStatus {
    /// It got a certificate by this token and was not heard since: its answer may have been lost.
    Joined(u64),
    /// Its next certificate goes to the first host that joins under this identity.
    Reset,
}

/// What is known of a server's processes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registration {
    /// Nonces of its processes, the current one last. A registration under an earlier one is a late packet.
    pub(crate) nonces: Vec<u64>,
    /// What the current process presented and was refused.
    pub(crate) refused: Vec<(DeviceId, String)>,
    /// The server is to go when its last device has gone.
    pub(crate) removing: bool,
}

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    pub(crate) revision: Revision,
    #[serde(rename = "mint")]
    pub(crate) ids: IdAllocator,
    pub(crate) system: Option<SystemRecord>,
    pub(crate) mdms: BTreeMap<MdmId, Mdm>,
    pub(crate) domains: BTreeMap<ProtectionDomainId, ProtectionDomain>,
    pub(crate) fault_sets: BTreeMap<FaultSetId, FaultSet>,
    pub(crate) pools: BTreeMap<StoragePoolId, StoragePool>,
    pub(crate) sds: BTreeMap<SdsId, Sds>,
    pub(crate) registrations: BTreeMap<SdsId, Registration>,
    pub(crate) devices: Devices,
    pub(crate) sdcs: BTreeMap<SdcId, Sdc>,
    pub(crate) volumes: Volumes,
    pub(crate) mappings: BTreeMap<(VolumeId, SdcId), Mapping>,
    pub(crate) pgs: Groups,
    pub(crate) keys: BTreeMap<KeyId, DomainKey>,
    pub(crate) users: BTreeMap<UserId, UserRecord>,
    pub(crate) changes: Changes,
    pub(crate) recent_admin: Recent,
    pub(crate) recent_daemon: Recent,
    #[serde(default, skip_serializing_if = "is_first")]
    pub(crate) log_rules: u16,
    #[serde(default, skip_serializing_if = "Audit::is_empty")]
    pub(crate) audit: Audit,
    /// Until when each is remembered.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) ended_sessions: BTreeMap<u64, u64>,
    /// Of long tasks, by id. One that is not here is not valid.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) task_sessions: BTreeMap<u64, TaskSession>,
    /// By the first bytes of their digest: ids that are allocated would differ where a log is read by two releases.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tokens: BTreeMap<u64, JoinToken>,
    /// Of servers and clients, by id.
    #[serde(rename = "standings", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) join_status: BTreeMap<u64, JoinStatus>,
    #[serde(default, skip_serializing_if = "Trust::is_unset")]
    pub(crate) trust: Trust,
    #[serde(default, skip_serializing_if = "Events::is_unset")]
    pub(crate) events: Events,
    /// When the map was last changed: seconds since 1970. 0: not since the state keeps it.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub(crate) changed_s: u64,
    /// Storage pools that are getting more copies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) growing: BTreeMap<StoragePoolId, Growing>,
    /// Devices that take the places of others, and these.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) replaced: BTreeMap<DeviceId, DeviceId>,
    /// What is printed on the disks of devices, and where they are.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) disks: BTreeMap<DeviceId, DiskLabel>,
    /// What came of the last comparison of the copies in each storage pool.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) comparisons: BTreeMap<StoragePoolId, Comparison>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) jobs: BTreeMap<JobId, Job>,
    /// The clients that may run jobs for all volumes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) job_runners: BTreeSet<SdcId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) policies: BTreeMap<PolicyId, PolicyRecord>,
    /// By name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) projects: BTreeMap<String, Project>,
    #[serde(default, skip_serializing_if = "NvmeState::is_unset")]
    pub(crate) nvme: NvmeState,
    #[serde(default, skip_serializing_if = "ReplicationState::is_unset")]
    pub(crate) replication: ReplicationState,
    /// What rescues have lost, until a person acknowledges it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) rescue_losses: Vec<String>,
    #[serde(default, skip_serializing_if = "Journals::is_unset")]
    pub(crate) journals: Journals,
    /// From the entry that is being applied; empty between entries.
    #[serde(skip)]
    pub(crate) thick_room: Vec<crate::replicated::command::ThickRoom>,
}

fn is_unset(time_s: &u64) -> bool {
    *time_s == 0
}

pub(crate) fn is_fit(device: &Brief, sds: Option<&Sds>) -> bool {
    matches!(device.state, DeviceState::Normal | DeviceState::Removing)
        && sds.is_some_and(|sds| sds.connected && sds.incarnation.is_some() && device.opened_by == sds.incarnation)
}

fn is_counted(device: &Brief, sds: Option<&Sds>) -> bool {
    device.state == DeviceState::Normal
        && sds.and_then(|sds| sds.maintenance).is_none_or(|maintenance| !maintenance.protected)
}

impl State {
    /// The revision of the map.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// By which rules entries of the log are read and applied: as all members of the group know them
    /// ([`mdm_api::control::LOG_RULES`]). 0: those of the first release.
    pub fn log_rules(&self) -> u16 {
        self.log_rules
    }

    /// When the map was last changed, by the time that the managers agreed on: seconds since 1970. 0: not known.
    pub fn changed_s(&self) -> u64 {
        self.changed_s
    }

    /// What is printed on the disks of devices, and where they are.
    pub fn disks(&self) -> &BTreeMap<DeviceId, DiskLabel> {
        &self.disks
    }

    /// How far the journal of a device is known to have come.
    pub fn journal_position(&self, device: DeviceId) -> Option<JournalPosition> {
        self.journals.position(device)
    }

    /// The system, once created.
    pub fn system(&self) -> Option<&SystemRecord> {
        self.system.as_ref()
    }

    /// The members of the metadata manager.
    pub fn mdms(&self) -> &BTreeMap<MdmId, Mdm> {
        &self.mdms
    }

    pub fn protection_domains(&self) -> &BTreeMap<ProtectionDomainId, ProtectionDomain> {
        &self.domains
    }

    pub fn fault_sets(&self) -> &BTreeMap<FaultSetId, FaultSet> {
        &self.fault_sets
    }

    pub fn storage_pools(&self) -> &BTreeMap<StoragePoolId, StoragePool> {
        &self.pools
    }

    pub fn sds(&self) -> &BTreeMap<SdsId, Sds> {
        &self.sds
    }

    pub fn devices(&self) -> &BTreeMap<DeviceId, Device> {
        &self.devices
    }

    pub fn sdcs(&self) -> &BTreeMap<SdcId, Sdc> {
        &self.sdcs
    }

    pub fn volumes(&self) -> &BTreeMap<VolumeId, Volume> {
        &self.volumes
    }

    /// How many volumes and snapshots there are, without the trash.
    pub fn volume_count(&self) -> usize {
        self.volumes.listed_count()
    }

    pub fn mappings(&self) -> &BTreeMap<(VolumeId, SdcId), Mapping> {
        &self.mappings
    }

    /// The mappings of a volume.
    pub(crate) fn mappings_of(&self, volume: VolumeId) -> impl Iterator<Item = &Mapping> {
        self.mappings.range((volume, SdcId(0))..=(volume, SdcId(u64::MAX))).map(|(_, mapping)| mapping)
    }

    /// Placement groups.
    pub fn pgs(&self) -> &BTreeMap<PgId, PgRecord> {
        &self.pgs
    }

    /// What came of the last comparison of the copies in a pool.
    pub fn comparison(&self, pool: StoragePoolId) -> Option<&Comparison> {
        self.comparisons.get(&pool)
    }

    /// The groups of a pool, in order of index.
    pub fn pgs_of(&self, pool: StoragePoolId) -> impl Iterator<Item = &PgRecord> + Clone {
        self.pgs.range(PgId { pool, index: 0 }..=PgId { pool, index: u32::MAX }).map(|(_, record)| record)
    }

    /// Where the chunks of a volume lie.
    pub fn layout(&self, volume: &Volume) -> Option<Layout> {
        Layout::of(self.pools.get(&volume.pool)?, volume)
    }

    /// All groups in which the tree of a volume may have data.
    pub(crate) fn range_of(&self, volume: &Volume) -> Range<PgId> {
        self.layout(volume).map_or(PgId::striped(volume.pool), |layout| layout.range())
    }

    /// The configuration of a group.
    pub fn pg(&self, pg: PgId) -> Option<&PgConfig> {
        self.pgs.get(&pg).map(|record| &record.config)
    }

    /// The keys of all protection domains, the newest of each last.
    pub fn domain_keys(&self) -> impl Iterator<Item = &DomainKey> {
        self.keys.values()
    }

    /// Keys that were replaced and are still held, and when that was: seconds since 1970.
    pub fn replaced_keys(&self) -> impl Iterator<Item = (KeyId, u64)> {
        self.trust.replaced.iter().map(|(key, at_s)| (*key, *at_s))
    }

    /// When somebody who held keys of protection domains was last removed.
    pub fn last_removal_of_key_holder(&self) -> Option<Revision> {
        let servers = self.changes.removed_in(MapKey::Sds(SdsId(0))..=MapKey::Sds(SdsId(u64::MAX)));
        servers.max(self.changes.removed_in(MapKey::Mdm(MdmId(0))..=MapKey::Mdm(MdmId(u64::MAX))))
    }

    /// The account of that name.
    pub fn user(&self, name: &str) -> Option<&UserRecord> {
        self.users.values().find(|record| record.user.name == name)
    }

    /// All accounts.
    pub fn users(&self) -> impl Iterator<Item = &UserRecord> {
        self.users.values()
    }

    /// The server that was added under this name; used to identify a joining server.
    pub fn sds_by_name(&self, name: &str) -> Option<&Sds> {
        self.sds.values().find(|sds| sds.name == name)
    }

    /// The client of that identity.
    pub fn sdc_by_guid(&self, guid: Guid) -> Option<&Sdc> {
        self.sdcs.values().find(|sdc| sdc.guid == guid)
    }

    /// The client that calls from this address, if it is one alone.
    pub fn sdc_by_ip(&self, ip: &str) -> Option<SdcId> {
        let mut there = self.sdcs.values().filter(|sdc| sdc.ip.as_deref() == Some(ip));
        there.next().filter(|_| there.next().is_none()).map(|sdc| sdc.id)
    }

    /// True if the present process of the server registered under this nonce.
    pub fn is_registered(&self, sds: SdsId, nonce: u64) -> bool {
        self.registrations.get(&sds).is_some_and(|registration| registration.nonces.last() == Some(&nonce))
    }

    /// The rights of an account, if it exists.
    pub fn role_of(&self, user: UserId) -> Option<UserRole> {
        self.users.get(&user).map(|record| record.user.role)
    }

    /// The project that an account is limited to.
    pub fn project_of(&self, user: UserId) -> Option<&str> {
        self.users.get(&user)?.user.project.as_deref()
    }

    /// True if a person's command with this id was carried out lately. The log then repeats its answer.
    pub fn remembers(&self, request_id: u128) -> bool {
        self.recent_admin.get(request_id).is_some()
    }

    /// True if the volume's mapping to the client, opened by this opener, may be used: nothing older can write any more.
    pub fn mapping_is_usable(&self, volume: VolumeId, sdc: SdcId, opener: u64) -> bool {
        self.mappings
            .get(&(volume, sdc))
            .is_some_and(|mapping| mapping.fenced && !mapping.revoked && opener != 0 && mapping.opened_by == opener)
    }

    /// True if the device can be counted on now: in use, and held open by the living process of its server.
    pub fn is_fit(&self, device: DeviceId) -> bool {
        self.devices.get(&device).is_some_and(|record| is_fit(&Brief::of(record), self.sds.get(&record.sds)))
    }

    /// All devices, each with its server. A server's devices mostly follow each other, so this takes few look-ups.
    pub(crate) fn devices_with_servers(&self) -> impl Iterator<Item = (&Brief, Option<&Sds>)> {
        let mut last: Option<&Sds> = None;
        self.devices.briefs().iter().map(move |device| {
            last = last.filter(|sds| sds.id == device.sds).or_else(|| self.sds.get(&device.sds));
            (device, last)
        })
    }

    /// The devices that are not [fit](Self::is_fit), in order.
    pub(crate) fn unfit_devices(&self) -> impl Iterator<Item = DeviceId> {
        self.devices_with_servers().filter(|(device, sds)| !is_fit(device, *sds)).map(|(device, _)| device.id)
    }

    /// The groups that may need attention, in order. All others have a primary and exactly their pool's copies, in sync on devices
    /// that are fit and counted, and nothing under way or in doubt.
    pub(crate) fn unsettled_pgs(&self) -> Vec<&PgRecord> {
        self.busy_pgs_or_naming(self.unsound_devices().map(|device| device.id))
    }

    /// The devices that are not both fit and counted, in order.
    pub(crate) fn unsound_devices(&self) -> impl Iterator<Item = &Brief> {
        let devices = self.devices_with_servers();
        devices.filter(|(device, sds)| !is_fit(device, *sds) || !is_counted(device, *sds)).map(|(device, _)| device)
    }

    /// The groups whose records show that they need attention, and those that name one of these devices; in order.
    pub(crate) fn busy_pgs_or_naming(&self, devices: impl Iterator<Item = DeviceId>) -> Vec<&PgRecord> {
        self.pgs.busy_or(devices, |pool| self.pools.get(&pool).map_or(0, |pool| pool.copies.into()))
    }

    /// True if the device is in use and to stay so, whether or not its server is there now.
    pub fn is_staying(&self, device: DeviceId) -> bool {
        self.devices.get(&device).is_some_and(|record| record.state == DeviceState::Normal)
    }

    /// True if the device's server is out for maintenance.
    pub fn is_in_maintenance(&self, device: DeviceId) -> bool {
        self.sds_of(device).is_some_and(|sds| sds.maintenance.is_some())
    }

    /// True if a copy there is one of those that a pool demands: it stays, and others need not make up for it meanwhile.
    pub fn is_counted(&self, device: DeviceId) -> bool {
        self.devices.get(&device).is_some_and(|record| is_counted(&Brief::of(record), self.sds.get(&record.sds)))
    }

    /// What a device fails with: its fault set, or else its server.
    pub fn fault_unit(&self, device: DeviceId) -> Option<FaultUnit> {
        self.sds_of(device).map(FaultUnit::of)
    }

    /// The server of a device.
    pub fn sds_of(&self, device: DeviceId) -> Option<&Sds> {
        self.sds.get(&self.devices.get(&device)?.sds)
    }

    /// The revision in which this command's changes will be.
    pub(crate) fn next_revision(&self) -> Revision {
        self.revision.next()
    }

    /// A generation that no mapping ever had: the revision in which it is made.
    pub(crate) fn next_generation(&self) -> AttachGeneration {
        AttachGeneration(self.next_revision().0)
    }

    /// Records that an object was made or changed in this command.
    pub(crate) fn touch(&mut self, key: MapKey) {
        self.changes.touch(key, self.revision.next());
    }

    /// Records that an object was removed in this command.
    pub(crate) fn add_tombstone(&mut self, key: MapKey) {
        self.changes.add_tombstone(key, self.revision.next());
    }

    /// The devices of a server.
    pub(crate) fn devices_of(&self, sds: SdsId) -> Vec<DeviceId> {
        self.devices.of(sds).map(|device| device.id).collect()
    }

    /// Groups that name any of the devices, in order.
    pub(crate) fn pgs_naming(&self, devices: &BTreeSet<DeviceId>) -> Vec<PgId> {
        let named =
            devices.iter().filter_map(|device| self.pgs.holdings().get(device)).flat_map(|holding| &holding.groups);
        named.copied().collect::<BTreeSet<PgId>>().into_iter().collect()
    }
}
