//! The disks of a node that can be proposed: local, blank, and not used by Proxmox.

use anyhow::Context;
use serde_json::Value;

use crate::look;
use crate::plan::{self, Node};
use crate::ssh::Ssh;

const SIZE_BYTES_MIN: u64 = 1 << 30;
/// Devices of other storage systems, which also have the type `disk`.
const VIRTUAL: [&str; 6] = ["/dev/nbd", "/dev/rbd", "/dev/zd", "/dev/zram", "/dev/drbd", "/dev/ublk"];
/// A disk that is not local may be another host's.
const NOT_LOCAL: [&str; 6] = ["iscsi", "fc", "fcoe", "tcp", "rdma", "usb"];

/// Prints facts in lines, and last the list of disks. A guest that is stopped does not hold the disk or the controller
/// that is passed through to it, so only its configuration shows that use.
const SURVEY: &str = r#"configs="/etc/pve/storage.cfg /etc/pve/local/qemu-server /etc/pve/local/lxc /etc/pve/mapping"
for path in $(grep -Rhos '/dev/[^,[:space:]]*' $configs | sort -u); do echo used $(readlink -m $path); done
grep -Rhs -e hostpci -e 'map .*path=' $configs | sed 's/^/passed /'
for link in /dev/disk/by-id/*; do [ ! -L $link ] || echo link $(readlink -f $link) $link; done
for disk in /sys/block/*; do echo place /dev/${disk##*/} $(readlink -f $disk $disk/multipath/*); done
echo disks
lsblk --json --bytes --paths --output NAME,TYPE,RO,RM,SIZE,TRAN,FSTYPE,PTTYPE,MOUNTPOINT"#;

/// Their paths.
pub fn disks(ssh: &Ssh, node: &Node) -> anyhow::Result<Vec<String>> {
    let mut blank = Vec::new();
    for path in unused(&ssh.run(node, SURVEY)?)? {
        if look::is_blank(ssh, node, &path)? {
            blank.push(path);
        }
    }
    Ok(blank)
}

/// The disks that nothing is known to use, by a name that stays after a reboot if they have one.
fn unused(survey: &str) -> anyhow::Result<Vec<String>> {
    let (lines, list) = survey.split_once("disks\n").context("lsblk has printed nothing")?;
    let list: Value = serde_json::from_str(list).context("cannot read the output of lsblk")?;
    let facts = |key: &str| Vec::from_iter(lines.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix(' ')));
    let proposal = |disk: &Value| {
        let name = disk["name"].as_str()?;
        let is_passed = |place: &&str| facts("passed").iter().any(|setting| passes_through(setting, place));
        let is_unused = disk["type"] == "disk"
            && disk["ro"] == false
            && disk["rm"] == false
            && disk["size"].as_u64() >= Some(SIZE_BYTES_MIN)
            && ["children", "fstype", "pttype", "mountpoint"].iter().all(|key| disk[key].is_null())
            && !VIRTUAL.iter().any(|kind| name.starts_with(kind))
            && !NOT_LOCAL.iter().any(|transport| disk["tran"] == *transport)
            && !facts("used").contains(&name)
            && !facts(&format!("place {name}")).iter().any(is_passed);
        let link = facts(&format!("link {name}")).into_iter().find(|link| plan::is_path(link));
        Some(link.unwrap_or(name).to_owned()).filter(|path| is_unused && plan::is_path(path))
    };
    Ok(list["blockdevices"].as_array().into_iter().flatten().filter_map(proposal).collect())
}

/// True if a setting names a PCI slot on the path to a disk. It may leave out the domain and the function.
fn passes_through(setting: &str, place: &str) -> bool {
    // 0000:01:00.0 is in the slot 01:00.
    let mut slots = place.split(['/', ' ']).filter_map(|part| Some(part.split_once(':')?.1.split_once('.')?.0));
    slots.any(|slot| {
        slot.contains(':') && setting.match_indices(slot).any(|(at, _)| !setting[at + slot.len()..].starts_with(':'))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PLACE: &str = "place /dev/sdb /sys/devices/pci0000:00/0000:00:02.0/0000:01:00.0/host2/2:0:0:0/block/sdb\n";

    fn proposed(facts: &str, key: &str, value: Value) -> Vec<String> {
        let mut disk =
            json!({"name": "/dev/sdb", "type": "disk", "ro": false, "rm": false, "size": 1_u64 << 40, "tran": "sata"});
        disk[key] = value;
        unused(&format!("{facts}disks\n{}", json!({ "blockdevices": [disk] }))).unwrap()
    }

    #[test]
    fn a_disk_is_proposed_by_a_name_that_stays() {
        let links = "link /dev/sdb1 /dev/disk/by-id/a\nlink /dev/sdb /dev/disk/by-id/b\\x20c\nlink /dev/sdb /dev/disk/by-id/d\n";
        assert_eq!(proposed(links, "tran", json!("nvme")), ["/dev/disk/by-id/d"]);
        assert_eq!(
            proposed(&format!("{PLACE}used /dev/sdc\npassed hostpci0: 0000:02:00.0\n"), "tran", Value::Null),
            ["/dev/sdb"]
        );
    }

    #[test]
    fn no_disk_is_proposed_that_has_data_or_is_used_or_is_not_local() {
        for (key, value) in [
            ("children", json!([{"name": "/dev/sdb1"}])),
            ("fstype", json!("zfs_member")),
            ("pttype", json!("gpt")),
            ("mountpoint", json!("[SWAP]")),
            ("name", json!("/dev/zd0")),
            ("name", json!("/dev/rbd0")),
            ("tran", json!("iscsi")),
            ("type", json!("rom")),
            ("ro", json!(true)),
            ("rm", json!(true)),
            ("size", json!(0)),
        ] {
            assert_eq!(proposed("", key, value), [""; 0], "{key}");
        }
        for used in [
            "used /dev/sdb",
            "passed hostpci0: 0000:01:00,pcie=1",
            "passed hostpci1: 01:00.0",
            "passed map path=0000:01:00.0",
        ] {
            assert_eq!(proposed(&format!("{PLACE}{used}\n"), "tran", json!("sas")), [""; 0], "{used}");
        }
    }
}
