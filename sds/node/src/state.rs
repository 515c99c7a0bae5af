//! The owners of a server's state, and the rules that concern more than one of them. Tasks and reports read it.

use std::cell::LazyCell;

use mdm_api::epoch::{Nanos, SnapSeq};
use mdm_api::ids::{DeviceId, ProcessIncarnation, SdsId, VolumeId, VtreeId};
use mdm_api::map::{ClusterMap, MapKey, MapObject};
use mdm_api::model::{System, Volume};
use sds_api::block::LayerKey;
use sds_api::client::{ClientError, ClientOperation, ClientRequest};
use sds_api::entry::WriteIdentity;
use sds_replica::MemberLocation;
use sds_store::store::Store;

use crate::clients::handle::is_change;
use crate::clients::{Clients, Permitted};
use crate::devices::Devices;
use crate::event::Settings;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::read_grants::ReadGrants;
use crate::peers::Peers;
use crate::process::Process;
use crate::volumes::Volumes;

pub(crate) struct State {
    pub(crate) process: Process,
    pub(crate) volumes: Volumes,
    pub(crate) devices: Devices,
    pub(crate) groups: Groups,
    pub(crate) read_grants: ReadGrants,
    pub(crate) peers: Peers,
    pub(crate) clients: Clients,
}

/// A request that may be carried out.
pub(crate) struct Admitted {
    pub(crate) volume: VolumeId,
    pub(crate) device: DeviceId,
    pub(crate) is_at_secondary: bool,
    pub(crate) layer: LayerKey,
    pub(crate) since: Option<SnapSeq>,
    pub(crate) identity: Option<WriteIdentity>,
}

impl State {
    pub(crate) fn new(settings: Settings) -> Self {
        let (volumes, devices, groups, read_grants, peers, clients) = Default::default();
        Self { process: Process::new(settings), volumes, devices, groups, read_grants, peers, clients }
    }

    pub(crate) fn now(&self) -> Nanos {
        self.process.now()
    }

    pub(crate) fn map(&self) -> &ClusterMap {
        self.process.map()
    }

    /// Checks every right that a request needs against the map of this moment, and finds the replica that serves it. The bytes of a
    /// write are verified by the replica, once.
    #[inline(always)]
    pub(crate) fn admit(&mut self, connection: u64, request: &ClientRequest) -> Result<Admitted, ClientError> {
        let Permitted { volume, rights, identity } = self.clients.permit(self.process.map(), connection, request)?;
        let now = self.now();
        if is_change(&request.operation) && self.volumes.is_held(now, rights.cut)
            || self.read_grants.holds_back(now, rights.vtree)
        {
            return Err(ClientError::Retry);
        }
        let (layer, since) =
            (LayerKey { chunk: request.chunk, snap_seq: rights.snap_seq }, self.compared_with(request)?);
        let (device, is_at_secondary) = match self.groups.leader(&self.process, request) {
            Ok(device) => (device, false),
            Err(error) => {
                (self.read_grants.secondary(&self.process, &mut self.groups, request).unwrap_or(Err(error))?, true)
            }
        };
        // Such an entry would hold up its group, and with it the drops that free records.
        let lacks_record = |store: &Store| !store.accepts_zeros(layer);
        if matches!(request.operation, ClientOperation::Zero { .. })
            && self.devices.store(device).is_some_and(lacks_record)
        {
            return Err(ClientError::Retry);
        }
        Ok(Admitted { volume, device, is_at_secondary, layer, since, identity })
    }

    /// The layer that a volume is compared with: of another one that shares layers with it, for as long as that is there.
    fn compared_with(&self, request: &ClientRequest) -> Result<Option<SnapSeq>, ClientError> {
        let (ClientOperation::Status { since: Some(since), .. } | ClientOperation::Changed { since: Some(since), .. }) =
            request.operation
        else {
            return Ok(None);
        };
        let is_relative = |other: &&Volume| !other.removing && other.vtree == request.chunk.vtree;
        let other = self.map().volume(since).filter(is_relative).ok_or(ClientError::OutOfRange)?;
        Ok(Some(other.snap_seq))
    }

    /// True while a secondary elsewhere may serve reads by an older map. No layer may be merged or dropped meanwhile (I28).
    pub(crate) fn has_reader_behind(&self) -> bool {
        self.read_grants.has_reader_behind(self.now())
    }

    pub(crate) fn is_usable(&self, device: DeviceId) -> bool {
        self.devices.is_usable(&self.process, device)
    }

    /// True if the map has a volume of the tree.
    pub(crate) fn has_tree(&self, vtree: VtreeId) -> bool {
        self.volumes.of_tree(self.map(), vtree).next().is_some()
    }

    /// True if the tree has no volume, and its removal is on record (I46).
    pub(crate) fn is_tree_removed(&self, vtree: VtreeId) -> bool {
        let Some(MapObject::System(System { rescue_notes: Some(notes), .. })) = self.map().object(MapKey::System)
        else {
            return false;
        };
        !self.has_tree(vtree) && notes.is_removed(vtree, self.map().revision(), self.volumes.newest())
    }

    /// True if a thick volume writes to the layer.
    pub(crate) fn is_thick_layer(&self, layer: LayerKey) -> bool {
        self.groups.context().is_some_and(|context| context.credits.is_thick(layer))
    }

    /// True if the layer must not be coded.
    pub(crate) fn stays_mirrored(&self, layer: LayerKey) -> bool {
        self.is_thick_layer(layer) || self.volumes.is_excluded(layer.chunk.vtree)
    }

    /// The process that holds the devices of a server: this one, or the one at the other end of the connection.
    pub(crate) fn process_of(&self, server: SdsId) -> Option<ProcessIncarnation> {
        if server == self.process.sds() { self.process.incarnation() } else { self.peers.process(server) }
    }

    /// Servers that cannot be reached, of those that share a group or its shards with this one: others want no connection.
    pub(crate) fn unreachable_servers(&self, now: Nanos) -> Vec<SdsId> {
        let is_held = |member: &MemberLocation| {
            self.process.map().device(member.device).is_some_and(|device| device.opened_by == Some(member.incarnation))
        };
        let holds_member = |sds: &SdsId| {
            let groups = self.groups.shared_with(*sds).filter_map(|(pg, device)| self.groups.get(pg, device));
            groups.flat_map(Group::locations).any(|member| member.server == *sds && is_held(member))
        };
        let coding = LazyCell::new(|| self.process.coding_servers());
        let shares_shards =
            |sds: &SdsId| self.process.map().sds(*sds).is_some_and(|own| own.connected) && coding.contains(sds);
        self.peers
            .silent(now)
            .filter(|sds| self.peers.fails_its_probe(*sds) || holds_member(sds) || shares_shards(sds))
            .collect()
    }

    /// Panics if an owner's state is wrong, or two owners disagree.
    pub(crate) fn check_invariants(&self) {
        self.devices.check_invariants();
        self.groups.check_invariants();
        self.clients.check_invariants(|pg, device| self.groups.get(pg, device).is_some());
        assert_eq!(
            self.process.has_begun(),
            self.groups.context().is_some(),
            "replicas act once the process has begun"
        );
        for (pg, device, _) in self.groups.iter() {
            assert!(
                self.devices.open(device).is_some(),
                "group {pg} has a replica on device {device}, which is not open"
            );
        }
        if let Some(context) = self.groups.context() {
            assert_eq!(context.background.connected, self.peers.connected(), "the connections that replicas know of");
        }
    }
}
