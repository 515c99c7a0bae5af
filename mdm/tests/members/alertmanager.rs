//! The webhook against Debian's Prometheus Alertmanager, on loopback.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use serde_json::Value;

use crate::common::{address, system, three_with, until};

struct Alertmanager {
    process: Child,
    url: String,
    /// The alerts of the notifications that its receiver has got.
    heard: Arc<Mutex<Vec<Value>>>,
    _folder: tempfile::TempDir,
}

/// Serves as a receiver of notifications, and gives its address.
fn receive() -> (SocketAddr, Arc<Mutex<Vec<Value>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, heard) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(Vec::new())));
    let kept = heard.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut reader = BufReader::new(stream.unwrap());
            reader.by_ref().lines().map_while(Result::ok).find(String::is_empty);
            // Alertmanager may be killed in the middle of a request.
            let Some(Ok(body)) = serde_json::Deserializer::from_reader(&mut reader).into_iter::<Value>().next() else {
                continue;
            };
            kept.lock().unwrap().extend(body["alerts"].as_array().unwrap().clone());
            let _may_be_gone = reader.get_mut().write_all(b"HTTP/1.0 200 OK\r\n\r\n");
        }
    });
    (address, heard)
}

impl Alertmanager {
    /// The severities with which the receiver has heard that an alert has this status.
    fn heard(&self, code: &str, status: &str) -> BTreeSet<String> {
        let heard = self.heard.lock().unwrap();
        let own = heard.iter().filter(|alert| alert["labels"]["alertname"] == code && alert["status"] == status);
        own.map(|alert| alert["labels"]["severity"].to_string()).collect()
    }

    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (receiver, heard) = receive();
        let config = format!(
            "route: {{ receiver: r, group_by: [alertname], group_wait: 0s, group_interval: 1s }}\n\
             receivers: [{{ name: r, webhook_configs: [{{ url: 'http://{receiver}/' }}] }}]\n"
        );
        std::fs::write(folder.path().join("config"), config).unwrap();
        let address = address();
        let process = Command::new("prometheus-alertmanager")
            .args([
                "--config.file=config",
                "--storage.path=.",
                "--cluster.listen-address=",
                "--web.listen-address",
                &address,
            ])
            .current_dir(&folder)
            .stderr(Stdio::null())
            .spawn()
            .expect("the package prometheus-alertmanager is installed");
        let server = Self { process, url: format!("http://{address}/api/v2/alerts"), heard, _folder: folder };
        until("Alertmanager runs", async || server.alerts().is_some()).await;
        server
    }

    fn alerts(&self) -> Option<Vec<Value>> {
        serde_json::from_slice(
            &Command::new("curl").args(["-sf", "--noproxy", "*", &self.url]).output().unwrap().stdout,
        )
        .ok()
    }

    fn fires(&self, code: &str, object: &str) -> bool {
        self.alerts()
            .unwrap()
            .iter()
            .any(|alert| alert["labels"]["alertname"] == code && alert["labels"]["object"] == object)
    }
}

impl Drop for Alertmanager {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alert_fires_in_alertmanager_until_it_is_over_and_no_other_is_resolved() {
    let server = Alertmanager::start().await;
    let (mut members, ..) =
        three_with(&format!("[events]\nwebhook = '{}'\nwebhook_format = 'alertmanager'\n", server.url)).await;
    members[2].kill();
    until("it fires", async || server.fires("mdm_away", "MDM mdm3")).await;
    until("the receiver hears of it", async || !server.heard("mdm_away", "firing").is_empty()).await;
    members[2].start();
    until("it is resolved", async || !server.fires("mdm_away", "MDM mdm3")).await;
    until("the receiver hears of its end", async || !server.heard("mdm_away", "resolved").is_empty()).await;
    assert_eq!(server.heard("mdm_away", "resolved"), server.heard("mdm_away", "firing"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_with_the_wrong_format_is_an_alert() {
    let server = Alertmanager::start().await;
    let (_members, _, client) = three_with(&format!("[events]\nwebhook = '{}'\n", server.url)).await;
    until("an alert says so", async || {
        system(&client).await.alerts.iter().any(|alert| alert.message.contains("webhook_format"))
    })
    .await;
}
