//! A rescue after the loss of all managers.
//!
//! No data server has the key of the certificate authority or the accounts. So the rescue creates an empty system with the old id and a
//! new authority, and the data servers join it again. From then on it continues like any rescue.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use mdm_api::command::ObjectRef;
use mdm_api::control::{JoinRole, Joined, LOG_RULES, MdmAddress, PeerRole};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{MdmId, SystemId};
use mdm_api::limits::CERTIFICATE_S;
use mdm_api::map::{ClusterMap, MapKey, MapObject};
use mdm_api::map_file;
use mdm_api::model::System;
use mdm_api::ticket::equal;
use mdm_client::pki::{Authority, Terms};
use mdm_core::State;
use mdm_core::rescue::Rescue;
use mdm_core::state::UNNUMBERED;
use mdm_node::{CreateSystem, join_secret_hash, new_join_secret};

use crate::config::Config;
use crate::create::{Purpose, create_in, read_password};
use crate::directory::Directory;
use crate::event_loop::join_token;
use crate::password;

/// What the operator gives in place of a surviving manager.
pub(super) struct Source {
    map: ClusterMap,
    pub(super) system: System,
    password: String,
}

/// Only the first bytes of any other file, which may be a whole disk.
fn read_if_map(path: &Path) -> std::io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (std::fs::File::open(path)?, Vec::new());
    file.by_ref().take(4096).read_to_end(&mut bytes)?;
    if map_file::may_be_map(&bytes) {
        file.read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

impl Source {
    pub(super) fn read(map: &Path, password_file: &Path) -> anyhow::Result<Self> {
        let unusable = || format!("cannot use the cluster map {}", map.display());
        let map = map_file::read(&read_if_map(map).with_context(unusable)?).with_context(unusable)?;
        let Some(MapObject::System(system)) = map.object(MapKey::System).cloned() else { anyhow::bail!(unusable()) };
        Ok(Self { map, system, password: read_password(Some(password_file))? })
    }

    /// Creates the empty system, unless an interrupted rescue has. Servers that have joined it then need not join again.
    pub(super) fn create_manager(&self, config: &Config, directory: &Directory) -> anyhow::Result<()> {
        if !directory.has_member() {
            create_in(config, directory, self.system.id, &self.system.name, &self.password, Purpose::Rescue)?;
        }
        Ok(())
    }

    /// `own`: the state of the manager in the data directory.
    pub(super) fn begin(self, id: MdmId, own: &State, given_up: Vec<ObjectRef>) -> anyhow::Result<(Rescue, Joining)> {
        let (record, mdm) = own.system().zip(own.mdms().get(&id)).context("this manager has no system")?;
        ensure!(record.system.id == self.system.id, "the data directory belongs to another system than the map");
        ensure!(own.sds().is_empty(), "this manager still has the state of the system: run the rescue without --map");
        let create = CreateSystem {
            system: self.system.id,
            name: self.system.name,
            authority_certificate_pem: record.authority_certificate_pem.clone(),
            authority_key_pem: record.authority_key_pem.clone(),
            mdm_name: mdm.name.clone(),
            mdm_address: mdm.address.clone(),
            mdm_peer_address: mdm.peer_address.clone(),
            mdm_store_id: mdm.store_id,
            admin_password_hash: password::hash(&self.password)?,
            log_rules: LOG_RULES,
            join_token_hash: [0; 32],
        };
        let joining = Joining {
            system: self.system.id,
            authority: Authority {
                certificate_pem: record.authority_certificate_pem.clone(),
                key_pem: record.authority_key_pem.clone(),
                cross_pem: String::new(),
            },
            manager: MdmAddress { id, address: mdm.address.clone() },
            secret: new_join_secret(&mdm_net::clock::random()?),
        };
        Ok((Rescue::from_map(mdm_net::clock::now(), id, create, self.map, given_up)?, joining))
    }
}

/// Gives certificates to data servers that present the token of this run.
pub(super) struct Joining {
    system: SystemId,
    authority: Authority,
    manager: MdmAddress,
    secret: String,
}

impl Joining {
    pub(super) fn token(&self) -> anyhow::Result<String> {
        join_token(self.system, vec![self.manager.clone()], &self.authority.certificate_pem, self.secret.clone())
    }

    /// `state`: the newest that is known.
    pub(super) fn join(
        &self,
        state: &State,
        role: &JoinRole,
        secret: &str,
        csr_pem: &str,
    ) -> Result<Joined, CommandError> {
        let refuse = |code, message: &str, remedy: &str| CommandError::new(code, message, remedy);
        if !equal(&join_secret_hash(secret), &join_secret_hash(&self.secret)) {
            return Err(refuse(
                ErrorCode::PermissionDenied,
                "Invalid join token",
                "use the token that `mdm rescue` printed last",
            ));
        }
        let JoinRole::Sds { name } = role else {
            return Err(refuse(
                ErrorCode::PermissionDenied,
                "This token is for data servers only",
                "join after the rescue",
            ));
        };
        let Some(sds) = state.sds_by_name(name) else {
            let remedy = "start the other data servers first: they may have a newer map";
            return Err(refuse(ErrorCode::SdsNotFound, &format!("The cluster map has no SDS '{name}'"), remedy));
        };
        let terms = Terms { serial: UNNUMBERED, until_s: mdm_net::clock::wall_s() + CERTIFICATE_S };
        let signed = self.authority.sign(self.system, PeerRole::Sds(sds.id), terms, csr_pem);
        Ok(Joined {
            system: self.system,
            id: sds.id.0,
            certificate_pem: signed
                .map_err(|error| refuse(ErrorCode::InvalidArgument, &error.to_string(), "join again"))?,
            authority_pem: self.authority.certificate_pem.clone(),
            members: vec![self.manager.clone()],
            peers: Vec::new(),
        })
    }
}
