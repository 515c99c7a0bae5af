//! The gateway: ScaleIO's REST API and the console over HTTPS, served by every member.
//!
//! A login is decided by this member, from its own state; everything else is passed on to whoever leads, under an id by which
//! it takes effect once however often it is asked. What paths, fields and answers mean is in `mdm-gateway`.

mod certificate;
mod console;
mod forms;
mod http;
mod manual;
mod sent;
mod sessions;

use std::sync::Arc;
use std::time::Duration;

use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef, Query, QueryAnswer, SystemView};
use mdm_api::control::{Account, Request, RequestError, Response};
use mdm_api::event::EventFilter;
use mdm_api::ids::MdmId;
use mdm_api::model::{User, UserRole};
use mdm_api::verbs::AccountChange;
use mdm_client::{ClientError, MdmClient, SystemCache};
use mdm_gateway::{API_VERSION, Change, Credentials, Fields, Kind, Method, Plan, Refusal, Route, Site, made, plan};
use mdm_view::managers;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use crate::event_loop::Input;
use crate::history::Recorder;
use crate::password;
use crate::visitor;
use sessions::Sessions;

pub(crate) use certificate::{Source, keep as keep_certificate};
pub(crate) use http::serve;

/// How long a question may take, which waits for nothing but a leader: several elections.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change may take: longer than any answer of the leader waits.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(150);

/// How long the leader is waited for before this member is asked whether there can be one, and how often it is asked before a change.
const MAJORITY_PAUSE: Duration = Duration::from_secs(1);
const MAJORITY_TRIES: usize = 4;

/// What all connections share.
pub(crate) struct Gateway {
    /// This member.
    own: MdmId,
    /// To this member.
    inbox: mpsc::Sender<Input>,
    /// The connection to the leader.
    client: MdmClient,
    sessions: Sessions,
    sent: sent::SentForms<forms::Outcome>,
    cache: SystemCache,
    recorder: Arc<Recorder>,
    /// The certificate of the system's authority.
    authority: watch::Receiver<String>,
}

/// A request, read.
struct Asked {
    /// The IP address that it comes from.
    address: String,
    method: Method,
    path: String,
    /// What follows the path's question mark.
    query: String,
    credentials: Option<Credentials>,
    /// The token that a browser has kept.
    cookie: Option<String>,
    /// All its cookies.
    cookies: String,
    /// A browser says that a page of another origin had it asked.
    is_from_elsewhere: bool,
    body: Vec<u8>,
}

/// An answer that is none of a refusal.
enum Answer {
    Json(Value),
    Text(String),
    /// Done, and nothing to say: status 204.
    Empty,
}

/// Somebody who has logged in.
#[derive(Clone)]
struct Session {
    token: String,
    address: String,
    role: UserRole,
    account: Account,
}

impl Gateway {
    pub(crate) fn new(
        own: MdmId,
        inbox: mpsc::Sender<Input>,
        client: MdmClient,
        recorder: Arc<Recorder>,
        authority: watch::Receiver<String>,
    ) -> Arc<Self> {
        Arc::new(Self {
            own,
            inbox,
            client,
            sessions: Sessions::default(),
            sent: Default::default(),
            cache: SystemCache::default(),
            recorder,
            authority,
        })
    }

    /// Responds to a request. `is_known`: called once the caller is authenticated.
    async fn answer(&self, asked: Asked, is_known: impl FnOnce()) -> Result<Answer, Refusal> {
        let Asked { address, method, path, credentials, body, .. } = asked;
        let route = Route::of(method, &path)?;
        match (&route, credentials) {
            (Route::Version, _) => Ok(Answer::Json(API_VERSION.into())),
            (Route::Authority, _) => Ok(Answer::Text(self.authority.borrow().clone())),
            (Route::Login, Some(Credentials::Basic { user, secret })) => {
                let token = self.login(address, user, secret).await?;
                is_known();
                Ok(Answer::Json(token.into()))
            }
            (Route::TokenLogin, _) => {
                let fields = Fields::read(&body)?;
                let text = |name: &str| fields.text(name).unwrap_or_default();
                let token = self.login(address, text("username"), text("password")).await?;
                is_known();
                Ok(Answer::Json(json!({
                    "access_token": token,
                    "refresh_token": token,
                    "expires_in": mdm_node::SESSION_IDLE_S,
                    "scope": "openid profile email",
                    "token_type": "Bearer",
                })))
            }
            (_, Some(credentials)) => {
                let is_logout = matches!(route, Route::Logout | Route::TokenLogout);
                let session = self.enter(address, credentials.token(), is_logout).await?;
                is_known();
                match route {
                    Route::Logout | Route::TokenLogout => {
                        self.logout(&session, credentials.token()).await?;
                        Ok(if route == Route::Logout { Answer::Json(json!({})) } else { Answer::Empty })
                    }
                    route => self.perform(&session, route, &Fields::read(&body)?).await.map(Answer::Json),
                }
            }
            (_, None) => Err(Refusal::unauthorized()),
        }
    }

    async fn login(&self, address: String, user: String, password: String) -> Result<String, Refusal> {
        match *visitor::ask(&self.inbox, address, [Request::Login { user, password }]).await.map_err(refused)? {
            Response::LoggedIn { token, .. } => Ok(token),
            _ => Err(unexpected()),
        }
    }

    /// Checks a token here, so that nobody without one reaches the leader. `is_logout`: all that is wanted is to end its session.
    async fn enter(&self, address: String, shown: &str, is_logout: bool) -> Result<Session, Refusal> {
        let token = self.sessions.newest(shown, is_logout).ok_or_else(Refusal::unauthorized)?;
        match *visitor::ask(&self.inbox, address.clone(), [Request::Resume { token }]).await.map_err(refused)? {
            Response::LoggedIn { token, role, account, .. } => {
                self.sessions.renewed(shown, &token);
                Ok(Session { token, address, role, account: account.unwrap_or_default() })
            }
            _ => Err(unexpected()),
        }
    }

    /// Ends a session: here at once, and everywhere as long as few are ended. Refused if the other members could not be told.
    async fn logout(&self, session: &Session, shown: &str) -> Result<(), Refusal> {
        if !self.sessions.end(shown) {
            return Ok(());
        }
        let told = self.led(session, self.pass_on(session, Request::Logout, QUERY_TIMEOUT)).await;
        // One that is not valid any more has ended everywhere.
        let Err(refusal) = told.map(drop).or_else(|refusal| if refusal.status == 401 { Ok(()) } else { Err(refusal) })
        else {
            return Ok(());
        };
        tracing::info!(reason = refusal.message, "a session was ended at this metadata manager only");
        self.sessions.untold(shown, &session.token);
        let reason = if refusal.detail.is_empty() { refusal.message } else { refusal.detail };
        let minutes = mdm_node::SESSION_IDLE_S / 60;
        Err(unavailable(format!(
            "Logged out at this metadata manager only; elsewhere the session ends after {minutes} minutes without use. Log out \
             again to end it now. Reason: {reason}"
        )))
    }

    /// Sends a request to the leader on behalf of a session.
    async fn ask(&self, session: &Session, request: Request, timeout: Duration) -> Result<Response, Refusal> {
        self.pass_on(session, request, timeout).await.map_err(unanswered)
    }

    async fn pass_on(&self, session: &Session, request: Request, timeout: Duration) -> Result<Response, ClientError> {
        let (token, address) = (session.token.clone(), session.address.clone());
        self.client.request(Request::OnBehalf { token, address, request: Box::new(request) }, timeout).await
    }

    /// Which metadata managers are missing where there are too few of them to change anything, as far as this member hears.
    async fn missing_managers(&self, session: &Session) -> Option<String> {
        let questions = [Request::Resume { token: session.token.clone() }, Request::Query(Query::Cluster)];
        match *visitor::ask(&self.inbox, session.address.clone(), questions).await.ok()? {
            Response::Query(QueryAnswer::Cluster(cluster)) => {
                managers::missing_under(&daemon::cli::launcher(), &cluster)
            }
            _ => None,
        }
    }

    /// The system as accounts with the session's project, or without one, have seen it last.
    async fn last_view(&self, session: &Session) -> Option<Arc<SystemView>> {
        let questions = [Request::Resume { token: session.token.clone() }, Request::Query(Query::Scope)];
        match *visitor::ask(&self.inbox, session.address.clone(), questions).await.ok()? {
            Response::Query(QueryAnswer::Scope(scope)) => self.cache.last_of(&scope),
            _ => None,
        }
    }

    /// A query to the leader. It is abandoned as soon as it is clear that no leader can be elected.
    async fn led<T>(
        &self,
        session: &Session,
        asking: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, Refusal> {
        let missing = async {
            loop {
                tokio::time::sleep(MAJORITY_PAUSE).await;
                if let Some(missing) = self.missing_managers(session).await {
                    return missing;
                }
            }
        };
        tokio::select! {
            answer = asking => answer.map_err(unanswered),
            missing = missing => Err(unavailable(missing)),
        }
    }

    /// Refuses a change that nobody could carry out: it would wait, and might still take effect after it was given up.
    async fn demand_majority(&self, session: &Session) -> Result<(), Refusal> {
        for tries_left in (0..MAJORITY_TRIES).rev() {
            match self.missing_managers(session).await {
                None => return Ok(()),
                Some(missing) if tries_left == 0 => return Err(unavailable(missing)),
                Some(_) => tokio::time::sleep(MAJORITY_PAUSE).await,
            }
        }
        Ok(())
    }

    async fn perform(&self, session: &Session, route: Route, fields: &Fields) -> Result<Value, Refusal> {
        if route == Route::Events {
            let query = Request::Query(Query::Events(EventFilter::default()));
            return match self.ask(session, query, QUERY_TIMEOUT).await? {
                Response::Query(QueryAnswer::Events(events)) => Ok(mdm_gateway::events(&events)),
                _ => Err(unexpected()),
            };
        }
        let (kind, id, action) = match &route {
            Route::Create(kind) => (*kind, None, ""),
            Route::Act(kind, id, action) if !mdm_gateway::is_question(*kind, action) => (*kind, *id, action.as_str()),
            _ => return self.look(session, route, fields).await,
        };
        if let (Kind::SnapshotPolicy, Some(id)) = (kind, id) {
            // The managers would also accept a backup policy, which this API does not have.
            let view =
                self.led(session, self.cache.fetch(|request| self.pass_on(session, request, QUERY_TIMEOUT))).await?;
            Site::new(&view, &[]).show(kind, id)?;
        }
        match plan(kind, id, action, fields)? {
            Plan::Nothing => Ok(json!({})),
            Plan::Change { change, is_new } => {
                let command = match change {
                    Change::Command(command) => command,
                    Change::Account { change, password } => with_password(change, password).await?,
                };
                let mut answer = made(&self.change(session, command).await?, is_new);
                if let Some(note) = mdm_gateway::note(action, fields) {
                    answer["details"] = note.into();
                }
                Ok(answer)
            }
            Plan::Remove(family) => {
                let ask = |request| self.pass_on(session, request, QUERY_TIMEOUT);
                let view = self.led(session, self.cache.fetch(ask)).await?;
                let volumes = Site::new(&view, &[]).volumes_of(family);
                for volume in &volumes {
                    self.change(
                        session,
                        AdminCommand::RemoveVolume { volume: ObjectRef(volume.to_string()), only_snapshot: false },
                    )
                    .await?;
                }
                Ok(json!({ "numberOfVolumes": volumes.len() }))
            }
        }
    }

    /// Makes a change.
    async fn change(&self, session: &Session, command: AdminCommand) -> Result<CommandAnswer, Refusal> {
        self.demand_majority(session).await?;
        self.change_as(session, random()?, command).await.map_err(unanswered)
    }

    /// The same under an id by which it takes effect once.
    async fn change_as(
        &self,
        session: &Session,
        id: u128,
        command: AdminCommand,
    ) -> Result<CommandAnswer, ClientError> {
        // Zero is no id.
        match self.pass_on(session, Request::Admin { request_id: id.max(1), command }, CHANGE_TIMEOUT).await? {
            Response::Command(answer) => Ok(answer),
            _ => Err(ClientError::Unavailable(unexpected().message)),
        }
    }

    /// Answers from the system as it is now.
    async fn look(&self, session: &Session, route: Route, fields: &Fields) -> Result<Value, Refusal> {
        let ask = |request| self.pass_on(session, request, QUERY_TIMEOUT);
        let view = self.led(session, self.cache.fetch(ask)).await?;
        let users = if route.is_about_users() { self.users(session).await? } else { Vec::new() };
        // Thousands of volumes take a while to write down.
        let fields = fields.clone();
        let written =
            tokio::task::spawn_blocking(move || mdm_gateway::look(&Site::new(&view, &users), &route, &fields));
        written.await.map_err(|error| Refusal::unsupported(format!("the answer cannot be written: {error}")))?
    }

    async fn users(&self, session: &Session) -> Result<Vec<User>, Refusal> {
        match self.ask(session, Request::Query(Query::Users), QUERY_TIMEOUT).await? {
            Response::Query(QueryAnswer::Users(users)) => Ok(users),
            _ => Err(unexpected()),
        }
    }
}

fn random() -> Result<u128, Refusal> {
    let bytes = mdm_net::clock::random()
        .map_err(|error| Refusal::unsupported(format!("cannot get random numbers: {error}")))?;
    Ok(u128::from_le_bytes(bytes))
}

/// Hashes the password of an account that is made or changed.
async fn with_password(change: AccountChange, password: String) -> Result<AdminCommand, Refusal> {
    password::demand_strong(&password).map_err(|error| Refusal::malformed(error.to_string()))?;
    let hashed = tokio::task::spawn_blocking(move || password::hash(&password)).await;
    let failed = |error: String| Refusal::unsupported(format!("cannot hash the password: {error}"));
    let password_hash =
        hashed.map_err(|error| failed(error.to_string()))?.map_err(|error| failed(error.to_string()))?;
    Ok(change.command(password_hash))
}

/// The leader's refusal, or none found.
fn unanswered(error: ClientError) -> Refusal {
    match error {
        ClientError::Refused(error) => error.into(),
        ClientError::Unavailable(text) => unavailable(text),
    }
}

fn unavailable(text: String) -> Refusal {
    Refusal { status: 503, ..Refusal::malformed(text) }
}

/// This member's refusal.
fn refused(error: RequestError) -> Refusal {
    match error {
        RequestError::Refused(error) => error.into(),
        // A new member that has not received the state yet.
        RequestError::NotLeader(_) => Refusal {
            status: 503,
            ..Refusal::malformed("This metadata manager has not received the system's configuration yet")
        },
    }
}

/// An answer that does not fit its request; what it says may be a secret.
fn unexpected() -> Refusal {
    Refusal::unsupported("Unexpected response from the metadata manager")
}
