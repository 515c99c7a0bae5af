//! Gives a disk to another guest, or makes it the disk of a template.

use mdm_api::command::AdminCommand;
use mdm_api::footprint::Use;
use mdm_api::model::Volume;

use super::creation::limit_to_reading;
use crate::facts::{Facts, reference};
use crate::labels::{self, RENAMED};
use crate::names::Name;
use crate::release;
use crate::step::{Outcome, Step};

/// Renames a disk to `wanted`, or to the first free name of `guest`. The answer is the new name.
pub fn rename(facts: &Facts<'_>, source: &Name, guest: u32, wanted: Option<&Name>) -> Outcome {
    let mark = |volume: &Volume| format!("{} {source}", volume.id);
    let Some(volume) = facts.find_disk(source) else {
        // A call that was killed may have renamed it.
        let is_result = |(name, volume): &(Name, &Volume)| {
            wanted.map_or(name.guest() == guest, |wanted| wanted == name)
                && volume.labels.get(RENAMED) == Some(&mark(volume))
        };
        let (name, _) = facts.disks().find(is_result).ok_or_else(|| format!("volume '{source}' does not exist"))?;
        return Ok(Step::Done(name.to_string()));
    };
    if source.is_template() {
        return Err(format!("volume '{source}' belongs to a template, and keeps its name"));
    }
    let name = wanted.cloned().unwrap_or_else(|| facts.free_name(guest));
    if !name.is_template() {
        name.check_raw()?;
    }
    if facts.is_taken(&name) {
        return Err(format!("volume '{name}' already exists"));
    }
    let needs_limit = name.is_template() && !volume.is_read_only();
    facts.check(volume, Use::Rename)?;
    if needs_limit {
        facts.check(volume, Use::ForbidWrites)?;
    }
    if let Some(step) = release::everywhere(facts, volume, source)? {
        return Ok(step);
    }
    // A rename takes no labels, and a long name is lost without its label.
    let mut wanted = labels::wanted(facts, &name).into_iter().chain([(RENAMED.to_owned(), mark(volume))]);
    if let Some((key, value)) = wanted.find(|(key, value)| volume.labels.get(key) != Some(value)) {
        return Ok(Step::Change(labels::set(volume, &key, &value)));
    }
    if needs_limit {
        return Ok(Step::Change(limit_to_reading(volume)));
    }
    let command = AdminCommand::RenameVolume { volume: reference(volume.id), name: facts.storage.prefix.volume(&name) };
    Ok(Step::Finish(command, name.to_string()))
}
