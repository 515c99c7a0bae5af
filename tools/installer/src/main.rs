//! `ashlar-install`: a table of hosts becomes a system, by the user's own ssh. Run again, it goes on where it was broken off, adds the
//! hosts that are new in the table, and brings packages that are newer.

mod browser;
mod disks;
mod docker;
mod install;
mod look;
mod plan;
mod replicators;
mod servers;
mod settings;
mod ssh;
mod support;
mod targets;

use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use clap::Parser;
use disks::Disk;
use install::{Host, Install, Packages};
use ssh::Ssh;

/// Install Ashlar on the hosts listed in a table, add hosts to a system, or upgrade it.
#[derive(Parser)]
#[command(name = "ashlar-install", version, max_term_width = 100)]
struct Arguments {
    /// The table, as CSV: IPs, Username, Password, Is MDM/TB, Is SDS, SDS Device List, Is SDC, Is SDT, Is Docker,
    /// Is Replicator, Protection Domain, Fault Set, Storage Pool.
    #[arg(required_unless_present = "browser")]
    plan: Option<PathBuf>,
    /// Directory with the .deb packages, as built by tools/packages/build.
    #[arg(long, default_value = ".")]
    packages: PathBuf,
    /// Name of the system, if a new one is created.
    #[arg(long, default_value = "ashlar")]
    name: String,
    /// Dry run: check the hosts and show what would be done.
    #[arg(long)]
    look: bool,
    /// Collect the hosts' logs into this folder, for support, and do nothing else.
    #[arg(long, value_name = "FOLDER", conflicts_with = "look")]
    logs: Option<PathBuf>,
    /// Uninstall Ashlar from these hosts and delete all its data.
    #[arg(long, conflicts_with_all = ["look", "logs"])]
    uninstall: bool,
    /// Run the installer as a web page, for a browser on this machine.
    #[arg(long, value_name = "ADDRESS", num_args = 0..=1, default_missing_value = "127.0.0.1:8880", conflicts_with = "plan")]
    browser: Option<SocketAddr>,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    /// Extra option for ssh, such as IdentityFile=KEY.
    #[arg(long = "ssh-option", value_name = "OPTION")]
    ssh_options: Vec<String>,
    #[command(flatten)]
    settings: settings::Settings,
}

fn main() -> ExitCode {
    // As ssh calls it, to be told a password.
    if let Ok(password) = std::env::var(ssh::PASSWORD) {
        println!("{}", ssh::answer(std::env::args().nth(1).as_deref(), &password));
        return ExitCode::SUCCESS;
    }
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ashlar-install: {}", daemon::printing::printable(&format!("{error:#}")).replace("\\n", "\n"));
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let is_plain =
        |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) && !name.starts_with('-');
    ensure!(
        is_plain(&arguments.name),
        "'{}' is not a valid system name: use letters, digits and . _ -",
        arguments.name
    );
    if let Some(address) = arguments.browser {
        let given = [("--packages", arguments.packages.display().to_string()), ("--name", arguments.name.clone())];
        let given = given.into_iter().flat_map(|(option, value)| [option.to_owned(), value]);
        let options = arguments.ssh_options.iter().map(|option| format!("--ssh-option={option}"));
        return browser::serve(address, given.chain(options).chain(arguments.settings.options()).collect());
    }
    let path = arguments.plan.as_deref().context("specify the CSV file with the table of hosts")?;
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let plan::Plan { nodes, unused, ignored } =
        plan::read(&bytes).map_err(|wrong| anyhow::anyhow!("{}:\n  {}", path.display(), wrong.join("\n  ")))?;
    if !unused.is_empty() {
        println!("ignoring unknown columns (check their spelling): {}", unused.join(", "));
    }
    ignored.iter().for_each(|note| println!("{note}"));
    let packages = packages(&arguments.packages)?;
    let ssh = Ssh::new(arguments.ssh_options.clone())?;
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let mut looked = on_each(&nodes, |node| look::look(&ssh, node, now_s));
    let processors = |facts: &anyhow::Result<look::Facts>| facts.as_ref().map_or(0, |facts| facts.processors);
    let doors =
        nodes.iter().zip(&looked).map(|(node, facts)| (node.address.as_str(), look::doors(node, processors(facts))));
    let doors: Vec<_> = doors.collect();
    for (facts, blocked) in looked.iter_mut().zip(on_each(&nodes, |node| look::blocked(&ssh, node, &doors))) {
        if let Ok(facts) = facts {
            facts.problems.extend(blocked.unwrap_or_else(|error| vec![format!("{error:#}")]));
        }
    }
    let (mut hosts, mut wrong): (Vec<Host>, usize) = (Vec::new(), 0);
    for (node, facts) in nodes.into_iter().zip(looked) {
        let mut problems = match &facts {
            Ok(facts) => facts.problems.clone(),
            Err(error) => vec![format!("{error:#}")],
        };
        let host = Host { node, facts: facts.unwrap_or_default() };
        let state = if host.facts.is_member { "belongs to a system" } else { "new" };
        println!(
            "row {:<3} {:<16} {:<16} {state}: {}",
            host.node.row,
            host.node.address,
            host.facts.name,
            host.packages().join(", ")
        );
        if let Some(server) = &host.node.server {
            let fault_set = server.fault_set.iter().map(|set| format!(", fault set {set}")).collect::<String>();
            let (devices, pool, domain) = (server.devices.join(", "), &server.pool, &server.domain);
            println!("        disks {devices} for storage pool {pool} in protection domain {domain}{fault_set}");
        }
        if host.node.is_docker && problems.is_empty() && !host.facts.has_engine {
            println!("        it has no Docker Engine yet; the plugin serves the one that you install");
        }
        for (package, column) in [("ashlar-docker", "Is Docker"), ("ashlar-replicator", "Is Replicator")] {
            let is_installed = host.facts.packages.get(package).is_some_and(|version| !version.is_empty());
            if is_installed && !host.packages().contains(&package) {
                println!("        its {package} is not upgraded: write yes in the column {column}");
            }
        }
        let is_twin = |other: &&Host| {
            let is_new = !(host.facts.is_member && other.facts.is_member);
            is_new && !host.name().is_empty() && other.name() == host.name() && host.node.does_as(&other.node)
        };
        if let Some(twin) = hosts.iter().find(is_twin) {
            println!("        same name {} as row {}: set another name for one of them", host.name(), twin.node.row);
            wrong += 1;
        }
        let new = host.packages().into_iter().filter_map(|name| {
            packages.get(name).filter(|(version, _)| host.facts.packages.get(name) != Some(version))
        });
        let missing = new.map(|(_, file)| host.facts.own_build(file)).filter(|file| !file.exists());
        problems.extend(missing.map(|file| format!("its architecture needs {}, which is missing", file.display())));
        problems.iter().for_each(|problem| println!("        {problem}"));
        wrong += problems.len();
        hosts.push(host);
    }
    let install =
        Install { ssh: &ssh, hosts: &hosts, packages: &packages, name: &arguments.name, settings: &arguments.settings };
    if let Some(folder) = &arguments.logs {
        return install.collect_logs(folder);
    }
    if arguments.uninstall {
        if !arguments.yes {
            confirm(
                "This uninstalls Ashlar from all hosts in the table and deletes all volumes and all keys in /etc/ashlar.",
            )?;
        }
        return install.uninstall();
    }
    ensure!(wrong == 0, "nothing was done: solve the problems above first");
    for package in hosts.iter().flat_map(Host::packages) {
        ensure!(
            packages.contains_key(package),
            "{} has no package {package}: see --packages",
            arguments.packages.display()
        );
    }
    let question = say_disks(&install)?;
    if arguments.look {
        return Ok(());
    }
    if !arguments.yes {
        confirm(question)?;
    }
    install.carry_out()?;
    say_completed(&install)
}

/// Says which servers have several processes and which disks will be formatted, and gives the question to ask before.
fn say_disks(install: &Install<'_>) -> anyhow::Result<&'static str> {
    let known = match install.first()?.facts.is_manager {
        true => install.list("device").and_then(|devices| Ok((devices, install.list("sds")?))),
        false => Ok(Default::default()),
    };
    let (known, servers) = match known {
        Ok(known) => known,
        Err(error) => {
            println!("Cannot list the disks that the system uses: {error:#}");
            return Ok("Disks in the table that the system does not use will be formatted.");
        }
    };
    install.hosts.iter().filter_map(|host| servers::planned(host, &servers)).for_each(|line| println!("{line}"));
    for disks in disks::list(install.hosts, &known, Disk::GivenUp) {
        println!(
            "Skipped, removed from the system earlier: {disks}. To use a disk again, run `scli device add --erase`."
        );
    }
    let fresh = disks::list(install.hosts, &known, Disk::New);
    fresh.iter().for_each(|disks| println!("New, will be formatted: {disks}"));
    Ok(if fresh.is_empty() { "No disk will be formatted." } else { "The new disks will be formatted." })
}

fn say_completed(install: &Install<'_>) -> anyhow::Result<()> {
    let (node, alerts) = (&install.first()?.node, install.alerts()?);
    let (host, address, user) = (node.host(), &node.address, &node.user);
    let sudo = if user == "root" { "" } else { "sudo " };
    if alerts.is_empty() {
        println!("Completed. The system is healthy.\n");
    } else {
        println!(
            "Completed. All MDMs and SDSs are connected and no data is degraded, but there are alerts:\n  {}\n",
            alerts.join("\n  ")
        );
    }
    println!(
        "  https://{host}/   in a browser: user admin\n  ssh -l '{user}' {address} {sudo}cat /etc/ashlar/admin-password   \
         shows the password: save it, then delete the file\n  scli volume add --name first --size 10GiB   on {address}"
    );
    Ok(())
}

/// Asks all hosts at once.
fn on_each<T: Send>(
    nodes: &[plan::Node],
    ask: impl Fn(&plan::Node) -> anyhow::Result<T> + Sync,
) -> Vec<anyhow::Result<T>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(|| ask(node))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|_| bail!("a thread panicked"))).collect()
    })
}

fn confirm(what: &str) -> anyhow::Result<()> {
    ensure!(std::io::stdin().is_terminal(), "no terminal to ask for confirmation: use --yes");
    print!("{what} Continue? [y/N] ");
    std::io::stdout().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    ensure!(answer.trim().eq_ignore_ascii_case("y"), "nothing was done");
    Ok(())
}

/// Our packages in a folder; of several versions the newest.
fn packages(folder: &Path) -> anyhow::Result<Packages> {
    let mut packages = Packages::new();
    let entries = std::fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    for path in entries.flatten().map(|entry| entry.path()) {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let Some((package, version)) = name.strip_suffix(".deb").and_then(|name| name.split_once('_')) else {
            continue;
        };
        let version = version.rsplit_once('_').map_or(version, |(version, _)| version);
        let newer = |old: &str| {
            let compared = Command::new("dpkg").args(["--compare-versions", version, "gt", old]).status();
            compared.map_or(version > old, |status| status.success())
        };
        if packages.get(package).is_none_or(|(old, _)| newer(old)) {
            packages.insert(package.to_owned(), (version.to_owned(), path.clone()));
        }
    }
    Ok(packages)
}
