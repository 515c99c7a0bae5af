//! The usual requests of an orchestrator, and the order in which it makes them.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use csi::proto::{
    AccessMode, AtPath, ById, CapacityRange, ControllerExpandVolumeRequest, ControllerPublishVolumeRequest,
    ControllerUnpublishVolumeRequest, CreateSnapshotRequest, CreateVolumeRequest, Empty, Map, Mode, MountVolume,
    NodeExpandVolumeRequest, NodeExpandVolumeResponse, NodePublishVolumeRequest, NodeStageVolumeRequest, SnapshotEntry,
    VolumeCapability, VolumeContentSource, VolumeEntry,
};

use crate::site::{Node, Site};

pub const CREATE: &str = "Controller/CreateVolume";
pub const DELETE: &str = "Controller/DeleteVolume";
pub const ATTACH: &str = "Controller/ControllerPublishVolume";
pub const DETACH: &str = "Controller/ControllerUnpublishVolume";
pub const SNAPSHOT: &str = "Controller/CreateSnapshot";
pub const DELETE_SNAPSHOT: &str = "Controller/DeleteSnapshot";
pub const STAGE: &str = "Node/NodeStageVolume";
pub const UNSTAGE: &str = "Node/NodeUnstageVolume";
pub const PUBLISH: &str = "Node/NodePublishVolume";
pub const UNPUBLISH: &str = "Node/NodeUnpublishVolume";
pub const STATS: &str = "Node/NodeGetVolumeStats";

const BLOCK_BYTES: usize = 4096;

pub fn map(pairs: &[(&str, &str)]) -> Map {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

pub fn by_id(id: &str) -> ById {
    ById { id: id.to_owned() }
}

pub fn mib(count: i64) -> Option<CapacityRange> {
    Some(CapacityRange { required_bytes: count << 20, limit_bytes: 0 })
}

/// `kind` is a file system, or `block`.
pub fn capability(kind: &str, mode: Mode) -> VolumeCapability {
    let mount = (kind != "block").then(|| MountVolume { fs_type: kind.to_owned(), mount_flags: Vec::new() });
    VolumeCapability {
        block: mount.is_none().then_some(Empty {}),
        mount,
        access_mode: Some(AccessMode { mode: mode.into() }),
    }
}

/// The request for a volume that Kubernetes calls ReadWriteOnce.
pub fn claim(name: &str, kind: &str, size_mib: i64) -> CreateVolumeRequest {
    let volume_capabilities = vec![capability(kind, Mode::SingleNodeMultiWriter)];
    CreateVolumeRequest {
        name: name.to_owned(),
        capacity_range: mib(size_mib),
        volume_capabilities,
        ..Default::default()
    }
}

/// The same for ReadWriteMany.
pub fn shared_claim(name: &str, size_mib: i64) -> CreateVolumeRequest {
    CreateVolumeRequest {
        volume_capabilities: vec![capability("", Mode::MultiNodeMultiWriter)],
        ..claim(name, "", size_mib)
    }
}

pub fn from_snapshot(id: &str) -> Option<VolumeContentSource> {
    Some(VolumeContentSource { snapshot: Some(by_id(id)), volume: None })
}

/// A volume, and how it is used.
#[derive(Clone)]
pub struct Volume {
    pub id: String,
    pub capability: VolumeCapability,
}

impl Site<'_> {
    pub fn create(&self, request: &CreateVolumeRequest) -> anyhow::Result<Volume> {
        let volume = self.controller.call::<VolumeEntry>(CREATE, request)?.volume.context("no volume")?;
        let required = request.capacity_range.as_ref().map_or(0, |range| range.required_bytes);
        ensure!(
            volume.capacity_bytes >= required && volume.content_source == request.volume_content_source,
            "{volume:?}"
        );
        Ok(Volume { id: volume.volume_id, capability: request.volume_capabilities[0].clone() })
    }

    pub fn delete(&self, volume: &Volume) -> anyhow::Result<()> {
        self.controller.ask(DELETE, &by_id(&volume.id))
    }

    /// Gives the id.
    pub fn snapshot(&self, volume: &Volume, name: &str, parameters: Map) -> anyhow::Result<String> {
        let request = CreateSnapshotRequest { source_volume_id: volume.id.clone(), name: name.to_owned(), parameters };
        let snapshot = self.controller.call::<SnapshotEntry>(SNAPSHOT, &request)?.snapshot.context("no snapshot")?;
        ensure!(snapshot.ready_to_use && snapshot.source_volume_id == volume.id, "{snapshot:?}");
        Ok(snapshot.snapshot_id)
    }

    /// A volume for a container on a node.
    pub fn pod<'a>(&'a self, node: usize, volume: &Volume, name: &str) -> Pod<'a> {
        let node = &self.nodes[node];
        let (staging, target) = (node.own(&format!("staging/{}", volume.id)), node.own(&format!("pods/{name}")));
        Pod { site: self, node, volume: volume.clone(), staging, target }
    }
}

/// A container's use of a volume on a node.
pub struct Pod<'a> {
    site: &'a Site<'a>,
    pub node: &'a Node<'a>,
    volume: Volume,
    pub staging: String,
    pub target: String,
}

impl Pod<'_> {
    pub fn attach(&self) -> ControllerPublishVolumeRequest {
        let (volume_id, volume_capability) = (self.volume.id.clone(), Some(self.volume.capability.clone()));
        ControllerPublishVolumeRequest { volume_id, node_id: self.node.id.clone(), volume_capability, readonly: false }
    }

    pub fn detach(&self) -> ControllerUnpublishVolumeRequest {
        ControllerUnpublishVolumeRequest { volume_id: self.volume.id.clone(), node_id: self.node.id.clone() }
    }

    pub fn stage(&self) -> NodeStageVolumeRequest {
        let (volume_id, volume_capability) = (self.volume.id.clone(), Some(self.volume.capability.clone()));
        NodeStageVolumeRequest { volume_id, staging_target_path: self.staging.clone(), volume_capability }
    }

    pub fn publish(&self) -> NodePublishVolumeRequest {
        let NodeStageVolumeRequest { volume_id, staging_target_path, volume_capability } = self.stage();
        NodePublishVolumeRequest {
            volume_id,
            staging_target_path,
            target_path: self.target.clone(),
            volume_capability,
            readonly: false,
            volume_context: [("pod.namespace", "shop"), ("pod.name", "db-0")]
                .map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned()))
                .into(),
        }
    }

    pub fn at_target(&self) -> AtPath {
        AtPath { volume_id: self.volume.id.clone(), path: self.target.clone() }
    }

    pub fn at_staging(&self) -> AtPath {
        AtPath { volume_id: self.volume.id.clone(), path: self.staging.clone() }
    }

    /// All calls up to the start of the container.
    pub fn start(self) -> anyhow::Result<Self> {
        self.site.controller.ask(ATTACH, &self.attach())?;
        self.node.driver.ask(STAGE, &self.stage())?;
        self.node.driver.ask(PUBLISH, &self.publish())?;
        Ok(self)
    }

    /// The node's calls after its end.
    pub fn leave(&self) -> anyhow::Result<()> {
        self.node.driver.ask(UNPUBLISH, &self.at_target())?;
        self.node.driver.ask(UNSTAGE, &self.at_staging())
    }

    /// All calls after its end.
    pub fn stop(&self) -> anyhow::Result<()> {
        self.leave()?;
        self.site.controller.ask(DETACH, &self.detach())
    }

    /// Grows the volume while it is in use.
    pub fn expand(&self, size_mib: i64) -> anyhow::Result<()> {
        let (volume_id, capacity_range) = (self.volume.id.clone(), mib(size_mib));
        let request =
            ControllerExpandVolumeRequest { volume_id: volume_id.clone(), capacity_range: capacity_range.clone() };
        self.site.controller.ask("Controller/ControllerExpandVolume", &request)?;
        let request = NodeExpandVolumeRequest { volume_id, volume_path: self.target.clone(), capacity_range };
        let grown: NodeExpandVolumeResponse = self.node.driver.call("Node/NodeExpandVolume", &request)?;
        ensure!(grown.capacity_bytes == size_mib << 20, "{grown:?}");
        Ok(())
    }

    /// The device, or one file of the file system, as it is seen from outside the node.
    pub fn file(&self) -> PathBuf {
        let target = self.node.machine.path(&self.target);
        if self.volume.capability.block.is_some() { target } else { target.join("file") }
    }

    pub fn open(&self) -> anyhow::Result<File> {
        File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.file())
            .context("cannot open the volume")
    }

    /// Stores a number durably.
    pub fn write(&self, number: u64) -> anyhow::Result<()> {
        Ok(write(&self.open()?, number)?)
    }

    /// The number that is stored.
    pub fn read(&self) -> anyhow::Result<u64> {
        let mut block = [0; BLOCK_BYTES];
        File::open(self.file())?.read_exact_at(&mut block, 0)?;
        let (words, _) = block.as_chunks::<8>();
        ensure!(words.iter().all(|word| *word == words[0]), "the block is torn");
        Ok(u64::from_le_bytes(words[0]))
    }

    pub fn demand(&self, number: u64) -> anyhow::Result<()> {
        let found = self.read()?;
        ensure!(found == number, "the volume holds {found}, not {number}");
        Ok(())
    }
}

/// Fills the first block of a file with a number, durably.
pub fn write(file: &File, number: u64) -> std::io::Result<()> {
    file.write_all_at(&number.to_le_bytes().repeat(BLOCK_BYTES / 8), 0)?;
    file.sync_all()
}
