//! Text for users: safe display of untrusted strings, and formatting of numbers and times.

use std::borrow::Cow;

use jiff::Timestamp;

/// True for what would move a terminal's cursor, change colours, begin a line or turn the direction of writing.
pub fn steers(c: char) -> bool {
    let turns = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || turns || matches!(c, '\u{2028}' | '\u{2029}')
}

/// Escapes the characters in untrusted text that would move the cursor, change colours, start a line or reverse the text direction.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(steers) {
        return Cow::Borrowed(text);
    }
    let written = text.chars().map(|c| if steers(c) { c.escape_default().to_string() } else { c.to_string() });
    Cow::Owned(written.collect())
}

/// A text with a capital letter at its start.
pub fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().iter().flat_map(|first| first.to_uppercase()).chain(letters).collect()
}

/// The same, and with a full stop at its end.
pub fn sentence(text: &str) -> String {
    format!("{}.", capitalized(text.trim_end_matches('.')))
}

/// A number of fault units, for example "1 server or fault set".
pub fn fault_units(count: usize) -> String {
    if count == 1 { "1 server or fault set".to_owned() } else { format!("{count} servers or fault sets") }
}

/// Bytes for people.
pub fn size(bytes: u64) -> String {
    const UNITS: [(&str, u32); 5] = [("PiB", 50), ("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    for (unit, shift) in UNITS {
        if bytes >= 1 << shift {
            let whole = bytes >> shift;
            let tenths = (u128::from(bytes & ((1 << shift) - 1)) * 10) >> shift;
            return if tenths == 0 { format!("{whole} {unit}") } else { format!("{whole}.{tenths} {unit}") };
        }
    }
    format!("{bytes} B")
}

/// A span of time for people, in the unit that fits.
pub fn span(seconds: u64) -> String {
    const UNITS: [(&str, u64); 3] = [("days", 86_400), ("h", 3600), ("min", 60)];
    let unit = UNITS.iter().find(|(_, length)| seconds >= 2 * length);
    unit.map_or_else(|| format!("{seconds} s"), |(name, length)| format!("{} {name}", seconds / length))
}

/// The key of a named store's table in `sdc.toml`.
pub fn store_table(name: &str) -> String {
    let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_bare { format!("[backup_stores.{name}]") } else { format!("[backup_stores.{name:?}]") }
}

/// Microseconds for people: `1.25 ms`, or `125 ms`.
pub fn milliseconds(us: u64) -> String {
    if us < 10_000 { format!("{}.{:02} ms", us / 1000, us / 10 % 100) } else { format!("{} ms", us / 1000) }
}

/// Seconds since 1970 as RFC 3339 has them: `2026-03-01T14:05:09Z`.
pub fn moment(at_s: u64) -> String {
    i64::try_from(at_s).ok().and_then(|seconds| Timestamp::from_second(seconds).ok()).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_steers_a_terminal_is_written_out_and_other_text_stays() {
        assert!(matches!(printable("Übung 1, 数据"), Cow::Borrowed("Übung 1, 数据")));
        assert_eq!(printable("a\u{1b}[2Jb\r\nc\u{9b}d"), r"a\u{1b}[2Jb\r\nc\u{9b}d");
        assert_eq!(printable("x\u{202e}y\u{2028}z"), r"x\u{202e}y\u{2028}z");
    }

    #[test]
    fn times_are_right_across_leap_days() {
        assert_eq!(moment(0), "1970-01-01T00:00:00Z");
        assert_eq!(moment(951_782_399), "2000-02-28T23:59:59Z");
        assert_eq!(moment(951_782_400), "2000-02-29T00:00:00Z");
        assert_eq!(moment(1_709_210_096), "2024-02-29T12:34:56Z");
        assert_eq!(moment(4_102_444_800), "2100-01-01T00:00:00Z");
    }
}
