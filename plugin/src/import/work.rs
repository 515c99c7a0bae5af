//! Observes the state of an import, and carries out its steps one after the other.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use mdm_api::ids::VolumeId;
use mdm_api::text::size;

use super::record::{Record, Store};
use super::source::{Origin, Source, Storage, kept_name};
use super::steps::{self, Facts, Fate, Place, ROUNDS_MAX, Refusal, Stage, Step};
use super::target::{TIMEOUT, Target, temporary_name};
use super::tree::Survey;
use super::{Arguments, begin, content, rsync, say, space};
use crate::config::Config;
use crate::core::labels::Owner;
use crate::core::options::XFS_BYTES_MIN;
use crate::core::placement::{self, Defaults};
use crate::tools;

/// How often the engine is asked whether the containers have gone.
const PAUSE: Duration = Duration::from_millis(500);
const NEARLY_FULL_PERCENT: u64 = 80;
const FULL_PERCENT: u64 = 95;

pub struct Import<'a> {
    config: &'a Config,
    arguments: &'a Arguments,
    store: Store,
    record: Record,
    source: Source,
    target: Target<'a>,
    has_first_pass: bool,
    rounds: u32,
}

impl<'a> Import<'a> {
    pub fn new(
        config: &'a Config,
        arguments: &'a Arguments,
        store: Store,
        record: Record,
        source: Source,
        target: Target<'a>,
    ) -> Self {
        Self { config, arguments, store, record, source, target, has_first_pass: false, rounds: 0 }
    }

    pub async fn run(&mut self) -> anyhow::Result<()> {
        let name = self.target.name;
        let decide = if self.arguments.cancel { steps::next_to_cancel } else { steps::next };
        loop {
            match decide(&self.observe().await?) {
                Step::Create => self.create().await?,
                Step::FirstPass => self.first_pass().await?,
                Step::Wait => self.wait().await?,
                Step::LastPass => self.last_pass().await?,
                Step::Unmount => self.target.unmount().await?,
                Step::Claim => {
                    match self.source.fate() {
                        Fate::Stays => self.source.require_free_name().await?,
                        _ => self.source.require_listed(&temporary_name(name)).await?,
                    }
                    say(&format!("Giving the copy the name '{name}'."))?;
                    self.target.claim(self.volume()?).await?;
                }
                Step::Unclaim => {
                    say("Giving the copy its temporary name again.")?;
                    self.note(|record| record.was_removal_requested = false)?;
                    self.target.unclaim(self.volume()?).await?;
                }
                Step::SetAside => {
                    say(&format!("Moving the old data to the local volume '{}'.", kept_name(name)))?;
                    self.source.set_aside().await?;
                }
                Step::PutBack => {
                    say(&format!("Moving the old data back to volume '{name}'."))?;
                    self.note(|record| record.was_removal_requested = false)?;
                    self.source.put_back().await?;
                }
                Step::RemoveOld => {
                    say("Removing the old volume from Docker.")?;
                    self.note(|record| record.was_removal_requested = true)?;
                    self.source.remove_guard().await?;
                    if !self.source.remove().await? {
                        self.note(|record| (record.was_removal_requested, record.compared) = (false, None))?;
                    }
                }
                Step::Open => {
                    say("Making the new volume available.")?;
                    self.source.register(&self.record.options).await?;
                    let is_read_only = begin::given(&self.record.options)?.get("read-only") == Some("true");
                    self.target.open(self.volume()?, is_read_only).await?;
                }
                Step::Discard => self.target.remove().await?,
                Step::Finish => return self.finish().await,
                Step::Refuse(refusal) => return Err(self.refusal(refusal)),
            }
        }
    }

    /// Leaves nothing mounted after a failure. An import that has no copy is forgotten, so that the next may have other options.
    pub async fn leave(&mut self) -> anyhow::Result<()> {
        if self.target.mount.is_some() {
            self.target.unmount().await?;
        }
        if self.record.volume.is_none() && self.find_new_copy().await?.is_none() {
            self.source.remove_guard().await?;
            return self.store.remove();
        }
        self.source.stop_guard().await
    }

    fn note(&mut self, change: impl FnOnce(&mut Record)) -> anyhow::Result<()> {
        change(&mut self.record);
        self.store.save(&self.record)
    }

    fn volume(&self) -> anyhow::Result<VolumeId> {
        self.record.volume.context("the new volume does not exist")
    }

    async fn find_new_copy(&self) -> anyhow::Result<Option<VolumeId>> {
        let view = self.target.system.view(TIMEOUT).await?;
        Ok(Owner::Docker.find(&view, &temporary_name(self.target.name)).map(|volume| volume.id))
    }

    async fn observe(&mut self) -> anyhow::Result<Facts> {
        if self.record.volume.is_none()
            && let Some(id) = self.find_new_copy().await?
        {
            self.note(|record| record.volume = Some(id))?;
        }
        let view = self.target.system.view(TIMEOUT).await?;
        let named = [self.target.name, &temporary_name(self.target.name)].map(|name| Owner::Docker.find(&view, name));
        let volume = named.into_iter().flatten().find(|volume| Some(volume.id) == self.record.volume);
        ensure!(
            self.arguments.cancel || named.into_iter().flatten().all(|other| Some(other.id) == self.record.volume),
            "Ashlar has another volume '{0}' or '{1}' by now: cancel this import with `ashlar-docker import {0} --cancel`",
            self.target.name,
            temporary_name(self.target.name)
        );
        let (stage, place) = (self.target.stage(volume), self.source.place(self.record.was_removal_requested).await?);
        let is_equal = match &self.record.compared {
            Some(compared) if place != Place::Gone && matches!(stage, Stage::Filling | Stage::Claimed) => {
                Survey::of(&self.source.folder(place).await?).await?.fingerprint == *compared
            }
            _ => false,
        };
        Ok(Facts {
            stage,
            is_mounted: volume.is_some_and(|volume| !view.hosts_using(volume).is_empty()),
            place,
            fate: self.source.fate(),
            is_used: !self.source.users().await?.is_empty(),
            is_equal,
            was_removal_requested: self.record.was_removal_requested,
            has_first_pass: self.has_first_pass,
            rounds: self.rounds,
        })
    }

    async fn create(&mut self) -> anyhow::Result<()> {
        self.note(|record| (record.volume, record.compared, record.was_removal_requested) = (None, None, false))?;
        let survey = Survey::of(&self.source.folder(Place::Original).await?).await?;
        let (config, given) = (self.config, begin::given(&self.record.options)?);
        let is_xfs = given.get("fstype").unwrap_or(&config.default_fstype) == "xfs";
        // Encryption takes 1 MiB.
        let least = config.default_size_bytes()?.max(if is_xfs { XFS_BYTES_MIN + (1 << 20) } else { 0 });
        let most = given.max_size_bytes().unwrap_or(u64::MAX);
        let bytes = given.size_bytes().unwrap_or_else(|| survey.volume_bytes(least).min(most));
        ensure!(bytes > survey.bytes, "the source holds {}: choose a size above that", size(survey.bytes));
        let view = self.target.system.view(TIMEOUT).await?;
        let defaults =
            Defaults { pool: config.default_pool.clone(), protection_domain: config.default_protection_domain.clone() };
        space::require(&view, placement::choose(&view, &given, &defaults)?.id, survey.bytes)?;
        let mut options = self.record.options.clone();
        options.remove("read-only");
        options.insert("size".to_owned(), format!("{}MiB", bytes.div_ceil(1 << 20)));
        let (name, data) = (temporary_name(self.target.name), size(survey.bytes));
        say(&format!("Creating volume '{name}' of {} for {data} of data.", size(bytes)))?;
        let hint =
            if given.size_bytes().is_some() { "" } else { " with the size that was chosen (`-o size=` sets another)" };
        self.target.create(&options).await.with_context(|| format!("cannot create the volume{hint}"))?;
        self.find_new_copy().await?.map(drop).context("the plugin serves another system or project than this login")
    }

    /// Copies what differs. Returns the source's directory, and its survey from before the pass.
    async fn pass(&mut self) -> anyhow::Result<(PathBuf, Survey, rsync::Pass)> {
        self.note(|record| record.compared = None)?;
        let (from, to) = (self.source.folder(Place::Original).await?, self.target.mount().await?);
        let (source, copy) = (Survey::of(&from).await?, Survey::of(&to).await?);
        let name = temporary_name(self.target.name);
        ensure!(
            source.entries > 0 || copy.entries == 0,
            "the source is empty now, but volume '{name}' has its earlier files: restore the source, or cancel the import"
        );
        let view = self.target.system.view(TIMEOUT).await?;
        if let Some(volume) = Owner::Docker.find(&view, &name).filter(|volume| !volume.is_thick) {
            space::require(&view, volume.pool, source.bytes.saturating_sub(copy.bytes))?;
        }
        for link in copy.stale_links(&source) {
            tokio::fs::remove_file(to.join(link))
                .await
                .with_context(|| format!("cannot replace {}", link.display()))?;
        }
        let explain = |error| explain_failure(error, &to, &name);
        let roots = (from.clone(), to.clone());
        let long = move || content::copy_long_files(&roots.0, &roots.1, &source, &copy).map(|bytes| (bytes, source));
        let (long_bytes, source) = tokio::task::spawn_blocking(long).await?.map_err(explain)?;
        let pass = rsync::copy(&from, &to, source.bytes).await.map_err(explain)?;
        // rsync goes on after a file that it could not create.
        if pass.has_failed_files && is_fuller_than(&to, FULL_PERCENT) {
            return Err(explain(anyhow!("some files could not be copied")));
        }
        let folder = File::open(&to)?;
        let flushed = tokio::task::spawn_blocking(move || rustix::fs::syncfs(folder)).await?;
        flushed.with_context(|| format!("cannot write to volume '{name}'"))?;
        say(&format!("  {} copied; the source holds {}", size(long_bytes + pass.new_bytes), size(source.bytes)))?;
        Ok((from, source, pass))
    }

    /// Finds what the copy cannot hold, before anybody stops a container.
    async fn first_pass(&mut self) -> anyhow::Result<()> {
        const TRIES: u32 = 3;
        say("First pass: copying while the containers run.")?;
        for _ in 0..TRIES {
            if !self.pass().await?.2.has_failed_files {
                self.has_first_pass = true;
                return Ok(());
            }
        }
        bail!(
            "some files could not be copied in {TRIES} passes: see the messages of rsync above, remove the cause, and run this \
             command again"
        )
    }

    async fn last_pass(&mut self) -> anyhow::Result<()> {
        say(if self.rounds == 0 { "Last pass: copying what has changed." } else { "Repeating the last pass." })?;
        self.rounds += 1;
        let (from, source, pass) = self.pass().await?;
        if !pass.is_complete {
            return say("  Some files could not be copied.");
        }
        say("Comparing all files.")?;
        // So that the comparison reads what is stored, and not this host's cache.
        self.target.unmount().await?;
        let to = self.target.mount().await?;
        let difference = match rsync::difference(&from, &to).await? {
            Some(difference) => Some(difference),
            None => {
                let file = tokio::task::spawn_blocking(move || content::difference(&from, &to, source.bytes)).await??;
                file.map(|file| file.display().to_string())
            }
        };
        match difference {
            Some(difference) => say(&format!("  The copy differs: {difference}")),
            None => self.note(|record| record.compared = Some(source.fingerprint)),
        }
    }

    async fn wait(&mut self) -> anyhow::Result<()> {
        self.rounds = 0;
        let mut users = self.source.users().await?;
        if users.is_empty() {
            return Ok(());
        }
        let advice = users.advice();
        if self.arguments.no_wait {
            bail!("the first pass is done, but containers use the source. {advice}. Then run this command again");
        }
        say(&format!("Waiting for the containers that use the source. {advice}"))?;
        while !users.is_empty() {
            tokio::time::sleep(PAUSE).await;
            users = self.source.users().await?;
        }
        Ok(())
    }

    async fn finish(&mut self) -> anyhow::Result<()> {
        let (name, driver) = (self.target.name, &self.source.driver);
        self.source.remove_guard().await?;
        if self.arguments.cancel {
            self.source.remove_kept_if_empty().await?;
            self.store.remove()?;
            return say(&format!("The import of '{name}' is cancelled."));
        }
        if !self.source.register(&self.record.options).await? {
            say(
                "Docker has not accepted the old volume's labels. With Compose, declare the volume as `external: true`.",
            )?;
        }
        say(&format!(
            "Volume '{name}' is in Ashlar. Start its containers with `--volume-driver {driver}`, or set `driver: {driver}` in the \
             Compose file."
        ))?;
        // Docker gives a driver no options for a volume that exists.
        if !self.record.options.contains_key("policy") {
            say(
                "It has no policy for snapshots or backups, and `driver_opts` in a Compose file will not give it one. Use \
                 `scli policy attach`.",
            )?;
        }
        say(&match (&self.record.origin, self.source.fate()) {
            (_, Fate::SetAside) => format!(
                "The old data is in the local volume '{0}'. When you no longer need it: `docker volume rm {0}`",
                kept_name(name)
            ),
            (Origin::Volume { storage: Storage::Device(device), .. }, Fate::Removed) => {
                format!("The old data is still in {device}. Delete it there when you no longer need it.")
            }
            (_, Fate::Removed) => "The old volume was removed.".to_owned(),
            (origin, Fate::Stays) => {
                format!("The old data is still in {}. Remove it when you no longer need it.", origin.name())
            }
        })?;
        self.store.remove()
    }

    fn refusal(&self, refusal: Refusal) -> anyhow::Error {
        let (name, source) = (self.target.name, self.record.origin.name());
        let (temporary, cancel) = (temporary_name(name), format!("`ashlar-docker import {name} --cancel`"));
        match refusal {
            Refusal::SourceGone => anyhow!(
                "the source {source} no longer exists. Volume '{temporary}' has what was copied, which may be incomplete. If you do \
                 not need it, run `docker volume rm {temporary}` and {cancel}"
            ),
            Refusal::KeepsChanging => anyhow!(
                "the copy still differs from {source} after {ROUNDS_MAX} passes, so nothing was switched. Stop what writes to the \
                 source, or correct the errors above, and run this command again"
            ),
            Refusal::TwoVersions => anyhow!(
                "the import was interrupted while it removed the old volume, and Docker's volume '{name}' has been used or replaced \
                 since. To keep the imported copy, run `docker volume rm {name}`. To keep Docker's, remove the copy with `scli volume \
                 remove`. Then run this command again"
            ),
            Refusal::TooLate => anyhow!("the copy has replaced its source: finish with `ashlar-docker import {name}`"),
        }
    }
}

/// Adds the remedy if a pass has failed because the new file system is nearly full.
fn explain_failure(error: anyhow::Error, folder: &Path, volume: &str) -> anyhow::Error {
    if !is_fuller_than(folder, NEARLY_FULL_PERCENT) {
        return error;
    }
    anyhow!(
        "{error:#}, and volume '{volume}' is nearly full: enlarge it with `scli volume resize {volume} --size SIZE`, and run \
         this command again"
    )
}

fn is_fuller_than(folder: &Path, percent: u64) -> bool {
    tools::usage(folder).is_ok_and(|usage| usage.used_bytes > usage.size_bytes / 100 * percent)
}
