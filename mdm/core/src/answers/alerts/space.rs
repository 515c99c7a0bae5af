//! Alerts about the space that is left in a pool.

use mdm_api::command::Severity;
use mdm_api::control::DeviceReport;
use mdm_api::ids::StoragePoolId;
use mdm_api::model::Volume;
use mdm_api::remedy::Remedy;
use mdm_api::text::size;

use super::Problem;
use super::remedies::{FREE_SPACE, pool_argument};
use super::removals::{self, Outlook, Shortage};
use crate::answers::assessment::{ADVISED_BYTES_MIN, Facts, PoolFacts, space_percent};
use crate::answers::schemes::has_small_servers;
use crate::observed::healing::Prospects;
use crate::observed::room::growth_if_mirrored;
use crate::replicated::state::FaultUnit;

/// Percent of a pool in use that deserve a word, and that are nearly too late.
const FILLING_PERCENT: u64 = 80;
const NEARLY_FULL_PERCENT: u64 = 90;
/// From here on it counts that more was promised than there is.
const PROMISES_PERCENT: u64 = 50;
const OVERPROMISED: &str = "pool_overpromised";
/// The warning about a chunk table comes early, because the merges that free it can take days.
const TABLE_FILLING_PERCENT: u64 = 60;
/// Advised devices bring the chunk tables down to this level.
const TABLE_ADVISED_PERCENT: u64 = 50;

pub(super) fn check(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Vec<Problem> {
    // A pool that is nearly full, or that has lost copies already, needs no warning about the next failure.
    let fullness = fullness(facts, own);
    let is_covered =
        fullness.as_ref().is_some_and(|problem| problem.alert.code != OVERPROMISED) || !own.degraded.groups.is_empty();
    let healing = if is_covered { None } else { healing(facts, own) };
    let problems =
        fullness.into_iter().chain(healing).chain(overcommitment(facts, own)).chain(filling_table(facts, own));
    problems.map(|problem| mention_trash(facts, own, mention_reservations(own, problem))).collect()
}

/// The usual advice to discard does not help with thick volumes.
fn mention_reservations(own: &PoolFacts<'_>, problem: Problem) -> Problem {
    if own.capacity.thick_bytes == 0 || !problem.remedies.iter().any(|it| matches!(it, Remedy::AddSpace { .. })) {
        return problem;
    }
    problem.note("A thick volume frees its unused space only if it becomes thin (`scli volume set-provisioning`)")
}

fn mention_snapshots(facts: &Facts<'_>, own: &PoolFacts<'_>, shortage: Shortage, mut problem: Problem) -> Problem {
    let pool = own.pool.id;
    let is_snapshot = |volume: &Volume| volume.pool == pool && !volume.removing && volume.snapshot_origin().is_some();
    let needs_space = problem.remedies.iter().any(|remedy| matches!(remedy, Remedy::AddSpace { .. }));
    if !needs_space || !facts.state.volumes().values().any(is_snapshot) {
        return problem;
    }
    if !lacks_entries(facts, pool) {
        problem = problem.note("A trim frees nothing that a snapshot still shows");
    }
    match removals::advice(facts, own, shortage) {
        Some(Outlook::Helps(advice)) => problem.note(&advice),
        Some(Outlook::DoesNotHelp(reason)) => {
            problem.snapshots_help = false;
            problem.note(&reason)
        }
        None => problem,
    }
}

fn mention_trash(facts: &Facts<'_>, own: &PoolFacts<'_>, problem: Problem) -> Problem {
    if facts.state.volumes.trash().all(|(volume, _)| volume.pool != own.pool.id) {
        return problem;
    }
    problem.note("The trash gives its space back when the pool needs it, and `scli trash list` shows what it holds")
}

/// Commands do not reserve more than there is. A failover, a move or a returning copy can.
fn overcommitment(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Problem> {
    let working = facts.survey.in_pool(own.pool.id).filter(|row| row.is_fit && row.copies > row.new_copies);
    working.filter_map(|row| row.report).find(|report| report.capacity.is_overcommitted)?;
    let message = "A device has less free space than its thick volumes reserve: their writes can hang too".to_owned();
    let (object, remedies) = (format!("storage pool {}", own.pool.name), own.relief(facts, own.more_space()));
    Some(Problem::new(facts, Severity::Critical, "reservation_short", object, message, remedies))
}

/// After a failure there would be no room for all copies. Where there are only as many servers as copies, that is so by choice.
fn healing(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Problem> {
    let (state, pool) = (facts.state, own.pool);
    let prospects = Prospects::of(facts.survey, pool, |sds| facts.hosts.number_of(sds));
    let (bytes, loss) = prospects.missing_bytes().zip(prospects.loss)?;
    // If only the chunk tables are too small, the early warning about them says what to do. Within a fault set, it comes too late.
    if own.data_bytes <= loss.fits && (loss.server.is_none() || lacks_entries(facts, pool.id)) {
        return None;
    }
    let unit = match loss.unit {
        FaultUnit::Sds(id) => format!("SDS {}", state.sds().get(&id)?.name),
        FaultUnit::FaultSet(id) => format!("fault set {}", state.fault_sets().get(&id)?.name),
    };
    let (lost, others) = match loss.server.and_then(|sds| facts.hosts.of_server(sds)) {
        Some(host) if host.servers.len() > 1 => (format!("host {}", host.label()), format!(" of {unit}")),
        Some(host) => (format!("SDS {}", host.name), format!(" of {unit}")),
        None => (unit, String::new()),
    };
    let space = if own.data_bytes > loss.fits { "free space" } else { "free chunk table entries" };
    let shards = if own.coding.is_some() { " and shards" } else { "" };
    let message =
        format!("If {lost} fails, the other servers{others} do not have enough {space} for its copies{shards}");
    let remedy = Remedy::AddSpace { pool: pool.id, bytes: bytes.max(ADVISED_BYTES_MIN) };
    let object = format!("storage pool {}", pool.name);
    Some(Problem::new(facts, Severity::Warning, "pool_cannot_heal", object, message, vec![remedy]))
}

fn fullness(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Problem> {
    let (state, pool) = (facts.state, own.pool);
    let places = table_percent(facts, pool.id);
    let space =
        if places >= FILLING_PERCENT { own.more_space().max(more_table(own, places)) } else { own.more_space() };
    let problem = |severity, code, message, shortage| {
        let object = format!("storage pool {}", pool.name);
        let problem = Problem::new(facts, severity, code, object, message, own.relief(facts, space));
        mention_snapshots(facts, own, shortage, problem)
    };
    let full = own.full_devices.len();
    let writes =
        if own.capacity.thick_bytes > 0 && own.overcommitted.is_empty() { "writes to thin volumes" } else { "writes" };
    if full > 0 {
        let devices = if full == 1 { "A device is".to_owned() } else { format!("{full} devices are") };
        let reports = own.full_devices.iter().filter_map(|device| facts.survey.report(*device));
        let (shortage, lacking) = match reports.filter(|report| is_table_fuller(report)).count() {
            0 => (Shortage::Space, "space"),
            tables if tables == full => (Shortage::Table, "chunk table entries"),
            _ => (Shortage::Space, "space and of chunk table entries"),
        };
        let until = if shortage == Shortage::Space { " until space is free" } else { "" };
        let mut message = format!("{devices} full: {writes} hang{until}. The pool is short of {lacking}");
        if places >= FILLING_PERCENT {
            message += &format!(". A device has used {places} % of its chunk table");
        }
        return Some(problem(Severity::Critical, "pool_full", message, shortage));
    }
    if places >= FILLING_PERCENT {
        let severity = if places >= NEARLY_FULL_PERCENT { Severity::Critical } else { Severity::Warning };
        return Some(problem(severity, "pool_nearly_full", table_message(places), Shortage::Table));
    }
    let percent = own.room.used_percent();
    if percent < PROMISES_PERCENT || !own.has_thin_volumes {
        return None;
    }
    let is_promise = |v: &&Volume| v.pool == pool.id && !v.is_removed() && !v.is_copy(|id| state.volumes().get(&id));
    let promised: u64 = state.volumes().values().filter(is_promise).map(|v| v.size_bytes).sum();
    let promises = promised.saturating_mul(100) / own.room.capacity_bytes.max(1);
    let (severity, code) = match percent {
        NEARLY_FULL_PERCENT.. => (Severity::Critical, "pool_nearly_full"),
        FILLING_PERCENT.. => (Severity::Warning, "pool_nearly_full"),
        _ if promises > 100 => (Severity::Warning, OVERPROMISED),
        _ => return None,
    };
    let outgrow = if promises > 100 {
        format!(", and its volumes are provisioned to {promises} % of its capacity")
    } else {
        String::new()
    };
    let mut message = format!("{percent} % full{outgrow}; when it is full, {writes} hang");
    let packed = own.capacity.packed;
    if packed.saved_bytes() > 0 {
        let [now, plain] = [packed.bytes, packed.unpacked_bytes].map(|bytes| size(bytes / u64::from(pool.copies)));
        message += &format!(". Its compressed data takes {now}, and {plain} once it is overwritten");
    }
    if let Some(coding) = own.coding.filter(|coding| coding.saved_bytes > 0) {
        let now = coding.coded_bytes.saturating_sub(growth_if_mirrored(facts.survey, pool));
        let [now, mirrored] = [now, coding.coded_bytes].map(size);
        message += &format!(". Its coded data takes {now}, and {mirrored} once it is overwritten or mirrored again");
    }
    if code != OVERPROMISED {
        return Some(problem(severity, code, message, Shortage::Space));
    }
    // The alert ends when all volumes fit, or when less than half of the pool is used.
    let wanted = promised.min(own.room.used_bytes() / (PROMISES_PERCENT - 5) * 100);
    let remedies = own.relief(facts, own.space_for(wanted));
    Some(Problem::new(facts, severity, code, format!("storage pool {}", pool.name), message, remedies))
}

/// Where a pool needs space, disks that have grown are the quickest way to get it.
pub(super) fn mention_growth(facts: &Facts<'_>, problem: Problem) -> Problem {
    let Some(Remedy::AddSpace { pool, .. }) = problem.remedies.first() else { return problem };
    if facts.survey.in_pool(*pool).any(|row| row.report.is_some_and(|report| report.can_grow.is_some())) {
        problem
            .note("Some of its disks have grown: `scli device list` shows them, and `scli device grow` uses that space")
    } else {
        problem
    }
}

/// More space on the large servers would not help a pool whose shards fill the small ones.
pub(super) fn mention_small_servers(facts: &Facts<'_>, problem: Problem) -> Problem {
    let Some(Remedy::AddSpace { pool, .. }) = problem.remedies.first() else { return problem };
    let Some(pool) = facts.state.storage_pools().get(pool) else { return problem };
    let Some(scheme) = pool.scheme().filter(|scheme| has_small_servers(facts.state, pool, *scheme)) else {
        return problem;
    };
    problem.note(&format!(
        "Each stripe needs {} servers, so add the devices to the smallest ones. Copies may fit better: see `scli storage-pool \
         estimate {} --erasure-coding {scheme}`",
        scheme.width(),
        pool_argument(facts.state, pool.id)
    ))
}

/// The use of the pool's fullest chunk table. The last report of a disconnected server is outdated.
pub(super) fn table_percent(facts: &Facts<'_>, pool: StoragePoolId) -> u64 {
    let reports = facts.survey.in_pool(pool).filter(|row| row.is_fit).filter_map(|row| row.report);
    reports.map(|report| report.places_percent).max().unwrap_or_default()
}

/// True if the device has used more of its chunk table than of its space. Writes stop at about the same share of either.
fn is_table_fuller(report: &DeviceReport) -> bool {
    report.places_percent > space_percent(report)
}

fn table_message(percent: u64) -> String {
    format!("A device has used {percent} % of its chunk table: when that is full, writes hang")
}

/// The size of a chunk table follows the size of its device.
pub(super) fn more_table(own: &PoolFacts<'_>, percent: u64) -> Remedy {
    own.space_for(own.room.capacity_bytes / TABLE_ADVISED_PERCENT * percent.min(100))
}

/// The early warning. [`fullness`] takes over from it.
fn filling_table(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<Problem> {
    let percent = table_percent(facts, own.pool.id);
    (TABLE_FILLING_PERCENT..FILLING_PERCENT).contains(&percent).then(|| {
        let object = format!("storage pool {}", own.pool.name);
        let remedies = own.relief(facts, more_table(own, percent));
        let problem =
            Problem::new(facts, Severity::Warning, "chunk_table_filling", object, table_message(percent), remedies);
        mention_snapshots(facts, own, Shortage::Table, problem)
    })
}

/// A trim under a snapshot takes entries of the chunk table, so no alert advises it while these are short.
fn lacks_entries(facts: &Facts<'_>, pool: StoragePoolId) -> bool {
    table_percent(facts, pool) >= TABLE_FILLING_PERCENT
}

/// Chooses what an alert advises as the alternative to more devices.
pub(super) fn choose_what_to_free(facts: &Facts<'_>, mut problem: Problem) -> Problem {
    let is_short = |remedy: &Remedy| matches!(remedy, Remedy::AddSpace { pool, .. } if lacks_entries(facts, *pool));
    let sentence = match (problem.remedies.iter().any(is_short), problem.snapshots_help) {
        (false, true) => return problem,
        (false, false) => "Or free unused blocks (`fstrim`), or remove volumes",
        (true, true) => "Or remove snapshots (`scli snapshot remove`), clones or volumes, which frees the chunk table",
        (true, false) => "Or remove clones or volumes, which frees the chunk table",
    };
    problem.alert.remedy = problem.alert.remedy.replace(FREE_SPACE, sentence);
    problem
}
