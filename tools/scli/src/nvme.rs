//! What the verbs for NVMe hosts need beside a request.

use anyhow::{Context, bail};
use mdm_api::command::{AdminCommand, CommandAnswer, Query, QueryAnswer};
use mdm_api::epoch::Revision;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::nvme::{NvmeCommand, Secret};
use mdm_net::clock::random;
use mdm_net::small_file;
use mdm_view::nvme::{device_path, hosts};

use crate::ask::{Outcome, command, query};
use crate::session::Session;

/// Adds a host, and gives it a new secret. It has no volumes in between.
pub async fn add_host_with_secret(session: &Session, add: NvmeCommand) -> anyhow::Result<Outcome> {
    let secret = Secret::from_random(random()?);
    let CommandAnswer::Object { id } = command(session, AdminCommand::Nvme(add)).await? else {
        bail!("unexpected answer")
    };
    let (host, text) = (SdcId(id), secret.to_text());
    let set = command(session, AdminCommand::Nvme(NvmeCommand::first_secret(host, secret))).await;
    set.context("the host was added, but did not get its secret: remove it, and add it again")?;
    Ok(Outcome::Done {
        text: format!(
            "nvme-host add: done, id {host}. The host needs this secret as \"dhchap_key\" in /etc/nvme/config.json. It is not shown again:\n{text}"
        ),
        fields: vec![("id", host.to_string()), ("secret", text)],
    })
}

pub fn read_secret(path: &str) -> anyhow::Result<Secret> {
    if path.starts_with("DHHC-") {
        let remedy = "write it to a file, and specify the file";
        return Err(
            CommandError::new(ErrorCode::InvalidArgument, "A secret cannot be on the command line", remedy).into()
        );
    }
    let text = small_file::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    Secret::parse(&text).map_err(|problem| {
        let message = format!("{path} does not hold a secret: {problem}");
        CommandError::new(ErrorCode::InvalidArgument, message, "create one with `nvme gen-dhchap-key`").into()
    })
}

/// The volume's device, if the client is an NVMe host and the managers answer.
pub async fn device_at(session: &Session, volume: VolumeId, client: SdcId, mapped: Revision) -> Option<String> {
    // This answer leaves out the volumes, of which a system may have very many.
    let Ok(QueryAnswer::SystemSince { view, .. }) = query(session, Query::SystemSince(mapped)).await else {
        return None;
    };
    let is_nvme_host = hosts(&view).any(|(host, _)| host.sdc.id == client);
    is_nvme_host.then(|| device_path(&view, volume))
}
