//! Steps of replicas: the general one, and the short ones of steady replicas, whose events are not copied.
//!
//! `want_lease` is called with each server whose lease the replica needs.

use mdm_api::epoch::{AttachGeneration, Nanos};
use mdm_api::ids::{DeviceId, PgId, SdcId, SdsId, VolumeId};
use mdm_api::map::ClusterMap;
use sds_api::merge::MergeRoom;
use sds_replica::{Action as ReplicaAction, Context, Event as ReplicaEvent, Leases, Replica};

use super::Groups;
use crate::process::Process;

impl Groups {
    /// A step of the server begins.
    #[inline(always)]
    pub(crate) fn begin_step(&mut self) {
        self.stepped.clear();
    }

    /// Replicas that had an event in the last step; one may be named more than once.
    pub(crate) fn stepped(&self) -> &[(PgId, DeviceId)] {
        &self.stepped
    }

    /// True if the credit that a write waits for may have come.
    #[inline(always)]
    pub(crate) fn may_wake(&self) -> bool {
        self.context.as_ref().is_some_and(|context| context.credits.may_wake())
    }

    /// Gives one replica one event. `room` is that of its device. Returns whether its epoch is new, or `None` if there is no such replica.
    pub(crate) fn step(
        &mut self,
        process: &Process,
        (pg, device, event): (PgId, DeviceId, ReplicaEvent),
        room: impl FnOnce() -> Option<MergeRoom>,
        mut want_lease: impl FnMut(SdsId, &mut Leases),
        actions: &mut Vec<ReplicaAction>,
    ) -> Option<bool> {
        let (now, context) = (process.now(), self.context.as_mut()?);
        let group = self.all.get_mut(pg, device)?.for_change(pg, &mut self.settled);
        if self.stepped.last() != Some(&(pg, device)) {
            self.stepped.push((pg, device));
        }
        let forgets = match &event {
            ReplicaEvent::WantState | ReplicaEvent::SaveDoubt => !group.replica.role().leads(),
            ReplicaEvent::Config { config, .. } => {
                config.primary == Some(device) && group.replica.config().is_none_or(|known| known.term < config.term)
            }
            _ => false,
        };
        if forgets {
            group.replica.forget_sessions(|volume, sdc, generation| is_over(process.map(), volume, sdc, generation));
        }
        if group.replica.needs_room(&event)
            && let Some(room) = room()
        {
            context.background.room = room;
        }
        let is_config = matches!(event, ReplicaEvent::Config { .. });
        let epoch = group.replica.config().map(|config| config.epoch);
        group.replica.step(now, event, context, actions);
        // A configuration may mark a member's server as dead. An idle primary must then find out whether it still answers.
        if group.replica.needs_leases() || is_config && group.replica.role().leads() {
            for location in group.locations() {
                want_lease(location.server, &mut context.leases);
            }
        }
        let is_new_epoch = is_config && group.replica.config().map(|config| config.epoch) != epoch;
        // It may want to be woken at another time, and to be reported or not.
        group.has_reads = false;
        group.summarise(&mut self.settled);
        self.deadlines.set(now, (pg, device), &mut group.timer, group.replica.deadline(context));
        let is_reported = group.is_to_be_reported(device);
        match (std::mem::replace(&mut group.is_reported, is_reported), is_reported) {
            (false, true) => drop(self.reported.insert((pg, device))),
            (true, false) => drop(self.reported.remove(&(pg, device))),
            _ => {}
        }
        Some(is_new_epoch)
    }

    /// Runs one of the short steps of a steady replica. False if the event needs [`Self::step`] instead.
    #[inline(always)]
    pub(crate) fn short_step(
        &mut self,
        now: Nanos,
        (pg, device): (PgId, DeviceId),
        mut want_lease: impl FnMut(SdsId, &mut Leases),
        step: impl FnOnce(&mut Replica, &mut Context) -> bool,
    ) -> bool {
        let (Some(group), Some(context)) = (self.all.get_mut(pg, device), self.context.as_mut()) else { return false };
        let had_writes = group.for_change(pg, &mut self.settled).replica.has_open_writes();
        if !step(&mut group.replica, context) {
            return false;
        }
        self.stepped.push((pg, device));
        // It has begun its first open write, or has ended its last one.
        if group.replica.has_open_writes() != had_writes {
            for location in group.locations().iter().filter(|location| !had_writes && location.device != device) {
                want_lease(location.server, &mut context.leases);
            }
            if group.has_reads {
                group.summarise(&mut self.settled);
            }
            self.deadlines.set(now, (pg, device), &mut group.timer, group.replica.deadline(context));
        }
        true
    }
}

/// True if the map says that a generation of a mapping is over: nobody's request under it passes `Clients::permit` any more.
/// That of a mapping made later than the map, which a primary with a newer one has let write, is not.
fn is_over(map: &ClusterMap, volume: VolumeId, sdc: SdcId, generation: AttachGeneration) -> bool {
    // A generation is the revision in which it was made.
    generation.0 <= map.revision().0 && map.mapping(volume, sdc).is_none_or(|mapping| mapping.generation > generation)
}
