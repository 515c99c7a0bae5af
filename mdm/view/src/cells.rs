//! Fields as text.

use mdm_api::text::milliseconds;
use mdm_api::text::printable;
use serde_json::{Map, Value};

use crate::rows::{Row, date, moment, size, span};

/// The title of a field. Some JSON keys are kept for scripts and have a clearer title.
pub fn heading(key: &str) -> String {
    let key = match key {
        "dark" => "unavailable",
        "placement_groups_dark" => "placement_groups_unavailable",
        "taken_of" => "source",
        "done_percent" => "done",
        "chunk_table_percent" => "chunk_table",
        "erased_percent" => "erased",
        "full_percent" => "full",
        "local_percent" => "local",
        "copied_bytes" => "part_of_size",
        "estimated_saving_bytes" => "compression_would_save",
        other => other,
    };
    key.trim_end_matches("_bytes_per_s")
        .trim_end_matches("_bytes")
        .trim_end_matches("_s")
        .trim_end_matches("_us")
        .replace('_', " ")
        .to_uppercase()
}

/// What a field says.
pub fn cell(key: &str, value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Number(number) if key.ends_with("_bytes") => size(number.as_u64().unwrap_or_default()),
        Value::Number(number) if key.ends_with("_bytes_per_s") => {
            format!("{}/s", size(number.as_u64().unwrap_or_default()))
        }
        Value::Number(number) if key == "peer_clock_ahead_s" => format!("{number} s"),
        Value::Number(number)
            if matches!(
                key,
                "done_percent" | "chunk_table_percent" | "erased_percent" | "full_percent" | "local_percent"
            ) =>
        {
            format!("{number} %")
        }
        Value::Number(number) if key.ends_with("_us") => milliseconds(number.as_u64().unwrap_or_default()),
        Value::Number(number)
            if matches!(key, "rebuild_remaining_s" | "full_in_s" | "age_s" | "rpo_s" | "period_s") =>
        {
            span(number.as_u64().unwrap_or_default())
        }
        Value::Number(number) if matches!(key, "at_s" | "since_s" | "muted_until_s" | "recovery_point_s") => {
            moment(number.as_u64().unwrap_or_default())
        }
        Value::Number(number)
            if matches!(
                key,
                "created_s"
                    | "removed_s"
                    | "expires_s"
                    | "compared_s"
                    | "checked_s"
                    | "counted_s"
                    | "ended_s"
                    | "next_run_s"
                    | "last_run_s"
                    | "snapshot_s"
                    | "backup_s"
                    | "verified_backup_s"
            ) =>
        {
            date(number.as_u64().unwrap_or_default())
        }
        Value::String(text) => printable(text).into_owned(),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) => items.iter().map(|item| cell(key, item)).collect::<Vec<_>>().join(", "),
        Value::Object(_) if key == "cuts" => crate::replication::cut_text(value),
        Value::Object(_) if key == "containers" => crate::file_systems::user_text(value),
        Value::Object(labels) if matches!(key, "labels" | "address_roles") => {
            let labels: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={}", cell("", value))).collect();
            if labels.is_empty() { "-".to_owned() } else { printable(&labels.join(", ")).into_owned() }
        }
        Value::Object(fields) => {
            let text = |key: &str| fields.get(key).and_then(Value::as_str);
            let name = text("name").filter(|name| !name.is_empty());
            let name = printable(name.or_else(|| text("sdc")).or_else(|| text("id")).unwrap_or("-")).into_owned();
            let bounds = match key {
                "mapped_to" => bounds(fields),
                "namespaces" => namespace_facts(fields),
                _ => Vec::new(),
            };
            if bounds.is_empty() { name } else { format!("{name} ({})", bounds.join(", ")) }
        }
        other => other.to_string(),
    }
}

/// What a client may do less with a volume than read and write as much as it can.
fn bounds(mapping: &Map<String, Value>) -> Vec<String> {
    let limit = |key: &str| mapping.get(key).and_then(Value::as_u64).filter(|limit| *limit > 0);
    let access = mapping.get("access").and_then(Value::as_str).filter(|access| *access != "read-write");
    let iops = limit("iops").map(|limit| format!("{limit} IOPS"));
    let bandwidth = limit("bandwidth_bytes_per_s").map(|limit| format!("{}/s", size(limit)));
    access.map(str::to_owned).into_iter().chain(iops).chain(bandwidth).collect()
}

fn namespace_facts(namespace: &Map<String, Value>) -> Vec<String> {
    let number = namespace.get("nsid").map(|nsid| format!("namespace {nsid}"));
    let target = namespace.get("target").and_then(Value::as_str).map(|name| format!("through {}", printable(name)));
    let reserved = namespace.get("holds_reservation").filter(|holds| **holds == true).map(|_| "reserved".to_owned());
    [number, target, reserved].into_iter().flatten().collect()
}

/// Rates of I/O, and what is rare, have columns where there is some.
fn is_occasional(key: &str) -> bool {
    key.ends_with("_iops")
        || key.ends_with("_bytes_per_s")
        || ["claim", "container_name", "muted_until_s", "rebuild_waits_for", "model", "serial_number", "slot"]
            .contains(&key)
        || [
            "media",
            "wear_percent",
            "temperature_c",
            "defects",
            "power_on_hours",
            "can_grow_by_bytes",
            "notes",
            "engine",
            "erased_percent",
        ]
        .contains(&key)
        || ["policies", "temporary_for_job", "project", "replication", "kind", "vm", "chunk_table_percent"]
            .contains(&key)
        || key == "coding"
        || key.starts_with("coding_")
        || ["code_after", "saved_by_coding_bytes", "full_first"].contains(&key)
        || key.starts_with("filesystem_")
        || key.starts_with("local_")
        || ["full_percent", "containers", "other_containers", "inodes", "used_inodes", "grows_to_bytes"].contains(&key)
}

fn is_nothing(value: &Value) -> bool {
    value.as_u64() == Some(0) || value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}

/// The fields that a table of these rows has.
pub fn columns(rows: &[Row]) -> Vec<&'static str> {
    let is_shown = |key: &str| {
        let mut values = rows.iter().flat_map(|row| row.0.iter().filter(|(known, _)| *known == key));
        !is_occasional(key) || values.any(|(_, value)| !is_nothing(value))
    };
    let keys = rows.first().into_iter().flat_map(|first| first.0.iter().map(|(key, _)| *key));
    keys.filter(|key| is_shown(key)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn labels_and_moments_are_shown_to_people() {
        let shown = cell("labels", &json!({ "docker.name": "db", "name": "x" }));
        assert_eq!(shown, "docker.name=db, name=x");
        assert_eq!(cell("labels", &json!({})), "-");
        assert_eq!(cell("created_s", &json!(0)), "1970-01-01 00:00 UTC");
    }

    #[test]
    fn limits_of_clients_are_shown_beside_their_names() {
        let client = |access, iops, bandwidth| json!([{ "sdc": "1", "name": "host1", "access": access, "iops": iops, "bandwidth_bytes_per_s": bandwidth }]);
        assert_eq!(cell("mapped_to", &client("read-write", 0, 0)), "host1");
        assert_eq!(cell("mapped_to", &client("read-only", 100, 10 << 20)), "host1 (read-only, 100 IOPS, 10 MiB/s)");
    }

    #[test]
    fn rates_have_columns_where_there_is_some_io() {
        let row = |reads: u64| Row(vec![("name", json!("v")), ("read_iops", json!(reads))]);
        assert_eq!(columns(&[row(0), row(0)]), ["name"]);
        assert_eq!(columns(&[row(0), row(7)]), ["name", "read_iops"]);
        let pool = |awaited: Option<&str>| Row(vec![("name", json!("p")), ("rebuild_waits_for", json!(awaited))]);
        assert_eq!(columns(&[pool(None)]), ["name"]);
        assert_eq!(columns(&[pool(None), pool(Some("sds2"))]), ["name", "rebuild_waits_for"]);
        assert_eq!(heading("read_bytes_per_s"), "READ");
        assert_eq!([heading("dark"), heading("taken_of")], ["UNAVAILABLE", "SOURCE"]);
        assert_eq!(cell("read_bytes_per_s", &json!(28 << 10)), "28 KiB/s");
    }
}
