//! Bounds of everything that a replica keeps, each with its reason.

use sds_api::block::{BLOCK_BYTES, CHUNK_BYTES};
use sds_api::entry::ENTRY_HEADER_BYTES_MAX;
use sds_api::peer::{HISTORY_TERMS_MAX, PEER_PAYLOAD_BYTES_MAX};

/// Numbered requests of one session that may be open in one group. A client has at most a few hundred requests under way
/// in all; each costs 16 bytes in the table.
pub const SESSION_WINDOW: u64 = 256;
/// Bytes of a group's saved state, most of which is the table of requests: what a store takes at most. At 68 bytes for a session that
/// rests it holds more than 13,000 of them.
pub const STATE_BYTES_MAX: usize = 1 << 20;
/// Of these, what is not the table.
pub const STATE_HEADER_BYTES_MAX: usize = 32 + 16 * HISTORY_TERMS_MAX;
/// Client requests that one group holds, waiting or under way.
pub const REQUESTS_MAX: usize = 1024;
/// Payload of those: sixteen whole chunks.
pub const REQUEST_BYTES_MAX: usize = 16 * CHUNK_BYTES;
/// Entries ordered and still uncommitted in one group.
pub const IN_FLIGHT_ENTRIES_MAX: u64 = 256;
/// Payload of those: eight whole chunks.
pub const IN_FLIGHT_BYTES_MAX: usize = 8 * CHUNK_BYTES;
/// Payload sent to one member and still not durable there: twice what one message carries.
pub const WINDOW_BYTES: usize = 4 * CHUNK_BYTES;
/// Payload of one `Replicate`; one more entry may go over it.
pub const BATCH_BYTES: usize = CHUNK_BYTES;
/// Committed entries kept for replicas that come back soon.
pub const RETAINED_ENTRIES_MAX: usize = 1024;
/// Payload of those, if the process has room for it ([`crate::RetainedBudget`]).
pub const RETAINED_BYTES_MAX: usize = 4 * CHUNK_BYTES;
/// Entries kept for a learner that is being fed; one that falls further behind is compared anew.
pub const LEARNER_LAG_ENTRIES_MAX: usize = 4096;
/// Payload of those.
pub const LEARNER_LAG_BYTES_MAX: usize = 16 * CHUNK_BYTES;
/// Layers of a group whose written blocks are noted while it has a learner: about 5 MiB at 80 bytes each, and 64 GiB of
/// chunks; beyond that chunks are copied whole.
pub const DIRTY_LAYERS_MAX: usize = 65_536;
/// Batches of copies, and removals, sent to one learner and still to be done there. A batch has at most 1 MiB.
pub const COPY_WINDOW: u64 = 2;
/// A layer with at most so many blocks is small: its cost is that of its disk operations, not of its bytes.
pub const SMALL_LAYER_BLOCKS: u16 = 16;
/// Small layers in one batch.
pub const COPY_BATCH_LAYERS: u64 = 32;
/// Layers in one page of a resync by default. At most twice as many wait to be copied to one learner.
pub const PAGE_LAYERS: usize = 512;
/// Merges of one group at once. They share journal frames.
pub const MERGES_AT_ONCE: usize = 16;
/// The same for small layers while merges are behind, so that they hold their own in the queue of a busy disk.
pub const MERGES_AT_ONCE_BEHIND: usize = 64;
/// Merges in one chunk after which a pass lets the devices catch up. A read visits all that are still open (I45).
pub const MERGES_IN_A_ROW: usize = 32;
/// How long a primary relies on what the copies have said of their room, and waits for an answer.
pub const ROOM_KNOWN_MS: u64 = 1000;
/// Drops of whole families that a pass orders at once.
pub const TIDY_DROPS_AT_ONCE: usize = 64;
/// How long passes skip a tree whose volumes have not changed.
pub const TIDY_TREE_AGAIN_MS: u64 = 300_000;
/// Peers whose connections one replica remembers: members come and go a few at a time.
pub const PEERS_MAX: usize = 32;
/// Times that one block is repaired for one request. More do not help: its place cannot be written, or members do not agree.
pub const REPAIRS_PER_READ_MAX: u8 = 3;
/// Bad blocks found by a scrub that one replica keeps in mind until they are repaired: 4 MiB of data; a group that has more
/// finds the rest in the next pass.
pub const FOUND_MAX: usize = 1024;
/// Of those, repaired at once.
pub const SCRUB_REPAIRS_AT_ONCE: usize = 4;
/// Answers without a good copy after which a secondary gives up until the next pass.
pub const SCRUB_REPAIR_TRIES_MAX: u8 = 3;
/// How long a peer may take to hand over a good copy before the next one is asked.
pub const FETCH_TIMEOUT_MS: u64 = 1000;
/// The same for a copy that is not in sync. It is not asked again, so this covers a busy hard disk.
pub const STALE_TIMEOUT_MS: u64 = 5000;
/// A copy that was written from nothing shows for so long that its group is intact.
pub const FRESH_COPY_MS: u64 = 5000;
/// When the check of a group with lost blocks is first repeated.
pub const CHECK_AGAIN_MS: u64 = 2000;
/// Doublings of that at most: about an hour.
pub const CHECK_AGAIN_DOUBLINGS_MAX: u32 = 11;
/// Bad blocks of a layer that are repaired at once before it is copied. Their good copies share frames of the journal.
pub(crate) const COPY_REPAIRS_AT_ONCE: usize = 16;
/// Lost blocks in a group that are copied as such at once: 1 MiB. With more of them, the cause may be a cable.
pub const LOST_BLOCKS_MAX: usize = 256;
/// After the time for so many tries, a minute, the others are copied as lost too, so that the rest of the group gets its copy. A disk
/// that is slow to fail gets fewer tries in that time.
pub const STUCK_TRIES_MAX: u32 = 12;
/// How often a layer is tried again of which too much cannot be read.
pub const STUCK_AGAIN_MS: u64 = 5000;
/// How long a learner may do nothing of what it was sent before other copies do not wait for it any more. A copy of one chunk takes far
/// less.
pub const COPY_STANDS_STILL_MS: u64 = 1000;
/// How long a learner may make no progress on what it was sent, after a volume was removed, before it is compared again.
pub const LEARNER_STARVED_MS: u64 = 5000;
/// How often a learner that gets no entries is probed: it may have lost its stream.
pub const LEARNER_PROBE_MS: u64 = 3000;
/// How often an unanswered `Activate` is repeated: a member may be waiting for its map.
pub const ACTIVATE_AGAIN_MS: u64 = 50;
/// How often a copy that is behind its members compares itself again, and says so.
pub const BEHIND_AGAIN_MS: u64 = 1000;
/// How often a proposal of unknown outcome is repeated.
pub const PROPOSE_AGAIN_MS: u64 = 200;
/// How soon members get the last commit when there is nothing else to send.
pub const COMMIT_HEARTBEAT_MS: u64 = 50;
/// How long a member on a hard disk may make no progress while its server grants leases.
pub const HARD_DISK_SILENCE_MS: u64 = 5000;
/// How soon a replica looks again at what waits for time: leases, silence, resync budget.
pub const RECHECK_MS: u64 = 20;
/// How long a copy that is ready to start blocks less urgent ones; waiting copies ask again within this time.
pub const PRECEDENCE_MS: u64 = 3 * RECHECK_MS;
/// The same while nothing waits: a newer term elsewhere is noticed this late. A server has hundreds of groups, which mostly rest.
pub const RECHECK_IDLE_MS: u64 = 1000;
/// Layers of which digests are asked for at once, while copies are compared.
pub const LAYERS_PER_LOOK: usize = 512;
/// The same on hard disks, where each may take a seek.
pub const LAYERS_PER_LOOK_HARD_DISK: usize = 64;
/// How long a comparison rests after each look, in times of what the look took, if clients leave no time unused.
pub const COMPARISON_REST: u64 = 9;
/// How long a member may take to tell its digests before the group is compared another time.
pub const LOOK_TIMEOUT_MS: u64 = 5000;
/// Looks at a layer that is written again and again; after that it is left to the next comparison.
pub const LOOKS_MAX: u8 = 8;
/// Layers that are looked at again; with more of them than that something else is wrong.
pub const DOUBTFUL_LAYERS_MAX: usize = 1024;
/// A replica that was dropped comes back no sooner than this; doubled each time within a term, so that one that flaps
/// does not stall writes again and again.
pub const REJOIN_QUARANTINE_MS: u64 = 100;
/// Doublings of that at most: 6.4 s.
pub const REJOIN_DOUBLINGS_MAX: u32 = 6;

const _: () = assert!(ENTRY_HEADER_BYTES_MAX <= BLOCK_BYTES, "a header costs at most a block of journal");
const _: () = assert!(STATE_BYTES_MAX <= PEER_PAYLOAD_BYTES_MAX, "a `Reset` carries a state");
const _: () = assert!(BATCH_BYTES + CHUNK_BYTES <= PEER_PAYLOAD_BYTES_MAX);
/// A member that has owed an acknowledgement for this long gets no more read grants. They have run out when it is dropped.
pub const GRANT_LAG_MS: u64 = 300;
