//! `mdm join`: a further member. It shows the join token, is recorded, gets its certificate, and writes an empty log; its
//! first run receives everything else from the leader.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use mdm_api::control::JoinRole;
use mdm_api::ids::MdmId;
use mdm_client::join;
use mdm_client::token::JoinToken;
use mdm_node::Node;
use mdm_raft::StoreId;

use crate::config::Config;
use crate::create::write_log;
use crate::directory::{Directory, MemberFile};
use crate::{clock, run};

/// What a new member is known by.
#[derive(Clone, Debug, serde::Serialize)]
pub struct NewMember {
    /// The system's id.
    pub system_id: String,
    /// The member's id.
    pub mdm_id: String,
    /// Its control port.
    pub mdm_address: String,
}

/// Joins the system of the token.
pub fn join(config_path: &Path, token: &str, tie_breaker: bool) -> anyhow::Result<NewMember> {
    let config = Config::read(config_path)?;
    let token = JoinToken::parse(token)?;
    let directory = Directory::open(&config.data_directory, true, Duration::ZERO)?;
    directory.demand_empty()?;
    directory.clear_log()?;

    let store_id = directory.joining_store(mdm_net::clock::random_id()?)?;
    let role = JoinRole::Mdm {
        name: config.name.clone(),
        tie_breaker,
        address: config.public_address(),
        peer_address: config.public_peer_address(),
        store_id,
    };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start the runtime")?;
    let (joined, identity) = runtime.block_on(join::join(&token, role))?;
    let id = MdmId(joined.id);
    let peers = joined.peers.iter().filter(|peer| peer.id != id);
    let member = MemberFile {
        system: joined.system.to_string(),
        mdm: id.to_string(),
        store: format!("{store_id:016x}"),
        peers: peers.map(|peer| (peer.id.to_string(), peer.address.clone())).collect(),
        log: None,
        is_being_rescued: false,
    };
    let mut actions = Vec::new();
    let mut node = Node::join(run::settings(&member)?, StoreId(store_id), clock::now()?, &mut actions)?;
    write_log(&mut node, directory.log(&member)?, actions)?;
    directory.write_member(&member, &identity)?;
    Ok(NewMember { system_id: joined.system.to_string(), mdm_id: id.to_string(), mdm_address: config.public_address() })
}
