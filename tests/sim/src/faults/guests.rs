//! Operators at work while everything else goes on: volumes that take the names of others, are used for a while and go
//! again, some of them so large that the pool is full until then (F20). In some seeds they go to the
//! trash, which must then give way.
//!
//! Each step is a command. It is given again until the metadata manager's state shows that it was done.

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::{AccessMode, Limits};
use mdm_api::trash::TrashCommand;
use mdm_core::State;

use crate::clock::{MS, SECOND, Time};
use crate::host::Host;
use crate::host::volume::{Load, Volume};
use crate::rng::Rng;
use crate::world::World;

/// How long after an answer that came to nothing a command is given again.
const AGAIN: Time = 500 * MS;
/// Chunks of a volume that fills a pool; less if the pool could never hold it.
const MANY_CHUNKS: u64 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The volume whose name it takes is called otherwise.
    Yield,
    Add,
    Map,
    Use,
    Unmap,
    Remove,
    /// The name goes back.
    Restore,
}

/// A volume that comes and goes.
#[derive(Clone, Debug)]
pub(super) struct Guest {
    step: Step,
    /// Whose name it takes.
    host: VolumeId,
    name: String,
    /// The name that the other one has meanwhile.
    other: String,
    chunks: u64,
    fills: bool,
    sdc: SdcId,
    volume: Option<VolumeId>,
    /// The command under way.
    asked: Option<u64>,
    not_before: Time,
    until: Time,
    rng: Rng,
}

fn is_listed(state: &State, volume: VolumeId) -> bool {
    state.volumes().get(&volume).is_some_and(|volume| !volume.is_trashed())
}

impl World {
    /// A volume is renamed, and a new one gets its name.
    pub(super) fn invite(&mut self, fills: bool) -> bool {
        if !self.faults.guests.is_empty() {
            return false;
        }
        let at = self.faults.rng.index(self.core.directory.volumes.len());
        let sdcs: Vec<SdcId> = self.core.directory.sdc_ids.keys().copied().collect();
        let stays = if fills { (15, 25) } else { (1, 12) };
        let guest = Guest {
            step: Step::Yield,
            host: self.core.directory.volumes[at],
            name: format!("v{at}"),
            other: format!("v{at}-old"),
            chunks: if fills { MANY_CHUNKS } else { self.core.plan.chunks },
            fills,
            sdc: *self.faults.rng.pick(&sdcs),
            volume: None,
            asked: None,
            not_before: 0,
            until: self.core.now + self.faults.rng.between(stays.0, stays.1) * SECOND,
            rng: self.faults.rng.fork(),
        };
        self.faults.guests.push(guest);
        true
    }

    /// A rescue loses commands that reached no data server. As the manual says, the operator repeats them.
    pub(super) fn repeat_lost_steps(&mut self, rescued: &State) {
        let mut guests = std::mem::take(&mut self.faults.guests);
        for guest in &mut guests {
            let exists = guest.volume.is_some_and(|volume| is_listed(rescued, volume));
            match guest.step {
                Step::Add | Step::Map | Step::Use | Step::Unmap if !exists => {
                    self.see_out(guest);
                    (guest.step, guest.volume) = (Step::Yield, None);
                }
                Step::Remove | Step::Restore if exists => guest.step = Step::Unmap,
                _ => {}
            }
        }
        self.faults.guests = guests;
    }

    /// True once all of them have gone.
    pub fn guests_are_gone(&self) -> bool {
        self.faults.guests.is_empty()
    }

    /// True if none of them has a volume. A pool that lacks servers refuses new volumes.
    pub(super) fn guests_have_no_volumes(&self) -> bool {
        self.faults.guests.iter().all(|guest| guest.step == Step::Add)
    }

    /// Goes on with what the metadata manager has done.
    pub fn attend_guests(&mut self) {
        for mut guest in std::mem::take(&mut self.faults.guests) {
            if self.attend(&mut guest) {
                self.faults.guests.push(guest);
            }
        }
    }

    /// False once it has gone.
    fn attend(&mut self, guest: &mut Guest) -> bool {
        if let Some(number) = guest.asked {
            if self.answer(number).is_none() {
                return true;
            }
            let is_refused = matches!(self.take_answer(number), Some(Some(Err(_))));
            if guest.fills && guest.step == Step::Add && is_refused {
                guest.chunks -= guest.chunks / 8;
            }
            let pause = if guest.step == Step::Use { 3 * SECOND } else { AGAIN };
            (guest.asked, guest.not_before) = (None, self.core.now + pause);
        }
        while self.is_done(guest) {
            guest.not_before = 0;
            guest.step = match guest.step {
                Step::Yield => Step::Add,
                Step::Add => Step::Map,
                Step::Map => {
                    self.let_in(guest);
                    Step::Use
                }
                Step::Use => Step::Unmap,
                Step::Unmap => {
                    self.see_out(guest);
                    Step::Remove
                }
                Step::Remove => Step::Restore,
                Step::Restore => return false,
            };
        }
        if guest.not_before <= self.core.now
            && let Some(command) = self.next_command(guest)
        {
            guest.asked = Some(self.operator().command(command));
        }
        true
    }

    fn is_done(&self, guest: &mut Guest) -> bool {
        let Some(state) = self.state() else { return false };
        let is_called = |name: &str| state.volumes().get(&guest.host).is_some_and(|volume| volume.name == name);
        let is_mapped = |volume| state.mappings().contains_key(&(volume, guest.sdc));
        match (guest.step, guest.volume) {
            (Step::Yield, _) => is_called(&guest.other),
            (Step::Add, _) => {
                guest.volume = state.volumes().values().find(|volume| volume.name == guest.name).map(|found| found.id);
                guest.volume.is_some()
            }
            (Step::Map, Some(volume)) => is_mapped(volume),
            (Step::Use, _) => guest.until <= self.core.now || self.faults.is_over,
            (Step::Unmap, Some(volume)) => !is_mapped(volume),
            (Step::Remove, Some(volume)) => !is_listed(state, volume),
            (Step::Restore, _) => is_called(&guest.name),
            (_, None) => false,
        }
    }

    fn next_command(&self, guest: &mut Guest) -> Option<AdminCommand> {
        let (host, volume) = (ObjectRef(guest.host.to_string()), guest.volume.map(|id| ObjectRef(id.to_string())));
        let sdc = ObjectRef(guest.sdc.to_string());
        Some(match guest.step {
            Step::Yield => AdminCommand::RenameVolume { volume: host, name: guest.other.clone() },
            Step::Add => self.core.plan.add_volume(&guest.name, Some("pool".into()), guest.chunks << 20),
            Step::Map => AdminCommand::MapVolume {
                volume: volume?,
                sdc,
                access: AccessMode::ReadWrite,
                limits: Limits::default(),
                allow_multiple: false,
            },
            // Limits are set, changed and lifted all the time.
            Step::Use => {
                let iops = *guest.rng.pick(&[0, 20, 5000]);
                let limits = Limits { iops, bandwidth_bytes_per_s: 0 };
                AdminCommand::SetMappingLimits { volume: volume?, sdc, limits }
            }
            Step::Unmap => AdminCommand::UnmapVolume { volume: volume?, sdc: Some(sdc) },
            Step::Remove if self.core.plan.uses_trash => AdminCommand::Trash(TrashCommand::Put { volume: volume? }),
            Step::Remove => AdminCommand::RemoveVolume { volume: volume?, only_snapshot: false },
            Step::Restore => AdminCommand::RenameVolume { volume: host, name: guest.name.clone() },
        })
    }

    fn let_in(&mut self, guest: &mut Guest) {
        let (Some(id), Some(node)) = (guest.volume, self.core.directory.sdc_ids.get(&guest.sdc).copied()) else {
            return;
        };
        let place = self.core.directory.places;
        self.core.directory.places += 1;
        let rng = guest.rng.fork();
        let load = if guest.fills { Load::Fill(guest.chunks) } else { Load::Mixed };
        if let Host::Sdc(host) = &mut self.hosts[node] {
            host.volumes.push(Volume::new(id, place, 3, rng).with_load(load));
        }
        let now = self.core.local(node);
        self.core.arm(node, now);
    }

    /// I17: it is unmapped, and nothing that its client sent takes effect any more.
    fn see_out(&mut self, guest: &Guest) {
        let Some(id) = guest.volume else { return };
        self.core.watch.fence(&mut self.core.history, id, guest.sdc);
        for host in &mut self.hosts {
            if let Host::Sdc(host) = host {
                host.volumes.iter_mut().filter(|volume| volume.id == id).for_each(|volume| volume.load = Load::None);
            }
        }
    }
}
