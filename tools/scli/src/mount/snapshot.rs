//! `scli snapshot mount`. The snapshot is mapped read-only to this host meanwhile, which also keeps it from being removed.
//!
//! A file in [`RECORDS`] says that the mapping was made for a mount. After a kill, the next command finds it there, and unmaps.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_api::model::{AccessMode, Mapping, Volume};

use super::disk::Content;
use super::{Request, Subject, interrupted};
use crate::ask;
use crate::host::{Host, claim, find};
use crate::output::Format;
use crate::progress::remark;
use crate::served_volume::ServedVolume;
use crate::session::Session;

/// Has a folder for each data client, with a file for each snapshot. The file holds the generation of the mapping, once it is known.
const RECORDS: &str = "/run/ashlar-scli/mounts";

/// The verb.
pub fn command() -> Command {
    super::command("Show the files of a snapshot read-only", Arg::new("snapshot").required(true).help("The snapshot"))
        .after_help("Needs root, the role Configure and a data client on this host. It runs until Ctrl-C or `umount`.")
}

/// Carries it out.
pub async fn run(matches: &ArgMatches, given: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let (request, session) = (Request::new(given, format)?, Session::open(matches)?);
    let view = ask::system_view(&session).await?;
    let host = Host::find(&view)?;
    let folder = Path::new(RECORDS).join(format!("{}-{}", view.system.id, host.sdc));
    let mappings = Mappings { session: &session, host, folder };
    mappings.release_abandoned(&view).await?;
    let snapshot = find(&view, given.get_one::<String>("snapshot").context("name a snapshot")?)?;
    check(&view, snapshot)?;
    let name = &snapshot.name;
    let _claim = claim(snapshot.id)?.with_context(|| format!("another command of this host has mounted {name}"))?;
    let subject = Subject { title: format!("snapshot {name}"), id: snapshot.id.to_string(), labels: &snapshot.labels };
    let show = async {
        let volume = mappings.open(snapshot.id, &request).await?;
        session.kept_during(request.show(&subject, Content::Snapshot(Arc::new(volume)))).await
    };
    let show_and_release = async {
        let shown = show.await;
        let Err(error) = mappings.release(snapshot.id).await else { return shown };
        shown.err().iter().for_each(|error| remark(&format!("{error:#}")));
        Err(error.context(format!("{name} may still be mapped to this host: the next `scli snapshot mount` unmaps it")))
    };
    session.for_task(show_and_release).await
}

/// Refuses what may change below the mount.
fn check(view: &SystemView, snapshot: &Volume) -> anyhow::Result<()> {
    let name = &snapshot.name;
    ensure!(
        snapshot.snapshot_origin().is_some(),
        "{name} is a volume, not a snapshot: create one with `scli snapshot add {name}`"
    );
    ensure!(
        view.hosts_using(snapshot).iter().all(|(_, access)| *access == AccessMode::ReadOnly),
        "snapshot {name} is mapped read-write, so its files may change: unmap it, or mount a new snapshot of it"
    );
    Ok(())
}

/// The mappings that mounts on this host have made.
struct Mappings<'a> {
    session: &'a Session,
    host: Host,
    folder: PathBuf,
}

impl Mappings<'_> {
    async fn current(&self, snapshot: VolumeId) -> anyhow::Result<Option<Mapping>> {
        let mut all = ask::system_view(self.session).await?.mappings.into_iter();
        Ok(all.find(|mapping| mapping.volume == snapshot && mapping.sdc == self.host.sdc && !mapping.revoked))
    }

    fn record(&self, snapshot: VolumeId, text: &str) -> anyhow::Result<()> {
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.folder);
        made.and_then(|()| fs::write(self.folder.join(snapshot.to_string()), text))
            .with_context(|| format!("cannot write to {}", self.folder.display()))
    }

    /// Maps the snapshot unless it is mapped here.
    async fn open(&self, snapshot: VolumeId, request: &Request) -> anyhow::Result<ServedVolume> {
        let is_new = self.current(snapshot).await?.is_none();
        if is_new {
            self.record(snapshot, "")?;
        }
        let served = self.host.serve(self.session, snapshot, AccessMode::ReadOnly).await?;
        served.detach();
        if is_new && let Some(mapping) = self.current(snapshot).await? {
            self.record(snapshot, &mapping.mapped.0.to_string())?;
        }
        request.interrupt.unless(ServedVolume::connect(&served)).await.ok_or_else(interrupted)?
    }

    /// Unmaps the snapshot if a mount has mapped it. The caller has its claim.
    async fn release(&self, snapshot: VolumeId) -> anyhow::Result<bool> {
        let path = self.folder.join(snapshot.to_string());
        let record = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let mapping = self.current(snapshot).await?;
        let is_ours = mapping.is_some_and(|mapping| is_recorded(&record, mapping.mapped.0, mapping.access));
        if is_ours {
            self.host.unmap(self.session, snapshot).await?;
        }
        fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        Ok(is_ours)
    }

    /// Unmaps the snapshots of commands that were killed.
    async fn release_abandoned(&self, view: &SystemView) -> anyhow::Result<()> {
        let unreadable = || format!("cannot read {}", self.folder.display());
        let entries = match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries.with_context(unreadable)?,
        };
        for entry in entries {
            let Ok(id) = entry.with_context(unreadable)?.file_name().to_string_lossy().parse() else { continue };
            // What this user does not see may belong to another project.
            let Some(Volume { name, .. }) = view.volumes.iter().find(|volume| volume.id == id) else { continue };
            let Some(_claim) = claim(id)? else { continue };
            if self.release(id).await? {
                remark(&format!("unmapped {name}, which an earlier command had left"));
            }
        }
        Ok(())
    }
}

/// False for a mapping that somebody has made or changed since.
fn is_recorded(record: &str, generation: u64, access: AccessMode) -> bool {
    access == AccessMode::ReadOnly && (record.is_empty() || record == generation.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_mapping_of_a_mount_is_unmapped() {
        assert!(is_recorded("7", 7, AccessMode::ReadOnly) && is_recorded("", 7, AccessMode::ReadOnly));
        assert!(!is_recorded("7", 8, AccessMode::ReadOnly) && !is_recorded("7", 7, AccessMode::ReadWrite));
    }
}
