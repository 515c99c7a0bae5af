//! Requests to the leader, whoever that is at the moment.
//!
//! One task owns the connection and everything in flight on it. When the connection breaks or the member does not lead, the
//! task moves on and asks again: changing requests carry an id under which they take effect once, so asking twice is safe.

use std::collections::BTreeMap;
use std::future::{Future, pending};
use std::pin::Pin;
use std::time::Duration;

use mdm_api::command::QueryAnswer;
use mdm_api::control::{self, ControlMessage, MdmAddress, Request, RequestError, Response};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::frame::FrameKind;
use mdm_api::ids::MdmId;
use mdm_api::limits::SDS_FRAME_BYTES_MAX;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::connection::{ConnectError, Connection, Connector, FramedWriter};
use super::follow::Members;
use super::outage::{Backoff, PAUSE_MIN};
use mdm_net::search::first_answer;

/// Requests that wait in this process at the most; more wait in their callers.
const QUEUE: usize = 256;
/// A member that has not answered for so long is left, if another one is said to lead: it may be cut off, and no connection
/// says so for seconds. If nobody has said so, the others are asked; again after twice as long each time, for a leader may
/// have its reasons.
const UNANSWERED: Duration = Duration::from_millis(300);
/// How often that is checked.
const PROBE_PERIOD: Duration = Duration::from_millis(100);
/// The token of a session that is in use is sent again so often: it ends where nobody sees that it is used.
const SHOW: Duration = Duration::from_secs(600);
const NO_LEADER: &str = "no leader is known yet";

/// Why a request has no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// The system said no.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// Nobody answered in time; the text is the last reason.
    #[error(
        "no metadata manager responded in time ({0}): check the addresses, and that more than half of the MDMs are running"
    )]
    Unavailable(String),
}

struct Job {
    request: Request,
    deadline: Instant,
    answer: oneshot::Sender<Result<Response, ClientError>>,
}

/// A handle to the request task; cheap to clone. The task ends when all handles are gone.
#[derive(Clone)]
pub struct MdmClient {
    jobs: mpsc::Sender<Job>,
    token: watch::Receiver<Option<String>>,
}

impl MdmClient {
    /// Starts the task. `token`: the session token that a tool's connections resume with.
    pub fn start(connector: Connector, members: Members, token: Option<String>) -> Self {
        let (jobs, queue) = mpsc::channel(QUEUE);
        let (token, renewed) = watch::channel(token);
        tokio::spawn(
            RequestTask {
                connector,
                members,
                token,
                queue,
                last_error: String::from("not tried"),
                hint: None,
                renewals: 0,
                backoff: Backoff::default(),
            }
            .run(),
        );
        Self { jobs, token: renewed }
    }

    /// The session's newest token: the one to go on with in another process.
    pub fn token(&self) -> Option<String> {
        self.token.borrow().clone()
    }

    /// Asks, and waits for the answer for at most `timeout`.
    pub async fn request(&self, request: Request, timeout: Duration) -> Result<Response, ClientError> {
        let (answer, answered) = oneshot::channel();
        let gone = || ClientError::Unavailable("the client has stopped".to_owned());
        let job = Job { request, deadline: Instant::now() + timeout, answer };
        self.jobs.send(job).await.map_err(|_| gone())?;
        answered.await.map_err(|_| gone())?
    }
}

struct RequestTask {
    connector: Connector,
    members: Members,
    token: watch::Sender<Option<String>>,
    queue: mpsc::Receiver<Job>,
    last_error: String,
    hint: Option<MdmAddress>,
    /// The connector's count of renewals before the last call of a member.
    renewals: u64,
    backoff: Backoff,
}

/// The answer of a member that was called.
enum Called {
    Connected(Box<Connection>),
    Refused(CommandError),
}

type Probe = Pin<Box<dyn Future<Output = Option<MdmAddress>> + Send>>;

enum Ended {
    /// The connection is of no use any more.
    Moved,
    /// All handles are gone.
    Finished,
}

impl RequestTask {
    async fn run(mut self) {
        let mut waiting: Vec<Job> = Vec::new();
        let mut turn = 0;
        loop {
            if waiting.is_empty() {
                match self.queue.recv().await {
                    Some(job) => waiting.push(job),
                    None => return,
                }
            }
            let hinted = self.hint.take().map(|hint| hint.address);
            let candidates = self.candidates(hinted.clone(), turn);
            self.renewals = self.connector.renewals();
            match call(&self.connector, &candidates).await {
                None => self.last_error = "no address of a metadata manager is known".to_owned(),
                Some(Err(error)) => self.last_error = error.to_string(),
                Some(Ok((0, Called::Refused(error)))) if hinted.is_some() => self.last_error = error.to_string(),
                Some(Ok((_, Called::Refused(error)))) if self.is_outdated(&error) => {
                    self.last_error = error.to_string()
                }
                Some(Ok((_, Called::Refused(error)))) => {
                    // A clear no of one member is everybody's: the same system, role and certificate.
                    for job in waiting.drain(..) {
                        let _ = job.answer.send(Err(ClientError::Refused(error.clone())));
                    }
                    continue;
                }
                Some(Ok((place, Called::Connected(connection)))) => {
                    let is_hinted = place == 0 && hinted.is_some();
                    let leader = connection.leader.clone().filter(|leader| leader.id != connection.mdm && !is_hinted);
                    match leader {
                        // The others have yet to find out.
                        Some(leader) if hinted.as_ref() == Some(&leader.address) => {
                            self.last_error = "the MDM reported as leader does not respond".to_owned();
                        }
                        Some(leader) => {
                            self.hint = Some(leader);
                            continue;
                        }
                        None => {
                            tracing::debug!(mdm = %connection.mdm, jobs = waiting.len(), "asking");
                            let address = candidates.get(place).map(String::as_str).unwrap_or_default();
                            if let Ended::Finished = self.serve(*connection, address, &mut waiting).await {
                                return;
                            }
                        }
                    }
                }
            }
            if self.hint.is_none() {
                turn += 1;
                self.pause(&mut waiting).await;
            }
        }
    }

    /// True if the refusal may be for a certificate that was renewed meanwhile. A new connection shows the new one.
    fn is_outdated(&self, refusal: &CommandError) -> bool {
        matches!(refusal.code, ErrorCode::PermissionDenied | ErrorCode::Unavailable)
            && self.renewals != self.connector.renewals()
    }

    /// Addresses to try: the reported leader, then all other members in turn.
    fn candidates(&self, hinted: Option<String>, turn: usize) -> Vec<String> {
        let mut all = self.members.to_call(turn);
        if let Some(hinted) = hinted {
            all.retain(|address| *address != hinted);
            all.insert(0, hinted);
        }
        all
    }

    /// Waits before the next attempt. News of a leader ends the pause, and requests still fail at their deadlines.
    async fn pause(&mut self, waiting: &mut Vec<Job>) {
        let (now, changes) = (Instant::now(), self.members.leader_changes());
        let end = now + self.backoff.failed(now.into_std());
        while Instant::now() < end && self.members.leader_changes() == changes {
            sleep_until(end.min(Instant::now() + PAUSE_MIN)).await;
            self.expire_waiting(waiting);
        }
    }

    /// Takes new requests, and gives up those that are past their deadline.
    fn expire_waiting(&mut self, waiting: &mut Vec<Job>) {
        while waiting.len() < QUEUE
            && let Ok(job) = self.queue.try_recv()
        {
            waiting.push(job);
        }
        let now = Instant::now();
        let (late, rest) = std::mem::take(waiting).into_iter().partition(|job| job.deadline <= now);
        *waiting = rest;
        let late: Vec<Job> = late;
        for job in late {
            let _ = job.answer.send(Err(ClientError::Unavailable(self.last_error.clone())));
        }
    }

    async fn serve(&mut self, connection: Connection, address: &str, waiting: &mut Vec<Job>) -> Ended {
        let Connection { mut reader, mut writer, mdm, .. } = connection;
        let (arrivals, mut arrived) = mpsc::channel(QUEUE);
        let reading = tokio::spawn(async move {
            loop {
                let message = reader.next().await;
                let last = !matches!(message, Ok(Some(_)));
                if arrivals.send(message).await.is_err() || last {
                    return;
                }
            }
        });
        let mut in_flight = BTreeMap::new();
        let ended = self.exchange((mdm, address), &mut writer, &mut arrived, waiting, &mut in_flight).await;
        reading.abort();
        waiting.extend(in_flight.into_values());
        ended
    }

    async fn exchange<W: tokio::io::AsyncWrite + Unpin>(
        &mut self,
        (mdm, address): (MdmId, &str),
        writer: &mut FramedWriter<W>,
        arrived: &mut mpsc::Receiver<std::io::Result<Option<ControlMessage>>>,
        waiting: &mut Vec<Job>,
        in_flight: &mut BTreeMap<u64, Job>,
    ) -> Ended {
        let mut next_id = 1;
        // When something was last sent while nothing was under way, or heard.
        let mut last_activity = Instant::now();
        let (mut probe, mut probe_after): (Option<Probe>, _) = (None, UNANSWERED);
        let changes = self.members.leader_changes();
        // Goes on by itself: requests that come one after the other must not put the check off.
        let mut probe_ticks = interval(PROBE_PERIOD);
        probe_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut shown: Option<Instant> = None;
        loop {
            if shown.is_none_or(|at| !waiting.is_empty() && at.elapsed() >= SHOW) {
                if self.show_token(writer).await.is_err() {
                    return Ended::Moved;
                }
                shown = Some(Instant::now());
            }
            if in_flight.is_empty() {
                (last_activity, probe, probe_after) = (Instant::now(), None, UNANSWERED);
            }
            let mut jobs = std::mem::take(waiting).into_iter();
            while let Some(job) = jobs.next() {
                let message = ControlMessage::Request { id: next_id, request: Box::new(job.request.clone()) };
                let most = if job.request.is_of_replicator() {
                    SDS_FRAME_BYTES_MAX
                } else {
                    self.connector.role().message_bytes_max()
                };
                let message = control::encode(&message);
                // Sending an oversized request would close the connection at every retry, and fail the other requests on it too.
                if message.len() > most {
                    let _ = job.answer.send(Err(ClientError::Refused(too_long(message.len(), most))));
                    continue;
                }
                in_flight.insert(next_id, job);
                next_id += 1;
                if self.send(writer, &message).await.is_err() {
                    waiting.extend(jobs);
                    self.turn_to(mdm, self.members.leader());
                    return Ended::Moved;
                }
            }
            let soonest = in_flight.values().map(|job| job.deadline).min();
            let wake = soonest.unwrap_or_else(|| Instant::now() + Duration::from_secs(3600));
            tokio::select! {
                job = self.queue.recv(), if in_flight.len() < QUEUE => match job {
                    Some(job) => {
                        waiting.push(job);
                        // Heard while nothing was asked here: this member need not be found silent first.
                        let is_new = in_flight.is_empty() && self.members.leader_changes() != changes;
                        if is_new && self.turn_to(mdm, self.members.leader()) {
                            return Ended::Moved;
                        }
                    }
                    None if in_flight.is_empty() => return Ended::Finished,
                    None => {}
                },
                message = arrived.recv() => {
                    (last_activity, probe, probe_after) = (Instant::now(), None, UNANSWERED);
                    if self.take(message, in_flight, waiting).is_err() {
                        return Ended::Moved;
                    }
                }
                _ = probe_ticks.tick(), if !in_flight.is_empty() => {
                    if last_activity.elapsed() >= UNANSWERED && self.turn_to(mdm, self.members.leader()) {
                        return Ended::Moved;
                    }
                    if probe.is_none() && last_activity.elapsed() >= probe_after {
                        probe = Some(self.probe(address));
                    }
                }
                leader = found(&mut probe) => {
                    (probe, probe_after) = (None, 2 * last_activity.elapsed());
                    if self.turn_to(mdm, leader) {
                        return Ended::Moved;
                    }
                }
                () = sleep_until(wake), if soonest.is_some() => self.expire(in_flight),
            }
        }
    }

    /// Sends the token of the session to act in.
    async fn show_token<W: tokio::io::AsyncWrite + Unpin>(&mut self, writer: &mut FramedWriter<W>) -> Result<(), ()> {
        let Some(token) = self.token.borrow().clone() else { return Ok(()) };
        let resume = ControlMessage::Request { id: 0, request: Box::new(Request::Resume { token }) };
        self.send(writer, &control::encode(&resume)).await
    }

    /// Goes to that member next, if it is another one than `mdm`.
    fn turn_to(&mut self, mdm: MdmId, leader: Option<MdmAddress>) -> bool {
        let Some(leader) = leader.filter(|leader| leader.id != mdm) else { return false };
        self.last_error = "the last known leader does not respond".to_owned();
        self.hint = Some(leader);
        true
    }

    /// Asks the members that are not at `address` who leads.
    fn probe(&self, address: &str) -> Probe {
        let mut others = self.members.to_call(0);
        others.retain(|other| other != address);
        let connector = self.connector.clone();
        Box::pin(async move {
            match call(&connector, &others).await {
                Some(Ok((_, Called::Connected(connection)))) => connection.leader,
                _ => None,
            }
        })
    }

    /// `Err`: the connection is unusable. Writes to a member that is cut off block once the kernel's buffer is full; without the timeout
    /// this task would stall.
    async fn send<W: tokio::io::AsyncWrite + Unpin>(
        &mut self,
        writer: &mut FramedWriter<W>,
        message: &[u8],
    ) -> Result<(), ()> {
        let sent = tokio::time::timeout(UNANSWERED, writer.send_frame(FrameKind::Control, message)).await;
        let sent = sent.unwrap_or_else(|late| Err(late.into()));
        sent.map_err(|error| self.last_error = format!("cannot send the request: {error}"))
    }

    /// One arrival. `Err`: move on to another member.
    fn take(
        &mut self,
        message: Option<std::io::Result<Option<ControlMessage>>>,
        in_flight: &mut BTreeMap<u64, Job>,
        waiting: &mut Vec<Job>,
    ) -> Result<(), ()> {
        match message {
            Some(Ok(Some(ControlMessage::Response { id: 0, result: Err(RequestError::Refused(error)) }))) => {
                // The session is not valid any more: everything that relied on it is refused.
                for (_, job) in std::mem::take(in_flight) {
                    let _ = job.answer.send(Err(ClientError::Refused(error.clone())));
                }
                self.last_error = error.to_string();
                Err(())
            }
            Some(Ok(Some(ControlMessage::Response { id: 0, result: Ok(response) }))) => {
                if let Response::LoggedIn { token, .. } = *response {
                    self.token.send_replace(Some(token));
                }
                Ok(())
            }
            Some(Ok(Some(ControlMessage::Response { id, result }))) => {
                let Some(job) = in_flight.remove(&id) else { return Ok(()) };
                if result.is_ok() {
                    self.backoff = Backoff::default();
                }
                match result {
                    // This member may be cut off from a majority that has a leader. The next request tries another.
                    Ok(response) if names_no_leader(&response) => {
                        self.last_error = NO_LEADER.to_owned();
                        drop(job.answer.send(Ok(*response)));
                        return Err(());
                    }
                    Ok(response) => drop(job.answer.send(Ok(*response))),
                    Err(RequestError::Refused(error)) if self.is_outdated(&error) => {
                        self.last_error = error.to_string();
                        waiting.push(job);
                        return Err(());
                    }
                    Err(RequestError::Refused(error)) => drop(job.answer.send(Err(ClientError::Refused(error)))),
                    Err(RequestError::NotLeader(leader)) => {
                        self.last_error = NO_LEADER.to_owned();
                        self.hint = leader;
                        waiting.push(job);
                        return Err(());
                    }
                }
                Ok(())
            }
            Some(Ok(Some(_))) => Ok(()),
            Some(Ok(None)) | None => {
                self.last_error = "the connection was closed".to_owned();
                Err(())
            }
            Some(Err(error)) => {
                self.last_error = error.to_string();
                Err(())
            }
        }
    }

    fn expire(&mut self, in_flight: &mut BTreeMap<u64, Job>) {
        let now = Instant::now();
        let late: Vec<u64> = in_flight.iter().filter(|(_, job)| job.deadline <= now).map(|(id, _)| *id).collect();
        for id in late {
            if let Some(job) = in_flight.remove(&id) {
                let text = "connected, but the request was not answered".to_owned();
                let _ = job.answer.send(Err(ClientError::Unavailable(text)));
            }
        }
    }
}

fn names_no_leader(response: &Response) -> bool {
    matches!(response, Response::Query(QueryAnswer::Cluster(cluster)) if cluster.leader.is_none())
}

fn too_long(bytes: usize, most: usize) -> CommandError {
    let message = format!("The request has {bytes} bytes; metadata managers accept at most {most}");
    CommandError::new(ErrorCode::InvalidArgument, message, "shorten the names and texts in it")
}

/// Calls members until one answers; no is an answer too.
async fn call(connector: &Connector, addresses: &[String]) -> Option<Result<(usize, Called), ConnectError>> {
    let calling = first_answer(addresses, |address| {
        let connector = connector.clone();
        async move {
            match connector.connect(&address).await {
                Ok(connection) => Ok(Called::Connected(Box::new(connection))),
                // One that has yet to hear of this caller: the others may have.
                Err(ConnectError::Refused { error, .. }) if error.code != ErrorCode::Unavailable => {
                    Ok(Called::Refused(error))
                }
                Err(error) => Err(error),
            }
        }
    });
    calling.await
}

/// The result of the probe that is under way; for ever, if none is.
async fn found(probe: &mut Option<Probe>) -> Option<MdmAddress> {
    match probe {
        Some(probe) => probe.await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio_rustls::rustls::{ClientConfig, RootCertStore};

    use super::*;
    use mdm_api::command::Query;
    use mdm_api::control::PeerRole;

    /// One that has nobody to call, and what hands it its jobs.
    fn task(members: Members) -> (RequestTask, mpsc::Sender<Job>) {
        let (jobs, queue) = mpsc::channel(QUEUE);
        let provider = crate::pki::provider();
        let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls.unwrap().with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let connector = Connector::new(Arc::new(tls), PeerRole::Tool, None);
        (
            RequestTask {
                connector,
                members,
                token: watch::Sender::new(None),
                queue,
                last_error: String::new(),
                hint: None,
                renewals: 0,
                backoff: Backoff::default(),
            },
            jobs,
        )
    }

    fn job() -> Job {
        let deadline = Instant::now() + Duration::from_secs(3);
        Job { request: Request::Query(Query::System), deadline, answer: oneshot::channel().0 }
    }

    /// What is asked of a member that never answers, which takes what `writer` takes; what hint the exchange left, if it
    /// ended, and how many requests are to be asked again.
    async fn ask_the_silent<W: tokio::io::AsyncWrite + Unpin>(
        members: Members,
        writer: W,
        mut waiting: Vec<Job>,
    ) -> (Option<Option<MdmAddress>>, usize) {
        let (mut task, _jobs) = task(members);
        let (_arrivals, mut arrived) = mpsc::channel(1);
        let (mut in_flight, mut writer) = (BTreeMap::new(), FramedWriter::new(writer));
        let exchange = task.exchange(SILENT, &mut writer, &mut arrived, &mut waiting, &mut in_flight);
        let moved = tokio::time::timeout(Duration::from_secs(1), exchange).await;
        (moved.is_ok().then_some(task.hint), in_flight.len() + waiting.len())
    }

    const SILENT: (MdmId, &str) = (MdmId(1), "127.0.0.1:1");

    fn two_members() -> (Members, [MdmAddress; 2]) {
        let members = Members::default();
        let addresses = [1, 2].map(|id| MdmAddress { id: MdmId(id), address: format!("127.0.0.1:{id}") });
        members.replace(&addresses);
        (members, addresses)
    }

    #[tokio::test]
    async fn the_newest_token_of_a_session_is_the_one_to_go_on_with() {
        let (mut task, _jobs) = task(Members::default());
        let (system, role) = (mdm_api::ids::SystemId(1), mdm_api::model::UserRole::Monitor);
        let renewed = Response::LoggedIn { token: "newer".to_owned(), role, system, account: None };
        let message = ControlMessage::Response { id: 0, result: Ok(Box::new(renewed)) };
        task.take(Some(Ok(Some(message))), &mut BTreeMap::new(), &mut Vec::new()).unwrap();
        assert_eq!(task.token.borrow().as_deref(), Some("newer"));
    }

    #[tokio::test]
    async fn a_request_that_no_manager_would_take_is_refused_at_once_and_the_others_go_on() {
        let (mut task, _jobs) = task(Members::default());
        let (answer, answered) = oneshot::channel();
        let long = Request::Login { user: "x".repeat(60_000), password: String::new() };
        let mut waiting = vec![Job { request: long, answer, ..job() }, job()];
        let (_arrivals, mut arrived) = mpsc::channel(1);
        let (mut in_flight, mut writer) = (BTreeMap::new(), FramedWriter::new(Vec::new()));
        let exchange = task.exchange(SILENT, &mut writer, &mut arrived, &mut waiting, &mut in_flight);
        assert!(tokio::time::timeout(Duration::from_millis(100), exchange).await.is_err(), "the connection stays");
        let Ok(Err(ClientError::Refused(refused))) = answered.await else { panic!("no refusal") };
        assert!(refused.message.contains("at most 16384"), "{refused}");
        assert_eq!(in_flight.len(), 1);
    }

    #[tokio::test]
    async fn a_silent_member_is_left_for_whoever_is_said_to_lead_and_not_without_one() {
        let (members, addresses) = two_members();
        let ask = || ask_the_silent(members.clone(), tokio::io::sink(), vec![job()]);
        assert_eq!(ask().await, (None, 1), "nobody is said to lead");
        members.led_by(MdmId(1));
        assert_eq!(ask().await, (None, 1), "the silent one leads: it has its reasons");
        members.led_by(MdmId(2));
        assert_eq!(ask().await, (Some(Some(addresses[1].clone())), 1));
    }

    // F2: as many requests as fit the kernel's buffers went to a leader that was gone; the rest waited to be written.
    #[tokio::test]
    async fn a_member_that_takes_no_requests_is_left_whoever_leads() {
        let (members, _) = two_members();
        let (ours, _theirs) = tokio::io::duplex(100);
        let waiting = (0..8).map(|_| job()).collect();
        let left = ask_the_silent(members, ours, waiting).await;
        assert_eq!(left, (Some(None), 8), "it is left, nobody is said to lead, and all is asked again");
    }

    #[tokio::test]
    async fn a_member_that_was_deposed_while_nothing_was_asked_is_asked_nothing() {
        let (members, addresses) = two_members();
        members.led_by(MdmId(2)); // Old news, when the connection is made.
        let (mut task, jobs) = task(members.clone());
        let (_arrivals, mut arrived) = mpsc::channel(1);
        let (mut waiting, mut in_flight) = (Vec::new(), BTreeMap::new());
        let mut writer = FramedWriter::new(Vec::new());
        let exchange = task.exchange(SILENT, &mut writer, &mut arrived, &mut waiting, &mut in_flight);
        let news = async {
            tokio::task::yield_now().await;
            members.led_by(MdmId(1));
            members.led_by(MdmId(2));
            jobs.send(job()).await.map_err(drop).unwrap();
        };
        let (ended, ()) = tokio::join!(exchange, news);
        assert!(matches!(ended, Ended::Moved));
        assert_eq!((waiting.len(), in_flight.len()), (1, 0), "the request was not sent");
        assert_eq!(task.hint, Some(addresses[1].clone()));
    }
}
