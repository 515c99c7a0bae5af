//! Bounds of a session and of its connections, each with its reason.

/// I/Os that a session holds at once. The kernel's nbd has at most 128 tags for each of a few connections; a full session
/// refuses the next, which pushes back towards the guest.
pub const OPERATIONS_MAX: usize = 1024;
/// Bytes of reads and writes that a session holds at once: two of the largest I/Os.
pub const BYTES_MAX: usize = 2 * IO_BYTES_MAX;
/// The largest read or write: NBD's customary maximum.
pub const IO_BYTES_MAX: usize = 32 << 20;
/// The largest range that one status request covers: 64 Ki blocks, 64 KiB of answer.
pub const STATUS_BYTES_MAX: u64 = 256 << 20;
/// The chunks that one request for changes covers, unless the pool has more groups: 10 MiB of answer at most.
pub const CHANGED_WINDOW_CHUNKS: u64 = 1 << 18;

/// Pieces of one I/O that are under way at once: a zero request may name the whole volume.
pub const PIECES_PER_OPERATION_MAX: u32 = 64;
/// Changing requests between the oldest unanswered one and the newest of a placement group: the servers' table of answered
/// requests is this long for each session (I16).
pub const REQUEST_WINDOW: u64 = 128;

/// After a secondary has refused a read, the group's reads go to the primary for this long. A secondary learns of a commit in that time.
pub const LOCAL_AGAIN_MS: u64 = 100;
/// A read waits so often for a secondary in its named zone that is getting ready: 2 ms at first, and 126 ms in all.
pub const ZONE_WAITS_MAX: u8 = 6;
/// If that was in vain, the group's reads leave the zone for this long.
pub const ZONE_AGAIN_MS: u64 = 2000;
/// A read that a secondary has not answered for this long goes to the primary.
pub const LOCAL_SILENCE_MS: u64 = 500;
/// Reads that a session may have under way at secondaries in any case. More go there while this host answers sooner than the others.
pub const LOCAL_LOAD_MIN: u32 = 16;
/// A read counts towards [`LOCAL_LOAD_MIN`] once for each of so many bytes.
pub const LOCAL_LOAD_BYTES: u32 = 64 << 10;
/// While a deep queue stays on this host, one read in so long goes to another host, to see whether that has become faster.
pub const REMOTE_PROBE_MS: u64 = 250;

/// The first wait before a request is sent again, doubled for each further one.
pub const BACKOFF_MS_MIN: u64 = 5;
/// The longest wait before a request is sent again: a fail-over is over within a second.
pub const BACKOFF_MS_MAX: u64 = 200;
/// The wait after "no space": somebody has to add a device or delete something.
pub const NO_SPACE_BACKOFF_MS: u64 = 1000;
/// How long there must be no space before a write fails that does not wait for it: as long as before a device counts as full.
pub const NO_SPACE_CERTAIN_MS: u64 = 2000;
/// A request that was unanswered this long on a connection that was silent this long makes the connection suspect. Well
/// above any pause of a healthy system (P6: 3 s): a dead host shows in the map, and in TCP's own time-outs, before.
pub const SILENCE_MS: u64 = 10_000;
/// Twice as long after each time that nothing came over the next connection either: at most about eleven minutes.
pub const SILENCE_DOUBLINGS_MAX: u32 = 6;
/// A request that was unanswered this long on a connection that lives is sent again: the server may have lost it. Twice as
/// long after each time, so that a group that waits for a copy for hours is not asked thousands of times.
pub const RESEND_MS: u64 = 20_000;
/// See [`RESEND_MS`]: at most about eleven minutes.
pub const RESEND_DOUBLINGS_MAX: u32 = 5;
/// How often unanswered requests are looked at.
pub const SILENCE_CHECK_MS: u64 = 1000;
/// A server says "out of range" of bytes that the client's map has, because its own map is behind after a resize: asked
/// again this long, then believed.
pub const OUT_OF_RANGE_MS_MAX: u64 = 30_000;
/// Damaged answers to one piece that are asked for again; damage that stays is not the line's.
pub const DAMAGED_ANSWERS_MAX: u32 = 64;
