//! Sizes and times of a target, each with its reason.

/// The size of a logical block, as on the devices of data clients.
pub const SECTOR_BYTES: u64 = 512;
/// The largest read or write: one chunk.
pub const TRANSFER_BYTES_MAX: usize = 1 << 20;
/// The most data that comes with its command. The target asks at once for data up to this size.
pub const CAPSULE_DATA_BYTES_MAX: usize = 16 << 10;
/// The most data in one PDU from a host.
pub const HOST_DATA_BYTES_MAX: usize = 128 << 10;
/// The longest read of a log page: the discovery log of the largest system fits.
pub const LOG_BYTES_MAX: usize = 256 << 10;
/// The largest discard that hosts should send: it ends long before [`COMMAND_MS`].
pub const DISCARD_BYTES_MAX: u64 = 1 << 30;
/// Commands in one queue.
pub const QUEUE_DEPTH_MAX: u16 = 128;
/// I/O queues of one controller. A host fills them with data unasked, so they bound its memory. One thread serves all.
pub const QUEUES_MAX: u16 = 4;
/// I/O controllers of one host at one target, and as many for discovery.
pub const CONTROLLERS_PER_HOST_MAX: usize = 16;
/// Data under way that a path can always have: once for its writes, and once for all else.
pub const OWN_BYTES: usize = 2 << 20;
/// The same with what it borrows.
pub const PATH_BYTES_MAX: usize = 64 << 20;
/// What all paths together can borrow.
pub const SHARED_BYTES_MAX: usize = 256 << 20;

/// The most memory that a target takes with so many I/O controllers and paths, as docs/reference/sizing.md explains it.
pub const fn memory_bound(controllers: usize, paths: usize) -> usize {
    const PROCESS_BYTES: usize = 128 << 20;
    let capsule_bytes = QUEUES_MAX as usize * QUEUE_DEPTH_MAX as usize * CAPSULE_DATA_BYTES_MAX;
    // Buffers and encryption can hold all data a second time.
    PROCESS_BYTES + 2 * (SHARED_BYTES_MAX + controllers * capsule_bytes + paths * 2 * OWN_BYTES)
}

/// The interval of [`crate::target::Event::Tick`].
pub const TICK_MS: u64 = 100;
/// The interval of reports to the leading manager, which takes a target for stopped after five.
pub const REPORT_MS: u64 = 1000;
/// A command ends with a path error after this time, and the host sends it again. Linux would reset the controller after 30 s.
pub const COMMAND_MS: u64 = 20_000;
/// A connection ends if the data of a command does not come within this time.
pub const DATA_MS: u64 = 30_000;
/// The first half of a fused pair waits so long for the second.
pub const FUSED_MS: u64 = 1000;
/// Added to a host's keep-alive timeout.
pub const KEEP_ALIVE_GRACE_MS: u64 = 1000;
/// A controller that has no keep-alive timeout ends after this silence.
pub const IDLE_MS: u64 = 120_000;
/// A path keeps its session at least so long, so that a host that alternates between paths makes progress.
pub const SESSION_MS_MIN: u64 = 2000;
/// A new controller leaves unused volumes to their first choice for so long.
pub const FIRST_CHOICE_MS: u64 = 5000;
/// If a command waits so long for a cause that may be this target's own, the host is sent to other paths...
pub const STUCK_MS: u64 = 8000;
/// ...for this time.
pub const AVOID_MS: u64 = 5000;
/// A data server has so long to answer a probe, and then gets the next one.
pub const PROBE_MS: u64 = 2000;
/// A data server that has answered is probed again after this time.
pub const PROBE_IDLE_MS: u64 = 5000;
/// After a volume could not be decrypted, it is inaccessible here for this time.
pub const LOCKED_MS: u64 = 30_000;
/// A host with native multipath reads the ANA log within this time.
pub const ANA_READ_MS: u64 = 3000;
