//! `scli backup`. Backups and restores to a volume are jobs, which this host's data client can run. The other verbs need no system.

mod command;
mod managers;

use std::collections::BTreeSet;
use std::path::PathBuf;

use ::backup::catalogue::{self, Backup};
use ::backup::check::Checker;
use ::backup::codec::Codec;
use ::backup::inventory::counted_damage;
use ::backup::progress::Progress;
use ::backup::retention::free_space;
use ::backup::s3::portable_variables;
use ::backup::target::Target;
use ::backup::verify::verify;
use anyhow::{Context, bail, ensure};
use clap::ArgMatches;
use mdm_api::backup_store::StoreState;
use mdm_api::catalogue::ListedBackup;
use mdm_api::command::{ObjectRef, SystemView};
use mdm_api::job::{JobOrder, is_url};
use mdm_api::policy::ATTACHED_POLICIES_LABEL;
use mdm_api::restore::RestoreOrder;
use mdm_api::text::printable;
use mdm_api::verbs::Verb;
use mdm_view::selection;
use sdc_api::client::{ask_here, status_here};
use sdc_api::{BackupStore, LocalAnswer, LocalErrorCode, LocalRequest};

pub use self::command::command;
use crate::ask::{self, Outcome};
use crate::host::Host;
use crate::jobs;
use crate::mount;
use crate::output::{self, Format};
use crate::progress::shown;
use crate::restore::to_file;
use crate::session::{Place, Session};

/// The command's name.
pub const NOUN: &str = "backup";

/// Carries out a verb.
pub async fn run(matches: &ArgMatches, group: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let (verb, given) = group.subcommand().context("name a verb")?;
    let text = |name: &str| given.get_one::<String>(name).map(String::as_str);
    let Some(name) = text(if verb == "add" { "to" } else { "from" }) else {
        return managers::run(matches, verb, given, format).await;
    };
    let store = match Store::find(name, text("key-file")) {
        Ok(store) => store,
        // Other hosts may have a named store that this one lacks.
        Err(_) if managers::can_run(matches, verb, given, name).await => {
            return managers::run(matches, verb, given, format).await;
        }
        Err(error) => return Err(error),
    };
    if verb == "check" {
        return check(&store, matches, format).await;
    }
    let ((target, is_begun), url) = (store.open().await?, &store.access.url);
    ensure!(is_begun || verb == "add", "{url} has no backups");
    if verb == "list" {
        return list(&store, &target, given, format).await;
    }
    if verb == mount::VERB {
        return mount::backup::run(&target, &find_backup(&target, matches, verb, given).await?, given, format).await;
    }
    if verb == "upgrade" {
        target.upgrade().await?;
        return output::print_done(&format!("{url} has format 2: backups store only the changed pages."), &[], format);
    }
    if verb == "add" {
        let order = |view: &SystemView, store| managers::backup_order(view, given, store);
        return store.run_job(&Session::open(matches)?, order, given, format).await;
    }
    if verb == "restore" && given.get_flag("replace") {
        let order = replacement(&target, &find_backup(&target, matches, verb, given).await?, given).await?;
        let order = |view: &SystemView, store| {
            managers::demand_sets(view)?;
            Ok(JobOrder::RestoreSet(Box::new(RestoreOrder { store, ..order })))
        };
        return store.run_job(&Session::open(matches)?, order, given, format).await;
    }
    if verb == "restore"
        && let Some(name) = text("name")
    {
        let backup = find_backup(&target, matches, verb, given).await?;
        let policies = backup.labels.get(ATTACHED_POLICIES_LABEL).filter(|_| name != backup.volume);
        let hint = policies.map(|names| format!("if you rename it to {}, it gets the policies {names}", backup.volume));
        let order = |view: &SystemView, store| restore_order(view, store, backup, name, text("storage-pool"));
        store.run_job(&Session::open(matches)?, order, given, format).await?;
        hint.iter().for_each(|hint| eprintln!("scli: {}", printable(hint)));
        return Ok(());
    }
    let done = with_backup(&target, matches, verb, given, format).await;
    if verb == "remove" || done.is_err() {
        store.report(matches, &target, None).await;
    } else {
        store.have_checked();
    }
    done
}

fn list_verb() -> &'static Verb {
    mdm_api::verbs::find(NOUN, "list").expect("the table has this verb")
}

async fn list(store: &Store, target: &Target, given: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let (catalogue, damaged) = (catalogue::all(target, None).await?, counted_damage(target).await?);
    for id in &catalogue.damaged {
        let removal = format!("scli backup remove {id} --from {}", store.name);
        eprintln!("scli: the catalogue entry of backup {id} is damaged: remove it with '{removal}'");
    }
    let damaged = BTreeSet::from_iter(damaged);
    let listed = |backup: &Backup| ListedBackup { is_damaged: damaged.contains(&backup.id()), ..backup.listed() };
    let backups = Vec::from_iter(catalogue.backups.iter().map(listed));
    let (mut rows, values) = (mdm_view::backups::rows(&store.name, &backups), crate::args::values(list_verb(), given));
    selection::keep_backups(&mut rows, values.text_opt("volume"), None);
    values.text_opt("sort").map_or(Ok(()), |column| selection::sort(&mut rows, &column))?;
    output::print_list("backup list", &rows, format)
}

/// The order to replace the volumes of the backup's set, still without its store.
async fn replacement(target: &Target, backup: &Backup, given: &ArgMatches) -> anyhow::Result<RestoreOrder> {
    let (mut order, all) = (managers::restore_order(given, None)?, catalogue::with_set(target, backup).await?);
    order.choose(&backup.listed(), &Vec::from_iter(all.iter().map(Backup::listed)))?;
    for volume in &mut order.volumes {
        if let Some(own) = all.iter().find(|own| own.id() == volume.backup) {
            volume.data_bytes = Some(own.count_data_bytes(target).await?);
        }
    }
    Ok(order)
}

/// Removes or verifies a backup, or restores it to a file.
async fn with_backup(
    target: &Target,
    matches: &ArgMatches,
    verb: &str,
    given: &ArgMatches,
    format: Format,
) -> anyhow::Result<()> {
    let named = given.get_one::<String>("backup").context("name a backup")?;
    if verb == "remove" && catalogue::remove_damaged(target, named).await? {
        let done = format!("Backup {named}: removed{}.", freed(target).await);
        return output::print_done(&done, &[("id", named.to_owned())], format);
    }
    let (backup, progress) = (find_backup(target, matches, verb, given).await?, Progress::default());
    let id = backup.id();
    let done = match verb {
        "verify" => {
            shown(&progress, verify(target, &backup, &progress)).await?;
            format!("Backup {id}: verified, no errors.")
        }
        "remove" => {
            catalogue::remove(target, &backup).await?;
            format!("Backup {id}: removed{}.", freed(target).await)
        }
        _ => {
            let path = given.get_one::<PathBuf>("to-file").context("name the new volume or file")?;
            to_file(target, &backup, path).await?;
            format!("Backup {id}: restored to {}.", path.display())
        }
    };
    output::print_done(&done, &[("id", id), ("system", backup.system)], format)
}

/// The backup that the command means. It says whose that is.
async fn find_backup(target: &Target, matches: &ArgMatches, verb: &str, given: &ArgMatches) -> anyhow::Result<Backup> {
    let named = given.get_one::<String>("backup").context("name a backup")?;
    // These commands also work where there is neither a login nor a data client.
    let of_client = || Some(status_here().ok()?.systems.first()?.system);
    let own = Place::of(matches).system().ok().flatten().or_else(of_client).map(|system| system.to_string());
    let backup = catalogue::find(target, named, own.as_deref()).await?;
    let (id, is_foreign) = (backup.id(), own.as_ref().is_some_and(|own| *own != backup.system));
    let whose = match own {
        Some(_) if is_foreign => format!("another system, {}", backup.system),
        Some(_) => "this system".to_owned(),
        None => format!("system {}", backup.system),
    };
    ensure!(
        !(is_foreign && verb == "remove" && *named != id),
        "the newest backup of {named} was made by {whose}: to remove it all the same, give its id {id}"
    );
    if is_foreign || *named != id {
        eprintln!("scli: {}", printable(&format!("taking backup {id}, which was made by {whose}")));
    }
    Ok(backup)
}

async fn check(store: &Store, matches: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let checked = async {
        let (target, is_begun) = store.open().await?;
        ensure!(
            is_begun,
            "{} has no backups: if it should, check that it is mounted, or on the right server",
            target.url()
        );
        anyhow::Ok((Checker::thorough().check(&target, is_begun).await?, target))
    };
    let (check, target) = checked.await.inspect_err(|_| store.have_checked())?;
    store.report(matches, &target, check.contents.as_ref().map(|contents| contents.damaged.clone())).await;
    output::print_object(mdm_view::backup_stores::checked(&store.name, &check), format)?;
    ensure!(check.state() == StoreState::Ok, "the store needs attention: its state is '{}'", check.state().word());
    Ok(())
}

fn restore_order(
    view: &SystemView,
    store: String,
    backup: Backup,
    name: &str,
    pool: Option<&str>,
) -> anyhow::Result<JobOrder> {
    mdm_api::name::check(name)?;
    let pools: Vec<&str> = view.storage_pools.iter().map(|known| known.pool.name.as_str()).collect();
    ensure!(
        pool.is_some() || pools.len() < 2,
        "there are several storage pools: choose one with --storage-pool ({})",
        pools.join(", ")
    );
    let (name, storage_pool, volume_bytes) = (name.to_owned(), pool.map(ObjectRef::from), backup.volume_bytes);
    Ok(JobOrder::Restore { name, storage_pool, store, backup: backup.id(), volume_bytes, labels: backup.labels })
}

/// The store that a command names.
struct Store {
    /// Its URL, or its name in the configuration of this host's data client.
    name: String,
    access: BackupStore,
}

impl Store {
    fn find(name: &str, key_file: Option<&str>) -> anyhow::Result<Self> {
        if is_url(name) {
            let codec = key_file.map(|path| Codec::with_key_file(path.as_ref())).transpose()?;
            let keys = codec.and_then(|codec| codec.derived_keys());
            let trimmed = name.trim_end_matches('/');
            let url = if is_url(trimmed) { trimmed } else { name }.to_owned();
            let access = BackupStore { url: url.clone(), variables: portable_variables(std::env::vars())?, keys };
            return Ok(Self { name: url, access });
        }
        let forms =
            "the backup location must be file:///directory or s3://bucket/prefix, or the name of a store in sdc.toml";
        ensure!(mdm_api::name::check(name).is_ok(), "{name}: {forms}");
        ensure!(key_file.is_none(), "the key of the store {name} is set in sdc.toml: omit --key-file");
        match ask_client(&LocalRequest::BackupStore { name: name.to_owned() })
            .with_context(|| format!("{name}: {forms}"))?
        {
            LocalAnswer::BackupStore(access) => Ok(Self { name: name.to_owned(), access }),
            other => bail!("unexpected answer: {other:?}"),
        }
    }

    /// Also tells whether it has ever had a backup.
    async fn open(&self) -> anyhow::Result<(Target, bool)> {
        let BackupStore { url, variables, keys } = self.access.clone();
        Target::find(&url, variables, Codec::with_derived_keys(keys)).await
    }

    /// Lets the managers know at once what the store has now. `damaged`: its damaged backups, if they were just counted.
    async fn report(&self, matches: &ArgMatches, target: &Target, damaged: Option<Vec<String>>) {
        self.have_checked();
        // The data client reports a named store itself.
        if let Err(error) = managers::report(matches, target, &self.access.url, damaged).await
            && is_url(&self.name)
        {
            eprintln!("scli: `scli protection list` does not follow this command: {error:#}");
        }
    }

    /// Has this host's data client check its named stores. A URL may mean one of them.
    fn have_checked(&self) {
        if let Err(error) = ask_client(&LocalRequest::Rescan)
            && !is_url(&self.name)
        {
            eprintln!("scli: the store's alerts may be out of date for some minutes: {error:#}");
        }
    }

    /// Gives this host's data client the credentials, and starts a job with the store.
    async fn run_job(
        self,
        session: &Session,
        order: impl FnOnce(&SystemView, String) -> anyhow::Result<JobOrder>,
        given: &ArgMatches,
        format: Format,
    ) -> anyhow::Result<()> {
        let view = ask::system_view(session).await?;
        let (order, host) = (order(&view, self.name.clone())?, Host::find(&view)?);
        if is_url(&self.name) {
            ask_client(&LocalRequest::AddBackupStore(self.access))?;
        }
        match jobs::run(session, order, Some(host.sdc), given).await? {
            Outcome::Done { text, fields } => output::print_done(&text, &fields, format),
            _ => bail!("unexpected outcome"),
        }
    }
}

fn ask_client(request: &LocalRequest) -> anyhow::Result<LocalAnswer> {
    match ask_here(request)? {
        LocalAnswer::Refused(error) if error.code == LocalErrorCode::BadRequest => {
            bail!("this host's data client runs a release without jobs: upgrade it, and restart it")
        }
        LocalAnswer::Refused(error) => bail!("{}", error.message),
        answer => Ok(answer),
    }
}

/// Frees the space of removed backups, and returns the end of a sentence about that.
async fn freed(target: &Target) -> String {
    let progress = Progress::default();
    let freed = free_space(target, &progress).await;
    progress.notes().into_iter().for_each(|note| eprintln!("scli: {note}"));
    freed
}
