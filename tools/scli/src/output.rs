//! Tables for people, JSON for programs.

use daemon::printing::print;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_client::ClientError;
use mdm_view::cells::{cell, heading};
use mdm_view::rows::Row;
use serde_json::{Map, Value, json};

use crate::session::NotLoggedIn;
use crate::{managers, report, table};

/// How to show answers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// For people.
    Table,
    /// For people, with all columns.
    Wide,
    /// For programs.
    Json,
}

/// Prints a text and a line end.
pub fn print_line(text: &str) -> std::io::Result<()> {
    print(&format!("{}\n", text.trim_end_matches('\n')))
}

/// Shows the system, and below it what is wrong and what to do about it.
pub fn print_system(row: Row, alerts: &[Row], format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        return print_object(row, format);
    }
    let is_shown = |key: &str, value: &Value| key != "alerts" && !(key == "rebuild_waits_for" && value.is_null());
    let fields = Row(row.0.into_iter().filter(|(key, value)| is_shown(key, value)).collect());
    print_line(&vertical(&fields))?;
    if !alerts.is_empty() {
        print_line(&format!("\n{}", report::alerts(alerts, report::columns())))?;
    }
    Ok(())
}

/// Shows a list. `text` makes its form for people, given the width of the terminal.
pub fn print_report(rows: &[Row], text: impl Fn(&[Row], usize) -> String, format: Format) -> anyhow::Result<()> {
    Ok(print_line(&match format {
        Format::Json => serde_json::to_string_pretty(&rows.iter().cloned().map(Row::into_object).collect::<Value>())?,
        _ if rows.is_empty() => "none".to_owned(),
        _ => text(rows, report::columns()),
    })?)
}

/// Shows the list of a command, such as `volume list`.
pub fn print_list(command: &str, rows: &[Row], format: Format) -> anyhow::Result<()> {
    print_report(rows, |rows, _| table_text(command, rows, format), format)
}

/// Shows all fields of one object.
pub fn print_object(row: Row, format: Format) -> anyhow::Result<()> {
    Ok(print_line(&match format {
        Format::Json => serde_json::to_string_pretty(&row.into_object())?,
        Format::Table | Format::Wide => vertical(&row),
    })?)
}

/// An object on a line of its own.
pub fn line(row: Row, format: Format) -> String {
    if format == Format::Json {
        return format!("{}\n", row.into_object());
    }
    let cells: Vec<String> = row.0.iter().map(|(key, value)| cell(key, value)).filter(|cell| cell != "-").collect();
    format!("{}\n", cells.join("  "))
}

/// The system's own error, if it has answered.
pub fn refused(error: &anyhow::Error) -> Option<&CommandError> {
    match error.downcast_ref::<ClientError>() {
        Some(ClientError::Refused(refused)) => Some(refused),
        _ => error.downcast_ref::<CommandError>(),
    }
}

/// A refusal for programs: they match its code.
pub fn refusal(error: &anyhow::Error) -> Value {
    let refused = refused(error);
    let is_unavailable = managers::are_unavailable(error);
    let is_logged_out = error.downcast_ref::<NotLoggedIn>().is_some();
    let other = is_unavailable.then_some(ErrorCode::Unavailable).or(is_logged_out.then_some(ErrorCode::InvalidSession));
    let code = refused.map(|refused| refused.code).or(other);
    json!({
        "error": {
            "code": code.map(ErrorCode::number),
            "name": code,
            "under_way": refused.is_some_and(|refused| refused.is_under_way),
            "message": refused.map_or_else(|| format!("{error:#}"), |refused| refused.message.clone()),
            "remedy": refused.map(|refused| refused.remedy.clone()).filter(|remedy| !remedy.is_empty()),
        }
    })
}

/// Says what was done.
pub fn print_done(text: &str, fields: &[(&'static str, String)], format: Format) -> anyhow::Result<()> {
    match format {
        Format::Table | Format::Wide => print_line(text)?,
        Format::Json => {
            let object: Map<String, Value> =
                fields.iter().map(|(key, value)| ((*key).to_owned(), Value::String(value.clone()))).collect();
            print_line(&serde_json::to_string_pretty(&Value::Object(object))?)?;
        }
    }
    Ok(())
}

/// Formats the list of a command as a table without printing it.
pub fn table_text(command: &str, rows: &[Row], format: Format) -> String {
    if format == Format::Wide { table::wide(rows) } else { table::fitted(command, rows) }
}

/// One long value must not make all lines long.
fn vertical(row: &Row) -> String {
    let mut table = table::plain();
    for (key, value) in &row.0 {
        table.add_row([heading(key), cell(key, value)]);
    }
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_tell_refusals_apart_by_their_codes() {
        let refused = CommandError::new(ErrorCode::AlreadyMapped, "The volume is already mapped to this SDC", "");
        let shown = refusal(&ClientError::Refused(refused).into());
        assert_eq!((&shown["error"]["code"], &shown["error"]["name"]), (&json!(81), &json!("AlreadyMapped")));
        let shown = refusal(&ClientError::Unavailable("nobody answers".to_owned()).into());
        assert_eq!(shown["error"]["code"], json!(10_000));
        assert_eq!(refusal(&anyhow::anyhow!("no such file"))["error"]["code"], Value::Null);
    }

    #[test]
    fn a_long_value_pads_no_other_line() {
        let text = vertical(&Row(vec![("name", json!("daily")), ("volumes", json!(vec!["volume"; 1000]))]));
        assert_eq!(text.lines().filter(|line| line.len() > 100).count(), 1);
    }

    #[test]
    fn no_text_of_others_makes_a_line_or_steers_the_terminal() {
        let bad = "a\u{1b}[2J\r\nb\u{9b}\u{202e}";
        let row = Row(vec![
            ("name", json!(bad)),
            ("addresses", json!([bad])),
            ("labels", json!({ bad: bad })),
            ("mapped_to", json!([{ "name": bad }, { "sdc": bad }])),
        ]);
        let table = table::wide(&[row]);
        assert_eq!(table.lines().count(), 2, "{table}");
        assert!(table.chars().all(|c| c == '\n' || (!c.is_control() && c != '\u{202e}')), "{table:?}");
    }
}
