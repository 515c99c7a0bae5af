//! What a change of roles would meet in this system: names, projects, keys, policies and space.

use mdm_api::advice::{Advice, Finding};
use mdm_api::command::ObjectRef;
use mdm_api::error::CommandError;
use mdm_api::model::{KEY_LABEL, Volume};
use mdm_api::replication::{Cut, Group, GroupChange, Member, Role};
use mdm_api::text::size;

use super::protection::{Missing, PolicyCheck};
use crate::observed::room::room;
use crate::observed::survey::Survey;
use crate::replicated::apply::replication::cuts::chosen_cut;
use crate::replicated::names::named;
use crate::{Observed, State};

/// The effect of the change, and its warnings. The message is empty if the change replaces no data.
pub fn preview(
    state: &State,
    observed: &Observed,
    group: &ObjectRef,
    change: &GroupChange,
    now_s: u64,
) -> Result<Advice, CommandError> {
    let group = state.find_group(group)?;
    let is_target = group.role == Role::Target;
    let (message, findings) = match *change {
        GroupChange::Failover { cut, .. } | GroupChange::Test { cut, .. }
            if is_target || state.repeats_failover(group, cut) =>
        {
            let cut = chosen_cut(group, cut)?;
            let findings = [state.failover_warnings(group, cut), obstacles(state, observed, group, cut)].concat();
            (state.effect_of_failover(group, cut, now_s), findings)
        }
        GroupChange::Switchover { .. } if is_target => {
            let newest = group.cuts.last().map(|cut| obstacles(state, observed, group, cut));
            (String::new(), newest.unwrap_or_default())
        }
        GroupChange::Failover { .. } if group.role != Role::Source && !group.role.is_target() => {
            (state.effect_of_going_on(group), Vec::new())
        }
        GroupChange::Follow { .. } | GroupChange::GiveBack { .. } if group.role.is_open() => {
            let mut volumes = group.members.iter().filter_map(|member| state.volumes().get(&member.volume));
            let has_backups = volumes.any(|volume| state.backup_stores(volume).next().is_some());
            let text = "Backups since the failover hold the data that you give up: make new ones at the source";
            let warning = (has_backups && matches!(change, GroupChange::GiveBack { .. }))
                .then(|| Finding::new("Backups", text.to_owned()));
            return Ok(Advice {
                may: true,
                message: state.effect_of_following(group),
                findings: warning.into_iter().collect(),
            });
        }
        _ => Default::default(),
    };
    Ok(Advice { may: findings.is_empty(), message, findings })
}

fn obstacles(state: &State, observed: &Observed, group: &Group, chosen: &Cut) -> Vec<Finding> {
    let open = |member: &Member| {
        let cut = state.cut_for(group, member.info.key, Some(chosen.id))?;
        let mut volume = state.opened(member.volume, cut.snapshots[&member.info.key])?;
        volume.replica = None;
        volume.extra.needs_backups = volume.extra.replica.properties.is_some_and(|own| own.has_backups);
        Some(volume)
    };
    let policies = PolicyCheck::new(state);
    let volumes = Vec::from_iter(group.members.iter().filter_map(open));
    let mut causes: Vec<(&str, String, Vec<&String>)> = Vec::new();
    for volume in &volumes {
        let found = [
            ("Projects", project(state, volume)),
            ("Keys", key(state, observed, volume)),
            ("Policies", policies.missing(volume).map(policy)),
        ];
        for (title, text) in found.into_iter().filter_map(|(title, text)| Some((title, text?))) {
            match causes.iter_mut().find(|(_, known, _)| *known == text) {
                Some((.., names)) => names.push(&volume.name),
                None => causes.push((title, text, vec![&volume.name])),
            }
        }
    }
    let names = volumes.iter().filter_map(|volume| name(state, group, volume));
    let mut findings = Vec::from_iter(names.map(|text| Finding::new("Names", text)));
    findings.extend(
        causes.into_iter().map(|(title, text, names)| Finding::new(title, format!("For {}: {text}", named(names)))),
    );
    findings.extend(quotas(state, &volumes).map(|text| Finding::new("Projects", text)));
    findings.extend(space(state, observed, &volumes).into_iter().map(|text| Finding::new("Space", text)));
    findings
}

fn name(state: &State, group: &Group, volume: &Volume) -> Option<String> {
    let wanted = &group.members.iter().find(|member| member.volume == volume.id)?.info.name;
    state.find_volume(&wanted.as_str().into()).ok().filter(|other| other.id != volume.id)?;
    Some(format!("'{wanted}' is another volume in this system. The replicated data is in '{}'", volume.name))
}

fn project(state: &State, volume: &Volume) -> Option<String> {
    match (&volume.project, volume.extra.replica.peer_project.as_deref()) {
        (None, Some(lacked)) => Some(format!("this system lacks the project. Run `scli project add --name {lacked}`")),
        (Some(own), Some(other)) if !other.is_empty() => Some(format!(
            "the project is '{other}' at the source, but '{own}' here. `scli volume set-project` changes that"
        )),
        (Some(own), _) if state.users().all(|record| record.user.project != volume.project) => {
            Some(format!("project '{own}' has no accounts in this system. Add those of its hosts"))
        }
        _ => None,
    }
}

fn quotas(state: &State, volumes: &[Volume]) -> impl Iterator<Item = String> {
    state.project_views().into_iter().filter_map(|project| {
        let joins =
            |own: &&Volume| own.project.as_ref() == Some(&project.name) && !state.is_in_project(own.id, &project.name);
        let count = volumes.iter().filter(joins).count() as u64;
        let bytes: u64 = volumes.iter().filter(joins).map(|own| own.size_bytes).sum();
        let is_over = (1..project.used.bytes + bytes).contains(&project.quota.bytes)
            || (1..project.used.volumes + count).contains(&project.quota.volumes);
        (count > 0 && is_over)
            .then(|| format!("Project '{}' would exceed its quota, and could add no volumes", project.name))
    })
}

fn key(state: &State, observed: &Observed, volume: &Volume) -> Option<String> {
    let key = volume.labels.get(KEY_LABEL)?;
    let is_known = state.sdcs.keys().any(|sdc| observed.runners.has_key(*sdc, key));
    (!is_known).then(|| format!("no data client has the key '{key}'. Add it to their sdc.toml"))
}

fn policy(missing: Missing<'_>) -> String {
    match missing {
        Missing::Named(name) | Missing::Inherited(name) => {
            format!("this system lacks the policy '{name}'. Add it with `scli policy add`")
        }
        Missing::NotAttached(name) => format!("the original had the policy '{name}'. Run `scli policy attach`"),
        Missing::Backups => "only the source has a backup policy. Give one here with `scli policy attach`".to_owned(),
    }
}

/// The cuts stay, so everything that is written afterwards needs new space.
fn space(state: &State, observed: &Observed, volumes: &[Volume]) -> Vec<String> {
    let survey = Survey::of(state, observed);
    let short = state.pools.values().filter_map(|pool| {
        let thin = volumes.iter().filter(|own| own.pool == pool.id && !own.is_thick);
        let needed: u64 = thin.map(|own| own.size_bytes).sum();
        let free = room(&survey, pool).free_bytes;
        (free < needed).then(|| {
            format!(
                "Storage pool '{}' has {} free, and writes to the volumes can take up to {}",
                pool.name,
                size(free),
                size(needed)
            )
        })
    });
    short.collect()
}
