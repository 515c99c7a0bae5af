//! Rules of the log, so that members of several releases can read it (F33).
//!
//! A release may add kinds of entries, and may apply one otherwise than the releases before it. Both have a number here.
//! Always true: the log holds nothing that a member of the group cannot read, and all members apply it alike, since what is
//! new counts only from the entry on that brings its number in force ([`State::log_rules`](crate::State::log_rules)).

#![allow(clippy::enum_glob_use)] // these matches are tables

use mdm_api::command::DaemonCommand;
use mdm_api::control::JoinRole;
use mdm_api::feature::Feature;
use mdm_api::invite::Invited;
use mdm_api::map::MapKey;
use mdm_api::task::TaskEvent;

use crate::replicated::command::{Command, LeaderCommand, NewToken, PgUpdate, PgUpdateKind};
use crate::replicated::events::Receiver;
use crate::replicated::policies::PolicyAction;
use crate::replicated::replication::Step;
use crate::replicated::state::State;

/// Devices return that failed for what passes; a server says where it found a device; a client's address is recorded.
pub const RETURNING_DEVICES: u16 = 1;

/// Changes are recorded in the audit log, and a logout applies on every member.
pub const AUDIT: u16 = 1;
/// Certificates have numbers, keys of data servers and the authority are replaced.
pub const NUMBERED_CERTIFICATES: u16 = Feature::NumberedCertificates.log_rules();

/// A join token names the daemons that it is for, and no other host can take the identity of one that has joined.
pub const JOIN_TOKENS: u16 = Feature::JoinTokens.log_rules();

/// Data servers are taken out for maintenance.
pub const MAINTENANCE: u16 = Feature::Maintenance.log_rules();

/// Events are written down, and lines of the audit have numbers.
pub const EVENTS: u16 = 3;
/// The access of a mapping is changed.
pub const MAPPING_ACCESS: u16 = Feature::MappingAccess.log_rules();

/// Volumes have snapshots.
pub const SNAPSHOTS: u16 = Feature::Snapshots.log_rules();

/// Volumes move to other pools.
pub const MOVES: u16 = 5;

/// What the only copy left does not have is given up in so many words, and it leads although it is in doubt.
pub const GIVEN_UP: u16 = Feature::AcceptedLoss.log_rules();
/// The line of a device that its server could not use says so.
pub const REFUSED_DEVICES: u16 = 6;

/// The positions of journals are recorded, and a device that returns with less is suspect.
pub const JOURNAL_POSITIONS: u16 = Feature::JournalPositions.log_rules();

/// Long tasks have sessions of their own.
pub const TASK_SESSIONS: u16 = 7;
/// The members agree on the time, and the state keeps when the map was last changed.
pub const TIME: u16 = 7;
/// Devices are marked that do not answer.
pub const STALLED_DEVICES: u16 = 7;
/// A SuperUser can end the lock of a snapshot earlier.
pub const SHORTER_LOCKS: u16 = 7;
/// Volumes are limited to reading, and mappings remember whether they may write again.
pub const ACCESS_LIMITS: u16 = Feature::AccessLimits.log_rules();
/// Automatic names of snapshots number upwards.
pub const NUMBERED_SNAPSHOTS: u16 = 7;
/// Protection domains keep settings that change nothing here.
pub const KEPT_SETTINGS: u16 = Feature::KeptSettings.log_rules();
/// The number of copies of a pool can be changed, and how fast they are made.
pub const POOL_COPIES: u16 = Feature::PoolCopies.log_rules();
/// Copies are compared with each other.
pub const COMPARED_COPIES: u16 = Feature::ComparedCopies.log_rules();
/// A device takes the place of another one, and one that is being removed can stay.
pub const REPLACED_DEVICES: u16 = Feature::ReplacedDevices.log_rules();
/// Data servers rehearse failures.
pub const REHEARSALS: u16 = Feature::Rehearsals.log_rules();
/// Planned replacements are called off that nobody needs any more.
pub const MOOT_REPLACEMENTS: u16 = 7;
/// Devices have labels.
pub const DISK_LABELS: u16 = 7;
/// Snapshots and clones do not inherit the labels by which the CSI driver identifies a volume.
pub const CSI_LABELS: u16 = 7;
/// The limits for data servers, data clients and the groups of a pool are higher, and large tables are made in parts.
pub const LARGE_SYSTEMS: u16 = 7;

/// A disk with data is erased on request, and devices record the WWN of their disks.
pub const DISK_IDENTITY: u16 = Feature::DiskIdentity.log_rules();

/// The rules that release 0.3.0 adds. They come with version 7 of the stored state.
pub const RELEASE_0_3: u16 = 8;
/// A failed device returns if its error is cleared, or if data waits for it.
pub const CLEARED_ERRORS: u16 = Feature::ClearedErrors.log_rules();
/// Alerts can be muted.
pub const MUTES: u16 = Feature::Mutes.log_rules();
/// Events are sent by mail.
pub const MAIL: u16 = RELEASE_0_3;
/// Slow devices are marked.
pub const SLOW_DEVICES: u16 = RELEASE_0_3;
/// The addresses of a data server have roles and can be changed. Its start keeps those that it does not report.
pub const ADDRESS_ROLES: u16 = Feature::AddressRoles.log_rules();
/// Pools have settings for their disks, devices grow, and data servers change their fault set.
pub const HARDWARE: u16 = Feature::Hardware.log_rules();
/// Followers relay the reports of hanging requests to the leader.
pub const RELAYED_REPORTS: u16 = RELEASE_0_3;
/// A manager tells the others that its disk hangs.
pub const STALLED_MANAGERS: u16 = RELEASE_0_3;
/// An accepted loss of data is an event.
pub const LOSS_EVENTS: u16 = RELEASE_0_3;
/// In-sync copies in one fault unit count as one.
pub const SPREAD_COPIES: u16 = RELEASE_0_3;
/// A new disk can have the path of the device that it replaces, and a replacement that waits can be cancelled.
pub const FREER_REPLACEMENTS: u16 = RELEASE_0_3;
/// A group records which of its learners were never in sync.
pub const NEW_COPIES: u16 = 8;
/// Volumes stop listing ancestors whose data was merged into an older one.
pub const EMPTIED_BRANCHES: u16 = 8;
/// Moves, backups and restores are jobs, and policies take snapshots and backups.
pub const JOBS: u16 = Feature::Jobs.log_rules();
/// Volumes and accounts belong to projects.
pub const PROJECTS: u16 = Feature::Projects.log_rules();
/// There are NVMe targets and hosts.
pub const NVME: u16 = Feature::Nvme.log_rules();
/// Volumes are replicated to other systems.
pub const REPLICATION: u16 = Feature::Replication.log_rules();
/// Pools compress data, and volumes can be thick.
pub const CAPACITY: u16 = Feature::ThickVolumes.log_rules();
/// Groups keep the copies of former members, and people decide what a disaster has left open. These rules come with
/// version 8 of the stored state.
pub const KEPT_COPIES: u16 = Feature::KeptCopies.log_rules();

impl State {
    /// True if the rules of the feature are in force.
    pub(crate) fn follows(&self, feature: Feature) -> bool {
        self.log_rules >= feature.log_rules()
    }

    /// Brings newer rules in force, with what they change in existing objects.
    pub(crate) fn raise_log_rules(&mut self, rules: u16, at_s: u64) {
        let before = self.log_rules;
        self.log_rules = before.max(rules);
        let is_new = |feature: Feature| before < feature.log_rules() && feature.log_rules() <= rules;
        if is_new(Feature::GuardedSources) {
            self.switch_guards_on(at_s);
        }
        if is_new(Feature::ExpiringDockerTokens) {
            self.put_docker_accounts_on_probation(at_s);
        }
        let takes_batches = self.follows(Feature::BatchedChanges);
        if let Some(record) = self.system.as_mut().filter(|record| takes_batches && !record.system.takes_batches) {
            record.system.takes_batches = true;
            self.touch(MapKey::System);
        }
    }
}

impl Command {
    /// Since which rules it is known: all members must know them before it stands in the log.
    pub fn since(&self) -> u16 {
        match self {
            Self::CreateSystem(_) => 0,
            Self::Admin(command) => command.footprint().feature.log_rules(),
            Self::Daemon(command) => of_daemon(command),
            Self::Leader(command) => of_leader(command),
        }
    }
}

fn of_daemon(command: &DaemonCommand) -> u16 {
    use DaemonCommand::*;
    match command {
        ChangePg(change) if change.kind.is_about_kept_copies() => KEPT_COPIES,
        ChangePg(change) if change.kind.is_about_shards() => Feature::ErasureCoding.log_rules(),
        ChangePgs(_) => Feature::BatchedChanges.log_rules(),
        Replicator { .. } => REPLICATION,
        Target { .. } => NVME,
        ReportTask { event: TaskEvent::Verified, .. } => Feature::Calendars.log_rules(),
        ReportTask { event: TaskEvent::Labels(_), .. } => Feature::BackupSets.log_rules(),
        ReportTask { .. } => JOBS,
        DeviceGrown { .. } => HARDWARE,
        MoveVolumes { .. } => MOVES,
        RegisterSds { .. } | RegisterSdc { .. } | OpenMapping { .. } | ChangePg(_) => 0,
        PresentDevice { .. } | DeviceReady { .. } | DeviceRefused { .. } | DeviceFailed { .. } => 0,
    }
}

fn of_leader(command: &LeaderCommand) -> u16 {
    use LeaderCommand::*;
    match command {
        UpdatePgs(updates) => {
            let since = |update: &PgUpdate| match update.kind {
                PgUpdateKind::DropLearnersBefore { .. } => GIVEN_UP,
                PgUpdateKind::ForgetReplacement => MOOT_REPLACEMENTS,
                PgUpdateKind::ReplacePrimary { .. } | PgUpdateKind::SetAside { .. } => 1,
                _ => 0,
            };
            updates.iter().map(since).max().unwrap_or_default()
        }
        RaiseLogRules { rules } => *rules,
        JournalsAdvanced(_) => JOURNAL_POSITIONS,
        HostIpsLearned { .. } => Feature::NvmeHostIps.log_rules(),
        AccountInUse(_) | AddJoinToken(NewToken { invited: Invited::DockerHost(_), .. }) => {
            Feature::ExpiringDockerTokens.log_rules()
        }
        UpgradeDevices => Feature::DeviceFormat3.log_rules(),
        StepShare { .. } => Feature::Shares.log_rules(),
        GrowVolume { .. } => Feature::GrowingVolumes.log_rules(),
        UpdateRows(_) => Feature::ErasureCoding.log_rules(),
        PurgeTrash { .. } => Feature::Trash.log_rules(),
        SetGroupSpace { .. }
        | ReleaseCut { .. }
        | StepReplication { step: Step::SuspendSeed | Step::DiscardLanding, .. } => Feature::CutBudgets.log_rules(),
        StepReplication { .. }
        | AssignReplicator { .. }
        | GiveUpCut { .. }
        | GuardGroups
        | AddJoinToken(NewToken { invited: Invited::Replicator, .. })
        | Join { role: JoinRole::Replicator { .. }, .. } => REPLICATION,
        EndSession { .. } => AUDIT,
        KeepTaskSession { .. } => TASK_SESSIONS,
        AddJoinToken(_) | Join { .. } => JOIN_TOKENS,
        GiveCertificate { .. }
        | CertificateHeld { .. }
        | RotateDomainKey { .. }
        | DropDomainKeys(_)
        | AuthorityRotated => NUMBERED_CERTIFICATES,
        MaintenanceOver(_) => MAINTENANCE,
        EntriesSent { to: Receiver::Mail, .. } => MAIL,
        NoteAlerts { .. } | EntriesSent { .. } => EVENTS,
        SnapshotsComplete { .. } | SnapshotsAbandoned { .. } => SNAPSHOTS,
        BranchesEmptied { .. } => EMPTIED_BRANCHES,
        AddGroups { .. } => LARGE_SYSTEMS,
        DevicesStalled { .. } => STALLED_DEVICES,
        MarkSlowDevices(_) => SLOW_DEVICES,
        CopiesComplete(_) | PausesOver(_) => POOL_COPIES,
        CompareCopies(_) | CopiesCompared { .. } => COMPARED_COPIES,
        EraseDevices(_) | DevicesErased(_) => Feature::ErasedDisks.log_rules(),
        DevicesReplaced(_) => REPLACED_DEVICES,
        StepPolicy { action: PolicyAction::Plan { .. } | PolicyAction::SettleSparing(_), .. } => {
            Feature::Calendars.log_rules()
        }
        BackupsFound { .. } | StepPolicy { action: PolicyAction::BackUpSets(_), .. } => Feature::BackupSets.log_rules(),
        StepJob { .. } | CleanUpAfterJobs { .. } | StepPolicy { .. } => JOBS,
        SdsDown { .. } | SdsUp { .. } | PgsActive(_) | FencesDone(_) | VolumesDropped(_) | DevicesDrained(_) => 0,
        SetMdmVoter { .. } | SetMdmAddresses { .. } | SetJoinToken { .. } => 0,
    }
}
