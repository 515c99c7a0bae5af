//! The totals of every object that has been active lately. Volatile, and counted by the leader alone.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::MdmId;
use mdm_api::usage::{IDLE_MS, ObjectUsage, Totals, Usage};

/// No more entries than there are objects in the state, and those that went within [`IDLE_MS`].
#[derive(Default)]
pub(crate) struct Usages {
    /// With the time of their last activity.
    objects: BTreeMap<u64, (Nanos, ObjectUsage)>,
    swept_at: Nanos,
    consoles: BTreeMap<MdmId, u16>,
}

impl Usages {
    /// Adds what was done to each of these objects.
    pub(crate) fn count(&mut self, objects: impl IntoIterator<Item = u64>, done: &Totals, now: Nanos) {
        self.sweep(now);
        for object in objects.into_iter().filter(|_| *done != Totals::default()) {
            let new = ObjectUsage { object, since_ns: now.0, totals: Totals::default() };
            let (at, usage) = self.objects.entry(object).or_insert((now, new));
            (*at, usage.totals) = (now, usage.totals.plus(done));
        }
    }

    fn sweep(&mut self, now: Nanos) {
        if now.ms_since(self.swept_at) >= IDLE_MS / 4 {
            self.swept_at = now;
            self.objects.retain(|_, (at, _)| now.ms_since(*at) < IDLE_MS);
        }
    }

    /// For a manager that serves a console at this port.
    pub(crate) fn tell(&mut self, leader: MdmId, asker: MdmId, console_port: u16, now: Nanos) -> Usage {
        self.sweep(now);
        self.consoles.insert(asker, console_port);
        let objects = self.objects.values().map(|(_, usage)| *usage).collect();
        Usage {
            leader,
            now_ns: now.0,
            objects,
            consoles: self.consoles.iter().map(|(mdm, port)| (*mdm, *port)).collect(),
        }
    }
}
