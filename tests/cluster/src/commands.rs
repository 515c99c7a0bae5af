//! Commands for which `scli` has no verb.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use anyhow::bail;
use mdm_api::command::AdminCommand;
use mdm_api::control::{PeerRole, Request, Response};
use mdm_client::{Connector, MdmClient, Members, pki};

use crate::system::System;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends them as the administrator, one after the other.
pub fn send(system: &System, commands: impl IntoIterator<Item = AdminCommand>) -> anyhow::Result<()> {
    let authority = std::fs::read_to_string(system.variable("ASHLAR_CA")?)?;
    let connector = Connector::new(pki::client_config(&authority, None)?, PeerRole::Tool, None);
    let members = Members::new(system.variable("ASHLAR_MDM")?.split(',').map(str::to_owned).collect());
    let password = mdm_net::small_file::read_password(system.directory().join("admin-password"))?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let login = Request::Login { user: "admin".to_owned(), password };
        let answer = MdmClient::start(connector.clone(), members.clone(), None).request(login, TIMEOUT).await?;
        let Response::LoggedIn { token, .. } = answer else { bail!("unexpected answer to a login") };
        let client = MdmClient::start(connector, members, Some(token));
        for command in commands {
            let request_id = RandomState::new().hash_one(()).into();
            client.request(Request::Admin { request_id, command }, TIMEOUT).await?;
        }
        Ok(())
    })
}
