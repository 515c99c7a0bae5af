//! Entries of the log: the commands of people and of daemons, and those of the leader itself.

use core::net::IpAddr;
use std::collections::BTreeSet;

use mdm_api::audit::{AuditLine, By};
use mdm_api::coding::{PositionId, Scheme};
use mdm_api::command::{AdminCommand, Alert, CommandResult, DaemonCommand};
use mdm_api::comparison::Comparison;
use mdm_api::control::JoinRole;
use mdm_api::epoch::{AttachGeneration, Epoch, JournalPosition, Revision};
use mdm_api::ids::{
    DeviceId, GroupId, JobId, KeyId, MdmId, PgId, PolicyId, ProcessIncarnation, SdcId, SdsId, StoragePoolId, SystemId,
    UserId, VolumeId, VtreeId,
};
use mdm_api::invite::Invited;
use mdm_api::protection::BackupsLeft;
use mdm_api::replication::{CutId, Space};
use mdm_api::slow::{SlowMark, SlowStage};
use serde::{Deserialize, Serialize};

use crate::replicated::apply::shares::ShareStep;
use crate::replicated::events::{AlertKey, Receiver};
use crate::replicated::jobs::JobAction;
use crate::replicated::policies::PolicyAction;
use crate::replicated::replication::Step;

/// One entry of the replicated log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// Chosen at random by the caller; the same for a retry. 0: not remembered (commands of the leader, which are compare-and-set).
    pub request_id: u128,
    /// The proposer's wall clock, seconds since 1970: for people, and for the end of join tokens.
    pub at_s: u64,
    /// Fresh random bytes of the proposer, for the one command that needs a secret (the key of a new protection domain).
    pub random: [u8; 32],
    pub command: Command,
    /// Who asked for it. None: the leader itself, or an earlier release, whose entries have no such field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<By>,
    /// The project that this account was limited to when it asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The space for thick volumes, if the command may reserve some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub thick_room: Vec<ThickRoom>,
}

impl std::fmt::Debug for LogEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Secrets are never in logs.
        f.debug_struct("LogEntry")
            .field("request_id", &self.request_id)
            .field("at_s", &self.at_s)
            .field("command", &self.command)
            .field("by", &self.by)
            .field("project", &self.project)
            .finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// The first of all.
    CreateSystem(Box<CreateSystem>),
    /// Of a person; the proposer has checked the role ([`AdminCommand::role`]).
    Admin(AdminCommand),
    /// Of a daemon; the proposer has checked that the certificate is that of the server or client it names.
    Daemon(DaemonCommand),
    #[serde(rename = "Own")]
    Leader(LeaderCommand),
}

impl Command {
    /// Its name, as metrics and logs have it. One of a fixed set.
    pub fn name(&self) -> &'static str {
        match self {
            Self::CreateSystem(_) => "create_system",
            Self::Admin(command) => command.name(),
            Self::Daemon(command) => command.name(),
            Self::Leader(command) => command.name(),
        }
    }
}

/// How a system begins.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateSystem {
    /// Its id, drawn at random by the creator.
    pub system: SystemId,
    pub name: String,
    /// The certificate of its authority.
    pub authority_certificate_pem: String,
    /// The authority's private key: every manager can sign.
    pub authority_key_pem: String,
    /// Name of the first member; its id is [`crate::replicated::state::first_mdm_id`].
    pub mdm_name: String,
    /// Where it takes control connections.
    pub mdm_address: String,
    /// Where the other members reach it.
    pub mdm_peer_address: String,
    /// Identity of its log.
    pub mdm_store_id: u64,
    /// The password of `admin`, as an argon2 PHC string.
    pub admin_password_hash: String,
    /// Digest of a first join token, for data servers and clients; zeros: none.
    pub join_token_hash: [u8; 32],
    /// By which rules the log is read from the beginning ([`State::log_rules`](crate::State::log_rules)).
    #[serde(default, skip_serializing_if = "is_first")]
    pub log_rules: u16,
}

pub(crate) fn is_first(rules: &u16) -> bool {
    *rules == 0
}

impl std::fmt::Debug for CreateSystem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreateSystem").field("system", &self.system).field("name", &self.name).finish_non_exhaustive()
    }
}

/// A command of the leader. Every one names what it acted on, and changes nothing if that has changed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderCommand {
    /// The process is taken to be dead: all its groups get a new primary at once, or become unavailable (F1, F2).
    SdsDown { sds: SdsId, incarnation: ProcessIncarnation },
    /// A process that was taken to be dead is heard again.
    SdsUp { sds: SdsId, incarnation: ProcessIncarnation },
    /// Changes of groups, each on its own: one that is out of date is skipped, the others hold.
    UpdatePgs(Vec<PgUpdate>),
    /// Groups whose primary has reported that it is active: nobody before it can serve any more, and its in-sync members
    /// have been brought to its log.
    #[serde(rename = "SettlePgs")]
    PgsActive(Vec<(PgId, Epoch)>),
    /// The fences hold everywhere: older generations are gone for good, revoked mappings are removed (I17).
    FencesDone(Vec<FenceDone>),
    /// Removed volumes of which nothing is left.
    VolumesDropped(Vec<VolumeId>),
    /// Branches of a tree that have no visible layers any more: volumes stop listing them as ancestors.
    BranchesEmptied {
        /// The tree.
        vtree: VtreeId,
        /// The branches. Their numbers are never given again.
        branches: std::collections::BTreeSet<u64>,
    },
    /// Devices that were being emptied and that no group names any more.
    DevicesDrained(Vec<DeviceId>),
    /// Devices whose copies and shards are all released: their servers are to erase their disks.
    EraseDevices(Vec<DeviceId>),
    /// Devices whose servers have erased their disks.
    DevicesErased(Vec<DeviceId>),
    /// A member has begun to vote, or does no longer.
    SetMdmVoter {
        /// The member.
        mdm: MdmId,
        /// Whether it votes.
        voter: bool,
    },
    /// A member has new addresses.
    SetMdmAddresses {
        /// The member.
        mdm: MdmId,
        /// Its control port.
        address: String,
        /// Its port for the others.
        peer_address: String,
    },
    /// A join token of an earlier release, whose members go by it; no other does.
    SetJoinToken {
        /// Digest of the token.
        hash: [u8; 32],
    },
    /// From here on the log is read by newer rules, which every member knows.
    RaiseLogRules {
        /// [`State::log_rules`](crate::State::log_rules).
        rules: u16,
    },
    /// Somebody has logged out.
    EndSession {
        session: u64,
        /// When none of its tokens is valid any more in any case: seconds since 1970.
        until_s: u64,
    },
    /// A long task gets a session of its own, or keeps it.
    KeepTaskSession {
        /// Its id.
        session: u64,
        /// What is kept of it.
        kept: TaskSession,
        /// One that is only kept must still be there: it may have been ended meanwhile.
        is_new: bool,
    },
    /// A daemon gets a certificate; answered with its number.
    GiveCertificate {
        /// Its id.
        daemon: u64,
        /// The one in use holds until the new one is shown.
        is_renewal: bool,
    },
    /// A daemon has shown a certificate: older ones are void.
    CertificateHeld {
        /// Its id.
        daemon: u64,
        /// The certificate's number.
        serial: u64,
    },
    /// A protection domain gets another key, if this is still its newest.
    RotateDomainKey { key: KeyId },
    /// Keys that were replaced, and under which no ticket is valid any more.
    DropDomainKeys(Vec<KeyId>),
    /// Every daemon has a certificate of the present authority: the one before is trusted no more.
    #[serde(rename = "SettleAuthority")]
    AuthorityRotated,
    /// The time that these data servers were to be out is over.
    MaintenanceOver(Vec<SdsId>),
    /// A new join token.
    AddJoinToken(NewToken),
    /// A daemon joins; answered with its id.
    Join {
        /// Digest of the token that it has shown.
        token: [u8; 32],
        /// As what.
        role: JoinRole,
    },
    /// Alerts that have begun, or have another severity now, and those that are over.
    NoteAlerts {
        /// The former.
        begun: Vec<Alert>,
        /// The latter.
        over: Vec<AlertKey>,
    },
    /// A receiver has got all events and lines of the audit up to this number.
    EntriesSent {
        to: Receiver,
        /// The number.
        through: u64,
    },
    /// Every primary has the layers of the snapshots that were taken in this revision (I18).
    SnapshotsComplete { taken: Revision },
    /// A primary did not confirm in time while writes are held: these snapshots are abandoned.
    SnapshotsAbandoned { taken: Revision },
    /// Devices that do not do what they are asked, and those that do so again.
    DevicesStalled {
        /// The former.
        stalled: Vec<DeviceId>,
        /// The latter.
        well: Vec<DeviceId>,
    },
    /// Devices have become slow, have stayed so, or have recovered.
    MarkSlowDevices(Vec<SlowChange>),
    /// Devices whose places others have taken, which are in use by now.
    DevicesReplaced(Vec<DeviceId>),
    /// Every group of a pool has all copies that it was to get.
    CopiesComplete(StoragePoolId),
    /// The time is over for which these pools were to make no copies; with the end of each pause.
    PausesOver(Vec<(StoragePoolId, u64)>),
    /// The copies of these pools are to be compared again.
    CompareCopies(Vec<StoragePoolId>),
    /// A part of the first table of a large pool: see [`crate::planning::first_table`].
    AddGroups {
        /// The pool.
        pool: StoragePoolId,
        /// The index of the first of these groups.
        first: u32,
        /// The members of each, its primary first.
        members: Vec<Vec<DeviceId>>,
    },
    /// All groups of a pool were compared. The end of the comparison is when this is logged.
    CopiesCompared {
        /// The pool.
        pool: StoragePoolId,
        /// What came of it.
        comparison: Comparison,
    },
    /// The next step of a job, if it still has this version.
    StepJob { job: JobId, version: u64, action: JobAction },
    /// Revokes mappings, by the generations that created them, and removes temporary volumes that still name these jobs.
    CleanUpAfterJobs { mappings: Vec<(VolumeId, SdcId, AttachGeneration)>, volumes: Vec<(VolumeId, JobId)> },
    /// The next step of a policy, if it still has this version.
    StepPolicy { policy: PolicyId, version: u64, action: PolicyAction },
    /// A step of a replication group, if it is still the next. `ahead_s`: how far the managers' time is ahead of the leader's clock.
    StepReplication { group: GroupId, step: Step, ahead_s: u64 },
    /// Another replicator, with its process, carries a group's data, if the group still has this generation.
    AssignReplicator { group: GroupId, generation: u64, runner: (SdcId, u64) },
    /// A source needs the space of the cut that it offers.
    GiveUpCut { group: GroupId, cut: CutId },
    /// All managers were down, so the groups with a guard close their volumes.
    GuardGroups,
    /// Deletes volumes in the trash. Each comes with the time of its removal.
    PurgeTrash { volumes: Vec<(VolumeId, u64)>, reason: PurgeReason },
    /// A step of a share. It is skipped unless the share still has this version.
    StepShare { volume: VolumeId, version: Revision, step: ShareStep },
    /// The pool of a group has another fill level.
    SetGroupSpace { group: GroupId, space: Space },
    /// A source gives up a cut, so that its hosts can write.
    ReleaseCut { group: GroupId, cut: CutId },
    /// All data servers know device format 3.
    UpgradeDevices,
    /// A volume grows towards its maximum size. It is skipped unless the volume still has `from_bytes`.
    GrowVolume { volume: VolumeId, from_bytes: u64, to_bytes: u64 },
    /// Changes of the rows of groups. Each stands alone; one that is out of date is skipped.
    UpdateRows(Vec<RowUpdate>),
    /// The journals of these devices are durable up to here. A position of an earlier opening is skipped.
    JournalsAdvanced(Vec<(DeviceId, JournalPosition)>),
    /// A new NVMe host has connected from these addresses.
    HostIpsLearned { host: SdcId, ips: BTreeSet<IpAddr> },
    /// An account that was on probation is in use.
    AccountInUse(UserId),
    /// What a store still has of these volumes. The catalogue was read after `revision`, and says nothing of later backups.
    BackupsFound { store: String, revision: Revision, volumes: Vec<(VolumeId, Option<BackupsLeft>)> },
}

/// Why the system deletes volumes in the trash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeReason {
    Expired,
    /// Their pool is short of space.
    Space,
    /// The trash has too many volumes, or the managers' state is too large.
    Metadata,
    /// The devices of their pool are removed.
    NoDevices,
    /// A person has accepted the loss of some of their data.
    DataLost,
}

impl LeaderCommand {
    /// Its name, as metrics, logs and the audit have it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::SdsDown { .. } => "sds_down",
            Self::SdsUp { .. } => "sds_up",
            Self::UpdatePgs(_) => "update_pgs",
            Self::PgsActive(_) => "settle_pgs",
            Self::FencesDone(_) => "fences_done",
            Self::BranchesEmptied { .. } => "branches_emptied",
            Self::VolumesDropped(_) => "volumes_dropped",
            Self::DevicesDrained(_) => "devices_drained",
            Self::EraseDevices(_) => "erase_devices",
            Self::DevicesErased(_) => "devices_erased",
            Self::SetMdmVoter { .. } => "set_mdm_voter",
            Self::SetMdmAddresses { .. } => "set_mdm_addresses",
            Self::SetJoinToken { .. } => "set_join_token",
            Self::RaiseLogRules { .. } => "raise_log_rules",
            Self::EndSession { .. } => "end_session",
            Self::KeepTaskSession { .. } => "keep_task_session",
            Self::AddJoinToken(_) => "add_join_token",
            Self::Join { .. } => "join",
            Self::GiveCertificate { .. } => "give_certificate",
            Self::CertificateHeld { .. } => "certificate_held",
            Self::RotateDomainKey { .. } => "replace_domain_key",
            Self::DropDomainKeys(_) => "drop_domain_keys",
            Self::AuthorityRotated => "settle_authority",
            Self::MaintenanceOver(_) => "maintenance_over",
            Self::NoteAlerts { .. } => "note_alerts",
            Self::EntriesSent { .. } => "entries_sent",
            Self::SnapshotsComplete { .. } => "snapshots_complete",
            Self::SnapshotsAbandoned { .. } => "snapshots_abandoned",
            Self::DevicesStalled { .. } => "devices_stalled",
            Self::MarkSlowDevices(_) => "mark_slow_devices",
            Self::DevicesReplaced(_) => "devices_replaced",
            Self::CopiesComplete(_) => "copies_complete",
            Self::PausesOver(_) => "pauses_over",
            Self::CompareCopies(_) => "compare_copies",
            Self::AddGroups { .. } => "add_groups",
            Self::CopiesCompared { .. } => "copies_compared",
            Self::StepJob { .. } => "step_job",
            Self::CleanUpAfterJobs { .. } => "clean_up_after_jobs",
            Self::StepPolicy { .. } => "step_policy",
            Self::StepReplication { .. } => "step_replication",
            Self::AssignReplicator { .. } => "assign_replicator",
            Self::GiveUpCut { .. } => "give_up_cut",
            Self::SetGroupSpace { .. } => "set_group_space",
            Self::ReleaseCut { .. } => "release_cut",
            Self::UpgradeDevices => "upgrade_devices",
            Self::GrowVolume { .. } => "grow_volume",
            Self::JournalsAdvanced(_) => "journals_advanced",
            Self::HostIpsLearned { .. } => "host_ips_learned",
            Self::AccountInUse(_) => "account_in_use",
            Self::BackupsFound { .. } => "backups_found",
            Self::UpdateRows(_) => "update_rows",
            Self::PurgeTrash { .. } => "purge_trash",
            Self::StepShare { .. } => "step_share",
            Self::GuardGroups => "guard_groups",
        }
    }
}

/// The session of a long task, such as a restore: it outlives the login that began it, and ends with a logout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSession {
    /// The session in which the task was begun.
    pub login: u64,
    /// The name of whoever began it.
    pub account: String,
    /// Until when it is valid if nobody is heard of it: seconds since 1970.
    pub until_s: u64,
}

/// A join token, as it was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// Digest of its secret.
    pub digest: [u8; 32],
    /// Who may join by it; a server or client is named by its id.
    pub invited: Invited,
    /// How many may.
    pub uses: u32,
    /// The account that asked for it.
    pub made_by: String,
    /// When, in seconds since 1970.
    pub made_s: u64,
    /// Until when it holds.
    pub expires_s: u64,
}

/// A fence that holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceDone {
    pub volume: VolumeId,
    pub sdc: SdcId,
    /// The fence that was confirmed; a later one is another.
    pub fence_revision: Revision,
}

/// A change of a device's mark. It is skipped if the mark is no longer `from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowChange {
    pub device: DeviceId,
    pub from: SlowMark,
    pub to: Option<SlowStage>,
}

/// A change of a group by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PgUpdate {
    pub pg: PgId,
    /// The configuration that was acted on.
    pub epoch: Epoch,
    /// What to change.
    pub kind: PgUpdateKind,
}

/// What the leader may change. None of these ever takes the last good copy away.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PgUpdateKind {
    /// Makes an in-sync member primary of an unavailable group, in this process.
    AppointPrimary {
        /// The member.
        device: DeviceId,
        /// Its server's process, as it reported.
        incarnation: ProcessIncarnation,
    },
    /// Another in-sync member replaces a primary whose device does not respond and therefore cannot hand over.
    ReplacePrimary {
        /// The member.
        device: DeviceId,
        /// Its server's process, as it reported.
        incarnation: ProcessIncarnation,
    },
    /// Makes a learner of an in-sync member whose device does not answer, so that nobody waits for it. Never the primary.
    SetAside {
        /// The member.
        device: DeviceId,
    },
    /// A planned move of the role: asks the primary to hand over to another in-sync member.
    MovePrimary {
        /// The member.
        device: DeviceId,
    },
    /// Lets a device catch up.
    AddLearner {
        device: DeviceId,
        /// The member that it is meant to replace once it is in sync.
        replaces: Option<DeviceId>,
    },
    /// Gives up on a learner.
    DropLearner {
        /// The learner.
        device: DeviceId,
    },
    /// Gives up on all learners that are there before this one, so that it takes the place of the last copy.
    DropLearnersBefore {
        /// The learner.
        device: DeviceId,
    },
    /// Takes an in-sync member out that is not needed any more. Never the primary.
    RemoveSurplus {
        /// The member.
        device: DeviceId,
    },
    /// Calls off a planned replacement, as both of its devices are needed now.
    ForgetReplacement,
}

/// What came of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The response to the caller. A refusal has changed nothing.
    pub result: CommandResult,
    /// Hints: everything they lead to can be derived from the state as well, so a lost one is harmless.
    pub effects: Vec<Effect>,
}

/// A hint of what to look at now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Followers want a delta.
    MapChanged(Revision),
    /// The members of the group changed: compare them with Raft's.
    MembersChanged,
    /// A device could not be formatted, and its addition was undone: notify the waiting caller.
    DeviceRefused {
        device: DeviceId,
        /// Why, for people.
        reason: String,
    },
    /// An account was removed or its password changed: end its sessions.
    AccountChanged(mdm_api::ids::UserId),
    /// The audit line of the command: its requester and its outcome.
    Audited(Box<AuditLine>),
}

/// The leader's measurement of a pool. It travels in the log entry, so that all members decide alike, and concurrent commands add up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThickRoom {
    pub pool: StoragePoolId,
    /// The most that the sizes of all thick volumes may add up to. `None` while not all data servers have reported.
    pub max_bytes: Option<u64>,
    /// What they have written since their last snapshots. A new snapshot takes that data out of their reservations.
    pub written_bytes: u64,
}

/// A change of one group's rows. Compare-and-set on the epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowUpdate {
    pub pg: PgId,
    /// The configuration that it was planned for.
    pub epoch: Epoch,
    pub kind: RowChange,
}

/// What the leader may change in rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowChange {
    /// A new target row, with a holder for each position.
    Add(Scheme, Vec<DeviceId>),
    /// This row takes the new stripes, or none does.
    Target(Option<Scheme>),
    /// A device is filled to take the holder's place.
    Move { position: PositionId, to: DeviceId, is_balancing: bool },
    /// The incoming device is given up.
    CancelMove(PositionId),
}
