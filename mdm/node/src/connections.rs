//! All control connections.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::control::PeerRole;

use crate::event::{Certificate, ConnectionId};
use crate::session::Session;

pub(crate) struct Connection {
    pub(crate) peer: PeerRole,
    /// The IP address that it comes from; empty if it is not known.
    host: String,
    pub(crate) session: Option<Session>,
    /// The project that its account was limited to at its last request.
    pub(crate) scope: Option<String>,
    /// What it showed in the handshake.
    pub(crate) certificate: Option<Certificate>,
    /// It was told why it ends.
    pub(crate) is_closing: bool,
}

impl Connection {
    /// Where it comes from.
    pub(crate) fn ip(&self) -> Option<&str> {
        Some(self.host.as_str()).filter(|host| !host.is_empty())
    }
}

#[derive(Default)]
pub(crate) struct Connections {
    all: BTreeMap<ConnectionId, Connection>,
    by_peer: BTreeSet<(PeerRole, ConnectionId)>,
}

impl Connections {
    pub(crate) fn insert(&mut self, id: ConnectionId, peer: PeerRole, host: String, certificate: Option<Certificate>) {
        let connection = Connection { peer, host, session: None, scope: None, certificate, is_closing: false };
        self.remove(id);
        self.by_peer.insert((peer, id));
        self.all.insert(id, connection);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.all.iter().map(|(id, connection)| (*id, connection))
    }

    /// True if that peer has a connection from there.
    pub(crate) fn is_there(&self, peer: PeerRole, ip: &str) -> bool {
        let mut own = self.by_peer.range((peer, ConnectionId(0))..=(peer, ConnectionId(u64::MAX)));
        own.any(|(_, id)| self.all[id].host == ip)
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<Connection> {
        self.all.remove(&id).inspect(|gone| _ = self.by_peer.remove(&(gone.peer, id)))
    }

    pub(crate) fn get(&self, id: ConnectionId) -> Option<&Connection> {
        self.all.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.all.get_mut(&id)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }
}
