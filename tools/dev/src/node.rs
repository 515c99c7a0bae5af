//! Processes of nodes: started apart from this one, found again, signalled.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use mdm_api::ids::ProcessIncarnation;
use mdm_net::process::{Stat, is_dead};
use rustix::process::{Pid, Signal, kill_process};

use crate::build::{build_missing, program};
use crate::state::{Node, Process, Role, State};
use crate::status;

/// Where a process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// It runs.
    Running,
    /// It is stopped by a signal.
    Paused,
    /// It is not there.
    Dead,
}

impl Life {
    /// In a word.
    pub fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Dead => "dead",
        }
    }
}

/// What /proc says of a process.
pub fn stat(pid: i32) -> Option<Stat> {
    mdm_net::process::stat(pid).ok()?
}

/// Where a node's process is.
pub fn life(node: &Node) -> Life {
    let Some(process) = node.process else { return Life::Dead };
    match stat(process.pid) {
        Some(stat) if stat.starttime == process.started && !is_dead(&stat) => match stat.state {
            'T' | 't' => Life::Paused,
            _ => Life::Running,
        },
        _ => Life::Dead,
    }
}

/// A command of a daemon, in its network namespace if it has one. Mounts stay this machine's: `nsenter` changes nothing but
/// the network.
pub fn command(node: &Node, arguments: &[&str]) -> anyhow::Result<Command> {
    let program = program(node.role.program())?;
    let mut command = match &node.namespace {
        Some(namespace) => {
            let mut command = Command::new("nsenter");
            command.arg(format!("--net=/run/netns/{namespace}")).arg("--").arg(program);
            command
        }
        None => Command::new(program),
    };
    command
        .args(arguments)
        .arg("--config")
        .arg(&node.config)
        .env(mdm_api::launcher::VARIABLE, crate::build::launcher());
    Ok(command)
}

/// Runs a daemon's command to its end and gives what it printed.
pub fn run(node: &Node, arguments: &[&str]) -> anyhow::Result<String> {
    let output = command(node, arguments)?
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {}", node.role.program()))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        bail!("{} {}: {}", node.name, arguments.join(" "), errors.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Has a daemon join by a token, which no process list shows.
pub fn join(node: &Node, token: &str) -> anyhow::Result<()> {
    let path = node.config.with_extension("token");
    let context = || format!("cannot save a join token in {}", path.display());
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.create(true).truncate(true).write(true).mode(0o600).open(&path).with_context(context)?;
    file.write_all(token.as_bytes()).with_context(context)?;
    let joined = run(node, &["join", "--token-file", &path.display().to_string()]);
    std::fs::remove_file(&path).with_context(context)?;
    joined.map(drop)
}

/// Starts a node's daemon in a process group of its own and records it.
pub fn spawn(state: &mut State, name: &str) -> anyhow::Result<()> {
    spawn_after(state, name, None)
}

fn spawn_after(state: &mut State, name: &str, follows: Option<ProcessIncarnation>) -> anyhow::Result<()> {
    let node = state.node(name)?.clone();
    if node.role == Role::Docker {
        crate::docker::check_no_other_plugin()?;
    }
    let log = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&node.log)
        .with_context(|| format!("cannot write {}", node.log.display()))?;
    let child = command(&node, &["run"])?
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot start {name}"))?;
    let pid = i32::try_from(child.id()).context("the process id does not fit in 31 bits")?;
    let started =
        stat(pid).with_context(|| format!("{name} exited immediately: see {}", node.log.display()))?.starttime;
    for saved in &mut state.saved.nodes {
        if saved.name == name {
            saved.process = Some(Process { pid, started, follows });
        }
    }
    state.save()
}

/// The last lines of a node's log, for error messages.
pub fn log_tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(5)..].join("\n")
}

/// Sends a signal to the nodes that a name means.
pub fn signal(state: &State, name: &str, signal: &str) -> anyhow::Result<()> {
    let number = match signal.trim_start_matches("SIG").to_ascii_uppercase().as_str() {
        "KILL" | "9" => Signal::KILL,
        "TERM" | "15" => Signal::TERM,
        "STOP" => Signal::STOP,
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "QUIT" => Signal::QUIT,
        "ABRT" => Signal::ABORT,
        other => {
            bail!("'{other}' is not a supported signal: choose KILL, TERM, STOP, CONT, HUP, INT, QUIT or ABRT")
        }
    };
    let nodes = state.nodes(name)?;
    let all = name == "all";
    for node in &nodes {
        match (life(node), node.process) {
            (Life::Dead, _) | (_, None) if all => {}
            (Life::Dead, _) | (_, None) => {
                bail!(
                    "{} is not running: start it with '{dev} start {}'",
                    node.name,
                    node.name,
                    dev = crate::build::called()
                )
            }
            (_, Some(process)) => send(process, number).with_context(|| format!("cannot signal {}", node.name))?,
        }
    }
    if number == Signal::KILL {
        // The signal is certain; that the process is gone, and its ports and locks with it, takes a moment.
        wait_dead(&nodes, Duration::from_secs(10))?;
    } else if number == Signal::STOP {
        // Until one thread has taken the signal, the others still serve requests.
        wait_for(&nodes, Duration::from_secs(10), |life| life != Life::Running)?;
    }
    Ok(())
}

fn send(process: Process, signal: Signal) -> anyhow::Result<()> {
    let pid = Pid::from_raw(process.pid).context("no such process")?;
    match kill_process(pid, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Waits until all of them are gone.
pub fn wait_dead(nodes: &[&Node], timeout: Duration) -> anyhow::Result<()> {
    wait_for(nodes, timeout, |life| life == Life::Dead)
}

fn wait_for(nodes: &[&Node], timeout: Duration, has_stopped: fn(Life) -> bool) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    for node in nodes {
        while !has_stopped(life(node)) {
            if Instant::now() > deadline {
                bail!("{} does not stop", node.name);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    Ok(())
}

/// The processes of dead data servers that the system counts on all the same, as long as it has not noticed. Nobody is asked
/// where no manager runs.
fn counted_on(state: &State, nodes: &[(String, Life)]) -> BTreeMap<String, ProcessIncarnation> {
    let is_dead = |name: &str| nodes.iter().any(|(node, life)| node == name && *life == Life::Dead);
    let dead_server = state.saved.nodes.iter().any(|node| node.role == Role::Sds && is_dead(&node.name));
    let manager = state.saved.nodes.iter().any(|node| node.role == Role::Mdm && life(node) == Life::Running);
    if !dead_server || !manager {
        return BTreeMap::new();
    }
    // Without an answer there is no majority, and nothing is called healthy before there is one.
    let Ok(view) = status::view(state) else { return BTreeMap::new() };
    let counted = view.sds.into_iter().filter(|sds| sds.connected);
    counted.filter_map(|sds| Some((sds.name, sds.incarnation?))).collect()
}

/// Starts what is dead.
pub fn start(state: &mut State, name: &str) -> anyhow::Result<()> {
    let roles: Vec<Role> = state.nodes(name)?.iter().map(|node| node.role).collect();
    build_missing(&roles)?;
    let names: Vec<(String, Life)> = state.nodes(name)?.iter().map(|n| (n.name.clone(), life(n))).collect();
    let counted_on = counted_on(state, &names);
    for (node, life) in names {
        match life {
            Life::Dead => spawn_after(state, &node, counted_on.get(&node).copied())?,
            _ if name == "all" => {}
            Life::Running => bail!("{node} is already running"),
            Life::Paused => {
                bail!("{node} is paused: resume it with '{dev} resume {node}'", dev = crate::build::called())
            }
        }
    }
    Ok(())
}

/// Ends all nodes: clients first, so that devices are given back in good order; then what is left, hard.
pub fn stop_all(state: &State) -> anyhow::Result<()> {
    for role in [Role::Docker, Role::Replicator, Role::Sdt, Role::Sdc, Role::Sds, Role::Mdm] {
        let nodes: Vec<&Node> = state.saved.nodes.iter().filter(|n| n.role == role && life(n) != Life::Dead).collect();
        for node in &nodes {
            if let Some(process) = node.process {
                send(process, Signal::CONT)?;
                send(process, Signal::TERM)?;
            }
        }
        if wait_dead(&nodes, Duration::from_secs(10)).is_err() {
            for node in nodes.iter().filter(|n| life(n) != Life::Dead) {
                if let Some(process) = node.process {
                    send(process, Signal::KILL)?;
                }
            }
            wait_dead(&nodes, Duration::from_secs(10))?;
        }
    }
    Ok(())
}
