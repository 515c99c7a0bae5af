//! Protection of the data on its way to this server: the map decides, and nothing less is served.

use mdm_api::ids::SdcId;
use mdm_api::ticket::{Nonce, Ticket, TicketError, bind_proof, bound_proof, equal};
use sds_api::open::OpenRefusal;
use sds_api::seal::SealKeys;

use super::opening::code;
use crate::process::Process;

/// A client that proves who it is, so that its connection can be sealed.
#[derive(Clone, Copy, Debug)]
pub struct ClientBind<'a> {
    /// Who it says that it is.
    pub sdc: SdcId,
    /// The version of the data protocol that is spoken.
    pub version: u16,
    /// A ticket of its.
    pub ticket: &'a [u8],
    pub proof: &'a [u8; 32],
    /// The server's nonce.
    pub server_nonce: &'a Nonce,
    /// The client's nonce.
    pub client_nonce: &'a Nonce,
}

impl ClientBind<'_> {
    /// The keys of a client's connection, and this server's proof. A ticket that has run out is good enough: it opens nothing
    /// here, it only says who the client is.
    pub(crate) fn check(&self, process: &Process) -> Result<(SealKeys, [u8; 32]), (OpenRefusal, String)> {
        let other = |text: String| (OpenRefusal::Other, text);
        let key = |id| process.map().domain_key(id).cloned();
        let (ticket, secret) = Ticket::check(self.ticket, process.settings().system, 0, u64::MAX, key)
            .map_err(|error| (code(error), error.to_string()))?;
        let bearer = ticket.bearer(self.ticket);
        if bearer != self.sdc {
            return Err(other(format!("the ticket belongs to client {bearer}, not to {}", self.sdc)));
        }
        let (sds, server, client) = (process.sds(), self.server_nonce, self.client_nonce);
        if !equal(&bind_proof(&secret, self.ticket, sds, server, client), self.proof) {
            return Err(other(TicketError::BadProof.to_string()));
        }
        let keys = SealKeys::of_client(&secret, self.version, (self.sdc, sds), server, client);
        Ok((keys, bound_proof(&secret, self.ticket, sds, server, client)))
    }
}
