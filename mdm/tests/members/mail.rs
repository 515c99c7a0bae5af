//! Alerts by mail: a real SMTP server, Debian's `aiosmtpd`, on loopback.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use mdm_api::command::{Query, QueryAnswer};
use mdm_api::control::{Request, Response};
use mdm_api::event::EventFilter;
use mdm_client::MdmClient;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::common::{Member, TIMEOUT, address, self_signed, system, test_receiver, three_with, until};

struct MailServer {
    folder: TempDir,
    address: String,
    process: Option<Child>,
}

impl MailServer {
    fn new() -> Self {
        let server = Self { folder: tempfile::tempdir().unwrap(), address: address(), process: None };
        self_signed(server.folder.path(), &server.address);
        std::fs::write(server.path("password"), "s3cret wörd\n").unwrap();
        server
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn started(mut self, arguments: &[&str]) -> Self {
        let process = Command::new("/usr/bin/python3")
            .args(["-c", include_str!("mail_server.py"), &self.address])
            .args(arguments)
            .current_dir(self.folder.path())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(self.path("log")).unwrap())
            .spawn();
        let output = self.process.insert(process.unwrap()).stdout.take().unwrap();
        let is_ready = BufReader::new(output).lines().next().is_some();
        assert!(is_ready, "is python3-aiosmtpd installed? {:?}", std::fs::read_to_string(self.path("log")));
        self
    }

    /// The sections of a manager's configuration; with a login unless `security` is `none`.
    fn section(&self, security: &str) -> String {
        let (host, port) = self.address.split_once(':').unwrap();
        let login = format!("user = 'ashlar'\npassword_file = {:?}\n", self.path("password"));
        format!(
            "[events]\nauthority = {:?}\n[events.mail]\nhost = '{host}'\nport = {port}\nsecurity = '{security}'\n\
             from = 'ashlar@example.org'\nto = ['ann@example.org', 'ben@example.org']\ndelay_s = 1\n{}",
            self.path("certificate.pem"),
            if security == "none" { "" } else { &login },
        )
    }

    /// The `mails` or `logins` so far.
    fn recorded(&self, name: &str) -> Vec<Value> {
        let text = std::fs::read_to_string(self.path(name)).unwrap_or_default();
        let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        whole.map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

impl Drop for MailServer {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }
}

fn manager() -> Member {
    let member = Member::new("mdm1");
    member.create();
    member
}

fn log(member: &Member) -> String {
    std::fs::read_to_string(member.log()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_mail_arrives_by_starttls_by_tls_and_through_a_plain_relay() {
    let mut member = manager();
    for (arguments, logins) in [(&["starttls"][..], &["PLAIN"][..]), (&["tls", "PLAIN"], &["LOGIN"]), (&["none"], &[])]
    {
        let server = MailServer::new().started(arguments);
        assert_eq!(test_receiver(&mut member, &server.section(arguments[0]), &[]).await, None);
        let body = "Test message from MDM mdm1. No action is needed.\r\n";
        let mail = json!({ "to": ["ann@example.org", "ben@example.org"], "subject": "[s] Test message", "body": body });
        assert_eq!(server.recorded("mails"), [mail]);
        assert_eq!(server.recorded("logins"), logins);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_password_is_reported_and_appears_nowhere() {
    let (mut member, server) = (manager(), MailServer::new().started(&["starttls"]));
    std::fs::write(server.path("password"), "old s3cret").unwrap();
    let error = test_receiver(&mut member, &server.section("starttls"), &[("ASHLAR_LOG", "trace")]).await;
    assert_eq!(error.unwrap(), "it rejected the login (535): check user and password_file");
    assert!(server.recorded("mails").is_empty() && !log(&member).contains("s3cret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_tls_or_with_an_unknown_certificate_gets_no_password() {
    let mut member = manager();
    for (offered, said) in [("none", "does not offer STARTTLS"), ("starttls", "invalid peer certificate")] {
        let server = MailServer::new().started(&[offered]);
        // The manager trusts a new certificate; the server has loaded the old one.
        self_signed(server.folder.path(), &server.address);
        let error = test_receiver(&mut member, &server.section("starttls"), &[]).await.unwrap();
        assert!(error.contains(said), "{error}");
        assert!(server.recorded("logins").is_empty() && server.recorded("mails").is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_recipient_is_reported_and_the_others_get_the_mail() {
    let server = MailServer::new().started(&["tls"]);
    let error = test_receiver(&mut manager(), &server.section("tls").replace("ann@", "gone@"), &[]).await.unwrap();
    assert!(error.contains("gone@example.org") && error.contains("No such user"), "{error}");
    assert_eq!(server.recorded("mails")[0]["to"], json!(["ben@example.org"]));
}

/// The index of the member that leads.
async fn leader(members: &[Member], client: &MdmClient) -> usize {
    let view = system(client).await.cluster;
    let leader = view.members.iter().find(|member| Some(member.mdm.id) == view.leader).unwrap();
    members.iter().position(|member| member.address == leader.mdm.address).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alert_that_one_leader_could_not_mail_is_mailed_by_the_next() {
    let server = MailServer::new();
    let (mut members, _, client) = three_with(&server.section("starttls")).await;
    let away = (leader(&members, &client).await + 1) % 3;
    members[away].kill();
    let object = format!("MDM mdm{}", away + 1);
    until("the alert is an event, and its mail fails", async || {
        let events = client.request(Request::Query(Query::Events(EventFilter::default())), TIMEOUT).await.unwrap();
        let Response::Query(QueryAnswer::Events(events)) = events else { panic!("{events:?}") };
        events.iter().any(|event| event.alert.code == "mdm_away" && event.alert.object == object)
            && members.iter().any(|member| log(member).contains("cannot deliver events"))
    })
    .await;
    members[away].start();
    let first = leader(&members, &client).await;
    members[first].kill();
    let server = server.started(&["starttls"]);
    until("a mail arrives", async || !server.recorded("mails").is_empty()).await;
    let mail = server.recorded("mails").remove(0);
    assert!(mail["body"].as_str().unwrap().contains(&format!("mdm_away on {object}\r\n  ")), "{mail}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deferred_recipient_gets_the_mail_later_and_a_rejected_one_is_an_alert() {
    let server = MailServer::new().started(&["tls"]);
    let (mut members, _, client) =
        three_with(&server.section("tls").replace("ann@", "gone@example.org', 'late@")).await;
    members[2].kill();
    until("the first mail has reached both", async || {
        let mails = server.recorded("mails");
        mails.iter().any(|mail| mail["to"] == json!(["late@example.org"]) && mail["body"] == mails[0]["body"])
    })
    .await;
    until("an alert names the third", async || {
        system(&client).await.alerts.iter().any(|alert| alert.message.contains("gone@"))
    })
    .await;
}
