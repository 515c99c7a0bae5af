//! Finds firewalls between the hosts of a table, and ports that are taken.
//!
//! A firewall that rejects can look like a port at which nobody listens. So each host first listens on the ports of its new
//! daemons, and then the others connect. The ports of daemons that belong to the system already are left to them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;

use crate::install::Host;
use crate::ssh::Ssh;
use crate::{parallel, servers};

/// Each host tries the managers, and so many of the hosts that follow it in the table.
const OTHERS: usize = 30;
const UNIT: &str = "ashlar-install-probe";

/// Who connects to a port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Callers {
    Hosts,
    Managers,
    /// The system works without them, and they may be outside the table.
    Optional(&'static str),
}

struct Port {
    number: u16,
    daemon: &'static str,
    callers: Callers,
}

fn ports(host: &Host) -> Vec<Port> {
    let (node, is_manager) = (&host.node, host.node.manager.is_some());
    let fixed = [
        (is_manager, "mdm", 6611, Callers::Hosts),
        (is_manager, "mdm", 9011, Callers::Managers),
        (is_manager, "mdm", 443, Callers::Optional("the console and the REST API")),
        (node.is_docker, "sdc", 7070, Callers::Optional("shares")),
        (node.is_target, "sdt", 4420, Callers::Optional("NVMe hosts")),
        (node.is_target, "sdt", 8009, Callers::Optional("NVMe hosts")),
        (node.is_replicator, "replicator", 11088, Callers::Optional("replication")),
    ];
    let data = node.server.iter().flat_map(|server| servers::ports(server, host.facts.processors));
    let all = data.map(|number| (true, "sds", number, Callers::Hosts)).chain(fixed);
    all.filter(|port| port.0).map(|(_, daemon, number, callers)| Port { number, daemon, callers }).collect()
}

/// Adds what is blocked to the facts of the host that has the port.
pub fn check(ssh: &Ssh, hosts: &mut [Host]) -> anyhow::Result<()> {
    let reached = Vec::from_iter(hosts.iter().enumerate().filter(|(_, host)| host.facts.is_reached));
    let run = |host: &Host, script: &str| {
        ssh.run(&host.node, script).with_context(|| format!("row {}: checking for firewalls", host.node.row))
    };
    let probed = || -> anyhow::Result<Vec<(String, String)>> {
        let listening = parallel::map(&reached, |(_, host)| run(host, &listen(host)));
        let listening = listening.into_iter().collect::<anyhow::Result<Vec<String>>>()?;
        let places = Vec::from_iter(0..reached.len());
        let said = parallel::map(&places, |&own| {
            let is_near = |place: usize| (place + reached.len() - own) % reached.len() <= OTHERS;
            let others = reached
                .iter()
                .enumerate()
                .filter(|(place, (_, other))| *place != own && (is_near(*place) || other.node.manager.is_some()));
            let tries = others.map(|(place, (index, other))| connect(reached[own].1, *index, other, &listening[place]));
            run(reached[own].1, &format!("{TRY}\n{}wait", String::from_iter(tries)))
        });
        listening.into_iter().zip(said).map(|(listening, said)| Ok((listening, said?))).collect()
    };
    let said = probed();
    let stopped = parallel::map(&reached, |(_, host)| run(host, &stop()));
    let mut blocked: BTreeMap<usize, Blocked> = BTreeMap::new();
    let mut taken: Vec<(usize, u16)> = Vec::new();
    for ((own, caller), (listening, said)) in reached.iter().zip(said?) {
        taken.extend(listening.lines().filter_map(|line| Some((*own, line.strip_prefix("taken ")?.parse().ok()?))));
        for (index, port) in said.lines().filter_map(|line| line.split_once(' ')) {
            blocked.entry(index.parse()?).or_default().entry(port.parse()?).or_default().insert(caller.node.row);
        }
    }
    blocked.into_iter().for_each(|(index, blocked)| report(&mut hosts[index], &blocked));
    taken.into_iter().for_each(|(index, port)| report_taken(&mut hosts[index], port));
    stopped.into_iter().try_for_each(|stopped| stopped.map(drop))
}

/// The rows that cannot reach each port.
type Blocked = BTreeMap<u16, BTreeSet<usize>>;

fn stop() -> String {
    format!("! systemctl --quiet is-active {UNIT} || systemctl stop {UNIT}")
}

/// A script that listens on the free ports of new daemons, and prints them. It prints `taken PORT` for the others. The unit ends
/// by itself if the installer is killed.
fn listen(host: &Host) -> String {
    let new = ports(host).into_iter().filter(|port| !host.facts.joined.contains(port.daemon));
    let addresses = Vec::from_iter(new.map(|port| format!("'{}'", host.listen(port.number)))).join(" ");
    format!(
        r#"{}
        listens() {{ grep -qs ":$(printf %04X "${{1##*:}}") 0*:0000 0A" /proc/net/tcp /proc/net/tcp6; }}
        set -f --
        for address in {addresses}; do
            if ! listens "$address"; then
                set -- "$@" "--listen=$address"
            elif timeout 5 bash -c "exec 3<>/dev/tcp/{}/${{address##*:}}" 2>/dev/null; then
                echo "taken ${{address##*:}}"
            fi
        done
        [ $# != 0 ] || exit 0
        systemd-run --quiet --collect --unit={UNIT} --property=RuntimeMaxSec=600 systemd-socket-activate --accept "$@" true
        for option; do
            while ! listens "$option" && systemctl --quiet is-active {UNIT}; do sleep 0.1; done
        done
        ! systemctl --quiet is-active {UNIT} || for option; do echo "${{option##*:}}"; done"#,
        stop(),
        host.node.address
    )
}

/// `try INDEX ADDRESS PORT listens|unknown` prints the index and the port if a firewall is in the way.
const TRY: &str = r#"try() {
    status=0; said=$(LC_ALL=C timeout 5 bash -c "exec 3<>/dev/tcp/$2/$3" 2>&1) || status=$?
    case "$status $4 $said" in "0 "* | *" unknown "*"Connection refused"*) ;; *) echo $1 $3 ;; esac
}"#;

fn connect(caller: &Host, index: usize, other: &Host, listening: &str) -> String {
    let wanted =
        ports(other).into_iter().filter(|port| port.callers != Callers::Managers || caller.node.manager.is_some());
    let line = |Port { number, .. }| {
        let state = if listening.lines().any(|line| line.parse() == Ok(number)) { "listens" } else { "unknown" };
        format!("try {index} {} {number} {state} &\n", other.node.address)
    };
    wanted.map(line).collect()
}

fn report_taken(host: &mut Host, number: u16) {
    let text = format!("another program listens on its port {number}");
    match ports(host).iter().find(|port| port.number == number).map(|port| port.callers) {
        Some(Callers::Optional(what)) => host.facts.notes.push(format!("{text}, which Ashlar uses for {what}")),
        _ => host.facts.problems.push(format!("{text}: stop that program")),
    }
}

fn report(host: &mut Host, blocked: &Blocked) {
    let causes =
        if host.node.is_named() { "the firewalls, and that those hosts resolve its name" } else { "the firewalls" };
    for port in ports(host) {
        let Some(rows) = blocked.get(&port.number) else { continue };
        let more = if rows.len() > 3 { " and others" } else { "" };
        let rows = Vec::from_iter(rows.iter().take(3).map(|row| format!("row {row}"))).join(", ");
        let text = format!("its port {} cannot be reached from {rows}{more}", port.number);
        match port.callers {
            Callers::Optional(what) => host.facts.notes.push(format!("{text}: open it for {what}")),
            Callers::Hosts | Callers::Managers => host.facts.problems.push(format!("{text}: check {causes}")),
        }
    }
    if host.facts.has_firewalld {
        let options = String::from_iter(blocked.keys().map(|port| format!(" --add-port={port}/tcp")));
        host.facts
            .notes
            .push(format!("to open these ports: firewall-cmd --permanent{options} && firewall-cmd --reload"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::look::Facts;
    use crate::plan;

    #[test]
    fn a_refused_connection_is_a_firewall_only_where_the_host_listens() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        // The listener holds the port only on 127.0.0.1.
        let script = format!(
            "{TRY}\ntry 1 127.0.0.1 {port} listens; try 2 127.0.0.2 {port} unknown; try 3 127.0.0.2 {port} listens"
        );
        let output = std::process::Command::new("sh").args(["-ec", &script]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("3 {port}\n"));
    }

    #[test]
    fn only_the_ports_of_managers_and_servers_stop_an_installation() {
        let table = "IPs,MDM,SDS,Devices,SDT,Docker,Replicator\n10.0.0.1,yes,yes,/dev/sdb,yes,yes,yes\n";
        let node = plan::read(table.as_bytes()).unwrap().nodes.remove(0);
        let mut host = Host { node, facts: Facts { has_firewalld: true, ..Facts::default() } };
        let blocked = ports(&host).iter().map(|port| (port.number, [3].into())).collect();
        report(&mut host, &blocked);
        assert_eq!((host.facts.problems.len(), host.facts.notes.len()), (3, 6));
        let command = host.facts.notes.last().unwrap();
        assert!(
            [443, 4420, 6611, 7070, 7072, 8009, 9011, 11088]
                .iter()
                .all(|port| command.contains(&format!("={port}/tcp")))
        );
    }
}
