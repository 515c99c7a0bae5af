//! The pods that have this node's volumes, for the reports to the leader.
//!
//! Kubernetes names a pod only when it publishes a volume. So the names are kept in a file, for the next start of the driver.
//! A failure of that file costs only names, and fails no call.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mdm_api::file_system::{UserKind, Users, VolumeUser};
use mdm_api::ids::VolumeId;
use plugin_volumes::reporter::HostUsers;
use plugin_volumes::user_file::UserFile;
use tokio::sync::{Mutex, watch};

use super::target;
use crate::core::parameters;
use crate::proto::Map;

/// The volume and the pod of each target path.
type Targets = BTreeMap<PathBuf, (VolumeId, String)>;

/// The pods of this node.
pub struct Pods {
    file: UserFile,
    targets: Mutex<Targets>,
    users: watch::Sender<HostUsers>,
}

impl Pods {
    /// Reads the file in this directory. Targets that are no longer mounted, as after a reboot, are left out.
    pub fn open(directory: &Path) -> Self {
        let file = UserFile::new(directory.join("pods.json"), "the names of this node's pods");
        let mut targets: Targets = file.load();
        targets.retain(|path, _| matches!(target::mounted(path), Ok(Some(_))));
        Self { file, users: watch::Sender::new(users_of(&targets)), targets: Mutex::new(targets) }
    }

    /// The users of each volume, as they change.
    pub fn users(&self) -> watch::Receiver<HostUsers> {
        self.users.subscribe()
    }

    pub(super) async fn published(&self, path: PathBuf, volume: VolumeId, context: &Map) {
        let Some(pod) = parameters::pod(context) else { return };
        let mut targets = self.targets.lock().await;
        if targets.insert(path, (volume, pod.clone())) != Some((volume, pod)) {
            self.save(&targets).await;
        }
    }

    pub(super) async fn unpublished(&self, path: &Path, volume: VolumeId) {
        let mut targets = self.targets.lock().await;
        // After a late call, the path may belong to another volume.
        if targets.get(path).is_some_and(|(own, _)| *own == volume) {
            targets.remove(path);
            self.save(&targets).await;
        }
    }

    async fn save(&self, targets: &Targets) {
        self.users.send_replace(users_of(targets));
        self.file.save(targets).await;
    }
}

fn users_of(targets: &Targets) -> HostUsers {
    let mut pods = BTreeMap::<_, Vec<_>>::new();
    for (volume, pod) in targets.values() {
        pods.entry(*volume).or_default().push(VolumeUser::new(UserKind::Pod, pod, false));
    }
    pods.into_iter().map(|(volume, pods)| (volume, Users::of(pods))).collect()
}
