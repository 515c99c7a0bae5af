//! What the folder of a metadata manager knows: volumes, pools, placement groups. The folder is only read.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use bytes::Bytes;
use mdm_api::msgpack;
use mdm_core::{LogEntry, State};

/// What a manager knew.
pub struct Known {
    pub state: State,
    /// When its last command was logged, in seconds since 1970. `None` if the folder does not say.
    pub at_s: Option<u64>,
}

/// The state in the folder of a manager, or in a copy of it. Commands of which the manager did not know yet that they are
/// committed count too, as they would if it led: one of them may have made the layers that the last writes went to.
pub fn read(folder: &Path) -> anyhow::Result<Known> {
    let log = folder.join(log_name(folder)?);
    let log = if log.is_dir() { log } else { folder.to_owned() };
    let of_folder = || format!("{} is not a readable data directory of a metadata manager", folder.display());
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(&log).with_context(of_folder)? {
        let entry = entry.with_context(of_folder)?;
        if let Ok(name) = entry.file_name().into_string()
            && mdm_raft::is_ours(&name)
        {
            let bytes = std::fs::read(entry.path()).with_context(|| entry.path().display().to_string())?;
            files.insert(name, Bytes::from(bytes));
        }
    }
    let Some(recovered) = mdm_raft::recover(&files).with_context(of_folder)? else {
        bail!("{}: it contains no log", of_folder());
    };
    let (saved, commands) = recovered.commands().with_context(of_folder)?;
    let saved = saved.context("this metadata manager has no data yet: specify the data directory of another one")?;
    let mut state = State::from_bytes(&saved).with_context(of_folder)?;
    let mut at_s = state.changed_s();
    for command in commands {
        let entry: LogEntry = msgpack::from_slice(&command).with_context(of_folder)?;
        at_s = at_s.max(entry.at_s);
        // What was refused then is refused now, and changes nothing.
        let _decided_then = mdm_core::apply(&mut state, &entry).result;
    }
    Ok(Known { state, at_s: (at_s > 0).then_some(at_s) })
}

/// A rescue gives the log a new folder, which `member.toml` names.
fn log_name(folder: &Path) -> anyhow::Result<String> {
    let path = folder.join("member.toml");
    let read = || anyhow::Ok(toml::from_str::<toml::Table>(&std::fs::read_to_string(&path)?)?);
    let member = if path.exists() { read().with_context(|| path.display().to_string())? } else { toml::Table::new() };
    Ok(member.get("log").and_then(toml::Value::as_str).unwrap_or("raft").to_owned())
}
