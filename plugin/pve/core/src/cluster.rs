//! The Proxmox cluster, as this node sees it at the start of a call.

use std::collections::BTreeMap;

use mdm_api::ids::SdcId;
use serde::Deserialize;

/// A label has room for more, but lists have not.
const GUEST_NAME_CHARS_MAX: usize = 63;

/// The Perl module passes it as JSON. The default knows no node and has no quorum, so nothing is taken from anybody.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// The name of this node.
    pub node: String,
    pub has_quorum: bool,
    /// The other nodes.
    pub others: BTreeMap<String, Node>,
    /// The guests that the call is about, as far as they have a configuration.
    pub guests: BTreeMap<u32, Guest>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Node {
    pub is_online: bool,
    /// The command that opens a shell there.
    pub ssh: Vec<String>,
    /// The data client that it has published. Host names are never compared: two clusters may both have a `pve1`.
    #[serde(skip)]
    pub sdc: Option<SdcId>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Guest {
    /// The node that has its configuration.
    pub node: String,
    pub is_container: bool,
    pub name: Option<String>,
}

impl Cluster {
    /// The other node that has this data client.
    pub(crate) fn node_of(&self, sdc: SdcId) -> Option<(&str, &Node)> {
        let nodes = self.others.iter().filter(|(_, node)| node.sdc == Some(sdc));
        // A node that was renamed can be listed twice. The one that is online must be asked.
        nodes.max_by_key(|(_, node)| node.is_online).map(|(name, node)| (name.as_str(), node))
    }

    pub(crate) fn is_here(&self, guest: u32) -> bool {
        self.guests.get(&guest).is_some_and(|guest| guest.node == self.node)
    }

    /// True if the guest is on another node that is online, as during a migration to this one.
    pub(crate) fn is_on_online_node(&self, guest: u32) -> bool {
        self.guests.get(&guest).and_then(|guest| self.others.get(&guest.node)).is_some_and(|node| node.is_online)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.has_quorum && self.others.values().all(|node| node.is_online)
    }

    /// Such as `VM 100 (web1)`.
    pub(crate) fn title_of(&self, id: u32) -> String {
        let guest = self.guests.get(&id);
        let kind = if guest.is_some_and(|guest| guest.is_container) { "CT" } else { "VM" };
        let name = guest.and_then(|guest| guest.name.as_deref()).unwrap_or_default();
        let name: String = name.chars().filter(char::is_ascii_graphic).take(GUEST_NAME_CHARS_MAX).collect();
        if name.is_empty() { format!("{kind} {id}") } else { format!("{kind} {id} ({name})") }
    }
}
