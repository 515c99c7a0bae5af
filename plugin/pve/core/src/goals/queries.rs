//! Calls that ask. Their answers are lines of words.

use mdm_api::model::Volume;

use crate::facts::{Facts, Target, usable_bytes};
use crate::names::{Name, Prefix, device_path};
use crate::step::{Goal, Outcome, Step, done};
use crate::{Cluster, Device, Storage};

/// The pool's total, free and used bytes, as data without its copies. Proxmox asks every 10 s, so this also starts the jobs for templates.
pub fn status(facts: &Facts<'_>) -> Outcome {
    let room = facts.pool()?.data_room();
    let answer = format!("{} {} {}", room.capacity_bytes, room.free_bytes, room.used_bytes());
    Ok(match super::templates::due_job(facts) {
        Some(start) => Step::Offer(start, answer),
        None => Step::Done(answer),
    })
}

/// Each disk's name, guest, size, used bytes and time of creation.
pub fn list(facts: &Facts<'_>) -> Outcome {
    let lines = Vec::from_iter(facts.disks().map(|(name, volume)| line(facts, &name, volume)));
    Ok(Step::Done(lines.join("\n")))
}

/// One line of [`list`].
pub struct Size(pub Name);

impl Goal for Size {
    fn next(&mut self, facts: &Facts<'_>) -> Outcome {
        Ok(Step::Done(line(facts, &self.0, facts.disk(&self.0)?)))
    }

    /// Proxmox asks for the size of a cloud-init drive at each start, and takes a failure for a missing drive.
    fn without_managers(&self, storage: &Storage, _: &Cluster, devices: &[Device]) -> Option<String> {
        let Self(name) = self;
        let volume = storage.prefix.volume(name);
        let device = devices.iter().find(|device| device.link.as_ref() == Some(&volume) && device.size_bytes > 0)?;
        Some(format!("{name} {} {} 0 0", name.guest(), device.size_bytes))
    }
}

fn line(facts: &Facts<'_>, name: &Name, volume: &Volume) -> String {
    format!("{name} {} {} {} {}", name.guest(), usable_bytes(volume), facts.used_bytes(volume), volume.created_s)
}

/// Where a volume's device is after its activation.
pub fn path(facts: &Facts<'_>, target: &Target) -> Outcome {
    Ok(Step::Done(device_path(&facts.get(target)?.name)))
}

/// Refuses a new storage that cannot work. `taken`: the prefixes of the cluster's other storages.
pub fn check_storage(facts: &Facts<'_>, taken: &[Prefix]) -> Outcome {
    let prefix = &facts.storage.prefix;
    if taken.contains(prefix) {
        return Err(format!(
            "another storage has the prefix '{prefix}', and both would list the same disks: set --ashlar-prefix"
        ));
    }
    facts.pool()?;
    done()
}
