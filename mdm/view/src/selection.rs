//! The rows of a list that somebody has asked for, in the order that was asked for.

use std::collections::BTreeSet;

use mdm_api::command::SystemView;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdsId, StoragePoolId, VolumeId};
use mdm_api::model::Volume;
use mdm_api::verbs::Values;
use serde_json::Value;

use crate::cells::{cell, heading};
use crate::hosts;
use crate::rows::Row;

/// Keeps the rows of a noun that pass the filters of its verb `list`, and sorts them.
pub fn select(view: &SystemView, noun: &str, values: &Values, mut rows: Vec<Row>) -> Result<Vec<Row>, CommandError> {
    let ids = match noun {
        "volume" | "snapshot" | "protection" | "job" | "policy" => of_volumes(view, noun, values)?,
        "trash" => of_trash(view, values)?,
        "device" | "sds" | "host" => of_hardware(view, noun, values)?,
        _ => None,
    };
    if let Some(ids) = ids {
        rows.retain(|row| {
            row.text("id").and_then(|id| u64::from_str_radix(id, 16).ok()).is_some_and(|id| ids.contains(&id))
        });
    }
    if noun == "backup" {
        let volume = values.text_opt("volume").and_then(|text| find_volume(view, &text).ok());
        let identity = volume.map(|volume| volume.identity(view.system.id).to_string());
        keep_backups(&mut rows, volume.map(|own| own.name.clone()).or(values.text_opt("volume")), identity);
    }
    values.text_opt("sort").map_or(Ok(()), |column| sort(&mut rows, &column))?;
    Ok(rows)
}

/// Keeps the backups that have the name or the identity of a volume, which may be gone.
pub fn keep_backups(rows: &mut Vec<Row>, name: Option<String>, identity: Option<String>) {
    let has = |row: &Row, key, wanted: &Option<String>| wanted.is_some() && row.text(key) == wanted.as_deref();
    rows.retain(|row| {
        name.is_none()
            || has(row, "volume", &name)
            || has(row, "container_name", &name)
            || has(row, "identity", &identity)
    });
}

/// Sorts by a column, which is named by its key or its title. After a minus sign, the order is reversed.
pub fn sort(rows: &mut [Row], column: &str) -> Result<(), CommandError> {
    let (wanted, is_downwards) = column.strip_prefix('-').map_or((column, false), |rest| (rest, true));
    let plain = |text: &str| text.trim().to_lowercase().replace([' ', '_'], "-");
    let Some(first) = rows.first() else { return Ok(()) };
    let keys = || first.0.iter().map(|(key, _)| *key);
    let found = keys().find(|key| plain(key) == plain(wanted));
    let Some(key) = found.or_else(|| keys().find(|key| plain(&heading(key)) == plain(wanted))) else {
        let all = Vec::from_iter(keys().map(|key| plain(&heading(key)))).join(", ");
        return Err(CommandError::new(
            ErrorCode::InvalidArgument,
            format!("There is no column '{wanted}'"),
            format!("choose one of {all}"),
        ));
    };
    rows.sort_by_cached_key(|row| match row.field(key) {
        Value::Null => (None, String::new()),
        Value::Number(number) => (Some(number.as_i128().unwrap_or_default()), String::new()),
        other => (Some(0), natural(&cell(key, other))),
    });
    if is_downwards {
        rows.reverse();
    }
    Ok(())
}

/// A text that sorts as people expect: `disk9` before `Disk10`. Ids keep their order.
fn natural(text: &str) -> String {
    if text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return text.to_owned();
    }
    let runs = text.as_bytes().chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    let padded = |run: &[u8]| match String::from_utf8_lossy(run) {
        digits if run[0].is_ascii_digit() => format!("{digits:0>20}"),
        letters => letters.to_lowercase(),
    };
    runs.map(padded).collect()
}

/// The objects that an id or a name means. `keys`: all by which an object is called, after its id.
fn meant<'a, T>(
    all: impl Iterator<Item = T> + Clone,
    keys: impl Fn(&T) -> (u64, Vec<&'a str>),
    text: &str,
    (code, noun): (ErrorCode, &str),
) -> Result<Vec<T>, CommandError> {
    let id = u64::from_str_radix(text.strip_prefix("0x").unwrap_or(text), 16).ok().filter(|_| text.len() >= 16);
    let mut found = Vec::from_iter(all.clone().filter(|one| Some(keys(one).0) == id || keys(one).1.contains(&text)));
    if found.is_empty() {
        found.extend(all.filter(|one| keys(one).1.iter().any(|name| name.eq_ignore_ascii_case(text))));
    }
    if found.is_empty() {
        return Err(CommandError::new(code, format!("There is no {noun} '{text}'"), format!("see `scli {noun} list`")));
    }
    Ok(found)
}

fn find_volume<'a>(view: &'a SystemView, text: &str) -> Result<&'a Volume, CommandError> {
    let keys = |volume: &&'a Volume| (volume.id.0, vec![volume.name.as_str()]);
    Ok(meant(view.volumes.iter(), keys, text, (ErrorCode::VolumeNotFound, "volume"))?[0])
}

/// Pools of different domains can share a name, which then means all of them.
fn pools(view: &SystemView, values: &Values) -> Result<Option<Vec<StoragePoolId>>, CommandError> {
    let (all, kind) =
        (view.storage_pools.iter().map(|own| &own.pool), (ErrorCode::StoragePoolNotFound, "storage-pool"));
    let found =
        values.text_opt("storage-pool").map(|text| meant(all, |pool| (pool.id.0, vec![&pool.name]), &text, kind));
    Ok(found.transpose()?.map(|pools| pools.iter().map(|pool| pool.id).collect()))
}

fn project<'a>(view: &'a SystemView, values: &Values) -> Result<Option<&'a String>, CommandError> {
    let (all, kind) = (view.projects.iter(), (ErrorCode::NotFound, "project"));
    let found = values.text_opt("project").map(|text| meant(all, |own| (own.id.0, vec![&own.name]), &text, kind));
    Ok(found.transpose()?.map(|projects| &projects[0].name))
}

/// The volumes that the host has mapped, or uses as a share.
fn used_by_host(view: &SystemView, values: &Values) -> Result<Option<BTreeSet<VolumeId>>, CommandError> {
    let Some(text) = values.text_opt("host") else { return Ok(None) };
    let (all, kind) = (view.sdcs.iter().map(|own| &own.sdc), (ErrorCode::SdcNotFound, "sdc"));
    let found =
        meant(all, |sdc| (sdc.id.0, sdc.name.iter().chain(&sdc.ip).map(String::as_str).collect()), &text, kind)?;
    let is_meant = |id| found.iter().any(|sdc| sdc.id == id);
    let mapped = view.mappings.iter().filter(|own| !own.revoked && is_meant(own.sdc)).map(|own| own.volume);
    let shared =
        view.volumes.iter().filter(|own| own.share().is_some_and(|share| share.users.keys().copied().any(is_meant)));
    Ok(Some(mapped.chain(shared.map(|own| own.id)).collect()))
}

/// The ids of the objects that pass. `None` if no filter is given.
type Passing = Result<Option<BTreeSet<u64>>, CommandError>;

fn of_volumes(view: &SystemView, noun: &str, values: &Values) -> Passing {
    let (pools, project, used) = (pools(view, values)?, project(view, values)?, used_by_host(view, values)?);
    let (label, chosen) = (values.text_opt("label"), values.text_opt("volume"));
    if (&pools, project, &used, &label, &chosen) == (&None, None, &None, &None, &None) {
        return Ok(None);
    }
    let chosen = chosen.map(|text| find_volume(view, &text)).transpose()?;
    let subject = |own: &Volume| if noun == "snapshot" { own.origin.map(|origin| origin.volume) } else { Some(own.id) };
    let passes = |own: &&Volume| {
        pools.as_ref().is_none_or(|pools| pools.contains(&own.pool))
            && project.is_none_or(|project| own.project.as_ref() == Some(project))
            && used.as_ref().is_none_or(|used| used.contains(&own.id))
            && label.as_ref().is_none_or(|label| own.has_label(label))
            && chosen.is_none_or(|chosen| subject(own) == Some(chosen.id))
    };
    let volumes = BTreeSet::from_iter(view.volumes.iter().filter(passes).map(|own| own.id.0));
    Ok(Some(match noun {
        "job" => view.jobs.iter().filter(|job| volumes.contains(&job.volume.0)).map(|job| job.id.0).collect(),
        "policy" => {
            chosen.iter().flat_map(|own| crate::jobs::policies_of(view, own)).map(|own| own.policy.id.0).collect()
        }
        _ => volumes,
    }))
}

fn of_trash(view: &SystemView, values: &Values) -> Passing {
    let (pools, project) = (pools(view, values)?, project(view, values)?);
    let passing = view.trash().iter().filter(|own| {
        pools.as_ref().is_none_or(|pools| pools.contains(&own.pool))
            && (project.is_none() || own.project.as_ref() == project)
    });
    Ok(Some(passing.map(|own| own.id.0).collect()))
}

fn of_hardware(view: &SystemView, noun: &str, values: &Values) -> Passing {
    let (pools, host) =
        (pools(view, values)?, values.object_opt("host").map(|host| hosts::find(view, &host)).transpose()?);
    let is_on_host = |sds: SdsId| host.as_ref().is_none_or(|host| host.has(sds));
    let devices = view.devices.iter().map(|own| &own.device);
    let devices =
        devices.filter(|own| pools.as_ref().is_none_or(|pools| pools.contains(&own.pool)) && is_on_host(own.sds));
    if noun == "device" {
        return Ok(Some(devices.map(|own| own.id.0).collect()));
    }
    let in_pool = BTreeSet::from_iter(devices.map(|own| own.sds));
    let passes = |sds: SdsId| is_on_host(sds) && (pools.is_none() || in_pool.contains(&sds));
    Ok(Some(match noun {
        "sds" => view.sds.iter().filter(|sds| passes(sds.id)).map(|sds| sds.id.0).collect(),
        _ => {
            let passing =
                hosts::hosts(view).into_iter().filter(|host| host.processes().iter().any(|sds| passes(sds.id)));
            passing.map(|host| host.first().id.0).collect()
        }
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::rows::rows;
    use crate::rows::tests::half_a_system;

    #[test]
    fn a_column_is_named_by_its_key_or_its_title_and_sorted_as_people_expect() {
        let sorted = |column| {
            let row = |name: &str, size: u64| Row(vec![("name", json!(name)), ("size_bytes", json!(size))]);
            let mut rows = [row("Disk10", 900), row("disk9", 1 << 30), row("other", 2 << 20)];
            sort(&mut rows, column).map(|()| rows.map(|row| row.text("name").unwrap().to_owned()))
        };
        assert_eq!(sorted("NAME").unwrap(), ["disk9", "Disk10", "other"]);
        for column in ["-size", "-size_bytes", "-Size"] {
            assert_eq!(sorted(column).unwrap(), ["disk9", "other", "Disk10"]);
        }
        assert_eq!(sorted("colour").unwrap_err().remedy, "choose one of name, size");
    }

    #[test]
    fn a_filter_that_names_nothing_is_refused_and_never_gives_an_empty_list() {
        let view = half_a_system();
        let servers = |name, text: &str| {
            let mut values = Values::default();
            values.set(name, text.to_owned());
            let found = select(&view, "device", &values, rows(&view, "device"))?;
            Ok::<_, CommandError>(Vec::from_iter(found.iter().map(|row| row.text("sds").unwrap().to_owned())))
        };
        assert_eq!(servers("host", "sds2").unwrap(), ["sds2"]);
        assert_eq!(servers("host", "sds9").unwrap_err().code, ErrorCode::SdsNotFound);
        assert_eq!(servers("storage-pool", "nowhere").unwrap_err().code, ErrorCode::StoragePoolNotFound);
    }
}
