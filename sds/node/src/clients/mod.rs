//! Client connections, the volumes open on them, and their requests that are under way.

pub(crate) mod handle;
mod opening;
pub(crate) mod transport;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, VolumeId};
use mdm_api::map::ClusterMap;
use sds_api::client::{ClientError, ClientRequest};
use sds_api::entry::WriteIdentity;
use sds_api::id_table::IdTable;

use self::handle::{Handle, Rights};
use crate::counters::OperationKind;
use crate::event::ClientOpen;
use crate::limits::{REQUESTS_PER_CLIENT_MAX, WAITING_OPENS_MAX};

/// A request that a replica has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InFlight {
    pub(crate) volume: VolumeId,
    pub(crate) pg: PgId,
    pub(crate) device: DeviceId,
    pub(crate) kind: OperationKind,
    pub(crate) bytes: u32,
    pub(crate) since: Nanos,
    pub(crate) is_at_secondary: bool,
}

#[derive(Default)]
struct Client {
    handles: BTreeMap<u32, Handle>,
    next_handle: u32,
    in_flight: IdTable<InFlight>,
}

#[derive(Default)]
pub(crate) struct Clients {
    all: BTreeMap<u64, Client>,
    waiting: Vec<(Nanos, ClientOpen)>,
    requests: usize,
    /// A refused ticket is not logged again before this.
    next_warning: Nanos,
}

/// A request that its client may make.
pub(crate) struct Permitted {
    pub(crate) volume: VolumeId,
    pub(crate) rights: Rights,
    pub(crate) identity: Option<WriteIdentity>,
}

impl Clients {
    /// Checks a request against the map of this moment (I17, I18).
    #[inline(always)]
    pub(crate) fn permit(
        &mut self,
        map: &ClusterMap,
        connection: u64,
        request: &ClientRequest,
    ) -> Result<Permitted, ClientError> {
        let client = self.all.get_mut(&connection).ok_or(ClientError::UnknownHandle)?;
        let handle = client.handles.get_mut(&request.handle).ok_or(ClientError::UnknownHandle)?;
        if client.in_flight.len() >= REQUESTS_PER_CLIENT_MAX {
            return Err(ClientError::Retry);
        }
        let rights = handle.rights(map)?;
        rights.check(request)?;
        Ok(Permitted { volume: handle.volume, rights, identity: handle.identity(&request.operation) })
    }

    pub(crate) fn identity_of(&self, connection: u64, request: &ClientRequest) -> Option<WriteIdentity> {
        self.all.get(&connection)?.handles.get(&request.handle)?.identity(&request.operation)
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn handles(&self) -> usize {
        self.all.values().map(|client| client.handles.len()).sum()
    }

    /// Requests that replicas have.
    pub(crate) fn requests(&self) -> usize {
        self.requests
    }

    pub(crate) fn close_handle(&mut self, connection: u64, handle: u32) {
        if let Some(client) = self.all.get_mut(&connection) {
            client.handles.remove(&handle);
        }
    }

    /// Forgets a connection. Gives the replicas that have requests of it.
    pub(crate) fn gone(&mut self, connection: u64) -> BTreeSet<(PgId, DeviceId)> {
        self.waiting.retain(|(_, open)| open.connection != connection);
        let Some(client) = self.all.remove(&connection) else { return BTreeSet::new() };
        self.requests -= client.in_flight.len();
        client.in_flight.values().map(|request| (request.pg, request.device)).collect()
    }

    /// A replica gets the request. `false`: its tag is in use.
    pub(crate) fn began(&mut self, connection: u64, tag: u64, request: InFlight) -> bool {
        let Some(client) = self.all.get_mut(&connection) else { return false };
        if client.in_flight.get(tag).is_some() {
            return false;
        }
        client.in_flight.insert(tag, request);
        self.requests += 1;
        true
    }

    /// A replica has answered. `None`: nobody waits for it any more.
    pub(crate) fn ended(&mut self, connection: u64, tag: u64) -> Option<InFlight> {
        let request = self.all.get_mut(&connection)?.in_flight.remove(tag)?;
        self.requests -= 1;
        Some(request)
    }

    /// The requests that a replica has: connection and tag.
    pub(crate) fn held_by(&self, pg: PgId, device: DeviceId) -> Vec<(u64, u64)> {
        let of = |request: &InFlight| request.pg == pg && request.device == device;
        let tags = |(connection, client): (&u64, &Client)| -> Vec<(u64, u64)> {
            client.in_flight.iter().filter(|(_, r)| of(r)).map(|(tag, _)| (*connection, tag)).collect()
        };
        self.all.iter().flat_map(tags).collect()
    }

    /// Panics unless the requests under way are counted right, and each is at a replica that exists.
    pub(crate) fn check_invariants(&self, has_replica: impl Fn(PgId, DeviceId) -> bool) {
        let in_flight = || self.all.values().flat_map(|client| client.in_flight.values());
        assert_eq!(self.requests, in_flight().count(), "the count of the clients' requests");
        assert!(
            in_flight().all(|request| has_replica(request.pg, request.device)),
            "a request waits for a replica that has ended"
        );
        assert!(self.waiting.len() <= WAITING_OPENS_MAX, "the openings that wait for the map");
    }
}
