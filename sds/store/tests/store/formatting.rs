//! The formatter spares disks with data, and one disk becomes one device.

use mdm_api::ids::DeviceId;
use sds_store::content::END_BYTES;
use sds_store::error::FormatError;
use sds_store::format::{FormatParameters, Formatter};
use sds_store::io::DiskRequest;
use sds_store::store::Options;

use crate::support::{DEVICE, Disk, Machine, SYSTEM, format, open, parameters};

/// Like real disks, it does not end at a multiple of 64 KiB.
const SIZE: u64 = (64 << 20) + 24_576;
const JOURNAL: u64 = 20 << 20;

/// A format that advances one round of operations at a time.
struct Running {
    formatter: Formatter,
    requests: Vec<DiskRequest>,
    ended: Option<Result<(), FormatError>>,
}

impl Running {
    fn new(device: DeviceId) -> Self {
        let mut formatter = Formatter::new(FormatParameters { device, ..parameters(SIZE, JOURNAL) }).unwrap();
        let mut requests = Vec::new();
        formatter.start(&mut requests);
        Self { formatter, requests, ended: None }
    }

    fn advance(&mut self, disk: &mut Disk, rounds: usize) {
        for _ in 0..rounds {
            for request in std::mem::take(&mut self.requests) {
                disk.submit(request);
                if let Some(result) = self.formatter.step(disk.complete(0), &mut self.requests) {
                    self.ended = Some(result.map(drop));
                }
            }
        }
    }
}

#[test]
fn one_byte_in_the_first_or_last_4_mib_keeps_a_disk_from_being_formatted() {
    for at in [1 << 20, END_BYTES - 1, SIZE - END_BYTES, SIZE - 8192, SIZE - 1] {
        let mut disk = Disk::blank(SIZE);
        disk.overwrite(at, &[7]);
        let refused = format(&mut disk, parameters(SIZE, JOURNAL));
        assert!(matches!(refused, Err(FormatError::NotBlank { .. })), "a byte at {at}: {refused:?}");
        assert_eq!(disk.writes(), 0);
    }
}

#[test]
fn a_forced_format_erases_old_headers_at_the_end() {
    let mut disk = Disk::blank(SIZE);
    disk.overwrite(SIZE - 8192, &[7; 4096]);
    format(&mut disk, FormatParameters { force: true, ..parameters(SIZE, JOURNAL) }).unwrap();
    assert!(disk.pages_with(&[7; 4096]).is_empty());
}

#[test]
fn a_disk_that_is_being_formatted_is_not_blank() {
    let mut disk = Disk::blank(SIZE);
    Running::new(DEVICE).advance(&mut disk, 2);
    let refused = format(&mut disk, FormatParameters { device: DeviceId(9), ..parameters(SIZE, JOURNAL) });
    assert_eq!(refused, Err(FormatError::Marked { system: SYSTEM, device: DEVICE, holds_data: false }));
}

#[test]
fn of_two_formatters_that_both_saw_a_blank_disk_only_one_makes_a_device() {
    for lead in 1..8 {
        let mut disk = Disk::blank(SIZE);
        let (mut early, mut late) = (Running::new(DeviceId(9)), Running::new(DEVICE));
        late.advance(&mut disk, 1);
        early.advance(&mut disk, lead);
        while early.ended.is_none() || late.ended.is_none() {
            early.advance(&mut disk, 1);
            late.advance(&mut disk, 1);
        }
        assert_eq!((early.ended, late.ended), (Some(Err(FormatError::Overwritten)), Some(Ok(()))), "lead {lead}");
        open(&mut disk, Options::default()).unwrap();
    }
}

#[test]
fn a_new_device_has_the_format_that_a_stored_one_is_upgraded_to() {
    let new = Machine::fresh(SIZE, JOURNAL);
    let mut stored = Machine::of_first_format(SIZE, JOURNAL, Default::default());
    assert_eq!([&new, &stored].map(|machine| machine.store.super_block().version()), [3, 1]);
    stored.store.upgrade_format();
    assert_eq!(new.store.super_block().change_log, stored.store.super_block().change_log);
    assert_eq!(new.store.space().records_total, stored.store.space().records_total);
}
