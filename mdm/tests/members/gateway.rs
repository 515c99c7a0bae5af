//! The REST API of running members, asked by curl.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use socket2::{SockFilter, SockRef};

use crate::common::{Member, PASSWORD, system, three, until};

/// Somebody who trusts the system's authority and nobody else.
struct Caller {
    authority: String,
}

impl Caller {
    /// Gives the status and the body. `who`: `name:password`, or `:token`.
    fn ask(&self, member: &Member, who: &str, path: &str, body: Option<Value>) -> (u16, Value) {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--max-time", "60", "--cacert", &self.authority, "-w", "\n%{http_code}"]);
        if !who.is_empty() {
            curl.args(["-u", who]);
        }
        if let Some(body) = &body {
            curl.args(["--data", &body.to_string()]);
        }
        let output = curl.arg(format!("https://{}{path}", member.gateway_address)).output().expect("curl runs");
        let text = String::from_utf8(output.stdout).expect("text");
        let (body, status) = text.rsplit_once('\n').expect("a status");
        (status.parse().unwrap(), serde_json::from_str(body).unwrap_or(Value::Null))
    }

    fn login(&self, member: &Member, name: &str) -> String {
        let (status, token) = self.ask(member, &format!("{name}:{PASSWORD}"), "/api/login", None);
        assert_eq!(status, 200, "{token}");
        format!(":{}", token.as_str().unwrap())
    }
}

/// A system of one member, whose gateway answers.
async fn single_gateway() -> (Member, Caller) {
    let mut member = Member::new("mdm1");
    member.create();
    member.start();
    let caller = Caller { authority: member.data().join("authority.pem").to_str().unwrap().to_owned() };
    until("the gateway answers", async || caller.ask(&member, "", "/api/version", None).0 == 200).await;
    (member, caller)
}

const DOMAINS: &str = "/api/types/ProtectionDomain/instances";

#[tokio::test(flavor = "multi_thread")]
async fn any_member_takes_requests_and_they_are_done_once_while_the_leader_changes() {
    let (mut members, _, client) = three().await;
    let caller = Caller { authority: members[0].data().join("authority.pem").to_str().unwrap().to_owned() };
    until("all gateways answer", async || {
        members.iter().all(|member| caller.ask(member, "", "/api/version", None) == (200, json!("3.6")))
    })
    .await;

    // Who asks.
    assert_eq!(caller.ask(&members[1], "", DOMAINS, None).0, 401);
    assert_eq!(caller.ask(&members[1], "admin:a bad password", "/api/login", None).0, 401);
    let admin = caller.login(&members[1], "admin");
    let eve = json!({ "name": "eve", "userRole": "Monitor", "password": PASSWORD });
    assert_eq!(caller.ask(&members[1], &admin, "/api/types/User/instances", Some(eve)).0, 200);
    until("all members know the account", async || {
        members.iter().all(|member| caller.ask(member, &format!("eve:{PASSWORD}"), "/api/login", None).0 == 200)
    })
    .await;
    let eve = caller.login(&members[2], "eve");
    assert_eq!(caller.ask(&members[0], &eve, DOMAINS, Some(json!({ "name": "hers" }))).0, 403);
    assert_eq!(caller.ask(&members[0], &eve, DOMAINS, None), (200, json!([])));

    // While the leader is lost, and under one token at all members.
    let leader = system(&client).await.cluster.leader;
    let view = system(&client).await;
    let lead = view.cluster.members.iter().find(|member| Some(member.mdm.id) == leader).expect("somebody leads");
    let leader = members.iter().position(|member| member.address == lead.mdm.address).expect("one of them");
    members[leader].kill();
    let others: Vec<&Member> = members.iter().enumerate().filter(|(at, _)| *at != leader).map(|(_, m)| m).collect();
    let (status, made) = caller.ask(others[0], &admin, DOMAINS, Some(json!({ "name": "ours" })));
    assert_eq!(status, 200, "{made}");
    let (status, domains) = caller.ask(others[1], &admin, DOMAINS, None);
    assert_eq!((status, domains.as_array().unwrap().len()), (200, 1), "{domains}");
    assert_eq!((&domains[0]["name"], &domains[0]["id"]), (&json!("ours"), &made["id"]));

    // Until the session ends.
    assert_eq!(caller.ask(others[0], &admin, "/api/logout", None).0, 200);
    assert_eq!(caller.ask(others[0], &admin, DOMAINS, None).0, 401, "at once where it was ended");
    until("the others know", async || caller.ask(others[1], &admin, DOMAINS, None).0 == 401).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_logout_that_no_leader_hears_is_no_success_and_can_be_repeated() {
    let (mut members, ..) = three().await;
    let caller = Caller { authority: members[0].data().join("authority.pem").to_str().unwrap().to_owned() };
    until("the gateway answers", async || caller.ask(&members[0], "", "/api/version", None).0 == 200).await;
    let admin = caller.login(&members[0], "admin");
    members[1].kill();
    members[2].kill();
    let (status, answer) = caller.ask(&members[0], &admin, "/api/logout", None);
    let message = answer["message"].as_str().unwrap_or_default();
    assert!(status == 503 && message.contains("this metadata manager only"), "{status} {answer}");
    assert_eq!(caller.ask(&members[0], &admin, DOMAINS, None).0, 401, "here it has ended");
    members[1].start();
    until("the logout is heard", async || caller.ask(&members[0], &admin, "/api/logout", None).0 == 200).await;
    until("the other one knows", async || caller.ask(&members[1], &admin, DOMAINS, None).0 == 401).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_who_say_nothing_hold_nobody_up() {
    let (member, caller) = single_gateway().await;
    let silent: Vec<TcpStream> =
        (0..700).map(|_| TcpStream::connect(&member.gateway_address).expect("connected")).collect();
    let admin = caller.login(&member, "admin");
    assert_eq!(caller.ask(&member, &admin, DOMAINS, None), (200, json!([])));
    drop(silent);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_whose_host_is_silent_for_seconds_keeps_its_connection() {
    const DROP_ALL: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];
    const TLS_HANDSHAKE: u8 = 0x16;
    let (member, _) = single_gateway().await;
    let mut stalled = TcpStream::connect(&member.gateway_address).expect("connected");
    // Longer than a daemon may be silent.
    stalled.set_read_timeout(Some(Duration::from_secs(6))).unwrap();
    match SockRef::from(&stalled).attach_filter(&DROP_ALL) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return harness::skip("socket filters need root"),
        attached => attached.unwrap(),
    }
    assert_eq!(stalled.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    SockRef::from(&stalled).detach_filter().unwrap();
    stalled.write_all(&[TLS_HANDSHAKE]).unwrap();
    let read = stalled.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(read, Err(ErrorKind::WouldBlock), "the gateway has given up the connection");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_caller_may_spend_its_time_for_a_login_on_the_handshake() {
    let (member, _) = single_gateway().await;
    let mut slow = TcpStream::connect(&member.gateway_address).expect("connected");
    // A third of the 30 s that the manual promises.
    slow.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let read = slow.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(read, Err(ErrorKind::WouldBlock), "the gateway has closed the connection");
}

#[tokio::test(flavor = "multi_thread")]
async fn load_balancers_may_ask_by_any_method_that_changes_nothing() {
    let (member, caller) = single_gateway().await;
    let ask = |options: &[&str], path: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-s", "-i", "--max-time", "60", "--cacert", &caller.authority]).args(options);
        let output = curl.arg(format!("https://{}{path}", member.gateway_address)).output().expect("curl runs");
        String::from_utf8(output.stdout).expect("text")
    };
    // As HAProxy does it by itself.
    let answer = ask(&["-X", "OPTIONS", "--http1.0"], "/");
    assert!(answer.contains(" 204 ") && answer.contains("allow: GET, HEAD, POST, OPTIONS"), "{answer}");
    let answer = ask(&["--head"], "/api/version");
    assert!(answer.contains(" 200 ") && answer.ends_with("\r\n\r\n"), "{answer}");
    assert!(ask(&["--head"], DOMAINS).contains(" 401 "), "only who has logged in");
    assert!(ask(&["-X", "DELETE"], DOMAINS).contains(" 405 "));
}

#[tokio::test(flavor = "multi_thread")]
async fn who_hangs_up_during_a_login_leaves_nothing_behind() {
    let (member, caller) = single_gateway().await;
    let connections = || {
        let url = format!("http://{}/metrics", member.metrics_address);
        let text = Command::new("curl").args(["-s", &url]).output().expect("curl runs").stdout;
        let text = String::from_utf8(text).expect("text");
        text.lines().find_map(|line| line.strip_prefix("ashlar_mdm_connections ")?.parse::<u32>().ok())
    };
    // The manager calls itself for its certificate and for the console's history, and keeps both connections.
    let own = 2;
    until("only the manager is connected", async || connections() == Some(own)).await;
    // After some wrong passwords the next login waits for seconds.
    for _ in 0..6 {
        assert_eq!(caller.ask(&member, "admin:a bad password", "/api/login", None).0, 401);
    }
    let url = format!("https://{}/api/login", member.gateway_address);
    let arguments = ["-s", "--cacert", &caller.authority, "-u", "admin:a bad password", &url];
    let mut waiting = Command::new("curl").args(arguments).spawn().expect("curl runs");
    until("somebody waits", async || connections() == Some(own + 1)).await;
    waiting.kill().unwrap();
    waiting.wait().unwrap();
    until("that connection is gone", async || connections() == Some(own)).await;
}
