//! A program that uses a volume without a block device, with the signatures of release 0.2.0.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use mdm_api::ids::{Guid, VolumeId};
use mdm_api::model::AccessMode;
use sdc::identity::Membership;
use sdc::link::{Reasons, SystemLink};
use sdc::metrics::Metrics;
use sdc_api::client::ask_here;
use sdc_api::{LocalAnswer, LocalRequest};
use sdc_client::io::IoError;
use sdc_client::runtime::{Client, Cluster, OpenError, Volume};
use sdc_client::session::Policy;
use sdc_client::stats::Stats;

async fn open(directory: &Path, name: &str) -> anyhow::Result<Volume> {
    let membership: Membership = Membership::load(directory)?;
    let link: Arc<SystemLink> = Arc::new(SystemLink::connect(&membership)?);
    let id: Option<VolumeId> = link.map().borrow().volumes().find(|volume| volume.name == name).map(|volume| volume.id);
    let client: Client = Client::start(link, membership.system, membership.sdc);
    let opened: Result<Volume, OpenError> = client.open(id.context("no such volume")?, Policy::default()).await;
    Ok(opened?)
}

async fn stay_known(link: &SystemLink, guid: Guid, metrics: Metrics) {
    link.register(guid, Some("host1".to_owned()), "10.0.0.1".to_owned()).await;
    // `report_io` is the name of release 0.1.0.
    tokio::join!(link.keep_present(), link.report(metrics.clone(), Reasons::new), link.report_io(metrics));
}

async fn read_and_write(volume: &Volume) -> Result<u64, IoError> {
    let (size_bytes, _access): (u64, AccessMode) = (volume.size_bytes(), volume.access());
    volume.write(0, Bytes::from_static(b"data")).await?;
    let _pieces: Vec<Bytes> = volume.read(0, 4).await?;
    volume.zero(0, size_bytes).await?;
    let _holds_data: Vec<bool> = volume.status(0, 4096).await?;
    volume.flush().await?;
    let _failed: bool = volume.watch().borrow().failed.is_some();
    let Stats { requests, retries, secondary_reads, .. } = volume.stats().await?;
    Ok(requests + retries + secondary_reads)
}

fn attach_and_detach(volume: &str) -> anyhow::Result<Option<String>> {
    let attached = ask_here(&LocalRequest::Attach { volume: volume.to_owned(), revision: 0 })?;
    ask_here(&LocalRequest::Detach { volume: volume.to_owned(), force: false })?;
    Ok(if let LocalAnswer::Attached(volume) = attached { volume.device } else { None })
}
