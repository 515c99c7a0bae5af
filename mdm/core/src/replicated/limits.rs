//! Bounds of the replicated state, each with its reason. All are checked when a command is applied, so no sequence of
//! commands makes the state, or a snapshot of it, grow without end.

pub use mdm_api::limits::{DEVICE_BYTES_MIN, TEXT_BYTES_MAX};

/// Members of the metadata manager's group, the ones that are being replaced included: five and as many coming.
pub const MDMS_MAX: usize = 10;
/// Protection domains: ScaleIO's limit.
pub const PROTECTION_DOMAINS_MAX: usize = 256;
/// Keys of one protection domain: the one in use, and those that tickets still name.
pub const DOMAIN_KEYS_MAX: usize = 8;
/// How long a key is held after it was replaced, in seconds: longer than a ticket opens, with clocks that differ.
pub const KEY_REPLACED_S: u64 = 2 * 3600;
/// By so many seconds the time that the managers agree on may go back and mean nothing: after a power cut it may be that of another one
/// of their clocks. What lies further ahead was begun while most clocks were wrong.
pub const CLOCKS_APART_S: u64 = 24 * 3600;
/// Fault sets of the system.
pub const FAULT_SETS_MAX: usize = 1024;
/// Pools of the system: ScaleIO's limit. With 64 Ki groups each the table would be large; the groups are bounded too.
pub const STORAGE_POOLS_MAX: usize = 1024;
/// Placement groups of the system: about 64 MiB of table.
pub const PGS_MAX: u64 = 262_144;
/// Local groups of a pool. A volume that grows may pass this limit and the next one.
pub const LOCAL_GROUPS_MAX: usize = 65_536;
/// Copies of local groups for each fault unit of a pool. The pause of a failover grows with them.
pub const LOCAL_COPIES_MAX: usize = 8192;
/// Data servers: what `bench managers` has measured.
pub const SDS_MAX: usize = 1024;
/// Devices of one data server: ScaleIO's limit.
pub const DEVICES_PER_SDS_MAX: usize = 64;
/// Data clients.
pub const SDCS_MAX: usize = 8192;
/// Data servers, data clients and groups of a pool that managers of release 0.1.0 accept.
pub(crate) const FIRST_SDS_MAX: usize = 512;
pub(crate) const FIRST_SDCS_MAX: usize = 2048;
pub(crate) const FIRST_PG_COUNT_MAX: u32 = 16_384;
/// Volumes: ScaleIO's limit.
pub const VOLUMES_MAX: usize = 131_072;
/// Clients of one volume: ScaleIO's limit.
pub const MAPPINGS_PER_VOLUME_MAX: usize = 1024;
/// Snapshots that are taken at one moment: their volumes are held meanwhile.
pub const SNAPSHOTS_AT_ONCE_MAX: usize = 64;
/// How long writes are held for a snapshot, in milliseconds. Servers that are there say so within a heartbeat.
pub const SNAPSHOT_HOLD_MS: u64 = 2000;
/// Copies of copies, each of the one before: every server knows them all of each volume.
pub const ANCESTORS_MAX: usize = 1024;
/// Jobs that have not ended.
pub const JOBS_MAX: usize = 1024;
/// Ended jobs of users that are kept, and as many of policies.
pub const ENDED_JOBS_MAX: usize = 128;
/// Mapped volumes of one move. The runner names them all in one message.
pub const LIVE_PARTS_MAX: usize = 256;
/// Policies for snapshots and backups.
pub const POLICIES_MAX: usize = 256;
/// Projects: each needs an account.
pub const PROJECTS_MAX: usize = USERS_MAX;
/// Accounts.
pub const USERS_MAX: usize = 256;
/// Join tokens, the ended ones that are still shown included.
pub const TOKENS_MAX: usize = 256;
/// How long a join token that has expired is still shown, with who joined by it, in seconds.
pub const TOKEN_KEPT_S: u64 = 7 * 24 * 3600;
/// Addresses of one server.
pub const ADDRESSES_MAX: usize = 16;
/// Thin provisioning: all volumes of a pool together may be this many times what the pool can hold.
pub const OVERCOMMIT_MAX: u64 = 10;

/// Answers of people's commands that are remembered for a repeated request: far more than are asked within the longest
/// retry of a client (minutes).
pub const RECENT_ADMIN_MAX: usize = 1024;
/// Answers of daemons' commands. A failed server makes up to two for each of its groups.
pub const RECENT_DAEMON_MAX: usize = 8192;
/// Sessions that were ended by their owners within the last hour: 16 bytes each, and over one a second.
pub const ENDED_SESSIONS_MAX: usize = 4096;
/// Sessions of long tasks: some 60 bytes each.
pub const TASK_SESSIONS_MAX: usize = 4096;
/// Those of one account. Of tasks that were killed they stay for a day; a new task takes the place of the longest silent one.
pub const TASK_SESSIONS_EACH_MAX: usize = 64;
/// Lines of the audit: weeks of a busy system, in some 500 KiB of each snapshot.
pub const AUDIT_LINES_MAX: usize = 4096;
/// Events: weeks of a system that has its troubles, in some 300 KiB of each snapshot.
pub const EVENTS_MAX: usize = 1024;
/// Removed objects that are remembered, so that a follower can be told by a delta. One that was away longer gets it all.
pub const TOMBSTONES_MAX: usize = 4096;
/// Earlier nonces of a server's processes: a late registration of an earlier process is refused.
pub const NONCES_MAX: usize = 8;

/// Size of the saved state from which on nothing is added to it, in bytes: what is logged until it is saved again, 64 MiB, still fits
/// in the 256 MiB that a snapshot may have.
pub const STATE_BYTES_FULL: usize = 192 << 20;
/// Group updates in one command of the leader: a large step, and still a short log entry (some 16 KiB).
pub const PG_UPDATES_MAX: usize = 256;
/// Groups that get a primary, or are recorded as active, in one tick. After a power cut of all servers that is every group.
pub const PG_STARTS_MAX: usize = 8 * PG_UPDATES_MAX;
/// Groups that gain or lose a copy in one step while a pool changes its number of copies. Each change costs the group's servers a
/// durable write and some messages; 256 at once delayed client writes by 150 ms.
pub const COPY_CHANGES_MAX: usize = 32;
/// Fences in one command of the leader: some 400 KiB. A system that unmaps all at once has more than a log entry holds.
pub const FENCES_MAX: usize = 8192;
/// Groups of a pool that move for balance at a time: enough to keep several devices busy, few enough that a failure meets
/// few groups in an odd state.
pub const BALANCE_MOVES_MAX: usize = 16;
/// Primary roles that are moved in one step...
pub const ROLE_MOVES_MAX: usize = 8;
/// ...and how long until the next step, in milliseconds: each move is a short pause for its group, so they are spread.
pub const ROLE_PERIOD_MS: u64 = 1000;
/// Most primary roles moved at a time off servers in maintenance mode, for which an operator is waiting.
pub const MAINTENANCE_MOVES_MAX: usize = 32;
/// How long the placement of data and of roles is not looked at after it was found to be even, in milliseconds.
pub const EVEN_REST_MS: u64 = 500;
/// How long missing copies are not looked at after nothing could be done about them, in milliseconds, unless the state changes.
pub const REPAIR_REST_MS: u64 = 250;
/// A server must have been steadily alive this long before roles are moved to it, in milliseconds: a flapping one attracts
/// none (role storms).
pub const ROLE_STEADY_MS: u64 = 5000;
/// How long the leases that a silent server still exchanges may postpone its end, in milliseconds (F6).
pub const CORROBORATION_MS_MAX: u64 = 10_000;
/// How long it is remembered that one server could not reach another, in milliseconds: nothing is copied from it to there meanwhile.
pub const CUT_OFF_KEPT_MS: u64 = 600_000;
/// How long it is remembered that a device was full, in milliseconds. Not for longer: there may be no other one.
pub const FULL_KEPT_MS: u64 = 60_000;
/// How long a device must have been reported as stalled before its groups are led elsewhere.
pub const STALLED_MS: u64 = 1500;

/// A group with one copy waits for a lost zone so many times as long as for a lost server: 30 minutes by default.
pub(crate) const ZONE_GRACES: u64 = 30;

/// The copies of a slow device move away if they fill the other devices to at most this level.
pub(crate) const EVACUATE_PERCENT: u64 = 75;

/// Volumes in the trash. Every view lists them all.
pub const TRASH_VOLUMES_MAX: usize = 4096;
