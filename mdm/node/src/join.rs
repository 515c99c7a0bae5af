//! Joining: a host shows a join token's secret and gets a certificate, signed by the system's authority.
//!
//! The record comes first, the certificate after it is committed: nobody holds a certificate for an id that may be given
//! to another. Asked again after a lost answer, the same host finds its record and gets a new certificate for it.

use mdm_api::control::{JoinRole, PeerRole, Request};
use mdm_api::invite::TokenOrder;
use mdm_core::command::LeaderCommand;
use mdm_core::{Command, admit};

use crate::action::Action;
use crate::event::{Clock, RequestKey};
use crate::node::Node;
use crate::proposals::{JoinKind, Purpose};
use crate::session::{join_secret_hash, new_join_secret};

impl Node {
    pub(crate) fn join_request(
        &mut self,
        clock: Clock,
        key: RequestKey,
        role: JoinRole,
        secret: &str,
        csr_pem: String,
        out: &mut Vec<Action>,
    ) {
        let token = join_secret_hash(secret);
        let is_invited = self.state.check_join(&token, &role, clock.wall_s).and_then(|()| admit::joining(&role));
        let allowed = is_invited.and_then(|()| match &role {
            JoinRole::Sds { name } => match self.state.sds_by_name(name).map(|sds| sds.id) {
                Some(sds) => self.demand_absent(clock.now, PeerRole::Sds(sds)),
                None => Ok(()),
            },
            JoinRole::Sdc { guid, .. } | JoinRole::Replicator { guid, .. } => {
                match self.state.sdc_by_guid(*guid).map(|sdc| sdc.id) {
                    Some(sdc) => self.demand_other_place(clock.now, key, PeerRole::Sdc(sdc)),
                    None => Ok(()),
                }
            }
            JoinRole::Mdm { .. } | JoinRole::Sdt { .. } => Ok(()),
        });
        let kind = JoinKind::of(&role);
        let command = Command::Leader(LeaderCommand::Join { token, role });
        match allowed {
            Ok(()) => self.propose(clock, 0, command, Purpose::Join { key, csr_pem, kind }),
            Err(error) => {
                self.notify(clock, key, None, "join", Some(&error), out);
                self.answer(key, Err(error), out);
            }
        }
    }

    /// Creates a join token for an authorised caller.
    pub(crate) fn new_join_token(&mut self, clock: Clock, key: RequestKey, order: TokenOrder, out: &mut Vec<Action>) {
        let secret = new_join_secret(&clock.seed);
        let made_by = self.by(key.connection).map(|by| by.account).unwrap_or_default();
        let token = admit::join_token(&self.state, order.clone(), join_secret_hash(&secret), made_by, clock.wall_s);
        match token {
            Ok(token) => {
                let command = Command::Leader(LeaderCommand::AddJoinToken(token));
                self.propose(clock, 0, command, Purpose::JoinToken { key, secret });
            }
            Err(error) => self.deny(clock, key, &Request::NewJoinToken(order), error, out),
        }
    }

    pub(crate) fn give_join_token(&self, key: RequestKey, secret: String, out: &mut Vec<Action>) {
        let Some(record) = self.state.system() else { return };
        if self.connections.get(key.connection).is_some() {
            out.push(Action::JoinToken {
                key,
                secret,
                authority_certificate_pem: record.authority_certificate_pem.clone(),
                members: self.addresses(|mdm| mdm.address.clone()),
            });
        }
    }
}
