//! What the stripes of a device may know of their server, and what they ask of it.

use std::collections::BTreeMap;

use mdm_api::config::{PgChangeKind, PgConfig};
use mdm_api::epoch::{Nanos, Version};
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::map::ClusterMap;
use mdm_api::space::Use;
use sds_api::answer::StoreResult;
use sds_api::block::{AU_BYTES, BLOCK_BYTES, LayerKey};
use sds_api::shards::{ShardBody, ShardMessage};
use sds_api::store::{Request, Token};
use sds_api::stripe::Stripe;
use sds_replica::{Recoding, Replica, ResyncBudget, Slot, Urgency};

use crate::image::EncodeTask;
use crate::limits::{SLOT_MS, SLOTS_PER_DEVICE};
use crate::requests::{Owner, Reply, Requests};
use crate::silence::Silence;

/// A way to a device. While it stays the same, every question over it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// Counts the connections to its server.
    pub connection: u64,
    /// Counts the openings of the device.
    pub opening: u64,
}

/// The server, as the stripes of one device see it.
pub trait Server {
    /// The cluster map.
    fn map(&self) -> &ClusterMap;
    /// `None` unless the device works, and is connected.
    fn link(&self, device: DeviceId) -> Option<Link>;
    /// The group's replica on this device.
    fn replica(&self, pg: PgId) -> Option<&Replica>;
    /// The stripe that the layer's committed content needs on this device.
    fn stripe_of(&self, layer: LayerKey) -> Option<&Stripe>;
    /// True if the layer must not be coded: a thick volume writes to it, or its tree is to stay mirrored.
    fn stays_mirrored(&self, layer: LayerKey) -> bool;
    /// How often a tree was excluded from erasure coding, or included again.
    fn exclusion_changes(&self) -> u64;
    /// True if a device that this server leads groups on has lacked space lately.
    fn is_full(&self) -> bool;
    /// True if this device has so much space that work may take some for a while, and leave enough for clients (I56).
    fn has_spare_room(&self) -> bool;
    /// True if this device has the format for shards.
    fn has_format(&self) -> bool;
    /// True if this device has room for this use.
    fn has_room(&self, of: Use) -> bool;
    /// Counts the coded blocks of the group that were discarded on this device.
    fn discarded_blocks(&self, pg: PgId) -> u64;
    /// The bytes of shard reads that this device may have under way.
    fn read_bytes_max(&self) -> usize;
    /// The batch numbers that a primary may keep in mind.
    fn wanted_max(&self) -> usize;
    /// The blocks that an encoding must save.
    fn saved_blocks_min(&self) -> usize;
}

/// What the server is to do, in the order given.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // fields are named by their meaning
pub enum Action {
    /// Ask the store, and answer with [`crate::Stripes::store_done`]. A refusal is an answer too.
    Store { pg: PgId, ask: u64, request: Request },
    /// Send this to a device, which may be this one.
    Send { pg: PgId, to: DeviceId, message: ShardMessage },
    /// Run this beside the event loop, and answer with [`crate::Stripes::encoded`].
    Encode { pg: PgId, task: Box<EncodeTask> },
    /// Give the change to the replica at once, if the layer's committed content still has this version (I58).
    Recode { pg: PgId, layer: LayerKey, version: Version, change: Recoding },
    /// Propose this under the group's present configuration.
    Propose { pg: PgId, change: PgChangeKind },
    /// A read of the replica has ended.
    Decoded { pg: PgId, token: Token, result: StoreResult },
    /// Tell the replica that this block cannot be read. It stands for all lost blocks of its stripe.
    BadBlock { pg: PgId, layer: LayerKey, block: u16 },
    /// So many bad pages of this device's shards were written again.
    PagesRepaired { pg: PgId, pages: u16 },
    /// Shards did not decode to their layers, and were not stored.
    CodecFault,
}

/// What the stripes of a device have done since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Layers whose encoding it has handed to its replica.
    pub encoded_layers: u64,
    /// Layers that it has begun to mirror again.
    pub mirrored_layers: u64,
    /// Pages that it has received for reads and rebuilds.
    pub read_pages: u64,
    /// Pages that it has computed from other shards.
    pub decoded_pages: u64,
    /// Pages that it has sent to a holder that lacked them.
    pub rebuilt_pages: u64,
    /// Pages of its own shards that were bad.
    pub bad_pages: u64,
}

/// What all parts of a device share.
#[derive(Default)]
pub(crate) struct Shared {
    /// The last number of a question, a request or a slot.
    pub(crate) number: u64,
    /// The slots of the budget that it has taken, and when.
    pub(crate) slots: BTreeMap<u64, (Slot, Nanos)>,
    pub(crate) requests: Requests,
    pub(crate) silence: Silence,
    pub(crate) counters: Counters,
}

/// One call from the server.
#[allow(missing_docs)]
pub struct Cx<'a> {
    pub now: Nanos,
    pub device: DeviceId,
    pub server: &'a dyn Server,
    /// What background work may take in the device's pool. Resync shares it.
    pub budget: &'a mut ResyncBudget,
    pub out: &'a mut Vec<Action>,
}

/// The same for one part's work on one group.
pub(crate) struct GroupCx<'a, 'b> {
    pub(crate) cx: &'a mut Cx<'b>,
    pub(crate) shared: &'a mut Shared,
    pub(crate) pg: PgId,
    pub(crate) owner: Owner,
}

impl<'b> GroupCx<'_, 'b> {
    pub(crate) fn now(&self) -> Nanos {
        self.cx.now
    }

    pub(crate) fn server(&self) -> &'b dyn Server {
        self.cx.server
    }

    pub(crate) fn config(&self) -> Option<&'b PgConfig> {
        self.server().map().pg(self.pg)
    }

    /// True while the pool's rebuilds are paused.
    pub(crate) fn is_paused(&self) -> bool {
        self.cx.budget.least > Urgency::Balance
    }

    pub(crate) fn number(&mut self) -> u64 {
        self.shared.number()
    }

    pub(crate) fn act(&mut self, action: Action) {
        self.cx.out.push(action);
    }

    /// Opens a request, and returns its number. `asked` is the device whose message will answer it.
    pub(crate) fn open(&mut self, asked: Option<DeviceId>) -> u64 {
        let number = self.number();
        self.shared.requests.open((self.pg, number), self.owner, asked);
        number
    }

    pub(crate) fn is_answered(&self, number: u64) -> bool {
        self.shared.requests.is_answered((self.pg, number))
    }

    /// Ends a request, and returns its answer if that has come.
    pub(crate) fn close(&mut self, number: u64) -> Option<Reply> {
        self.shared.requests.close((self.pg, number))
    }

    /// Ends all requests of this owner in the group.
    pub(crate) fn close_all(&mut self) {
        self.shared.requests.close_all(self.pg, |owner| owner == self.owner);
    }

    /// The answer to a request, once it has come.
    pub(crate) fn take(&mut self, number: u64) -> Option<Reply> {
        if self.is_answered(number) { self.close(number) } else { None }
    }

    /// The same for a request to the store or to the reader.
    pub(crate) fn take_result(&mut self, number: u64) -> Option<StoreResult> {
        match self.take(number)? {
            Reply::Store(result) => Some(result),
            Reply::Message(_) | Reply::Encoded(_) => None,
        }
    }

    /// Returns the number under which the answer comes. A commit has none.
    pub(crate) fn ask_store(&mut self, request: Request) -> u64 {
        let ask = if matches!(request, Request::Commit { .. }) { self.number() } else { self.open(None) };
        self.act(Action::Store { pg: self.pg, ask, request });
        ask
    }

    pub(crate) fn send(&mut self, to: DeviceId, message: ShardMessage) {
        self.act(Action::Send { pg: self.pg, to, message });
    }

    pub(crate) fn answer(&mut self, (to, ask): (DeviceId, u64), body: ShardBody) {
        self.send(to, ShardMessage::new(ask, body));
    }

    /// A slot of the budget, if work of this urgency may begin.
    pub(crate) fn take_slot(&mut self, urgency: Urgency) -> Option<u64> {
        // It asks the budget in any case, so that less urgent work waits.
        let slot = self.cx.budget.take(urgency, self.cx.now)?;
        if self.shared.slots.len() >= SLOTS_PER_DEVICE {
            self.cx.budget.give_back(slot);
            return None;
        }
        let number = self.number();
        self.shared.slots.insert(number, (slot, self.cx.now));
        Some(number)
    }

    /// The work has ended, and has moved so many pages.
    pub(crate) fn return_slot(&mut self, slot: u64, pages: usize) {
        self.shared.slots.remove(&slot).into_iter().for_each(|(slot, _)| self.cx.budget.give_back(slot));
        self.cx.budget.charged += (pages * BLOCK_BYTES).max(AU_BYTES) as u64;
    }
}

impl Shared {
    /// A number that this opening has not used yet.
    pub(crate) fn number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// For one part's work on one group.
    pub(crate) fn group<'a, 'b>(&'a mut self, cx: &'a mut Cx<'b>, pg: PgId, owner: Owner) -> GroupCx<'a, 'b> {
        GroupCx { cx, shared: self, pg, owner }
    }

    /// Gives back the slots of work that takes long, or that was dropped.
    pub(crate) fn expire_slots(&mut self, now: Nanos, budget: &mut ResyncBudget) {
        let expired = self.slots.extract_if(.., |_, (_, taken)| now.ms_since(*taken) >= SLOT_MS);
        expired.for_each(|(_, (slot, _))| budget.give_back(slot));
    }
}
