//! One record of each kind, no two numbers alike, so that none can be taken for another.

use std::collections::BTreeMap;

use mdm_api::audit::{AuditLine, AuditObject};
use mdm_api::command::{Alert, Severity};
use mdm_api::comparison::{Comparison, Difference};
use mdm_api::config::PgConfig;
use mdm_api::epoch::{AttachGeneration, Epoch, Revision, SnapSeq, Term};
use mdm_api::event::Event;
use mdm_api::ids::{
    DeviceId, DeviceIncarnation, FaultSetId, Guid, KeyId, MdmId, PgId, ProcessIncarnation, ProtectionDomainId, SdcId,
    SdsId, StoragePoolId, SystemId, UserId, VolumeId, VtreeId,
};
use mdm_api::map::{MapKey, MapObject};
use mdm_api::model::{
    AccessMode, Device, DeviceState, DomainKey, FaultSet, Limits, Maintenance, Mapping, Mdm, MdmRole, Origin,
    ProtectionDomain, RebuildSpeed, Sdc, Sds, StoragePool, System, Transport, User, UserRole, Volume,
};
use mdm_api::recollection::{LayerReport, RescueNotes};
use mdm_api::slow::{SlowMark, SlowStage};

pub(super) const PG: PgId = PgId { pool: StoragePoolId(5), index: 7 };

pub(super) fn text(text: &str) -> String {
    text.to_owned()
}

pub(super) fn system() -> System {
    System {
        id: SystemId(0x0102_0304_0506_0708),
        name: text("system"),
        rescue_notes: None,
        takes_batches: false,
        zones: Default::default(),
    }
}

pub(super) fn mdm() -> Mdm {
    Mdm {
        id: MdmId(2),
        name: text("mdm1"),
        role: MdmRole::Manager,
        address: text("10.0.0.1:6611"),
        peer_address: text("10.0.0.1:9011"),
        store_id: 77,
        voter: true,
        zone: None,
    }
}

pub(super) fn domain() -> ProtectionDomain {
    ProtectionDomain {
        id: ProtectionDomainId(3),
        name: text("domain"),
        transport: Transport::Crc,
        settings: Default::default(),
    }
}

pub(super) fn fault_set() -> FaultSet {
    FaultSet { id: FaultSetId(4), name: text("set"), protection_domain: ProtectionDomainId(3) }
}

pub(super) fn pool() -> StoragePool {
    StoragePool {
        id: StoragePoolId(5),
        name: text("pool"),
        protection_domain: ProtectionDomainId(3),
        copies: 3,
        min_isr: 2,
        pg_count: 1024,
        placement_version: 1,
        speed: RebuildSpeed::Gentle,
        paused_until_s: None,
        comparing: None,
        media: Default::default(),
        discard_off: false,
        compression: Default::default(),
        undecided: None,
        layout: Default::default(),
        local: None,
        extra: Default::default(),
    }
}

pub(super) fn comparison() -> Comparison {
    let devices = (DeviceId(8), DeviceId(13));
    let difference = Difference { pg: PG, vtree: VtreeId(11), chunk: 12, snap_seq: SnapSeq(2), devices };
    Comparison { number: 1_700_000_000, ended_s: 1_700_000_060, skipped: 1, differences: vec![difference] }
}

pub(super) fn sds() -> Sds {
    Sds {
        id: SdsId(6),
        name: text("sds1"),
        protection_domain: ProtectionDomainId(3),
        fault_set: Some(FaultSetId(4)),
        addresses: vec![text("10.0.0.1:7072")],
        incarnation: Some(ProcessIncarnation(60)),
        connected: true,
        maintenance: None,
        rehearsal_s: None,
        address_roles: Default::default(),
        zone: None,
    }
}

pub(super) fn sds_in_maintenance() -> Sds {
    Sds { maintenance: Some(Maintenance { until_s: 1_700_003_600, protected: true }), ..sds() }
}

pub(super) const SLOW: SlowMark = SlowMark { stage: Some(SlowStage::Demoted), count: 2 };

pub(super) fn device() -> Device {
    Device {
        id: DeviceId(8),
        name: text("disk1"),
        sds: SdsId(6),
        pool: StoragePoolId(5),
        path: text("/dev/sdb"),
        incarnation: DeviceIncarnation(80),
        open_count: 81,
        opened_by: Some(ProcessIncarnation(60)),
        size_bytes: 1 << 40,
        state: DeviceState::Normal,
        suspect: true,
        error: Some(text("why")),
        stalled: false,
        slow: Default::default(),
        erase_by: None,
        wwn: String::new(),
        grow_to: None,
        erasure: None,
    }
}

pub(super) fn sdc() -> Sdc {
    Sdc {
        id: SdcId(9),
        guid: Guid([9; 16]),
        name: Some(text("host1")),
        address: text("10.0.0.9:0"),
        ip: None,
        nvme: None,
        is_replicator: false,
        zone: None,
    }
}

pub(super) fn volume() -> Volume {
    Volume {
        id: VolumeId(10),
        name: text("volume"),
        pool: StoragePoolId(5),
        vtree: VtreeId(11),
        size_bytes: 1 << 30,
        snap_seq: SnapSeq(12),
        ancestors: vec![],
        origin: None,
        cut: None,
        created_s: 1_700_000_000,
        removing: false,
        is_limited: false,
        last_snapshot: 0,
        job: None,
        project: None,
        labels: BTreeMap::from([(text("key"), text("value"))]),
        content_root: None,
        replica: None,
        is_thick: false,
        first_group: None,
        extra: Default::default(),
    }
}

pub(super) fn snapshot() -> Volume {
    Volume {
        ancestors: vec![SnapSeq(3 << 20)],
        origin: Some(Origin {
            volume: VolumeId(14),
            is_clone: true,
            is_read_only: true,
            taken: Revision(24),
            root: VolumeId(15),
        }),
        cut: Some(Revision(25)),
        ..volume()
    }
}

pub(super) fn limits() -> Limits {
    Limits { iops: 100, bandwidth_bytes_per_s: 1 << 20 }
}

pub(super) fn mapping() -> Mapping {
    Mapping {
        volume: VolumeId(10),
        sdc: SdcId(9),
        access: AccessMode::ReadWrite,
        is_limited: false,
        limits: limits(),
        mapped: AttachGeneration(20),
        generation: AttachGeneration(21),
        opened_by: 22,
        job: None,
        fence_revision: Revision(23),
        fenced: true,
        revoked: false,
    }
}

pub(super) fn pg() -> PgConfig {
    PgConfig {
        pg: PG,
        epoch: Epoch(31),
        term: Term(30),
        primary: Some(DeviceId(8)),
        primary_incarnation: ProcessIncarnation(60),
        isr: vec![DeviceId(8), DeviceId(13)],
        learners: vec![DeviceId(14)],
        previous_certified_dead: true,
        transfer_target: Some(DeviceId(13)),
        rest_given_up: false,
        extra: Default::default(),
    }
}

pub(super) fn key() -> DomainKey {
    DomainKey { id: KeyId(15), protection_domain: ProtectionDomainId(3), secret: [5; 32] }
}

pub(super) fn user() -> User {
    User { id: UserId(16), name: text("admin"), role: UserRole::SuperUser, project: None }
}

pub(super) fn audit_line() -> AuditLine {
    AuditLine {
        project: None,
        at_s: 1_700_000_000,
        account: text("admin"),
        address: text("10.0.0.9"),
        action: text("remove_volume"),
        objects: vec![AuditObject { kind: text("volume"), id: 10, name: text("volume") }],
        detail: text("detail"),
        refusal: text("why"),
        number: 0,
    }
}

pub(super) fn event() -> Event {
    let (code, object) = (text("sds_away"), text("SDS sds1"));
    let alert = Alert { severity: Severity::Warning, code, object, message: text("what"), remedy: text("do") };
    Event { number: 7, at_s: 1_700_000_000, is_over: false, alert }
}

pub(super) fn objects() -> Vec<MapObject> {
    vec![
        MapObject::System(system()),
        MapObject::Mdm(mdm()),
        MapObject::Mdm(Mdm { role: MdmRole::TieBreaker, ..mdm() }),
        MapObject::ProtectionDomain(domain()),
        MapObject::FaultSet(fault_set()),
        MapObject::StoragePool(pool()),
        MapObject::Sds(sds()),
        MapObject::Device(device()),
        MapObject::Device(Device { state: DeviceState::Adding, opened_by: None, error: None, ..device() }),
        MapObject::Device(Device { state: DeviceState::Failed, ..device() }),
        MapObject::Device(Device { state: DeviceState::Removing, ..device() }),
        MapObject::Sdc(sdc()),
        MapObject::Volume(volume()),
        MapObject::Mapping(mapping()),
        MapObject::Mapping(Mapping { access: AccessMode::ReadOnly, ..mapping() }),
        MapObject::Pg(pg()),
        MapObject::DomainKey(key()),
    ]
}

pub(super) fn keys() -> Vec<MapKey> {
    objects().iter().map(MapObject::key).collect()
}

pub(super) fn rescue_notes() -> RescueNotes {
    let mut notes = RescueNotes::default();
    notes.growing.insert(pool().id, (2, 2));
    notes.replaced.insert(DeviceId(14), device().id);
    notes.removing.insert(sds().id);
    notes.revoked_before.insert(sds().id.0, 92);
    (notes.last_removed_volume, notes.rescued_at) = (volume().id, Revision(1 << 30));
    notes
}

pub(super) fn layer_report() -> LayerReport {
    LayerReport { pool: pool().id, vtree: volume().vtree, snap_seq: SnapSeq(3), end_chunk: 64 }
}
