//! Protocol limits, each with its reason.

/// Longest control frame: a full map of 16 Ki groups and 16 Ki volumes is below 8 MiB; a snapshot of the state travels
/// between MDMs in one frame.
pub const CONTROL_FRAME_BYTES_MAX: usize = 256 << 20;
/// Longer answers are compressed. Shorter ones cross a network in less time than that takes.
pub const UNPACKED_BYTES_MAX: usize = 4 << 20;
/// Longest control frame before the peer has said who it is: a handshake is a few hundred bytes, a certificate request
/// 2 KiB.
pub const HANDSHAKE_BYTES_MAX: usize = 16 << 10;
/// Longest control frame of a data server: reports on all groups of a large system.
pub const SDS_FRAME_BYTES_MAX: usize = 16 << 20;
/// Longest header of a data frame: 64 entries of a small batch with their checksums.
pub const DATA_HEADER_BYTES_MAX: usize = 1 << 20;
/// Longest payload of a data frame: a replication batch of several whole chunks.
pub const DATA_PAYLOAD_BYTES_MAX: usize = 8 << 20;
/// Longest interval, in milliseconds, at which a member tells map followers that it is in touch with the other members.
pub const FOLLOW_KEEPALIVE_MS: u64 = 250;
/// Silence of the member that is followed, in milliseconds, after which another one is asked: it may be cut off, from here or
/// from the others, and no connection would say so for seconds.
pub const FOLLOW_SILENCE_MS: u64 = 1000;
/// As `FOLLOW_SILENCE_MS`, at most, while no member speaks: the metadata managers are not to be flooded when they come back.
pub const FOLLOW_SILENCE_MS_MAX: u64 = 8000;
/// How long a certificate holds, in seconds: 90 days. It is renewed at half time.
pub const CERTIFICATE_S: u64 = 90 * 24 * 3600;
/// How long a data server is out for maintenance, in seconds, if nothing else is said.
pub const MAINTENANCE_S: u64 = 3600;
/// The longest that it may be, in seconds: what is away for longer is replaced.
pub const MAINTENANCE_S_MAX: u64 = 30 * 24 * 3600;
/// How long a data server answers nobody when it rehearses a failure.
pub const REHEARSAL_MS: u64 = 5000;
/// How long a storage pool makes no copies, in seconds, after that was paused: nobody forgets it for good.
pub const PAUSE_S: u64 = 24 * 3600;
/// How often the copies of a storage pool are compared with each other, in seconds.
pub const COMPARISON_EVERY_S: u64 = 24 * 3600;
/// The longest time for which a snapshot can be locked, in seconds: 10 years.
pub const LOCK_S_MAX: u64 = 3650 * 24 * 3600;
/// A SuperUser can end a lock earlier, but not before so many seconds have passed: others have that time to notice.
pub const LOCK_NOTICE_S: u64 = 7 * 24 * 3600;
/// Longest name of an object, in bytes: ScaleIO's limit, which its clients rely on.
pub const NAME_BYTES_MAX: usize = 31;
/// Longest way in which people name an object, in bytes: Docker's names of volumes are the longest, with 200.
pub const OBJECT_BYTES_MAX: usize = 255;
/// Longest address, path or reason, in bytes: a path's limit on Linux.
pub const TEXT_BYTES_MAX: usize = 4096;
/// Smallest room for data of a device: below it the store has no room for its tables.
pub const DEVICE_BYTES_MIN: u64 = 64 << 20;
/// Labels of one volume.
pub const LABELS_MAX: usize = 32;
/// Longest key of a label, in bytes.
pub const LABEL_KEY_BYTES_MAX: usize = 63;
/// Longest value of a label, in bytes: the longest file name, which the plugin notes.
pub const LABEL_VALUE_BYTES_MAX: usize = 255;
/// The granule of volume sizes.
pub const VOLUME_GRANULE_BYTES: u64 = 1 << 20;
/// What the classic spellings round volume sizes up to.
pub const CLASSIC_GRANULE_BYTES: u64 = 8 << 30;
/// The largest volume: 1 PiB, ScaleIO's limit.
pub const VOLUME_BYTES_MAX: u64 = 1 << 50;
/// Placement groups of a pool, unless said otherwise.
pub const PG_COUNT_DEFAULT: u32 = 1024;
/// The most placement groups of a pool.
pub const PG_COUNT_MAX: u32 = 65_536;
/// Changes of groups in one command of a data server: some 25 KiB.
pub const PG_CHANGES_MAX: usize = 256;
