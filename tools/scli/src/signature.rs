//! Names what a disk or a file holds, by its first bytes. Pure.

/// So many bytes have every signature.
pub const PROBE_BYTES: usize = 68 << 10;
/// Some formats have their signature in so many bytes at the end.
pub const FOOTER_BYTES: usize = 512;

/// What is wrapped around the bytes of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wrapping {
    /// A disk image, with its name for people and its name in QEMU.
    Image(&'static str, &'static str),
    /// Compressed data or an archive, with its name and a command that unpacks it.
    Packed(&'static str, &'static str),
}

const VMDK: Wrapping = Wrapping::Image("VMDK", "vmdk");
const VHD: Wrapping = Wrapping::Image("VHD", "vpc");
const PARALLELS: Wrapping = Wrapping::Image("Parallels", "parallels");

const WRAPPINGS: &[(usize, &[u8], Wrapping)] = &[
    (0, b"QFI\xfb\0\0\0\x01", Wrapping::Image("qcow", "qcow")),
    (0, b"QFI\xfb", Wrapping::Image("qcow2", "qcow2")),
    (0, b"QED\0", Wrapping::Image("QED", "qed")),
    (0, b"KDMV", VMDK),
    (0, b"COWD", VMDK),
    (0, b"# Disk DescriptorFile", VMDK),
    (0, b"conectix", VHD),
    (0, b"vhdxfile", Wrapping::Image("VHDX", "vhdx")),
    (64, b"\x7f\x10\xda\xbe", Wrapping::Image("VDI", "vdi")),
    (0, b"WithoutFreeSpace", PARALLELS),
    (0, b"WithouFreSpacExt", PARALLELS),
    (0, b"\x1f\x8b\x08", Wrapping::Packed("gzip", "gzip -dk")),
    (0, b"\xfd7zXZ\0", Wrapping::Packed("xz", "xz -dk")),
    (0, b"\x28\xb5\x2f\xfd", Wrapping::Packed("zstd", "zstd -d")),
    (0, b"\x50\x2a\x4d\x18", Wrapping::Packed("zstd", "zstd -d")),
    (4, b"1AY&SY", Wrapping::Packed("bzip2", "bzip2 -dk")),
    (0, b"\x04\x22\x4d\x18", Wrapping::Packed("LZ4", "lz4 -d")),
    (0, b"\x02\x21\x4c\x18", Wrapping::Packed("LZ4", "lz4 -d")),
    (0, b"\x89LZO\0\r\n\x1a\n", Wrapping::Packed("lzop", "lzop -d")),
    (0, b"LZIP\x01", Wrapping::Packed("lzip", "lzip -dk")),
    (0, b"\x5d\0\0", Wrapping::Packed("LZMA", "xz -dk")),
    (0, b"\x1f\x9d\x90", Wrapping::Packed("compress", "gzip -dk")),
    (0, b"Rar!\x1a\x07", Wrapping::Packed("RAR", "unrar x")),
    (0, b"07070", Wrapping::Packed("cpio", "cpio -i")),
    (0, b"MSWIM\0", Wrapping::Packed("WIM", "wimapply")),
    (0, b"partclone-image", Wrapping::Packed("Partclone", "partclone.restore")),
    (0, b"\x3a\xff\x26\xed", Wrapping::Packed("Android sparse image", "simg2img")),
    (0, b"PK\x03\x04", Wrapping::Packed("zip", "unzip")),
    (0, b"7z\xbc\xaf\x27\x1c", Wrapping::Packed("7z", "7z x")),
    (257, b"ustar", Wrapping::Packed("tar", "tar -xf")),
    (0, b"VMA\0", Wrapping::Packed("Proxmox VMA", "vma extract")),
    (0, b"rbd image v2\n", Wrapping::Packed("Ceph export", "rbd import --export-format 2")),
    (0, b"rbd diff v", Wrapping::Packed("Ceph diff", "rbd import-diff")),
];

const FOOTERS: &[(usize, &[u8], Wrapping)] =
    &[(0, b"conectix", VHD), (0, b"koly\0\0\0\x04", Wrapping::Image("DMG", "dmg"))];

const CONTENTS: &[(usize, &[u8], &str)] = &[
    (0, b"LUKS\xba\xbe", "LUKS encryption"),
    (536, b"LVM2 001", "an LVM physical volume"),
    (4096, b"\xfc\x4e\x2b\xa9", "a member of a software RAID"),
    (0x10040, b"_BHRfS_M", "btrfs"),
    (3, b"NTFS    ", "NTFS"),
    (3, b"EXFAT   ", "exFAT"),
    (82, b"FAT32   ", "FAT"),
    (54, b"FAT1", "FAT"),
    (4086, b"SWAPSPACE2", "swap space"),
];

fn find<T: Copy>(table: &[(usize, &[u8], T)], bytes: &[u8]) -> Option<T> {
    let has = |at: usize, signature: &[u8]| bytes.get(at..).is_some_and(|rest| rest.starts_with(signature));
    table.iter().find(|(at, signature, _)| has(*at, signature)).map(|(_, _, found)| *found)
}

/// `None` for the raw bytes of a disk.
pub fn wrapping(first: &[u8], footer: &[u8]) -> Option<Wrapping> {
    find(WRAPPINGS, first).or_else(|| find(FOOTERS, footer))
}

/// The name of a known content other than ext4 and XFS.
pub fn content(first: &[u8]) -> Option<&'static str> {
    find(CONTENTS, first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_signature_is_found_within_the_probe_and_zeros_have_none() {
        let with = |at: usize, signature: &[u8]| {
            let mut bytes = vec![0; PROBE_BYTES];
            bytes[at..][..signature.len()].copy_from_slice(signature);
            bytes
        };
        for (at, signature, expected) in WRAPPINGS {
            assert_eq!(wrapping(&with(*at, signature), &[]), Some(*expected));
        }
        for (at, signature, expected) in CONTENTS {
            assert_eq!(content(&with(*at, signature)), Some(*expected));
        }
        assert_eq!(wrapping(&[], b"conectix"), Some(VHD));
        assert_eq!((wrapping(&with(0, &[]), &[0; FOOTER_BYTES]), content(&with(0, &[]))), (None, None));
    }
}
