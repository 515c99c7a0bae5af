//! Admission of callers, and the certificates that daemons get.
//!
//! The number of a certificate is logged before the certificate is signed, so nobody holds one that the state does not know.
//! A daemon asks for its next one over its own connection, shows it, and from then on the one before is void: a copy of it
//! opens nothing. One that has expired is good for this question alone.

use mdm_api::control::{Joined, MdmAddress, PeerRole, Request, Response};
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::MdmId;
use mdm_api::limits::CERTIFICATE_S;
use mdm_core::command::LeaderCommand;
use mdm_core::state::UNNUMBERED;
use mdm_core::{Command, State};

use crate::action::{Action, SignOrder};
use crate::connections::Connection;
use crate::event::{Certificate, Clock, RequestKey};
use crate::node::Node;
use crate::proposals::Purpose;

/// Interval of the check for connected peers that are no longer admitted.
pub(crate) const CHECK_MS: u64 = 500;

/// The id of a daemon; `None` for those who have no certificate.
pub(crate) fn id_of(peer: PeerRole) -> Option<u64> {
    match peer {
        PeerRole::Mdm(id) => Some(id.0),
        PeerRole::Sds(id) => Some(id.0),
        PeerRole::Sdc(id) => Some(id.0),
        PeerRole::Sdt(id) => Some(id.0),
        PeerRole::Tool | PeerRole::Joiner => None,
    }
}

/// Refuses a daemon that is not part of the system, or whose certificate is not the one that it was given.
pub(crate) fn demand_part(state: &State, peer: PeerRole, certificate: Option<Certificate>) -> Result<(), CommandError> {
    let (kind, id, is_there) = match peer {
        PeerRole::Mdm(id) => ("metadata manager", id.0, state.mdms().contains_key(&id)),
        PeerRole::Sds(id) => ("data server", id.0, state.sds().contains_key(&id)),
        PeerRole::Sdc(id) => ("data client", id.0, state.sdcs().contains_key(&id)),
        PeerRole::Sdt(id) => ("NVMe target", id.0, state.targets().contains_key(&id)),
        PeerRole::Tool | PeerRole::Joiner => return Ok(()),
    };
    if !is_there && !state.was_given(id) {
        return Err(unknown_here(&format!("{kind} {id:016x}")));
    }
    if !is_there {
        let message = format!("The {kind} {id:016x} was removed from the system");
        return Err(CommandError::new(
            ErrorCode::PermissionDenied,
            message,
            "stop it; to use the host again, empty the daemon's data directory and join again",
        ));
    }
    if let Some(Certificate { serial, .. }) = certificate
        && !state.accepts_certificate(id, serial)
    {
        // This member missed the renewal. If it refused a leader for that, it could never catch up.
        if !state.was_given(serial) {
            return Err(unknown_here(&format!("the new certificate of {kind} {id:016x}")));
        }
        let message = format!("The certificate of {kind} {id:016x} was revoked: it was renewed or reset");
        let remedy = match peer {
            PeerRole::Sdt(_) => "if this host is a clone, stop it; otherwise join again",
            _ => {
                "if this host is a clone, stop it; otherwise run `scli sds reset` or `scli sdc reset`, then join again"
            }
        };
        return Err(CommandError::new(ErrorCode::PermissionDenied, message, remedy));
    }
    Ok(())
}

/// The refusal of a member whose state is behind.
fn unknown_here(what: &str) -> CommandError {
    let message = format!("This metadata manager does not know {what} yet");
    CommandError::new(ErrorCode::Unavailable, message, "try again in a moment, or use another metadata manager")
}

fn expired() -> CommandError {
    let message = "The certificate of this daemon has expired";
    CommandError::new(ErrorCode::Unavailable, message, "the daemon renews it automatically; try again in a moment")
}

impl Node {
    /// Whether a caller is let in. `is_member_port`: it called the port for the other members.
    pub fn demand_welcome(
        &self,
        peer: PeerRole,
        certificate: Option<Certificate>,
        is_member_port: bool,
    ) -> Result<(), CommandError> {
        let allowed = demand_part(&self.state, peer, certificate);
        match peer {
            // A member speaks to one that has yet to receive the state, and hands over after it was removed.
            PeerRole::Mdm(id) if is_member_port => allowed.or_else(|error| {
                let may_speak = error.code == ErrorCode::Unavailable
                    || !self.state.mdms().contains_key(&id) && self.raft.members().get(id).is_some();
                if may_speak { Ok(()) } else { Err(error) }
            }),
            _ => allowed,
        }
    }

    /// [`Self::demand_welcome`] has refused this caller.
    pub fn note_refusal(&mut self, now: Nanos, peer: PeerRole) {
        if let PeerRole::Mdm(mdm) = peer {
            self.observed.note_refused_manager(&self.state, mdm, now);
        }
    }

    /// Whether the caller may still send something; `request`: what, if it is one.
    pub(crate) fn demand_valid(
        &self,
        connection: &Connection,
        wall_s: u64,
        request: Option<&Request>,
    ) -> Result<(), CommandError> {
        demand_part(&self.state, connection.peer, connection.certificate)?;
        let is_renewal = matches!(request, Some(Request::CertificateHeld | Request::RenewCertificate { .. }));
        match connection.certificate {
            Some(certificate) if wall_s >= certificate.until_s && !is_renewal => Err(expired()),
            _ => Ok(()),
        }
    }

    /// Ends the connections of daemons that are not part of the system any more, or hold an older certificate.
    pub(crate) fn end_the_removed(&mut self, clock: Clock, out: &mut Vec<Action>) {
        if clock.now.ms_since(self.checked_at) < CHECK_MS {
            return;
        }
        self.checked_at = clock.now;
        let open = self.connections.iter().filter(|(_, connection)| !connection.is_closing);
        let ended = open.filter_map(|(id, connection)| {
            let error = demand_part(&self.state, connection.peer, connection.certificate).err()?;
            Some((id, error))
        });
        for (connection, error) in ended.collect::<Vec<_>>() {
            self.close(connection, error, out);
        }
    }

    /// Ends a connection with a reason.
    pub(crate) fn close(&mut self, connection: crate::event::ConnectionId, error: CommandError, out: &mut Vec<Action>) {
        if let Some(known) = self.connections.get_mut(connection) {
            known.is_closing = true;
        }
        out.push(Action::Close { connection, error });
    }

    /// A daemon that joins gets a certificate; whatever it had before is void.
    pub(crate) fn certify(
        &mut self,
        clock: Clock,
        key: RequestKey,
        role: PeerRole,
        csr_pem: String,
        out: &mut Vec<Action>,
    ) {
        if self.state.numbers_certificates() {
            self.give_certificate(clock, key, role, csr_pem, false);
        } else {
            self.sign(clock, key, role, UNNUMBERED, csr_pem, out);
        }
    }

    fn give_certificate(&mut self, clock: Clock, key: RequestKey, role: PeerRole, csr_pem: String, is_renewal: bool) {
        if let Some(daemon) = id_of(role) {
            let command = Command::Leader(LeaderCommand::GiveCertificate { daemon, is_renewal });
            self.propose(clock, 0, command, Purpose::Certificate { key, csr_pem, role });
        }
    }

    /// A daemon asks for its next certificate.
    pub(crate) fn renew_certificate(&mut self, clock: Clock, key: RequestKey, peer: PeerRole, csr_pem: String) {
        self.give_certificate(clock, key, peer, csr_pem, true);
    }

    /// A daemon shows what it holds.
    pub(crate) fn certificate_held(&mut self, clock: Clock, key: RequestKey, peer: PeerRole, out: &mut Vec<Action>) {
        let certificate = self.connections.get(key.connection).and_then(|connection| connection.certificate);
        let (Some(daemon), Some(certificate)) = (id_of(peer), certificate) else {
            self.answer_ok(key, Response::CertificateHeld { renew: false }, out);
            return;
        };
        if self.state.is_certificate_new(daemon, certificate.serial) {
            let command = Command::Leader(LeaderCommand::CertificateHeld { daemon, serial: certificate.serial });
            self.propose(clock, 0, command, Purpose::CertificateHeld(key));
        } else {
            let is_old = clock.wall_s.saturating_add(CERTIFICATE_S / 2) >= certificate.until_s;
            let renew = is_old || self.state.is_certificate_due(daemon, certificate.serial, clock.wall_s);
            self.observed.renewals.note(peer, renew, certificate.until_s, clock.now);
            self.answer_ok(key, Response::CertificateHeld { renew }, out);
        }
    }

    /// Orders an authority that is to follow the present one.
    pub(crate) fn make_authority(&self, key: RequestKey, request_id: u128, out: &mut Vec<Action>) {
        let Some(record) = self.state.system() else { return };
        out.push(Action::MakeAuthority {
            key,
            request_id,
            number: self.state.authorities() + 1,
            certificate_pem: record.authority_certificate_pem.clone(),
            key_pem: record.authority_key_pem.clone(),
        });
    }

    /// Orders the certificate whose number was logged.
    pub(crate) fn sign(
        &self,
        clock: Clock,
        key: RequestKey,
        role: PeerRole,
        serial: u64,
        csr_pem: String,
        out: &mut Vec<Action>,
    ) {
        let (Some(record), Some(id)) = (self.state.system(), id_of(role)) else { return };
        if self.connections.get(key.connection).is_none() {
            return;
        }
        let peers = match role {
            PeerRole::Mdm(_) => self.addresses(|mdm| mdm.peer_address.clone()),
            _ => Vec::new(),
        };
        out.push(Action::Sign(Box::new(SignOrder {
            key,
            authority_certificate_pem: record.authority_certificate_pem.clone(),
            authority_key_pem: record.authority_key_pem.clone(),
            authority_cross_pem: self.state.authority_cross_pem().to_owned(),
            csr_pem,
            is_replicator: matches!(role, PeerRole::Sdc(sdc) if self.state.is_replicator(sdc)),
            role,
            serial,
            until_s: clock.wall_s.saturating_add(CERTIFICATE_S),
            joined: Joined {
                system: self.system,
                id,
                certificate_pem: String::new(),
                authority_pem: self.state.trusted_authorities_pem(),
                members: self.addresses(|mdm| mdm.address.clone()),
                peers,
            },
        })));
    }

    pub(crate) fn addresses(&self, address: impl Fn(&mdm_api::model::Mdm) -> String) -> Vec<MdmAddress> {
        self.state.mdms().values().map(|mdm| MdmAddress { id: mdm.id, address: address(mdm) }).collect()
    }

    /// True if that member was removed, and takes no part in the group any more.
    pub fn is_removed(&self, mdm: MdmId) -> bool {
        self.demand_welcome(PeerRole::Mdm(mdm), None, true).is_err()
    }
}
