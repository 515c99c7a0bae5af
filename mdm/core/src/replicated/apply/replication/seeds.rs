//! The first copy of a new member, which must not hold up the cuts of the others.
//!
//! A landing first copies the differences of all volumes, also those of the seed. The seed then has a turn to copy more
//! of its data. If it ends in that turn, it is a part of the cut. Otherwise the cut becomes whole without it.

use mdm_api::feature::Feature;
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::{Group, Landing, MemberKey, Method, Position, Role, Seed, Summary, VolumePlan};

use crate::replicated::state::State;

impl State {
    /// Takes the new members out of a landing that begins, and makes one of them its seed.
    pub(super) fn choose_seed(&self, group: &mut Group, source: &Summary, landing: &mut Landing) {
        let former = group.extra.seed.take();
        // An older source would take the cut for a copy of all volumes, and a switchover needs all.
        let may_wait = source.extra.log_rules >= Feature::CutBudgets.log_rules() && source.role == Role::Source;
        let is_new = |key: MemberKey| group.newest_cut_with(key).is_none();
        let has_others = landing.volumes.iter().any(|plan| !is_new(plan.offered.key));
        if !(self.follows(Feature::CutBudgets) && may_wait && has_others) {
            return;
        }
        let new = Vec::from_iter(landing.volumes.extract_if(.., |plan| is_new(plan.offered.key)));
        // After a cut that was given up, or after a loss, nobody knows what it holds.
        let former = former.filter(|seed| Some(seed.cut) == landing.base && !landing.cut.is_verified);
        let plan_of = |seed: &Seed| new.iter().find(|plan| plan.offered.key == seed.plan.offered.key);
        group.extra.seed = match former.and_then(|seed| Some((plan_of(&seed)?.clone(), seed))) {
            Some((plan, former)) => {
                let mut seed = Seed::new(VolumePlan { method: former.plan.method, ..plan.clone() }, landing.cut.id);
                seed.chunk = former.chunk.min(plan.offered.size_bytes / CHUNK_BYTES);
                landing.volumes.push(VolumePlan {
                    method: Method::Differences(former.cut),
                    lost: former.plan.lost,
                    ..plan
                });
                Some(seed)
            }
            None => new.into_iter().next().map(|plan| Seed::new(plan, landing.cut.id)),
        };
    }

    /// The seed's turn is over.
    pub(super) fn suspend_seed(&mut self, group: &mut Group) {
        self.end_transfer(group);
        let (Some(landing), Some(seed)) = (&mut group.landing, &mut group.extra.seed) else { return };
        landing.volumes.pop();
        let Position { volume, is_checking, chunk } = landing.checkpoint.position;
        let is_copied = is_checking || volume > landing.volumes.len();
        seed.chunk = if is_copied { seed.plan.offered.size_bytes / CHUNK_BYTES } else { chunk };
        let key = seed.plan.offered.key;
        seed.plan.lost =
            landing.checkpoint.lost.extract_if(.., |(own, _)| *own == key).map(|(_, block)| block).collect();
        landing.is_complete = true;
    }
}

/// All volumes of the landing have landed: the seed gets its turn, or it is complete.
pub(super) fn advance_seed(group: &mut Group, at_s: u64) {
    group.extra.seed.take_if(|seed| seed.turn_s.is_some());
    let (Some(landing), Some(seed)) = (&mut group.landing, &mut group.extra.seed) else { return };
    landing.volumes.retain(|plan| plan.offered.key != seed.plan.offered.key);
    landing.checkpoint.position = Position { volume: landing.volumes.len(), is_checking: false, chunk: seed.chunk };
    landing.volumes.push(seed.plan.clone());
    landing.is_complete = false;
    seed.turn_s = Some(at_s);
}
