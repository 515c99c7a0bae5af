//! The structures that hosts read: Identify data and log pages. The comments give NVMe's names of the fields.

use mdm_api::ids::{SdcId, SystemId, VolumeId};
use mdm_api::map::ClusterMap;
use mdm_api::nvme::{
    ADDRESSES_MAX, CONTROLLERS_PER_TARGET, NSID_MAX, VOLUMES_PER_HOST_MAX, nguid, rank, subsystem_nqn,
};
use mdm_api::release;

use super::controller::Controller;
use super::paths::{Path, PathKey};
use crate::command::opcode;
use crate::host::NEW_CONTROLLER;
use crate::limits::{CAPSULE_DATA_BYTES_MAX, DISCARD_BYTES_MAX, QUEUE_DEPTH_MAX, SECTOR_BYTES, TRANSFER_BYTES_MAX};
use crate::page::Page;

pub(super) const IDENTIFY_BYTES: usize = 4096;
/// NVMe 1.4.
pub(super) const VERSION: u32 = 0x0001_0400;
/// Rules of udev match this, so it must never change.
const MODEL: &str = "Ashlar";
const DISCOVERY_ENTRY_BYTES: usize = 1024;

pub(super) fn controller(system: SystemId, id: u16, controller: &Controller) -> Vec<u8> {
    let common = Page::new(IDENTIFY_BYTES)
        .padded(4, 20, &system.to_string()) // SN
        .padded(24, 40, MODEL) // MN
        .padded(64, 8, release::VERSION) // FR
        .u16(78, id) // CNTLID
        .u32(80, VERSION) // VER
        .u16(320, 10) // KAS: 1 s
        .u16(514, QUEUE_DEPTH_MAX) // MAXCMD
        .u32(536, 0x0010_0001) // SGLS: descriptors, with offsets in capsules
        .bytes(768, controller.subsystem_nqn.as_bytes()); // SUBNQN
    if controller.is_discovery {
        // MDTS: 256 KiB, OAES: changes of the log, CNTRLTYPE, LPA: offsets in logs
        return common.u8(77, 6).u32(92, 1 << 31).u8(111, 2).u8(261, 0x04).finish();
    }
    common
        .u8(76, 0x0b) // CMIC: several ports and controllers, ANA
        .u8(77, (TRANSFER_BYTES_MAX / 4096).ilog2() as u8) // MDTS
        .u32(92, 0x900) // OAES: changes of namespaces and ANA states
        .u32(96, 1) // CTRATT: host ids of 128 bits
        .u8(111, 1) // CNTRLTYPE
        .u8(258, 3) // ACL. AERL stays 0: proofs need one event request at a time
        .u8(260, 0x03) // FRMW: one slot, read-only
        .u8(261, 0x06) // LPA: effects, offsets in logs
        .u8(342, 10) // ANATT
        .u8(343, 0x47) // ANACAP: three states, and groups never change
        .u32(344, NSID_MAX) // ANAGRPMAX
        .u32(348, VOLUMES_PER_HOST_MAX as u32) // NANAGRPID
        .bytes(512, &[0x66, 0x44]) // SQES, CQES
        .u32(516, NSID_MAX) // NN
        .u16(520, 0x2d) // ONCS: compare, discard, zeros, reservations
        .u16(522, 1) // FUSES
        .u8(525, 0x07) // VWC. Answered writes are durable, but hosts must send flushes to learn of failed ones
        .u32(540, VOLUMES_PER_HOST_MAX as u32) // MNAN
        .u32(1792, (64 + CAPSULE_DATA_BYTES_MAX as u32) / 16) // IOCCSZ
        .u32(1796, 1) // IORCSZ
        .u8(1803, 1) // MSDBD
        .finish()
}

pub(super) fn command_limits() -> Vec<u8> {
    // WZSL: 32 MiB, DMRL, DMRSL
    Page::new(8).u8(1, 13).u8(3, 255).u32(4, (DISCARD_BYTES_MAX / SECTOR_BYTES) as u32).finish()
}

pub(super) fn namespace(system: SystemId, nsid: u32, path: &Path) -> Vec<u8> {
    let sectors = path.facts.size_bytes / SECTOR_BYTES;
    let page = Page::new(IDENTIFY_BYTES)
        .u64(0, sectors) // NSZE
        .u64(8, sectors) // NCAP
        .u64(16, sectors) // NUSE
        .u8(24, 0x1b) // NSFEAT: thin, own atomic sizes, unique ids, preferred sizes
        .u8(30, 1) // NMIC: shared
        .u8(31, 0xff) // RESCAP
        .u8(33, 9) // DLFEAT: freed blocks read as zeros
        .u32(92, nsid) // ANAGRPID
        .u8(99, path.facts.is_read_only.into()) // NSATTR
        .bytes(104, &nguid(system, path.facts.volume))
        .u8(130, SECTOR_BYTES.ilog2() as u8); // LBAF 0
    // NAWUN, NAWUPF, NACWU, NABSN, NABSPF, NPWG, NPWA, NPDG, NPDA: 4 KiB
    [34, 36, 38, 40, 44, 64, 66, 68, 70].into_iter().fold(page, |page, at| page.u16(at, 7)).finish()
}

/// The NGUID and the command set. With a UUID, Linux would not name the device after the NGUID.
pub(super) fn namespace_ids(system: SystemId, path: &Path) -> Vec<u8> {
    Page::new(25).bytes(0, &[2, 16]).bytes(4, &nguid(system, path.facts.volume)).bytes(20, &[4, 1]).finish()
}

pub(super) fn health() -> Vec<u8> {
    // The temperature in kelvins, the spare capacity and its threshold.
    Page::new(512).u16(1, 293).u8(3, 100).u8(4, 10).finish()
}

pub(super) fn firmware() -> Vec<u8> {
    Page::new(512).u8(0, 1).padded(8, 8, release::VERSION).finish()
}

pub(super) fn changed_namespaces(controller: &Controller) -> Vec<u8> {
    match controller.changed_namespaces.len() {
        0..=VOLUMES_PER_HOST_MAX => controller.changed_namespaces.iter().flat_map(|nsid| nsid.to_le_bytes()).collect(),
        _ => u32::MAX.to_le_bytes().to_vec(),
    }
}

pub(super) fn effects() -> Vec<u8> {
    use opcode as o;
    const SUPPORTED: u32 = 1;
    const CHANGES_BLOCKS: u32 = 3;
    let admin =
        [o::GET_LOG_PAGE, o::IDENTIFY, o::ABORT, o::SET_FEATURES, o::GET_FEATURES, o::EVENT_REQUEST, o::KEEP_ALIVE];
    let reservations = [o::RESERVATION_REGISTER, o::RESERVATION_REPORT, o::RESERVATION_ACQUIRE, o::RESERVATION_RELEASE];
    let groups: [(usize, &[u8], u32); 4] = [
        (0, &admin, SUPPORTED),
        (1024, &[o::FLUSH, o::READ, o::COMPARE], SUPPORTED),
        (1024, &reservations, SUPPORTED),
        (1024, &[o::WRITE, o::WRITE_ZEROES, o::DATASET_MANAGEMENT], CHANGES_BLOCKS),
    ];
    let entries = groups
        .into_iter()
        .flat_map(|(at, opcodes, effect)| opcodes.iter().map(move |op| (at + 4 * usize::from(*op), effect)));
    entries.fold(Page::new(4096), |page, (at, effect)| page.u32(at, effect)).finish()
}

/// Each namespace is a group of its own.
pub(super) fn ana_log<'a>(
    controller: &Controller,
    paths: impl Iterator<Item = (&'a PathKey, &'a Path)>,
    only_groups: bool,
) -> Vec<u8> {
    let group = |(key, path): (&PathKey, &Path)| {
        let page = Page::new(if only_groups { 32 } else { 36 }).u32(0, key.nsid).u8(16, path.ana as u8);
        if only_groups { page } else { page.u32(4, 1).u32(32, key.nsid) }.finish()
    };
    let groups: Vec<Vec<u8>> = paths.map(group).collect();
    [Page::new(16).u64(0, controller.log_generation).u16(8, groups.len() as u16).finish(), groups.concat()].concat()
}

pub(super) fn discovery_log(controller: &Controller) -> Vec<u8> {
    let count = controller.discovery_entries.len() / DISCOVERY_ENTRY_BYTES;
    let header = Page::new(DISCOVERY_ENTRY_BYTES).u64(0, controller.log_generation).u64(8, count as u64);
    [&header.finish()[..], &controller.discovery_entries].concat()
}

/// The addresses that a host is told of. An unknown host gets none.
pub(super) fn discovery_entries(map: &ClusterMap, host: Option<SdcId>) -> Vec<u8> {
    let known = host.and_then(|host| Some((host, map.sdc(host)?.nvme.as_ref()?, map.system()?)));
    let Some((host, limits, system)) = known else { return Vec::new() };
    let at_most = |limit: u8| if limit == 0 { usize::MAX } else { limit.into() };
    let mut targets: Vec<_> = map.targets().filter(|target| target.has_joined).collect();
    targets.sort_by_cached_key(|target| rank(target.id, host, VolumeId(0)));
    targets.truncate(at_most(limits.targets_max));
    // The first addresses of all targets come first, so that a limit leaves paths to several targets.
    let addresses = (0..ADDRESSES_MAX)
        .flat_map(|at| targets.iter().filter_map(move |one| Some((one, at, one.addresses().nth(at)?))));
    let entries = addresses.take(at_most(limits.addresses_max)).map(|(target, at, address)| {
        Page::new(DISCOVERY_ENTRY_BYTES)
            .bytes(0, &[3, if address.is_ipv4() { 1 } else { 2 }, 2]) // TRTYPE: TCP, ADRFAM, SUBTYPE: I/O
            .u16(4, target.first_controller / CONTROLLERS_PER_TARGET * ADDRESSES_MAX as u16 + at as u16 + 1) // PORTID
            .u16(6, NEW_CONTROLLER) // CNTLID
            .u16(8, 32) // ASQSZ
            .padded(32, 32, &address.port().to_string()) // TRSVCID
            .bytes(256, subsystem_nqn(system).as_bytes()) // SUBNQN
            .padded(512, 256, &address.ip().to_string()) // TRADDR
            .finish()
    });
    entries.flatten().collect()
}
