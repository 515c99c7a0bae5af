//! `mdm create-system`: the first member of a new system, with its authority and its administrator.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use mdm_api::control::{LOG_RULES, MdmAddress, PeerRole};
use mdm_api::ids::SystemId;
use mdm_api::limits::CERTIFICATE_S;
use mdm_client::pki::{self, Authority, Identity, Terms};
use mdm_net::small_file;
use mdm_node::{Action, CreateSystem, Event, Node, first_mdm_id, join_secret_hash, new_join_secret};

use crate::config::Config;
use crate::directory::{Directory, LogDirectory, MemberFile};
use crate::event_loop::join_token;
use crate::{clock, password, run};

/// What a new system is known by.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Created {
    /// The system's id, 16 hex digits.
    pub system_id: String,
    pub name: String,
    /// The first member's id.
    pub mdm_id: String,
    /// Its control port.
    pub mdm_address: String,
    /// Where the authority's certificate is: what tools verify the system by.
    pub authority: PathBuf,
    /// The administrator's account.
    pub user: String,
    /// For programs: what data servers and clients join with for an hour. A secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join_token: Option<String>,
}

/// Reads a password: a file, or the standard input; a line's end at its end is not part of it.
pub fn read_password(file: Option<&Path>) -> anyhow::Result<String> {
    let password = match file {
        Some(path) => small_file::read_password(path)
            .with_context(|| format!("cannot read the password file {}", path.display()))?,
        None => small_file::read_from(std::io::stdin())
            .and_then(|bytes| small_file::password_in(&bytes))
            .context("cannot read the password from the standard input")?,
    };
    password::demand_strong(&password)?;
    Ok(password)
}

/// Creates the system in the configuration's data directory; `with_token`: with a first join token.
pub fn create(config_path: &Path, name: &str, password: &str, with_token: bool) -> anyhow::Result<Created> {
    let config = Config::read(config_path)?;
    let directory = Directory::open(&config.data_directory, true, Duration::ZERO)?;
    let system = SystemId(mdm_net::clock::random_id()?);
    create_in(&config, &directory, system, name, password, Purpose::NewSystem { with_token })
}

/// What an empty system is created for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    NewSystem { with_token: bool },
    Rescue,
}

/// As [`create`], with a given system id.
pub(crate) fn create_in(
    config: &Config,
    directory: &Directory,
    system: SystemId,
    name: &str,
    password: &str,
    purpose: Purpose,
) -> anyhow::Result<Created> {
    directory.demand_empty()?;
    directory.clear_log()?;

    let id = first_mdm_id(system);
    let authority = Authority::create(system)?;
    let (key_pem, request_pem) = pki::new_request()?;
    let with_token = purpose == Purpose::NewSystem { with_token: true };
    let secret = if with_token { Some(new_join_secret(&mdm_net::clock::random()?)) } else { None };
    // It gets one with a number of the system's when it runs.
    let terms = Terms { serial: id.0, until_s: clock::now()?.wall_s + CERTIFICATE_S };
    let certificate_pem = authority.sign(system, PeerRole::Mdm(id), terms, &request_pem)?;
    let create = CreateSystem {
        system,
        name: name.to_owned(),
        authority_certificate_pem: authority.certificate_pem.clone(),
        authority_key_pem: authority.key_pem,
        mdm_name: config.name.clone(),
        mdm_address: config.public_address(),
        mdm_peer_address: config.public_peer_address(),
        mdm_store_id: mdm_net::clock::random_id()?,
        admin_password_hash: password::hash(password)?,
        log_rules: LOG_RULES,
        join_token_hash: secret.as_deref().map(join_secret_hash).unwrap_or_default(),
    };
    let member = MemberFile {
        system: system.to_string(),
        mdm: id.to_string(),
        store: format!("{:016x}", create.mdm_store_id),
        peers: Vec::new(),
        log: None,
        is_being_rescued: purpose == Purpose::Rescue,
    };
    let mut actions = Vec::new();
    let mut node = Node::create(run::settings(&member)?, &create, clock::now()?, &mut actions)?;
    write_log(&mut node, directory.log(&member)?, actions)?;

    let identity = Identity { certificate_pem, key_pem, authority_pem: authority.certificate_pem.clone() };
    directory.write_member(&member, &identity)?;
    let members = vec![MdmAddress { id, address: config.public_address() }];
    let token = secret.map(|secret| join_token(system, members, &authority.certificate_pem, secret)).transpose()?;
    Ok(Created {
        system_id: system.to_string(),
        name: name.to_owned(),
        mdm_id: id.to_string(),
        mdm_address: config.public_address(),
        authority: directory.authority_path(),
        user: "admin".to_owned(),
        join_token: token,
    })
}

/// Makes a new member's log durable. It takes no part in anything: whatever it would send is for its first run.
pub(crate) fn write_log(node: &mut Node, mut log: LogDirectory, actions: Vec<Action>) -> anyhow::Result<()> {
    let mut next = actions;
    let mut rounds = 0;
    loop {
        let mut persisted = Vec::new();
        for action in next {
            match action {
                Action::Persist { id, ops } => {
                    log.execute(&ops).context("cannot write the log")?;
                    persisted.push(id);
                }
                Action::Halt { reason } => bail!(reason),
                _ => {}
            }
        }
        rounds += 1;
        if persisted.is_empty() || rounds > 8 {
            return Ok(());
        }
        next = Vec::new();
        for id in persisted {
            node.step(clock::now()?, Event::Persisted(id), &mut next);
        }
    }
}
