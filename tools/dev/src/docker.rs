//! `dev up --docker`: the volume plugin of a trial system, for the Docker Engine of this machine.
//!
//! Its socket is the only file outside the system's directory.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use daemon::files::write_private;
use daemon::packages::install_command;
use daemon::password;
use daemon::printing::print;
use mdm_api::command::{AdminCommand, SystemView};
use mdm_api::model::UserRole;

use crate::admin::Admin;
use crate::node::{Life, life};
use crate::state::{Node, Role, State};
use crate::{build, volume};

/// The name of the node, its account and its project.
const NAME: &str = "docker";
const SOCKET: &str = "/run/docker/plugins/ashlar.sock";
/// Each shows that a real plugin is set up, even while it is stopped.
const REAL_FILES: [&str; 4] = [
    "/etc/ashlar/docker-password",
    "/etc/systemd/system/multi-user.target.wants/ashlar-docker.service",
    "/etc/docker/plugins/ashlar.json",
    "/etc/docker/plugins/ashlar.spec",
];
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `docker`, and returns the lines of its output.
fn docker(arguments: &[&str]) -> anyhow::Result<Vec<String>> {
    let output = Command::new("docker").args(arguments).stdin(Stdio::null()).output().context("cannot run docker")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

fn volumes() -> anyhow::Result<Vec<String>> {
    docker(&["volume", "ls", "--quiet", "--filter", "driver=ashlar"])
}

pub fn node(state: &State) -> Option<&Node> {
    state.saved.nodes.iter().find(|node| node.role == Role::Docker)
}

pub fn is_listening() -> bool {
    UnixStream::connect(SOCKET).is_ok()
}

/// Says what the plugin would lack, before anything is built.
pub fn check_machine() -> anyhow::Result<()> {
    if let Some(why) = volume::why_no_device() {
        bail!("--docker must mount volumes: {why}");
    }
    let managed = docker(&["plugin", "ls", "--format", "{{.Name}}"]).with_context(|| {
        format!("--docker needs a running Docker Engine, such as that of `{}`", install_command(&["docker.io"]))
    })?;
    ensure!(managed.iter().all(|name| name != "ashlar:latest"), "the engine has a managed plugin 'ashlar' already");
    check_no_other_plugin()
}

/// Containers of a real system must never get the volumes of a trial.
pub fn check_no_other_plugin() -> anyhow::Result<()> {
    ensure!(!is_listening(), "another Ashlar plugin is running at {SOCKET}: leave out --docker");
    match REAL_FILES.into_iter().find(|path| Path::new(path).symlink_metadata().is_ok()) {
        Some(path) => bail!("a real Ashlar plugin is set up on this machine ({path}): leave out --docker"),
        None => Ok(()),
    }
}

/// Gives a running system its plugin.
pub fn add(state: &mut State) -> anyhow::Result<()> {
    let dev = build::called();
    ensure!(node(state).is_none(), "this system has a Docker plugin already: see '{dev} status'");
    check_machine()?;
    build::build([Role::Docker])?;
    let admin = Admin::login(state, TIMEOUT).with_context(|| format!("start the system with '{dev} start all'"))?;
    start(state, &admin)?;
    Ok(print(&format!("The system in {} now serves Docker's driver 'ashlar'.\n", state.directory.display()))?)
}

/// Creates the plugin's account and files, and starts it.
pub fn start(state: &mut State, admin: &Admin) -> anyhow::Result<()> {
    let home = state.directory.join(NAME);
    std::fs::create_dir_all(&home).with_context(|| format!("cannot create {}", home.display()))?;
    let password = password::random()?;
    write_private(&home.join("password"), password.as_bytes())?;
    let view = admin.view(TIMEOUT)?;
    if view.projects.iter().all(|project| project.name != NAME) {
        admin.change(AdminCommand::AddProject { name: NAME.to_owned(), quota: Default::default() })?;
    }
    admin.change(AdminCommand::AddProjectUser {
        name: NAME.to_owned(),
        role: UserRole::Configure,
        password_hash: password::hash(&password)?,
        project: NAME.into(),
    })?;
    let capacity = view.storage_pools.iter().map(|pool| pool.data_room().capacity_bytes).max().unwrap_or_default();
    let config = home.with_extension("toml");
    let text = format!(
        "ca = {:?}\npassword_file = {:?}\nsdc_socket = {:?}\nstate_directory = {home:?}\nmount_directory = {:?}\n\
         default_size = \"{}MiB\"\n",
        state.authority_file(),
        home.join("password"),
        state.node("sdc1")?.address,
        home.join("volumes"),
        ((capacity / 4) >> 20).clamp(1, 1024),
    );
    write_private(&config, text.as_bytes())?;
    let log = home.with_extension("log");
    let name = NAME.to_owned();
    let address = SOCKET.to_owned();
    let node = Node { name, role: Role::Docker, process: None, address, config, log, namespace: None, ip: None };
    state.saved.nodes.push(node);
    crate::node::spawn(state, NAME)?;
    admin.wait_until("the Docker plugin listens", TIMEOUT, |_| is_listening())?;
    // A list of volumes makes the engine load its drivers.
    volumes()?;
    let drivers = docker(&["info", "--format", "{{range .Plugins.Volume}}{{println .}}{{end}}"])?;
    let is_loaded = drivers.iter().any(|name| name == "ashlar");
    ensure!(is_loaded, "the Docker Engine does not see {SOCKET}: it must run on this machine, and as root");
    Ok(())
}

/// Refuses to stop the system under running containers. With `wipe`, the engine forgets the volumes.
pub fn release(state: &State, wipe: bool) -> anyhow::Result<()> {
    let is_running = node(state).is_some_and(|node| life(node) == Life::Running);
    if !is_running {
        return Ok(());
    }
    // Without an engine there is nothing to release.
    let names = volumes().unwrap_or_default();
    for name in &names {
        let users = docker(&["ps", "--format", "{{.Names}}", "--filter", &format!("volume={name}")])?.join(" ");
        ensure!(users.is_empty(), "containers use the volume '{name}': first run `docker rm --force {users}`");
    }
    // Without managers, each removal would wait for its timeout.
    if wipe && let Ok(view) = crate::status::view(state) {
        let own = names.iter().filter(|name| belongs_to(&view, name));
        for error in own.filter_map(|name| docker(&["volume", "rm", name]).err()) {
            eprintln!("{}: {error:#}", build::name());
        }
    }
    Ok(())
}

/// True if the engine's volume is one of this system. Docker's context may name the engine of a real system.
fn belongs_to(view: &SystemView, name: &str) -> bool {
    let shown = docker(&["volume", "inspect", "--format", "{{.Status.id}}", name]);
    shown.is_ok_and(|id| view.volumes.iter().any(|volume| id == [volume.id.to_string()]))
}

/// Where the plugin may have left volumes mounted.
pub fn mount_points(state: &State) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(state.directory.join(NAME).join("volumes"));
    entries.into_iter().flatten().flatten().map(|entry| entry.path())
}

/// A plugin that was killed has left its socket.
pub fn remove_socket(state: &State) -> anyhow::Result<()> {
    if node(state).is_none_or(|node| node.process.is_none()) || is_listening() {
        return Ok(());
    }
    if Path::new(SOCKET).exists() {
        std::fs::remove_file(SOCKET).with_context(|| format!("cannot remove {SOCKET}"))?;
    }
    Ok(print("Docker remembers the driver 'ashlar', and its volume commands wait for it until you restart Docker.\n")?)
}
