//! The operator's session with the metadata managers, and their view as the decisions need it.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use mdm_api::advice::{Advice, Question};
use mdm_api::command::{AdminCommand, ObjectRef, Query, QueryAnswer, SystemView};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::error::ErrorCode;
use mdm_api::ids::ZoneId;
use mdm_api::invite::{Invited, TokenOrder};
use mdm_api::model::{CSI_NAME_LABEL, DeviceState, SdcKind, Sds, UserRole, Volume};
use mdm_api::project::Amount;
use mdm_client::{ClientError, Connector, MdmClient, Members, SystemCache, pki};
use mdm_net::clock::random;
use tokio::time::Instant;

use crate::core::facts::{Daemon, Device, HostedShare, Link, System};
use crate::core::role::Role;

/// The project of the CSI driver's account.
const PROJECT: &str = "kubernetes";
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The managers delay logins after five wrong passwords.
const REFUSAL_PAUSE: Duration = Duration::from_secs(8);

/// Where and as whom the operator logs in.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    pub addresses: Vec<String>,
    pub authority_pem: String,
    pub user: &'static str,
    pub password: String,
}

#[derive(Default)]
pub struct Managers {
    session: Option<(Login, MdmClient)>,
    refused: Option<(Login, Instant)>,
    cache: SystemCache,
}

impl Managers {
    /// Looks at the system, after a login if need be.
    pub async fn look(&mut self, login: Login) -> Link {
        if self.refused.as_ref().is_some_and(|(tried, at)| *tried == login && at.elapsed() < REFUSAL_PAUSE) {
            return Link::Refused;
        }
        match self.view(&login).await {
            Ok(system) => Link::Up(system),
            Err(error) => {
                self.session = None;
                if matches!(error.downcast_ref(), Some(ClientError::Refused(error)) if error.code == ErrorCode::WrongPassword)
                {
                    self.refused = Some((login, Instant::now()));
                    return Link::Refused;
                }
                Link::Down(format!("{error:#}"))
            }
        }
    }

    async fn view(&mut self, login: &Login) -> anyhow::Result<System> {
        if self.session.as_ref().is_none_or(|(known, _)| known != login) {
            let connector = Connector::new(pki::client_config(&login.authority_pem, None)?, PeerRole::Tool, None);
            let members = Members::new(login.addresses.clone());
            let request = Request::Login { user: login.user.to_owned(), password: login.password.clone() };
            let first = MdmClient::start(connector.clone(), members.clone(), None);
            let Response::LoggedIn { token, .. } = first.request(request, QUERY_TIMEOUT).await? else {
                bail!("unexpected answer to a login");
            };
            self.session = Some((login.clone(), MdmClient::start(connector, members, Some(token))));
        }
        let client = self.client()?;
        Ok(system(&*self.cache.fetch(|request| client.request(request, QUERY_TIMEOUT)).await?))
    }

    fn client(&self) -> anyhow::Result<&MdmClient> {
        self.session.as_ref().map(|(_, client)| client).context("not logged in")
    }

    /// A question that gets no answer counts as a no.
    pub async fn ask(&self, question: Question) -> Advice {
        let asked = async {
            match self.client()?.request(Request::Query(Query::May(question)), QUERY_TIMEOUT).await? {
                Response::Query(QueryAnswer::May(advice)) => Ok(advice),
                _ => Err(anyhow!("unexpected answer to a question")),
            }
        };
        asked.await.unwrap_or_else(|error| Advice { may: false, message: format!("{error:#}"), findings: Vec::new() })
    }

    pub async fn command(&self, command: AdminCommand) -> anyhow::Result<()> {
        // Zero is no id.
        let request = Request::Admin { request_id: u128::from_le_bytes(random()?) | 1, command };
        Ok(self.client()?.request(request, COMMAND_TIMEOUT).await.map(drop)?)
    }

    /// The managers answer when the fence holds.
    pub async fn fence(&self, volume: String, client: String) -> anyhow::Result<()> {
        let result =
            self.command(AdminCommand::UnmapVolume { volume: ObjectRef(volume), sdc: Some(ObjectRef(client)) }).await;
        result.or_else(|error| match error.downcast_ref() {
            Some(ClientError::Refused(refusal))
                if [ErrorCode::NotMapped, ErrorCode::VolumeNotFound].contains(&refusal.code) =>
            {
                Ok(())
            }
            _ => Err(error),
        })
    }

    /// A token for one daemon.
    pub async fn token(&self, invited: Invited) -> anyhow::Result<String> {
        let request = Request::NewJoinToken(TokenOrder { invited, uses: 1, valid_s: 0 });
        match self.client()?.request(request, COMMAND_TIMEOUT).await? {
            Response::JoinToken { token } => Ok(token),
            _ => bail!("unexpected answer to a request for a token"),
        }
    }

    /// Adds an account, or gives the existing one this password. A new account for the driver gets a project.
    pub async fn set_account(&self, name: &str, role: UserRole, password: &str) -> anyhow::Result<()> {
        let password_hash = daemon::password::hash(password).with_context(|| format!("account {name}"))?;
        let Response::Query(QueryAnswer::Users(users)) =
            self.client()?.request(Request::Query(Query::Users), QUERY_TIMEOUT).await?
        else {
            bail!("unexpected answer to a request for the accounts");
        };
        if users.iter().any(|user| user.name == name) {
            return self.command(AdminCommand::SetPassword { user: ObjectRef::from(name), password_hash }).await;
        }
        let (name, view) = (name.to_owned(), self.cache.last().context("the system was not seen yet")?);
        // The claims of an adopted system must keep working.
        let is_outside = |volume: &Volume| volume.project.is_none() && volume.labels.contains_key(CSI_NAME_LABEL);
        if role != UserRole::Configure || view.volumes.iter().any(is_outside) {
            return self.command(AdminCommand::AddUser { name, role, password_hash }).await;
        }
        if view.projects.iter().all(|project| project.name != PROJECT) {
            self.command(AdminCommand::AddProject { name: PROJECT.to_owned(), quota: Amount::default() }).await?;
        }
        self.command(AdminCommand::AddProjectUser { name, role, password_hash, project: PROJECT.into() }).await
    }
}

fn system(view: &SystemView) -> System {
    let domain = view.protection_domains.iter().map(|domain| domain.id).min();
    let pool = view
        .storage_pools
        .iter()
        .filter(|pool| Some(pool.pool.protection_domain) == domain)
        .min_by_key(|pool| pool.pool.id);
    let version = |daemon| view.version_of(daemon).map(str::to_owned);
    let managers = view.cluster.members.iter().map(|member| Daemon {
        program: Role::Manager.program(),
        id: member.mdm.id.to_string(),
        name: member.mdm.name.clone(),
        version: version(PeerRole::Mdm(member.mdm.id)),
        is_connected: member.connected,
        zone: zone_name(view, member.mdm.zone),
        is_learner: !member.mdm.voter,
        addresses: vec![member.mdm.address.clone()],
        is_leader: view.cluster.leader == Some(member.mdm.id),
        ..Daemon::default()
    });
    let servers = view.sds.iter().map(|sds| Daemon { version: version(PeerRole::Sds(sds.id)), ..server(view, sds) });
    let share_users = view.volumes.iter().filter_map(|volume| volume.share()).flat_map(|share| share.users.keys());
    let in_use =
        std::collections::BTreeSet::from_iter(view.mappings.iter().map(|mapping| &mapping.sdc).chain(share_users));
    let clients = view.sdcs.iter().filter(|client| client.sdc.kind() != SdcKind::NvmeHost).map(|client| Daemon {
        program: Role::Client.program(),
        id: client.sdc.id.to_string(),
        name: client.sdc.name.clone().unwrap_or_default(),
        version: version(PeerRole::Sdc(client.sdc.id)),
        is_connected: client.connected,
        zone: zone_name(view, client.sdc.zone),
        has_mappings: in_use.contains(&client.sdc.id),
        silent_s: client.silent_ms / 1000,
        ..Daemon::default()
    });
    let mapped: std::collections::BTreeSet<_> = view.mappings.iter().map(|mapping| mapping.volume).collect();
    System {
        authority_pem: view.cluster.authority_pem.clone(),
        domain: domain.map(|id| id.to_string()),
        pool: pool.map(|pool| pool.pool.id.to_string()),
        scheme: pool.and_then(|pool| pool.pool.scheme()),
        code_after_s: pool.and_then(|pool| pool.pool.extra.coding).unwrap_or_default().code_after_s,
        fault_sets: view.fault_sets.iter().map(|set| set.name.clone()).collect(),
        daemons: managers.chain(servers).chain(clients).collect(),
        is_serving: pool.is_some_and(|pool| pool.unavailable_pgs == 0 && pool.data_room().capacity_bytes > 0),
        policies: view.policies.iter().map(|own| (own.policy.name.clone(), own.policy.settings.clone())).collect(),
        hosted_shares: view.volumes.iter().filter_map(|volume| hosted_share(view, volume)).collect(),
        unfinished: mdm_view::unfinished::unfinished(view),
        mapped: view
            .volumes
            .iter()
            .filter(|volume| mapped.contains(&volume.id) || volume.share().is_some())
            .map(|volume| volume.name.clone())
            .collect(),
    }
}

fn zone_name(view: &SystemView, zone: Option<ZoneId>) -> Option<String> {
    zone.map(|zone| view.system.zones.name(zone).to_owned())
}

fn hosted_share(view: &SystemView, volume: &Volume) -> Option<HostedShare> {
    let share = volume.share().filter(|share| !share.is_stopping)?;
    let owner = share.owner.filter(|owner| share.active_user(*owner).is_none())?;
    let standbys = view.share(volume.id)?.standbys.iter().map(ToString::to_string).collect();
    Some(HostedShare { volume: volume.id.to_string(), owner: owner.to_string(), standbys })
}

fn server(view: &SystemView, sds: &Sds) -> Daemon {
    let devices = view.devices.iter().filter(|own| own.device.sds == sds.id).map(|own| Device {
        id: own.device.id.to_string(),
        path: own.device.path.clone(),
        is_working: own.device.state == DeviceState::Adding
            || own.problem.is_none() && own.device.opened_by == sds.incarnation,
        is_leaving: own.device.state == DeviceState::Removing,
    });
    Daemon {
        program: Role::Server.program(),
        id: sds.id.to_string(),
        name: sds.name.clone(),
        is_connected: sds.connected,
        addresses: sds.addresses.clone(),
        is_in_maintenance: sds.maintenance.is_some(),
        fault_set: view.fault_sets.iter().find(|set| Some(set.id) == sds.fault_set).map(|set| set.name.clone()),
        zone: zone_name(view, sds.zone),
        devices: devices.collect(),
        ..Daemon::default()
    }
}
