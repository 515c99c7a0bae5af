//! Which copies of a placement group have every acknowledged write, where its last configurations may be lost.
//!
//! A write is acknowledged by a primary that serves, once it is durable on every member of the ISR that this primary knows.
//! Before a primary serves, it has brought its whole ISR to its own log, and put the first entry of its term behind that
//! (I11). So of two whole copies the one whose log ends later has all that the other one has, and:
//!
//! - Nobody acted on a configuration newer than the known one, if the process that it appoints still runs, or has ordered
//!   nothing in its term, and no copy has an entry of a newer term: the configuration stands.
//! - Else the last primary to acknowledge writes has ended since, because every running process has reported its map. Nothing is
//!   acknowledged any more, so the logs do not move, and the one that ends last has everything.

use mdm_api::config::PgConfig;
use mdm_api::epoch::{Term, Version};
use mdm_api::ids::DeviceId;
use mdm_api::recollection::{CopyContent, CopyReport};

/// What becomes of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Judgement {
    /// Its configuration holds.
    Stands,
    /// These have every acknowledged write. Sorted.
    InSync(Vec<DeviceId>),
    /// What is left of this copy may be newer than all others, and nobody can use it.
    Unclear(DeviceId),
}

/// `is_led`: the process that the configuration appoints still runs. `copies`: all that were found; `is_known`: the system has
/// the device.
pub(super) fn judge(
    config: &PgConfig,
    is_led: bool,
    copies: &[CopyReport],
    is_known: impl Fn(DeviceId) -> bool,
) -> Judgement {
    // A copy that has promised a newer term to a primary that never led would reject any primary of this term (I7).
    let is_held = |copy: &CopyReport| config.holders().any(|device| device == copy.device);
    let has_promised = |copy: &CopyReport| is_held(copy) && copy.promised > config.term;
    match find_in_sync(config, is_led, copies, is_known) {
        Judgement::Stands if copies.iter().any(has_promised) => Judgement::InSync(config.isr.clone()),
        judgement => judgement,
    }
}

fn find_in_sync(
    config: &PgConfig,
    is_led: bool,
    copies: &[CopyReport],
    is_known: impl Fn(DeviceId) -> bool,
) -> Judgement {
    let Some(newest) = copies.iter().max_by_key(|copy| copy.tail.term) else { return Judgement::Stands };
    let term = newest.tail.term;
    if term == Term(0) || term < config.term || term == config.term && is_led {
        return Judgement::Stands;
    }
    let is_member = |copy: &&CopyReport| config.isr.contains(&copy.device);
    // A learner may follow a primary of an older term, which does not wait for it.
    let may_count = |copy: &&CopyReport| is_member(copy) || copy.tail.term >= config.term;
    let of = |content| copies.iter().filter(move |copy| copy.content == content).filter(may_count);
    if term == config.term && !of(CopyContent::Whole).any(|copy| is_member(&copy)) {
        return Judgement::Stands; // The others are known to lack something: a member is waited for.
    }
    let longest: Version = of(CopyContent::Whole).map(|copy| copy.tail).max().unwrap_or_default();
    if longest.term < term {
        return Judgement::Unclear(newest.device);
    }
    // Of a damaged copy nobody knows how far it went.
    let is_open = |copy: &&CopyReport| copy.tail > longest || is_member(copy);
    if let Some(copy) = of(CopyContent::Damaged).find(is_open) {
        return Judgement::Unclear(copy.device);
    }
    let last: Vec<DeviceId> =
        of(CopyContent::Whole).filter(|copy| copy.tail == longest).map(|copy| copy.device).collect();
    let mut known: Vec<DeviceId> = last.iter().copied().filter(|device| is_known(*device)).collect();
    known.sort_unstable();
    match last.first() {
        Some(stranger) if known.is_empty() => Judgement::Unclear(*stranger),
        _ if term == config.term && known == config.isr => Judgement::Stands,
        _ => Judgement::InSync(known),
    }
}
