//! Certificates and join tokens after a rescue: nothing that was revoked returns, and no valid daemon is locked out.

use mdm_api::model::SdcKind;

use super::Rescue;
use crate::replicated::state::{Given, JoinStatus, State, UNNUMBERED};

impl Rescue {
    pub(super) fn renew_access(&self, state: &mut State) {
        // The lost managers may have removed tokens, or used them up.
        state.tokens.clear();
        if self.is_from_map {
            return self.let_all_join(state);
        }
        let sds = state.sds.values().map(|sds| (sds.id.0, sds.incarnation.is_some()));
        let sdcs = state.sdcs.values().map(|sdc| (sdc.id.0, !sdc.address.is_empty()));
        let sdts = state.targets().values().map(|sdt| (sdt.id.0, sdt.has_joined));
        let daemons: Vec<(u64, bool)> = sds.chain(sdcs).chain(sdts).chain([(self.mdm.0, true)]).collect();
        (state.trust.certificates, state.trust.accepted_from) = Default::default();
        for (daemon, has_run) in daemons {
            let (known, revoked_before) = (self.log.end.trust.certificates.get(&daemon), self.revoked_before(daemon));
            if known.is_none() && !has_run && revoked_before == 0 {
                continue;
            }
            let mut holds = known.map_or_else(|| vec![UNNUMBERED], |given| given.holds.clone());
            holds.retain(|serial| serial.rotate_right(32) >= revoked_before);
            // The time 0 makes a renewal due at once. After it, only the new certificate is accepted.
            state
                .trust
                .certificates
                .insert(daemon, Given { holds, at_s: 0, turn: known.map_or(0, |given| given.turn) });
            // An earlier rescue may not have seen the daemon since.
            let earlier = self.log.end.trust.accepted_from.get(&daemon).copied();
            let unknown_from = earlier.unwrap_or(self.log.committed.ids.counter());
            state.trust.accepted_from.insert(daemon, unknown_from.max(revoked_before));
        }
    }

    /// The value of the id counter before which all certificates of the daemon are revoked.
    pub(super) fn revoked_before(&self, daemon: u64) -> u64 {
        let noted = [&self.state, &self.log.end].into_iter().filter_map(State::rescue_notes);
        noted.filter_map(|notes| notes.revoked_before.get(&daemon).copied()).max().unwrap_or_default()
    }

    /// The authority is new. The servers that were heard have certificates without numbers; all other daemons must join again.
    fn let_all_join(&self, state: &mut State) {
        let servers = state.sds.keys().filter(|sds| !self.told.contains_key(sds)).map(|sds| sds.0);
        let clients = state.sdcs.values().filter(|sdc| sdc.kind() != SdcKind::NvmeHost).map(|sdc| sdc.id.0);
        let targets = state.nvme.targets.keys().map(|sdt| sdt.0);
        state.join_status.extend(servers.chain(clients).chain(targets).map(|id| (id, JoinStatus::Reset)));
        if let Some(notes) = state.system.as_mut().and_then(|record| record.system.rescue_notes.as_mut()) {
            notes.revoked_before.clear();
        }
    }
}
