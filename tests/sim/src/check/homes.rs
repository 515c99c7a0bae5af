//! I67: with steady users, local groups stop moving. A tree is called local only if its primaries are on the host of a user.

use std::collections::BTreeSet;

use mdm_api::ids::{DeviceId, SdcId};
use mdm_api::layout::Layout;
use mdm_api::location::{LocalState, Locality};
use mdm_api::model::{AccessMode, Mapping, Volume};
use mdm_core::State;

use crate::clock::{SECOND, Time};
use crate::host::Host;
use crate::world::World;

/// The requests of a former user count for a minute, and a small tree then waits for two.
const FOLLOWED_WITHIN: Time = 300 * SECOND;

impl World {
    /// For a system that has all its copies, and no more faults.
    pub(crate) fn await_homes(&mut self) -> Result<(), String> {
        let end = self.core.now + FOLLOWED_WITHIN;
        while self.core.watch.failure.is_none()
            && let Some(text) = self.unsettled_tree()
        {
            if self.core.now >= end {
                return Err(self.wrong(&text));
            }
            self.run_for(2 * SECOND);
        }
        let is_local = |own: &Locality| own.state == LocalState::Local;
        let is_checked = self.core.plan.local_reads && self.localities().iter().any(|(_, own)| is_local(own));
        self.core.marks.hit_if("I67", is_checked);
        Ok(())
    }

    /// The local volumes, and what the leader says of them.
    pub(crate) fn localities(&self) -> Vec<(Volume, Locality)> {
        let has_local = self.state().is_some_and(|state| state.volumes().values().any(|own| own.is_local()));
        let Some(view) = has_local.then(|| self.view()).flatten() else { return Vec::new() };
        view.volumes.iter().filter_map(|volume| Some((volume.clone(), view.locality(volume)?))).collect()
    }

    fn unsettled_tree(&self) -> Option<String> {
        let state = self.state()?;
        self.localities().into_iter().find_map(|(volume, locality)| {
            let users = self.users_of_tree(state, &volume);
            let hosts = BTreeSet::from_iter(users.iter().map(|sdc| self.machine_of_client(*sdc)));
            let has_one_host = hosts.len() == 1 && !hosts.contains(&None);
            let is_settled = match locality.state {
                LocalState::Waiting { .. } | LocalState::Moving => false,
                LocalState::Local => users.iter().any(|sdc| self.is_led_beside(state, &volume, *sdc)),
                LocalState::Unused | LocalState::Locating | LocalState::SeveralUsers => !has_one_host,
                LocalState::NoServer => !has_one_host || !self.has_disk_beside(state, &volume, users[0]),
                LocalState::Postponed | LocalState::NoSpace => true,
            };
            (!is_settled).then(|| format!("I67: {} has the users {users:?}, and stays {locality:?}", volume.name))
        })
    }

    fn users_of_tree(&self, state: &State, volume: &Volume) -> Vec<SdcId> {
        let is_user = |mapping: &&Mapping| {
            let used = &state.volumes()[&mapping.volume];
            (used.vtree, used.snapshot_origin().is_some()) == (volume.vtree, false)
                && (mapping.access, mapping.revoked, mapping.job) == (AccessMode::ReadWrite, false, None)
                && state.sdcs()[&mapping.sdc].nvme.is_none()
        };
        Vec::from_iter(state.mappings().values().filter(is_user).map(|mapping| mapping.sdc))
    }

    /// `None` for a client without a data server on its host.
    fn machine_of_client(&self, sdc: SdcId) -> Option<usize> {
        let Host::Sdc(host) = &self.hosts[*self.core.directory.sdc_ids.get(&sdc)?] else { return None };
        host.local_server.map(|node| self.core.plan.machine_of(node))
    }

    fn is_beside(&self, device: DeviceId, sdc: SdcId) -> bool {
        let machine = self.core.directory.devices.get(&device).map(|(node, _)| self.core.plan.machine_of(*node));
        machine.is_some() && machine == self.machine_of_client(sdc)
    }

    fn is_led_beside(&self, state: &State, volume: &Volume, sdc: SdcId) -> bool {
        let layout = Layout::of(&state.storage_pools()[&volume.pool], volume);
        let mut groups = layout.into_iter().flat_map(|layout| layout.groups(volume.size_bytes));
        groups.all(|pg| state.pg(pg).and_then(|config| config.primary).is_some_and(|own| self.is_beside(own, sdc)))
    }

    fn has_disk_beside(&self, state: &State, volume: &Volume, sdc: SdcId) -> bool {
        state
            .devices()
            .values()
            .any(|own| own.pool == volume.pool && state.is_fit(own.id) && self.is_beside(own.id, sdc))
    }
}
