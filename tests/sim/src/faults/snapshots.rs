//! Snapshots under the load: of one volume or of all, some removed again. At the end those that are left are read.

use mdm_api::command::{AdminCommand, NewSnapshot, ObjectRef};
use mdm_api::ids::VolumeId;
use mdm_api::model::{AccessMode, LOCK_LABEL};
use mdm_api::trash::TrashCommand;

use crate::check::snapshots::check_cut;
use crate::clock::SECOND;
use crate::cluster;
use crate::host::Host;
use crate::host::volume::{Load, Volume};
use crate::plan::Fault;
use crate::world::World;

/// Snapshots that there are at a time.
const SNAPSHOTS_MAX: usize = 6;
/// A day: longer than a seed, and than the clocks of the managers may differ.
const LOCK: &str = "+86400";

/// Snapshots that were asked for together.
#[derive(Clone, Debug)]
pub(super) struct Taken {
    /// The command.
    number: u64,
    /// Their names, and the places of the volumes that they were taken of.
    of: Vec<(String, u8)>,
    /// Nobody can remove them.
    is_locked: bool,
    /// In the history, when they were asked for, and when they were said to be complete.
    begun: u64,
    done: Option<u64>,
    may_be_lost: bool,
    /// They were sent to the trash, and are restored at the end.
    is_trashed: bool,
}

pub(crate) fn snapshot_of(volume: VolumeId, name: &str) -> AdminCommand {
    let volume = ObjectRef(volume.to_string());
    let snapshots = vec![NewSnapshot { volume, name: name.to_owned(), labels: Default::default() }];
    AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: false }
}

impl World {
    /// Takes a snapshot of the volume at this place, and waits for it.
    pub(crate) fn take_snapshot(&mut self, place: usize, name: &str) -> Result<(), String> {
        cluster::command(self, snapshot_of(self.core.directory.volumes[place], name)).map(drop)
    }

    pub(crate) fn remove_snapshot(&mut self, name: &str) -> Result<(), String> {
        cluster::command(self, AdminCommand::RemoveVolume { volume: name.into(), only_snapshot: true }).map(drop)
    }

    /// The volume has had a snapshot, and writes to a new layer from now on.
    pub(crate) fn leave_layer(&mut self, place: usize) -> Result<(), String> {
        let name = format!("once-{place}");
        self.take_snapshot(place, &name)?;
        self.remove_snapshot(&name)
    }

    /// Takes snapshots, or removes some.
    pub(super) fn snapshot(&mut self) -> bool {
        let count = self.faults.snapshots.len();
        if count >= SNAPSHOTS_MAX || count > 0 && self.faults.rng.one_in(3) {
            let at = self.faults.rng.index(count);
            let taken = self.faults.snapshots[at].clone();
            if taken.is_trashed {
                return false;
            }
            if self.core.plan.uses_trash
                && taken.done.is_some()
                && !self.faults.snapshots.iter().any(|other| other.is_trashed)
            {
                self.faults.snapshots[at].is_trashed = true;
                for (name, _) in taken.of {
                    self.operator().command(AdminCommand::Trash(TrashCommand::Put { volume: ObjectRef(name) }));
                }
                return true;
            }
            for (name, _) in taken.of {
                self.operator().command(AdminCommand::RemoveVolume { volume: ObjectRef(name), only_snapshot: false });
            }
            // Locked ones are read at the end as if nobody had tried.
            if !taken.is_locked {
                self.faults.snapshots.remove(at);
            }
            return true;
        }
        let volumes = self.core.directory.volumes.clone();
        let one = self.faults.rng.index(volumes.len());
        let is_group = self.faults.rng.one_in(2);
        self.faults.next += 1;
        let (next, begun) = (self.faults.next, self.core.history.moment());
        let places = (0..volumes.len()).filter(|place| is_group || *place == one);
        let of: Vec<(String, u8)> = places.map(|place| (format!("s{next}-{place}"), place as u8)).collect();
        let is_locked = self.core.plan.clocks_jump && self.core.plan.mdms > 1 && next % 2 == 0;
        let lock = is_locked.then(|| (LOCK_LABEL.to_owned(), LOCK.to_owned()));
        let new = |(name, place): &(String, u8)| NewSnapshot {
            volume: ObjectRef(volumes[usize::from(*place)].to_string()),
            name: name.clone(),
            labels: lock.iter().cloned().collect(),
        };
        let command = AdminCommand::AddSnapshots {
            snapshots: of.iter().map(new).collect(),
            is_clone: false,
            is_read_only: is_locked,
        };
        let number = self.operator().command(command);
        self.faults.snapshots.push(Taken {
            number,
            of,
            is_locked,
            begun,
            done: None,
            may_be_lost: false,
            is_trashed: false,
        });
        true
    }

    /// A rescue has said that these snapshots may be lost. They are still checked if they exist at the end.
    pub(super) fn doubt_snapshots(&mut self, may_be_lost: impl Fn(&str) -> bool) {
        for taken in self.faults.snapshots.iter_mut().filter(|taken| taken.of.iter().any(|(name, _)| may_be_lost(name)))
        {
            taken.may_be_lost = true;
        }
    }

    /// Snapshots also come and go between the other faults, so that these strike during merges.
    fn roll_snapshots(&mut self) {
        let is_due = self.faults.drawn > 0 && !self.faults.is_over && self.core.now >= self.faults.next_snapshot;
        if is_due && self.core.plan.faults.contains(&Fault::Snapshot) {
            self.faults.next_snapshot = self.core.now + SECOND;
            self.snapshot();
        }
    }

    /// Notes which snapshots are complete.
    pub fn attend_snapshots(&mut self) {
        self.roll_snapshots();
        for at in 0..self.faults.snapshots.len() {
            let number = self.faults.snapshots[at].number;
            if self.faults.snapshots[at].done.is_none()
                && self.answer(number).is_some()
                && matches!(self.take_answer(number), Some(Some(Ok(_))))
            {
                self.faults.snapshots[at].done = Some(self.core.history.moment());
            }
        }
    }

    /// Reads all snapshots, and compares what they show with what was written.
    pub fn read_snapshots(&mut self) -> Result<(), String> {
        // One that nobody answered for may come yet, or come to nothing.
        let is_settled = |world: &Self| {
            world.state().is_some_and(|state| state.volumes().values().all(|volume| volume.cut.is_none()))
        };
        self.run_until(60 * SECOND, is_settled);
        for taken in std::mem::take(&mut self.faults.snapshots) {
            if taken.is_trashed && !self.restore_from_trash(taken.of.iter().map(|(name, _)| name.as_str()))? {
                continue;
            }
            let Some(state) = self.state() else { return Ok(()) };
            let find = |name: &String| state.volumes().values().find(|volume| volume.name == *name).map(|v| v.id);
            let found: Vec<(VolumeId, u8)> =
                taken.of.iter().filter_map(|(name, place)| Some((find(name)?, *place))).collect();
            if found.len() < taken.of.len() {
                if taken.done.is_some() && !taken.may_be_lost || !found.is_empty() {
                    return Err(format!("of the snapshots {:?} there are only {found:?}", taken.of));
                }
                continue;
            }
            let end = taken.done.unwrap_or_else(|| self.core.history.moment());
            let mut all = Vec::new();
            for (id, place) in found {
                let cells = self.read_snapshot(id, place, taken.is_locked)?;
                self.core.history.saw(taken.begun, end, cells.clone());
                all.extend(cells);
            }
            check_cut(&self.core.history, &all)?;
            self.core.marks.hit("I18");
            self.core.marks.hit_if("F27", self.faults.drawn > 0);
        }
        Ok(())
    }

    pub(crate) fn read_snapshot(
        &mut self,
        id: VolumeId,
        place: u8,
        is_read_only: bool,
    ) -> Result<Vec<(crate::history::Cell, u64)>, String> {
        let Some((sdc, node)) = self.core.directory.sdc_ids.iter().next().map(|(id, node)| (*id, *node)) else {
            return Ok(Vec::new());
        };
        let mut map = cluster::map_command(id, sdc);
        if let AdminCommand::MapVolume { access, .. } = &mut map {
            *access = if is_read_only { AccessMode::ReadOnly } else { AccessMode::ReadWrite };
        }
        cluster::command(self, map)?;
        let (chunks, rng) = (self.core.plan.chunks, self.core.rng.fork());
        let Host::Sdc(host) = &mut self.hosts[node] else { return Ok(Vec::new()) };
        host.volumes.push(Volume::new(id, place, 2, rng).with_load(Load::None).of_snapshot(chunks));
        let index = host.volumes.len() - 1;
        let now = self.core.local(node);
        self.core.arm(node, now);
        let is_read = |world: &Self| match &world.hosts[node] {
            Host::Sdc(host) => host.volumes[index].is_quiet(),
            _ => true,
        };
        if !self.run_until(60 * SECOND, is_read) && self.core.watch.failure.is_none() {
            return Err(format!("liveness: the snapshot {id} cannot be read: {}", self.situation()));
        }
        match &mut self.hosts[node] {
            Host::Sdc(host) => Ok(host.volumes[index].seen.take().unwrap_or_default()),
            _ => Ok(Vec::new()),
        }
    }
}
