//! Messages and stored bytes of the metadata manager stay readable: samples of every kind of control message and log entry, and
//! one whole state, beside the bytes that they were encoded to when they were released.
//!
//! A field or variant that is renamed, taken away or given another type fails here, before it breaks a rolling upgrade or a
//! log on a disk. What is added since is left out of the bytes while it is unset. A new kind gets a sample and, by
//! `ASHLAR_RECORD=1 cargo test -p mdm-core released`, its bytes; recorded bytes are never changed.

mod access;
#[cfg(feature = "compare-codecs")]
mod alike;
mod backup_sets;
mod capacity;
mod coding;
mod coding_estimates;
mod commands;
mod erasure;
mod file_systems;
mod gains;
mod hardware;
mod jobs;
mod journals;
mod local_volumes;
mod messages;
mod nvme;
mod opening;
mod projects;
mod protection;
mod records;
mod recovery;
mod replication;
mod shares;
mod state;
mod trash;
mod zones;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;

use mdm_api::address::{AddressChange, AddressRole};
use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::control::DeviceReport;
use mdm_api::disk::DiskLabel;
use mdm_api::ids::ProcessIncarnation;
use mdm_api::model::{Device, Mapping, ProtectionDomain, RebuildSpeed, Sds, StoragePool, System, Volume};
use mdm_api::msgpack;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::replicated::command::PgUpdateKind;
use crate::replicated::state::Trust;

/// Recorded bytes, by name: printable ones as they are, the others as `\xNN`.
struct Golden {
    path: PathBuf,
    recorded: BTreeMap<String, String>,
}

impl Golden {
    fn read(file: &str) -> Self {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(file);
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let recorded = lines.map(|(name, bytes)| (name.to_owned(), bytes.to_owned())).collect();
        Self { path, recorded }
    }

    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(&mut self, name: &str, sample: &T) {
        let bytes = msgpack::to_vec(sample);
        let recorded = match self.recorded.get(name) {
            Some(recorded) => recorded.clone(),
            None if std::env::var_os("ASHLAR_RECORD").is_some() => self.record(name, &bytes),
            None => panic!("{name} has no line in {}: see how to record it above", self.path.display()),
        };
        let stored = msgpack::from_slice::<T>(&unescape(&recorded));
        let stored = stored.unwrap_or_else(|error| panic!("released bytes of {name} are not read any more: {error}"));
        assert_eq!(&stored, sample, "released bytes of {name} mean something else");
        assert_eq!(escape(&bytes), recorded, "{name} is written otherwise than it was released");
        #[cfg(feature = "compare-codecs")]
        alike::check(name, sample);
    }

    fn record(&mut self, name: &str, bytes: &[u8]) -> String {
        self.recorded.insert(name.to_owned(), escape(bytes));
        let lines: Vec<String> = self.recorded.iter().map(|(name, bytes)| format!("{name} {bytes}\n")).collect();
        std::fs::write(&self.path, lines.concat()).unwrap();
        escape(bytes)
    }
}

fn escape(bytes: &[u8]) -> String {
    let one = |byte: &u8| match byte {
        b' '..=b'~' if *byte != b'\\' => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    bytes.iter().map(one).collect()
}

fn unescape(text: &str) -> Vec<u8> {
    let mut parts = text.split("\\x");
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).unwrap());
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    bytes
}

/// The name that a value's variant is stored by.
fn variant(value: &impl Serialize) -> String {
    let bytes = msgpack::to_vec(value);
    // A variant that holds something is a map of one entry. Short texts have their length in the low bits before them.
    let text = bytes.strip_prefix(b"\x81").unwrap_or(&bytes);
    let length = usize::from(text[0] & 0x1f);
    String::from_utf8(text[1..=length].to_vec()).unwrap()
}

fn name_of(command: &crate::Command) -> String {
    match command {
        crate::Command::CreateSystem(_) => "CreateSystem".to_owned(),
        crate::Command::Admin(command) => format!("Admin.{}", variant(command)),
        crate::Command::Daemon(command) => format!("Daemon.{}", variant(command)),
        crate::Command::Leader(command) => format!("Own.{}", variant(command)),
    }
}

#[test]
fn control_messages_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("messages.txt");
    let filling = DeviceReport { freed_bytes: 1 << 20, copies_wait: true, nearly_full: true, ..Default::default() };
    golden.check("DeviceReport.filling", &filling);
    let lost_in = vec![(mdm_api::ids::VtreeId(11), mdm_api::epoch::SnapSeq(2))];
    golden.check(
        "DeviceReport.damaged",
        &DeviceReport { lost_blocks: 3, lost_in, file_system_full: true, ..Default::default() },
    );
    let standby_losses = vec![mdm_api::damage::StandbyLoss {
        pg: mdm_api::ids::PgId { pool: mdm_api::ids::StoragePoolId(5), index: 7 },
        layer: (mdm_api::ids::VtreeId(11), mdm_api::epoch::SnapSeq(2)),
        blocks: 3,
    }];
    let damage = Some(mdm_api::damage::DiskDamage { bad_blocks: 9, is_scrubbed: false, scrubbed_percent: 40 });
    golden.check("DeviceReport.repaired", &DeviceReport { standby_losses, damage, ..Default::default() });
    for (name, message) in hardware::messages().into_iter().chain(jobs::messages()) {
        golden.check(name, &message);
    }
    golden.check("IoReport.waiting", &messages::waiting());
    let emptied = mdm_api::control::EmptiedBranches { vtree: mdm_api::ids::VtreeId(11), base: 512, newest: 1024 };
    golden.check("EmptiedBranches", &emptied);
    golden.check("LayerReport", &records::layer_report());
    for (name, message) in messages::all() {
        golden.check(&name, &message);
    }
}

#[test]
fn log_entries_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("entries.txt");
    for entry in commands::entries() {
        golden.check(&name_of(&entry.command), &entry);
    }
    for variants in jobs::commands() {
        assert!(variants.iter().all(|command| command.since() == crate::replicated::rules::JOBS), "{variants:?}");
        golden.check(&name_of(&variants[0]), &variants);
    }
    golden.check("By", &commands::asked());
    let (storage_pool, rebuild) = (ObjectRef::from("pool"), Some(RebuildSpeed::Paused));
    golden.check("Receiver.Mail", &crate::replicated::events::Receiver::Mail);
    golden.check("AddressChanges", &vec![AddressChange::SetRole(AddressRole::All), AddressChange::Remove]);
    golden.check("ForgetReplacement", &PgUpdateKind::ForgetReplacement);
    golden.check("SetRebuild", &AdminCommand::SetStoragePool { storage_pool, copies: 0, min_isr: 0, rebuild });
}

/// Every kind of entry that the first release knows.
const FIRST: &str = include_str!("../../tests/golden/first_entries.txt");

#[test]
fn a_kind_of_entry_that_the_first_release_does_not_know_waits_for_all_members() {
    for entry in commands::entries() {
        let name = name_of(&entry.command);
        if !FIRST.lines().any(|known| known == name) {
            assert!(entry.command.since() > 0, "{name}: say in rules.rs which rules it needs");
        }
        assert!(entry.command.since() <= mdm_api::control::LOG_RULES || name == "Own.RaiseLogRules", "{name}");
    }
}

#[test]
fn the_state_is_read_and_written_as_it_was_released() {
    let mut golden = Golden::read("state.txt");
    golden.check("State", &state::full());
    golden.check("State.later", &state::later());
    golden.check("State.tokens", &state::tokens());
    golden.check("State.events", &state::events());
    golden.check("State.mutes", &state::muted());
    golden.check("Mute", &state::muted().mutes()[0]);
    golden.check("State.tasks", &state::tasks());
    golden.check("State.time", &state::timed());
    golden.check("State.growing", &state::growing());
    golden.check("State.labelled", &state::labelled());
    golden.check("State.jobs", &jobs::state());
    golden.check("State.compared", &state::compared());
    let copying = state::full()
        .pgs()
        .values()
        .map(|record| crate::replicated::state::PgRecord {
            new_copies: record.config.learners.iter().copied().collect(),
            ..record.clone()
        })
        .collect::<Vec<_>>();
    golden.check("PgRecord.new_copies", &copying[0]);
    golden.check("Trust", &state::trust());
    golden.check("Trust.rescued", &Trust { accepted_from: BTreeMap::from([(6, 92)]), ..state::trust() });
    golden.check("System.notes", &System { rescue_notes: Some(records::rescue_notes()), ..records::system() });
    golden.check("Sds.maintenance", &records::sds_in_maintenance());
    golden.check("Sds.rehearsal", &Sds { rehearsal_s: Some(1_700_000_000), ..records::sds() });
    let address_roles = BTreeMap::from([("10.0.1.1:7072".to_owned(), AddressRole::Servers)]);
    golden.check("Sds.address_roles", &Sds { address_roles, ..records::sds() });
    let pool = mdm_api::model::StoragePool { media: mdm_api::health::Media::Hdd, discard_off: true, ..records::pool() };
    golden.check("StoragePool.disks", &pool);
    golden.check("Volume.snapshot", &records::snapshot());
    golden.check("Volume.limited", &Volume { is_limited: true, last_snapshot: 7, ..records::volume() });
    golden.check("Mapping.limited", &Mapping { is_limited: true, ..records::mapping() });
    let settings = BTreeMap::from([("rfcacheEnabled".to_owned(), "true".to_owned())]);
    golden.check("ProtectionDomain.settings", &ProtectionDomain { settings, ..records::domain() });
    let (speed, paused_until_s) = (RebuildSpeed::Fast, Some(1_700_086_400));
    golden.check("StoragePool.compared", &StoragePool { comparing: Some(1_700_000_000), ..records::pool() });
    let undecided = Some(mdm_api::copies::Undecided { min_isr: 2 });
    golden.check("StoragePool.undecided", &StoragePool { undecided, ..records::pool() });
    golden.check("StoragePool.paused", &StoragePool { speed, paused_until_s, ..records::pool() });
    let (erase_by, wwn) = (Some(ProcessIncarnation(60)), "naa.5000c500".to_owned());
    golden.check("DiskLabel.wwn", &DiskLabel::default().with_wwn(&wwn));
    golden.check("Device.identity", &Device { erase_by, wwn, ..records::device() });
    golden.check("Device.stalled", &Device { stalled: true, ..records::device() });
    golden.check("Device.slow", &Device { slow: records::SLOW, ..records::device() });
}
