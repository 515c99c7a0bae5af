//! The volume of an import before it gets its name: how it is created, found again after a kill, and completed.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef, SystemView};
use mdm_api::ids::VolumeId;
use mdm_api::labels::IMPORT_SOURCE_LABEL;
use mdm_api::limits::LABEL_VALUE_BYTES_MAX;
use mdm_api::model::{KEY_LABEL, Volume, WHEN_FULL_FAIL, WHEN_FULL_LABEL};
use mdm_api::text::printable;

use super::source::Source;
use crate::ask;
use crate::host::{Claim, Host, claim};
use crate::progress::remark;
use crate::session::Session;

/// The name that the import is to give the volume. The label stays afterwards.
const NAME_LABEL: &str = "import.name";

/// What the user has asked for.
pub struct Order<'a> {
    pub name: &'a str,
    pub pool: Option<&'a str>,
    pub key: Option<&'a str>,
}

impl Order<'_> {
    /// The same for each import to this name, so the managers let only one such volume exist.
    pub fn temporary_name(&self) -> String {
        format!("importing-{}", &blake3::hash(self.name.as_bytes()).to_hex()[..16])
    }

    /// Fails if the name is invalid or in use.
    pub fn check_name(&self, view: &SystemView) -> anyhow::Result<()> {
        let name = self.name;
        mdm_api::name::check(name)?;
        let Some(other) = named(view, name) else { return Ok(()) };
        let is_import = other.origin.is_none() && other.labels.get(NAME_LABEL) == Some(&other.name);
        match other.labels.get(IMPORT_SOURCE_LABEL).filter(|_| is_import) {
            Some(source) => bail!("volume {name} already exists: its import from {source} is complete"),
            None => bail!("volume {name} already exists, and an import never overwrites one: choose another name"),
        }
    }

    /// Why this import cannot continue in a volume that has its temporary name.
    fn mismatch(&self, view: &SystemView, volume: &Volume, size_bytes: u64) -> Option<&'static str> {
        let label = |key: &str| volume.labels.get(key).map(String::as_str);
        let is_pool = |named| {
            let mut pools = view.storage_pools.iter().map(|known| &known.pool);
            pools.any(|pool| pool.id == volume.pool && ask::means(named, &pool.name, pool.id))
        };
        // Encryption takes one block more.
        let sizes = size_bytes..=size_bytes + ::backup::BLOCK_BYTES;
        let reasons = [
            (label(NAME_LABEL) != Some(self.name) || volume.origin.is_some(), "was not created by an import"),
            (volume.project != view.scope, "belongs to another project"),
            (!sizes.contains(&volume.size_bytes), "has the size of another source"),
            (!self.pool.is_none_or(is_pool), "is in another storage pool"),
            (label(KEY_LABEL) != self.key, "has another encryption key"),
        ];
        reasons.into_iter().find(|(holds, _)| *holds).map(|(_, reason)| reason)
    }
}

fn named<'a>(view: &'a SystemView, name: &str) -> Option<&'a Volume> {
    view.volumes.iter().find(|volume| volume.name == name && !volume.removing)
}

/// A volume that only this command works at.
pub struct Unfinished<'a> {
    session: &'a Session,
    pub id: VolumeId,
    _claim: Claim,
}

impl<'a> Unfinished<'a> {
    /// Takes the volume of an earlier attempt, or creates one. It is not mapped, and its writes fail in a full pool.
    pub async fn take(session: &'a Session, host: &Host, order: &Order<'_>, source: &Source) -> anyhow::Result<Self> {
        let (view, name) = (ask::system_view(session).await?, order.temporary_name());
        let size_bytes =
            source.size_bytes.checked_next_multiple_of(::backup::BLOCK_BYTES).context("it is too large")?;
        let earlier = named(&view, &name);
        let id = match earlier {
            Some(volume) => volume.id,
            // Without its header, an encrypted volume of one block could not be opened.
            None => create(session, order, size_bytes + u64::from(order.key.is_some()) * ::backup::BLOCK_BYTES).await?,
        };
        let running = || format!("another import to {} is in progress on this host", order.name);
        let own = Self { session, id, _claim: claim(id)?.with_context(running)? };
        if let Some(volume) = earlier {
            if let Some(reason) = order.mismatch(&view, volume, size_bytes) {
                bail!(
                    "volume {name} is from an earlier import to {}, but it {reason}: choose another name, or remove it with \
                     `scli volume remove {name}`",
                    order.name
                );
            }
            let hosts = view.hosts_using(volume);
            ensure!(
                hosts.iter().all(|(sdc, _)| *sdc == host.sdc),
                "an import to {} was started on another host: if it has ended there, run `scli volume unmap {name}`",
                order.name
            );
            if !hosts.is_empty() {
                // No write of the killed command may arrive later.
                host.unmap(session, id).await?;
            }
            remark(&format!("continuing the earlier import in volume {name}"));
        }
        let shown = printable(&source.name);
        own.label(IMPORT_SOURCE_LABEL, &shown[..shown.floor_char_boundary(LABEL_VALUE_BYTES_MAX)]).await?;
        own.label(WHEN_FULL_LABEL, WHEN_FULL_FAIL).await?;
        Ok(own)
    }

    fn volume(&self) -> ObjectRef {
        ObjectRef(self.id.to_string())
    }

    async fn label(&self, key: &str, value: &str) -> anyhow::Result<()> {
        let label = AdminCommand::LabelVolume { volume: self.volume(), key: key.to_owned(), value: value.to_owned() };
        ask::command(self.session, label).await.map(drop)
    }

    pub async fn resize(&self, size_bytes: u64) -> anyhow::Result<()> {
        ask::command(self.session, AdminCommand::ResizeVolume { volume: self.volume(), size_bytes }).await.map(drop)
    }

    /// Makes it an ordinary volume. The name comes last.
    pub async fn complete(&self, name: &str) -> anyhow::Result<()> {
        self.label(WHEN_FULL_LABEL, "").await?;
        let rename = AdminCommand::RenameVolume { volume: self.volume(), name: name.to_owned() };
        ask::command(self.session, rename).await.map(drop)
    }
}

async fn create(session: &Session, order: &Order<'_>, size_bytes: u64) -> anyhow::Result<VolumeId> {
    let mut labels = BTreeMap::from([(NAME_LABEL.to_owned(), order.name.to_owned())]);
    labels.extend(order.key.map(|key| (KEY_LABEL.to_owned(), key.to_owned())));
    let (name, storage_pool) = (order.temporary_name(), order.pool.map(ObjectRef::from));
    match ask::command(session, AdminCommand::AddVolume { name, storage_pool, size_bytes, labels }).await? {
        CommandAnswer::Volume { id, .. } => Ok(id),
        other => bail!("unexpected answer: {other:?}"),
    }
}
