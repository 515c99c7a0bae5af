//! What people are told when too few metadata managers run to answer them.

use std::time::Duration;

use daemon::cli::launcher;
use mdm_api::command::{ClusterView, Query, QueryAnswer};
use mdm_client::ClientError;
use mdm_view::managers::missing_under;

use crate::ask;
use crate::session::{QUERY_TIMEOUT, Session};

/// How often it is looked whether there is a majority again: one may just be restarting.
const PAUSE: Duration = Duration::from_millis(250);

/// Too few metadata managers run; the text says which ones are missing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TooFew(pub String);

/// True if nobody could answer.
pub fn are_unavailable(error: &anyhow::Error) -> bool {
    error.downcast_ref::<TooFew>().is_some() || matches!(error.downcast_ref(), Some(ClientError::Unavailable(_)))
}

/// Waits a little for a majority: without one a change would wait, and then fail.
pub async fn demand_majority(session: &Session) -> anyhow::Result<()> {
    let mut tries = QUERY_TIMEOUT.as_millis() / PAUSE.as_millis();
    loop {
        let QueryAnswer::Cluster(cluster) = ask::query(session, Query::Cluster).await? else {
            anyhow::bail!("unexpected answer")
        };
        let Some(missing) = missing_under(&launcher(), &cluster) else { return Ok(()) };
        if tries == 0 {
            return Err(TooFew(missing).into());
        }
        tries -= 1;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Why nobody has answered. `cluster`: what a member says that runs, if there is one; `addresses`: where members were looked for.
pub fn explained(error: ClientError, cluster: Option<&ClusterView>, addresses: &[String]) -> anyhow::Error {
    let ClientError::Unavailable(reason) = &error else { return error.into() };
    match cluster.map(|cluster| missing_under(&launcher(), cluster)) {
        Some(Some(missing)) => TooFew(missing).into(),
        Some(None) => error.into(),
        None => TooFew(format!(
            "no metadata manager responds at {} ({reason}). Check the addresses, and start the managers: {}. \
             Meanwhile, volumes in use work only as long as all their data servers and disks do",
            addresses.join(", "),
            launcher().start("mdm", None)
        ))
        .into(),
    }
}
