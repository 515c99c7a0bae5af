//! What people are told while too few metadata managers run: which ones are missing, what still works, and what to start.

use mdm_api::address::host_of;
use mdm_api::command::{ClusterView, MdmView};
use mdm_api::ids::MdmId;
use mdm_api::launcher::Launcher;

/// True if more than half of the metadata managers are heard: only then anything can be changed.
pub fn has_majority(cluster: &ClusterView) -> bool {
    has_majority_without(cluster, &[])
}

/// The same, if these managers failed too.
pub(crate) fn has_majority_without(cluster: &ClusterView, failing: &[MdmId]) -> bool {
    let voters = || cluster.members.iter().filter(|member| member.mdm.voter);
    2 * voters().filter(|member| member.connected && !failing.contains(&member.mdm.id)).count() > voters().count()
}

/// What is missing, what still works, and what to start. `None`: there are enough, as far as the member knows that was asked.
pub fn missing(cluster: &ClusterView) -> Option<String> {
    missing_under(&Launcher::Systemd, cluster)
}

/// The same for daemons that this launcher has started.
pub fn missing_under(launcher: &Launcher, cluster: &ClusterView) -> Option<String> {
    if has_majority(cluster) {
        return None;
    }
    let voters = || cluster.members.iter().filter(|member| member.mdm.voter);
    let away: Vec<&MdmView> = voters().filter(|member| !member.connected).collect();
    let names: Vec<String> =
        away.iter().map(|member| format!("{} ({})", member.mdm.name, host_of(&member.mdm.address))).collect();
    let (all, needed) = (voters().count(), voters().count() / 2 + 1);
    Some(format!(
        "{} of {all} metadata managers are disconnected: {}. Until {needed} managers run, there is no failover, no repair and no change. \
         Volumes in use work only as long as all their data servers and disks do. Start the missing ones ({}), or reconnect them",
        away.len(),
        names.join(", "),
        launcher.start("mdm", None),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cluster(connected: &[bool]) -> ClusterView {
        let member = |(index, connected): (usize, &bool)| {
            let address = format!("10.0.0.{}:6611", index + 1);
            let mdm = json!({
                "id": index + 1, "name": format!("mdm{}", index + 1), "role": "Manager", "address": address,
                "peer_address": address, "store_id": 1, "voter": true,
            });
            json!({ "mdm": mdm, "connected": connected })
        };
        let members: Vec<_> = connected.iter().enumerate().map(member).collect();
        let view = json!({ "system": 1, "name": "dev", "members": members, "leader": null, "answered_by": 1 });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn without_a_majority_the_missing_managers_are_named_and_what_still_works() {
        assert_eq!(missing(&cluster(&[true, true, false])), None);
        let text = missing(&cluster(&[true, false, false])).unwrap();
        for part in ["2 of 3", "mdm2 (10.0.0.2), mdm3 (10.0.0.3)", "work only as long as", "systemctl start ashlar-mdm"]
        {
            assert!(text.contains(part), "{text}");
        }
        assert!(missing(&cluster(&[true, false])).is_some(), "half is not enough");
    }
}
