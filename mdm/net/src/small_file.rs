//! Reads a file that a person has named and that should be small: a key, a password, a certificate or a configuration.
//! The name may be that of a disk image, or of a device without an end.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The longest such file.
pub const BYTES_MAX: u64 = 16 << 20;

/// As [`std::fs::read`], up to [`BYTES_MAX`]. The file may be a pipe.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        let reason = format!("it is longer than {} MiB, so it cannot be the right file", BYTES_MAX >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, reason));
    }
    Ok(bytes)
}

/// As [`std::fs::read_to_string`], up to [`BYTES_MAX`].
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|_| io::Error::new(ErrorKind::InvalidData, "it is not text in UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_an_end_is_refused() {
        assert_eq!(read("/dev/zero").unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_to_string("/dev/null").unwrap(), "");
    }
}
