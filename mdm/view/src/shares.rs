//! Shares as rows.

use mdm_api::command::SystemView;
use mdm_api::ids::SdcId;
use mdm_api::model::Volume;
use serde_json::json;

use crate::rows::Row;

pub(crate) fn rows(view: &SystemView) -> Vec<Row> {
    view.volumes.iter().filter_map(|volume| row(view, volume)).collect()
}

fn row(view: &SystemView, volume: &Volume) -> Option<Row> {
    let share = volume.share()?;
    let observed = view.share(volume.id)?;
    let name = |id: &SdcId| crate::rows::name_of_client(view, *id);
    Some(Row(vec![
        ("id", json!(volume.id.to_string())),
        ("name", json!(volume.name)),
        ("state", json!(if observed.problem.is_some() { "waiting" } else { "serving" })),
        ("owner", json!(share.owner.as_ref().map(name))),
        ("address", json!(observed.address)),
        ("users", share.users.keys().map(name).collect()),
        ("standbys", observed.standbys.iter().map(name).collect()),
        ("problem", json!(observed.problem)),
    ]))
}
