//! Lets a share's file system grow with its device, and reports how full it is.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant};

use mdm_api::file_system::MAX_SIZE_LABEL;
use mdm_net::clock;
use sdc_filesystem::gauge::Gauge;
use sdc_filesystem::labels::FileSystem;
use sdc_filesystem::reports::Reports;
use sdc_filesystem::tools::{self, block_device};
use tokio::time::sleep;

use super::file_system::{MOUNT_POINT, failed};
use super::{Message, Order, send};

const PAUSE: Duration = Duration::from_secs(1);
/// The pause for a share that grows by itself.
const QUICK_PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// `grown_to_bytes`: the size of the file system when it was mounted.
pub(super) async fn run(order: &Order, mut grown_to_bytes: u64) -> anyhow::Result<Infallible> {
    let point = Path::new(MOUNT_POINT);
    let (mut gauge, mut reports) = (Gauge::default(), Reports::default());
    let mut failure: Option<(Instant, String)> = None;
    loop {
        sleep(if order.labels.contains_key(MAX_SIZE_LABEL) { QUICK_PAUSE } else { PAUSE }).await;
        let device = block_device(&order.device, 0).map_err(failed)?;
        if device.size_bytes > grown_to_bytes && failure.as_ref().is_none_or(|(at, _)| at.elapsed() >= RETRY_PAUSE) {
            match tools::grow(&device, FileSystem::Ext4, point).await {
                Ok(()) => (grown_to_bytes, failure) = (device.size_bytes, None),
                Err(error) => {
                    eprintln!("sdc: the share on {} cannot grow: {}", order.device, error.text);
                    failure = Some((Instant::now(), error.text));
                }
            }
        }
        // ext4 answers this from memory, so it cannot hold up the probes.
        let Some(mut fill) = gauge.measure(point, device.number)? else { continue };
        (fill.device_bytes, fill.growth_failure) = (grown_to_bytes, failure.clone().map(|(_, text)| text));
        let due = reports.due(clock::now(), &[(order.volume, fill)].into(), &BTreeMap::new());
        due.iter().filter_map(|report| report.fill.clone()).try_for_each(|fill| send(&Message::Measured(fill)))?;
        reports.delivered(due);
    }
}
