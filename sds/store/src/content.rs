//! Decides from both ends of a disk whether it is blank, and names what it holds.
//!
//! Any byte that is not zero counts as data. Signatures only improve the message.

use mdm_api::ids::{DeviceId, SystemId};
use mdm_api::zeros::is_zeros;
use sds_api::buf::AlignedBuf;
use sds_api::checksum::crc32c;

use crate::error::FormatError;
use crate::layout::SUPER_AREA_BYTES;
use crate::limits::PAGE_BYTES;
use crate::superblock::{Copy, SuperBlock};

/// Bytes at each end of a disk that must be zeros. RAID, LVM, VMFS and ZFS keep their headers there.
pub const END_BYTES: u64 = 4 << 20;

const SECTOR_BYTES: usize = 512;
const MARK_MAGIC: [u8; 8] = *b"ASHLARFM";
const MD_MAGIC: &[u8] = &[0xfc, 0x4e, 0x2b, 0xa9];

/// Signatures at an offset from the start.
const AT_THE_START: [(usize, &[u8], &str); 13] = [
    (1080, &[0x53, 0xef], "an ext2, ext3 or ext4 file system"),
    (0, b"XFSB", "an XFS file system"),
    (65_600, b"_BHRfS_M", "a btrfs file system"),
    (512, b"LABELONE", "an LVM physical volume"),
    (0, b"LUKS\xba\xbe", "a LUKS volume"),
    (0, MD_MAGIC, "a member of a RAID array"),
    (4096, MD_MAGIC, "a member of a RAID array"),
    (4086, b"SWAPSPACE2", "swap space"),
    (512, b"EFI PART", "a GPT partition table"),
    (1 << 20, &[0x0d, 0xd0, 0x01, 0xc0], "a VMFS volume"),
    (0, b"ASHLARSB", "a damaged or newer Ashlar device"),
    (0, b"bluestore block device", "a Ceph OSD"),
    (510, &[0x55, 0xaa], "a partition table or boot sector"),
];

/// Signatures at the start of a sector near the end.
const AT_THE_END: [(&[u8], &str); 4] = [
    (MD_MAGIC, "a member of a RAID array"),
    (b"Intel Raid ISM Cfg Sig. ", "a member of an Intel RST array"),
    (&[0xde, 0x11, 0xde, 0x11], "a member of a DDF RAID array"),
    (b"EFI PART", "a GPT partition table"),
];

/// The first page of a disk while it is being formatted as this device.
pub(crate) fn mark(system: SystemId, device: DeviceId) -> AlignedBuf {
    let fields = [MARK_MAGIC, system.0.to_le_bytes(), device.0.to_le_bytes()].concat();
    let bytes = [&fields[..], &crc32c(&fields).to_le_bytes()].concat();
    let mut page = AlignedBuf::zeroed(PAGE_BYTES);
    page[..bytes.len()].copy_from_slice(&bytes);
    page
}

fn marked_as(page: &[u8]) -> Option<(SystemId, DeviceId)> {
    let word = |at: usize| Some(u64::from_le_bytes(page.get(at..at + 8)?.try_into().ok()?));
    let (system, device) = (SystemId(word(8)?), DeviceId(word(16)?));
    (*page == *mark(system, device)).then_some((system, device))
}

fn super_block_of(page: &[u8]) -> Option<(SystemId, DeviceId)> {
    match SuperBlock::decode(page) {
        Copy::Good(block) => Some((block.system, block.device)),
        Copy::Newer(_) | Copy::Bad => None,
    }
}

/// Refuses a disk that is not blank. `first` starts at the start of the disk. `last` starts at a multiple of 4 KiB and ends at its end.
pub fn check_blank(first: &[u8], last: &[u8]) -> Result<(), FormatError> {
    let (page, rest) = first.split_at(PAGE_BYTES.min(first.len()));
    let is_rest_blank = is_zeros(rest) && is_zeros(last);
    if is_rest_blank && is_zeros(page) {
        return Ok(());
    }
    let end = &last[last.len().saturating_sub(2 * SUPER_AREA_BYTES as usize) / PAGE_BYTES * PAGE_BYTES..];
    let owner = super_block_of(page).or_else(|| end.chunks(PAGE_BYTES).rev().find_map(super_block_of));
    // A mark beside a super block of the same device: the format was interrupted in its last step, and the device is usable.
    if let Some((system, device)) = marked_as(page).filter(|marked| Some(*marked) != owner) {
        return Err(FormatError::Marked { system, device, holds_data: !is_rest_blank });
    }
    if let Some((system, device)) = owner {
        return Err(FormatError::AshlarDevice { system, device });
    }
    let at_the_start = AT_THE_START.iter().find(|(at, magic, _)| first.get(*at..at + magic.len()) == Some(magic));
    let at_the_end = AT_THE_END.iter().find(|(magic, _)| end.chunks(SECTOR_BYTES).any(|at| at.starts_with(magic)));
    let what = at_the_start.map(|(_, _, what)| *what).or(at_the_end.map(|(_, what)| *what));
    Err(FormatError::NotBlank { what: what.unwrap_or("data of an unknown kind") })
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: usize = END_BYTES as usize;

    fn with(at: usize, bytes: &[u8]) -> Vec<u8> {
        let mut end = vec![0; END];
        end[at..at + bytes.len()].copy_from_slice(bytes);
        end
    }

    #[test]
    fn what_is_on_a_disk_is_called_by_its_name() {
        let zeros = vec![0; END];
        assert_eq!(check_blank(&zeros, &zeros), Ok(()));
        for (first, last, what) in [
            (&with(1 << 19, &[1]), &zeros, "data of an unknown kind"),
            (&with(1080, &[0x53, 0xef]), &zeros, "an ext2, ext3 or ext4 file system"),
            (&with(1 << 20, &[0x0d, 0xd0, 0x01, 0xc0]), &zeros, "a VMFS volume"),
            (&zeros, &with(END - 8192, MD_MAGIC), "a member of a RAID array"),
            (&zeros, &with(END - 1024, b"Intel Raid ISM Cfg Sig. 1.0.00"), "a member of an Intel RST array"),
        ] {
            assert_eq!(check_blank(first, last), Err(FormatError::NotBlank { what }));
        }
    }

    #[test]
    fn a_mark_does_not_hide_data_that_was_written_after_it() {
        let (system, device) = (SystemId(1), DeviceId(2));
        let (mut first, zeros) = (with(0, &mark(system, device)), vec![0; END]);
        assert_eq!(check_blank(&first, &zeros), Err(FormatError::Marked { system, device, holds_data: false }));
        first[4096..4100].copy_from_slice(MD_MAGIC);
        assert_eq!(check_blank(&first, &zeros), Err(FormatError::Marked { system, device, holds_data: true }));
        first[512..520].copy_from_slice(b"LABELONE");
        assert_eq!(check_blank(&first, &zeros), Err(FormatError::NotBlank { what: "an LVM physical volume" }));
    }
}
