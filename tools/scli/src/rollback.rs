//! `scli rollback`: a service of Docker with image and data as they were. What comes next is decided in [`steps`]; this carries it out.

mod act;
mod check;

use std::collections::BTreeSet;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::ArgMatches;
use docker_engine::client::Engine;
use docker_engine::container;
use docker_engine::service::{self, Part, Service, Shown};
use docker_engine::steps::{self, Goal, Left, Progress, Role, Step, Volumes};
use mdm_api::command::SystemView;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::{Mapping, Volume};
use mdm_view::rows::{self, Row};
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::ask;
use crate::output::{self, Format};
use crate::session::Session;
use crate::versions::{self, Maker, Version};

/// The command's name.
pub const ROLLBACK: &str = "rollback";

/// How long the hosts may take to unmap the volumes once the containers have ended.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the system or the engine is asked meanwhile.
const PAUSE: Duration = Duration::from_millis(250);
/// No rollback needs this many steps: reaching the limit means that the steps have no effect.
const STEPS_MAX: usize = 10_000;

/// A service that is rolled back, and by what.
pub struct Rollback<'a> {
    pub session: &'a Session,
    pub engine: &'a Engine,
    pub service: &'a Service,
}

/// What Docker and the system show at one moment.
pub struct Moment {
    pub shown: Shown,
    pub view: SystemView,
    /// The service's, the oldest first.
    pub versions: Vec<Version>,
}

/// Brings a service back as it was.
pub async fn run(matches: &ArgMatches, given: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let (session, engine) = (Session::open(matches)?, Engine::here().await?);
    let service = Service::find(&engine, given.get_one::<String>("service").context("name a service")?).await?;
    let rollback = Rollback { session: &session, engine: &engine, service: &service };
    let now = rollback.look().await?;
    if given.get_flag("list") {
        return output::print_list(ROLLBACK, &now.versions.iter().map(Version::row).collect::<Vec<Row>>(), format);
    }
    let name = &service.name;
    let version = match given.get_one::<u32>("to") {
        Some(number) => now.version(*number),
        None => now.versions.iter().rev().find(|version| version.maker == Maker::Protect),
    };
    let version = version.with_context(|| format!("{name} has no such version: see scli {ROLLBACK} {name} --list"))?;
    let _claim = rollback.claim()?;
    // A terminal that is closed does not end it half-way.
    let _hangup = signal(SignalKind::hangup()).context("cannot catch signals")?;
    rollback.check(&now, version).await?;
    rollback.reach(Some(version.number)).await?;
    let after = rollback.look().await?;
    let kept = after.versions.iter().rev().find(|version| version.maker == Maker::Rollback);
    let (number, kept) = (version.number, kept.context("the state before the rollback was not saved")?.number);
    let way_back =
        format!("The previous state is saved as version {kept}. To undo: scli {ROLLBACK} {name} --to {kept}");
    let tasks = match rollback.wait_running(&after).await {
        Ok(tasks) => tasks,
        Err(error) => {
            bail!("{name} has the image and data of version {number}, but does not run: {error:#}. {way_back}")
        }
    };
    let text =
        format!("{name}: rolled back to version {number} of {}{tasks}. {way_back}", rows::moment(version.taken_s()));
    let fields = [
        ("service", name.clone()),
        ("version", number.to_string()),
        ("image", version.image.id.clone()),
        ("kept_version", kept.to_string()),
    ];
    output::print_done(&text, &fields, format)
}

impl Moment {
    fn left(&self) -> Option<Left> {
        match &self.shown {
            Shown::Swarm(service) => steps::left_in_swarm(service::replicated(service)?),
            Shown::Containers(_) => steps::left(&self.shown.containers()),
        }
    }

    /// The volumes that get other data on the way there.
    fn needed(&self, goal: Goal) -> BTreeSet<VolumeId> {
        match goal {
            Goal::Version(number) => self.version(number).into_iter().flat_map(Version::origins).collect(),
            Goal::AsBefore => self.kept_volumes(),
        }
    }

    fn next(&self, goal: Goal, progress: &Progress) -> anyhow::Result<Step> {
        let (needed, kept) = (self.needed(goal), self.kept_volumes());
        let volumes = Volumes {
            in_use: self.view.mappings.iter().any(|mapping| needed.contains(&mapping.volume)),
            kept: !kept.is_empty() && needed.is_subset(&kept),
        };
        Ok(match &self.shown {
            Shown::Swarm(service) => match service::replicated(service) {
                Some(service) => steps::next_in_swarm(service, goal, volumes, progress),
                // With a task on every node it is never rolled back.
                None if goal == Goal::AsBefore => Step::Finished,
                None => bail!("a global service cannot be rolled back"),
            },
            Shown::Containers(_) => steps::next(&self.shown.containers(), goal, volumes, progress),
        })
    }

    /// A version by its number; of two that of `protect`.
    fn version(&self, number: u32) -> Option<&Version> {
        self.versions.iter().find(|version| version.number == number)
    }

    /// What the volumes had when the service ended last, if that is kept.
    fn kept(&self) -> Option<&Version> {
        let ended = self.shown.ended();
        self.versions.iter().rev().find(|version| version.ended.as_ref() == Some(&ended))
    }

    fn kept_volumes(&self) -> BTreeSet<VolumeId> {
        self.kept().into_iter().flat_map(Version::origins).collect()
    }

    fn volume(&self, id: VolumeId) -> Option<&Volume> {
        self.view.volumes.iter().find(|volume| volume.id == id && !volume.removing)
    }

    /// Which host has one of these volumes, for people; `except`: one that may.
    fn mapped(&self, volumes: &BTreeSet<VolumeId>, except: Option<SdcId>) -> Option<String> {
        let is_meant = |mapping: &&Mapping| volumes.contains(&mapping.volume) && Some(mapping.sdc) != except;
        let mapping = self.view.mappings.iter().find(is_meant)?;
        let sdc = self.view.sdcs.iter().find(|view| view.sdc.id == mapping.sdc);
        let sdc = sdc.map_or("a host", |view| view.sdc.name.as_deref().unwrap_or_else(|| view.sdc.host()));
        let volume = self.volume(mapping.volume).map_or("", |volume| &volume.name);
        Some(format!("volume {volume} is mapped to {sdc}"))
    }

    /// Those that have the service's image and volumes.
    fn members(&self) -> Vec<&Part> {
        self.shown.members()
    }

    /// The id of the container that takes the place of another one.
    fn successor(&self, of: &str) -> Option<&str> {
        let containers = self.shown.parts().iter().map(|part| &part.container);
        let mut successors = containers.filter(|one| matches!(&one.role, Role::Successor(id) if id == of));
        successors.next().map(|successor| successor.id.as_str())
    }

    fn part(&self, id: &str) -> anyhow::Result<&Part> {
        let mut parts = self.shown.parts().iter();
        parts.find(|part| part.container.id == id).with_context(|| format!("container {id} no longer exists"))
    }

    /// The note of a container, and what it says.
    fn note(&self, id: &str) -> Option<(&Part, Value)> {
        let note = |part: &'_ Part| container::note(&part.object["Config"]["Labels"]);
        let mut notes = self.shown.parts().iter().filter_map(|part| Some((part, note(part)?)));
        notes.find(|(_, note)| note["of"] == id)
    }
}

impl Rollback<'_> {
    pub async fn look(&self) -> anyhow::Result<Moment> {
        let shown = self.service.show(self.engine).await?;
        let view = ask::system_view(self.session).await?;
        let volumes = versions::docker_volumes(&view.volumes);
        let own = shown.volumes().iter().filter_map(|name| Some(volumes.get(name.as_str())?.id)).collect();
        let versions = versions::all(&view.volumes, &self.service.name, &own);
        Ok(Moment { shown, view, versions })
    }

    /// True while nobody else on this host works on the same service. The kernel takes the claim back from a process that ends.
    pub fn claim(&self) -> anyhow::Result<UnixListener> {
        let name = format!("ashlar-rollback {} {}", self.engine.address(), self.service.name);
        let name = blake3::hash(name.as_bytes()).to_hex();
        UnixListener::bind_addr(&SocketAddr::from_abstract_name(name.as_bytes())?).with_context(|| {
            format!("another scli command is working on {}: try again when it has finished", self.service.name)
        })
    }

    /// Finishes or undoes what an earlier run has left, and then brings a version back if one is wanted.
    pub async fn reach(&self, wanted: Option<u32>) -> anyhow::Result<()> {
        let left = self.look().await?.left();
        if let Some(left) = left {
            let then = match (left, wanted) {
                (Left::Started(version), _) | (Left::Changed(version), None) => {
                    format!("completing the rollback to version {version} first")
                }
                (Left::Unchanged, None) => "undoing it".to_owned(),
                (_, Some(_)) => "this rollback replaces it".to_owned(),
            };
            eprintln!("scli: an earlier rollback of {} was interrupted: {then}", self.service.name);
        }
        for (goal, mut progress) in steps::goals(left, wanted) {
            let Err(error) = self.work(goal, &mut progress).await else { continue };
            let Goal::Version(number) = goal else { return Err(error) };
            let name = &self.service.name;
            if progress.is_started() {
                bail!("{name} has the image and data of version {number}, but could not be started: {error:#}");
            }
            return Err(match self.work(Goal::AsBefore, &mut Progress::default()).await {
                Ok(()) => error.context(format!("the rollback to version {number} failed; {name} is as it was")),
                Err(other) => error.context(format!(
                    "{name} is stopped ({other:#}): fix the cause, then continue with scli {ROLLBACK} {name} --to {number}"
                )),
            });
        }
        Ok(())
    }

    /// Takes one step after the other, each decided from what is there by then.
    async fn work(&self, goal: Goal, progress: &mut Progress) -> anyhow::Result<()> {
        let mut waits_since = None;
        for _ in 0..STEPS_MAX {
            let now = self.look().await?;
            match now.next(goal, progress)? {
                Step::Finished => return Ok(()),
                Step::Await => {
                    if waits_since.get_or_insert_with(Instant::now).elapsed() > RELEASE_TIMEOUT {
                        bail!("{}", now.mapped(&now.needed(goal), None).unwrap_or_default());
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                step => {
                    if self.carry_out(&now, goal, &step).await? {
                        progress.did(&step);
                    }
                }
            }
        }
        bail!(
            "the rollback makes no progress, because Docker does not show the requested changes: see 'docker ps --all'"
        )
    }
}
