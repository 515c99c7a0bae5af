//! A look at a host before anything is done to it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::disks::{EMPTY_ENDS, FIND_END, IS_ASHLAR};
use crate::plan::Node;
use crate::servers::ports;
use crate::ssh::Ssh;

/// Room that a host needs below /var/lib, in KiB.
const ROOM_KIB: u64 = 1 << 20;
/// How far clocks may be apart, in seconds: tickets and certificates go by them.
const CLOCK_S: u64 = 120;

/// Of so many others each host tries the ports.
const OTHERS: usize = 30;

/// What a host is like.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Its host name.
    pub name: String,
    /// Versions of our packages that it has.
    pub packages: BTreeMap<String, String>,
    /// As dpkg names it.
    pub architecture: String,
    /// How many processors it has.
    pub processors: usize,
    /// True if it belongs to a system already.
    pub is_member: bool,
    /// True if it is one of its metadata managers.
    pub is_manager: bool,
    /// True if it can listen on IPv6.
    pub has_ipv6: bool,
    /// True if a Docker Engine is installed.
    pub has_engine: bool,
    /// Disks with a data server's super block, where the host is a member.
    pub used: Vec<String>,
    /// What keeps it from being installed.
    pub problems: Vec<String>,
}

impl Facts {
    /// The file with the same package and version for this host's architecture.
    pub fn own_build(&self, package: &Path) -> PathBuf {
        let name = package.file_name().unwrap_or_default().to_string_lossy();
        match name.rsplit_once('_').filter(|(stem, _)| stem.contains('_') && !self.architecture.is_empty()) {
            Some((stem, _)) => package.with_file_name(format!("{stem}_{}.deb", self.architecture)),
            None => package.to_owned(),
        }
    }
}

/// Looks, and changes nothing.
pub fn look(ssh: &Ssh, node: &Node, now_s: u64) -> anyhow::Result<Facts> {
    let disks = check_disks(node.server.as_ref().map_or(&[], |server| &server.devices));
    let said = ssh.run(
        node,
        &format!(
            "echo name $(hostname)
            . /etc/os-release; echo system $ID
            command -v dpkg >/dev/null || echo problem dpkg is missing: only Debian-based systems are supported
            [ -d /run/systemd/system ] || echo problem it does not run systemd
            echo architecture $(dpkg --print-architecture)
            echo clock $(date +%s)
            echo processors $(nproc)
            ! command -v dockerd >/dev/null || echo engine
            [ ! -e /proc/net/if_inet6 ] || echo ipv6
            echo room $(df -Pk /var/lib | awk 'NR == 2 {{ print $4 }}')
            for package in mdm sds sdc sdt scli docker replicator; do
                version=$(dpkg-query -W -f '${{Version}}' ashlar-$package 2>/dev/null) && echo package ashlar-$package $version
            done
            member=
            for daemon in mdm sds sdc sdt replicator; do
                [ -z \"$({})\" ] || {{ member=yes; echo member; break; }}
            done
            [ -z \"$({})\" ] || echo manager
            {disks}
            true",
            has_joined("$daemon"),
            has_joined("mdm"),
        ),
    )?;
    Ok(facts(&said, now_s))
}

/// A script that says which disks are not blank. Both ends of a blank disk are zeros. It reads the shell variable `member`.
fn check_disks(devices: &[String]) -> String {
    let devices = devices.join(" ");
    format!(
        "seen=
        for device in {devices}; do
            [ -e $device ] || {{ echo problem there is no $device; continue; }}
            real=$(readlink -f $device)
            case \"$seen \" in *\" $real \"*) echo problem $real is listed twice, also as $device; continue ;; esac
            seen=\"$seen $real\"
            {FIND_END}
            empty=\"device=$device end=$end; wipefs --all \\$device; {}\"
            if {IS_ASHLAR}; then
                [ -z \"$member\" ] || {{ echo used $device; continue; }}
                echo \"problem $device contains data of an Ashlar system. To erase it: $empty\"
            elif [ -n \"$(lsblk -nro MOUNTPOINT $device 2>/dev/null)\" ] ||
                grep -q \"^${{real}}[0-9p]*[[:space:]]\" /proc/mounts /proc/swaps; then
                echo problem $device is in use
            elif [ $({{ head -c 4194304 $device; dd if=$device bs=1M iflag=skip_bytes skip=$end status=none; }} |
                tr -d '\\000' | wc -c) -gt 0 ]; then
                echo \"problem $device contains data. To erase it: $empty\"
            fi
        done",
        EMPTY_ENDS.replace('$', "\\$")
    )
}

/// Where a host will listen for the others, as bash calls it: `address/port`.
pub fn doors(node: &Node, processors: usize) -> Vec<String> {
    let managers = node.manager.iter().flat_map(|_| [6611, 9011]);
    let servers = node.server.iter().flat_map(|server| ports(server, processors));
    managers.chain(servers).map(|port| format!("{}/{port}", node.address)).collect()
}

/// Says which doors of others a firewall keeps from a host. Where nobody listens yet, a host that is reached refuses at once.
pub fn blocked(ssh: &Ssh, node: &Node, all: &[(&str, Vec<String>)]) -> anyhow::Result<Vec<String>> {
    let others = all.iter().filter(|(address, _)| *address != node.address).take(OTHERS);
    let doors = others.flat_map(|(_, doors)| doors).cloned().collect::<Vec<_>>().join(" ");
    let script = format!(
        "for door in {doors}; do
            (status=0; timeout 3 bash -c \"exec 3<>/dev/tcp/$door\" 2>/dev/null || status=$?
            [ $status != 124 ] || echo this host cannot reach $door: check the firewalls) &
        done
        wait"
    );
    Ok(ssh.run(node, &script)?.lines().map(str::to_owned).collect())
}

/// Prints something if a daemon of a host belongs to a system.
pub fn has_joined(daemon: &str) -> String {
    format!("find /var/lib/ashlar/{daemon} -name certificate.pem -o -name identity -o -name identity.json 2>/dev/null")
}

fn facts(said: &str, now_s: u64) -> Facts {
    let mut facts = Facts::default();
    for line in said.lines() {
        let (key, value) = line.split_once(' ').unwrap_or((line, ""));
        let number = value.parse::<u64>().unwrap_or_default();
        match key {
            "name" => value.clone_into(&mut facts.name),
            "architecture" => value.clone_into(&mut facts.architecture),
            "member" => facts.is_member = true,
            "manager" => facts.is_manager = true,
            "engine" => facts.has_engine = true,
            "ipv6" => facts.has_ipv6 = true,
            "used" => facts.used.push(value.to_owned()),
            "processors" => facts.processors = value.parse().unwrap_or_default(),
            "problem" => facts.problems.push(value.to_owned()),
            "package" => {
                let (name, version) = value.split_once(' ').unwrap_or((value, ""));
                facts.packages.insert(name.to_owned(), version.to_owned());
            }
            "clock" if number.abs_diff(now_s) > CLOCK_S => {
                facts.problems.push(format!("its clock differs from this machine's by {} s", number.abs_diff(now_s)));
            }
            "room" if number < ROOM_KIB => {
                facts.problems.push(format!("/var/lib has {} MiB free, but 1024 MiB are needed", number >> 10));
            }
            _ => {}
        }
    }
    facts
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, symlink};

    use super::*;

    #[test]
    fn a_disk_with_data_near_either_end_or_with_two_paths_is_a_problem() {
        const SIZE: u64 = (16 << 20) + 512;
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        let problems = |names: &[&str]| {
            let script = check_disks(&names.iter().map(|name| path(name)).collect::<Vec<_>>());
            let output =
                std::process::Command::new("bash").args(["-euc", &format!("member=\n{script}")]).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            facts(&String::from_utf8_lossy(&output.stdout), 0).problems
        };
        for at in [1 << 20, (4 << 20) - 1, SIZE - (4 << 20), SIZE - 1] {
            let disk = std::fs::File::create(path("disk")).unwrap();
            disk.set_len(SIZE).and_then(|()| disk.write_all_at(&[1], at)).unwrap();
            let said = problems(&["disk"]).concat();
            let (_, advice) = said.split_once("contains data. To erase it: ").unwrap();
            std::process::Command::new("bash").args(["-c", advice]).output().unwrap();
            assert!(problems(&["disk"]).is_empty(), "the advice erases a byte at {at}");
        }
        symlink(path("disk"), path("link")).unwrap();
        assert!(problems(&["disk", "link"]).concat().contains("is listed twice"));
    }

    #[test]
    fn what_a_host_says_becomes_facts_and_problems() {
        let said = "name host1\nsystem debian\nclock 5000\nroom 2048\npackage ashlar-mdm 0.1.0-1\nproblem there is no /dev/x\n";
        let facts = facts(said, 4000);
        assert_eq!((facts.name.as_str(), facts.is_member), ("host1", false));
        assert_eq!(facts.packages["ashlar-mdm"], "0.1.0-1");
        assert_eq!(facts.problems.len(), 3, "{:?}", facts.problems);
    }
}
