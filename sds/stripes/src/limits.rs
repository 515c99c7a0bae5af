//! Bounds and spans of time, each with its reason.

/// Layers in one batch. Their shards share one record on each holder.
pub const BATCH_LAYERS: usize = 4;
/// Batches and fills that one device has under way.
pub const SLOTS_PER_DEVICE: usize = 2;
/// Work that takes longer gives its slot back, so that a silent device holds up no rebuild.
pub const SLOT_MS: u64 = 1000;
/// Bytes of the shard reads that one server has under way. Each device gets an equal part.
pub const READ_BYTES_MAX: usize = 32 << 20;
/// After so long without an answer, a read asks other holders too, and decodes.
pub const HEDGE_MS: u64 = 200;
/// The same on hard disks.
pub const HEDGE_HARD_DISK_MS: u64 = 2000;
/// After so long a question counts as unanswered. The managers set a silent device aside much sooner.
pub const ANSWER_MS: u64 = 30_000;
/// How often work in progress looks at its budget, its commit and its time.
pub const TICK_MS: u64 = 20;
/// The same while nothing is in progress.
pub const IDLE_TICK_MS: u64 = 500;
/// Orders of one group that wait at a holder. A primary has at most three under way for each position.
pub const HOLDER_QUEUE_MAX: usize = 32;
/// Shard layers with bad pages that a holder keeps in mind. The next scrub finds the rest.
pub const DAMAGED_MAX: usize = 1024;
/// How often it tells their primaries.
pub const DAMAGED_AGAIN_MS: u64 = 2000;
/// Batch numbers in one list of a holder.
pub const LISTED_MAX: usize = 256;
/// The same if their pages are read.
pub const READ_LISTED_MAX: usize = 2;
/// How often a primary compares all stripes with all shards without a cause.
pub const AUDIT_MS: u64 = 24 * 3600 * 1000;
/// The first pause before work is tried again. It doubles.
pub const RETRY_MS: u64 = 1000;
/// The longest such pause.
pub const RETRY_MS_MAX: u64 = 32_000;
/// The same while a stripe stays lost: a bad sector can stall a disk for seconds.
pub const RETRY_LOST_MS_MAX: u64 = 3600 * 1000;
/// While a row is being emptied or a stripe stays lost, passes take at most this part of the time.
pub const PASS_TIME_PART: u64 = 20;
/// A stripe that has lost blocks to discards is replaced from the reserve once refusals have lengthened its pause to this.
pub const RESERVE_AFTER_MS: u64 = 4 * RETRY_MS;
/// Searches that follow discards take at most this part of the time, unless the pool is full.
pub const SEARCH_TIME_PART: u64 = 200;
/// For so long after a pass has read or written all shards of a holder, its predecessor may be released.
pub const PROOF_MS: u64 = 5000;
/// How often a proposal of unknown outcome is repeated.
pub const PROPOSE_AGAIN_MS: u64 = 400;
/// The longest time between two searches for layers to encode.
pub const SWEEP_MS_MAX: u64 = 3600 * 1000;
