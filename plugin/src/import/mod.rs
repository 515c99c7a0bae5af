//! `ashlar-docker import`: moves a Docker volume of another driver, or a directory, into an Ashlar volume.
//!
//! `steps` decides, `work` observes and carries out. `source` is the old data, `target` the new volume, and `rsync` copies between them.

mod begin;
mod content;
mod reach;
mod record;
mod rsync;
mod source;
mod space;
mod steps;
mod target;
mod tree;
mod users;
mod work;

use anyhow::{Context, anyhow, bail};
use daemon::printing::{print, printable};
use serde_json::json;

use self::record::Store;
use self::source::{Origin, PODMAN_ADVICE, Source};
use self::steps::Place;
use self::target::{TIMEOUT, Target};
use self::work::Import;
use crate::config::Config;
use crate::core::names;
use crate::engine::Process;
use crate::{ask, check};

/// The programs that an import runs, by their Debian packages.
const TOOLS: [(&str, &[&str]); 2] = [("rsync", &["rsync"]), ("util-linux", &["setpriv", "unshare"])];

/// What is imported, and how.
#[derive(clap::Args)]
pub struct Arguments {
    /// Name of the Ashlar volume, and of the Docker volume that it replaces.
    name: String,
    /// Copy this directory (a path with a slash) or this Docker volume instead, and leave it as it is.
    #[arg(long, value_name = "SOURCE")]
    from: Option<String>,
    /// Option of the new volume, as for `docker volume create`; default size: twice the data, at least default_size.
    #[arg(short = 'o', long = "opt", value_name = "KEY=VALUE", value_parser = key_and_value)]
    options: Vec<(String, String)>,
    /// If containers still use the source after the first pass, exit with code 1 instead of waiting.
    #[arg(long)]
    no_wait: bool,
    /// Remove the old volume of another plugin once the copy has been compared. That plugin may delete its data.
    #[arg(long, conflicts_with = "from")]
    remove_old: bool,
    /// Cancel an unfinished import: remove the copy, and leave the source as it was.
    #[arg(long, conflicts_with_all = ["from", "options", "no_wait", "remove_old"])]
    cancel: bool,
}

impl Arguments {
    fn source(&self) -> &str {
        self.from.as_deref().unwrap_or(&self.name)
    }

    fn is_from_directory(&self) -> bool {
        self.source().contains('/')
    }
}

fn key_and_value(text: &str) -> Result<(String, String), std::convert::Infallible> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    Ok((key.to_owned(), value.to_owned()))
}

/// Prints a line, which may contain names of files or containers.
fn say(text: &str) -> anyhow::Result<()> {
    Ok(print(&format!("{}\n", printable(text)))?)
}

fn check_names(arguments: &Arguments) -> anyhow::Result<()> {
    let name = &arguments.name;
    if name.contains('/') {
        bail!("a directory needs a name for its volume: ashlar-docker import NAME --from {name}");
    }
    names::check(name).and(names::check_new(name))?;
    names::check(&target::temporary_name(name)).context("the name leaves no space for a temporary ending")?;
    if !arguments.is_from_directory() {
        names::check(arguments.source()).context("--from takes a volume, or a path with a slash")?;
    }
    Ok(())
}

/// Begins an import, continues an interrupted one, or cancels it.
pub async fn run(config: &Config, arguments: &Arguments) -> anyhow::Result<()> {
    let name = arguments.name.as_str();
    check_names(arguments)?;
    begin::given(&arguments.options.iter().cloned().collect())?;
    check::require(&TOOLS)?;
    ask::plugin(&config.socket, "/VolumeDriver.Capabilities", &json!({})).await?;
    crate::trial_system::refuse_other(config).await?;
    let folder = config.state_directory.join("imports");
    let store = Store::open(&folder, name)?;
    let earlier = store.load()?;
    let is_directory =
        earlier.as_ref().map_or(arguments.is_from_directory(), |record| matches!(record.origin, Origin::Directory(_)));
    let engine = match source::docker().await {
        Ok(engine) => Some(engine),
        Err(_) if is_directory && Process::all_at(&config.socket).is_empty() => None,
        Err(error) if is_directory => return Err(error),
        Err(error) => bail!("only a Docker Engine can hand over a volume: {error:#}. {PODMAN_ADVICE}"),
    };
    let driver = config.socket.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let system = check::system(config).await?;
    let record = match earlier {
        Some(record) => begin::same(arguments, &record).map(|()| record)?,
        None if arguments.cancel => bail!("this host has no unfinished import of '{name}'"),
        None => match begin::new(config, arguments, &*system.view(TIMEOUT).await?, engine.as_ref(), &driver).await? {
            Some(record) => record,
            None => return say(&format!("Volume '{name}' is in Ashlar already.")),
        },
    };
    let source = Source { origin: record.origin.clone(), new_name: name.to_owned(), driver, engine };
    if !arguments.cancel && source.place(record.was_removal_requested).await? != Place::Gone {
        begin::consent(arguments, &record.origin)?;
    }
    store.save(&record)?;
    let target = Target { system: &system, socket: &config.socket, name, spare_folder: folder, mount: None };
    let mut import = Import::new(config, arguments, store, record, source, target);
    let done = tokio::select! {
        done = import.run() => done,
        failed = space::watch(&system, name) => failed,
    };
    let Err(error) = done else { return Ok(()) };
    Err(match import.leave().await {
        Ok(()) => error,
        Err(other) => anyhow!("{error:#}; cleaning up failed, too: {other:#}"),
    })
}
