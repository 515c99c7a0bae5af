//! Proxmox's format `raw+size`: the size as 8 bytes, little-endian, and then the data.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::OFlags;

const BUFFER_BYTES: usize = 4 << 20;
/// An import skips zeros in pieces of this size. It divides the size of every volume.
const PIECE_BYTES: usize = 64 << 10;
const ALIGNMENT_BYTES: usize = 4096;

/// Not through the page cache: that could hold old data of a disk that is open, and a disk would fill it.
fn open(device: &Path, is_written: bool) -> io::Result<File> {
    File::options().read(true).write(is_written).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(device)
}

/// Calls `copy` with the offset and an aligned buffer for each part of a disk, and with the length of the part.
fn in_parts(size_bytes: u64, mut copy: impl FnMut(u64, &mut [u8], usize) -> io::Result<()>) -> io::Result<()> {
    let mut memory = vec![0; BUFFER_BYTES + ALIGNMENT_BYTES];
    let start = memory.as_ptr().align_offset(ALIGNMENT_BYTES);
    (0..size_bytes).step_by(BUFFER_BYTES).try_for_each(|offset| {
        let length = usize::try_from(size_bytes - offset).map_or(BUFFER_BYTES, |left| left.min(BUFFER_BYTES));
        copy(offset, &mut memory[start..start + length.next_multiple_of(PIECE_BYTES)], length)
    })
}

pub fn export(device: &Path, output: &mut impl Write) -> io::Result<()> {
    let mut device = open(device, false)?;
    let size_bytes = device.seek(SeekFrom::End(0))?;
    output.write_all(&size_bytes.to_le_bytes())?;
    in_parts(size_bytes, |offset, buffer, length| {
        device.read_exact_at(&mut buffer[..length], offset)?;
        output.write_all(&buffer[..length])
    })
}

pub fn read_size(input: &mut impl Read) -> io::Result<u64> {
    let mut header = [0; 8];
    input.read_exact(&mut header)?;
    Ok(u64::from_le_bytes(header))
}

/// Fills a blank device with the data after the header.
pub fn import(input: &mut impl Read, size_bytes: u64, device: &Path) -> io::Result<()> {
    let device = open(device, true)?;
    copy_data(input, size_bytes, |data, offset| device.write_all_at(data, offset))?;
    device.sync_all()
}

/// It reads nothing after the data: the sender may keep the stream open until the import has ended.
fn copy_data(
    input: &mut impl Read,
    size_bytes: u64,
    mut write: impl FnMut(&[u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    static ZEROS: [u8; PIECE_BYTES] = [0; PIECE_BYTES];
    in_parts(size_bytes, |offset, buffer, length| {
        input.read_exact(&mut buffer[..length]).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other(format!("the stream ends before its {size_bytes} bytes")),
            _ => error,
        })?;
        buffer[length..].fill(0);
        let has_data = Vec::from_iter(buffer.chunks(PIECE_BYTES).map(|piece| piece != ZEROS));
        let mut start = 0;
        for run in has_data.chunk_by(|one, next| one == next) {
            let end = start + run.len() * PIECE_BYTES;
            if run[0] {
                write(&buffer[start..end], offset + start as u64)?;
            }
            start = end;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_writes_only_pieces_with_data_and_pads_the_last_with_zeros() {
        let mut data = vec![0; BUFFER_BYTES + 3];
        for at in [5, PIECE_BYTES, BUFFER_BYTES + 2] {
            data[at] = 7;
        }
        let mut written = Vec::new();
        let write = |piece: &[u8], offset| {
            written.push((offset, piece.len(), piece.iter().filter(|byte| **byte != 0).count()));
            Ok(())
        };
        copy_data(&mut data.as_slice(), data.len() as u64, write).unwrap();
        assert_eq!(written, [(0, 2 * PIECE_BYTES, 2), (BUFFER_BYTES as u64, PIECE_BYTES, 1)]);
        let short = copy_data(&mut &data[..9], 10, |_, _| Ok(())).unwrap_err();
        assert_eq!(short.to_string(), "the stream ends before its 10 bytes");
    }
}
