//! Credits: space is granted before anything is accepted (I24).
//!
//! A device lets each primary's device have so much under way to it: allocation units and journal bytes that are sent and
//! still not durable there. The server around the replicas computes the credit from its stores' free space (granted plus own
//! at most free minus reserve) and sets them here; replicas carry them to primaries with every acknowledgement, and
//! primaries keep account of what is under way, over all groups of a pair of devices.
//!
//! Writes to thick volumes use credit of their own, which lasts when the credit for the others is used up (I44).
//!
//! Writes that find too little wait in the account's queue, oldest first (`credit_queue`).
//!
//! Always true: `under_way` of a pair is the sum of what the replicas of its primary device reserved and did not return.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::{DeviceId, PgId, VtreeId};
use sds_api::block::{AU_BLOCKS, BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::entry::{Entry, EntryBody};
use sds_api::peer::CreditGrant;

use crate::limits::STATE_BYTES_MAX;

/// What an entry takes at most on a device.
#[inline]
pub fn cost(entry: &Entry) -> CreditGrant {
    match &entry.body {
        EntryBody::Write { blocks, .. } => write_cost(Some(*blocks)),
        EntryBody::Merge { units, .. } => merge_cost(*units),
        _ => write_cost(None),
    }
}

/// The same for a write of these blocks; none: an entry without payload.
#[inline]
pub(crate) fn write_cost(blocks: Option<BlockRange>) -> CreditGrant {
    let touched = |range: BlockRange| u64::from((range.end() - 1) / AU_BLOCKS - range.first() / AU_BLOCKS + 1);
    let payload = blocks.map_or(0, BlockRange::bytes);
    // Headers are shorter than a block (const-checked in `limits`), and payloads whole blocks; one more for the frame.
    CreditGrant { aus: blocks.map_or(0, touched), thick_aus: 0, journal_bytes: (2 * BLOCK_BYTES + payload) as u64 }
}

pub(crate) fn merge_cost(units: u8) -> CreditGrant {
    CreditGrant { aus: units.into(), ..write_cost(None) }
}

/// The credit that must be free before a client's change is ordered. A unit of each grant is left to merges of layers, which make
/// room (`tidy`).
pub(crate) fn credit_needed(blocks: Option<BlockRange>) -> CreditGrant {
    let cost = write_cost(blocks);
    CreditGrant { aus: cost.aus + u64::from(cost.aus > 0), ..cost }
}

/// Whether the credits are enough for an entry; from the best answer to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CreditCheck {
    /// Yes.
    Enough,
    /// Not before something under way is done or the credit grows.
    Wait,
    /// The device is out of allocation units, and nothing is under way to wait for.
    NoSpace,
}

/// The age of a waiting write: lower is older.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

impl Ticket {
    /// Passes all that wait.
    pub(crate) const FIRST: Self = Self(0);
    /// Of a write that has not waited yet.
    pub(crate) const LAST: Self = Self(u64::MAX);
}

/// A write in the queue of an account.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    pub(crate) ticket: Ticket,
    pub(crate) pg: PgId,
    pub(crate) needed: CreditGrant,
    /// It found too little here, and is woken when that changes.
    pub(crate) is_short: bool,
}

/// Counts since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CreditWaits {
    /// Writes that had to wait for credit.
    pub all: u64,
    /// Those among them whose wake-up was missed, so that a timer found them.
    pub resumed_by_timer: u64,
}

#[derive(Clone, Debug, Default)]
struct Account {
    granted: CreditGrant,
    under_way: CreditGrant,
    /// Oldest first.
    waiters: Vec<Waiter>,
}

fn sum(one: CreditGrant, other: CreditGrant) -> CreditGrant {
    CreditGrant {
        aus: one.aus + other.aus,
        thick_aus: one.thick_aus + other.thick_aus,
        journal_bytes: one.journal_bytes + other.journal_bytes,
    }
}

impl Account {
    fn covers(&self, amount: CreditGrant) -> bool {
        amount.aus <= self.granted.aus
            && amount.thick_aus <= self.granted.thick_aus
            && amount.journal_bytes <= self.granted.journal_bytes
    }

    /// `taken` is what is under way, and what older writes need.
    fn check(&self, taken: CreditGrant, needed: CreditGrant) -> CreditCheck {
        if needed.aus > self.granted.aus && self.under_way.aus == 0
            || needed.thick_aus > self.granted.thick_aus && self.under_way.thick_aus == 0
        {
            CreditCheck::NoSpace
        } else if self.covers(sum(taken, needed)) {
            CreditCheck::Enough
        } else {
            CreditCheck::Wait
        }
    }

    /// Adds what is kept free for a waiter. One that needs more than the whole grant gains nothing if others wait too.
    fn with_waiter(&self, taken: CreditGrant, waiter: &Waiter) -> CreditGrant {
        if self.covers(waiter.needed) { sum(taken, waiter.needed) } else { taken }
    }

    /// The oldest waiter that was short here, and is not any more.
    fn wake_one(&mut self) -> Option<PgId> {
        let mut taken = self.under_way;
        let at = self.waiters.iter().position(|waiter| {
            let is_due = waiter.is_short && self.check(taken, waiter.needed) != CreditCheck::Wait;
            taken = self.with_waiter(taken, waiter);
            is_due
        })?;
        self.waiters[at].is_short = false;
        Some(self.waiters[at].pg)
    }
}

/// The accounts of one server.
#[derive(Clone, Debug, Default)]
pub struct Credits {
    /// (primary device here, member device) -> what the member lets it have under way.
    accounts: BTreeMap<(DeviceId, DeviceId), Account>,
    /// (member device here, primary device) -> what it lets that one have under way.
    given: BTreeMap<(DeviceId, DeviceId), CreditGrant>,
    /// What the saved state of each group on a device here may take, where that is less than [`STATE_BYTES_MAX`].
    states: BTreeMap<DeviceId, usize>,
    /// Accounts that have waiters, and may have more room than when those looked.
    changed: BTreeSet<(DeviceId, DeviceId)>,
    /// The layers that thick volumes write to.
    thick: BTreeSet<(VtreeId, SnapSeq)>,
    /// For metrics.
    pub waits: CreditWaits,
}

impl Credits {
    /// Set by the server, from its map.
    pub fn set_thick(&mut self, layers: BTreeSet<(VtreeId, SnapSeq)>) {
        self.thick = layers;
    }

    /// True if a thick volume writes to this layer.
    pub fn is_thick(&self, layer: LayerKey) -> bool {
        self.thick.contains(&(layer.chunk.vtree, layer.snap_seq))
    }

    /// The cost of a write to this layer, in the credit that pays for it.
    pub(crate) fn charge(&self, layer: LayerKey, cost: CreditGrant) -> CreditGrant {
        if self.is_thick(layer) { CreditGrant { aus: 0, thick_aus: cost.aus, ..cost } } else { cost }
    }

    /// Set by the server: what `granter`, a device of this server, lets `primary` have under way. Also for primaries of
    /// this server, the granter itself included.
    pub fn set_credit(&mut self, granter: DeviceId, primary: DeviceId, credit: CreditGrant) {
        self.given.insert((granter, primary), credit);
        if granter == primary {
            self.granted(primary, granter, credit);
        }
    }

    /// What a primary is sent.
    pub fn given(&self, granter: DeviceId, primary: DeviceId) -> CreditGrant {
        self.given.get(&(granter, primary)).copied().unwrap_or_default()
    }

    /// Set by the server: how many bytes the saved state of each group on a device of this server may take.
    pub fn set_state_bytes(&mut self, device: DeviceId, bytes: usize) {
        self.states.insert(device, bytes);
    }

    pub(crate) fn state_bytes(&self, device: DeviceId) -> usize {
        self.states.get(&device).map_or(STATE_BYTES_MAX, |bytes| STATE_BYTES_MAX.min(*bytes))
    }

    /// A member has sent its grant.
    pub fn granted(&mut self, primary: DeviceId, member: DeviceId, grant: CreditGrant) {
        self.change(primary, member, |account| account.granted = grant);
    }

    /// A change after which a waiter may find room.
    fn change(&mut self, primary: DeviceId, member: DeviceId, change: impl FnOnce(&mut Account)) {
        let Some(account) = self.accounts.get_mut(&(primary, member)) else {
            return change(self.accounts.entry((primary, member)).or_default());
        };
        change(account);
        if !account.waiters.is_empty() {
            self.changed.insert((primary, member));
        }
    }

    /// Is there room for `cost` more towards the member, whoever waits?
    pub fn check(&self, primary: DeviceId, member: DeviceId, cost: CreditGrant) -> CreditCheck {
        self.check_in_turn(primary, member, cost, Ticket::FIRST)
    }

    /// The same after the waiters with older tickets have got theirs.
    pub(crate) fn check_in_turn(
        &self,
        primary: DeviceId,
        member: DeviceId,
        needed: CreditGrant,
        ticket: Ticket,
    ) -> CreditCheck {
        let Some(account) = self.accounts.get(&(primary, member)) else {
            return Account::default().check(CreditGrant::default(), needed);
        };
        let older = account.waiters.iter().take_while(|waiter| waiter.ticket < ticket);
        account.check(older.fold(account.under_way, |taken, waiter| account.with_waiter(taken, waiter)), needed)
    }

    /// The bytes of a member's journal that a primary may still use.
    pub(crate) fn journal_left(&self, primary: DeviceId, member: DeviceId) -> u64 {
        let account = self.accounts.get(&(primary, member));
        account.map_or(0, |account| account.granted.journal_bytes.saturating_sub(account.under_way.journal_bytes))
    }

    pub(crate) fn new_ticket(&mut self) -> Ticket {
        self.waits.all += 1;
        Ticket(self.waits.all)
    }

    /// Puts a waiter into a queue, or updates it there.
    pub(crate) fn enqueue(&mut self, primary: DeviceId, member: DeviceId, waiter: Waiter) {
        self.change(primary, member, |account| {
            match account.waiters.binary_search_by_key(&waiter.ticket, |other| other.ticket) {
                Ok(at) => account.waiters[at] = waiter,
                Err(at) => account.waiters.insert(at, waiter),
            }
        });
    }

    pub(crate) fn dequeue(&mut self, primary: DeviceId, member: DeviceId, ticket: Ticket) {
        self.change(primary, member, |account| account.waiters.retain(|waiter| waiter.ticket != ticket));
    }

    /// True if any write waits.
    pub fn has_waiters(&self) -> bool {
        self.waits.all > 0 && self.accounts.values().any(|account| !account.waiters.is_empty())
    }

    /// False if [`Self::pop_woken`] has nothing.
    #[inline]
    pub fn may_wake(&self) -> bool {
        !self.changed.is_empty()
    }

    /// A replica whose waiting write may find its credit now. The server steps it, and asks again until there is none.
    pub fn pop_woken(&mut self) -> Option<(PgId, DeviceId)> {
        while let Some((primary, member)) = self.changed.first().copied() {
            if let Some(pg) = self.accounts.get_mut(&(primary, member)).and_then(Account::wake_one) {
                return Some((pg, primary));
            }
            self.changed.pop_first();
        }
        None
    }

    /// Counts `cost` as under way.
    pub fn reserve(&mut self, primary: DeviceId, member: DeviceId, cost: CreditGrant) {
        match self.accounts.get_mut(&(primary, member)) {
            Some(account) => account.under_way = sum(account.under_way, cost),
            None => self.accounts.entry((primary, member)).or_default().under_way = cost,
        }
    }

    /// Counts it as under way no more.
    pub fn release(&mut self, primary: DeviceId, member: DeviceId, cost: CreditGrant) {
        self.change(primary, member, |Account { under_way, .. }| {
            let is_reserved = under_way.aus >= cost.aus
                && under_way.thick_aus >= cost.thick_aus
                && under_way.journal_bytes >= cost.journal_bytes;
            assert!(is_reserved, "I24: more returned than was reserved");
            under_way.aus -= cost.aus;
            under_way.thick_aus -= cost.thick_aus;
            under_way.journal_bytes -= cost.journal_bytes;
        });
    }

    /// What is under way towards a member, for metrics and tests.
    pub fn under_way(&self, primary: DeviceId, member: DeviceId) -> CreditGrant {
        self.accounts.get(&(primary, member)).map(|account| account.under_way).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_under_way_never_exceeds_the_grant() {
        let (primary, member) = (DeviceId(1), DeviceId(2));
        let mut credits = Credits::default();
        let one = CreditGrant { aus: 1, journal_bytes: 100, thick_aus: 0 };
        assert_eq!(credits.check(primary, member, one), CreditCheck::NoSpace);
        credits.granted(primary, member, CreditGrant { aus: 1, journal_bytes: 150, thick_aus: 0 });
        assert_eq!(credits.check(primary, member, one), CreditCheck::Enough);
        credits.reserve(primary, member, one);
        assert_eq!(credits.check(primary, member, one), CreditCheck::Wait);
        assert_eq!(
            credits.check(primary, member, CreditGrant { aus: 0, journal_bytes: 51, thick_aus: 0 }),
            CreditCheck::Wait
        );
        credits.release(primary, member, one);
        assert_eq!(credits.under_way(primary, member), CreditGrant::default());
        credits.granted(primary, member, CreditGrant { aus: 0, journal_bytes: 150, thick_aus: 0 });
        assert_eq!(credits.check(primary, member, one), CreditCheck::NoSpace);
    }

    const PRIMARY: DeviceId = DeviceId(1);

    fn bytes(journal_bytes: u64) -> CreditGrant {
        CreditGrant { aus: 0, journal_bytes, thick_aus: 0 }
    }

    /// An account with a grant of 100, of which 90 are under way, and a queue with these needs.
    fn busy(needs: &[u64]) -> Credits {
        let mut credits = Credits::default();
        credits.granted(PRIMARY, PRIMARY, bytes(100));
        credits.reserve(PRIMARY, PRIMARY, bytes(90));
        for (index, need) in (0..).zip(needs) {
            let (ticket, pg) = (credits.new_ticket(), PgId { index, ..PgId::default() });
            credits.enqueue(PRIMARY, PRIMARY, Waiter { ticket, pg, needed: bytes(*need), is_short: true });
        }
        credits
    }

    fn woken(credits: &mut Credits) -> Vec<u32> {
        std::iter::from_fn(|| credits.pop_woken()).map(|(pg, _)| pg.index).collect()
    }

    #[test]
    fn small_writes_do_not_take_the_credit_that_a_large_one_waits_for() {
        let mut credits = busy(&[80, 5, 20]);
        let check = |credits: &Credits| credits.check_in_turn(PRIMARY, PRIMARY, bytes(5), Ticket::LAST);
        credits.release(PRIMARY, PRIMARY, bytes(60));
        assert_eq!((check(&credits), woken(&mut credits)), (CreditCheck::Wait, vec![]));
        credits.release(PRIMARY, PRIMARY, bytes(15));
        assert_eq!(woken(&mut credits), [0, 1], "oldest first, as far as the credit goes");
        credits.granted(PRIMARY, PRIMARY, bytes(125));
        assert_eq!((woken(&mut credits), check(&credits)), (vec![2], CreditCheck::Enough));
    }

    #[test]
    fn a_write_that_needs_more_than_the_whole_grant_holds_up_nobody() {
        let mut credits = busy(&[101, 10]);
        assert_eq!(woken(&mut credits), [1]);
    }

    #[test]
    fn a_write_that_leaves_the_queue_makes_room_for_the_next() {
        let mut credits = busy(&[50, 10]);
        assert_eq!(woken(&mut credits), []);
        credits.dequeue(PRIMARY, PRIMARY, Ticket(1));
        assert_eq!(woken(&mut credits), [1]);
    }
}
