//! A look at a host before anything is done to it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use mdm_net::version::{self, DOCKER_MIN, LINUX_MIN};

use crate::catalog::Platform;
use crate::disks::{EMPTY_ENDS, FIND_END, IS_ASHLAR};
use crate::packaging::{DETECT, Format};
use crate::plan::Node;
use crate::ssh::Ssh;

/// Room that a host needs below /var/lib, in KiB.
const ROOM_KIB: u64 = 1 << 20;
/// How far clocks may be apart, in seconds: tickets and certificates go by them.
const CLOCK_S: u64 = 120;

/// The programs are linked against this version of the C library.
const GLIBC_MIN: [u32; 2] = [2, 34];
/// The first release whose storage plugins have all calls that ours needs.
const PROXMOX_MIN: [u32; 2] = [8, 4];

/// What a host is like.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// False if nothing is known of it.
    pub is_reached: bool,
    /// Its host name.
    pub name: String,
    /// Versions of our packages that it has.
    pub packages: BTreeMap<String, String>,
    pub platform: Platform,
    /// How many processors it has.
    pub processors: usize,
    /// True if it belongs to a system already.
    pub is_member: bool,
    /// Its daemons that have joined.
    pub joined: BTreeSet<String>,
    /// True if it is one of its metadata managers.
    pub is_manager: bool,
    /// True if it can listen on IPv6.
    pub has_ipv6: bool,
    /// True if a Docker Engine is installed.
    pub has_engine: bool,
    pub has_firewalld: bool,
    /// True if the kernel calls one of its disks in the table rotational.
    pub has_hard_disks: bool,
    /// True if `ashlar-dev` has a system on it.
    pub has_trial: bool,
    /// Disks with a data server's super block, or that one has erased, where the host is a member.
    pub used: Vec<String>,
    /// What keeps it from being installed.
    pub problems: Vec<String>,
    /// What people should know, although it can be installed.
    pub notes: Vec<String>,
}

/// Looks, and changes nothing.
pub fn look(ssh: &Ssh, node: &Node) -> anyhow::Result<Facts> {
    let disks = check_disks(node.server.as_ref().map_or(&[], |server| &server.devices));
    let said = ssh.run(
        node,
        &format!(
            "echo name $(uname -n)
            {DETECT}
            echo linux $(uname -r)
            echo glibc $(getconf GNU_LIBC_VERSION 2>/dev/null || echo 0)
            echo io_uring_disabled $(cat /proc/sys/kernel/io_uring_disabled 2>/dev/null)
            ! command -v firewall-cmd >/dev/null || echo firewalld
            [ ! -e /var/lib/ashlar-dev/dev.json ] || echo trial
            [ -d /run/systemd/system ] || echo problem it does not run systemd
            echo clock $(date +%s)
            echo processors $(nproc)
            ! command -v dockerd >/dev/null || echo engine $(dockerd --version)
            command -v pvesm >/dev/null || echo no_proxmox
            ! command -v pveversion >/dev/null || echo proxmox $(pveversion | cut -d / -f 2)
            [ ! -e /proc/net/if_inet6 ] || echo ipv6
            echo room $(df -Pk /var/lib | awk 'NR == 2 {{ print $4 }}')
            for part in mdm sds sdc sdt scli docker replicator pve; do
                package=ashlar-$part
                version=$(case $format in rpm) {} ;; *) {} ;; esac) && echo package $package $version
            done
            member=
            for daemon in mdm sds sdc sdt replicator; do
                [ -z \"$({})\" ] || {{ member=yes; echo joined $daemon; }}
            done
            {disks}
            true",
            Format::Rpm.version(),
            Format::Deb.version(),
            has_joined("$daemon"),
        ),
    )?;
    // Not earlier: the script may have waited for minutes, until that of an interrupted run had ended.
    Ok(facts(node, &said, SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs()))
}

/// True if a disk could be formatted.
pub fn is_blank(ssh: &Ssh, node: &Node, path: &str) -> anyhow::Result<bool> {
    // A disk that cannot be read must not pass for one without data.
    let script =
        format!("member=\nhead -c 1 {path} >/dev/null 2>&1 || echo unreadable\n{}", check_disks(&[path.to_owned()]));
    Ok(ssh.run(node, &script)?.lines().all(|line| line == "rotational"))
}

/// A script that says which disks are not blank, or are rotational. Both ends of a blank disk are zeros. It reads the shell variable `member`.
fn check_disks(devices: &[String]) -> String {
    let devices = devices.join(" ");
    format!(
        "seen=
        for device in {devices}; do
            [ -e $device ] || {{ echo problem there is no $device; continue; }}
            real=$(readlink -f $device)
            case \"$seen \" in *\" $real \"*) echo problem $real is listed twice, also as $device; continue ;; esac
            seen=\"$seen $real\"
            [ \"$(lsblk -ndro ROTA $real 2>/dev/null)\" != 1 ] || echo rotational
            {FIND_END}
            empty=\"device=$device end=$end; wipefs --all \\$device; {}\"
            if {IS_ASHLAR}; then
                [ -z \"$member\" ] || {{ echo used $device; continue; }}
                echo \"problem $device contains data of an Ashlar system. To erase it: $empty\"
            elif [ -n \"$member\" ] && grep -qsxF $device /var/lib/ashlar/sds*/erased; then
                echo used $device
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

/// Prints something if a daemon of a host belongs to a system.
pub fn has_joined(daemon: &str) -> String {
    format!("find /var/lib/ashlar/{daemon} -name certificate.pem -o -name identity -o -name identity.json 2>/dev/null")
}

fn facts(node: &Node, said: &str, now_s: u64) -> Facts {
    let mut facts = Facts { is_reached: true, ..Facts::default() };
    for line in said.lines() {
        let (key, value) = line.split_once(' ').unwrap_or((line, ""));
        let number = value.parse::<u64>().unwrap_or_default();
        match key {
            "name" => value.clone_into(&mut facts.name),
            "architecture" => value.clone_into(&mut facts.platform.architecture),
            "format" if value == Format::Rpm.extension() => facts.platform.format = Format::Rpm,
            "joined" => {
                facts.joined.insert(value.to_owned());
                facts.is_member = true;
                facts.is_manager |= value == "mdm";
            }
            "linux" => facts.problems.extend(version::refusal("Linux", value, LINUX_MIN)),
            "glibc" => facts.problems.extend(version::refusal("glibc", value, GLIBC_MIN)),
            "engine" => {
                facts.has_engine = true;
                facts.problems.extend(version::refusal("Docker Engine", value, DOCKER_MIN).filter(|_| node.is_docker));
            }
            "io_uring_disabled" if number > 0 && node.server.is_some() => facts.notes.push(format!(
                "kernel.io_uring_disabled is {number}. A data server that may not use io_uring uses threads, which are slower"
            )),
            "no_proxmox" if node.is_proxmox => {
                facts.problems.push("it has no Proxmox VE: write no in the column Is Proxmox".to_owned());
            }
            "proxmox" if node.is_proxmox => facts.problems.extend(version::refusal("Proxmox VE", value, PROXMOX_MIN)),
            "trial" => facts.has_trial = true,
            "firewalld" => facts.has_firewalld = true,
            "rotational" => facts.has_hard_disks = true,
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

    fn node() -> Node {
        crate::plan::read(b"IPs,MDM,SDS,Devices,Docker\n10.0.0.1,yes,yes,/dev/x,yes\n").unwrap().nodes.remove(0)
    }

    #[test]
    fn a_node_with_an_old_proxmox_is_refused_only_if_it_gets_the_plugin() {
        let problems = |is_proxmox, said| facts(&Node { is_proxmox, ..node() }, said, 0).problems;
        assert!(problems(true, "proxmox 8.3.5")[0].contains("Proxmox VE"));
        assert!(problems(true, "proxmox 8.4.0").is_empty() && problems(false, "proxmox 7.4-3").is_empty());
    }

    #[test]
    fn old_counterparts_are_problems_and_a_refused_io_uring_is_a_note() {
        let old =
            facts(&node(), "linux 4.18.0-553.el8\nglibc glibc 2.28\nengine Docker version 19.03.15, build 9\n", 0);
        let names = ["Linux 4.18 is too old", "glibc 2.28 is too old", "Docker Engine 19.3 is too old"];
        assert!(old.problems.len() == 3 && old.problems.iter().zip(names).all(|(said, name)| said.starts_with(name)));
        let nine = facts(&node(), "format rpm\nlinux 5.14.0-503.el9\nglibc glibc 2.34\nio_uring_disabled 2\n", 0);
        assert_eq!((nine.platform.format, nine.problems.len()), (Format::Rpm, 0));
        assert!(nine.notes[0].starts_with("kernel.io_uring_disabled is 2"));
    }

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
            facts(&node(), &String::from_utf8_lossy(&output.stdout), 0).problems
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
        let said = "name host1\nclock 5000\nroom 2048\npackage ashlar-mdm 0.1.0-1\nproblem there is no /dev/x\n";
        let facts = facts(&node(), said, 4000);
        assert_eq!((facts.name.as_str(), facts.is_member), ("host1", false));
        assert_eq!(facts.packages["ashlar-mdm"], "0.1.0-1");
        assert_eq!(facts.problems.len(), 3, "{:?}", facts.problems);
    }
}
