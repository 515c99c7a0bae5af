//! Staging again within a request to publish.
//!
//! Kubelet stages a volume once for all pods that follow each other on its node. It does not learn that the volume has lost its mapping
//! since, or that its file system has failed, and only repeats the request to publish.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mdm_api::ids::VolumeId;
use plugin_volumes::core::record::Purpose;
use tokio::time::Instant;
use tonic::Status;

use super::{Node, blocking, target};

/// Longer than any call can be late.
const REMEMBERED: Duration = Duration::from_secs(600);

/// The volumes that the orchestrator has unstaged lately, with their paths. A late request to publish must not stage them again.
#[derive(Default)]
pub struct Unstaged(Mutex<BTreeMap<VolumeId, (String, Instant)>>);

impl Unstaged {
    fn recent(&self) -> MutexGuard<'_, BTreeMap<VolumeId, (String, Instant)>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, since)| since.elapsed() < REMEMBERED);
        all
    }

    pub(super) fn note(&self, id: VolumeId, path: &str) {
        self.recent().insert(id, (path.to_owned(), Instant::now()));
    }

    pub(super) fn forget(&self, id: VolumeId) {
        self.recent().remove(&id);
    }

    fn has(&self, id: VolumeId, path: &str) -> bool {
        self.recent().get(&id).is_some_and(|(known, _)| known == path)
    }
}

impl Node {
    /// Stages a volume that this driver has unstaged by itself, or whose file system has failed.
    pub(super) async fn restage(
        &self,
        id: VolumeId,
        path: &str,
        purpose: &Purpose,
        until: Instant,
    ) -> Result<(), Status> {
        let record = self.volumes.record(&id.to_string()).await.filter(|record| !record.ids.is_empty());
        let is_needed = match record {
            Some(record) => record.ids.contains_key(path) && self.unstage_if_failed(id, path, until).await?,
            None => !self.unstaged.has(id, path),
        };
        if is_needed { self.bring_up(id, path.to_owned(), purpose.clone(), until).await } else { Ok(()) }
    }

    /// True if the volume's file system had failed. It can be mounted again only when no container has it.
    async fn unstage_if_failed(&self, id: VolumeId, path: &str, until: Instant) -> Result<bool, Status> {
        let point = self.mount_point(id);
        let Some(failure) = blocking(move || target::failure(&point)).await? else { return Ok(false) };
        tracing::warn!(volume = %id, "{failure}: mounting it again");
        self.take_down(id, path, until).await.map_err(|error| {
            Status::new(error.code(), format!("{failure}, and cannot be mounted again: {}", error.message()))
        })?;
        Ok(true)
    }
}
