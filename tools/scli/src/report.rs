//! Alerts and events for people: a few lines for each, as wide as the terminal.

use std::io::IsTerminal;

use daemon::printing::printable;
use mdm_view::cells::cell;
use mdm_view::rows::Row;
use rustix::termios::tcgetwinsize;

/// Columns where nobody says how many there are, and the fewest and the most that lines are made for.
const COLUMNS: usize = 80;
const COLUMNS_MIN: usize = 40;
const COLUMNS_MAX: usize = crate::table::WIDTH_MAX as usize;
/// Before the lines below a heading.
const INDENT: &str = "  ";

/// How wide lines may be.
pub fn columns() -> usize {
    let out = std::io::stdout();
    let columns = if out.is_terminal() { tcgetwinsize(&out).map_or(0, |size| usize::from(size.ws_col)) } else { 0 };
    if columns == 0 { COLUMNS } else { columns.clamp(COLUMNS_MIN, COLUMNS_MAX) }
}

/// What is wrong: what it is about and since when, what it means, and what to do.
pub fn alerts(rows: &[Row], columns: usize) -> String {
    let one = |row: &Row| {
        let since = field(row, "since_s").map(|since| format!(", since {since}")).unwrap_or_default();
        let muted = field(row, "muted_until_s").map(|until| format!("Muted until {until}, unless it gets worse"));
        let mark = if muted.is_some() { ", muted" } else { "" };
        let heading = format!("{}{mark}: {}{since}", text(row, "severity"), object(row));
        let remedy = format!("To do: {}", text(row, "remedy"));
        [
            wrapped(&heading, "", columns),
            wrapped(&text(row, "message"), INDENT, columns),
            wrapped(&remedy, INDENT, columns),
            muted.map(|muted| wrapped(&muted, INDENT, columns)).unwrap_or_default(),
        ]
        .concat()
    };
    rows.iter().map(one).collect::<Vec<_>>().join("\n")
}

/// What began and what is over, and when.
pub fn events(rows: &[Row], columns: usize) -> String {
    let one = |row: &Row| {
        let at = field(row, "at_s").unwrap_or_default();
        let heading = format!("{at} {} {}: {}", text(row, "severity"), text(row, "state"), object(row));
        // Of what is over there is nothing more to say.
        let is_over = text(row, "state") == "over";
        let message = if is_over { String::new() } else { wrapped(&text(row, "message"), INDENT, columns) };
        wrapped(&heading, "", columns) + &message
    };
    rows.iter().map(one).collect()
}

/// What people call it, and the code by which the manual explains it.
fn object(row: &Row) -> String {
    format!("{} ({})", text(row, "object"), text(row, "code"))
}

fn field(row: &Row, key: &str) -> Option<String> {
    let value = row.0.iter().find(|(name, _)| *name == key).map(|(_, value)| value);
    value.filter(|value| !value.is_null()).map(|value| cell(key, value))
}

fn text(row: &Row, key: &str) -> String {
    printable(row.text(key).unwrap_or_default()).into_owned()
}

/// A text of others without what would steer a terminal.
pub fn printed(text: &str) -> String {
    printable(text).into_owned()
}

/// A text after a title, whose width the lines below keep free.
pub fn wrapped_at(title: &str, text: &str, columns: usize) -> String {
    let indent = " ".repeat(title.chars().count());
    let lines = wrapped(text, &indent, columns);
    format!("{title}{}", &lines[indent.len()..])
}

/// A text in lines that are at most so wide, if no word is wider; the second and later ones are set in. A word is split only
/// if it does not fit the widest line.
fn wrapped(text: &str, indent: &str, columns: usize) -> String {
    let mut lines = vec![String::from(indent)];
    let longest = COLUMNS_MAX.saturating_sub(indent.len().max(INDENT.len())).max(COLUMNS_MIN);
    for word in text.split_whitespace().flat_map(|word| pieces(word, longest)) {
        let Some(line) = lines.last_mut() else { break };
        let is_empty = line.trim().is_empty();
        if !is_empty && line.chars().count() + 1 + word.chars().count() > columns {
            lines.push(format!("{indent}{}{word}", if indent.is_empty() { INDENT } else { "" }));
        } else {
            line.push_str(if is_empty { "" } else { " " });
            line.push_str(word);
        }
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

/// A word in pieces of at most so many bytes.
fn pieces(mut word: &str, bytes: usize) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (piece, rest) = word.split_at(word.floor_char_boundary(bytes));
        word = rest;
        (!piece.is_empty()).then_some(piece)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn alert(since_s: Value) -> Row {
        let message =
            "341 of 1024 placement groups are unavailable: parts of the volumes demo, data cannot be read or written";
        Row(vec![
            ("severity", json!("critical")),
            ("code", json!("groups_not_served")),
            ("object", json!("storage pool pool1")),
            ("message", json!(message)),
            ("remedy", json!("start SDS sds1")),
            ("since_s", since_s),
        ])
    }

    #[test]
    fn an_alert_is_read_at_80_columns_and_says_since_when() {
        let shown = alerts(&[alert(json!(1_772_373_907)), alert(Value::Null)], 80);
        let expected = "\
critical: storage pool pool1 (groups_not_served), since 2026-03-01 14:05:07 UTC
  341 of 1024 placement groups are unavailable: parts of the volumes demo, data
  cannot be read or written
  To do: start SDS sds1

critical: storage pool pool1 (groups_not_served)
  341 of 1024 placement groups are unavailable: parts of the volumes demo, data
  cannot be read or written
  To do: start SDS sds1
";
        assert_eq!(shown, expected);
        assert!(alerts(&[alert(json!(1))], 40).lines().all(|line| line.chars().count() <= 40));
    }

    #[test]
    fn alerts_and_events_fit_also_with_a_long_path() {
        let rows = [Row(vec![("message", json!("/ä".repeat(200))), ("remedy", json!("fix it"))])];
        for text in [alerts(&rows, COLUMNS_MAX), events(&rows, COLUMNS_MAX)] {
            assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
            assert_eq!(text.matches('ä').count(), 200);
        }
    }

    #[test]
    fn an_event_says_when_it_was_and_what_it_was_about() {
        let event = |state: &str, remedy: Value| {
            Row(vec![
                ("at_s", json!(1_772_373_907)),
                ("severity", json!("warning")),
                ("state", json!(state)),
                ("code", json!("sds_away")),
                ("object", json!("SDS sds\u{1b}1")),
                ("message", json!("Disconnected")),
                ("remedy", remedy),
            ])
        };
        let shown = events(&[event("begun", json!("start it")), event("over", Value::Null)], 80);
        let expected = "\
2026-03-01 14:05:07 UTC warning begun: SDS sds\\u{1b}1 (sds_away)
  Disconnected
2026-03-01 14:05:07 UTC warning over: SDS sds\\u{1b}1 (sds_away)
";
        assert_eq!(shown, expected);
        assert!(events(&[event("begun", Value::Null)], 80).contains("Disconnected"), "an event without a remedy");
    }
}
