//! Alerts about backup stores that cannot be reached, fill up, or have damaged backups.

use mdm_api::backup_store::{StoreContents, StoreView};
use mdm_api::command::{Alert, Severity};
use mdm_api::text::size;

use super::{LeaderView, alert};
use crate::answers::backup_stores::views;
use crate::replicated::names::{client_name, named};
use crate::replicated::state::State;

/// A code, a message and a remedy.
type Trouble = (&'static str, String, String);

pub(super) fn check(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    let of_store = |store: StoreView| {
        let (name, contents) = (&store.name, store.check.contents.clone().unwrap_or_default());
        let found = [unreachable(state, &store), damaged(name, &contents), full(&store), blocked(name, &contents)];
        found.into_iter().flatten().map(move |(code, message, remedy)| {
            alert(Severity::Warning, code, format!("backup store {}", store.name), message, remedy)
        })
    };
    views(state, view.observed, view.now).into_iter().flat_map(of_store).collect()
}

fn unreachable(state: &State, store: &StoreView) -> Option<Trouble> {
    let problem = store.check.problem.as_ref()?;
    let clients = named(store.cut_off.iter().filter_map(|sdc| state.sdcs().get(sdc)).map(client_name));
    let message = format!("The data clients {clients} cannot use it, so their backups to it fail or wait: {problem}");
    let remedy = format!("fix the cause, then run `scli backup check --from {}` on these hosts", store.name);
    Some(("backup_store_unreachable", message, remedy))
}

fn damaged(name: &str, contents: &StoreContents) -> Option<Trouble> {
    let (count, first) = (contents.damaged_count, contents.damaged.first()?);
    let more = if count > contents.damaged.len() as u64 { ", and more that `scli backup check` lists" } else { "" };
    let ids = contents.damaged.join(", ");
    let message = format!("{count} of its {} backups cannot be restored completely: {ids}{more}", contents.backups);
    let remedy = format!(
        "back their volumes up again, which repairs what the volumes still have. Remove the backups that stay damaged, \
         as with `scli backup remove {first} --from {name}`"
    );
    Some(("backups_damaged", message, remedy))
}

fn full(store: &StoreView) -> Option<Trouble> {
    let message = match store.check.free_bytes {
        _ if !store.check.lacks_space() => return None,
        Some(free_bytes @ 1..) if !store.check.is_full => {
            format!("Only {} are free, so backups may fail", size(free_bytes))
        }
        _ => "It is full, so backups to it fail".to_owned(),
    };
    let remedy = format!("give it more space, or remove backups with `scli backup remove ID --from {}`", store.name);
    Some(("backup_store_full", message, remedy))
}

fn blocked(name: &str, contents: &StoreContents) -> Option<Trouble> {
    let message = format!("The space of removed backups is not freed: {}", contents.cleanup_problem.as_ref()?);
    Some(("backup_cleanup_blocked", message, format!("fix the cause, then run `scli backup check --from {name}`")))
}
