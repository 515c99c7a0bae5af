//! Peers: the systems with which this one replicates.

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::epoch::Revision;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{PeerId, SystemId};
use mdm_api::map::MapKey;
use mdm_api::replication::{ADDRESSES_MAX, AUTHORITY_BYTES_MAX, PEERS_MAX, Peer};

use crate::replicated::apply::name::{check_address, check_name, in_use};
use crate::replicated::apply::{object, refuse};
use crate::replicated::names::named;
use crate::replicated::state::State;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";

impl State {
    pub(super) fn add_peer(
        &mut self,
        name: &str,
        addresses: &[String],
        authority_pem: &str,
        pool: Option<&ObjectRef>,
    ) -> CommandResult {
        check_name(name)?;
        if self.replication.peers.values().any(|peer| peer.name == name) {
            return in_use("peer", name);
        }
        self.check_count("peers", self.replication.peers.len(), PEERS_MAX, PEERS_MAX)?;
        check_addresses(addresses)?;
        self.check_authority(None, authority_pem)?;
        let pool = self.find_pool_or_only(pool, |_| true)?.id;
        let id = PeerId(self.ids.allocate());
        let (name, addresses, authority_pem) = (name.to_owned(), addresses.to_vec(), authority_pem.to_owned());
        self.put_peer(Peer { id, name, addresses, authority_pem, pool, ..Peer::default() });
        object(id.0)
    }

    pub(super) fn set_peer(
        &mut self,
        peer: &ObjectRef,
        addresses: &[String],
        authority_pem: Option<&str>,
        pool: Option<&ObjectRef>,
    ) -> CommandResult {
        let mut peer = self.find_peer(peer)?.clone();
        let id = peer.id;
        if !addresses.is_empty() {
            check_addresses(addresses)?;
            peer.addresses = addresses.to_vec();
        }
        if let Some(pool) = pool {
            peer.pool = self.find_pool(pool)?.id;
        }
        if let Some(authority_pem) = authority_pem {
            self.check_authority(Some(id), authority_pem)?;
            (peer.authority_pem, peer.system) = (authority_pem.to_owned(), None);
            // It may be a new system, whose versions start lower.
            self.edit_groups(
                |_, group| group.peer == id,
                |_, group| group.heard.iter_mut().for_each(|own| own.version = Revision(0)),
            );
        }
        self.put_peer(peer);
        object(id.0)
    }

    pub(super) fn remove_peer(&mut self, peer: &ObjectRef) -> CommandResult {
        let Peer { id, name, .. } = self.find_peer(peer)?;
        let groups = named(self.groups().values().filter(|group| group.peer == *id).map(|group| &group.name));
        if !groups.is_empty() {
            let message = format!("Peer '{name}' has the replication groups {groups}");
            return refuse(ErrorCode::WrongState, message, "remove them first with `scli replication remove`");
        }
        let id = *id;
        self.replication.peers.remove(&id);
        self.add_tombstone(MapKey::Peer(id));
        object(id.0)
    }

    /// A peer that the former authority vouches for announces its next one.
    pub(super) fn identify_peer(
        &mut self,
        id: PeerId,
        system: SystemId,
        authority_pem: &str,
    ) -> Result<(), CommandError> {
        self.check_authority(Some(id), authority_pem)?;
        let Some(known) = self.replication.peers.get(&id) else { return Ok(()) };
        let peer = Peer { system: Some(system), authority_pem: authority_pem.to_owned(), ..known.clone() };
        if peer != *known {
            self.put_peer(peer);
        }
        Ok(())
    }

    pub(super) fn put_peer(&mut self, peer: Peer) {
        self.touch(MapKey::Peer(peer.id));
        self.replication.peers.insert(peer.id, peer);
    }

    /// A replicator tells its peers apart by their authorities, so no two may share one.
    fn check_authority(&self, own: Option<PeerId>, pem: &str) -> Result<(), CommandError> {
        let remedy = "use the output of `scli peer authority` in the other system";
        if !pem.starts_with(BEGIN) || pem.len() > AUTHORITY_BYTES_MAX || !pem.is_ascii() || pem.contains("PRIVATE KEY")
        {
            return refuse(ErrorCode::InvalidArgument, "This is not the certificate of an authority", remedy);
        }
        let certificates =
            |pem: &str| Vec::from_iter(pem.split(BEGIN).skip(1).map(|one| one.split_whitespace().collect::<String>()));
        let given = certificates(pem);
        let shares_one = |other: &str| certificates(other).iter().any(|one| given.contains(one));
        if shares_one(&self.trusted_authorities_pem()) {
            return refuse(ErrorCode::InvalidArgument, "This is the certificate of this system", remedy);
        }
        match self.replication.peers.values().find(|peer| Some(peer.id) != own && shares_one(&peer.authority_pem)) {
            Some(peer) => {
                refuse(ErrorCode::NameInUse, format!("This is the certificate of the peer '{}'", peer.name), remedy)
            }
            None => Ok(()),
        }
    }
}

fn check_addresses(addresses: &[String]) -> Result<(), CommandError> {
    if !(1..=ADDRESSES_MAX).contains(&addresses.len()) {
        let message = format!("A peer cannot have {} addresses", addresses.len());
        return refuse(ErrorCode::InvalidArgument, message, format!("give 1 to {ADDRESSES_MAX}"));
    }
    addresses.iter().try_for_each(|address| check_address(address))
}
