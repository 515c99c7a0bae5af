//! Making and removing volumes.
//!
//! Both may be asked twice, by two hosts at once, or again after an answer was lost: making a volume that is there as it
//! was asked for is success, and so is removing one that is gone while it was being removed.

use std::collections::BTreeMap;
use std::path::Path;

use mdm_api::command::{AdminCommand, NewSnapshot, ObjectRef, SystemView};
use mdm_api::error::ErrorCode;
use mdm_api::layout::LayoutKind;
use mdm_api::limits::VOLUME_GRANULE_BYTES;
use mdm_api::model::{AccessMode, KEY_LABEL, Volume};
use mdm_api::text::size;
use mdm_client::ClientError;
use tokio::time::Instant;

use crate::core::labels::{Owner, Spec};
use crate::core::options::{self, Given};
use crate::core::placement::{self, Defaults};
use crate::core::{labels, last_use, names};
use crate::system::{System, left};
use crate::tools::passing;
use crate::volume_task::TaskContext;
use crate::wire::Caller;
use crate::{removal, trial};

/// What the configuration says for volumes that say nothing.
#[derive(Clone, Debug)]
pub struct NewVolume {
    pub size_bytes: u64,
    /// File system.
    pub filesystem: String,
    pub place: Defaults,
}

/// Makes a volume by a time; says why not. `directory` is one of ours, to try options in.
pub async fn create(
    context: &TaskContext,
    defaults: &NewVolume,
    caller: Caller,
    name: &str,
    options: &BTreeMap<String, String>,
    directory: &Path,
    until: Instant,
) -> Result<(), String> {
    let system = &context.system;
    let given = options::parse(options).map_err(|error| error.to_string())?;
    // Twice: the volume may be made, or be removed, between the look and the command.
    for _ in 0..2 {
        let view = system.view(left(until)).await.map_err(|error| error.to_string())?;
        if let Some(volume) = Owner::Docker.find(&view, name) {
            return compare(&view, volume, name, &given);
        }
        names::check_new(name).map_err(|error| error.to_string())?;
        if let Some(source) = given.source().map_err(|error| error.to_string())? {
            match copy(context, &view, caller, source, name, &given, until).await? {
                true => return Ok(()),
                false => continue,
            }
        }
        if let Some((key, value)) = defaults.place.unknown(&view) {
            tracing::warn!(key, value, "the configured default does not exist and is ignored");
        }
        let pool = placement::choose(&view, &given, &defaults.place).map_err(|error| error.to_string())?;
        let size_bytes =
            given.size_bytes().unwrap_or(defaults.size_bytes.min(given.max_size_bytes().unwrap_or(u64::MAX)));
        check_max_size(&given, size_bytes)?;
        let labels = with_creator(context, &view, caller, labels::of_new(name, &given, &defaults.filesystem)).await;
        let spec = Spec::of(&labels);
        if !spec.shared {
            options::check_size(spec.filesystem.name(), size_bytes).map_err(|error| error.to_string())?;
        }
        if labels.contains_key(KEY_LABEL) && !spec.shared {
            let inside = size_bytes.saturating_sub(VOLUME_GRANULE_BYTES);
            options::check_size(spec.filesystem.name(), inside)
                .map_err(|_| "encryption takes 1 MiB, so an encrypted xfs volume needs size=301MiB or more")?;
        }
        trial::check(&spec, size_bytes, directory).await.map_err(|failure| failure.text)?;
        let storage_pool = Some(ObjectRef(pool.id.to_string()));
        let command = AdminCommand::AddVolume { name: names::system_name(name), storage_pool, size_bytes, labels };
        let command = command.thick_if(given.is_thick() == Some(true)).with_layout_in(pool, given.layout());
        match system.change(command, left(until)).await {
            Ok(_) => return Ok(()),
            Err(ClientError::Refused(error)) if error.code == ErrorCode::VolumeNameInUse => {}
            Err(ClientError::Refused(error))
                if error.code == ErrorCode::VolumeTooLarge && given.size_bytes().is_none() =>
            {
                return Err(format!("{error} (the default size was used: set another with `-o size=`)"));
            }
            Err(error) => return Err(unfinished(&error, "created")),
        }
    }
    let own = names::system_name(name);
    if system.last_view().is_some_and(|view| view.volumes.iter().all(|volume| volume.name != own)) {
        return Err(format!(
            "the name '{own}' is taken by a volume outside this account's project: choose another name"
        ));
    }
    Err(format!(
        "the name '{own}' is taken by a volume that was not created for Docker: choose another name, or hand it over with `scli volume label {own} --key {} --value {name}`",
        labels::NAME
    ))
}

/// The engine that creates a volume counts as its last user.
async fn with_creator(
    context: &TaskContext,
    view: &SystemView,
    caller: Caller,
    mut labels: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let value = removal::last_use_label(context, view, caller).await;
    if !value.is_empty() {
        labels.insert(last_use::LABEL.to_owned(), value);
    } else if let Some(of_source) = labels.get_mut(last_use::LABEL) {
        // A clone inherits each label that it is not given.
        last_use::NO_HOST.clone_into(of_source);
    }
    labels
}

/// Refuses a maximum size that would have no effect.
fn check_max_size(given: &Given, size_bytes: u64) -> Result<(), String> {
    let Some(max_bytes) = given.max_size_bytes().filter(|max_bytes| *max_bytes < size_bytes) else { return Ok(()) };
    Err(format!("max-size is {}, which is less than the volume's size of {}", size(max_bytes), size(size_bytes)))
}

/// Makes a volume that begins with the content of another one. False if one of that name came in between.
async fn copy(
    context: &TaskContext,
    view: &SystemView,
    caller: Caller,
    source: &str,
    name: &str,
    given: &Given,
    until: Instant,
) -> Result<bool, String> {
    let is_called = |volume: &&Volume| !volume.removing && (volume.name == source || volume.id.to_string() == source);
    let found = Owner::Docker.find(view, source).or_else(|| view.volumes.iter().find(is_called));
    let source = found.ok_or_else(|| format!("there is no volume or snapshot '{source}' to clone"))?;
    if let Some(option) = ["fstype", "mkfs-opts", "encryption-key", "pool", "copies", "layout", "size"]
        .iter()
        .find(|o| given.get(o).is_some())
    {
        return Err(format!("option '{option}' cannot be set for a clone: it is inherited from '{}'", source.name));
    }
    check_max_size(given, source.size_bytes)?;
    write_out(context, view, source, until).await?;
    let labels = with_creator(context, view, caller, labels::of_copy(name, given, &source.labels)).await;
    let volume = ObjectRef(source.id.to_string());
    let snapshot = NewSnapshot { volume, name: names::system_name(name), labels };
    let command = AdminCommand::AddSnapshots { snapshots: vec![snapshot], is_clone: true, is_read_only: false };
    match context.system.change(command, left(until)).await {
        Ok(_) if given.is_thick() == Some(true) => make_thick(&context.system, name, until).await.map(|()| true),
        Ok(_) => Ok(true),
        Err(ClientError::Refused(error)) if error.code == ErrorCode::VolumeNameInUse => Ok(false),
        Err(error) => Err(unfinished(&error, "created")),
    }
}

/// Reserves the space of a new clone. One that cannot get it is removed.
async fn make_thick(system: &System, name: &str, until: Instant) -> Result<(), String> {
    let volume = ObjectRef(names::system_name(name));
    match system.change(AdminCommand::SetThick { volume: volume.clone(), is_thick: true }, left(until)).await {
        Ok(_) => Ok(()),
        Err(ClientError::Refused(refusal)) => {
            let removed = system.change(AdminCommand::RemoveVolume { volume, only_snapshot: false }, left(until)).await;
            removed.map_err(|error| unfinished(&error, "removed")).and(Err(refusal.to_string()))
        }
        Err(error) => Err(unfinished(&error, "created")),
    }
}

/// What programs wrote to files may still be in the memory of the host that has the volume mounted. This host writes it out, so that the
/// copy has it.
async fn write_out(context: &TaskContext, view: &SystemView, source: &Volume, until: Instant) -> Result<(), String> {
    let mut writers = view.hosts_using(source);
    writers.retain(|(_, access)| *access == AccessMode::ReadWrite);
    if writers.is_empty() {
        return Ok(());
    }
    let own = context.host.sdc().await.map_err(|failure| failure.text)?;
    for (sdc, _) in writers {
        if sdc != own {
            let client = view.sdcs.iter().find(|client| client.sdc.id == sdc);
            let host = client.and_then(|client| client.sdc.name.as_deref()).unwrap_or("another host");
            tracing::warn!(volume = %source.name, host, "the clone may lack data that this other host wrote in the last few seconds");
            continue;
        }
        let written = tokio::time::timeout(left(until) / 2, context.host.write_out(source.id)).await;
        let written = written.unwrap_or_else(|_| Err(passing("sync is still running: try again")));
        written
            .map_err(|failure| format!("cannot flush volume '{}' before cloning it: {}", source.name, failure.text))?;
    }
    Ok(())
}

/// What was not answered may have been done.
fn unfinished(error: &ClientError, what: &str) -> String {
    match error {
        ClientError::Refused(error) => error.to_string(),
        ClientError::Unavailable(_) => {
            format!("{error}; the volume may still have been {what}: see `docker volume ls`")
        }
    }
}

/// A volume that is there must be what is asked for. One with a maximum size may have grown since.
fn compare(view: &SystemView, volume: &Volume, name: &str, given: &Given) -> Result<(), String> {
    if let Some((option, has)) = labels::difference(volume, given) {
        let asked = given.get(option).unwrap_or_default();
        return Err(format!("volume '{name}' exists with {option}={has}, not {option}={asked}"));
    }
    if let Some(asked) = given.is_thick().filter(|asked| *asked != volume.is_thick) {
        return Err(format!("volume '{name}' exists with thick={}, not thick={asked}", volume.is_thick));
    }
    if let Some(asked) = given.layout().filter(|asked| *asked != LayoutKind::of(volume)) {
        let has = LayoutKind::of(volume).word();
        return Err(format!("volume '{name}' exists with layout={has}, not layout={}", asked.word()));
    }
    if let Some(bytes) = given.size_bytes()
        && bytes.next_multiple_of(VOLUME_GRANULE_BYTES) != volume.size_bytes
        && !(bytes < volume.size_bytes && volume.max_size_bytes().is_some())
    {
        return Err(format!("volume '{name}' exists with {} bytes, not {bytes}", volume.size_bytes));
    }
    let pool = view.storage_pools.iter().find(|pool| pool.pool.id == volume.pool);
    match pool {
        Some(pool) if !placement::matches(view, &pool.pool, given) => Err(format!(
            "volume '{name}' exists in pool {} with {} copies, which does not match the requested options",
            pool.pool.name, pool.pool.copies
        )),
        _ => Ok(()),
    }
}

/// Removes a volume that nothing of is left on this host, by a time; says why not.
pub async fn remove(system: &System, name: &str, until: Instant) -> Result<(), String> {
    let view = system.view(left(until)).await.map_err(|error| error.to_string())?;
    let Some(volume) = Owner::Docker.find(&view, name) else {
        return Err(format!("there is no volume '{name}'"));
    };
    if !view.hosts_using(volume).is_empty() {
        return Err(removal::in_use(&view, volume, name));
    }
    match system.change(view.careful_removal(volume), left(until)).await {
        Ok(_) => Ok(()),
        Err(ClientError::Refused(error)) if error.code == ErrorCode::VolumeNotFound => Ok(()),
        Err(error) => Err(unfinished(&error, "removed")),
    }
}
