//! Features, and what each needs of the daemons that take part.

#![allow(clippy::enum_glob_use)] // these matches are tables

/// Something that a release has added to the managers' commands, or has changed in their effects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // `mdm_core::rules` describes the others
pub enum Feature {
    #[default]
    First,
    JoinTokens,
    NumberedCertificates,
    Transports,
    Maintenance,
    MappingAccess,
    Snapshots,
    AcceptedLoss,
    AccessLimits,
    KeptSettings,
    PoolCopies,
    ComparedCopies,
    ReplacedDevices,
    Rehearsals,
    DiskIdentity,
    ClearedErrors,
    Mutes,
    AddressRoles,
    Hardware,
    Jobs,
    Projects,
    Nvme,
    Replication,
    ThickVolumes,
    Compression,
    KeptCopies,
    /// The roles of a volume hold for the steps of jobs, policies and replication groups.
    CheckedSteps,
    /// Users cannot change the base of a backup.
    GuardedBackupBases,
    /// The volumes of jobs cannot become thick, and those of lost jobs cannot be used.
    GuardedJobVolumes,
    /// A cut cannot be renamed, or given to a project or a policy.
    GuardedCuts,
    /// A locked snapshot cannot be resized or flattened.
    LockedSizes,
    /// Managers compare digests of their states.
    StateDigests,
    /// Removed volumes can be restored.
    Trash,
    /// Volumes record their backups, and a loss of data makes the next backup read everything.
    CheckedBackups,
    /// Policies have weekdays, time zones and retention by dates, and can verify their backups.
    Calendars,
    /// Identities and properties travel with cuts, and no change of roles removes a cut.
    KeptCuts,
    /// Cuts give way in a full pool, and a new member is copied between them.
    CutBudgets,
    /// Devices share units between sparse layers, merge by themselves, and log the changes of their metadata.
    DeviceFormat3,
    /// Several hosts use a volume's files through its owner.
    Shares,
    /// The labels of snapshots, backups and moves do not count towards the limit of a volume's labels.
    UncountedLabels,
    /// A restored volume gets the policies of its original.
    InheritedPolicies,
    /// A text that is the name of one server or client, and the address of others, means that one.
    NamesBeforeAddresses,
    /// A volume with a maximum size grows when its file system fills up.
    GrowingVolumes,
    /// A clone does not inherit the option `policy` of a container's volume.
    ClonesWithoutPolicies,
    /// Pools encode their cold data, and groups have rows of devices for the shards.
    ErasureCoding,
    /// The managers record how far each journal has come, and distrust a device that returns with less.
    JournalPositions,
    /// Replication groups have a guard, and a source closes its volumes when it hears of a failover.
    GuardedSources,
    /// A pool without a chosen number of copies decides it at its first volume.
    UndecidedCopies,
    /// The disk of a removed or replaced device is erased before its record goes.
    ErasedDisks,
    /// NVMe hosts are tied to their addresses.
    NvmeHostIps,
    /// The password in a token for a Docker host expires with that token.
    ExpiringDockerTokens,
    /// An application's volumes are backed up and replaced together, and the records of backups follow their stores.
    BackupSets,
    /// A V-Tree can have placement groups of its own.
    LocalVolumes,
    /// A data server asks for changes of many groups in one command.
    BatchedChanges,
    /// Daemons have named zones, over which pools spread their copies. A pool can have four copies.
    Zones,
    /// A backup policy can get another store.
    PolicyStores,
    /// The leader tries commands without carrying them out.
    Trials,
}

impl Feature {
    /// Its log rules and its first release. Each new feature takes the next number of log rules.
    const fn needs(self) -> (u16, [u32; 2]) {
        use Feature::*;
        match self {
            First => (0, [0, 1]),
            JoinTokens | NumberedCertificates | Transports => (1, [0, 1]),
            Maintenance => (2, [0, 1]),
            MappingAccess => (3, [0, 1]),
            Snapshots => (4, [0, 1]),
            AcceptedLoss => (6, [0, 1]),
            AccessLimits | KeptSettings | PoolCopies | ComparedCopies | ReplacedDevices | Rehearsals => (7, [0, 2]),
            DiskIdentity | ClearedErrors | Mutes | AddressRoles | Hardware | Jobs | Projects | Nvme | Replication
            | ThickVolumes | Compression => (8, [0, 3]),
            KeptCopies => (9, [0, 4]),
            CheckedSteps => (10, [0, 4]),
            GuardedBackupBases => (11, [0, 4]),
            GuardedJobVolumes => (12, [0, 4]),
            GuardedCuts => (13, [0, 4]),
            LockedSizes => (14, [0, 4]),
            StateDigests => (15, [0, 4]),
            Trash => (16, [0, 4]),
            CheckedBackups => (17, [0, 4]),
            Calendars => (18, [0, 4]),
            KeptCuts => (19, [0, 4]),
            CutBudgets => (20, [0, 4]),
            DeviceFormat3 => (21, [0, 4]),
            Shares => (22, [0, 4]),
            UncountedLabels => (23, [0, 5]),
            InheritedPolicies => (24, [0, 5]),
            NamesBeforeAddresses => (25, [0, 5]),
            GrowingVolumes => (26, [0, 5]),
            ClonesWithoutPolicies => (27, [0, 5]),
            ErasureCoding => (28, [0, 5]),
            JournalPositions => (29, [0, 6]),
            GuardedSources => (30, [0, 6]),
            UndecidedCopies => (31, [0, 6]),
            ErasedDisks => (32, [0, 6]),
            NvmeHostIps => (33, [0, 6]),
            ExpiringDockerTokens => (34, [0, 6]),
            BackupSets => (35, [0, 6]),
            LocalVolumes | BatchedChanges => (36, [0, 6]),
            Zones | PolicyStores | Trials => (37, [0, 6]),
        }
    }

    /// The rules that all managers must know before it enters their log.
    pub const fn log_rules(self) -> u16 {
        self.needs().0
    }

    /// True if this version, such as `0.5.0`, is older than the feature.
    pub fn is_missing_in(self, version: &str) -> bool {
        let numbers: Option<Vec<u32>> = version.split('.').take(2).map(|number| number.parse().ok()).collect();
        numbers.is_some_and(|numbers| numbers[..] < self.needs().1[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        for (version, is_old) in [("0.5.0", true), ("0.5.1", true), ("0.6.0", false), ("0.10.0", false), ("x", false)] {
            assert_eq!(Feature::UndecidedCopies.is_missing_in(version), is_old, "{version}");
        }
    }
}
