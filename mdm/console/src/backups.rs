//! What the pages of volumes and stores say about backups.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::job::BACKUP_STORE_LABEL;
use mdm_api::model::Volume;
use mdm_view::rows::date;

use crate::seen::Seen;
use crate::{links, manual};

/// The store whose next backup is compared with this snapshot.
pub fn store_of_base<'a>(view: &'a SystemView, snapshot: &'a Volume) -> Option<&'a String> {
    let is_base =
        snapshot.snapshot_origin().is_some() && snapshot.has_own_label(BACKUP_STORE_LABEL, |id| view.volume(id));
    snapshot.labels.get(BACKUP_STORE_LABEL).filter(|_| is_base)
}

/// The newest backup that each store still has of a volume, as `scli protection list` counts them.
pub fn of_volume(seen: &Seen<'_>, volume: &Volume) -> Html {
    let newest = volume.extra.backups.iter().map(|(store, times)| (store, times.usable_s()));
    let newest = Vec::from_iter(newest.filter(|(_, taken_s)| *taken_s > 0));
    html! {
        @if newest.is_empty() { "None." }
        @for (store, taken_s) in &newest { div { "The newest in " (store) " is of " (date(*taken_s)) "." } }
        @if !newest.is_empty() && seen.may("backup", "list").is_some() {
            a href=(links::list_of("backup", "volume", volume.id)) { "List or restore its backups" }
        }
    }
}

/// A store needs files with secrets on a host, so no form adds one.
pub fn how_to_add_a_store() -> Html {
    html! {
        p { "To add a backup store, write this into " code { "/etc/ashlar/sdc.toml" } " on a client, and run " code { "systemctl restart ashlar-sdc" } " there:" }
        pre { code { "[backup_stores.nas]\nurl = \"file:///mnt/nas/backups\"" } }
        p { (manual::page("guides/back-up-a-volume.html#named-stores", "The manual")) " also explains S3 and encryption." }
    }
}
