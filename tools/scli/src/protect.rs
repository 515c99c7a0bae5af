//! `scli protect` keeps a version of a service of Docker: its image, and all its volumes as of one moment. `scli rollback` brings it back.

use anyhow::{Context, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use docker_engine::client::Engine;
use docker_engine::saved_image;
use docker_engine::service::{Image, Service, Shown};
use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef};

use crate::ask;
use crate::output::{self, Format};
use crate::rollback::{ROLLBACK, Rollback};
use crate::session::Session;
use crate::versions::{self, Maker, Version};

/// The command's name.
pub const PROTECT: &str = "protect";

/// Both commands.
pub fn commands() -> [Command; 2] {
    let service = || {
        let help =
            "Swarm service, Compose service (PROJECT/SERVICE if the name is ambiguous), or container on this host";
        Arg::new("service").required(true).help(help)
    };
    let protect = Command::new(PROTECT)
        .about("Save a version of a Docker service: its image, and a snapshot of all its volumes")
        .arg(service())
        .arg(
            Arg::new("keep")
                .long("keep")
                .value_parser(value_parser!(u32).range(1..))
                .help("Keep only this many versions; older ones are deleted"),
        );
    let rollback = Command::new(ROLLBACK)
        .about("Roll back a Docker service to a saved version: stops it, then restores image and data")
        .arg(service())
        .arg(
            Arg::new("to")
                .long("to")
                .value_parser(value_parser!(u32))
                .help("Version to restore; default: the newest one saved by `scli protect`"),
        )
        .arg(Arg::new("list").long("list").action(ArgAction::SetTrue).help("Only list the versions"));
    let after = "Needs the role Configure. Run it on the Docker host; for Swarm, on a manager node.";
    [protect.after_help(after), rollback.after_help(after)]
}

/// Keeps a service as it is.
pub async fn protect(matches: &ArgMatches, given: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let (session, engine) = (Session::open(matches)?, Engine::here().await?);
    let service = Service::find(&engine, given.get_one::<String>("service").context("name a service")?).await?;
    let rollback = Rollback { session: &session, engine: &engine, service: &service };
    let _claim = rollback.claim()?;
    rollback.reach(None).await?;
    let now = rollback.look().await?;
    let volumes = versions::docker_volumes(&now.view.volumes);
    let names = now.shown.volumes();
    let (ours, others): (Vec<_>, Vec<_>) = names.iter().partition(|name| volumes.contains_key(name.as_str()));
    ensure!(!ours.is_empty(), "{} has no volume in this Ashlar system", service.name);
    for other in others {
        eprintln!("scli: volume {other} is not in this Ashlar system and is not saved");
    }
    let version = Version {
        number: versions::next_number(&now.versions),
        maker: Maker::Protect,
        image: now.shown.image(&engine).await?,
        ended: None,
        snapshots: Vec::new(),
    };
    // Versions of earlier releases have no tag yet, and may share their image with one that is removed below.
    for earlier in &now.versions {
        saved_image::keep(&engine, &service.name, earlier.number, &earlier.image).await?;
    }
    // A manager of a Swarm need not have the images of its services.
    if !saved_image::keep(&engine, &service.name, version.number, &version.image).await?
        && matches!(now.shown, Shown::Containers(_))
    {
        let Image { id, reference } = &version.image;
        eprintln!(
            "scli: Docker no longer has image {id} ({reference}): pull or load it before a rollback to this version"
        );
    }
    let snapshots = ours.iter().map(|name| version.new_snapshot(&service.name, volumes[name.as_str()].id)).collect();
    let taken = AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: false };
    let CommandAnswer::Snapshots { volumes: taken, .. } = ask::command(&session, taken).await? else {
        bail!("unexpected answer")
    };
    if let Some(keep) = given.get_one::<u32>("keep") {
        remove_old(&rollback, &now.versions, *keep as usize - 1).await;
    }
    let (name, number) = (&service.name, version.number);
    let volumes = if taken.len() == 1 { "1 volume".to_owned() } else { format!("{} volumes", taken.len()) };
    let text = format!(
        "{name}, version {number}: image and {volumes} saved. To roll back: scli {ROLLBACK} {name} --to {number}"
    );
    let fields = [("service", name.clone()), ("version", number.to_string()), ("image", version.image.id)];
    output::print_done(&text, &fields, format)
}

/// Removes the oldest versions but for so many that were protected, with those that rollbacks kept before them. One that cannot be
/// removed stays: the new version is there all the same.
async fn remove_old(rollback: &Rollback<'_>, versions: &[Version], keep: usize) {
    let protected = versions.iter().filter(|version| version.maker == Maker::Protect).rev();
    let oldest = protected.take(keep).last().map_or(u32::MAX, |version| version.number);
    for version in versions.iter().filter(|version| version.number < oldest) {
        let mut is_removed = true;
        for snapshot in &version.snapshots {
            let remove = AdminCommand::RemoveVolume { volume: ObjectRef(snapshot.id.to_string()), only_snapshot: true };
            if let Err(error) = ask::command(rollback.session, remove).await {
                eprintln!("scli: cannot remove version {}: {error:#}", version.number);
                is_removed = false;
            }
        }
        if is_removed
            && let Err(error) =
                saved_image::release(rollback.engine, &rollback.service.name, version.number, &version.image).await
        {
            eprintln!("scli: the image of version {} keeps its tag: {error:#}", version.number);
        }
    }
}
