//! The copies of a group, compared by digests of their layers: what is looked at next, and what differs (I23).
//!
//! ```text
//!   all layers, some at a time ─▶ those that were not alike, one at a time ─▶ over
//!   each look: the own copy first, then the other members, then a rest
//! ```
//!
//! Always true: a layer is said to differ only if two looks found so, and the own copy had the same version both times: nobody
//! wrote to it meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::{Nanos, Version};
use mdm_api::ids::DeviceId;
use sds_api::block::LayerKey;
use sds_api::digest::LayerDigest;
use sds_api::listing::{LAST_LAYER, key_after};

use crate::limits::{COMPARISON_REST, DOUBTFUL_LAYERS_MAX, LOOK_TIMEOUT_MS, LOOKS_MAX};

/// A layer that was not alike everywhere.
#[derive(Clone, Copy, Debug)]
struct Doubt {
    /// Of the own copy at that time.
    version: Version,
    looks: u8,
}

/// A look at some layers.
#[derive(Debug)]
struct Look {
    began: Nanos,
    /// It is another one at this layer alone.
    doubtful: Option<(LayerKey, Doubt)>,
    /// What this copy has, once it is known.
    own: Option<Vec<LayerDigest>>,
    theirs: BTreeMap<DeviceId, Vec<LayerDigest>>,
}

/// What there is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Wait,
    /// Find out what the own copy has of the layers from here through there.
    Look(LayerKey, LayerKey),
    /// The comparison is over; it is incomplete if a member did not respond.
    End {
        is_complete: bool,
    },
}

/// One comparison.
#[derive(Debug)]
pub(crate) struct Comparison {
    pub(crate) number: u64,
    members: BTreeSet<DeviceId>,
    /// The first layer that had no look.
    next: Option<LayerKey>,
    doubts: BTreeMap<LayerKey, Doubt>,
    look: Option<Look>,
    rest_until: Nanos,
    /// The part of the time that clients leave unused.
    pub(crate) spare_percent: u64,
    pub(crate) differences: Vec<(LayerKey, DeviceId)>,
}

impl Comparison {
    /// With these members.
    pub(crate) fn new(number: u64, members: BTreeSet<DeviceId>) -> Self {
        Self {
            number,
            members,
            next: Some(LayerKey::default()),
            doubts: BTreeMap::new(),
            look: None,
            rest_until: Nanos(0),
            spare_percent: 0,
            differences: Vec::new(),
        }
    }

    /// Only these are still in sync: nobody waits for the others.
    pub(crate) fn keep(&mut self, isr: &[DeviceId]) {
        self.members.retain(|member| isr.contains(member));
    }

    /// What to do now.
    pub(crate) fn step(&mut self, now: Nanos) -> Step {
        if let Some(look) = &self.look {
            let is_answered = look.own.is_some() && self.members.iter().all(|member| look.theirs.contains_key(member));
            if !is_answered {
                let is_late = now.ms_since(look.began) >= LOOK_TIMEOUT_MS;
                return if is_late { Step::End { is_complete: false } } else { Step::Wait };
            }
            let rest = (100 / self.spare_percent.clamp(1, 100) - 1).min(COMPARISON_REST);
            self.rest_until = Nanos(now.0 + rest * (now.0 - look.began.0));
            self.judge();
        }
        if now < self.rest_until {
            return Step::Wait;
        }
        let doubtful = if self.next.is_none() { self.doubts.pop_first() } else { None };
        let range = doubtful.map(|(layer, _)| (layer, layer)).or(self.next.map(|next| (next, LAST_LAYER)));
        let Some((from, through)) = range.filter(|_| !self.members.is_empty()) else {
            return Step::End { is_complete: true };
        };
        self.look = Some(Look { began: now, doubtful, own: None, theirs: BTreeMap::new() });
        Step::Look(from, through)
    }

    /// Records the local digests of the layers up to `through`. Returns the members to ask for theirs.
    pub(crate) fn own_found(&mut self, through: LayerKey, layers: Vec<LayerDigest>) -> Vec<DeviceId> {
        let Some(look) = &mut self.look else { return Vec::new() };
        look.own = Some(layers);
        if look.doubtful.is_none() {
            self.next = (through != LAST_LAYER).then_some(key_after(through));
        }
        self.members.iter().copied().collect()
    }

    /// What another member has of them.
    pub(crate) fn member_found(&mut self, member: DeviceId, layers: Vec<LayerDigest>) {
        if let Some(look) = &mut self.look {
            look.theirs.insert(member, layers);
        }
    }

    /// Compares what a look has found.
    fn judge(&mut self) {
        let Some(Look { own: Some(own), theirs, doubtful, .. }) = self.look.take() else { return };
        let layers: BTreeSet<LayerKey> = own.iter().chain(theirs.values().flatten()).map(|found| found.layer).collect();
        let of = |all: &[LayerDigest], layer: LayerKey| {
            let found = all.binary_search_by_key(&layer, |found| found.layer).map(|at| all[at]);
            found.unwrap_or(LayerDigest { layer, ..LayerDigest::default() })
        };
        for layer in layers {
            let mine = of(&own, layer);
            let unlike =
                theirs.iter().filter(|(member, all)| self.members.contains(member) && !mine.agrees(&of(all, layer)));
            let unlike: Vec<DeviceId> = unlike.map(|(member, _)| *member).collect();
            let before = doubtful.map(|(_, doubt)| doubt);
            let looks = before.map_or(0, |doubt| doubt.looks) + 1;
            if unlike.is_empty() {
                continue;
            }
            if before.is_some_and(|doubt| doubt.version == mine.version) {
                self.differences.extend(unlike.into_iter().map(|member| (layer, member)));
            } else if looks < LOOKS_MAX && self.doubts.len() < DOUBTFUL_LAYERS_MAX {
                self.doubts.insert(layer, Doubt { version: mine.version, looks });
            }
        }
    }
}

#[cfg(test)]
mod tests;
