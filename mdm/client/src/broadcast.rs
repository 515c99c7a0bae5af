//! Requests to all members, for a caller that cannot reach the leader.

use std::io;
use std::time::Duration;

use mdm_api::control::{ControlMessage, Request};
use tokio::task::JoinSet;

use crate::connection::Connector;
use crate::follow::Members;

/// Sends the requests to every member that can be reached within `timeout`, and ignores what they answer.
pub async fn broadcast(connector: Connector, members: Members, requests: Vec<Request>, timeout: Duration) {
    let mut calls = JoinSet::new();
    for address in members.to_call(0) {
        let (connector, requests) = (connector.clone(), requests.clone());
        calls.spawn(async move {
            let sent = tokio::time::timeout(timeout, send(&connector, &address, requests)).await;
            if let Err(error) = sent.unwrap_or_else(|late| Err(late.into())) {
                tracing::debug!(%error, address, "cannot send a request to a metadata manager");
            }
        });
    }
    calls.join_all().await;
}

async fn send(connector: &Connector, address: &str, requests: Vec<Request>) -> io::Result<()> {
    let mut connection = connector.connect(address).await.map_err(io::Error::other)?;
    for (id, request) in (1..).zip(requests) {
        connection.writer.send(&ControlMessage::Request { id, request: Box::new(request) }).await?;
        connection.reader.next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    }
    Ok(())
}
