//! The disks that could be added: those that servers report as blank, without those that are devices already.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::address::host_of;
use mdm_api::disk::{BLANK_DISKS_MAX, BlankDisk};
use mdm_api::ids::SdsId;
use mdm_api::model::Sds;

use crate::replicated::state::State;

/// The last list of each server.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlankDisks(BTreeMap<SdsId, Vec<BlankDisk>>);

/// Several servers may run on one host and see the same disks.
fn host(sds: &Sds) -> &str {
    sds.addresses.first().map_or(&sds.name, |address| host_of(address))
}

impl BlankDisks {
    pub(crate) fn note(&mut self, sds: SdsId, mut disks: Vec<BlankDisk>) {
        disks.truncate(BLANK_DISKS_MAX);
        self.0.insert(sds, disks);
    }

    pub(crate) fn forget_removed(&mut self, state: &State) {
        self.0.retain(|sds, _| state.sds().contains_key(sds));
    }

    /// A device is recognised by its serial number, and by its path only if it has none: a new disk often gets the path of a failed one.
    pub(crate) fn offered(&self, state: &State) -> Vec<(SdsId, BlankDisk)> {
        if self.0.values().all(Vec::is_empty) {
            return Vec::new();
        }
        let has_blank = |sds: &&Sds| self.0.get(&sds.id).is_some_and(|disks| !disks.is_empty());
        let hosts: BTreeSet<&str> = state.sds().values().filter(has_blank).map(host).collect();
        let mut taken = BTreeSet::new();
        for device in
            state.sds().values().filter(|sds| hosts.contains(host(sds))).flat_map(|sds| state.devices.of(sds.id))
        {
            let serial = state.disks().get(&device.id).map(|disk| &disk.serial_number).filter(|text| !text.is_empty());
            taken.extend(state.sds().get(&device.sds).map(|sds| (host(sds), serial.unwrap_or(&device.path))));
        }
        let mut offered = Vec::new();
        for sds in state.sds().values().filter(|sds| sds.connected) {
            let is_free = |disk: &&BlankDisk| {
                [&disk.label.serial_number, &disk.path].iter().all(|name| !taken.contains(&(host(sds), *name)))
            };
            offered
                .extend(self.0.get(&sds.id).into_iter().flatten().filter(is_free).map(|disk| (sds.id, disk.clone())));
        }
        offered
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::disk::DiskLabel;

    use super::*;
    use crate::testing::World;

    #[test]
    fn a_disk_is_offered_until_it_is_a_device_or_its_server_is_gone() {
        let mut world = World::new(2, 1, 2, 4);
        let sds = *world.state.sds().keys().next().unwrap();
        let disk =
            |path: &str, serial| BlankDisk { path: path.into(), size_bytes: 1, label: DiskLabel::new("", serial, "") };
        let mut blank = BlankDisks::default();
        blank.note(sds, vec![disk("/dev/plain", ""), disk("/dev/alias", "OLD"), disk("/dev/reused", "NEW")]);
        let paths =
            |world: &World| blank.offered(&world.state).into_iter().map(|(_, disk)| disk.path).collect::<Vec<_>>();
        assert_eq!(paths(&world).len(), 3);

        world.add_device(sds, "/dev/plain");
        let old = world.add_device(sds, "/dev/reused");
        world.state.disks.insert(old, DiskLabel::new("", "OLD", ""));
        assert_eq!(paths(&world), ["/dev/reused"]);
        world.down(sds);
        assert!(paths(&world).is_empty());
    }
}
