//! Notices as Events. One that lasts is sent again before Kubernetes forgets it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::Event;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::PostParams;
use serde_json::json;
use tokio::time::Instant;

use super::cluster::Cluster;
use crate::core::plan::Notice;

const REPEAT: Duration = Duration::from_secs(600);
/// A text that changes all the time, such as one with a progress, is sent no more often.
const CHANGE_PAUSE: Duration = Duration::from_secs(20);
const MESSAGE_BYTES_MAX: usize = 1024;

pub(super) struct Events {
    pod: String,
    /// The last text for each node and reason, and when it was sent.
    sent: BTreeMap<(Option<String>, &'static str), (String, Instant)>,
}

/// One notice for each node and reason. Otherwise the first two texts would take turns, and hide the rest.
fn combined(notices: &[Notice]) -> Vec<Notice> {
    let mut texts: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for notice in notices {
        texts.entry((notice.node.clone(), notice.reason)).or_default().insert(&notice.message);
    }
    let notice =
        |((node, reason), all): (_, BTreeSet<&str>)| Notice { node, reason, message: Vec::from_iter(all).join(" | ") };
    texts.into_iter().map(notice).collect()
}

impl Events {
    pub fn new(pod: String) -> Self {
        Self { pod, sent: BTreeMap::new() }
    }

    /// An Event that cannot be sent holds up nothing.
    pub async fn send(&mut self, cluster: &Cluster, notices: &[Notice]) {
        self.sent.retain(|_, (_, at)| at.elapsed() < REPEAT);
        for notice in &combined(notices) {
            let key = (notice.node.clone(), notice.reason);
            if self.sent.get(&key).is_some_and(|(text, at)| *text == notice.message || at.elapsed() < CHANGE_PAUSE) {
                continue;
            }
            tracing::warn!(node = notice.node, reason = notice.reason, "{}", notice.message);
            if let Err(error) = self.create(cluster, notice).await {
                tracing::warn!("cannot create an Event: {error:#}");
            }
            self.sent.insert(key, (notice.message.clone(), Instant::now()));
        }
    }

    async fn create(&self, cluster: &Cluster, notice: &Notice) -> anyhow::Result<()> {
        let own = cluster.client.default_namespace();
        // Events of nodes are in the namespace `default`, and `kubectl describe` finds them by the name as their uid.
        let (namespace, object) = match &notice.node {
            Some(node) => ("default", json!({ "apiVersion": "v1", "kind": "Node", "name": node, "uid": node })),
            None => (
                own,
                json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "ashlar-operator", "namespace": own }),
            ),
        };
        let now = Timestamp::from_second(mdm_net::clock::wall_s().try_into()?)?.to_string();
        let event: Event = serde_json::from_value(json!({
            "metadata": { "generateName": "ashlar-" },
            "involvedObject": object,
            "type": "Warning",
            "reason": notice.reason,
            "message": notice.message[..notice.message.floor_char_boundary(MESSAGE_BYTES_MAX)],
            "source": { "component": "ashlar" },
            "reportingInstance": self.pod,
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }))?;
        Ok(Api::namespaced(cluster.client.clone(), namespace).create(&PostParams::default(), &event).await.map(drop)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_notice_hides_another_with_the_same_reason() {
        let notices = ["a", "b", "a", "c"].map(|text| Notice { node: None, reason: "Any", message: text.to_owned() });
        assert_eq!(Vec::from_iter(combined(&notices).into_iter().map(|notice| notice.message)), ["a | b | c"]);
    }
}
