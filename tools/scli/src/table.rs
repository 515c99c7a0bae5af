//! Lists as tables: the columns that each list shows by default, and how they fit a terminal.

use comfy_table::presets::NOTHING;
use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width};
use mdm_view::cells::{cell, columns, heading};
use mdm_view::rows::Row;
use serde_json::Value;

/// The widest line of a list, unless all columns are asked for.
pub const WIDTH_MAX: u16 = 100;
/// The spaces around a cell.
const PADDING: u16 = 2;
/// A column is not wrapped below this width while another one can be.
const WRAPPED_WIDTH_MIN: u16 = 12;

/// The default columns of a list. They appear in the order of the rows' fields.
struct Layout {
    /// They identify a row, and people copy them, so they are wrapped last.
    identity: &'static [&'static str],
    /// Shown if any row has a value, and wrapped if necessary.
    main: &'static [&'static str],
    /// Shown if any row has a value and there is space; the most important first.
    extra: &'static [&'static str],
}

/// The layout of a command's list. A list without one shows all its columns.
fn layout(command: &str) -> Option<Layout> {
    let of = |identity, main, extra| Some(Layout { identity, main, extra });
    let named = |main, extra| of(&["id", "name"], main, extra);
    match command {
        "mdm list" => named(&["leader", "connected", "version"], &["role", "zone", "address", "voter"]),
        "protection-domain list" => named(&["storage_pools", "sds", "transport"], &[]),
        "zone list" => of(
            &["name"],
            &["state", "can_fail", "data_servers", "managers"],
            &["preferred", "capacity_bytes", "used_bytes", "id"],
        ),
        "fault-set list" => named(&["protection_domain", "sds"], &[]),
        "storage-pool list" => named(
            &["data_capacity_bytes", "data_free_bytes", "saved_bytes", "can_heal"],
            &[
                "scheme",
                "coded_bytes",
                "thick_bytes",
                "copies",
                "rebuild",
                "full_in_s",
                "protection_domain",
                "media",
                "layout",
            ],
        ),
        "sds list" => named(
            &["connected", "maintenance", "version"],
            &["zone", "addresses", "devices", "fault_set", "protection_domain"],
        ),
        "host list" => {
            named(&["state", "capacity_bytes", "used_bytes"], &["zone", "address", "devices", "processes", "version"])
        }
        "device list" => named(
            &["sds", "state"],
            &[
                "erased_percent",
                "can_grow_by_bytes",
                "health",
                "size_bytes",
                "used_bytes",
                "storage_pool",
                "path",
                "error",
            ],
        ),
        "sdc list" => named(&["connected", "volumes", "version", "kind"], &["ip", "address", "guid", "runs_all_jobs"]),
        "sdt list" => named(&["state", "addresses"], &["hosts", "volumes", "version", "discovery_port"]),
        "nvme-host list" => named(&["connected", "paths", "volumes"], &["authentication", "ips", "nqn"]),
        "volume list" => named(
            &["claim", "size_bytes", "state", "mapped_to"],
            &[
                "full_percent",
                "containers",
                "vm",
                "with_snapshots_bytes",
                "project",
                "replication",
                "storage_pool",
                "used_bytes",
                "local_percent",
                "provisioning",
            ],
        ),
        "share list" => named(&["state", "owner", "users", "problem"], &["standbys", "address"]),
        "snapshot list" => {
            named(&["created_s", "taken_of"], &["frees_bytes", "state", "own_bytes", "size_bytes", "mapped_to"])
        }
        "protection list" => of(
            &["volume"],
            &["state", "backup_s", "recovery_point_s"],
            &["verified_backup_s", "snapshot_s", "policies"],
        ),
        "trash list" => {
            named(&["container_name", "data_bytes", "removed_s"], &["expires_s", "removed_by", "size_bytes", "project"])
        }
        "job list" => {
            of(&["id"], &["kind", "volume", "state", "done_percent", "detail"], &["created_s", "target", "runner"])
        }
        "policy list" => of(
            &["name"],
            &["kind", "schedule", "keep", "state"],
            &["volume_count", "store", "next_run_s", "label", "id"],
        ),
        "replication list" => of(
            &["name"],
            &["role", "state", "age_s", "detail"],
            &["recovery_point_s", "peer", "rpo_s", "volumes", "id"],
        ),
        "peer list" => of(&["name"], &["connected", "addresses", "problem"], &["storage_pool", "groups", "id"]),
        "project list" => named(&["size_bytes", "max_size_bytes", "volumes", "max_volumes"], &[]),
        "user list" => named(&["role", "project"], &[]),
        "join-token list" => of(&["id"], &["for", "state", "expires_s"], &["uses", "used_by", "made_by"]),
        "audit list" => of(&["at_s", "action"], &["account", "objects", "result"], &["address", "detail"]),
        "volume where" => {
            of(&["sds", "device"], &["size_bytes", "last_copy_bytes"], &["copied_bytes", "volume", "path"])
        }
        "device volumes" => {
            of(&["volume"], &["size_bytes", "copied_bytes", "last_copy_bytes"], &["sds", "device", "path"])
        }
        "backup list" => {
            let extra = &["container_name", "created_s", "store", "written_bytes", "volume", "system"];
            of(&["id"], &["size_bytes", "set", "state", "claim"], extra)
        }
        "backup-store list" => of(
            &["name"],
            &["state", "backups", "size_bytes", "problem"],
            &["checked_s", "free_bytes", "damaged", "clients", "policies"],
        ),
        "rollback" => of(&["version"], &["created_s", "image", "made_by"], &["snapshots"]),
        "top" => of(
            &["name"],
            &["read_iops", "read_bytes_per_s", "write_iops", "write_bytes_per_s"],
            &["containers", "vm", "full_percent", "write_latency_us", "read_latency_us", "p99_us", "p50_us"],
        ),
        _ => None,
    }
}

/// A table without lines.
pub fn plain() -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table
}

fn with_columns(rows: &[Row], keys: &[&str]) -> Table {
    let mut table = plain();
    table.set_header(keys.iter().map(|key| heading(key)));
    for row in rows {
        // JSON has 0 for a device that has not reported to this leader.
        let is_offline = row.0.iter().any(|(key, value)| *key == "state" && value == "offline");
        let text = |(key, value): &(&str, Value)| {
            cell(key, if is_offline && *key == "used_bytes" && value == 0 { &Value::Null } else { value })
        };
        table.add_row(row.0.iter().filter(|(key, _)| keys.contains(key)).map(text));
    }
    table
}

/// All columns, and one line for each row.
pub fn wide(rows: &[Row]) -> String {
    with_columns(rows, &columns(rows)).to_string()
}

/// The default columns of a command's list, in at most [`WIDTH_MAX`] characters. No text is cut off.
pub fn fitted(command: &str, rows: &[Row]) -> String {
    let keys = columns(rows);
    let widths = with_columns(rows, &keys).column_max_content_widths();
    let widths = widths.into_iter().map(|width| width.min(WIDTH_MAX) + PADDING);
    let mut shown: Vec<(&str, u16)> = keys.into_iter().zip(widths).collect();
    let layout = layout(command);
    if let Some(layout) = &layout {
        layout.select(&mut shown, rows);
    }
    narrow(&mut shown, layout.map_or(&[], |layout| layout.identity));
    let (keys, widths): (Vec<&str>, Vec<u16>) = shown.into_iter().unzip();
    let widths = widths.into_iter().map(|width| ColumnConstraint::Absolute(Width::Fixed(width)));
    with_columns(rows, &keys).set_constraints(widths).to_string()
}

impl Layout {
    /// Keeps the default columns, each with its width.
    fn select(&self, columns: &mut Vec<(&str, u16)>, rows: &[Row]) {
        let has_value =
            |key: &str| rows.iter().flat_map(|row| &row.0).any(|(own, value)| *own == key && !value.is_null());
        columns.retain(|(key, _)| self.identity.contains(key) || has_value(key));
        let mut chosen = [self.identity, self.main].concat();
        for key in self.extra {
            chosen.push(key);
            if columns.iter().filter(|(key, _)| chosen.contains(key)).map(|(_, width)| width).sum::<u16>() > WIDTH_MAX {
                chosen.pop();
            }
        }
        columns.retain(|(key, _)| chosen.contains(key));
    }
}

/// Narrows the widest columns until all fit.
fn narrow(columns: &mut [(&str, u16)], identity: &[&str]) {
    for _ in WIDTH_MAX..columns.iter().map(|(_, width)| width).sum() {
        let widest = columns
            .iter_mut()
            .max_by_key(|(key, width)| (!identity.contains(key) && *width > WRAPPED_WIDTH_MIN, *width));
        if let Some((_, width)) = widest {
            *width -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::limits::{NAME_BYTES_MAX, TEXT_BYTES_MAX};
    use mdm_api::verbs::VERBS;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_list_fits_whatever_its_fields_hold_and_keeps_ids_and_names_whole() {
        // Alerts and events are not tables.
        let lists = VERBS.iter().filter(|verb| verb.verb == "list" && !["alert", "event"].contains(&verb.noun));
        let others = ["volume where", "device volumes", "rollback", "top"].map(str::to_owned);
        let (id, name) = ("1".repeat(16), "n".repeat(NAME_BYTES_MAX));
        for command in lists.map(|verb| format!("{} list", verb.noun)).chain(others) {
            let Layout { identity, main, extra } =
                layout(&command).unwrap_or_else(|| panic!("{command} has no layout"));
            for length in [1, NAME_BYTES_MAX, TEXT_BYTES_MAX] {
                let value = |key| match key {
                    "id" => id.clone(),
                    "name" => name.clone(),
                    _ => "x".repeat(length),
                };
                let row =
                    Row([identity, main, extra].concat().into_iter().map(|key| (key, json!(value(key)))).collect());
                let text = fitted(&command, &[row]);
                assert!(text.lines().all(|line| line.len() <= 100), "{command}:\n{text}");
                let mut whole = identity.iter().filter(|key| ["id", "name"].contains(key));
                assert!(whole.all(|key| text.contains(&value(key))), "{command}:\n{text}");
                let letters = text.matches('x').count();
                assert!(letters >= main.len() * length && letters.is_multiple_of(length), "{command} cuts text off");
            }
        }
    }

    #[test]
    fn an_offline_device_without_a_report_is_not_shown_as_empty() {
        let device = |state| [Row(vec![("state", json!(state)), ("used_bytes", json!(0))])];
        assert!(wide(&device("offline")).trim_end().ends_with('-'));
        assert!(wide(&device("normal")).trim_end().ends_with("0 B"));
    }

    #[test]
    fn an_extra_column_is_shown_only_if_it_fits() {
        let device =
            |path: &str| [Row(vec![("name", json!("disk1")), ("path", json!(path)), ("state", json!("normal"))])];
        assert!(fitted("device list", &device("/dev/sdb")).contains("/dev/sdb"));
        let path = "/long".repeat(20);
        assert_eq!(fitted("device list", &device(&path)), " NAME   STATE  \n disk1  normal ");
        assert!(wide(&device(&path)).contains(&path));
    }
}
