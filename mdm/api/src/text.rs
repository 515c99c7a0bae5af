//! Text for users: safe display of untrusted strings, and formatting of numbers.

/// True for what would move a terminal's cursor, change colours, begin a line or turn the direction of writing.
pub fn steers(c: char) -> bool {
    let turns = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || turns || matches!(c, '\u{2028}' | '\u{2029}')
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

/// Microseconds for people: `1.25 ms`, or `125 ms`.
pub fn milliseconds(us: u64) -> String {
    if us < 10_000 { format!("{}.{:02} ms", us / 1000, us / 10 % 100) } else { format!("{} ms", us / 1000) }
}
