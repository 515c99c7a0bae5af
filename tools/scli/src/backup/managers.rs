//! The part of `scli backup` that talks to the managers about stores: it lists and restores what they know, and tells them of changes.

use std::time::Duration;

use ::backup::inventory::{Inventory, head_of, present_damage};
use ::backup::target::Target;
use anyhow::{Context, bail, ensure};
use clap::ArgMatches;
use mdm_api::catalogue::CataloguePage;
use mdm_api::command::{AdminCommand, ObjectRef, Query, QueryAnswer, SystemView};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::feature::Feature;
use mdm_api::job::JobOrder;
use mdm_api::restore::RestoreOrder;
use mdm_api::verbs::{self, Call, Values};
use tokio::time::timeout;

use super::NOUN;
use crate::args::values;
use crate::ask::{self, Outcome};
use crate::host::{Host, find};
use crate::jobs;
use crate::output::{self, Format};
use crate::session::{Place, QUERY_TIMEOUT, Session};

/// A command that needs no running system waits so long for one.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// True if the managers know the named store, and the verb needs no more than that.
pub(super) async fn can_run(matches: &ArgMatches, verb: &str, given: &ArgMatches, store: &str) -> bool {
    let needs_store = !["list", "add"].contains(&verb) && (verb != "restore" || given.contains_id("to-file"))
        || given.contains_id("key-file");
    let Some(session) = Session::open(matches).ok().filter(|_| !needs_store) else { return false };
    let has_store =
        |view: SystemView| view.extra.backup_stores.iter().any(|own| own.name == store && !own.clients.is_empty());
    ask::system_view(&session).await.is_ok_and(has_store)
}

/// Lists the backups of the named stores, makes some, or restores some.
pub(super) async fn run(matches: &ArgMatches, verb: &str, given: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let option = if verb == "add" { "to" } else { "from" };
    let session = Session::open(matches).with_context(|| format!("without a login, name the store with --{option}"))?;
    let (view, store) = (ask::system_view(&session).await?, given.get_one::<String>(option));
    demand_sets(&view).with_context(|| format!("give the store's URL with --{option}"))?;
    if verb == "list" {
        let QueryAnswer::Backups(mut catalogues) = ask::query(&session, Query::Backups).await? else {
            bail!("unexpected answer")
        };
        catalogues.retain(|own| store.is_none_or(|store| own.store == *store));
        let named = view.extra.backup_stores.iter().filter(|own| store.is_none_or(|store| own.name == *store));
        for unread in named.filter(|own| !own.check.is_empty && catalogues.iter().all(|read| read.store != own.name)) {
            eprintln!("scli: no data client has reported the backups of the store {} yet", unread.name);
        }
        let (rows, values) =
            (mdm_view::backups::of_stores(&catalogues), crate::args::values(super::list_verb(), given));
        return output::print_list(
            "backup list",
            &mdm_view::selection::select(&view, "backup", &values, rows)?,
            format,
        );
    }
    let order = match store.filter(|_| verb == "add") {
        Some(store) => backup_order(&view, given, store.clone())?,
        None => JobOrder::RestoreSet(Box::new(restore_order(given, store)?)),
    };
    match jobs::run(&session, order, Host::find(&view).ok().map(|host| host.sdc), given).await? {
        Outcome::Done { text, fields } => output::print_done(&text, &fields, format),
        _ => bail!("unexpected outcome"),
    }
}

/// The backups that the command line asks for.
pub(super) fn backup_order(view: &SystemView, given: &ArgMatches, store: String) -> anyhow::Result<JobOrder> {
    let names = given.get_many::<String>("volume").into_iter().flatten();
    let volumes = names.map(|name| Ok(ObjectRef(find(view, name)?.id.to_string())));
    let mut volumes: Vec<ObjectRef> = volumes.collect::<anyhow::Result<_>>()?;
    let (keep, is_new_store) = (given.get_one::<u32>("keep").copied(), given.get_flag("new-store"));
    if volumes.len() > 1 {
        demand_sets(view)?;
        return Ok(JobOrder::BackupSet { volumes, store, keep, is_new_store });
    }
    Ok(JobOrder::Backup { volume: volumes.remove(0), store, keep, is_new_store })
}

/// The restore that the command line asks for, from this named store.
pub(super) fn restore_order(given: &ArgMatches, store: Option<&String>) -> anyhow::Result<RestoreOrder> {
    let verb = verbs::find(NOUN, "restore").context("there is no such verb")?;
    let (all, mut values) = (values(verb, given), Values::default());
    // `--from` may be a URL.
    for name in verb.arguments.iter().map(|argument| argument.name).filter(|name| *name != "from") {
        all.texts(name).into_iter().for_each(|text| values.set(name, text));
    }
    values.check(verb)?;
    let Call::Change(AdminCommand::StartJob { order: JobOrder::RestoreSet(order), .. }) = (verb.make)(&values)? else {
        bail!("this verb starts no restore")
    };
    Ok(RestoreOrder { store: store.cloned().unwrap_or_default(), ..*order })
}

/// A leader of release 0.5.0 would close the connection at a request that it does not know.
pub(super) fn demand_sets(view: &SystemView) -> anyhow::Result<()> {
    let leader = view.version_of(PeerRole::Mdm(view.cluster.answered_by));
    let is_old = leader.is_some_and(|version| Feature::BackupSets.is_missing_in(version));
    ensure!(!is_old, "the metadata managers must be upgraded to release 0.6.0 for this");
    Ok(())
}

/// Tells the managers which backups a store has, if they have made some under its URL. No data client checks such a store.
pub(super) async fn report(
    matches: &ArgMatches,
    target: &Target,
    url: &str,
    damaged: Option<Vec<String>>,
) -> anyhow::Result<()> {
    // These commands also work where there is no system.
    if Place::of(matches).system().ok().flatten().is_none() {
        return Ok(());
    }
    let session = Session::open(matches)?;
    let view = timeout(ANSWERED_WITHIN, ask::system_view(&session)).await.context("no metadata manager answers")??;
    if !view.volumes.iter().any(|volume| volume.extra.backups.contains_key(url)) {
        return Ok(());
    }
    demand_sets(&view)?;
    let damaged = match damaged {
        Some(damaged) => damaged,
        None => present_damage(target).await?,
    };
    let backups = Inventory::default().read(target, &damaged).await?;
    let (head, mut first) = (head_of(&backups, view.revision), 0);
    loop {
        let page = CataloguePage::of(url, head, &backups, first);
        match session.ask(Request::Query(Query::Catalogue(page)), QUERY_TIMEOUT).await? {
            Response::Query(QueryAnswer::CatalogueFrom(next)) => first = next,
            _ => return Ok(()),
        }
    }
}
