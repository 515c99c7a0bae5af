//! The metadata manager, as a data client uses it: the map that it follows, and the opening of mappings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mdm_api::command::{CommandAnswer, DaemonCommand};
use mdm_api::control::{Request, Response};
use mdm_api::epoch::Revision;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{Guid, SdcId, VolumeId};
use mdm_api::io::{
    IoCount, IoReport, REASON_BYTES_MAX, REPORT_MS, REPORT_UNSERVED_MAX, REPORT_VOLUMES_MAX, UNSERVED_MAX, Unserved,
    VolumeIo,
};
use mdm_api::latency::{ClientTimes, ReadWrite};
use mdm_api::location::Location;
use mdm_api::map::{ClusterMap, MapDelta, MapView};
use mdm_api::task::{Assignments, RunnerReport, TaskEvent, TaskId, TaskProgress};
use mdm_api::ticket::Credential;
use mdm_api::usage::Latency;
use mdm_client::outage::OnceAMinute;
use mdm_client::pki::Identity;
use mdm_client::tunnel::Tunnels;
use mdm_client::{ClientError, Connector, MdmClient, Members, broadcast, follow};
use sdc_client::runtime::{Answer, Client, Cluster, Opening};
use sdc_client::session::WaitingReports;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

use crate::identity::Membership;
use crate::metrics::Metrics;

/// Timeout of one attempt at a request; then it is retried.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How often the leader is told that this client is there: often enough that a few lost ones mean nothing.
const PRESENT_PAUSE: Duration = Duration::from_secs(1);
/// How long one such request may take.
const PRESENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Before a client that was refused registers again.
const REGISTER_PAUSE: Duration = Duration::from_secs(5);
/// Between two complaints about the same refusal.
const COMPLAINT_PAUSE: Duration = Duration::from_secs(60);

/// A refusal that lasts is logged at once, and then now and again.
#[derive(Debug, Default)]
struct Complaint {
    last_logged: Option<Instant>,
}

impl Complaint {
    fn is_due(&mut self, now: Instant) -> bool {
        let is_due = self.last_logged.is_none_or(|last_logged| now.duration_since(last_logged) >= COMPLAINT_PAUSE);
        if is_due {
            self.last_logged = Some(now);
        }
        is_due
    }

    /// True if something was logged that is not so any more.
    fn is_over(&mut self) -> bool {
        self.last_logged.take().is_some()
    }
}

/// The metadata manager of one system.
pub struct SystemLink {
    client: MdmClient,
    connector: Connector,
    map: watch::Receiver<Arc<ClusterMap>>,
    /// This client's id in the system.
    pub sdc: SdcId,
    /// Where its members are, as last known.
    pub members: Members,
    /// Names this start of the daemon.
    start: u64,
    tunnels: Option<Tunnels>,
}

impl SystemLink {
    /// Reaches the system that this host has joined, and follows its map. Its certificate is renewed in time, and kept where
    /// the membership is. Must run inside a tokio runtime.
    pub fn connect(membership: &Membership) -> anyhow::Result<Self> {
        Self::connect_or_at(membership, Vec::new())
    }

    /// The same. `managers`: where its members are if none answers where it was last known.
    pub fn connect_or_at(membership: &Membership, managers: Vec<String>) -> anyhow::Result<Self> {
        let members = Members::or_at(membership.members.clone(), managers);
        let (client, connector) = membership.connect(&members)?;
        Self::with_view(client, connector, members, MapView::Sdc(membership.sdc), membership.sdc)
    }

    /// For any daemon that opens volumes. `sdc` is the name under which data servers know it.
    pub fn with_view(
        client: MdmClient,
        connector: Connector,
        members: Members,
        view: MapView,
        sdc: SdcId,
    ) -> anyhow::Result<Self> {
        let shown = connector.clone();
        let deltas = follow(connector.clone(), members.clone(), view, Revision(0));
        let mut random = [0; 8];
        getrandom::fill(&mut random)?;
        let mut link = Self::start(client, connector, members, sdc, u64::from_le_bytes(random), deltas);
        link.tunnels = Some(Tunnels::new(move || shown.identity()));
        Ok(link)
    }

    /// Keeps the map that `deltas` carry.
    fn start(
        client: MdmClient,
        connector: Connector,
        members: Members,
        sdc: SdcId,
        start: u64,
        deltas: mpsc::Receiver<MapDelta>,
    ) -> Self {
        let (sender, map) = watch::channel(Arc::new(ClusterMap::default()));
        tokio::spawn(keep_map(deltas, sender));
        Self { client, connector, map, sdc, members, start, tunnels: None }
    }

    /// Tells the system that this client is there, until it is taken in.
    pub async fn register(&self, guid: Guid, name: Option<String>, address: String) {
        let command = DaemonCommand::RegisterSdc { guid, name, address, ip: None };
        let mut complaint = Complaint::default();
        // A refusal lasts as long as its reason, so each try is a request of its own.
        for attempt in 0.. {
            let Err(error) = self.ask(self.daemon_request(command.clone(), attempt)).await else { return };
            if complaint.is_due(Instant::now()) {
                tracing::error!(%error, "the system refuses this client");
            }
            tokio::time::sleep(REGISTER_PAUSE).await;
        }
    }

    /// Shows the leader again and again that this client is there; for ever.
    ///
    /// A refusal means most of all that another host, which was copied to or from this one, has the same identity and came
    /// first: it keeps its volumes, and nothing is opened here.
    pub async fn keep_present(&self) {
        let mut complaint = Complaint::default();
        loop {
            match self.client.request(Request::Present, PRESENT_TIMEOUT).await {
                Ok(_) if complaint.is_over() => tracing::info!("the system accepts this client again"),
                Ok(_) => {}
                Err(ClientError::Refused(error)) if error.code != ErrorCode::Unavailable => {
                    if complaint.is_due(Instant::now()) {
                        tracing::error!(%error, "the system rejects this client: it cannot open volumes");
                    }
                }
                Err(error) => tracing::debug!(%error, "cannot send a heartbeat to the leading metadata manager"),
            }
            tokio::time::sleep(PRESENT_PAUSE).await;
        }
    }

    /// Tells the leader what is read and written here, and which volumes cannot be used here and why; for ever. A loss costs one line
    /// of figures.
    pub async fn report(&self, metrics: Metrics, unserved: impl Fn() -> Reasons) {
        let (mut counter, mut reasons) = (IoReports::new(metrics), Reasons::new());
        loop {
            tokio::time::sleep(Duration::from_millis(REPORT_MS)).await;
            let lasting = lasting(&std::mem::replace(&mut reasons, unserved()), &reasons);
            let of_unserved = |unserved: &[Unserved]| IoReport {
                span_ms: REPORT_MS,
                unserved: unserved.to_vec(),
                ..IoReport::default()
            };
            for report in counter.take().into_iter().chain(lasting.chunks(REPORT_UNSERVED_MAX).map(of_unserved)) {
                let report = Request::Io(report);
                if let Err(error) = self.client.request(report, PRESENT_TIMEOUT).await {
                    tracing::debug!(%error, "cannot send I/O statistics to the leading metadata manager");
                }
            }
        }
    }

    /// Tells the leader where the time of these clients' requests goes; for ever.
    pub(crate) async fn report_times(&self, clients: &[Client], metrics: &Metrics) {
        loop {
            tokio::time::sleep(Duration::from_millis(REPORT_MS)).await;
            let mut all: BTreeMap<VolumeId, ReadWrite<ClientTimes>> = BTreeMap::new();
            for client in clients {
                match client.take_times().await {
                    Ok(more) => more.into_iter().for_each(|(volume, times)| *all.entry(volume).or_default() += times),
                    Err(error) => tracing::debug!(%error, "a data thread has ended"),
                }
            }
            for (volume, times) in &mut all {
                (times.reads.limited_us, times.writes.limited_us) = metrics.take_limited_us(*volume);
            }
            for times in Vec::from_iter(all).chunks(REPORT_VOLUMES_MAX) {
                let report = IoReport { span_ms: REPORT_MS, times: times.to_vec(), ..IoReport::default() };
                if let Err(error) = self.client.request(Request::Io(report), PRESENT_TIMEOUT).await {
                    tracing::debug!(%error, "cannot send latencies to the leading metadata manager");
                }
            }
        }
    }

    /// Tells the leader on which host this client runs, whenever it has a local volume; for ever.
    pub(crate) async fn report_location(&self, clients: &[Client]) {
        loop {
            tokio::time::sleep(Duration::from_millis(REPORT_MS)).await;
            let location = clients.first().and_then(Client::location);
            if location.is_some() && Location::is_needed(&self.map.borrow()) {
                let report = IoReport { span_ms: REPORT_MS, location, ..IoReport::default() };
                if let Err(error) = self.client.request(Request::Io(report), PRESENT_TIMEOUT).await {
                    tracing::debug!(%error, "cannot send this client's location to the leading metadata manager");
                }
            }
        }
    }

    /// Tells the leader which volumes of these clients hang; for ever.
    pub async fn report_waiting(&self, clients: &[Client]) {
        let mut reports = WaitingReports::default();
        let mut period = tokio::time::interval(Duration::from_millis(REPORT_MS));
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            period.tick().await;
            let mut waiting = Vec::new();
            for client in clients {
                match client.waiting().await {
                    Ok(more) => waiting.extend(more),
                    Err(error) => tracing::debug!(%error, "a data thread has ended"),
                }
            }
            self.send_reports(reports.reports(REPORT_MS, waiting).into_iter().map(Request::Io).collect()).await;
        }
    }

    /// If the leader does not answer, all members get the reports, and followers relay them.
    async fn send_reports(&self, mut reports: Vec<Request>) {
        while let Some(report) = reports.last() {
            if let Err(error) = self.client.request(report.clone(), PRESENT_TIMEOUT).await {
                tracing::debug!(%error, "cannot report waiting requests to the leading metadata manager");
                if matches!(error, ClientError::Unavailable(_)) {
                    tokio::spawn(broadcast(self.connector.clone(), self.members.clone(), reports, PRESENT_TIMEOUT));
                }
                return;
            }
            reports.pop();
        }
    }

    /// A request that takes effect once however often it is asked: the id is made of this start and of what it is about.
    fn daemon_request(&self, command: DaemonCommand, about: u64) -> Request {
        let request_id = u128::from(self.start) << 64 | u128::from(about);
        Request::Daemon { request_id, command }
    }

    /// The certificate and key that this client holds now.
    pub fn identity(&self) -> Option<Identity> {
        self.connector.identity()
    }

    /// Asks the leader once, and does not wait long.
    pub async fn ask_once(&self, request: Request) -> Result<Response, ClientError> {
        self.client.request(request, PRESENT_TIMEOUT).await
    }

    /// Asks until somebody answers.
    pub async fn ask(&self, request: Request) -> Result<Response, CommandError> {
        loop {
            match self.client.request(request.clone(), TIMEOUT).await {
                Ok(response) => return Ok(response),
                Err(ClientError::Refused(error)) if error.code == ErrorCode::Unavailable => {
                    tracing::debug!(%error, "trying again");
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                Err(ClientError::Refused(error)) => return Err(error),
                Err(error @ ClientError::Unavailable(_)) => {
                    static UNANSWERED: OnceAMinute = OnceAMinute::new();
                    if UNANSWERED.is_due() {
                        tracing::warn!(%error, "trying again; this is logged at most once a minute");
                    }
                }
            }
        }
    }

    async fn open_mapping(&self, volume: VolumeId, opener: u64) -> Result<Opening, CommandError> {
        let open = DaemonCommand::OpenMapping { volume, sdc: self.sdc, opener };
        // Use a fresh request id: the same daemon opens a volume again after it was unmapped and remapped.
        let answer = self.ask(self.daemon_request(open, random()?)).await?;
        let Response::Command(CommandAnswer::Opened { generation, .. }) = answer else {
            return Err(internal(format!("unexpected response to a request to open a volume: {answer:?}")));
        };
        Ok(Opening { generation, credential: self.credential(volume, opener).await?, opener })
    }

    async fn credential(&self, volume: VolumeId, opener: u64) -> Result<Credential, CommandError> {
        match self.ask(Request::Credential { volume, opener }).await? {
            Response::Credential(credential) => Ok(credential),
            other => Err(internal(format!("unexpected response to a request for a credential: {other:?}"))),
        }
    }

    /// Tells the leader which tasks of jobs run here, and gets those that should.
    pub async fn tasks(
        &self,
        stores: Vec<String>,
        keys: Vec<String>,
        tasks: Vec<(TaskId, TaskProgress)>,
        synced: Vec<(u64, bool)>,
    ) -> anyhow::Result<Assignments> {
        let report = RunnerReport { process: self.start, stores, keys, tasks, synced: Some(synced) };
        match self.client.request(Request::Tasks(report), PRESENT_TIMEOUT).await? {
            Response::Tasks(assignments) => Ok(assignments),
            other => anyhow::bail!("unexpected response to a report of tasks: {other:?}"),
        }
    }

    /// Logs an event of a task, and returns the revision of the map after it. It never gives up: a refusal does not prove that an
    /// earlier attempt was not applied.
    pub async fn report_task(&self, task: TaskId, event: TaskEvent) -> Revision {
        // Events can be repeated, so the managers need not keep their answers.
        let request =
            Request::Daemon { request_id: 0, command: DaemonCommand::ReportTask { sdc: self.sdc, task, event } };
        let mut complaint = Complaint::default();
        loop {
            match self.ask(request.clone()).await {
                Ok(Response::Command(CommandAnswer::Applied { revision })) => return revision,
                answer if complaint.is_due(Instant::now()) => {
                    tracing::error!(job = %task.job, ?answer, "the system refuses an event of a job; trying again");
                }
                _ => {}
            }
            tokio::time::sleep(PRESENT_PAUSE).await;
        }
    }

    /// A handle that can be moved into tasks.
    fn handle(&self) -> Self {
        Self {
            client: self.client.clone(),
            connector: self.connector.clone(),
            map: self.map.clone(),
            sdc: self.sdc,
            members: self.members.clone(),
            start: self.start,
            tunnels: self.tunnels.clone(),
        }
    }
}

/// Why volumes cannot be used here.
pub type Reasons = BTreeMap<VolumeId, String>;

/// What was so before and still is: most troubles are over before anybody could read of them.
fn lasting(before: &Reasons, now: &Reasons) -> Vec<Unserved> {
    let lasting = now.iter().filter(|(volume, _)| before.contains_key(volume)).take(UNSERVED_MAX);
    lasting
        .map(|(volume, reason)| {
            let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
            Unserved { volume: *volume, reason }
        })
        .collect()
}

/// Turns the counts in metrics into reports for the leader.
pub struct IoReports {
    metrics: Metrics,
    counts: Counts,
    latencies: BTreeMap<VolumeId, Latency>,
    taken_at: Instant,
}

impl IoReports {
    pub fn new(metrics: Metrics) -> Self {
        Self { metrics, counts: Counts::new(), latencies: BTreeMap::new(), taken_at: Instant::now() }
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The I/O since the last call.
    pub fn take(&mut self) -> Vec<IoReport> {
        let before = std::mem::replace(&mut self.latencies, self.metrics.latencies());
        let volumes = done_since(&std::mem::replace(&mut self.counts, self.metrics.io()), &self.counts);
        let span = std::mem::replace(&mut self.taken_at, Instant::now()).elapsed();
        let report = |volumes: &[VolumeIo]| IoReport {
            span_ms: u64::try_from(span.as_millis()).unwrap_or(u64::MAX),
            latencies: volumes.iter().map(|io| latency_since(&before, &self.latencies, io.volume)).collect(),
            volumes: volumes.to_vec(),
            ..IoReport::default()
        };
        volumes.chunks(REPORT_VOLUMES_MAX).map(report).collect()
    }
}

/// Reads and writes of each volume.
type Counts = BTreeMap<VolumeId, (IoCount, IoCount)>;

/// What was done meanwhile, of the volumes that were used.
fn done_since(before: &Counts, now: &Counts) -> Vec<VolumeIo> {
    let of = |(volume, (reads, writes)): (&VolumeId, &(IoCount, IoCount))| {
        let earlier = before.get(volume).copied().unwrap_or_default();
        let io = VolumeIo { volume: *volume, reads: reads.since(earlier.0), writes: writes.since(earlier.1) };
        (io.reads.requests + io.writes.requests > 0).then_some(io)
    };
    now.iter().filter_map(of).collect()
}

/// How long a volume's requests took meanwhile. One that was mapped anew has begun to count anew.
fn latency_since(before: &BTreeMap<VolumeId, Latency>, now: &BTreeMap<VolumeId, Latency>, volume: VolumeId) -> Latency {
    let now = now.get(&volume).copied().unwrap_or_default();
    let since = now.since(&before.get(&volume).copied().unwrap_or_default());
    if since.0.iter().any(|count| *count > u32::MAX / 2) { now } else { since }
}

fn random() -> Result<u64, CommandError> {
    let mut random = [0; 8];
    getrandom::fill(&mut random).map_err(|error| internal(format!("no random numbers from the kernel: {error}")))?;
    Ok(u64::from_le_bytes(random))
}

fn internal(message: String) -> CommandError {
    CommandError::new(ErrorCode::Internal, message, "see the data client's log")
}

impl Cluster for SystemLink {
    fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.clone()
    }

    fn open(&self, volume: VolumeId) -> Answer<Opening> {
        let link = self.handle();
        // Zero means that nobody has opened a mapping.
        Box::pin(async move { link.open_mapping(volume, random()? | 1).await })
    }

    fn tunnels(&self) -> Option<Tunnels> {
        self.tunnels.clone()
    }

    fn renew(&self, volume: VolumeId, opener: u64) -> Answer<Credential> {
        let link = self.handle();
        Box::pin(async move { link.credential(volume, opener).await })
    }
}

async fn keep_map(mut deltas: mpsc::Receiver<MapDelta>, sender: watch::Sender<Arc<ClusterMap>>) {
    let mut map = ClusterMap::default();
    while let Some(delta) = deltas.recv().await {
        match map.apply(&delta) {
            Ok(true) => drop(sender.send_replace(Arc::new(map.clone()))),
            Ok(false) => {}
            // The follower delivers deltas that follow on each other; anything else is a fault of this program.
            Err(error) => tracing::error!(%error, "missed an update of the cluster map"),
        }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::control::{ControlMessage, MdmAddress, PeerRole};
    use mdm_api::ids::{MdmId, SdsId, SystemId};
    use mdm_api::io::{UNREACHABLE_MAX, Waiting};
    use mdm_client::pki::{Authority, Identity, Terms, new_request, server_config};
    use mdm_client::{FramedReader, FramedWriter};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    const SYSTEM: SystemId = SystemId(7);

    fn certified(authority: &Authority, role: PeerRole) -> Identity {
        let (key_pem, request) = new_request().unwrap();
        let terms = Terms { serial: 5, until_s: 4_000_000_000 };
        let certificate_pem = authority.sign(SYSTEM, role, terms, &request).unwrap();
        Identity { certificate_pem, key_pem, authority_pem: authority.certificate_pem.clone() }
    }

    /// A link to a manager that has the same answer to everything, and what it was asked.
    async fn link_to(answer: Response) -> (SystemLink, mpsc::Receiver<Request>) {
        let authority = Authority::create(SYSTEM).unwrap();
        let (mdm, sdc) = (MdmId(1), SdcId(2));
        let tls = TlsAcceptor::from(server_config(&certified(&authority, PeerRole::Mdm(mdm))).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = MdmAddress { id: mdm, address: listener.local_addr().unwrap().to_string() };
        let members = Members::new(vec![address.address.clone()]);
        let (asked, requests) = mpsc::channel(8);
        tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(tls.accept(listener.accept().await.unwrap().0).await.unwrap());
            let (mut reader, mut writer) = (FramedReader::new(reader), FramedWriter::new(writer));
            while let Some(message) = reader.next().await.unwrap() {
                let answer = match message {
                    ControlMessage::Hello { version_max: version, .. } => {
                        ControlMessage::Welcome { version, system: SYSTEM, mdm, leader: Some(address.clone()) }
                    }
                    ControlMessage::Request { id, request } => {
                        asked.send(*request).await.unwrap();
                        ControlMessage::Response { id, result: Ok(Box::new(answer.clone())) }
                    }
                    other => panic!("a client sent {other:?}"),
                };
                writer.send(&answer).await.unwrap();
            }
        });
        let role = PeerRole::Sdc(sdc);
        let connector = Connector::of_daemon(certified(&authority, role), role, SYSTEM).unwrap();
        let client = MdmClient::start(connector.clone(), members.clone(), None);
        (SystemLink::start(client, connector, members, sdc, 1, mpsc::channel(1).1), requests)
    }

    #[tokio::test]
    async fn a_ticket_that_is_renewed_late_leaves_the_mapping_to_whoever_has_opened_it_since() {
        let credential = Credential { ticket: vec![1], secret: [2; 32] };
        let (link, mut asked) = link_to(Response::Credential(credential.clone())).await;
        let (volume, opener) = (VolumeId(3), 4);
        assert_eq!(link.renew(volume, opener).await.unwrap(), credential);
        assert_eq!(asked.recv().await, Some(Request::Credential { volume, opener }));
        assert!(asked.try_recv().is_err(), "nothing else was asked");
    }

    #[test]
    fn the_largest_report_fits_a_message() {
        let most = IoCount { requests: u64::MAX, bytes: u64::MAX, time_us: u64::MAX };
        let volumes = vec![VolumeIo { volume: VolumeId(u64::MAX), reads: most, writes: most }; REPORT_VOLUMES_MAX];
        let latencies = vec![Latency([u32::MAX; _]); REPORT_VOLUMES_MAX];
        let unreachable = vec![SdsId(u64::MAX); UNREACHABLE_MAX];
        let waiting = |number| Waiting {
            volume: VolumeId(u64::MAX - number),
            read_ms: u64::MAX,
            write_ms: u64::MAX,
            unreachable: unreachable.clone(),
            lacks_space: true,
        };
        let mut reports = WaitingReports::default().reports(u64::MAX, (0..1000).map(waiting).collect());
        reports.push(IoReport { span_ms: u64::MAX, volumes, latencies, ..IoReport::default() });
        let most =
            ClientTimes { requests: u64::MAX, limited_us: u64::MAX, queued_us: u64::MAX, round_trip_us: u64::MAX };
        let times = vec![(VolumeId(u64::MAX), ReadWrite { reads: most, writes: most }); REPORT_VOLUMES_MAX];
        reports.push(IoReport { span_ms: u64::MAX, times, ..IoReport::default() });
        for report in reports {
            let bytes = rmp_serde::to_vec_named(&Request::Io(report)).unwrap().len();
            assert!(bytes + 1024 < mdm_api::limits::HANDSHAKE_BYTES_MAX, "{bytes}");
        }
    }

    #[test]
    fn a_volume_that_is_left_alone_is_not_reported() {
        let count = |requests| IoCount { requests, bytes: 4096 * requests, time_us: 100 * requests };
        let before = Counts::from([(VolumeId(1), (count(5), count(0))), (VolumeId(2), (count(3), count(3)))]);
        let now = Counts::from([(VolumeId(1), (count(9), count(0))), (VolumeId(2), (count(3), count(3)))]);
        assert_eq!(done_since(&before, &now), [VolumeIo { volume: VolumeId(1), reads: count(4), writes: count(0) }]);
        assert_eq!(done_since(&BTreeMap::new(), &now).len(), 2);
    }

    #[test]
    fn a_volume_is_reported_when_it_still_cannot_be_used_after_a_while() {
        let reasons = |all: &[(u64, &str)]| -> Reasons {
            all.iter().map(|(volume, reason)| (VolumeId(*volume), (*reason).to_owned())).collect()
        };
        let long = "ü".repeat(REASON_BYTES_MAX);
        let told = lasting(&reasons(&[(1, "no answer"), (2, "x")]), &reasons(&[(1, &long), (3, "x")]));
        assert_eq!(told.len(), 1);
        assert_eq!((told[0].volume, told[0].reason.len()), (VolumeId(1), REASON_BYTES_MAX));
    }

    #[test]
    fn a_refusal_that_lasts_is_said_at_once_and_every_minute() {
        let start = Instant::now();
        let mut complaint = Complaint::default();
        assert!(!complaint.is_over());
        let logged = (0..180).filter(|second| complaint.is_due(start + Duration::from_secs(*second))).count();
        assert_eq!(logged, 3);
        assert!(complaint.is_over() && !complaint.is_over());
        assert!(complaint.is_due(start), "the next one is another one");
    }
}
