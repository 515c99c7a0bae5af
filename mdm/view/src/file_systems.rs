//! How full a volume's file system is and who uses it, as fields.

use std::collections::BTreeMap;

use mdm_api::command::SystemView;
use mdm_api::file_system::{FileSystemView, Fill};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::text::printable;
use serde_json::{Value, json};

/// The file systems of a view, for many lookups.
pub struct FileSystems<'a> {
    view: &'a SystemView,
    hosts: BTreeMap<SdcId, &'a str>,
}

impl<'a> FileSystems<'a> {
    pub fn of(view: &'a SystemView) -> Self {
        let hosts = view.sdcs.iter().filter_map(|client| Some((client.sdc.id, client.sdc.name.as_deref()?)));
        Self { view, hosts: hosts.collect() }
    }

    /// The fields of one volume. What no host has reported is null.
    pub fn fields(&self, volume: VolumeId) -> [(&'static str, Value); 8] {
        let known = self.view.file_system(volume);
        let fill = known.and_then(|known| known.fill.as_ref());
        let figure = |figure: fn(&Fill) -> u64| json!(fill.map(figure));
        [
            ("full_percent", figure(Fill::percent)),
            ("containers", known.map_or_else(|| json!([]), |known| self.users(known))),
            ("other_containers", json!(known.map_or(0, FileSystemView::unnamed_count))),
            ("filesystem_bytes", figure(|fill| fill.size_bytes)),
            ("filesystem_used_bytes", figure(|fill| fill.used_bytes)),
            ("filesystem_free_bytes", figure(|fill| fill.available_bytes)),
            ("inodes", figure(|fill| fill.inodes)),
            ("used_inodes", figure(|fill| fill.used_inodes)),
        ]
    }

    /// The named users, each with its host.
    pub fn users(&self, known: &FileSystemView) -> Value {
        let users = known.named_users().map(|(sdc, user)| {
            let host = self.hosts.get(&sdc).map_or_else(|| sdc.to_string(), |name| (*name).to_owned());
            json!({ "kind": user.kind.word(), "name": user.name, "host": host, "running": !user.is_stopped })
        });
        users.collect()
    }
}

/// One of [`FileSystems::users`] in a cell. Other fields of the row name the host of one that runs.
pub(crate) fn user_text(user: &Value) -> String {
    let text = |key: &str| printable(user[key].as_str().unwrap_or("-"));
    if user["running"] == true {
        text("name").into_owned()
    } else {
        format!("{} (stopped on {})", text("name"), text("host"))
    }
}
