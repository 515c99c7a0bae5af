//! The net holds: code that is broken on purpose, in one way at a time, is found by the simulator within so many seeds.
//!
//! `tests/run long` runs it, and so does `cargo test --release -p sim --features mutants --test mutants -- --ignored --nocapture`.
//! `MUTANT=name,name` runs some, `MUTANT=replication`, `MUTANT=coding`, `MUTANT=coded-pool` and `MUTANT=jobs` those of one
//! feature, `FIRST_SEED=n` begins elsewhere,
//! `TRACE=1` prints what happens.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use mdm_api::mutants::{Mutant, choose};
use sim::plan::{Fault, Plan};
use sim::run::{Options, run};

/// The mutants that matter only in a pool with erasure coding.
const OF_CODING: &[Mutant] = &[
    Mutant::EncodeBeforeDurable,
    Mutant::EncodeChangedLayer,
    Mutant::EncodeInOldRow,
    Mutant::CompleteWithoutShards,
    Mutant::DeleteRunningBatch,
    Mutant::NamesWithoutJournal,
    Mutant::DeleteDespiteHold,
    Mutant::PutReplacesShards,
    Mutant::RebuildUnchecked,
    Mutant::DecodeUnchecked,
    Mutant::MergeCodedLocally,
    Mutant::ReleaseWithoutShards,
    Mutant::ReplaceUnread,
    Mutant::StopIgnoresHolders,
    Mutant::RescueTrustsRows,
    Mutant::FillBeforeOrdered,
    Mutant::CompleteDespiteChange,
    Mutant::DeleteBeforeEpochStart,
    Mutant::NamesBeforeCheckpoint,
    Mutant::NamesOfOneLayer,
    Mutant::EncodeKeepsVersion,
];

/// Seeds within which each is found.
const SEEDS_MAX: u64 = 2000;
const THREADS: usize = 2;
/// Seeds hardly tell these: a bad place is answered from the other copy again, and a cache rarely has the end of a journal alone. Tests
/// of the store find them, `repair` and `killed`. The last three matter for a short time around a snapshot: 2000 seeds did not find them.
/// A story finds the one that ignores reservations, much faster than seeds that fill a pool.
/// The losses of a standby matter for one heartbeat: a test of the managers' alerts holds that state.
const LEFT_OUT: [Mutant; 7] = [
    Mutant::IgnoreStandbyLosses,
    Mutant::IgnoreReservations,
    Mutant::ReadBadPlace,
    Mutant::OpenWithoutFlush,
    Mutant::SnapshotWithoutHold,
    Mutant::LateForSnapshot,
    Mutant::ReadUnderOldMap,
];

/// What came of the search for a mutant.
#[derive(Clone)]
struct Found {
    /// The first seed that fails, counted from the first.
    place: u64,
    /// How many were run until then.
    runs: u64,
    /// What it says.
    text: String,
}

/// False if a seed leaves out what this mutant must have to matter: it is counted, and not run. So a search never looks
/// better for it.
fn may_matter(mutant: Mutant, plan: &Plan) -> bool {
    let comes = |fault: Fault| plan.faults.contains(&fault);
    match mutant {
        Mutant::SkipLeaseWait => comes(Fault::Reject),
        Mutant::ReadWithoutLease => comes(Fault::AloneWithClient) && plan.sdcs > 1,
        Mutant::ForgetRequestsInResync => comes(Fault::LoseAnswers) && plan.retained_bytes < 1 << 20,
        Mutant::StaleMetadataCopy => comes(Fault::RotMetadata) && plan.linger > 0,
        Mutant::WipedVoter => comes(Fault::LagAndWipe) && plan.mdms > 1,
        Mutant::GrowWithoutRequiring => comes(Fault::LateNews),
        Mutant::ForgetPromise => comes(Fault::CutFromMembers) && plan.copies > 2,
        Mutant::ServeUnverified => comes(Fault::Rot) || comes(Fault::Misdirect),
        Mutant::TrustShorterJournal => comes(Fault::RollBackDevice),
        Mutant::ListWholeGroup => plan.tiny_pages,
        Mutant::ReleaseWithoutCheck => plan.damage_anytime && plan.sds > plan.copies.into(),
        Mutant::RescueBelievesAll => plan.has_old_machine,
        Mutant::LinkBeforeStaged => plan.mix.large > 0,
        Mutant::TakeLateForNew => comes(Fault::LatePackets),
        Mutant::ReadBadPlace => comes(Fault::Rot) || comes(Fault::Decay),
        Mutant::FailStalledDevice => comes(Fault::Silence) || comes(Fault::Full),
        Mutant::ReadAfterGrant | Mutant::ReadUnderUncommitted => plan.local_reads,
        Mutant::CommitDuringReadGrant => comes(Fault::StaleHost) && plan.copies == 2 && plan.sds >= 3,
        Mutant::ReadUnderOldMap => comes(Fault::StaleHost) && plan.sdcs > 1,
        Mutant::IgnoreClients | Mutant::StopBelowMinimum | Mutant::WaitWithoutTarget | Mutant::IgnoreReservations => {
            plan.follows_remedies
        }
        Mutant::HealWithoutSpace => !plan.follows_remedies && plan.devices == 1 && plan.sds > plan.copies.into(),

        _ => true,
    }
}

/// What comes besides the faults of a seed: there are few snapshots in each, and some mutants last for milliseconds.
fn besides(mutant: Mutant) -> Vec<Fault> {
    match mutant {
        Mutant::SnapshotWithoutHold | Mutant::LateForSnapshot | Mutant::MergeTheWrongWay | Mutant::ReadUnderOldMap => {
            vec![Fault::Snapshot]
        }
        // Only a planned removal of a copy comes sooner than the end of its read grants.
        Mutant::CommitDuringReadGrant => vec![Fault::Copies],
        Mutant::RescueBelievesAll => vec![Fault::LoseMajority],
        Mutant::HealWithoutSpace => vec![Fault::FillPool],
        Mutant::IgnoreReservations => vec![Fault::FillPool, Fault::Thick],
        Mutant::TakeOverWithoutFence
        | Mutant::TakeOverWithoutProof
        | Mutant::ProofBeforeFence
        | Mutant::SameOpenerAgain
        | Mutant::ReopenSession => vec![Fault::NvmeHost],
        Mutant::MergeCodedLocally | Mutant::NamesOfOneLayer => vec![Fault::Code, Fault::Snapshot],
        Mutant::CompleteWithoutShards => vec![Fault::Code, Fault::Evacuate],
        _ if OF_CODING.contains(&mutant) => vec![Fault::Code],
        _ => Vec::new(),
    }
}

/// They matter only between two systems.
const OF_REPLICATION: [Mutant; 13] = [
    Mutant::WholeBeforeDurable,
    Mutant::LandWithoutBase,
    Mutant::DropCommonCut,
    Mutant::FailoverWithoutFence,
    Mutant::IgnoreEra,
    Mutant::ServeAfterFailover,
    Mutant::SwitchoverWithoutFence,
    Mutant::LandWithoutRestore,
    Mutant::AcceptOldTransfer,
    Mutant::IgnoreLoss,
    Mutant::ForgetFormerReplica,
    Mutant::DropLateMember,
    Mutant::TrustBaseAfterLoss,
];

const OF_SHARES: [Mutant; 3] = [Mutant::ShareWithoutLease, Mutant::ShareWithoutWait, Mutant::RemoveUserAtOnce];

const OF_JOBS: [Mutant; 3] = [Mutant::RetakeEachVolumeAlone, Mutant::ExpireEachVolumeAlone, Mutant::SkipReadBack];

const OF_CODED_POOLS: [Mutant; 6] = [
    Mutant::KeepHollowStripes,
    Mutant::ShardsTakeSpaceOfWrites,
    Mutant::AcceptAnyScheme,
    Mutant::SalvageWithoutRoom,
    Mutant::HideMissingShards,
    Mutant::ExpectHoldersBack,
];

fn failure(mutant: Mutant, seed: u64, prints: bool) -> Option<String> {
    if OF_CODED_POOLS.contains(&mutant) {
        return sim::full_pool::coded::run(seed, prints).failure;
    }
    if mutant == Mutant::KeepLocalCopies {
        return sim::full_pool::local::run(seed, prints).failure;
    }
    if OF_JOBS.contains(&mutant) {
        return sim::jobs::run(seed, prints).failure;
    }
    if OF_SHARES.contains(&mutant) {
        return sim::shares::run(seed, prints).failure;
    }
    if OF_REPLICATION.contains(&mutant) {
        return sim::sites::run(seed, prints).failure;
    }
    run(seed, &Options { with: besides(mutant), prints, ..Options::default() }).failure
}

fn find(mutant: Mutant, first: u64) -> Option<Found> {
    let seeds = (first..first + SEEDS_MAX).filter(|seed| may_matter(mutant, &Plan::with_disasters(*seed)));
    seeds.zip(1..).find_map(|(seed, runs)| {
        choose(Some(mutant));
        let found = failure(mutant, seed, std::env::var_os("TRACE").is_some());
        choose(None);
        let found = found?;
        // A seed that fails without the mutant as well has found something else.
        if failure(mutant, seed, false).is_some() {
            return None;
        }
        let text = found.lines().next().unwrap_or_default().chars().take(110).collect();
        Some(Found { place: seed - first + 1, runs, text })
    })
}

#[test]
#[ignore = "long: runs thousands of seeds"]
fn every_mutant_is_found() {
    let wanted = std::env::var("MUTANT").ok();
    let has_story = |mutant: &Mutant| {
        FOUND_BY_STORIES.iter().any(|(own, _)| own == mutant) || WRONG_STATEMENTS.iter().any(|(own, ..)| own == mutant)
    };
    let is_wanted = |mutant: &Mutant| match &wanted {
        Some(name) if name == "replication" => OF_REPLICATION.contains(mutant),
        Some(name) if name == "coded-pool" => OF_CODED_POOLS.contains(mutant),
        Some(name) if name == "jobs" => OF_JOBS.contains(mutant),
        Some(name) if name == "coding" => OF_CODING.contains(mutant) && !has_story(mutant),
        Some(name) => name.split(',').any(|name| name == format!("{mutant:?}")),
        None => !LEFT_OUT.contains(mutant) && !has_story(mutant),
    };
    let mutants: Vec<Mutant> = Mutant::ALL.iter().copied().filter(is_wanted).collect();
    assert!(!mutants.is_empty(), "there is no such mutant");
    let first = std::env::var("FIRST_SEED").map_or(1, |text| text.parse().expect("FIRST_SEED is a number"));
    let next = AtomicUsize::new(0);
    let found: Mutex<Vec<Option<Found>>> = Mutex::new(vec![None; mutants.len()]);
    let total = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some(mutant) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let result = find(*mutant, first);
                    total.fetch_add(result.as_ref().map_or(0, |found| found.runs), Ordering::Relaxed);
                    match &result {
                        Some(found) => println!("| {mutant:?} | {} | {} | {} |", found.place, found.runs, found.text),
                        None => println!("| {mutant:?} | not within {SEEDS_MAX} | | |"),
                    }
                    let place = mutants.iter().position(|other| other == mutant).expect("it is of the list");
                    found.lock().expect("nobody panics with it")[place] = result;
                }
            });
        }
    });
    let found = found.into_inner().expect("nobody panics with it");
    let missed: Vec<&Mutant> =
        mutants.iter().zip(&found).filter(|(_, found)| found.is_none()).map(|(m, _)| m).collect();
    println!("{} of {} found, in {} runs", found.len() - missed.len(), found.len(), total.load(Ordering::Relaxed));
    assert!(missed.is_empty(), "not found within {SEEDS_MAX} seeds: {missed:?}");
}

#[test]
#[ignore = "long: needs a build with mutants"]
fn a_story_finds_reads_under_an_old_map() {
    let failure = play_with(Mutant::ReadUnderOldMap, include_str!("../stories/I28-secondary-with-an-old-map.txt"));
    assert!(failure.contains("not linearizable (P2)"), "{failure}");
}

#[test]
#[ignore = "long: needs a build with mutants"]
fn a_story_finds_a_commit_during_a_read_grant() {
    let failure = play_with(Mutant::CommitDuringReadGrant, include_str!("../stories/I26-reader-is-removed.txt"));
    assert!(failure.contains("not linearizable (P2)"), "{failure}");
}

#[test]
#[ignore = "long: needs a build with mutants"]
fn a_story_finds_a_read_without_a_lease() {
    let failure = play_with(Mutant::ReadWithoutLease, include_str!("../stories/I13-old-primary-without-a-lease.txt"));
    assert!(failure.contains("not linearizable (P2)"), "{failure}");
}

/// Why a story fails with a mutant.
fn play_with(mutant: Mutant, story: &str) -> String {
    choose(Some(mutant));
    let happened = sim::story::play(story, false);
    choose(None);
    happened.expect_err("the story finds the mutant")
}

#[test]
#[ignore = "long: needs a build with mutants"]
fn a_story_finds_reservations_that_are_ignored() {
    let told = include_str!("../stories/I44-thick-volume.txt");
    choose(Some(Mutant::IgnoreReservations));
    let happened = sim::story::play(told, false);
    choose(None);
    assert!(happened.expect("the story ends").contains("fill v0\n> a write waits"));
}

/// Low seeds have no fault sets of several hosts. With each of these, a check of the statements ends its story, and says so.
const WRONG_STATEMENTS: [(Mutant, &str, &str); 5] = [
    (Mutant::SafeWithoutReports, include_str!("../stories/S-safe-needs-reports.txt"), "has served no disk since"),
    (Mutant::NoCriticalFaultSets, include_str!("../stories/S-rooms-managers.txt"), "S3: probes hang without room0"),
    (Mutant::IgnoreManagersInFaultSet, include_str!("../stories/S-rooms-managers.txt"), "fault_set is missing"),
    (Mutant::NoRebuildWithinFaultSet, include_str!("../stories/S-rooms-rebuild.txt"), "S4: copies are said to stay"),
    (Mutant::HealWithoutSpaceInFaultSet, include_str!("../stories/S-rooms-space.txt"), "S4: no alert says"),
];

#[test]
#[ignore = "long: needs a build with mutants"]
fn stories_find_statements_without_evidence() {
    for (mutant, story, finding) in WRONG_STATEMENTS {
        let failure = play_with(mutant, story);
        assert!(failure.contains(finding), "{mutant:?}: {failure}");
    }
}

/// Seeds rarely find these. With each, its story fails or ends otherwise.
const FOUND_BY_STORIES: [(Mutant, &str); 22] = [
    (Mutant::KeepZonesCrowded, "I68-unequal-rooms-get-zones"),
    (Mutant::NoRebuildWithinZone, "I68-a-room-is-gone-for-long"),
    (Mutant::DivideGroupsInSplit, "I69-the-data-network-splits"),
    (Mutant::ForgetUnlistedGroups, "I66-groups-that-no-map-has-are-kept"),
    (Mutant::RescueMakesGroupsAnew, "I66-rescue-from-a-map-older-than-a-growth"),
    (Mutant::LeadWhileBehind, "F39-rollback-of-the-last-seconds"),
    (Mutant::FillBeforeOrdered, "I59-position-moves-before-the-commit"),
    (Mutant::CompleteDespiteChange, "I59-position-changes-during-a-fill"),
    (Mutant::DeleteRunningBatch, "I60-running-batch-is-spared"),
    (Mutant::DeleteDespiteHold, "I60-held-shards"),
    (Mutant::PutReplacesShards, "F38-one-bad-page"),
    (Mutant::DecodeUnchecked, "I61-too-many-shards-lost"),
    (Mutant::EncodeInOldRow, "I58-row-changes-during-an-encoding"),
    (Mutant::StopIgnoresHolders, "F36-too-many-holders-away"),
    (Mutant::RescueTrustsRows, "F34-rows-have-moved"),
    (Mutant::ReleaseWithoutShards, "I46-kept-copy-has-the-last-plain-blocks"),
    (Mutant::ReplaceUnread, "I46-learner-has-the-last-plain-blocks"),
    (Mutant::ForgetLostBlocks, "I63-lost-blocks-survive-a-restart"),
    (Mutant::ForgetRepairs, "I63-disk-that-corrupts-data"),
    (Mutant::SkipScrubAfterRepairs, "I63-disk-that-corrupts-data"),
    (Mutant::TrustDamagedDisk, "I63-disk-that-corrupts-data"),
    (Mutant::SkipJournalSearch, "I46-journal-has-the-lost-block"),
];

#[test]
#[ignore = "long: needs a build with mutants"]
fn stories_find_the_mutants_that_seeds_rarely_find() {
    let is_missed = |(mutant, name): &(Mutant, &str)| {
        let told = std::fs::read_to_string(format!("{}/stories/{name}.txt", env!("CARGO_MANIFEST_DIR")))
            .expect("the story is there");
        assert_eq!(sim::story::play(&told, false).as_ref(), Ok(&told));
        choose(Some(*mutant));
        let happened = sim::story::play(&told, std::env::var_os("TRACE").is_some());
        choose(None);
        happened == Ok(told)
    };
    let wanted = std::env::var("MUTANT").ok();
    let is_wanted = |(mutant, _): &(Mutant, &str)| {
        wanted.as_ref().is_none_or(|names| names.split(',').any(|name| name == format!("{mutant:?}")))
    };
    assert_eq!(Vec::from_iter(FOUND_BY_STORIES.into_iter().filter(is_wanted).filter(is_missed)), []);
}
