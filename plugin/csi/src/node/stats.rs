//! How full a published volume is, and whether it still works.

use std::sync::Arc;

use plugin_volumes::tools::device_number;
use tokio::time::Instant;
use tonic::Status;

use super::{Node, Place, blocking, target, volume_id, working};
use crate::core::status::required;
use crate::proto::{AtPath, NodeGetVolumeStatsResponse, VolumeCondition, VolumeUsage, signed};

const BYTES: i32 = 1;
const INODES: i32 = 2;

impl Node {
    pub async fn stats(self: Arc<Self>, request: AtPath, until: Instant) -> Result<NodeGetVolumeStatsResponse, Status> {
        required("volume id", &request.volume_id)?;
        required("volume path", &request.path)?;
        let (this, id) = (self.clone(), volume_id(&request.volume_id)?);
        let work = async move {
            let status = this.client_status().await;
            let place = this.locate(id, &request.path, status.as_ref().ok()).await?;
            let own = status
                .map_err(|error| error.message().to_owned())
                .and_then(|status| working(&status, id, place.number));
            let point = this.mount_point(id);
            let failure = if own.is_ok() { blocking(move || target::failure(&point)).await? } else { None };
            let own = failure.map_or(own, |failure| Err(format!("{failure}: restart all its pods on this node")));
            let (usage, abnormal, message) = match own {
                Ok(own) => (blocking(move || usage(&place, own.size_bytes)).await?, false, "healthy".to_owned()),
                Err(why) => (Vec::new(), true, why),
            };
            Ok(NodeGetVolumeStatsResponse { usage, volume_condition: Some(VolumeCondition { abnormal, message }) })
        };
        // A turn of their own: on a stalled volume they tie up one thread at most, and hold up no other call.
        let key = format!("the statistics of {id}");
        let stalled = |_| Status::unavailable(format!("the file system of volume {id} does not respond"));
        tokio::time::timeout_at(until, self.turns.run(&key, until, work)).await.map_err(stalled)?
    }
}

fn usage(place: &Place, device_bytes: u64) -> Result<Vec<VolumeUsage>, Status> {
    if device_number(&place.path.display().to_string()).is_ok() {
        return Ok(vec![VolumeUsage { total: signed(device_bytes), unit: BYTES, ..VolumeUsage::default() }]);
    }
    let stats = rustix::fs::statvfs(&place.path).map_err(std::io::Error::from)?;
    let usage = |unit, each: u64, total: u64, free: u64, available: u64| VolumeUsage {
        available: signed(available.saturating_mul(each)),
        total: signed(total.saturating_mul(each)),
        used: signed(total.saturating_sub(free).saturating_mul(each)),
        unit,
    };
    Ok(vec![
        usage(BYTES, stats.f_frsize, stats.f_blocks, stats.f_bfree, stats.f_bavail),
        usage(INODES, 1, stats.f_files, stats.f_ffree, stats.f_ffree),
    ])
}
