//! `ashlar-install`: a table of hosts becomes a system, by the user's own ssh. Run again, it goes on where it was broken off, adds the
//! hosts that are new in the table, and brings packages that are newer.

mod browser;
mod catalog;
mod copies;
mod disks;
mod docker;
mod erase;
mod firewall;
mod install;
mod layout;
mod look;
mod packaging;
mod parallel;
mod plan;
mod proxmox;
mod replicators;
mod repository;
mod rows;
mod servers;
mod settings;
mod source;
mod ssh;
mod support;
mod survey;
mod table;
mod targets;
mod transport;
mod zones;

use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::{CommandFactory, Parser};
use daemon::files::small_file;
use disks::Disk;
use install::{Host, Install};
use plan::Node;
use proxmox::cluster::{self, Cluster};
use source::Source;
use ssh::Ssh;

/// Install Ashlar on the hosts listed in a table, add hosts to a system, or upgrade it.
#[derive(Parser)]
#[command(name = "ashlar-install", version, max_term_width = 100)]
struct Arguments {
    /// The table, as CSV: IPs, Username, Password, Is MDM/TB, Is SDS, SDS Device List, Is SDC, Is SDT, Is Docker,
    /// Is Proxmox, Is Replicator, Protection Domain, Zone, Fault Set, Storage Pool, Copies, Erasure Coding.
    #[arg(required_unless_present_any = ["browser", "man", "proxmox"])]
    plan: Option<PathBuf>,
    /// Install on the Proxmox VE cluster of this node, and add the storage. Without a table, propose one.
    #[arg(long, conflicts_with = "browser")]
    proxmox: bool,
    /// Network of the storage, such as 10.0.1.0/24, for the nodes that --proxmox adds to its table.
    #[arg(long, value_name = "CIDR", requires = "proxmox", conflicts_with = "plan", value_parser = cluster::network)]
    network: Option<ipnet::IpNet>,
    #[command(flatten)]
    source: source::Options,
    /// Name of the system, if a new one is created.
    #[arg(long, default_value = "ashlar")]
    name: String,
    /// Dry run: check the hosts and show what would be done.
    #[arg(long)]
    look: bool,
    /// Collect the hosts' logs into this folder, for support, and do nothing else.
    #[arg(long, value_name = "FOLDER", conflicts_with = "look")]
    logs: Option<PathBuf>,
    /// Uninstall Ashlar from these hosts, delete all its data, and erase its disks.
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
    /// Write the man page into a directory.
    #[arg(long, hide = true, value_name = "FOLDER")]
    man: Option<PathBuf>,
}

impl Arguments {
    fn install<'a>(&'a self, ssh: &'a Ssh, hosts: &'a [Host], source: &'a Source) -> Install<'a> {
        Install { ssh, hosts, source, name: &self.name, settings: &self.settings }
    }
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
    if let Some(directory) = &arguments.man {
        return daemon::manual::write(Arguments::command(), Some(directory));
    }
    let is_plain =
        |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) && !name.starts_with('-');
    ensure!(
        is_plain(&arguments.name),
        "'{}' is not a valid system name: use letters, digits and . _ -",
        arguments.name
    );
    if let Some(address) = arguments.browser {
        let given = arguments.source.options().chain([format!("--name={}", arguments.name)]);
        let options = arguments.ssh_options.iter().map(|option| format!("--ssh-option={option}"));
        return browser::serve(address, given.chain(options).chain(arguments.settings.options()).collect());
    }
    let mut ssh = Ssh::new(arguments.ssh_options.clone())?;
    let nodes = match &arguments.plan {
        _ if arguments.proxmox => proxmox_table(arguments, &mut ssh)?,
        Some(path) => read_table(path)?,
        None => bail!("specify the CSV file with the table of hosts"),
    };
    if arguments.logs.is_some() || arguments.uninstall {
        return support(arguments, &ssh, &survey::look_at(&ssh, nodes));
    }
    let mut source = arguments.source.open()?;
    println!("{source}");
    let mut hosts = survey::look_at(&ssh, nodes);
    let checked = survey::check(&ssh, &mut hosts, &source.catalog);
    hosts.iter().for_each(|host| survey::print(host, &source.catalog));
    checked.context("nothing was done")?;
    ensure!(
        hosts.iter().all(|host| host.facts.problems.is_empty()),
        "nothing was done: solve the problems above first"
    );
    if let Some(line) = transport::planned(&hosts, arguments.settings.transport) {
        println!("{line}");
    }
    let question = say_disks(&arguments.install(&ssh, &hosts, &source))?;
    if arguments.look {
        return Ok(());
    }
    if !arguments.yes {
        confirm(question)?;
    }
    install::fetch_packages(&mut source, &hosts).context("nothing was done")?;
    if arguments.proxmox {
        cluster::save(&Vec::from_iter(hosts.iter().map(|host| host.node.clone())))?;
    }
    let install = arguments.install(&ssh, &hosts, &source);
    install.carry_out()?;
    say_completed(&install)
}

fn read_table(path: &Path) -> anyhow::Result<Vec<Node>> {
    let bytes = small_file::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    parse_table(&bytes, &path.display().to_string())
}

fn parse_table(bytes: &[u8], title: &str) -> anyhow::Result<Vec<Node>> {
    let plan::Plan { nodes, unused, ignored } =
        plan::read(bytes).map_err(|wrong| anyhow::anyhow!("{title}:\n  {}", wrong.join("\n  ")))?;
    if !unused.is_empty() {
        println!("ignoring unknown columns (check their spelling): {}", unused.join(", "));
    }
    ignored.iter().for_each(|note| println!("{note}"));
    Ok(nodes)
}

/// The table that is given. Otherwise that of the last run, with rows for the cluster's new nodes.
fn proxmox_table(arguments: &Arguments, ssh: &mut Ssh) -> anyhow::Result<Vec<Node>> {
    let (cluster, saved) = (Cluster::read()?, Path::new(cluster::TABLE));
    let path = arguments.plan.as_deref().or(saved.exists().then_some(saved));
    let mut nodes = path.map(read_table).transpose()?.unwrap_or_default();
    let installs = arguments.logs.is_none() && !arguments.uninstall;
    ensure!(installs || path.is_some(), "{} is missing: give the table of hosts", saved.display());
    if installs && arguments.plan.is_none() {
        let proposed = cluster.complete(ssh, nodes, arguments.network)?;
        let table = table::write(&proposed)?;
        path.iter().for_each(|path| println!("The table of the last run is in {}.", path.display()));
        println!("{table}");
        if path.is_none() {
            cluster::check_proposal(&proposed)?;
        }
        nodes = parse_table(table.as_bytes(), "the table above")?;
    }
    if installs {
        cluster::warn_of_corosync(&nodes, arguments.network)?;
    }
    cluster.share_keys(ssh, &nodes);
    Ok(nodes)
}

/// Collects logs or uninstalls. Neither needs packages.
fn support(arguments: &Arguments, ssh: &Ssh, hosts: &[Host]) -> anyhow::Result<()> {
    let source = Source::default();
    hosts.iter().for_each(|host| survey::print(host, &source.catalog));
    let install = arguments.install(ssh, hosts, &source);
    if let Some(folder) = &arguments.logs {
        return install.collect_logs(folder);
    }
    if let Some(host) = hosts.iter().find(|host| host.facts.has_trial) {
        bail!(
            "nothing was done: row {} has a trial system that uses the packages: {}",
            host.node.row,
            survey::REMOVE_TRIAL
        );
    }
    if !arguments.yes {
        confirm(
            "This uninstalls Ashlar from all hosts in the table, erases its disks, and deletes all volumes and all keys in /etc/ashlar.",
        )?;
    }
    install.uninstall()
}

/// Says which servers have several processes, what the zones are, how many copies the pools keep, and which disks will be formatted.
/// Gives the question to ask before.
fn say_disks(install: &Install<'_>) -> anyhow::Result<&'static str> {
    let known = match install.first()?.facts.is_manager {
        true => install
            .list("device")
            .and_then(|devices| Ok((devices, install.list("sds")?, install.list("storage-pool")?))),
        false => Ok(Default::default()),
    };
    let (known, servers, pools) = match known {
        Ok(known) => known,
        Err(error) => {
            println!("Cannot list the disks that the system uses: {error:#}");
            return Ok("Disks in the table that the system does not use will be formatted.");
        }
    };
    install.hosts.iter().filter_map(|host| servers::planned(host, &servers)).for_each(|line| println!("{line}"));
    zones::planned(install.hosts).iter().for_each(|line| println!("{line}"));
    copies::planned(install.hosts, &pools)?.iter().for_each(|line| println!("{line}"));
    for disks in disks::list(install.hosts, &known, Disk::GivenUp) {
        println!(
            "Skipped, removed from the system earlier: {disks}. If you have replaced such a disk, put the path that \
             `scli device list` shows into the table. To use a removed disk again, run `scli device add --erase`."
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
    let is_upgraded = |host: &Host| host.facts.is_manager && !host.missing(&install.source.catalog).is_empty();
    if install.hosts.iter().any(is_upgraded) {
        return Ok(());
    }
    let next = match install.hosts.iter().any(|host| host.node.is_proxmox) {
        true => "Proxmox VE now offers the storage for the disks of new guests.".to_owned(),
        false => format!("scli volume add --name first --size 10GiB   on {address}"),
    };
    println!(
        "  https://{host}/   in a browser: user admin\n  ssh -l '{user}' {address} {sudo}cat /etc/ashlar/admin-password   \
         shows the password: save it, then delete the file\n  {next}"
    );
    Ok(())
}

/// A temporary directory that other users cannot enter.
fn private_directory(prefix: &str) -> anyhow::Result<tempfile::TempDir> {
    let private = std::fs::Permissions::from_mode(0o700);
    tempfile::Builder::new()
        .prefix(prefix)
        .permissions(private)
        .tempdir()
        .context("cannot create a temporary directory")
}

fn confirm(what: &str) -> anyhow::Result<()> {
    ensure!(std::io::stdin().is_terminal(), "no terminal to ask for confirmation: use --yes");
    print!("{what} Continue? [y/N] ");
    std::io::stdout().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    ensure!(is_yes(&answer), "nothing was done");
    Ok(())
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].iter().any(|yes| answer.trim().eq_ignore_ascii_case(yes))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_y_and_yes_confirm() {
        let answers = ["y\n", "YES\r\n", " Yes ", "\n", "no", "yesterday"];
        assert_eq!(answers.map(super::is_yes), [true, true, true, false, false, false]);
    }
}
