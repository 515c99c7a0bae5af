//! Ways in which the code can be broken on purpose, so that the tests can be tested: a simulator that does not notice one
//! of them would not notice a mistake of the same kind either (`tests/sim`, test `mutants`).
//!
//! Always true: without the feature `mutants`, which no daemon asks for, [`is_on`] is a constant `false` and the compiler
//! leaves nothing of it.

/// A way to be wrong. Each stands in the code at the one place that it breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// I8: a secondary acknowledges what is still on its way into the journal.
    AcknowledgeBeforeDurable,
    /// I14: a new primary does not wait for the leases that its server granted.
    SkipLeaseWait,
    /// I2: a restarted primary goes on in the term of the process before it.
    KeepTermOverRestart,
    /// I15: grants for a whole server cover groups that were promised away.
    DropExclusionList,
    /// I10: a secondary applies what is durable there, committed or not.
    ApplyBeforeCommit,
    /// I16: a new primary begins with an empty table of requests.
    ForgetRequestsAtFailOver,
    /// I5: a learner is proposed before it has everything.
    LearnerTooEarly,
    /// I13: a read is answered without a look at the lease.
    ReadWithoutLease,
    /// I19: a freed allocation unit is the next that is given out.
    ReuseFreedUnit,
    /// I22: a failed flush counts as one that succeeded.
    IgnoreFailedFlush,
    /// I23: a chunk is copied while writes to it are under way.
    CopyWithoutDrain,
    /// I16: a learner is fed without the table of requests.
    ForgetRequestsInResync,
    /// F18: where the newest home of a metadata page is bad the older one is taken.
    StaleMetadataCopy,
    /// A member of the metadata manager whose log was wiped votes, and is heard under its old id.
    WipedVoter,
    /// I9: a member is not waited for from the moment that its removal is proposed.
    ShrinkBeforeCommit,
    /// I5: a learner is not waited for while its promotion is undecided.
    GrowWithoutRequiring,
    /// I11: a primary serves before the first entry of its term is committed.
    ServeBeforeEpochStart,
    /// I17: a fence is confirmed while writes of the fenced client are under way.
    FenceTooEarly,
    /// I7: a replica takes entries of a term older than it promised.
    ForgetPromise,
    /// I21: blocks are handed out without a look at their checksums.
    ServeUnverified,
    /// I8: a large write is linked before its data is durable.
    LinkBeforeStaged,
    /// I16: a late packet, below the watermark, is taken for a new request.
    TakeLateForNew,
    /// F19: a device that does not answer for some seconds is failed for good.
    FailStalledDevice,
    /// F15: a repaired block is read from its bad place until it has gone home.
    ReadBadPlace,
    /// I18: writes go on while a snapshot of several volumes is being taken.
    SnapshotWithoutHold,
    /// I18: what a volume has left is written to after the server has said that it is not.
    LateForSnapshot,
    /// Of two layers that are merged the older one wins.
    MergeTheWrongWay,
    /// P4: an opened store counts journal frames that only the device's cache may have.
    OpenWithoutFlush,
    /// I25: a secondary reads under grants that have run out.
    ReadAfterGrant,
    /// I25: a secondary reads blocks that an uncommitted entry changes.
    ReadUnderUncommitted,
    /// I26: a primary commits without a member whose read grant still holds.
    CommitDuringReadGrant,
    /// I28: read grants do not depend on the cluster maps of granter and holder.
    ReadUnderOldMap,
    /// S1: the assessment ignores requests that hang at clients.
    IgnoreClients,
    /// S3: one copy counts as enough for a stop, whatever the pool demands for writes.
    StopBelowMinimum,
    /// S4: a pool is said to heal, however full it is.
    HealWithoutSpace,
    /// S1: a device counts as working although the leader has no report of it.
    SafeWithoutReports,
    /// S3: only hosts are critical, and never fault sets.
    NoCriticalFaultSets,
    /// S9: a fault set with most managers raises no alert.
    IgnoreManagersInFaultSet,
    /// S4: a server is said to be rebuilt only where a whole fault set could be.
    NoRebuildWithinFaultSet,
    /// I68: a zone keeps more copies of a group than the pool allows.
    KeepZonesCrowded,
    /// I68: a group with one copy waits for a lost zone for ever.
    NoRebuildWithinZone,
    /// I69: after a split, each primary drops the members in the other zone.
    DivideGroupsInSplit,
    /// S4: a fault set is said to have space for the copies of its servers, however full it is.
    HealWithoutSpaceInFaultSet,
    /// S7: the remedy for a missing copy is to wait, although no device can take it.
    WaitWithoutTarget,
    /// I35: a target that takes a volume over does not wait for the fence.
    TakeOverWithoutFence,
    /// I30: a target serves a path without proof that the host still uses it.
    TakeOverWithoutProof,
    /// I30: a proof from before the fence counts.
    ProofBeforeFence,
    /// I16: a target opens all sessions of a volume with one opener.
    SameOpenerAgain,
    /// I35: a target whose session was fenced opens it again, and repeats its commands.
    ReopenSession,
    /// I36: a receiver does not wait for its writes.
    WholeBeforeDurable,
    /// I36: a target applies differences from a cut that it does not have.
    LandWithoutBase,
    /// I38: a source removes the common cut when it has taken the next.
    DropCommonCut,
    /// I39: a failover leaves the mappings of the receiver in force.
    FailoverWithoutFence,
    /// I37: a source takes no notice of a higher era.
    IgnoreEra,
    /// I37: a source that hears of a failover leaves its volumes open.
    ServeAfterFailover,
    /// I41: a switchover takes its last cut while hosts can still write.
    SwitchoverWithoutFence,
    /// I36: a target keeps what it has received of a cut that was given up.
    LandWithoutRestore,
    /// I39: the end of an earlier transfer completes the present one.
    AcceptOldTransfer,
    /// I42: a loss of data makes no cut doubtful.
    IgnoreLoss,

    /// I44: thin volumes may take the space that is reserved for thick ones.
    IgnoreReservations,
    /// A store lists all layers of a group in one step.
    ListWholeGroup,
    /// The copy of a former member is deleted without a look at the others (I46).
    ReleaseWithoutCheck,
    /// A rescue believes every machine and every disk (I46).
    RescueBelievesAll,
    /// A backup builds on a base from before a loss of data (I49).
    TrustBaseAfterLoss,
    /// A target does not recognise the former replica of a volume, nor the name that it keeps (I48).
    ForgetFormerReplica,
    /// A failover removes the volumes that its cut lacks (I47).
    DropLateMember,
    /// The owner of a share answers without a lease (I51).
    ShareWithoutLease,
    /// A new owner does not wait for the lease of the last one (I51).
    ShareWithoutWait,
    /// The leader does not wait for the owner when it removes a user (I52).
    RemoveUserAtOnce,
    /// I63: a restarted server knows of no lost blocks.
    ForgetLostBlocks,
    /// I63: the lost blocks of a new primary count only from its next heartbeat on.
    IgnoreStandbyLosses,
    /// I63: an opening forgets that the disk has needed repairs.
    ForgetRepairs,
    /// I63: a disk that has needed repairs counts as scrubbed without a scrub.
    SkipScrubAfterRepairs,
    /// I63: the managers rely on a disk whose scrub has not ended.
    TrustDamagedDisk,
    /// I46: a store does not look for a lost block in its journal.
    SkipJournalSearch,
    /// I58: a layer is encoded although a holder has not stored its shard.
    EncodeBeforeDurable,
    /// I58: a layer is encoded although it was written after its capture.
    EncodeChangedLayer,
    /// I58: a layer is encoded although its row has changed since the shards were stored.
    EncodeInOldRow,
    /// I59: a holder counts as complete although a shard could not be rebuilt on it.
    CompleteWithoutShards,
    /// I60: the shards of a batch are deleted while it is being encoded.
    DeleteRunningBatch,
    /// I60: the stripes of entries that are not applied do not count as named.
    NamesWithoutJournal,
    /// I60: shards are deleted although the group holds them for a person.
    DeleteDespiteHold,
    /// I59: a holder drops the shards that it has of a batch when it gets more.
    PutReplacesShards,
    /// I61: a rebuilt shard is not checked, and is that of another position.
    RebuildUnchecked,
    /// I61: an absent page reads as zeros, and blocks are not checked.
    DecodeUnchecked,
    /// Each copy merges two coded layers by itself, although a layer has only one stripe.
    MergeCodedLocally,
    /// I46: a kept copy is released after a rebuild, although no shard was read.
    ReleaseWithoutShards,
    /// I46: a learner's plain layer is replaced by a coded one whose stripe was not read.
    ReplaceUnread,
    /// S3: a server may be stopped whatever shards it has.
    StopIgnoresHolders,
    /// I46: a rescue keeps the rows of an old log as they are.
    RescueTrustsRows,
    /// I59: a fill lists the stripes while an `Encode` entry is ordered and not applied.
    FillBeforeOrdered,
    /// I59: a holder counts as complete after a fill that began before its position changed.
    CompleteDespiteChange,
    /// I60: a primary deletes shards before the first entry of its term is committed.
    DeleteBeforeEpochStart,
    /// I60: a copy says which stripes it names without waiting for its checkpoint.
    NamesBeforeCheckpoint,
    /// I60: a copy looks for the names of stripes in only one layer of a chunk.
    NamesOfOneLayer,
    /// I58: an encoded layer keeps its version, so a returning copy sees no difference.
    EncodeKeepsVersion,
    /// I62: the managers believe a device whose journal ends before its recorded position.
    TrustShorterJournal,
    /// I62: the leader does not record the positions of journals.
    ForgetJournalPositions,
    /// I62: a new primary removes a member that has more committed entries, and leads.
    LeadWhileBehind,
    /// I64: after an abandoned snapshot, each backup of a set takes a new one alone.
    RetakeEachVolumeAlone,
    /// I64: retention does not look at the other backups of a set.
    ExpireEachVolumeAlone,
    /// I53: the backups of a policy are not read back.
    SkipReadBack,
    /// P12: a stripe whose blocks were discarded is replaced only while there is space to spare.
    KeepHollowStripes,
    /// P12: new shards pass the limit for rebuilds also on a device that gains nothing from erasure coding.
    ShardsTakeSpaceOfWrites,
    /// S8: a scheme is accepted whether or not its shards fit the servers.
    AcceptAnyScheme,
    /// P12: the rest of a lost stripe is mirrored however full the devices are.
    SalvageWithoutRoom,
    /// S3: a primary does not report a holder that lacks shards.
    HideMissingShards,
    /// I46: a removal by force counts on holders that are away.
    ExpectHoldersBack,
    /// P11: a server erases a local group because its map lacks it.
    ForgetUnlistedGroups,
    /// P11: a rescue makes the local groups that its map lacks anew, whoever has their copies.
    RescueMakesGroupsAnew,
    /// P12: local copies stay on a device however full it is.
    KeepLocalCopies,
}

impl Mutant {
    /// All of them.
    pub const ALL: &[Self] = &[
        Self::AcknowledgeBeforeDurable,
        Self::SkipLeaseWait,
        Self::KeepTermOverRestart,
        Self::DropExclusionList,
        Self::ApplyBeforeCommit,
        Self::ForgetRequestsAtFailOver,
        Self::LearnerTooEarly,
        Self::ReadWithoutLease,
        Self::ReuseFreedUnit,
        Self::IgnoreFailedFlush,
        Self::CopyWithoutDrain,
        Self::ForgetRequestsInResync,
        Self::StaleMetadataCopy,
        Self::WipedVoter,
        Self::ShrinkBeforeCommit,
        Self::GrowWithoutRequiring,
        Self::ServeBeforeEpochStart,
        Self::FenceTooEarly,
        Self::ForgetPromise,
        Self::ServeUnverified,
        Self::LinkBeforeStaged,
        Self::TakeLateForNew,
        Self::FailStalledDevice,
        Self::ReadBadPlace,
        Self::SnapshotWithoutHold,
        Self::LateForSnapshot,
        Self::MergeTheWrongWay,
        Self::OpenWithoutFlush,
        Self::ReadAfterGrant,
        Self::ReadUnderUncommitted,
        Self::CommitDuringReadGrant,
        Self::ReadUnderOldMap,
        Self::IgnoreClients,
        Self::StopBelowMinimum,
        Self::HealWithoutSpace,
        Self::SafeWithoutReports,
        Self::NoCriticalFaultSets,
        Self::IgnoreManagersInFaultSet,
        Self::NoRebuildWithinFaultSet,
        Self::KeepZonesCrowded,
        Self::NoRebuildWithinZone,
        Self::DivideGroupsInSplit,
        Self::HealWithoutSpaceInFaultSet,
        Self::WaitWithoutTarget,
        Self::TakeOverWithoutFence,
        Self::TakeOverWithoutProof,
        Self::ProofBeforeFence,
        Self::SameOpenerAgain,
        Self::ReopenSession,
        Self::WholeBeforeDurable,
        Self::LandWithoutBase,
        Self::DropCommonCut,
        Self::FailoverWithoutFence,
        Self::IgnoreEra,
        Self::ServeAfterFailover,
        Self::SwitchoverWithoutFence,
        Self::LandWithoutRestore,
        Self::AcceptOldTransfer,
        Self::IgnoreLoss,
        Self::IgnoreReservations,
        Self::ListWholeGroup,
        Self::ReleaseWithoutCheck,
        Self::RescueBelievesAll,
        Self::TrustBaseAfterLoss,
        Self::ForgetFormerReplica,
        Self::DropLateMember,
        Self::ShareWithoutLease,
        Self::ShareWithoutWait,
        Self::RemoveUserAtOnce,
        Self::TrustShorterJournal,
        Self::ForgetJournalPositions,
        Self::LeadWhileBehind,
        Self::ForgetLostBlocks,
        Self::IgnoreStandbyLosses,
        Self::ForgetRepairs,
        Self::SkipScrubAfterRepairs,
        Self::TrustDamagedDisk,
        Self::SkipJournalSearch,
        Self::EncodeBeforeDurable,
        Self::EncodeChangedLayer,
        Self::EncodeInOldRow,
        Self::CompleteWithoutShards,
        Self::DeleteRunningBatch,
        Self::NamesWithoutJournal,
        Self::DeleteDespiteHold,
        Self::PutReplacesShards,
        Self::RebuildUnchecked,
        Self::DecodeUnchecked,
        Self::MergeCodedLocally,
        Self::ReleaseWithoutShards,
        Self::ReplaceUnread,
        Self::StopIgnoresHolders,
        Self::RescueTrustsRows,
        Self::FillBeforeOrdered,
        Self::CompleteDespiteChange,
        Self::DeleteBeforeEpochStart,
        Self::NamesBeforeCheckpoint,
        Self::NamesOfOneLayer,
        Self::EncodeKeepsVersion,
        Self::RetakeEachVolumeAlone,
        Self::ExpireEachVolumeAlone,
        Self::SkipReadBack,
        Self::KeepHollowStripes,
        Self::ShardsTakeSpaceOfWrites,
        Self::AcceptAnyScheme,
        Self::SalvageWithoutRoom,
        Self::HideMissingShards,
        Self::ExpectHoldersBack,
        Self::ForgetUnlistedGroups,
        Self::RescueMakesGroupsAnew,
        Self::KeepLocalCopies,
    ];
}

/// True if the code of this thread is broken in that way.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_on(_: Mutant) -> bool {
    false
}

#[cfg(feature = "mutants")]
thread_local! {
    static CHOSEN: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// True if the code of this thread is broken in that way.
#[cfg(feature = "mutants")]
pub fn is_on(mutant: Mutant) -> bool {
    CHOSEN.get() == Some(mutant)
}

/// Breaks the code of this thread, or mends it.
#[cfg(feature = "mutants")]
pub fn choose(mutant: Option<Mutant>) {
    CHOSEN.set(mutant);
}
