//! Keeps the policies of the chart as its values say. Other policies are left alone.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use mdm_api::command::AdminCommand;
use mdm_api::policy::{PolicyChange, PolicySettings, PolicyUpdate};
use mdm_api::verbs::{self, Call, Values};
use serde_json::Value;

use super::facts::System;
use super::plan::{Action, Notice, Planner, reference};
use super::role::Role;

/// Reads the fields as `scli policy add` reads its flags.
fn read_settings(name: &str, fields: &BTreeMap<String, Value>) -> anyhow::Result<PolicySettings> {
    let verb = verbs::find("policy", "add").context("this release has no policies")?;
    let mut values = Values::default();
    values.set("name", name.to_owned());
    for (field, value) in fields {
        // YAML would read the key `on` as true.
        let flag = if field == "weekdays" { "on" } else { field };
        let argument = verb.arguments.iter().find(|own| own.name.replace('-', "").eq_ignore_ascii_case(flag));
        let argument = argument.with_context(|| format!("it has no field {field}"))?;
        if let Some(days) = value.as_array().filter(|_| flag == "on") {
            values.set(argument.name, Vec::from_iter(days.iter().filter_map(Value::as_str)).join(","));
            continue;
        }
        for value in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
            let text = match value {
                Value::Bool(is_on) if field == "verify" => if *is_on { "on" } else { "off" }.to_owned(),
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            values.set(argument.name, text);
        }
    }
    values.check(verb)?;
    let Call::Change(AdminCommand::AddPolicy { settings, .. }) = (verb.make)(&values)? else {
        bail!("unexpected command")
    };
    Ok(settings)
}

/// It has the schedule only if that differs, because a schedule moves the next run.
fn update(old: &PolicySettings, new: &PolicySettings) -> anyhow::Result<PolicyChange> {
    let mut update = PolicyUpdate::basic(None, None, new.keep.clone(), Some(new.label.clone().unwrap_or_default()));
    update.keep_by_date = new.calendar.keep.map(Some);
    update.verifies = Some(new.verifies);
    let is_enough = |update: &PolicyUpdate| {
        let mut result = old.clone();
        update.apply(&mut result);
        result == *new
    };
    if !is_enough(&update) {
        update.every_s = Some(new.every_s);
        update.at_s = Some(new.at_s);
        update.weekdays = Some(new.calendar.weekdays);
        update.time_zone = Some(new.calendar.zone().name().to_owned());
    }
    anyhow::ensure!(is_enough(&update), "store, locked and writable cannot be changed: give the policy a new name");
    Ok(PolicyChange::Update(Box::new(update)))
}

impl Action {
    /// The policy of the chart that it changes.
    pub fn policy(&self) -> Option<&str> {
        match self {
            Self::Command(AdminCommand::AddPolicy { name, .. }) => Some(name),
            Self::Command(AdminCommand::ChangePolicy { policy, .. }) => Some(&policy.0),
            _ => None,
        }
    }
}

impl Notice {
    pub fn invalid_policy(name: &str, error: &anyhow::Error) -> Self {
        let message = format!("The value policies.{name} is not in effect: {error}");
        Self { node: None, reason: "PolicyInvalid", message }
    }
}

impl Planner<'_> {
    pub(super) fn provide_policies(&mut self, system: &System) {
        let wanted = &self.facts.settings.policies;
        for (name, fields) in wanted {
            if let Err(error) = read_settings(name, fields).and_then(|new| self.provide_policy(system, name, new)) {
                self.plan.notices.push(Notice::invalid_policy(name, &error));
            }
        }
        for name in self.facts.state.policies.iter().filter(|name| !wanted.contains_key(*name)) {
            if system.policies.contains_key(name) {
                self.command(AdminCommand::ChangePolicy { policy: reference(name), change: PolicyChange::Remove });
            } else {
                self.save(|state| state.policies.retain(|own| own != name));
            }
        }
    }

    fn provide_policy(&mut self, system: &System, name: &str, settings: PolicySettings) -> anyhow::Result<()> {
        let name = name.to_owned();
        match system.policies.get(&name) {
            _ if !self.facts.state.policies.contains(&name) => self.save(|state| state.policies.extend([name])),
            None => self.command(AdminCommand::AddPolicy { name, settings, volumes: Vec::new(), is_paused: false }),
            Some(old) if *old == settings => {}
            Some(old) => {
                self.command(AdminCommand::ChangePolicy { policy: reference(&name), change: update(old, &settings)? })
            }
        }
        Ok(())
    }

    /// A claim without a pod needs a runner too. This is done once for each client, so `scli sdc deny-jobs` lasts.
    pub(super) fn allow_backups(&mut self) {
        for node in self.facts.nodes.iter().filter(|_| self.facts.settings.has_backup_stores) {
            let Some(client) = self.daemon(&node.name, Role::Client) else { continue };
            if self.known(&node.name).runner.as_ref() != Some(&client.id) {
                let allow = AdminCommand::AllowJobs { sdc: reference(&client.id), is_allowed: true };
                let record = self.saving(|state| state.node(&node.name).runner = Some(client.id.clone()));
                self.step([Action::Command(allow), record]);
            }
        }
    }
}
