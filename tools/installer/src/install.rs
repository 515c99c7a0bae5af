//! The installation steps. They can be interrupted and run again: each step first checks whether it is already done.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::catalog::Catalog;
use crate::look::{Facts, has_joined};
use crate::packaging::CACHE;
use crate::parallel;
use crate::plan::{Manager, Node};
use crate::servers::Servers;
use crate::settings::Settings;
use crate::source::Source;
use crate::ssh::Ssh;

/// How long a system that lacks copies or daemons may make no progress.
const COMPLETE_TIMEOUT: Duration = Duration::from_secs(900);
const PAUSE: Duration = Duration::from_secs(1);

/// Waits for a short time only, because a script holds its host's lock.
const WAIT: &str = "scli -o json wait healthy --redundancy-only --timeout 10s || [ $? = 3 ]";

/// Begins configurations that were written here.
const MARK: &str = "# ashlar-install has written this.";

/// A host, and what it is like.
pub struct Host {
    /// Its row.
    pub node: Node,
    /// What was seen.
    pub facts: Facts,
}

impl Host {
    /// What the system calls it.
    pub fn name(&self) -> &str {
        self.node.name.as_deref().unwrap_or(&self.facts.name)
    }

    /// Where its daemons listen. With a name that is all its addresses.
    pub fn listen(&self, port: u16) -> String {
        match (self.node.is_named(), self.facts.has_ipv6) {
            (false, _) => self.node.at(port),
            (true, true) => format!("[::]:{port}"),
            (true, false) => format!("0.0.0.0:{port}"),
        }
    }

    /// Our packages that it needs.
    pub fn packages(&self) -> Vec<&'static str> {
        let wanted = [
            (self.node.manager.is_some(), "ashlar-mdm"),
            (self.node.manager.is_some(), "ashlar-scli"),
            (self.node.server.is_some(), "ashlar-sds"),
            (self.node.has_client(), "ashlar-sdc"),
            (self.node.is_docker, "ashlar-docker"),
            (self.node.is_proxmox, "ashlar-pve"),
            (self.node.is_replicator, "ashlar-replicator"),
            (self.node.is_target, "ashlar-sdt"),
        ];
        wanted.into_iter().filter(|(is_wanted, _)| *is_wanted).map(|(_, package)| package).collect()
    }

    /// Packages that it lacks, or has in another version.
    pub fn missing(&self, catalog: &Catalog) -> Vec<&'static str> {
        let has = |package: &str| self.facts.packages.get(package).map(String::as_str) == catalog.version(package);
        self.packages().into_iter().filter(|package| !has(package)).collect()
    }
}

/// A daemon of a host.
pub struct Daemon {
    /// What is run.
    pub program: &'static str,
    /// What its configuration and its folder are called.
    pub files: String,
    /// Its unit.
    pub unit: String,
}

impl Daemon {
    /// The only one of its kind, or the first.
    pub fn only(program: &'static str) -> Self {
        Self { program, files: program.to_owned(), unit: format!("ashlar-{program}") }
    }
}

/// Packages that go with another one if the source has them. A host works without them.
const COMPANIONS: [(&str, &str); 2] = [("ashlar-docker", "ashlar-shares"), ("ashlar-mdm", "ashlar-doc")];

fn companions<'a>(packages: &'a [&str]) -> impl Iterator<Item = &'a str> {
    COMPANIONS.into_iter().filter(|(package, _)| packages.contains(package)).map(|(_, companion)| companion)
}

/// Brings all packages to this machine before a host is changed.
pub fn fetch_packages(source: &mut Source, hosts: &[Host]) -> anyhow::Result<()> {
    for host in hosts {
        let missing = host.missing(&source.catalog);
        for package in missing.iter().copied().chain(companions(&missing)) {
            source.fetch(package, &host.facts.platform)?;
        }
    }
    Ok(())
}

/// All that steps need.
pub struct Install<'a> {
    /// The way to the hosts.
    pub ssh: &'a Ssh,
    pub hosts: &'a [Host],
    /// What is installed.
    pub source: &'a Source,
    /// What a new system is called.
    pub name: &'a str,
    pub settings: &'a Settings,
}

impl Install<'_> {
    /// The manager on which the system is made and asked: one that it has already, wherever new ones stand in the table.
    pub fn first(&self) -> anyhow::Result<&Host> {
        let managers = self.hosts.iter().filter(|host| host.node.manager == Some(Manager::Full));
        let first = managers.min_by_key(|host| !host.facts.is_manager);
        let first = first.context("the table has no full metadata manager, only tie-breakers")?;
        ensure!(
            first.facts.is_manager || self.hosts.iter().all(|host| !host.facts.is_member),
            "some hosts already belong to a system, but none of its metadata managers is in the table: add one"
        );
        Ok(first)
    }

    pub(crate) fn run(&self, host: &Host, what: &str, script: &str) -> anyhow::Result<String> {
        say(host, what);
        self.run_silently(host, what, script)
    }

    pub(crate) fn run_silently(&self, host: &Host, what: &str, script: &str) -> anyhow::Result<String> {
        self.ssh
            .run(&host.node, script)
            .with_context(|| format!("row {}, {}: {what}", host.node.row, host.node.address))
    }

    /// Does the same on several hosts at once.
    pub(crate) fn each(
        &self,
        hosts: &[&Host],
        work: impl Fn(&Host) -> anyhow::Result<()> + Sync,
    ) -> anyhow::Result<()> {
        let done = parallel::map(hosts, |host| work(host));
        let failed = Vec::from_iter(done.into_iter().filter_map(|done| Some(format!("{:#}", done.err()?))));
        ensure!(failed.is_empty(), "{}", failed.join("\n"));
        Ok(())
    }

    /// Everything.
    pub fn carry_out(&self) -> anyhow::Result<()> {
        if self.first()?.facts.is_manager {
            // To be logged in is what all the rest needs.
            self.make_system()?;
            self.refuse_old_daemons()?;
        }
        self.plan_transport()?;
        self.plan_proxmox_password()?;
        self.upgrade()?;
        let fresh: Vec<&Host> = self.hosts.iter().filter(|host| !host.facts.is_member).collect();
        self.each(&fresh, |host| self.put(host, &host.missing(&self.source.catalog)))?;
        self.make_system()?;
        self.join_managers()?;
        let servers = self.add_servers()?;
        self.join_others(&servers)?;
        self.set_zones()?;
        self.add_devices(&servers)?;
        self.join_targets()?;
        self.join_replicators()?;
        self.join_docker_hosts()?;
        self.wait_complete()?;
        self.apply_settings(&servers)?;
        self.set_transport()?;
        self.join_proxmox()?;
        self.set_codings()
    }

    fn put(&self, host: &Host, packages: &[&str]) -> anyhow::Result<()> {
        if packages.is_empty() {
            return Ok(());
        }
        self.run(host, "creating a directory for packages", &format!("mkdir -p {CACHE}"))?;
        let (platform, format) = (&host.facts.platform, host.facts.platform.format);
        let send = |package: &str| {
            let file = self.source.file(package, platform).with_context(|| format!("there is no package {package}"))?;
            let to = format!("{CACHE}/{package}.{}", format.extension());
            self.ssh.send(&host.node, file, &to).map(|()| to)
        };
        let files = packages.iter().map(|package| send(package)).collect::<anyhow::Result<Vec<_>>>()?;
        let mut steps = Vec::new();
        if let Some(key) = self.source.key(platform) {
            self.ssh.send(&host.node, key, &format!("{CACHE}/key.asc"))?;
            steps.push(format!("rpm --import {CACHE}/key.asc"));
        }
        steps.push(format.install(&files.join(" ")));
        if packages.contains(&"ashlar-sds") {
            steps.push(format!("[ -x /usr/sbin/smartctl ] || {}", format.try_to_install("smartmontools")));
        }
        for companion in companions(packages).filter(|companion| self.source.file(companion, platform).is_some()) {
            steps.push(format.try_to_install(&send(companion)?));
        }
        let script = format!("{}\nrm -r {CACHE}", steps.join("\n"));
        self.run(host, &format!("installing {}", packages.join(", ")), &script).map(drop)
    }

    /// One host after the other, managers first, clients last, each when all copies are there: volumes stay in use.
    fn upgrade(&self) -> anyhow::Result<()> {
        for package in [
            "ashlar-mdm",
            "ashlar-scli",
            "ashlar-sds",
            "ashlar-sdt",
            "ashlar-replicator",
            "ashlar-sdc",
            "ashlar-docker",
            "ashlar-pve",
        ] {
            for host in self
                .hosts
                .iter()
                .filter(|host| host.facts.is_member && host.missing(&self.source.catalog).contains(&package))
            {
                self.wait_complete()?;
                if package == "ashlar-sdt" && host.facts.packages.contains_key(package) {
                    self.wait_for_other_paths(host);
                }
                self.put(host, &[package])?;
            }
        }
        Ok(())
    }

    fn make_system(&self) -> anyhow::Result<()> {
        let (first, name) = (self.first()?, self.name);
        let config = self.manager_config(first);
        let script = format!(
            "umask 022
            {config}
            new=/etc/ashlar/admin-password made=/var/lib/ashlar/mdm/authority.pem
            if ! [ -e $made ]; then
                [ -s $new ] || (umask 077; head -c 18 /dev/urandom | base64 >$new)
                mdm create-system --config /etc/ashlar/mdm.toml --name {name} --admin-password-file $new
            fi
            systemctl enable --now ashlar-mdm
            for second in $(seq 60); do
                scli system show >/dev/null 2>&1 && exit
                [ -e $new ] && scli login --mdm {} --ca $made --password-file $new 2>/dev/null && exit
                sleep 1
            done
            echo 'cannot log in: run scli login as admin on this host, then run the installer again'
            exit 1",
            first.node.at(6611)
        );
        self.run(first, "configuring the first metadata manager", &script).map(drop)
    }

    /// Asks the system.
    pub(crate) fn scli(&self, arguments: &str) -> anyhow::Result<String> {
        let first = self.first()?;
        self.ssh.run(&first.node, &format!("scli {arguments}")).with_context(|| format!("scli {arguments}"))
    }

    pub(crate) fn list(&self, noun: &str) -> anyhow::Result<Vec<Value>> {
        let list: Value = serde_json::from_str(&self.scli(&format!("-o json {noun} list"))?)?;
        Ok(list.as_array().cloned().unwrap_or_default())
    }

    /// Makes an object in a protection domain unless there is one of that name.
    pub(crate) fn add(&self, noun: &str, name: &str, domain: &str) -> anyhow::Result<()> {
        match self.find(noun, name, domain)? {
            Some(_) => Ok(()),
            None => self.scli(&format!("{noun} add --name {name} --protection-domain {domain}")).map(drop),
        }
    }

    /// The id of an object in a protection domain: another one may have one of that name.
    pub(crate) fn find(&self, noun: &str, name: &str, domain: &str) -> anyhow::Result<Option<String>> {
        let all = self.list(noun)?;
        let found = all.iter().find(|object| object["name"] == name && object["protection_domain"] == domain);
        Ok(found.and_then(|found| found["id"].as_str()).map(str::to_owned))
    }

    /// Has a daemon of a host join, unless it has.
    pub(crate) fn join(
        &self,
        host: &Host,
        daemon: &Daemon,
        config: &str,
        token_for: &str,
        options: &str,
    ) -> anyhow::Result<()> {
        say(host, &format!("configuring {}", daemon.files));
        self.join_silently(host, daemon, config, token_for, options)
    }

    /// The same without a line of progress.
    pub(crate) fn join_silently(
        &self,
        host: &Host,
        daemon: &Daemon,
        config: &str,
        token_for: &str,
        options: &str,
    ) -> anyhow::Result<()> {
        let Daemon { program, files, unit } = daemon;
        let script = match self.ssh.run(&host.node, &format!("{} || true", has_joined(files)))?.trim() {
            "" => {
                let token = self.scli(&format!("system join-token {token_for}"))?;
                let token = token.lines().last().context("scli printed no join token")?;
                format!(
                    "(umask 077; echo '{token}' >/run/ashlar-token)
                    {program} join --config /etc/ashlar/{files}.toml --token-file /run/ashlar-token {options}
                    rm /run/ashlar-token"
                )
            }
            _ => String::new(),
        };
        let script = format!("{config}\n{script}\nsystemctl enable --now {unit}");
        self.run_silently(host, &format!("configuring {files}"), &script).map(drop)
    }

    /// The key that leads every daemon to the metadata managers when they have new addresses.
    pub(crate) fn managers(&self) -> String {
        let managers = self.hosts.iter().filter(|host| host.node.manager.is_some());
        let addresses: Vec<String> = managers.map(|host| host.node.at(6611)).collect();
        format!("managers = {addresses:?}")
    }

    fn manager_config(&self, host: &Host) -> String {
        let mut more = format!(
            "listen = \"{}\"\npeer_listen = \"{}\"\ngateway_listen = \"{}\"\nmetrics_listen = \"127.0.0.1:9611\"\n{}",
            host.listen(6611),
            host.listen(9011),
            host.listen(443),
            self.managers()
        );
        if host.node.is_named() {
            more += &format!("\naddress = \"{}\"\npeer_address = \"{}\"", host.node.at(6611), host.node.at(9011));
        }
        // The file takes the passwords of webhooks. The unit runs as the user `ashlar`.
        let private = "if getent group ashlar >/dev/null; then chgrp ashlar $file; fi; chmod 640 $file";
        format!("{}\n{private}", config("mdm", host.name(), &more))
    }

    fn join_managers(&self) -> anyhow::Result<()> {
        let first = self.first()?.node.address.clone();
        for host in self.hosts.iter().filter(|host| host.node.manager.is_some() && host.node.address != first) {
            let options = if host.node.manager == Some(Manager::TieBreaker) { "--tie-breaker" } else { "" };
            self.join(host, &Daemon::only("mdm"), &self.manager_config(host), "--for mdm", options)?;
        }
        Ok(())
    }

    fn join_others(&self, servers: &Servers<'_>) -> anyhow::Result<()> {
        let all: Vec<&Host> = self.hosts.iter().collect();
        self.each(&all, |host| {
            if let Some((.., own)) = servers.iter().find(|(other, ..)| other.node.address == host.node.address) {
                self.join_servers(host, own)?;
            }
            if host.node.has_client() {
                let mut more = format!("metrics_listen = \"127.0.0.1:9613\"\n{}", self.managers());
                if !host.node.is_client {
                    // The plugin attaches the volumes that it needs.
                    more += "\nattach = \"none\"";
                }
                let config = config("sdc", host.name(), &more);
                self.join(host, &Daemon::only("sdc"), &config, "--for sdc", "")?;
            }
            Ok(())
        })
    }

    /// What the system shows of itself.
    fn shown(&self) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.scli("-o json system show")?)?)
    }

    /// What people should look at.
    pub fn alerts(&self) -> anyhow::Result<Vec<String>> {
        let shown = self.shown()?;
        let alerts = shown["alerts"].as_array().into_iter().flatten();
        Ok(alerts.filter_map(|alert| alert["message"].as_str()).map(str::to_owned).collect())
    }

    /// Until all servers are there, and all copies.
    pub(crate) fn wait_complete(&self) -> anyhow::Result<()> {
        let mut deadline = Instant::now() + COMPLETE_TIMEOUT;
        let (first, mut said) = (self.first()?, String::new());
        loop {
            let answer: anyhow::Result<Value> =
                self.ssh.run(&first.node, WAIT).and_then(|text| Ok(serde_json::from_str(&text)?));
            if let Ok(shown) = &answer {
                deadline = next_deadline(deadline, Instant::now(), shown);
            }
            // A manager that has just been restarted takes a moment.
            let why = match answer.map(|answer| unfinished(&answer)) {
                Ok(None) => return Ok(()),
                Ok(Some(message)) => message,
                Err(error) => format!("{error:#}"),
            };
            ensure!(Instant::now() < deadline, "timed out waiting for the system to become healthy: {why}");
            if why != said {
                say(first, &format!("waiting: {why}"));
                said = why;
            }
            std::thread::sleep(PAUSE);
        }
    }
}

/// Prints a line of progress.
pub(crate) fn say(host: &Host, what: &str) {
    eprintln!("{:<16} {what}", host.node.address);
}

/// Large devices can take hours to open and to catch up, so the time counts from the last progress.
fn next_deadline(deadline: Instant, now: Instant, shown: &Value) -> Instant {
    if shown["progressing"] == true { now + COMPLETE_TIMEOUT } else { deadline }
}

/// Says what is missing or under way, if something is. `shown`: the output of [`WAIT`].
fn unfinished(shown: &Value) -> Option<String> {
    let Some(problems) = shown["problems"].as_array() else { return Some("scli gave an unexpected answer".to_owned()) };
    let messages: Vec<&str> = problems.iter().filter_map(|problem| problem["message"].as_str()).collect();
    (!problems.is_empty()).then(|| messages.join("; "))
}

/// Writes a configuration file, unless there is one by hand. One of an earlier run is replaced until the daemon has joined: the table
/// may have been corrected.
pub(crate) fn config(daemon: &str, name: &str, more: &str) -> String {
    let data = format!("/var/lib/ashlar/{daemon}");
    let joined = has_joined(daemon);
    format!(
        "mkdir -p /etc/ashlar
file=/etc/ashlar/{daemon}.toml
if ! [ -e $file ] || {{ [ -z \"$({joined})\" ] && grep -q '^{MARK}' $file; }}; then cat >$file; fi <<'END'
{MARK}
name = \"{name}\"
data_directory = \"{data}\"
{more}
END"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_answer_without_problems_ends_the_wait() {
        let run = |cases: &str| {
            let script = format!("scli() {{ case \"$*\" in {cases} esac; }}\n{WAIT}");
            let output = std::process::Command::new("sh").args(["-ec", &script]).output().unwrap();
            output.status.success().then(|| unfinished(&serde_json::from_slice(&output.stdout).unwrap()))
        };
        let waiting = Some(Some("away".to_owned()));
        assert_eq!(run(r#"*wait*) echo '{"problems": []}';;"#), Some(None));
        assert_eq!(run(r#"*wait*) echo '{"problems": [{"message": "away"}]}'; return 3;;"#), waiting);
        assert_eq!(run("*wait*) return 1;;"), None);
        assert!(run("*wait*) echo {};;").unwrap().is_some());
    }

    #[test]
    fn the_wait_counts_from_the_last_progress() {
        let now = Instant::now();
        assert_eq!(next_deadline(now, now, &json!({"progressing": true})), now + COMPLETE_TIMEOUT);
        assert_eq!(next_deadline(now, now, &json!({"progressing": false})), now);
    }
}
