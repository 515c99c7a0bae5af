//! The session: which system, and as whom. Kept in a file that only its owner can read.

use std::cell::Cell;
use std::io::{BufRead, IsTerminal, Read};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::ArgMatches;
use daemon::files::small_file;
use mdm_api::command::{ClusterView, Query, QueryAnswer};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::SystemId;
use mdm_api::model::UserRole;
use mdm_client::{ClientError, Connector, MdmClient, Members, pki};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::args::{CA, MDM, SESSION};
use crate::managers;

/// How long a person waits for an answer. Longer than any deferred answer of the MDM, but for devices that are formatted.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a question may take, which waits for nothing but a leader: several elections.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it may take that a device is formatted: longer than the metadata managers wait for it.
pub const FORMAT_TIMEOUT: Duration = Duration::from_secs(150);
/// How long a member may take to say who the others are, when nobody has answered.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a login may take.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a logout may take: the session file is gone in any case.
const LOGOUT_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a long command uses the login's session: one that is not used for half an hour ends.
pub const USED_EVERY: Duration = Duration::from_secs(240);

/// There is no session.
#[derive(Debug, thiserror::Error)]
#[error("not logged in: run 'scli login --mdm host:port --ca authority.pem'")]
pub struct NotLoggedIn;

/// What is kept between commands.
#[derive(Clone, Serialize, Deserialize)]
struct Saved {
    /// As named at login.
    mdms: Vec<String>,
    /// Where the members are, as the system last said.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    members: Vec<String>,
    ca_pem: String,
    system: SystemId,
    user: String,
    token: String,
}

impl Saved {
    /// Where to look for the system: as named at login, then wherever else it is.
    fn addresses(&self) -> Vec<String> {
        let others = self.members.iter().filter(|member| !self.mdms.contains(member));
        self.mdms.iter().chain(others).cloned().collect()
    }
}

/// An open session.
pub struct Session {
    /// Asks the leader, in the session of the login.
    client: MdmClient,
    /// The same in the session of a long task, once one has begun.
    task: OnceCell<MdmClient>,
    /// When the login's session was last used.
    used: Cell<Instant>,
    connector: Connector,
    members: Members,
    place: Place,
    saved: Saved,
}

/// Where to look for what.
#[derive(Clone, Debug, Default)]
pub struct Place {
    /// MDM addresses given on the command line or in the environment.
    pub mdms: Vec<String>,
    /// The authority's file.
    pub ca: Option<String>,
    /// The session file.
    pub file: Option<String>,
}

impl Place {
    /// From the command line.
    pub fn of(matches: &ArgMatches) -> Self {
        Self {
            mdms: matches.get_many::<String>(MDM).map(|values| values.cloned().collect()).unwrap_or_default(),
            ca: matches.get_one::<String>(CA).cloned(),
            file: matches.get_one::<String>(SESSION).cloned(),
        }
    }

    /// From the environment alone, for the classic spellings.
    pub fn of_environment(mdms: Vec<String>) -> Self {
        let variable = |name| std::env::var(name).ok();
        let mdms = if mdms.is_empty() {
            variable("ASHLAR_MDM").map(|text| text.split(',').map(str::to_owned).collect()).unwrap_or_default()
        } else {
            mdms
        };
        Self { mdms, ca: variable("ASHLAR_CA"), file: variable("ASHLAR_SESSION") }
    }

    fn path(&self) -> anyhow::Result<PathBuf> {
        if let Some(file) = &self.file {
            return Ok(PathBuf::from(file));
        }
        let home = std::env::var("HOME").context("HOME is not set: name a file with --session")?;
        Ok(PathBuf::from(home).join(".ashlar").join("session.json"))
    }

    fn load(&self) -> anyhow::Result<Option<Saved>> {
        let path = self.path()?;
        match small_file::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .with_context(|| format!("{} is not a session file: remove it and log in again", path.display())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    fn save(&self, saved: &Saved) -> anyhow::Result<()> {
        let path = self.path()?;
        let context = || format!("cannot write {}", path.display());
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent).with_context(context)?;
        }
        daemon::files::write_private(&path, &serde_json::to_vec_pretty(saved)?)
    }

    /// Logs in and keeps the session.
    pub async fn login(&self, user: &str, password: &str) -> anyhow::Result<(UserRole, SystemId)> {
        let earlier = self.load().unwrap_or_default();
        let ca_pem = match (&self.ca, &earlier) {
            (Some(path), _) => small_file::read_to_string(path).with_context(|| format!("cannot read {path}"))?,
            (None, Some(saved)) => saved.ca_pem.clone(),
            (None, None) => {
                bail!("CA certificate missing: copy authority.pem from an MDM's data directory and name it with --ca")
            }
        };
        let (mdms, addresses) = match (&self.mdms, &earlier) {
            (given, Some(saved)) if given.is_empty() => (saved.mdms.clone(), saved.addresses()),
            (given, _) => (given.clone(), given.clone()),
        };
        if mdms.is_empty() {
            bail!("no metadata manager is known: name one with --mdm host:port");
        }
        let tls = pki::client_config(&ca_pem, None).context("the --ca file is not a certificate")?;
        let client = MdmClient::start(Connector::new(tls, PeerRole::Tool, None), Members::new(addresses), None);
        let request = Request::Login { user: user.to_owned(), password: password.to_owned() };
        match client.request(request, LOGIN_TIMEOUT).await? {
            Response::LoggedIn { token, role, system, .. } => {
                let saved = Saved { mdms, members: Vec::new(), ca_pem, system, user: user.to_owned(), token };
                self.save(&saved)?;
                self.start(saved)?.ask(Request::Query(Query::Cluster), QUERY_TIMEOUT).await?;
                Ok((role, system))
            }
            other => bail!("unexpected answer to a login: {other:?}"),
        }
    }

    /// The system of the last login, also if its session has ended.
    pub fn system(&self) -> anyhow::Result<Option<SystemId>> {
        Ok(self.load()?.map(|saved| saved.system))
    }

    /// Opens the session that was kept.
    pub fn open(&self) -> anyhow::Result<Session> {
        let Some(saved) = self.load()? else {
            return Err(NotLoggedIn.into());
        };
        self.start(saved)
    }

    fn start(&self, saved: Saved) -> anyhow::Result<Session> {
        let mdms = if self.mdms.is_empty() { saved.addresses() } else { self.mdms.clone() };
        let tls =
            pki::client_config(&saved.ca_pem, None).context("the session's certificate is damaged: log in again")?;
        let connector = Connector::new(tls, PeerRole::Tool, Some(saved.system));
        let members = Members::new(mdms);
        let client = MdmClient::start(connector.clone(), members.clone(), Some(saved.token.clone()));
        let (task, used) = (OnceCell::new(), Cell::new(Instant::now()));
        Ok(Session { client, task, used, connector, members, place: self.clone(), saved })
    }

    /// Ends the session, here and at every metadata manager. `false`: there was none.
    pub async fn logout(&self) -> anyhow::Result<bool> {
        let session = self.open();
        let was_there = self.forget()?;
        let Ok(session) = session else { return Ok(was_there) };
        match session.client.request(Request::Logout, LOGOUT_TIMEOUT).await {
            Ok(_) => {}
            Err(ClientError::Refused(refused)) if refused.code == ErrorCode::InvalidSession => {}
            Err(error) => eprintln!(
                "scli: logged out here, but no metadata manager confirmed it ({error}); the session expires after 30 minutes without use"
            ),
        }
        Ok(was_there)
    }

    fn forget(&self) -> anyhow::Result<bool> {
        let path = self.path()?;
        match std::fs::remove_file(&path) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error).with_context(|| format!("cannot remove {}", path.display())),
        }
    }
}

impl Session {
    /// Opens the session that the command line means.
    pub fn open(matches: &ArgMatches) -> anyhow::Result<Self> {
        Place::of(matches).open()
    }

    /// The CA certificate of the login.
    pub fn ca_pem(&self) -> &str {
        &self.saved.ca_pem
    }

    /// Carries out what may take days. The login may end before that; a logout, or a new password of the account, ends it.
    pub async fn for_task<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        if let Err(error) = self.begin_task().await {
            match error {
                ClientError::Refused(CommandError { code: ErrorCode::Unavailable | ErrorCode::TooMany, .. }) => {
                    eprintln!(
                        "scli: this command must finish before the session expires, 8 hours after login: {error}"
                    );
                }
                error => return Err(error.into()),
            }
        }
        let done = work.await;
        // One that does not end so expires.
        if let Some(task) = self.task.get()
            && let Err(ClientError::Unavailable(error)) = task.request(Request::Logout, LOGOUT_TIMEOUT).await
        {
            eprintln!("scli: no metadata manager responds any more: {error}");
        }
        done
    }

    /// Keeps the session alive during work that asks the managers nothing for a long time.
    pub async fn kept_during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            let keep = async {
                tokio::time::sleep(USED_EVERY).await;
                // If it is refused, the request after the work says why.
                let _ = self.ask(Request::Query(Query::Cluster), QUERY_TIMEOUT).await;
            };
            tokio::select! {
                done = &mut work => return done,
                () = keep => {}
            }
        }
    }

    async fn begin_task(&self) -> Result<(), ClientError> {
        let begun = self.task.get_or_try_init(|| async {
            match self.client.request(Request::BeginTask, QUERY_TIMEOUT).await? {
                Response::LoggedIn { token, .. } => {
                    Ok(MdmClient::start(self.connector.clone(), self.members.clone(), Some(token)))
                }
                other => Err(ClientError::Unavailable(format!("unexpected answer: {other:?}"))),
            }
        });
        begun.await.map(drop)
    }

    /// After some minutes a command gets a session of its own, whatever it does. That of the login stays in use meanwhile, for the
    /// commands that follow.
    async fn keep(&self) {
        self.used.set(Instant::now());
        // If either is refused, the next request says why.
        if self.begin_task().await.is_ok() {
            let _ = self.client.request(Request::Query(Query::Cluster), QUERY_TIMEOUT).await;
        }
    }

    /// Asks the leader, and keeps what is heard of where the members are.
    pub async fn ask(&self, request: Request, timeout: Duration) -> anyhow::Result<Response> {
        if self.used.get().elapsed() >= USED_EVERY {
            self.keep().await;
        }
        let answer = match self.task.get().unwrap_or(&self.client).request(request, timeout).await {
            Ok(answer) => answer,
            Err(error) => return Err(self.explained(error).await),
        };
        let cluster = match &answer {
            Response::Query(QueryAnswer::System(view) | QueryAnswer::SystemSince { view, .. }) => Some(&view.cluster),
            Response::Query(QueryAnswer::Cluster(cluster)) => Some(cluster),
            _ => None,
        };
        if let Err(error) = self.learn(cluster) {
            eprintln!("scli: cannot update the session file: {error:#}");
        }
        Ok(answer)
    }

    /// A refusal as it is; of silence the reason, as far as a member can tell.
    async fn explained(&self, error: ClientError) -> anyhow::Error {
        if !matches!(error, ClientError::Unavailable(_)) {
            return error.into();
        }
        // Any member answers that, also one without a leader.
        let cluster = match self.client.request(Request::Query(Query::Cluster), CLUSTER_TIMEOUT).await {
            Ok(Response::Query(QueryAnswer::Cluster(cluster))) => Some(cluster),
            _ => None,
        };
        managers::explained(error, cluster.as_ref(), &self.saved.addresses())
    }

    /// Keeps the session's newest token, and where the members are.
    fn learn(&self, cluster: Option<&ClusterView>) -> anyhow::Result<()> {
        let token = self.client.token().unwrap_or_else(|| self.saved.token.clone());
        let members = cluster.map_or_else(
            || self.saved.members.clone(),
            |cluster| cluster.members.iter().map(|member| member.mdm.address.clone()).collect(),
        );
        // An authority that was replaced is trusted no more.
        let ca_pem =
            cluster.and_then(|cluster| cluster.authority_pem.clone()).unwrap_or_else(|| self.saved.ca_pem.clone());
        if members == self.saved.members && token == self.saved.token && ca_pem == self.saved.ca_pem {
            return Ok(());
        }
        match self.place.load()? {
            // Another login or a logout since then stands.
            Some(saved) if saved.token == self.saved.token || saved.token == token => {
                self.place.save(&Saved { members, token, ca_pem, ..saved })
            }
            _ => Ok(()),
        }
    }
}

/// Logs in where the command line says.
pub async fn login(matches: &ArgMatches, user: &str, password: &str) -> anyhow::Result<UserRole> {
    Ok(Place::of(matches).login(user, password).await?.0)
}

/// Ends the session that the command line means.
pub async fn logout(matches: &ArgMatches) -> anyhow::Result<()> {
    Place::of(matches).logout().await?;
    Ok(())
}

/// Reads a password from the terminal without showing it, or a line from a pipe.
pub fn read_password(prompt: &str) -> anyhow::Result<String> {
    let input = std::io::stdin();
    if input.is_terminal() {
        let asked = rpassword::prompt_password(prompt);
        return asked
            .context("cannot read the password from the terminal: send it to the standard input through a pipe");
    }
    let mut line = Vec::new();
    input.lock().take(small_file::BYTES_MAX).read_until(b'\n', &mut line)?;
    small_file::password_in(&line).context("cannot read the password from the standard input")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stored session of the first form.
    const RELEASED: &str = r#"{
  "mdms": [
    "10.0.0.1:6611"
  ],
  "ca_pem": "-----BEGIN CERTIFICATE-----\n",
  "system": 8656382093514568437,
  "user": "admin",
  "token": "t"
}"#;

    #[test]
    fn a_session_of_the_released_version_is_read_and_one_without_members_is_written_like_it() {
        let saved: Saved = serde_json::from_str(RELEASED).unwrap();
        assert_eq!(saved.addresses(), ["10.0.0.1:6611"]);
        assert_eq!(serde_json::to_string_pretty(&saved).unwrap(), RELEASED);
    }

    #[test]
    fn every_member_is_asked_and_first_the_one_that_was_named() {
        let mut saved: Saved = serde_json::from_str(RELEASED).unwrap();
        saved.members = ["10.0.0.3:6611", "10.0.0.1:6611", "10.0.0.2:6611"].map(str::to_owned).to_vec();
        assert_eq!(saved.addresses(), ["10.0.0.1:6611", "10.0.0.3:6611", "10.0.0.2:6611"]);
    }
}
