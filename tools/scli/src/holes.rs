//! Finds the holes of a file.

use std::fs::File;

use ::backup::BLOCK_BYTES;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

/// Which of `count` blocks from `first` on are more than a hole.
pub fn blocks_with_data(file: &File, first: usize, count: usize) -> std::io::Result<Vec<bool>> {
    let mut held = vec![false; count];
    let mut block = 0;
    while block < count {
        let at = match seek(file, SeekFrom::Data((first + block) as u64 * BLOCK_BYTES)) {
            Ok(at) => (at / BLOCK_BYTES) as usize - first,
            Err(Errno::NXIO) => break, // nothing but a hole from there on
            Err(error) => return Err(error.into()),
        };
        held[at.min(count)..].first_mut().into_iter().for_each(|held| *held = true);
        block = at + 1;
    }
    Ok(held)
}
