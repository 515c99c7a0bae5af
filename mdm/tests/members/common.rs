//! Real processes on loopback addresses of their own: each test process has its own address, each test its own ports.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use mdm_api::command::{AdminCommand, ClusterView, CommandAnswer, Query, QueryAnswer, SystemView};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::ids::SystemId;
use mdm_api::invite::{Invited, TokenOrder};
use mdm_client::{ClientError, Connector, MdmClient, Members, pki};
use tempfile::TempDir;

pub const PASSWORD: &str = "a good password";
pub const TIMEOUT: Duration = Duration::from_secs(60);

static PORTS: AtomicU16 = AtomicU16::new(20_000);

/// An address that no other test uses: all of 127/8 is this host.
pub fn address() -> String {
    let pid = std::process::id();
    let port = PORTS.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{}.{}:{port}", 64 + (pid >> 16 & 0x3f), pid >> 8 & 0xff, (pid & 0xff).clamp(1, 254))
}

pub fn mdm(arguments: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_mdm")).args(arguments).stdin(Stdio::null()).output();
    output.expect("mdm runs")
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// One line on the standard error, and a failure.
#[track_caller]
pub fn refused(output: &Output) -> String {
    assert!(!output.status.success(), "{output:?}");
    let line = text(&output.stderr);
    assert_eq!(line.trim_end().lines().count(), 1, "{line}");
    line
}

/// A member's files and, while it runs, its process.
pub struct Member {
    pub directory: TempDir,
    pub address: String,
    pub peer_address: String,
    pub metrics_address: String,
    pub gateway_address: String,
    process: Option<Child>,
}

impl Member {
    pub fn new(name: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [address, peer_address, metrics_address, gateway_address] = [(); 4].map(|()| address());
        let config = format!(
            "name = \"{name}\"\ndata_directory = {:?}\nlisten = \"{address}\"\npeer_listen = \"{peer_address}\"\n\
             metrics_listen = \"{metrics_address}\"\ngateway_listen = \"{gateway_address}\"\n",
            directory.path().join("data")
        );
        std::fs::write(directory.path().join("mdm.toml"), config).unwrap();
        std::fs::write(directory.path().join("password"), format!("{PASSWORD}\n")).unwrap();
        Self { directory, address, peer_address, metrics_address, gateway_address, process: None }
    }

    pub fn config(&self) -> String {
        self.directory.path().join("mdm.toml").to_str().unwrap().to_owned()
    }

    pub fn password_file(&self) -> String {
        self.directory.path().join("password").to_str().unwrap().to_owned()
    }

    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub fn log(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    pub fn create_arguments(&self) -> [String; 8] {
        let words = ["create-system", "--config", "", "--name", "s", "--output=json", "--admin-password-file", ""];
        let mut words = words.map(str::to_owned);
        (words[2], words[7]) = (self.config(), self.password_file());
        words
    }

    /// Creates a system here.
    pub fn create(&self) -> serde_json::Value {
        let arguments = self.create_arguments();
        let output = mdm(&arguments.each_ref().map(String::as_str));
        assert!(output.status.success(), "{}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    pub fn start(&mut self) {
        self.start_with(&[]);
    }

    /// Starts it with these variables in its environment.
    pub fn start_with(&mut self, variables: &[(&str, &str)]) {
        self.start_program(Path::new(env!("CARGO_BIN_EXE_mdm")), variables);
    }

    /// Starts it from this copy of the program.
    pub fn start_program(&mut self, program: &Path, variables: &[(&str, &str)]) {
        assert!(self.process.is_none(), "it runs");
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.log()).unwrap();
        let child = Command::new(program)
            .args(["run", "--config", &self.config()])
            .env("ASHLAR_LOG", "info,mdm=debug")
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stderr(log)
            .spawn();
        self.process = Some(child.unwrap());
    }

    /// SIGKILL.
    pub fn kill(&mut self) {
        let mut process = self.process.take().expect("it runs");
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// SIGTERM; true if it ended in good order.
    pub fn stop(&mut self) -> bool {
        let mut process = self.process.take().expect("it runs");
        let pid = rustix::process::Pid::from_raw(i32::try_from(process.id()).unwrap()).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        process.wait().unwrap().success()
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.try_wait().unwrap().is_none())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if self.process.is_some() {
            self.kill();
        }
        if std::thread::panicking() {
            eprintln!("---- log of {}\n{}", self.address, std::fs::read_to_string(self.log()).unwrap_or_default());
        }
    }
}

pub fn authority(data: &Path) -> String {
    std::fs::read_to_string(data.join("authority.pem")).unwrap()
}

pub fn tool(authority_pem: &str, addresses: Vec<String>, token: Option<String>) -> MdmClient {
    let connector = Connector::new(pki::client_config(authority_pem, None).unwrap(), PeerRole::Tool, None);
    MdmClient::start(connector, Members::new(addresses), token)
}

pub async fn login(authority_pem: &str, addresses: &[String], password: &str) -> Result<String, ClientError> {
    let client = tool(authority_pem, addresses.to_vec(), None);
    let request = Request::Login { user: "admin".to_owned(), password: password.to_owned() };
    match client.request(request, TIMEOUT).await? {
        Response::LoggedIn { token, .. } => Ok(token),
        other => panic!("{other:?}"),
    }
}

/// A client of `admin`.
pub async fn admin(authority_pem: &str, addresses: &[String]) -> MdmClient {
    let token = login(authority_pem, addresses, PASSWORD).await.unwrap();
    tool(authority_pem, addresses.to_vec(), Some(token))
}

pub async fn command(client: &MdmClient, id: u128, command: AdminCommand) -> Result<CommandAnswer, ClientError> {
    match client.request(Request::Admin { request_id: id, command }, TIMEOUT).await? {
        Response::Command(answer) => Ok(answer),
        other => panic!("{other:?}"),
    }
}

pub async fn join_token(client: &MdmClient, invited: Invited) -> String {
    let order = TokenOrder { invited, ..TokenOrder::default() };
    match client.request(Request::NewJoinToken(order), TIMEOUT).await.unwrap() {
        Response::JoinToken { token } => token,
        other => panic!("{other:?}"),
    }
}

/// Three managers that all vote, and a client of `admin` that knows them.
pub async fn three() -> (Vec<Member>, String, MdmClient) {
    three_with("").await
}

/// The same, with more in their configurations.
pub async fn three_with(section: &str) -> (Vec<Member>, String, MdmClient) {
    let member = |name| {
        let member = Member::new(name);
        let config = std::fs::read_to_string(member.config()).unwrap();
        std::fs::write(member.config(), config + section).unwrap();
        member
    };
    let mut members = vec![member("mdm1")];
    members[0].create();
    members[0].start();
    let authority_pem = authority(&members[0].data());
    let first = admin(&authority_pem, &[members[0].address.clone()]).await;
    for name in ["mdm2", "mdm3"] {
        let mut member = member(name);
        let token = join_token(&first, Invited::Mdm).await;
        let output = mdm(&["join", "--config", &member.config(), "--token", &token, "--output", "json"]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        member.start();
        members.push(member);
    }
    let addresses: Vec<String> = members.iter().map(|member| member.address.clone()).collect();
    let client = admin(&authority_pem, &addresses).await;
    until("all three vote", async || {
        let view = system(&client).await.cluster;
        view.members.len() == 3 && view.members.iter().all(|member| member.mdm.voter && member.connected)
    })
    .await;
    (members, authority_pem, client)
}

pub async fn cluster(client: &MdmClient) -> ClusterView {
    match client.request(Request::Query(Query::Cluster), TIMEOUT).await.unwrap() {
        Response::Query(QueryAnswer::Cluster(view)) => view,
        other => panic!("{other:?}"),
    }
}

pub async fn system(client: &MdmClient) -> SystemView {
    match client.request(Request::Query(Query::System), TIMEOUT).await.unwrap() {
        Response::Query(QueryAnswer::System(view)) => *view,
        other => panic!("{other:?}"),
    }
}

/// Waits until it holds; fails after a minute.
pub async fn until<F: AsyncFnMut() -> bool>(what: &str, mut holds: F) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < TIMEOUT, "{what} did not happen");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub fn system_id(created: &serde_json::Value) -> SystemId {
    created["system_id"].as_str().unwrap().parse().unwrap()
}

/// Runs a manager with this section and these variables, and tests its only receiver. Gives the error, if any.
pub async fn test_receiver(member: &mut Member, section: &str, variables: &[(&str, &str)]) -> Option<String> {
    let config = std::fs::read_to_string(member.config()).unwrap();
    std::fs::write(member.config(), format!("{config}{section}")).unwrap();
    member.start_with(variables);
    let client = admin(&authority(&member.data()), std::slice::from_ref(&member.address)).await;
    let response = client.request(Request::TestReceivers, TIMEOUT).await.unwrap();
    member.kill();
    std::fs::write(member.config(), config).unwrap();
    match response {
        Response::ReceiversTested(mut report) if report.results.len() == 1 => report.results.remove(0).error,
        other => panic!("{other:?}"),
    }
}

/// Writes `certificate.pem` and `key.pem` for the host of an address, as `openssl req -x509` does: marked as a CA.
pub fn self_signed(folder: &Path, address: &str) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec![address.rsplit_once(':').unwrap().0.to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    std::fs::write(folder.join("certificate.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(folder.join("key.pem"), key.serialize_pem()).unwrap();
}
