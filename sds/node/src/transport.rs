//! Protection of the data on its way to this server: the map decides, and nothing less is served.

use mdm_api::ids::SdcId;
use mdm_api::model::Transport;
use mdm_api::ticket::{Nonce, Ticket, TicketError, bind_proof, bound_proof, equal};
use sds_api::open::{OpenRefusal, admit};
use sds_api::seal::SealKeys;

use crate::clients::code;
use crate::node::Node;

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

impl Node {
    /// What the map wants of connections to this server; `None` while the map does not know it.
    pub fn transport(&self) -> Option<Transport> {
        self.map.transport(self.settings.sds)
    }

    /// Whether a connection with this protection may carry data; if not, why, for people.
    pub fn admits(&self, offered: Transport) -> Result<(), String> {
        admit(self.transport().ok_or("this server is missing from its cluster map")?, offered)
    }

    /// The keys of a client's connection, and this server's proof. A ticket that has run out is good enough: it opens nothing
    /// here, it only says who the client is.
    pub fn bind(&self, bind: &ClientBind<'_>) -> Result<(SealKeys, [u8; 32]), (OpenRefusal, String)> {
        let other = |text: String| (OpenRefusal::Other, text);
        let key = |id| self.map.domain_key(id).cloned();
        let (ticket, secret) = Ticket::check(bind.ticket, self.settings.system, 0, u64::MAX, key)
            .map_err(|error| (code(error), error.to_string()))?;
        let bearer = ticket.bearer(bind.ticket);
        if bearer != bind.sdc {
            return Err(other(format!("the ticket belongs to client {bearer}, not to {}", bind.sdc)));
        }
        let (sds, server, client) = (self.settings.sds, bind.server_nonce, bind.client_nonce);
        if !equal(&bind_proof(&secret, bind.ticket, sds, server, client), bind.proof) {
            return Err(other(TicketError::BadProof.to_string()));
        }
        let keys = SealKeys::of_client(&secret, bind.version, (bind.sdc, sds), server, client);
        Ok((keys, bound_proof(&secret, bind.ticket, sds, server, client)))
    }
}
