//! Jobs and policies as rows.

use std::collections::BTreeMap;

use mdm_api::calendar::DAY_S;
use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_api::job::JobView;
use mdm_api::model::Volume;
use mdm_api::policy::{PolicySettings, PolicyView};
use mdm_api::protection::Protection;
use serde_json::json;

use crate::replication::group_of;
use crate::rows::Row;

/// All jobs, the oldest first.
pub fn jobs(view: &SystemView) -> Vec<Row> {
    let clients: BTreeMap<_, _> = view.sdcs.iter().map(|client| (client.sdc.id, &client.sdc.name)).collect();
    let row = |job: &JobView| {
        let runner = job.runner.map(|id| clients.get(&id).and_then(|name| (*name).clone()).unwrap_or(id.to_string()));
        Row(vec![
            ("id", json!(job.id.to_string())),
            ("kind", json!(job.kind.word())),
            ("volume", json!(job.volume_name)),
            ("target", json!(job.target)),
            ("layout", json!(job.layout.map(|layout| layout.word()))),
            ("state", json!(job.state.word())),
            ("done_percent", json!(job.done_percent())),
            ("detail", json!(Some(&job.detail).filter(|detail| !detail.is_empty()))),
            ("runner", json!(runner)),
            ("requester", json!(job.requester)),
            ("created_s", json!(job.created_s)),
            ("ended_s", json!(job.ended_s)),
            ("backup", json!(job.backup)),
            ("written_bytes", json!(Some(job.written_bytes).filter(|bytes| *bytes > 0))),
            ("notes", json!(job.notes)),
            ("set", json!(job.set)),
        ])
    };
    view.jobs.iter().map(row).collect()
}

/// All policies.
pub fn policies(view: &SystemView) -> Vec<Row> {
    let row = |own: &PolicyView| {
        let (policy, settings) = (&own.policy, &own.policy.settings);
        let [daily, weekly, monthly] = settings.calendar.keep.map(|count| (count > 0).then_some(count));
        let volumes: Vec<&str> = view.volumes.iter().filter(|one| policy.covers(one)).map(|one| &*one.name).collect();
        Row(vec![
            ("id", json!(policy.id.to_string())),
            ("name", json!(policy.name)),
            ("kind", json!(if settings.store.is_some() { "backup" } else { "snapshot" })),
            ("schedule", json!(schedule(settings))),
            ("keep", json!(settings.keep)),
            ("store", json!(settings.store)),
            ("state", json!(policy_state(own))),
            ("volume_count", json!(volumes.len())),
            ("next_run_s", json!((!policy.is_paused && policy.next_run_s > 0).then_some(policy.next_run_s))),
            ("last_run_s", json!(policy.last_run_s)),
            ("pending", json!(own.pending)),
            ("error", json!(own.error)),
            ("label", json!(settings.label)),
            ("locked", json!(settings.is_locked)),
            ("writable", json!(settings.is_writable)),
            ("every_minutes", json!(settings.every_s / 60)),
            ("volumes", json!(volumes)),
            ("keep_daily", json!(daily)),
            ("keep_weekly", json!(weekly)),
            ("keep_monthly", json!(monthly)),
            ("verify", json!(settings.verifies)),
            ("verification", json!(settings.store.as_ref().map(|_| settings.verification().word()))),
        ])
    };
    view.policies.iter().map(row).collect()
}

fn policy_state(view: &PolicyView) -> &'static str {
    match view {
        _ if view.policy.is_paused => "paused",
        PolicyView { failed: 1.., .. } => "failed",
        PolicyView { pending: 1.., .. } => "running",
        _ => "idle",
    }
}

/// `every 15min`, or `every 1d at 02:30 UTC`.
pub fn schedule(settings: &PolicySettings) -> String {
    let PolicySettings { every_s, at_s, .. } = *settings;
    let mut units = [(DAY_S, "d"), (3600, "h")].into_iter();
    let (length, unit) = units.find(|(length, _)| every_s.is_multiple_of(*length)).unwrap_or((60, "min"));
    let every = format!("every {}{unit}", every_s / length);
    let calendar = &settings.calendar;
    if at_s == 0 && every_s < DAY_S && !calendar.has_schedule() {
        return every;
    }
    let days = calendar.weekdays.names();
    let on = if days.len() < 7 { format!(" on {}", days.join(",")) } else { String::new() };
    let zone = calendar.time_zone.as_deref().unwrap_or("UTC");
    format!("{every}{on} at {:02}:{:02} {zone}", at_s / 3600, at_s / 60 % 60)
}

/// `24, then 7`, or `3, and 4 weekly`.
pub fn retention(settings: &PolicySettings) -> String {
    let levels = Vec::from_iter(settings.keep.iter().map(ToString::to_string)).join(", then ");
    let by_date =
        settings.calendar.keep.into_iter().zip(["daily", "weekly", "monthly"]).filter(|(count, _)| *count > 0);
    by_date.fold(levels, |text, (count, period)| format!("{text}, and {count} {period}"))
}

/// All volumes with their newest copies. `known` is in the order of their ids.
pub fn protection(view: &SystemView, known: &[Protection]) -> Vec<Row> {
    let row = |volume: &Volume| {
        let found = known.binary_search_by_key(&volume.id, |own| own.volume);
        let own = found.map(|at| known[at]).unwrap_or_default();
        let is_late = group_of(view, volume).is_some_and(|own| own.age_s > Some(own.group.settings.rpo_s));
        let state = match (own.gap, own.backup_s, own.recovery_point_s) {
            (Some(gap), ..) => gap.words(),
            _ if is_late => "replica late",
            (None, Some(_), Some(_)) => "backed up, replicated",
            (None, Some(_), None) => "backed up",
            (None, None, Some(_)) => "replicated",
            (None, None, None) if own.snapshot_s.is_some() => "snapshots only",
            (None, None, None) => "unprotected",
        };
        Row(vec![
            ("id", json!(volume.id.to_string())),
            ("volume", json!(volume.name)),
            ("state", json!(state)),
            ("snapshot_s", json!(own.snapshot_s)),
            ("backup_s", json!(own.backup_s)),
            ("verified_backup_s", json!(own.verified_s)),
            ("recovery_point_s", json!(own.recovery_point_s)),
            ("policies", policies_of(view, volume).map(|own| json!(own.policy.name)).collect()),
            ("project", json!(volume.project)),
            ("identity", json!(volume.identity(view.system.id).to_string())),
        ])
    };
    view.volumes.iter().filter(|volume| volume.needs_protection()).map(row).collect()
}

/// The policies that cover a volume.
pub fn policies_of<'a>(view: &'a SystemView, volume: &'a Volume) -> impl Iterator<Item = &'a PolicyView> {
    view.policies.iter().filter(|own| own.policy.covers(volume))
}

/// The jobs of a volume that have no outcome yet.
pub fn active_jobs_of(view: &SystemView, volume: VolumeId) -> impl Iterator<Item = &JobView> {
    view.jobs.iter().filter(move |job| job.volume == volume && job.state.is_active())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_shown_as_it_can_be_typed() {
        let shown = |every_s, at_s| {
            let mut settings = PolicySettings::default();
            (settings.every_s, settings.at_s) = (every_s, at_s);
            schedule(&settings)
        };
        assert_eq!(shown(5400, 0), "every 90min");
        assert_eq!(shown(3600, 900), "every 1h at 00:15 UTC");
        assert_eq!(shown(7 * DAY_S, 0), "every 7d at 00:00 UTC");
    }
}
