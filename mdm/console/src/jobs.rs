//! The pages of jobs and policies, and what the page of a volume says about them.

use maud::{Html, html};
use mdm_api::catalogue::Verification;
use mdm_api::command::SystemView;
use mdm_api::job::{JobState, JobView};
use mdm_api::model::Volume;
use mdm_api::policy::PolicyView;
use mdm_view::jobs::{active_jobs_of, policies_of, retention, schedule};
use mdm_view::rows::{date, size};

use crate::links;
use crate::object::Sheet;
use crate::seen::Seen;
use crate::widgets::{Tone, action, button, fact, panel, plain_panel, tag};
use crate::words::{capital, sentence};

/// Volumes on the page of a policy.
const SHOWN: usize = 50;

pub fn job(seen: &Seen<'_>, job: &JobView) -> Sheet {
    let view = seen.view;
    let tone = match job.state {
        JobState::Running | JobState::Done => Tone::Good,
        JobState::Failed => Tone::Bad,
        _ => Tone::Weak,
    };
    let facts = html! {
        @if let Some(percent) = job.done_percent().filter(|_| job.state.is_active()) {
            p { progress max="100" value=(percent) aria-label="Progress" {} " " (percent) " % of " (size(job.all_bytes)) }
        }
        @if !job.detail.is_empty() { p { (crate::message::linked(seen, &sentence(&job.detail))) } }
        dl.facts {
            (fact("Volume", if view.volume(job.volume).is_some() { links::volume(view, job.volume) } else { html! { (job.volume_name) } }))
            (fact(if job.vtree.is_some() { "Pool" } else { "Store" }, &job.target))
            @if let Some(backup) = &job.backup { (fact("Backup", backup)) }
            @for other in view.jobs.iter().filter(|other| other.id != job.id && job.set.is_some() && other.set == job.set) {
                (fact("Same set", html! { (links::to("job", other.id.0, &other.volume_name)) ", " (other.state.word()) }))
            }
            @if let Some(runner) = job.runner { (fact("Client", links::client(view, runner))) }
            (fact("Started", format!("{}, by {}", date(job.created_s), job.requester)))
            @if let Some(ended_s) = job.ended_s { (fact("Ended", date(ended_s))) }
        }
    };
    let is_cancellable = job.state.is_active() || job.state == JobState::Failed;
    Sheet {
        title: Some(capital(&job.title())),
        state: tag((tone, &capital(job.state.word()))),
        tools: html! { @if is_cancellable { (action(seen, "job", "cancel", job.id, "")) } },
        parts: vec![plain_panel("Progress", &facts)],
        offered: &["cancel"],
        ..Sheet::default()
    }
}

pub fn policy(seen: &Seen<'_>, own: &PolicyView) -> Sheet {
    let (view, policy, settings) = (seen.view, &own.policy, &own.policy.settings);

    let facts = html! {
        dl.facts {
            @match &settings.store {
                Some(store) => {
                    (fact("Backups", format!("To the store {store}, {}", schedule(settings))))
                    @if view.extra.backup_stores.iter().any(|own| own.name == *store && own.clients.is_empty()) {
                        (fact("Store", "No connected client has a store of this name."))
                    }
                }
                None => (fact("Snapshots", capital(&schedule(settings)))),
            }
            (fact("Kept of each volume", retention(settings)))
            @if settings.store.is_some() {
                (fact("Read back", match settings.verification() {
                    Verification::Full => "All data, which is compared with the snapshot",
                    Verification::Partial => "All new data, and a part of the older data",
                    Verification::Off => "Nothing",
                }))
            }
            @if let Some(error) = &own.error { (fact("Problem", crate::message::linked(seen, &sentence(error)))) }
            @if let Some(label) = &settings.label { (fact("Label", label)) }
            @if let Some(last_s) = policy.last_run_s { (fact("Last run", date(last_s))) }
            @if !policy.is_paused && policy.next_run_s > 0 { (fact("Next run", date(policy.next_run_s))) }
        }
    };
    let volumes: Vec<&Volume> = view.volumes.iter().filter(|volume| policy.covers(volume)).collect();
    let list = html! {
        @if volumes.is_empty() { p.quiet { "It has no volumes." } } @else {
            ul.actions {
                @for volume in volumes.iter().take(SHOWN) {
                    li data-key=(volume.id) {
                        b { (links::to("volume", volume.id.0, &volume.name)) }
                        @if let Some(verb) = seen.may("policy", "detach").filter(|_| policy.attached.contains(&volume.id)) {
                            (button(verb, &format!("{}&volume={}", links::form_for(verb, policy.id), volume.id), "small"))
                        }
                    }
                }
            }
            @if volumes.len() > SHOWN { p.quiet { (volumes.len() - SHOWN) " more" } }
        }
    };
    let volumes = panel("Volumes", &action(seen, "policy", "attach", policy.id, "small"), &list);
    let (state, toggle) = match (policy.is_paused, own.failed) {
        (true, _) => ((Tone::Weak, "Paused"), "resume"),
        (false, 0) => ((Tone::Good, "Active"), "pause"),
        (false, _) => ((Tone::Bad, "Failed"), "pause"),
    };
    Sheet {
        state: tag(state),
        tools: html! { @for verb in ["run", "set", toggle] { (action(seen, "policy", verb, policy.id, "")) } },
        parts: vec![html! { div.columns { (plain_panel("Schedule", &facts)) (volumes) } }],
        offered: &["run", "set", "pause", "resume", "attach", "detach"],
        ..Sheet::default()
    }
}

/// A volume's policies and running jobs.
pub fn facts_of_volume(view: &SystemView, volume: &Volume) -> Html {
    html! {
        @for PolicyView { policy, .. } in policies_of(view, volume) {
            (fact("Policy", html! { (links::to("policy", policy.id.0, &policy.name)) ", " (schedule(&policy.settings)) }))
        }
        @for job in active_jobs_of(view, volume.id) {
            (fact("Job", html! { (links::to("job", job.id.0, &capital(job.kind.word()))) ", " (job.state.word()) }))
        }
    }
}
