//! Copies of former members. The configuration *keeps* such a copy until the primary has shown that nothing depends on
//! it (I46):
//!
//! 1. The copy says where its log ends. If it has committed entries that the primary lacks, it stays for a person.
//!    It still repairs lost blocks.
//! 2. The primary reads the whole group (`check`), and repairs bad blocks, also from this copy.
//! 3. If no block is lost, the primary proposes its release. The next configuration makes its server delete it.

mod check;

use std::collections::BTreeMap;

use mdm_api::config::{KeptCopy, PgChangeKind};
use mdm_api::epoch::{Nanos, Seq};
use mdm_api::ids::VtreeId;
use mdm_api::ids::{DeviceId, ProcessIncarnation};
use mdm_api::mutants::{self, Mutant};
use sds_api::block::LayerSet;
use sds_api::peer::{PeerBody, PeerMessage, Tail, TermStart};

use crate::action::Action;
use crate::leader::TransferState;
use crate::limits::{FRESH_COPY_MS, PROPOSE_AGAIN_MS};
use crate::replica::{Cx, Replica};
use crate::role::Role;
use check::Check;

/// What a primary does about the kept copies that it can reach.
#[derive(Debug, Default)]
pub(crate) struct Release {
    holders: BTreeMap<DeviceId, Holder>,
    check: Check,
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    process: ProcessIncarnation,
    log: HolderLog,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HolderLog {
    Unknown {
        ask_at: Nanos,
    },
    Older,
    Newer,
    /// The configuration says already that it is newer.
    SetAside,
}

impl Release {
    /// False while it only waits for lost blocks to return.
    pub(crate) fn is_busy(&self) -> bool {
        !self.check.is_resting()
    }
}

impl Replica {
    /// True if this is the copy of a former member.
    pub fn is_kept(&self) -> bool {
        self.config.as_ref().is_some_and(|config| config.keeps(self.me.device))
    }

    /// The tree of its newest entry about a layer, unless a later entry drops that tree. The store may not show that entry yet.
    pub fn last_written_tree(&self) -> Option<VtreeId> {
        self.log.range(Seq(0), self.log.last().seq).fold(None, |tree, entry| match entry.dropped() {
            Some(LayerSet::Tree(dropped)) if tree == Some(dropped) => None,
            _ => entry.layer().map(|layer| layer.chunk.vtree).or(tree),
        })
    }

    /// This copy takes no more entries.
    pub(crate) fn freeze(&mut self, cx: &mut Cx<'_>) {
        self.become_role(Role::Idle);
        self.follower.unfollow();
        self.bad.retain_found(|_| false);
        cx.out.push(Action::Withdraw);
    }

    /// Commits the entries that a primary has committed too. A restart forgets the newest commits, and the store shows
    /// only committed blocks.
    pub(crate) fn commit_shared_entries(&mut self, cx: &mut Cx<'_>, commit: Seq, history: &[TermStart]) {
        let through = self.log.common_with(commit, history).min(self.log.durable()).min(self.follower.commit_limit());
        if self.trust.is_whole() && through > self.log.committed() {
            self.commit_to(cx, through);
        }
    }

    /// A question of the primary to a copy that need not be in sync.
    pub(crate) fn on_stale_message(&mut self, cx: &mut Cx<'_>, message: PeerMessage) {
        let PeerMessage { from, term, body, .. } = message;
        match body {
            PeerBody::AskKept { commit, history } if self.is_kept() => {
                self.commit_shared_entries(cx, commit, &history);
                self.send(cx, from, term, PeerBody::Tail { ask: 0, tail: self.tail() });
            }
            PeerBody::FetchStale { request, layer, blocks } => {
                self.read_blocks_for(cx, (from, term), request, (layer, blocks));
            }
            _ => {}
        }
    }

    /// True if that copy has committed entries that this primary lacks, and nobody has given them up.
    pub(crate) fn is_newer(&self, tail: &Tail) -> bool {
        let Some(start) = tail.history.iter().rfind(|start| start.first <= tail.committed) else { return false };
        let is_given_up = self.config.as_ref().is_some_and(|config| start.term <= config.extra.loss_accepted);
        let is_comparable = self.log.history().first().is_some_and(|oldest| oldest.term <= start.term);
        // A new primary has entries that it has not committed yet.
        let has_more = tail.committed > self.log.last().seq
            || self.log.common_with(tail.last, &tail.history) < tail.committed.min(tail.last);
        has_more && is_comparable && !is_given_up
    }

    pub(crate) fn on_kept_tail(&mut self, from: DeviceId, tail: &Tail) {
        let log = if self.is_newer(tail) { HolderLog::Newer } else { HolderLog::Older };
        if let Some(holder) = self.lead().release.as_mut().and_then(|release| release.holders.get_mut(&from)) {
            holder.log = log;
        }
    }

    pub(crate) fn present_kept_copies(&self) -> impl Iterator<Item = &KeptCopy> {
        let is_connected = |device: &DeviceId| self.peers.get(device).is_some_and(|peer| peer.connected);
        let kept = self.config.iter().flat_map(|config| &config.extra.kept);
        kept.filter(move |kept| self.locations.contains_key(&kept.device) && is_connected(&kept.device))
    }

    /// Those that give a primary work. A newer one is never released, so it matters only while blocks are lost.
    fn present_former_members(&self) -> impl Iterator<Item = &KeptCopy> {
        self.present_kept_copies().filter(|kept| !kept.is_newer || self.lost_blocks() > 0)
    }

    /// True if [`Self::advance_release`] may have work.
    pub(crate) fn is_releasing(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.release.is_some())
            || self.present_former_members().next().is_some()
    }

    pub(crate) fn advance_release(&mut self, cx: &mut Cx<'_>) {
        if !self.is_releasing() {
            return;
        }
        let serves = self.role == Role::Primary && self.lead().transfer == TransferState::Idle;
        if !serves || self.present_former_members().next().is_none() {
            return self.end_release(cx);
        }
        self.ask_holders(cx);
        let Some(release) = &self.lead().release else { return };
        let with_log = |log| release.holders.iter().find(|(_, holder)| holder.log == log).map(|(device, _)| *device);
        let newer = with_log(HolderLog::Newer).map(PgChangeKind::KeepNewer);
        let (older, set_aside) = (with_log(HolderLog::Older), with_log(HolderLog::SetAside));
        if older.is_none() && set_aside.is_some() {
            self.advance_check(cx);
        }
        let older = older.filter(|_| self.is_intact(cx)).map(PgChangeKind::Release);
        let Some(change) = newer.or(older) else { return };
        // Changes of the members come first.
        let now = self.now;
        if self.lead().proposed.is_none_or(|last| now.ms_since(last.at) >= 2 * PROPOSE_AGAIN_MS) {
            self.propose(cx, change);
        }
    }

    /// True once this primary has shown that the in-sync copies have every block.
    fn is_intact(&mut self, cx: &mut Cx<'_>) -> bool {
        let is_fresh = |(device, at): (DeviceId, Nanos)| {
            self.now.ms_since(at) < FRESH_COPY_MS && self.config.as_ref().is_some_and(|now| now.isr.contains(&device))
        };
        let has_no_damage = self.lost_blocks() == 0 && !self.bad.has_found();
        // A copy of a coded layer reads no shard. A former member that missed its encoding may have the last plain blocks.
        let has_rows = self.config.as_ref().is_some_and(|config| !config.extra.rows.is_empty())
            && !mutants::is_on(Mutant::ReleaseWithoutShards);
        has_no_damage && !has_rows && self.fresh_copy.is_some_and(is_fresh)
            || mutants::is_on(Mutant::ReleaseWithoutCheck)
            || self.advance_check(cx)
    }

    /// Follows who is present, and asks those whose logs are unknown.
    fn ask_holders(&mut self, cx: &mut Cx<'_>) {
        let mut release = self.lead().release.take().unwrap_or_default();
        let term = self.lead().term;
        let known = std::mem::take(&mut release.holders);
        for &KeptCopy { device, is_newer, .. } in self.present_former_members() {
            let process = self.peers.get(&device).map(|peer| peer.incarnation).unwrap_or_default();
            let known = known.get(&device).filter(|holder| holder.process == process);
            if known.is_none() {
                release.check.try_again();
            }
            let mut log = known.map_or(HolderLog::Unknown { ask_at: self.now }, |holder| holder.log);
            if is_newer {
                log = HolderLog::SetAside;
            } else if matches!(log, HolderLog::Unknown { ask_at } if ask_at <= self.now)
                && self.is_reachable(cx, device)
            {
                let commit = self.log.committed();
                self.send(cx, device, term, PeerBody::AskKept { commit, history: self.log.history_through(commit) });
                log = HolderLog::Unknown { ask_at: self.now.plus_ms(PROPOSE_AGAIN_MS) };
            }
            release.holders.insert(device, Holder { process, log });
        }
        self.lead().release = Some(release);
    }

    pub(crate) fn check_has_slot(&self) -> bool {
        self.leader.as_ref().and_then(|leader| leader.release.as_ref()).is_some_and(|release| release.check.has_slot())
    }

    pub(crate) fn end_release(&mut self, cx: &mut Cx<'_>) {
        if let Some(slot) = self.lead().release.take().and_then(|release| release.check.into_slot()) {
            cx.budget(self.me.pg.pool).give_back(slot);
        }
    }
}

#[cfg(test)]
mod tests;
