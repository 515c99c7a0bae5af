//! Facts about NVMe hosts: which of their volumes no target serves.

use std::collections::BTreeSet;

use mdm_api::assessment::Impact;
use mdm_api::control::PeerRole;
use mdm_api::ids::SdtId;
use mdm_api::remedy::Remedy;

use super::{Causes, Facts};
use crate::observed::nvme::Paths;

impl<'a> Facts<'a> {
    pub(crate) fn paths(&self) -> Paths<'a> {
        Paths::of(self.state, self.view.observed, self.view.now)
    }

    /// What makes a target serve again.
    pub(crate) fn target_comeback(&self, sdt: SdtId) -> Option<Remedy> {
        Some(if self.state.targets().get(&sdt)?.is_in_maintenance {
            Remedy::EndTargetMaintenance { sdt }
        } else {
            Causes::comeback(self.state, sdt.0, PeerRole::Sdt(sdt))
        })
    }

    /// A host without a usable path may be switched off. It counts as hanging if the target that it used last is down, or all are.
    pub(super) fn find_pathless(&mut self) {
        let paths = self.paths();
        if self.state.targets().is_empty() || !paths.is_known() {
            return;
        }
        let (usable, serving) = (paths.usable(), paths.serving().map(|target| target.id).collect::<BTreeSet<_>>());
        let state = self.state;
        let any = state.targets().values().max_by_key(|target| target.has_joined).map(|target| target.id);
        for mapping in state.nvme_mappings().filter(|mapping| !usable.contains_key(&mapping.sdc)) {
            let last = state.holder(mapping.volume, mapping.sdc).or(any.filter(|_| serving.is_empty()));
            if let Some(down) = last.filter(|last| !serving.contains(last)) {
                self.pathless.entry(mapping.sdc).or_insert((down, Vec::new())).1.push(mapping.volume);
                self.volumes.entry(mapping.volume).or_insert(Impact::HangsAtClient);
            }
        }
        for mapping in state.nvme_mappings() {
            if usable.get(&mapping.sdc).is_some_and(|targets| targets.iter().all(|sdt| paths.refuses(*sdt, mapping))) {
                self.locked.insert((mapping.sdc, mapping.volume));
                self.volumes.entry(mapping.volume).or_insert(Impact::HangsAtClient);
            }
        }
    }
}
