//! Events and the audit on their way to a log server and a web service.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use mdm_api::command::AdminCommand;
use serde_json::Value;
use tokio_rustls::rustls::{ServerConnection, StreamOwned};

use crate::common::{Member, address, command, self_signed, system, test_receiver, three_with, until};

/// What has arrived, in order.
type Received<T> = Arc<Mutex<Vec<T>>>;

/// Takes connections at an address until the test ends.
fn listen<T: Send + 'static>(read: impl Fn(TcpStream) -> Vec<T> + Send + 'static) -> (String, Received<T>) {
    let address = address();
    let listener = TcpListener::bind(&address).expect("the address is free");
    let received: Received<T> = Arc::default();
    let noted = received.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let news = read(stream.expect("a connection"));
            noted.lock().unwrap().extend(news);
        }
    });
    (address, received)
}

/// A log server: each message has its length before it.
fn messages(mut stream: TcpStream) -> Vec<String> {
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("text");
    let (mut rest, mut all) = (text.as_str(), Vec::new());
    while let Some((length, after)) = rest.split_once(' ') {
        let (message, after) = after.split_at(length.parse().expect("a length"));
        all.push(message.to_owned());
        rest = after;
    }
    all
}

/// A web service, which takes one request of each connection and then has to rest.
fn posted(stream: impl Read + Write) -> Vec<Value> {
    let mut stream = BufReader::new(stream);
    let (mut taken, mut length) = (Vec::new(), 0);
    for status in ["200 OK", "503 Service Unavailable"] {
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line).unwrap_or(0) == 0 {
                return taken;
            }
            if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().expect("a length");
            }
            if line == "\r\n" {
                break;
            }
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).expect("a body");
        write!(stream.get_mut(), "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").expect("answered");
        if status.starts_with("200") {
            taken.push(serde_json::from_slice(&body).expect("JSON"));
        }
    }
    taken
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_server_and_a_web_service_get_everything_in_order_while_the_leader_changes() {
    let (syslog, logged) = listen(messages);
    let (webhook, called) = listen(posted);
    let section = format!("[events]\nsyslog = \"tcp://{syslog}\"\nwebhook = \"http://{webhook}/hook\"\n");
    let (mut members, _, client) = three_with(&section).await;
    let add = async |name: &str, id| {
        let change = AdminCommand::AddProtectionDomain { name: name.to_owned() };
        command(&client, id, change).await.expect("added");
    };
    let has = |name: &str| {
        let call = called.lock().unwrap().iter().any(|value| value["objects"][0]["name"] == name);
        call && logged.lock().unwrap().iter().any(|line| line.contains(&format!("protection-domain '{name}'")))
    };
    add("first", 1).await;
    add("second", 2).await;
    until("both have received of both", async || has("first") && has("second")).await;

    let view = system(&client).await.cluster;
    let leads = |address: &str| view.members.iter().any(|m| Some(m.mdm.id) == view.leader && m.mdm.address == address);
    members.iter_mut().find(|member| leads(&member.address)).expect("somebody leads").kill();
    add("third", 3).await;
    let lost = |value: &Value| value["code"] == "mdm_away" && value["state"] == "begun";
    until("both hear of the next leader, and that one is lost", async || {
        has("third") && called.lock().unwrap().iter().any(lost)
    })
    .await;
    let numbers: Vec<u64> = called.lock().unwrap().iter().map(|value| value["number"].as_u64().unwrap()).collect();
    // What a leader had not recorded yet comes again; nothing is left out.
    for pair in numbers.windows(2) {
        assert!(pair[1] <= pair[0] + 1, "{numbers:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_goes_through_the_proxy_of_the_environment_unless_its_host_is_exempt() {
    let mut member = Member::new("mdm1");
    member.create();
    // Nothing listens at the service's address: the proxy itself plays the service at the end of its tunnel.
    let (service, folder) = (address(), member.directory.path().to_owned());
    self_signed(&folder, &service);
    let [certificate, key] =
        ["certificate.pem", "key.pem"].map(|name| std::fs::read_to_string(folder.join(name)).unwrap());
    let tls = mdm_client::pki::web_config(&certificate, &key).unwrap();
    let (proxy, seen) = listen(move |mut stream| {
        let head: String =
            BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        vec![(head, posted(StreamOwned::new(ServerConnection::new(tls.clone()).unwrap(), stream)))]
    });
    let (proxy, authority) = (format!("http://{proxy}"), folder.join("certificate.pem"));
    let section = format!("[events]\nwebhook = 'https://{service}/s3cret'\nauthority = {authority:?}\n");

    let exempt = [("HTTPS_PROXY", proxy.as_str()), ("NO_PROXY", "127.0.0.0/8")];
    let error = test_receiver(&mut member, &section, &exempt).await.unwrap();
    assert!(error.contains("Connection refused") && !error.contains("s3cret"), "{error}");
    assert_eq!(test_receiver(&mut member, &section, &[("HTTPS_PROXY", &proxy), ("NO_PROXY", "localhost")]).await, None);
    until("the tunnel is closed", async || !seen.lock().unwrap().is_empty()).await;
    let (head, posted) = seen.lock().unwrap().remove(0);
    assert!(head.starts_with(&format!("CONNECT {service} ")) && !head.contains("s3cret"), "{head}");
    assert_eq!(posted[0]["text"], "s: Test message from MDM mdm1. No action is needed");
}
