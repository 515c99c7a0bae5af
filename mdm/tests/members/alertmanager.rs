//! The webhook against Debian's Prometheus Alertmanager, on loopback.

use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::common::{address, system, three_with, until};

struct Alertmanager {
    process: Child,
    url: String,
    _folder: tempfile::TempDir,
}

impl Alertmanager {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("config"), "route: { receiver: none }\nreceivers: [{ name: none }]\n")
            .unwrap();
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
        let server = Self { process, url: format!("http://{address}/api/v2/alerts"), _folder: folder };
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
async fn an_alert_fires_in_alertmanager_until_it_is_over() {
    let server = Alertmanager::start().await;
    let (mut members, ..) =
        three_with(&format!("[events]\nwebhook = '{}'\nwebhook_format = 'alertmanager'\n", server.url)).await;
    members[2].kill();
    until("it fires", async || server.fires("mdm_away", "MDM mdm3")).await;
    members[2].start();
    until("it is resolved", async || !server.fires("mdm_away", "MDM mdm3")).await;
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
