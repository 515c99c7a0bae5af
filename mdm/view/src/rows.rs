//! Objects as rows: one list of fields for each, from which tables and JSON are made.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::advice::Healing;
use mdm_api::audit::AuditLine;
use mdm_api::capacity::Compress;
use mdm_api::command::{DeviceView, StoragePoolView, SystemView};
use mdm_api::control::PeerRole;
use mdm_api::disk::DiskLabel;
use mdm_api::event::Event;
use mdm_api::health::Media;
use mdm_api::ids::{SdcId, SdsId};
use mdm_api::invite::TokenView;
use mdm_api::io::{IoRate, RATE_S};
use mdm_api::labels::GUEST_LABEL;
use mdm_api::layout::LayoutKind;
use mdm_api::model::{
    AccessMode, CSI_CLAIM_LABEL, Device, DeviceState, MdmRole, SdcKind, Sds, StoragePool, User, Volume,
};
use mdm_api::places::Place;
use mdm_api::project::ProjectView;
use mdm_api::replication::Part;
pub use mdm_api::text::{size, span};
use mdm_api::trash::TrashView;
use mdm_api::zone::ZoneState;
use serde_json::{Value, json};

use crate::file_systems::FileSystems;
use crate::hosts::hosts;
use crate::jobs::policies_of;
use crate::replication::group_of;
use crate::space::Space;

/// An object's fields, in the order of the table's columns.
#[derive(Clone, Debug)]
pub struct Row(pub Vec<(&'static str, Value)>);

impl Row {
    /// A field as text.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| *name == key).and_then(|(_, value)| value.as_str())
    }

    /// A field; null if it has none with this key.
    pub fn field(&self, key: &str) -> &Value {
        self.0.iter().find(|(own, _)| *own == key).map_or(&Value::Null, |(_, value)| value)
    }

    /// As JSON.
    pub fn into_object(self) -> Value {
        self.0.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }
}

/// Seconds since 1970 for people: `2026-03-01 14:05 UTC`.
pub fn date(seconds: u64) -> String {
    let at = mdm_api::text::moment(seconds);
    format!("{} {} UTC", &at[..10], &at[11..16])
}

/// The same to the second.
pub fn moment(seconds: u64) -> String {
    mdm_api::text::moment(seconds).replace('T', " ").replace('Z', " UTC")
}

/// What is read and written at present.
pub(crate) fn rates(IoRate { reads, writes }: IoRate) -> [(&'static str, Value); 4] {
    [
        ("read_iops", json!(reads.requests / RATE_S)),
        ("read_bytes_per_s", json!(reads.bytes / RATE_S)),
        ("write_iops", json!(writes.requests / RATE_S)),
        ("write_bytes_per_s", json!(writes.bytes / RATE_S)),
    ]
}

/// False if the rows of a noun need no view with volumes.
pub fn needs_volumes(noun: &str) -> bool {
    !["mdm", "protection-domain", "fault-set", "zone", "storage-pool", "sds", "host", "device", "sdc"].contains(&noun)
}

/// All objects of a noun.
pub fn rows(view: &SystemView, noun: &str) -> Vec<Row> {
    match noun {
        "system" => vec![system(view)],
        "alert" => alerts(view),
        "mdm" => mdms(view),
        "protection-domain" => protection_domains(view),
        "fault-set" => fault_sets(view),
        "zone" => crate::zones::rows(view),
        "storage-pool" => storage_pools(view),
        "sds" => view.sds.iter().map(|sds| server(view, sds)).collect(),
        "host" => hosts(view).iter().map(|host| host.row(view)).collect(),
        "device" => devices(view),
        "sdc" => clients(view),
        "sdt" => crate::nvme::target_rows(view),
        "nvme-host" => crate::nvme::host_rows(view),
        "volume" => volumes(view, |_| true),
        "snapshot" => snapshots(view),
        "replication" => crate::replication::group_rows(view),
        "peer" => crate::replication::peer_rows(view),
        "job" => crate::jobs::jobs(view),
        "policy" => crate::jobs::policies(view),
        "share" => crate::shares::rows(view),
        "backup-store" => crate::backup_stores::rows(view),
        "trash" => view.trash().iter().map(|entry| trashed(view, entry)).collect(),
        "project" => view.projects.iter().map(project).collect(),
        _ => Vec::new(),
    }
}

pub(crate) fn id(id: impl ToString) -> Value {
    Value::String(id.to_string())
}

/// The name of an object that another refers to.
fn name_of<T, I: PartialEq>(all: &[T], wanted: &I, key: impl Fn(&T) -> (&I, &str)) -> Value {
    all.iter().map(key).find(|(id, _)| *id == wanted).map_or(Value::Null, |(_, name)| json!(name))
}

/// What is wrong at present, the worst first.
pub fn alerts(view: &SystemView) -> Vec<Row> {
    let since = view.alerts_since_s.iter().copied().chain(std::iter::repeat(0));
    let rows = view.alerts.iter().zip(since).enumerate().map(|(at, (alert, since_s))| {
        Row(vec![
            ("severity", json!(alert.severity.word())),
            ("code", json!(alert.code)),
            ("object", json!(alert.object)),
            ("message", json!(alert.message)),
            ("remedy", json!(alert.remedy)),
            ("remedies", crate::remedy::json(view, at)),
            ("since_s", if since_s > 0 { json!(since_s) } else { Value::Null }),
            ("muted_until_s", json!(view.muted_until_s(alert))),
        ])
    });
    rows.collect()
}

/// What was wrong, from when until when.
pub fn events(events: &[Event]) -> Vec<Row> {
    let rows = events.iter().map(|event| {
        let alert = &event.alert;
        Row(vec![
            ("at_s", json!(event.at_s)),
            ("severity", json!(alert.severity.word())),
            ("state", json!(event.state())),
            ("code", json!(alert.code)),
            ("object", json!(alert.object)),
            ("message", json!(alert.message)),
            ("remedy", if alert.remedy.is_empty() { Value::Null } else { json!(alert.remedy) }),
        ])
    });
    rows.collect()
}

/// The system as a whole. Healthy is only what has no alert.
pub fn system(view: &SystemView) -> Row {
    let sum = |field: fn(&mdm_api::command::StoragePoolView) -> u64| view.storage_pools.iter().map(field).sum::<u64>();
    let (capacity, used) = (sum(|p| p.capacity_bytes), sum(|p| p.used_bytes));
    let (healthy, degraded, unavailable) =
        (sum(|p| p.healthy_pgs.into()), sum(|p| p.degraded_pgs.into()), sum(|p| p.unavailable_pgs.into()));
    let state = match (degraded, unavailable) {
        _ if view.assessment.safety == crate::status::Safety::Unavailable => "unavailable",
        (0, 0) if view.alerts.is_empty() => "healthy",
        (_, 0) => "degraded",
        _ => "unavailable",
    };
    let alerts: Vec<Value> = alerts(view).into_iter().map(Row::into_object).collect();
    let remaining = view.storage_pools.iter().filter_map(|p| p.rebuild_remaining_s).max();
    let leader = view.cluster.members.iter().find(|member| Some(member.mdm.id) == view.cluster.leader);
    let awaited = view.storage_pools.iter().flat_map(|pool| &pool.awaited);
    let mut row = Row(vec![
        ("id", id(view.system.id)),
        ("name", json!(view.system.name)),
        ("state", json!(state)),
        ("mdms_connected", json!(view.cluster.members.iter().filter(|m| m.connected).count())),
        ("mdms", json!(view.cluster.members.len())),
        ("leader", view.cluster.leader.map_or(Value::Null, id)),
        ("leader_name", leader.map_or(Value::Null, |leader| json!(leader.mdm.name))),
        ("sds_connected", json!(view.sds.iter().filter(|s| s.connected).count())),
        ("sds", json!(view.sds.len())),
        ("volumes", json!(view.volumes.len())),
        ("capacity_bytes", json!(capacity)),
        ("used_bytes", json!(used)),
        ("data_capacity_bytes", json!(sum(|p| p.data_room().capacity_bytes))),
        ("data_free_bytes", json!(sum(|p| p.data_room().free_bytes))),
        ("placement_groups_healthy", json!(healthy)),
        ("placement_groups_degraded", json!(degraded)),
        ("placement_groups_dark", json!(unavailable)),
        ("rebuild_chunks_left", json!(sum(|p| p.rebuild_chunks_left))),
        ("rebuild_remaining_s", remaining.map_or(Value::Null, |s| json!(s))),
        ("rebuild_waits_for", json!(waits_for(view, awaited))),
        ("map_revision", json!(view.revision.0)),
        ("alerts", json!(alerts)),
    ]);
    row.0.extend(rates(IoRate::of(&view.io)));
    row
}

fn mdms(view: &SystemView) -> Vec<Row> {
    let members = view.cluster.members.iter().map(|member| {
        let role = match member.mdm.role {
            MdmRole::Manager => "manager",
            MdmRole::TieBreaker => "tie-breaker",
        };
        Row(vec![
            ("id", id(member.mdm.id)),
            ("name", json!(member.mdm.name)),
            ("role", json!(role)),
            ("leader", json!(view.cluster.leader == Some(member.mdm.id))),
            ("voter", json!(member.mdm.voter)),
            ("connected", json!(member.connected)),
            ("address", json!(member.mdm.address)),
            ("peer_address", json!(member.mdm.peer_address)),
            version(view, PeerRole::Mdm(member.mdm.id)),
            ("zone", crate::zones::name(view, crate::zones::of_manager(view, member.mdm.id))),
        ])
    });
    members.collect()
}

/// The version that a daemon runs.
fn version(view: &SystemView, daemon: PeerRole) -> (&'static str, Value) {
    ("version", json!(view.version_of(daemon)))
}

pub(crate) fn domain_name(view: &SystemView, domain: mdm_api::ids::ProtectionDomainId) -> Value {
    name_of(&view.protection_domains, &domain, |d| (&d.id, &d.name))
}

fn protection_domains(view: &SystemView) -> Vec<Row> {
    let rows = view.protection_domains.iter().map(|domain| {
        Row(vec![
            ("id", id(domain.id)),
            ("name", json!(domain.name)),
            (
                "storage_pools",
                json!(view.storage_pools.iter().filter(|p| p.pool.protection_domain == domain.id).count()),
            ),
            ("sds", json!(view.sds.iter().filter(|s| s.protection_domain == domain.id).count())),
            ("transport", json!(domain.transport.word())),
        ])
    });
    rows.collect()
}

fn fault_sets(view: &SystemView) -> Vec<Row> {
    let rows = view.fault_sets.iter().map(|set| {
        Row(vec![
            ("id", id(set.id)),
            ("name", json!(set.name)),
            ("protection_domain", domain_name(view, set.protection_domain)),
            ("sds", json!(view.sds.iter().filter(|s| s.fault_set == Some(set.id)).count())),
        ])
    });
    rows.collect()
}

fn storage_pools(view: &SystemView) -> Vec<Row> {
    let rows = view.storage_pools.iter().map(|p| {
        let coding = view.pool_coding(p.pool.id);
        let saved = p.capacity.packed.saved_bytes() + coding.map_or(0, |own| own.saved_bytes);
        let mut row = Row(vec![
            ("id", id(p.pool.id)),
            ("name", json!(p.pool.name)),
            ("protection_domain", domain_name(view, p.pool.protection_domain)),
            ("copies", json!(p.pool.copies)),
            ("min_in_sync", json!(p.pool.min_isr)),
            ("copies_decided", json!(p.pool.undecided.is_none())),
            ("capacity_bytes", json!(p.capacity_bytes)),
            ("used_bytes", json!(p.used_bytes)),
            ("data_capacity_bytes", json!(p.data_room().capacity_bytes)),
            ("data_free_bytes", json!(p.data_room().free_bytes)),
            ("placement_groups", json!(p.pool.pg_count)),
            ("local_groups", json!(view.extra.local_groups.get(&p.pool.id))),
            ("healthy", json!(p.healthy_pgs)),
            ("degraded", json!(p.degraded_pgs)),
            ("dark", json!(p.unavailable_pgs)),
            ("rebuild_chunks_left", json!(p.rebuild_chunks_left)),
            ("rebuild_remaining_s", p.rebuild_remaining_s.map_or(Value::Null, |s| json!(s))),
            ("rebuild_waits_for", json!(waits_for(view, &p.awaited))),
            ("full_in_s", p.full_in_s.map_or(Value::Null, |s| json!(s))),
            ("can_heal", json!(can_heal(p))),
            ("rebuild", json!(rebuild_speed(&p.pool))),
            ("layout", json!(p.pool.layout.word())),
            ("media", json!(p.pool.media.word())),
            ("discard", json!(!p.pool.discard_off)),
            ("compared_s", p.comparison.as_ref().map_or(Value::Null, |last| json!(last.ended_s))),
            ("differences", p.comparison.as_ref().map_or(Value::Null, |last| json!(last.differences.len()))),
            ("compress", json!(p.pool.compression.compress.word())),
            ("pack_after", json!(mdm_api::text::span(p.pool.compression.pack_after_s))),
            ("scheme", json!(crate::coding::scheme(view, &p.pool))),
            ("coded_bytes", json!(coding.map(|own| own.coded_bytes))),
            ("saved_bytes", unless_zero(saved, p.pool.compression.compress == Compress::Cold || coding.is_some())),
            ("packed_bytes", unless_zero(p.capacity.packed.bytes, false)),
            ("unpacked_bytes", unless_zero(p.capacity.packed.unpacked_bytes, false)),
            ("estimated_saving_bytes", json!(p.capacity.estimate.map(|estimate| estimate.saving_bytes))),
            ("thick_bytes", unless_zero(p.capacity.thick_bytes, false)),
            ("reserved_bytes", unless_zero(p.capacity.reserved_bytes, p.capacity.thick_bytes > 0)),
            ("trash_time", json!(view.extra.trash.as_ref().map(|_| mdm_api::text::span(p.pool.trash_keep_s())))),
            ("failures_survived", json!(view.pool_assessment(p.pool.id).and_then(|own| own.failures_survived))),
        ]);
        row.0.extend(crate::coding::details(view, &p.pool));
        row
    });
    rows.collect()
}

/// A figure of a feature that is not in use stays out of the tables.
fn unless_zero(bytes: u64, is_in_use: bool) -> Value {
    json!((bytes > 0 || is_in_use).then_some(bytes))
}

/// How fast a pool makes copies, as `storage-pool list` has it: `paused until 2026-03-01 14:05 UTC`.
pub fn rebuild_speed(pool: &StoragePool) -> String {
    let until = pool.paused_until_s.map(|until_s| format!(" until {}", date(until_s))).unwrap_or_default();
    format!("{}{until}", pool.rebuild_speed().word())
}

/// Whether a pool can restore all copies after a failure, as `storage-pool list` has it.
pub fn can_heal(pool: &StoragePoolView) -> Option<String> {
    let needed = |healing| match healing {
        Healing::Possible => None,
        Healing::NeedsBytes(bytes) => Some(format!("{} more space needed", size(bytes))),
        Healing::NeedsServer if pool.server_healing.is_some() => Some("one more fault set needed".to_owned()),
        Healing::NeedsServer => Some("one more server needed".to_owned()),
    };
    let of_unit = pool.healing?;
    Some(match (needed(pool.server_healing.unwrap_or(of_unit)), needed(of_unit)) {
        (Some(needed), _) => format!("no: {needed}"),
        (None, Some(needed)) => format!("servers only: {needed}"),
        (None, None) => "yes".to_owned(),
    })
}

/// Servers in maintenance that copies wait for, and until when: `sds2, until 2026-03-01 14:05 UTC at the latest`.
pub fn waits_for<'a>(view: &SystemView, awaited: impl IntoIterator<Item = &'a SdsId>) -> Option<String> {
    let awaited: BTreeSet<&SdsId> = awaited.into_iter().collect();
    let zones = view.system.zones.names.iter();
    let is_out = |zone| view.zone_state(zone).is_some_and(|state| state != ZoneState::Online);
    let out = BTreeMap::from_iter(zones.filter(|(zone, _)| is_out(**zone)));
    let one = |sds: &Sds| {
        let until = sds.maintenance.map(|maintenance| format!(", until {} at the latest", date(maintenance.until_s)));
        let zone = sds.zone.and_then(|zone| out.get(&zone));
        zone.map_or_else(|| sds.name.clone(), |name| format!("zone {name}")) + &until.unwrap_or_default()
    };
    let (mut all, mut seen) =
        (Vec::from_iter(view.sds.iter().filter(|sds| awaited.contains(&sds.id)).map(one)), BTreeSet::new());
    all.retain(|text| seen.insert(text.clone()));
    (!all.is_empty()).then(|| all.join("; "))
}

pub(crate) fn fault_set_name(view: &SystemView, sds: &Sds) -> Value {
    sds.fault_set.map_or(Value::Null, |set| name_of(&view.fault_sets, &set, |f| (&f.id, &f.name)))
}

pub(crate) fn maintenance_in_words(is_protected: bool, until_s: u64) -> String {
    format!("{}, until {}", if is_protected { "protected" } else { "instant" }, date(until_s))
}

/// One data server.
pub fn server(view: &SystemView, sds: &Sds) -> Row {
    let mut row = Row(vec![
        ("id", id(sds.id)),
        ("name", json!(sds.name)),
        ("protection_domain", domain_name(view, sds.protection_domain)),
        ("fault_set", fault_set_name(view, sds)),
        ("connected", json!(sds.connected)),
        ("maintenance", json!(sds.maintenance.map(|one| maintenance_in_words(one.protected, one.until_s)))),
        ("addresses", json!(sds.addresses)),
        ("devices", json!(view.devices.iter().filter(|d| d.device.sds == sds.id).count())),
    ]);
    row.0.extend(disk_rates(view, |device| device.sds == sds.id));
    row.0.push(version(view, PeerRole::Sds(sds.id)));
    row.0.push(("address_roles", json!(sds.address_roles)));
    row.0.push(("zone", crate::zones::name(view, sds.zone)));
    row
}

fn devices(view: &SystemView) -> Vec<Row> {
    let rows = view.devices.iter().map(|d| {
        let device = &d.device;
        let mut row = Row(vec![
            ("id", id(device.id)),
            ("name", json!(device.name)),
            ("sds", name_of(&view.sds, &device.sds, |s| (&s.id, &s.name))),
            ("storage_pool", name_of(&view.storage_pools, &device.pool, |p| (&p.pool.id, &p.pool.name))),
            ("path", json!(device.path)),
            ("state", json!(device_state(view, d))),
            ("size_bytes", json!(device.size_bytes)),
            ("used_bytes", json!(d.used_bytes)),
            ("error", device.error.as_ref().or(d.problem.as_ref()).map_or(Value::Null, |e| json!(e))),
        ]);
        let known = |text: fn(&DiskLabel) -> &String| json!(d.disk.as_ref().map(text).filter(|text| !text.is_empty()));
        row.0.extend([
            ("model", known(|disk| &disk.model)),
            ("serial_number", known(|disk| &disk.serial_number)),
            ("slot", known(|disk| &disk.slot)),
        ]);
        let health = d.health();
        row.0.extend([
            ("media", json!(health.media.map(Media::word))),
            ("health", json!(health.word())),
            ("wear_percent", json!(health.wear_percent)),
            ("temperature_c", json!(health.temperature_c)),
            ("defects", json!(health.defects)),
            ("power_on_hours", json!(health.hours)),
            ("can_grow_by_bytes", json!(d.hardware.as_ref().and_then(|hardware| hardware.can_grow_by_bytes))),
            ("chunk_table_percent", json!(d.hardware.as_ref().and_then(|hardware| hardware.chunk_table_percent))),
            ("notes", json!(device_notes(d))),
        ]);
        row.0.extend(disk_rates(view, |other| other.id == device.id));
        let uses_io_uring = d.hardware.as_ref().and_then(|hardware| hardware.uses_io_uring);
        row.0.push(("engine", json!(uses_io_uring.map(|uses| if uses { "io_uring" } else { "threads" }))));
        row.0.push(("erased_percent", json!(d.hardware.as_ref().and_then(|hardware| hardware.erased_percent))));
        row
    });
    rows.collect()
}

/// What an operator should know about a disk, although it is no alert.
pub fn device_notes(device: &DeviceView) -> Vec<String> {
    let Some(hardware) = &device.hardware else { return Vec::new() };
    let health = hardware.health.and_then(|health| health.error).map(|error| error.to_string());
    let grow = |bytes| format!("its disk has grown: `scli device grow {}` adds {}", device.device.id, size(bytes));
    let opening =
        crate::opening::Progress::of(device).map(|progress| format!("it is being opened{}", progress.words()));
    [opening, hardware.can_grow_by_bytes.map(grow), health, hardware.discard_problem.clone()]
        .into_iter()
        .flatten()
        .collect()
}

/// Which devices have what of volumes.
pub fn places(view: &SystemView, places: &[Place]) -> Vec<Row> {
    let rows = places.iter().map(|place| {
        let device = view.devices.iter().map(|view| &view.device).find(|device| device.id == place.device);
        Row(vec![
            ("volume", name_of(&view.volumes, &place.volume, |v| (&v.id, &v.name))),
            ("sds", device.map_or(Value::Null, |device| name_of(&view.sds, &device.sds, |s| (&s.id, &s.name)))),
            ("device", name_of(&view.devices, &place.device, |d| (&d.device.id, &d.device.name))),
            ("path", json!(device.map(|device| &device.path))),
            ("size_bytes", json!(place.size_bytes)),
            ("copied_bytes", json!(place.copied_bytes)),
            ("last_copy_bytes", json!(place.only_here_bytes)),
        ])
    });
    rows.collect()
}

/// How far a volume has followed its user, in sentences. `None` if it is striped.
pub fn locality(view: &SystemView, volume: &Volume) -> Option<String> {
    Some(view.locality(volume)?.in_words(|id| name_of_client(view, id)))
}

/// The name of a client, or else its id.
pub(crate) fn name_of_client(view: &SystemView, id: SdcId) -> String {
    let client = view.sdcs.iter().find(|client| client.sdc.id == id);
    client.and_then(|client| client.sdc.name.clone()).unwrap_or_else(|| id.to_string())
}

/// What disks read and write at present.
pub(crate) fn disk_rates(view: &SystemView, is_meant: impl Fn(&Device) -> bool) -> [(&'static str, Value); 4] {
    let is_meant = |id| view.devices.iter().any(|view| view.device.id == id && is_meant(&view.device));
    rates(IoRate::of_devices(view.device_io.iter().filter(|recent| is_meant(recent.device))))
}

/// What a mapping allows.
pub fn access(mode: AccessMode) -> &'static str {
    match mode {
        AccessMode::ReadWrite => "read-write",
        AccessMode::ReadOnly => "read-only",
    }
}

/// Whether a device can be used now: `offline` if its server is disconnected, `unavailable` if the server cannot use it.
pub fn device_state(view: &SystemView, device: &DeviceView) -> &'static str {
    let server = view.sds.iter().find(|sds| sds.id == device.device.sds && sds.connected);
    let is_open = server.is_some_and(|sds| sds.incarnation == device.device.opened_by);
    match device.device.state {
        DeviceState::Normal if server.is_none() => "offline",
        DeviceState::Normal if !is_open || device.problem.is_some() => "unavailable",
        DeviceState::Normal if device.device.slow.is_set() => "slow",
        DeviceState::Normal => "normal",
        DeviceState::Adding => "adding",
        DeviceState::Failed => "failed",
        DeviceState::Removing if device.device.is_being_erased() => "erasing",
        DeviceState::Removing => "removing",
    }
}

fn clients(view: &SystemView) -> Vec<Row> {
    let rows = view.sdcs.iter().filter(|c| c.sdc.kind() != SdcKind::NvmeHost).map(|c| {
        let mapped = view.mappings.iter().filter(|m| m.sdc == c.sdc.id && !m.revoked).count();
        let mut row = Row(vec![
            ("id", id(c.sdc.id)),
            ("name", json!(c.sdc.name)),
            ("guid", id(c.sdc.guid)),
            ("connected", json!(c.connected)),
            ("address", json!(c.sdc.address)),
            ("ip", json!(c.sdc.ip)),
            ("volumes", json!(mapped)),
        ]);
        row.0.extend(rates(IoRate::of(view.io.iter().filter(|recent| recent.sdc == c.sdc.id))));
        row.0.push(version(view, PeerRole::Sdc(c.sdc.id)));
        row.0.push(("runs_all_jobs", json!(view.job_runners.contains(&c.sdc.id))));
        row.0.push(("kind", json!((c.sdc.kind() == SdcKind::Replicator).then_some("replicator"))));
        row
    });
    rows.collect()
}

/// Things by what they belong to.
fn grouped<'a, T, K: Ord>(things: impl IntoIterator<Item = &'a T>, key: impl Fn(&T) -> K) -> BTreeMap<K, Vec<&'a T>> {
    let mut groups: BTreeMap<K, Vec<&T>> = BTreeMap::new();
    things.into_iter().for_each(|thing| groups.entry(key(thing)).or_default().push(thing));
    groups
}

fn volumes(view: &SystemView, is_wanted: fn(&Volume) -> bool) -> Vec<Row> {
    // There may be thousands of each.
    let trashed: BTreeMap<_, _> = view.trash().iter().map(|own| (own.id, &own.name)).collect();
    let clients: BTreeMap<_, _> = view.sdcs.iter().map(|client| (client.sdc.id, client)).collect();
    let mappings = grouped(view.mappings.iter().filter(|mapping| !mapping.revoked), |mapping| mapping.volume);
    let recent_io = grouped(&view.io, |recent| recent.io.volume);
    let space = Space::of(view);
    let unavailable: BTreeSet<_> = view.unavailable_volumes.iter().collect();
    let file_systems = FileSystems::of(view);
    let coded =
        BTreeSet::from_iter(view.storage_pools.iter().filter_map(|own| own.pool.scheme().and(Some(own.pool.id))));
    let rows = view.volumes.iter().filter(|volume| is_wanted(volume)).map(|volume| {
        let origin = volume.origin.map(|origin| origin.volume);
        let origin = origin.map(|id| {
            view.volume(id).map(|own| &own.name).or(trashed.get(&id).copied()).map_or(id.to_string(), String::clone)
        });
        let used = view.use_of(volume.id);
        let mapped = mappings.get(&volume.id).into_iter().flatten().map(|m| {
            let client = clients.get(&m.sdc);
            json!({
                "sdc": id(m.sdc),
                "name": client.and_then(|c| c.sdc.name.clone()),
                "access": access(m.access),
                "iops": m.limits.iops,
                "bandwidth_bytes_per_s": m.limits.bandwidth_bytes_per_s,
            })
        });
        let state = match (volume.removing, volume.is_incomplete()) {
            (true, _) => "removing",
            (false, true) => "being taken",
            (false, false) if unavailable.contains(&volume.id) => "unavailable",
            (false, false) if volume.is_replica(Part::Landing) => "replica",
            (false, false) if volume.is_replica(Part::Cut) => "cut",
            (false, false) => "normal",
        };
        let mut row = Row(vec![
            ("id", id(volume.id)),
            ("name", json!(volume.name)),
            ("claim", json!(volume.labels.get(CSI_CLAIM_LABEL))),
            ("storage_pool", name_of(&view.storage_pools, &volume.pool, |p| (&p.pool.id, &p.pool.name))),
            ("size_bytes", json!(volume.size_bytes)),
            ("own_bytes", json!(used.own_bytes)),
            ("shared_bytes", json!(used.shared_bytes)),
            ("used_bytes", json!(volume.snapshot_origin().is_none().then(|| used.data_bytes(volume.size_bytes)))),
            ("with_snapshots_bytes", json!(space.with_snapshots_bytes(volume))),
            ("state", json!(state)),
            ("mapped_to", Value::Array(mapped.collect())),
            ("created_s", json!(volume.created_s)),
            ("labels", json!(volume.labels)),
            ("taken_of", json!(origin)),
            ("read_only", json!(volume.is_read_only())),
        ]);
        row.0.extend(rates(IoRate::of(recent_io.get(&volume.id).into_iter().flatten().copied())));
        row.0.push(("policies", policies_of(view, volume).map(|own| json!(own.policy.name)).collect()));
        row.0.push(("temporary_for_job", json!(volume.job.map(|job| job.to_string()))));
        row.0.push(("project", json!(volume.project)));
        row.0.push(("vm", json!(volume.labels.get(GUEST_LABEL))));
        row.0.push(("provisioning", json!(if volume.is_thick { "thick" } else { "thin" })));
        row.0.push(("replication", json!(group_of(view, volume).map(|own| &own.group.name))));
        row.0.extend(file_systems.fields(volume.id));
        row.0.push(("grows_to_bytes", json!(volume.max_size_bytes())));
        let coding =
            if volume.extra.stays_mirrored { Some("off") } else { coded.contains(&volume.pool).then_some("on") };
        let locality = view.locality(volume);
        row.0.push(("coding", json!(coding.filter(|_| locality.is_none()))));
        row.0.push(("layout", json!(LayoutKind::of(volume).word())));
        row.0.push(("local_percent", json!(locality.and_then(|own| own.percent()))));
        row.0.push(("local_state", json!(locality.map(|own| own.state.word()))));
        row
    });
    rows.collect()
}

fn snapshots(view: &SystemView) -> Vec<Row> {
    let is_snapshot = |volume: &Volume| volume.snapshot_origin().is_some();
    let mut rows = volumes(view, is_snapshot);
    for (row, snapshot) in rows.iter_mut().zip(view.volumes.iter().filter(|volume| is_snapshot(volume))) {
        let gain = view.extra.snapshot_gains.get(&snapshot.id);
        row.0.push(("frees_bytes", json!(gain.map(|gain| gain.freed_bytes()))));
        row.0.push(("frees_entries", json!(gain.map(|gain| gain.freed_records()))));
        row.0.push(("moment", json!(snapshot.origin.map(|origin| origin.taken.0))));
    }
    rows
}

fn project(project: &ProjectView) -> Row {
    let limit = |limit: u64| json!((limit > 0).then_some(limit));
    Row(vec![
        ("id", id(project.id)),
        ("name", json!(project.name)),
        ("size_bytes", json!(project.used.bytes)),
        ("max_size_bytes", limit(project.quota.bytes)),
        ("volumes", json!(project.used.volumes)),
        ("max_volumes", limit(project.quota.volumes)),
    ])
}

fn trashed(view: &SystemView, entry: &TrashView) -> Row {
    Row(vec![
        ("id", id(entry.id)),
        ("name", json!(entry.name)),
        ("container_name", json!(entry.container_name.as_ref().filter(|name| **name != entry.name))),
        ("storage_pool", name_of(&view.storage_pools, &entry.pool, |p| (&p.pool.id, &p.pool.name))),
        ("size_bytes", json!(entry.size_bytes)),
        ("data_bytes", json!(entry.data_bytes)),
        ("own_bytes", json!(entry.own_bytes)),
        ("removed_s", json!(entry.removed_s)),
        ("removed_by", json!(entry.removed_by)),
        ("expires_s", json!(entry.expires_s)),
        ("project", json!(entry.project)),
    ])
}

/// Who did what.
pub fn audit(lines: &[AuditLine]) -> Vec<Row> {
    let text_or_null = |text: &str| if text.is_empty() { Value::Null } else { json!(text) };
    let rows = lines.iter().map(|line| {
        let objects = line.objects.iter().map(|object| {
            let known = if object.id == 0 { Value::Null } else { json!(format!("{:016x}", object.id)) };
            json!({ "kind": object.kind, "id": known, "name": object.name })
        });
        let result = if line.refusal.is_empty() { "done" } else { &line.refusal };
        Row(vec![
            ("at_s", json!(line.at_s)),
            ("account", json!(line.account)),
            ("address", text_or_null(&line.address)),
            ("action", json!(line.action)),
            ("objects", Value::Array(objects.collect())),
            ("detail", text_or_null(&line.detail)),
            ("result", json!(result)),
            ("project", json!(line.project)),
        ])
    });
    rows.collect()
}

/// Accounts.
pub fn users(users: &[User]) -> Vec<Row> {
    let rows = users.iter().map(|user| {
        let role = format!("{:?}", user.role).to_lowercase();
        Row(vec![
            ("id", id(user.id)),
            ("name", json!(user.name)),
            ("role", json!(role)),
            ("project", json!(user.project)),
        ])
    });
    rows.collect()
}

/// Join tokens, without their secrets.
pub fn join_tokens(tokens: &[TokenView]) -> Vec<Row> {
    let rows = tokens.iter().map(|token| {
        Row(vec![
            ("id", json!(format!("{:016x}", token.id))),
            ("for", json!(token.invited)),
            ("state", json!(token.state)),
            ("uses", json!(token.uses)),
            ("used_by", json!(token.used_by)),
            ("made_by", json!(token.made_by)),
            ("created_s", json!(token.made_s)),
            ("expires_s", json!(token.expires_s)),
        ])
    });
    rows.collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Two servers of which the second is off, with a device each; the second volume has parts there alone.
    pub(crate) fn half_a_system() -> SystemView {
        let sds = |id: u64, connected: bool, until_s: Option<u64>| {
            let maintenance = until_s.map(|until_s| json!({ "until_s": until_s, "protected": false }));
            json!({
                "id": id, "name": format!("sds{id}"), "protection_domain": 9, "fault_set": null, "addresses": [],
                "incarnation": 1, "connected": connected, "maintenance": maintenance,
            })
        };
        let device = |sds: u64| {
            let device = json!({
                "id": 10 + sds, "name": "disk1", "sds": sds, "pool": 8, "path": "/dev/sdb", "incarnation": 1, "open_count": 1,
                "opened_by": 1, "size_bytes": 1, "state": "Normal", "suspect": false, "error": null,
            });
            json!({ "device": device, "used_bytes": 0 })
        };
        let view = json!({
            "system": { "id": 1, "name": "dev" }, "revision": 1, "protection_domains": [], "fault_sets": [], "storage_pools": [],
            "sds": [sds(1, true, None), sds(2, false, Some(1_772_373_900))], "devices": [device(1), device(2)], "sdcs": [],
            "volumes": [], "mappings": [], "cluster": { "system": 1, "name": "dev", "members": [], "leader": null, "answered_by": 3 },
        });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn devices_of_a_server_that_is_off_are_offline() {
        let view = half_a_system();
        let states: Vec<String> =
            devices(&view).iter().filter_map(|row| row.text("state").map(str::to_owned)).collect();
        assert_eq!(states, ["normal", "offline"]);
    }

    #[test]
    fn a_device_that_its_running_server_has_not_opened_is_unavailable() {
        let mut view = half_a_system();
        view.sds[0].incarnation = Some(mdm_api::ids::ProcessIncarnation(2));
        assert_eq!(device_state(&view, &view.devices[0]), "unavailable");
    }

    #[test]
    fn copies_that_wait_for_a_server_in_maintenance_say_until_when() {
        let view = half_a_system();
        assert_eq!(waits_for(&view, &[]), None);
        let expected = "sds2, until 2026-03-01 14:05 UTC at the latest";
        assert_eq!(waits_for(&view, &[SdsId(2), SdsId(2)]).as_deref(), Some(expected));
    }

    #[test]
    fn moments_are_shown_as_dates() {
        assert_eq!(date(0), "1970-01-01 00:00 UTC");
        assert_eq!(date(951_782_399), "2000-02-28 23:59 UTC");
        assert_eq!(date(951_782_400), "2000-02-29 00:00 UTC");
        assert_eq!(date(1_735_689_599), "2024-12-31 23:59 UTC");
        assert_eq!(date(1_772_373_900), "2026-03-01 14:05 UTC");
        assert_eq!(moment(1_772_373_907), "2026-03-01 14:05:07 UTC");
    }

    #[test]
    fn spans_are_shown_in_the_unit_that_fits() {
        assert_eq!([span(0), span(119), span(120), span(7200)], ["0 s", "119 s", "2 min", "2 h"]);
        assert_eq!([span(47 * 3600), span(48 * 3600)], ["47 h", "2 days"]);
    }

    #[test]
    fn sizes_are_shown_in_the_unit_that_fits() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(8 << 30), "8 GiB");
        assert_eq!(size((1 << 40) + (1 << 39)), "1.5 TiB");
        assert_eq!(size(u64::MAX), "16383.9 PiB");
    }
}
