//! Samples of compression and thick volumes: their commands, records and reports.

use mdm_api::capacity::{Compress, Compression, DeviceCapacity, Estimate, Packed, PoolCapacity};
use mdm_api::command::AdminCommand as Admin;
use mdm_api::control::DeviceReport;
use mdm_api::ids::StoragePoolId;
use mdm_api::model::{StoragePool, Volume};

use super::records::text;
use super::{Golden, commands, records, variant};
use crate::replicated::command::ThickRoom;
use crate::replicated::rules;
use crate::{Command, LogEntry};

#[test]
fn compression_and_thick_volumes_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("capacity.txt");
    for command in [
        Admin::AddThickVolume { name: text("db"), storage_pool: None, size_bytes: 1 << 30, labels: Default::default() },
        Admin::SetThick { volume: "db".into(), is_thick: true },
        Admin::EstimateCompression { storage_pool: "pool".into() },
        Admin::ConfigureStoragePool {
            storage_pool: "pool".into(),
            copies: 0,
            min_isr: 0,
            rebuild: None,
            media: None,
            discard: None,
            compress: Some(Compress::Cold),
            pack_after_s: Some(60),
            layout: None,
            accepts_no_spare: false,
        },
    ] {
        golden.check(&variant(&command), &command);
        assert_eq!(Command::Admin(command).since(), rules::CAPACITY);
    }
    let thick_room = vec![ThickRoom { pool: StoragePoolId(5), max_bytes: Some(1 << 40), written_bytes: 1 << 30 }];
    golden.check("LogEntry", &LogEntry { thick_room, ..commands::asked() });
    golden.check("Volume", &Volume { is_thick: true, ..records::volume() });
    let compression = Compression { compress: Compress::Cold, pack_after_s: 60, estimate_s: Some(1_700_000_000) };
    golden.check("StoragePool", &StoragePool { compression, ..records::pool() });
    let packed = Packed { bytes: 1, unpacked_bytes: 2 };
    let estimate = Some(Estimate { asked_s: 1_700_000_000, layers: 3, used_bytes: 4, saving_bytes: 5 });
    let capacity = DeviceCapacity { packed, thick_bytes: 6, reserved_bytes: 7, is_overcommitted: true, estimate };
    golden.check("DeviceReport", &DeviceReport { capacity, ..DeviceReport::default() });
    golden.check("PoolCapacity", &PoolCapacity { packed, thick_bytes: 6, reserved_bytes: 7, estimate });
}
