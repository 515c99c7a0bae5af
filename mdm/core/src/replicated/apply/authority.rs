//! Certificates of daemons, and the authority that signs them.

use mdm_api::command::{CommandResult, NewAuthority};
use mdm_api::error::ErrorCode;

use super::{Context, done, object, refuse};
use crate::replicated::state::{Given, State, UNNUMBERED};

impl State {
    /// A number for a daemon's next certificate. `is_renewal`: the one in use stays until the next one is shown; otherwise
    /// it joins, and whatever it had is void.
    pub(super) fn give_certificate(&mut self, daemon: u64, is_renewal: bool, context: &Context<'_>) -> CommandResult {
        if !self.has_daemon(daemon) {
            return refuse(
                ErrorCode::NotFound,
                "The daemon has been removed from the system",
                "add it again, then join",
            );
        }
        let in_use = match self.trust.certificates.get(&daemon) {
            _ if !is_renewal => None,
            None => Some(UNNUMBERED),
            Some(given) if given.holds.is_empty() => match self.trust.accepted_from.get(&daemon) {
                // It has joined again through managers that were lost. The first accepted number stands for its certificate.
                Some(from) => Some(from.rotate_left(32)),
                None => return refuse(ErrorCode::Stale, "The certificate of this daemon was revoked", "join again"),
            },
            Some(given) => given.holds.first().copied(),
        };
        if !is_renewal && self.trust.certificates.contains_key(&daemon) {
            self.void_certificates(daemon);
        }
        let serial = self.ids.allocate();
        let holds = in_use.into_iter().chain([serial]).collect();
        self.trust.certificates.insert(daemon, Given { holds, at_s: context.at_s, turn: self.trust.turn });
        object(serial)
    }

    /// The daemon has shown a certificate: the ones before it are void.
    pub(super) fn certificate_held(&mut self, daemon: u64, serial: u64) -> CommandResult {
        if let Some(given) = self.trust.certificates.get_mut(&daemon).filter(|given| given.holds.contains(&serial)) {
            given.holds = vec![serial];
            self.trust.accepted_from.remove(&daemon);
        }
        done()
    }

    /// No certificate of the daemon is accepted until it has joined again.
    pub(super) fn void_certificates(&mut self, daemon: u64) {
        let given = self.trust.certificates.entry(daemon).or_default();
        given.holds.clear();
        self.trust.accepted_from.remove(&daemon);
        self.note_revocation(daemon);
    }

    /// The daemon is gone, and its certificates with it.
    pub(super) fn forget_certificates(&mut self, daemon: u64) {
        self.trust.certificates.remove(&daemon);
        self.trust.accepted_from.remove(&daemon);
        self.forget_revocation(daemon);
    }

    fn has_daemon(&self, id: u64) -> bool {
        let is = |other: u64| other == id;
        self.mdms.keys().any(|mdm| is(mdm.0))
            || self.sds.keys().any(|sds| is(sds.0))
            || self.sdcs.keys().any(|sdc| is(sdc.0))
            || self.targets().keys().any(|sdt| is(sdt.0))
    }

    /// Another authority signs from here on. The one before stays trusted until every daemon has a new certificate.
    pub(super) fn rotate_authority(&mut self, authority: Option<&NewAuthority>) -> CommandResult {
        let next = self.authorities() + 1;
        let Some(authority) = authority.filter(|authority| authority.number == next) else {
            return refuse(
                ErrorCode::Stale,
                "The certificate authority was replaced while this command was running",
                "see `scli alert list`",
            );
        };
        if self.trust.former_pem.is_some() {
            return refuse(
                ErrorCode::WrongState,
                "The certificate authority is already being replaced",
                "`scli alert list` shows which daemons are missing",
            );
        }
        let Some(record) = &mut self.system else { return done() };
        let former = std::mem::replace(&mut record.authority_certificate_pem, authority.certificate_pem.clone());
        record.authority_key_pem.clone_from(&authority.key_pem);
        self.trust.former_pem = Some(former);
        self.trust.cross_pem.clone_from(&authority.cross_pem);
        self.trust.authorities = next;
        self.trust.turn += 1;
        done()
    }

    /// The former authority is trusted no more.
    pub(super) fn drop_former_authority(&mut self) -> CommandResult {
        if self.trust.former_pem.take().is_none() {
            return refuse(ErrorCode::WrongState, "No previous CA is trusted any more", "no action is needed");
        }
        self.trust.turn += 1;
        done()
    }

    /// Every daemon has a certificate of the present authority.
    pub(super) fn authority_rotated(&mut self) -> CommandResult {
        match self.awaited_for_authority() {
            Some(awaited) if awaited.is_empty() => self.drop_former_authority(),
            _ => done(),
        }
    }
}
