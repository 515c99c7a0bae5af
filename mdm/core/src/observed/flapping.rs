//! Data servers that come and go. Each outage pauses writes, so such a server is *kept out*: it counts as disconnected until it has been
//! steady for a time that doubles with each relapse.
//!
//! Always true: a server is kept out only while its groups work without it, and the other servers can take its copies.

use mdm_api::epoch::Nanos;
use mdm_api::ids::{ProcessIncarnation, SdsId};
use mdm_api::model::Sds;

use super::Observed;
use crate::observed::room::{data_bytes, fits};
use crate::observed::survey::Survey;
use crate::replicated::limits::EVACUATE_PERCENT;
use crate::replicated::state::{PgRecord, State};

/// A server flaps from this outage on, if each came soon after the return from the one before.
const FLAPPING_FROM: u32 = 3;
const SOON_MS: u64 = 60_000;
/// After it has flapped, another outage within this time is a relapse.
const RELAPSE_MS: u64 = 600_000;
/// How long it must be steady: at first, and at most.
const STEADY_MS: u64 = 30_000;
const STEADY_MS_MAX: u64 = 600_000;
/// A server that is silent for so long is stopped or cut off.
const GONE_MS: u64 = 10_000;
const CHECK_EVERY_MS: u64 = 1000;

/// The recent outages of one process. A restart begins a new count.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outages {
    process: ProcessIncarnation,
    count: u32,
    began_at: Nanos,
    /// `None` during an outage.
    ended_at: Option<Nanos>,
    is_flapping: bool,
    is_kept_out: bool,
    checked_at: Nanos,
}

impl Outages {
    fn required_ms(&self) -> u64 {
        let relapses = self.count.saturating_sub(FLAPPING_FROM);
        STEADY_MS.saturating_mul(2_u64.saturating_pow(relapses)).min(STEADY_MS_MAX)
    }

    /// The number of outages that count if another begins now.
    fn count_at(&self, now: Nanos) -> u32 {
        let kept_ms = if self.count >= FLAPPING_FROM { RELAPSE_MS } else { SOON_MS };
        if self.ended_at.is_some_and(|at| now.ms_since(at) >= kept_ms) { 0 } else { self.count }
    }
}

/// What alerts say about a server that flaps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flapping {
    pub(crate) steady_ms: u64,
    pub(crate) required_ms: u64,
    pub(crate) is_kept_out: bool,
}

impl Observed {
    /// Counts the outages that the state shows. To be called after it has changed.
    pub(super) fn note_outages(&mut self, state: &State, now: Nanos) {
        self.outages.retain(|id, outages| {
            let Some(sds) = state.sds().get(id) else { return false };
            if sds.connected {
                outages.ended_at.get_or_insert(now);
            }
            sds.incarnation == Some(outages.process) && sds.rehearsal_s.is_none() && outages.count_at(now) > 0
        });
        let away = state.sds().values().filter(|sds| !sds.connected);
        for (id, process) in away.filter_map(|sds| Some((sds.id, sds.incarnation?))) {
            let before = self.outages.get(&id);
            if before.is_none_or(|before| before.ended_at.is_some()) {
                // A server that could not be kept out has further outages. They are no relapses.
                let count = before.map_or(1, |before| before.count.saturating_add(u32::from(!before.is_flapping)));
                let (began_at, is_flapping, checked_at) = (now, count >= FLAPPING_FROM, Nanos(0));
                let outages =
                    Outages { process, count, began_at, ended_at: None, is_flapping, is_kept_out: false, checked_at };
                self.outages.insert(id, outages);
            }
        }
    }

    /// Decides which servers still flap, and which of them are kept out.
    pub(super) fn check_flapping(&mut self, state: &State, now: Nanos) {
        let is_due = |outages: &Outages| outages.is_flapping && now.ms_since(outages.checked_at) >= CHECK_EVERY_MS;
        let mut due = self.outages.iter().filter(|(_, outages)| is_due(outages)).peekable();
        if due.peek().is_none() {
            return;
        }
        let survey = Survey::of(state, self);
        let check = |(id, outages): (&SdsId, &Outages)| {
            let is_flapping = self.steady_ms(*id, outages, now) < outages.required_ms();
            let away = state.sds().get(id).filter(|sds| is_flapping && !sds.connected);
            let is_kept_out = away.is_some_and(|sds| self.is_dispensable(state, &survey, sds));
            (*id, Outages { is_flapping, is_kept_out, checked_at: now, ..*outages })
        };
        let checked: Vec<_> = due.map(check).collect();
        self.outages.extend(checked);
    }

    fn steady_ms(&self, sds: SdsId, outages: &Outages, now: Nanos) -> u64 {
        let last = self.heartbeats.get(&sds).filter(|last| now.ms_since(last.at) < CHECK_EVERY_MS);
        last.map_or(0, |last| last.at.ms_since(last.steady_since.max(outages.began_at)))
    }

    fn is_dispensable(&self, state: &State, survey: &Survey<'_>, sds: &Sds) -> bool {
        let is_well = |device| self.is_well(state, device);
        state.devices.of(sds.id).all(|device| {
            let Some(pool) = state.storage_pools().get(&device.pool) else { return true };
            let works = |record: &PgRecord| {
                let copies = state.spread(record.config.isr.iter().copied().filter(|member| is_well(*member)));
                record.config.primary.is_some() && copies >= usize::from(pool.min_isr.max(1))
            };
            let has_space = || {
                let room = fits(state, pool, |other| is_well(other) && !state.is_in_maintenance(other));
                data_bytes(survey, pool) < room / 100 * EVACUATE_PERCENT
            };
            state.pgs.naming(device.id).all(works) && has_space()
        })
    }

    /// True if the server must not count as connected yet.
    pub(crate) fn is_kept_out(&self, sds: SdsId) -> bool {
        self.outages.get(&sds).is_some_and(|outages| outages.is_kept_out)
    }

    /// The servers that flap, without those that have stayed away.
    pub(crate) fn flapping(&self, now: Nanos) -> impl Iterator<Item = (SdsId, Flapping)> {
        let all =
            self.outages.iter().filter(move |(id, outages)| outages.is_flapping && self.silent_ms(**id, now) < GONE_MS);
        all.map(move |(id, outages)| {
            let (steady_ms, required_ms) = (self.steady_ms(*id, outages, now), outages.required_ms());
            (*id, Flapping { steady_ms, required_ms, is_kept_out: outages.is_kept_out })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{GIB, Live, World};

    /// A system whose first server has had so many outages in quick succession, and is heard again.
    fn after_outages(servers: usize, outages: usize) -> (Live, SdsId) {
        let mut world = World::new(servers, 1, 2, 8);
        world.add_volume("v", GIB);
        let mut live = Live::new(world);
        let sds = *live.world.state.sds().keys().next().unwrap();
        live.pass(3000);
        (0..outages).for_each(|_| interrupt(&mut live, sds));
        (live, sds)
    }

    fn interrupt(live: &mut Live, sds: SdsId) {
        live.dead.insert(sds);
        live.pass(2000);
        live.dead.clear();
        live.pass(3000);
    }

    fn seconds_until_connected(live: &mut Live, sds: SdsId) -> usize {
        let is_connected = |_: &usize| {
            live.pass(900);
            live.world.state.sds()[&sds].connected
        };
        (0..1000).find(is_connected).unwrap() * 9 / 10
    }

    #[test]
    fn from_its_third_outage_a_server_is_kept_out_and_for_twice_as_long_after_each_relapse() {
        let (mut live, sds) = after_outages(3, 2);
        assert_eq!(seconds_until_connected(&mut live, sds), 0);
        for steady_s in [30, 60, 120, 240, 480, 600, 600] {
            interrupt(&mut live, sds);
            let waited_s = seconds_until_connected(&mut live, sds);
            assert!((steady_s - 5..steady_s).contains(&waited_s), "{waited_s} s instead of {steady_s}");
        }
        live.pass(RELAPSE_MS);
        interrupt(&mut live, sds);
        assert_eq!(seconds_until_connected(&mut live, sds), 0);
    }

    #[test]
    fn a_server_whose_copies_no_other_can_take_is_reported_and_not_kept_out() {
        let (mut live, sds) = after_outages(2, 4);
        assert_eq!(seconds_until_connected(&mut live, sds), 0);
        assert_eq!(live.observed.flapping(live.now).map(|(id, _)| id).collect::<Vec<_>>(), [sds]);
        live.pass(STEADY_MS);
        assert_eq!(live.observed.flapping(live.now).count(), 0);
    }

    #[test]
    fn a_server_that_is_kept_out_returns_when_it_is_needed_or_restarted() {
        for is_restarted in [false, true] {
            let (mut live, sds) = after_outages(3, 3);
            assert!(live.observed.is_kept_out(sds));
            if is_restarted {
                live.restart(sds);
            } else {
                live.kill(*live.world.state.sds().keys().last().unwrap());
            }
            assert!(seconds_until_connected(&mut live, sds) <= 2);
        }
    }
}
