//! Reads a file that a person has named and that should be small: a key, a password, a certificate or a configuration.
//! The name may be that of a disk image, or of a device without an end.
//!
//! Text is UTF-8, or UTF-16 with a byte order mark. The mark and Windows' line ends change nothing. No other encoding is guessed.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The longest such file.
pub const BYTES_MAX: u64 = 16 << 20;

/// The end of the message about text that is not valid.
pub const NOT_VALID: &str = "is not valid text: save the file as UTF-8";

/// As [`std::fs::read`], up to [`BYTES_MAX`]. The file may be a pipe.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_from(File::open(path)?)
}

/// The same for an open file, such as the standard input.
pub fn read_from(file: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        let reason = format!("it is longer than {} MiB, so it cannot be the right file", BYTES_MAX >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, reason));
    }
    Ok(bytes)
}

/// The text of a file, up to [`BYTES_MAX`], as [`decode`] gives it.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&read(path)?)
}

/// A file of keys or certificates, for a parser of PEM. That ignores the text around them, so it may have any encoding.
pub fn read_pem(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    Ok(decode_lossy(&read(path)?).into_bytes())
}

/// The password in a file, as [`password_in`] gives it.
pub fn read_password(path: impl AsRef<Path>) -> io::Result<String> {
    password_in(&read(path)?)
}

/// The password in these bytes: all of the text but the line ends at its end. Blanks are part of it.
pub fn password_in(bytes: &[u8]) -> io::Result<String> {
    Ok(decode(bytes)?.trim_end_matches(['\r', '\n']).to_owned())
}

/// The text of these bytes, with `\n` as its line ends. An error names the first line that is not valid.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, has_errors) = decode_noting_errors(bytes);
    // Valid text can hold the replacement character too.
    match text.lines().position(|line| if has_errors { is_invalid(line) } else { line.contains('\0') }) {
        Some(index) => Err(io::Error::new(ErrorKind::InvalidData, format!("line {} {NOT_VALID}", index + 1))),
        None => Ok(text),
    }
}

/// The same for a caller that uses only parts of the text. It must check these with [`is_invalid`].
pub fn decode_lossy(bytes: &[u8]) -> String {
    decode_noting_errors(bytes).0
}

fn decode_noting_errors(bytes: &[u8]) -> (String, bool) {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    (text.replace("\r\n", "\n"), has_errors)
}

/// True if this part of a decoded file was not valid text. Zeros are a sign of UTF-16 without its mark.
pub fn is_invalid(text: &str) -> bool {
    text.contains([char::REPLACEMENT_CHARACTER, '\0'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_an_end_is_refused() {
        assert_eq!(read("/dev/zero").unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_to_string("/dev/null").unwrap(), "");
    }

    /// The text as Windows saves it: with its line ends, and in each encoding with a byte order mark.
    fn as_windows_saves(text: &str) -> [Vec<u8>; 3] {
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        [wide(u16::to_le_bytes), wide(u16::to_be_bytes), text.into_bytes()]
    }

    #[test]
    fn a_byte_order_mark_and_the_line_ends_of_windows_change_nothing() {
        let text = "name = 'Zürich €'\nHasło\n";
        for file in as_windows_saves(text) {
            assert_eq!(decode(&file).unwrap(), text);
        }
    }

    #[test]
    fn text_in_another_encoding_is_refused_with_its_line_and_a_remedy() {
        let refusal = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
        assert_eq!(refusal(b"a\r\nHas\xb3o123\r\n"), "line 2 is not valid text: save the file as UTF-8");
        assert!(refusal(b"a\0b\0").starts_with("line 1 "), "UTF-16 without its mark");
        assert!(refusal(b"\xff\xfea\0\n\0b").starts_with("line 2 "), "UTF-16 that is cut off");
    }

    #[test]
    fn valid_text_may_hold_the_replacement_character() {
        assert_eq!(decode("# Z\u{fffd}rich".as_bytes()).unwrap(), "# Z\u{fffd}rich");
    }

    #[test]
    fn a_file_holds_a_password_with_its_blanks_and_without_its_line_end() {
        let plain = ["", "\n", "\r\n"].map(|end| format!(" Zürich€ {end}").into_bytes());
        for file in plain.into_iter().chain(as_windows_saves(" Zürich€ \n")) {
            assert_eq!(password_in(&file).unwrap(), " Zürich€ ");
        }
    }
}
