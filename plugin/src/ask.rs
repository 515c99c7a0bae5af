//! Requests from a command to the running plugin, as an engine sends them.

use std::path::Path;

use anyhow::{Context, anyhow, bail};
use docker_engine::client::request;
use hyper::Method;
use serde_json::Value;
use tokio::net::UnixStream;

/// Sends one request, and returns the response unless the plugin rejects it.
pub(crate) async fn plugin(socket: &Path, endpoint: &str, body: &Value) -> anyhow::Result<Value> {
    let place = socket.display();
    match UnixStream::connect(socket).await {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            bail!("no permission to use the plugin's socket {place}: run this as root")
        }
        Err(error) => {
            let start = daemon::cli::launcher().start("docker", None);
            bail!("the plugin is not running ({place}: {error}); try {start}")
        }
    }
    let response = request(socket, Method::POST, endpoint, body).await;
    let (status, _, bytes) =
        response.map_err(|error| anyhow!("the plugin at {place} did not respond: {}", error.root_cause()))?;
    let response = serde_json::from_slice::<Value>(&bytes).ok();
    if let Some(why) = response.as_ref().and_then(|response| response["Err"].as_str()).filter(|why| !why.is_empty()) {
        bail!("{why}");
    }
    response.filter(|_| status.is_success()).with_context(|| format!("{place} does not belong to a volume plugin"))
}
