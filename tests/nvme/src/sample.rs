//! A small cluster map, for tests that drive the core of a target directly.

use std::net::Ipv4Addr;

use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::ids::{Guid, ProtectionDomainId, SdcId, SdtId, SystemId, VolumeId};
use mdm_api::map::{ClusterMap, MapDelta, MapObject};
use mdm_api::model::{AccessMode, Limits, Mapping, Sdc, System, Volume};
use mdm_api::nvme::{HostIps, HostSecrets, IpRole, Namespace, NvmeHost, Secret, Target, subsystem_nqn};
use sdc_nvme::host::Identity;

pub const SDT: SdtId = SdtId(2);
/// It has the volume as namespace 1, in generation 1.
pub const HOST_NQN: &str = "nqn.2026-01.example:plain";
pub const HOST_WITH_SECRET_NQN: &str = "nqn.2026-01.example:guarded";
pub const VOLUME_BYTES: u64 = 64 << 20;
const SYSTEM: SystemId = SystemId(1);

pub fn secret() -> Secret {
    Secret { hash: 1, key: vec![7; 32] }
}

pub fn identity(host_nqn: &str) -> Identity {
    Identity {
        host_nqn: host_nqn.to_owned(),
        host_id: [1; 16],
        subsystem_nqn: subsystem_nqn(SYSTEM),
        keep_alive_ms: 60_000,
    }
}

pub fn map() -> ClusterMap {
    map_with(&HostIps::Unknown)
}

/// The same with hosts that have these addresses.
pub fn map_with(ips: &HostIps) -> ClusterMap {
    let (plain, guarded, volume) = (SdcId(3), SdcId(4), VolumeId(5));
    let host = |id, nqn: &str| {
        let nvme = Some(NvmeHost { nqn: nqn.to_owned(), ips: ips.clone(), ..NvmeHost::default() });
        MapObject::Sdc(Sdc {
            id,
            guid: Guid::default(),
            name: None,
            address: String::new(),
            ip: None,
            nvme,
            is_replicator: false,
            zone: None,
        })
    };
    let changed = vec![
        MapObject::System(System {
            id: SYSTEM,
            name: "sample".to_owned(),
            rescue_notes: None,
            takes_batches: false,
            zones: Default::default(),
        }),
        MapObject::Sdt(Target {
            id: SDT,
            name: "sdt".to_owned(),
            protection_domain: ProtectionDomainId(6),
            ips: vec![(Ipv4Addr::LOCALHOST.into(), IpRole::default())],
            nvme_port: 4420,
            discovery_port: 0,
            first_controller: 1,
            has_joined: true,
            is_in_maintenance: false,
        }),
        host(plain, HOST_NQN),
        host(guarded, HOST_WITH_SECRET_NQN),
        MapObject::HostSecrets(HostSecrets {
            host: guarded,
            of_host: secret(),
            of_targets: Some(Secret { hash: 0, key: vec![8; 48] }),
        }),
        MapObject::Volume(Volume { id: volume, size_bytes: VOLUME_BYTES, ..Volume::default() }),
        MapObject::Namespace(Namespace { volume, nsid: 1, ..Namespace::default() }),
        MapObject::Mapping(Mapping {
            volume,
            sdc: plain,
            access: AccessMode::ReadWrite,
            is_limited: false,
            limits: Limits::default(),
            mapped: AttachGeneration(1),
            generation: AttachGeneration(1),
            opened_by: 0,
            fence_revision: Revision(1),
            fenced: true,
            revoked: false,
            job: None,
        }),
    ];
    let mut map = ClusterMap::default();
    map.apply(&MapDelta { from: Revision(0), to: Revision(1), changed, removed: Vec::new() })
        .expect("it follows the empty map");
    map
}
