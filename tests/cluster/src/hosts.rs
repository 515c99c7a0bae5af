//! Hosts on this machine: each has a network namespace with an address on a common bridge, and a mount namespace in which
//! `/etc`, `/var`, `/run`, `/usr/local`, the links in `/dev` and the home folder are its own. So a guide can be carried out literally.
//!
//! Each has a systemd of its own ([`init`](crate::init)), which `systemctl poweroff` only has end all units, until
//! [`Hosts::boot`] starts those that are enabled. `ssh` and `scp` stand in for a secure shell to another of these hosts.
//! Everything else is the real thing.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, bail};

use crate::document::{Action, EVERY_HOST, Step};
use crate::host::{Host, Link, Mounts, complain, end_processes, ip};
use crate::init::Init;
use crate::shell;

/// Where the installation guide expects the source tree.
pub const SOURCE_TREE: &str = "/usr/local/src/ashlar";

/// Folders that every host has for itself, as a layer over this machine's.
const OWN_FOLDERS: [&str; 3] = ["/etc", "/var", "/usr/local"];

/// Asks the host's systemd. Where it has none: starts a unit's `ExecStart` as a daemon, and ends it; knows no more than the
/// guides need.
const SYSTEMCTL: &str = r#"#!/bin/bash
set -euo pipefail
enabled=/etc/systemd/system/multi-user.target.wants
if [ "$1" = poweroff ]; then
    cd "$enabled"
    set -- stop ashlar-volumes *
fi
if [ -e /run/host/init ]; then
    exec nsenter --target "$(cat /run/host/init)" --mount --pid /usr/bin/systemctl "$@"
fi
verb=$1; shift
[ "${1:-}" != --now ] || shift
stop() {
    [ -e "/run/host/$1.pid" ] || return 0
    pid=$(cat "/run/host/$1.pid")
    kill "$pid" 2>/dev/null || true
    while grep -qs '^State:.[^Z]' "/proc/$pid/status"; do sleep 0.05; done
    rm "/run/host/$1.pid"
}
start() {
    file=/etc/systemd/system/$1.service
    line=$(sed -n 's/^ExecStart=//p' "$file")
    [ -n "$line" ] || { echo "systemctl: $file has no ExecStart" >&2; exit 1; }
    mkdir -p /run/ashlar
    setsid $line </dev/null >>"/run/host/$1.log" 2>&1 &
    echo $! >"/run/host/$1.pid"
}
for unit in "$@"; do
    unit=${unit%.service}
    case "$verb" in
        enable) mkdir -p "$enabled"; ln -sf "../$unit.service" "$enabled/"; start "$unit" ;;
        start) start "$unit" ;;
        stop) stop "$unit" ;;
        is-active) [ -e "/run/host/$unit.pid" ] ;;
        restart) stop "$unit"; start "$unit" ;;
        try-restart) [ ! -e "/run/host/$unit.pid" ] || { stop "$unit"; start "$unit"; } ;;
        *) echo "systemctl: $verb is not known here" >&2; exit 1 ;;
    esac
done
"#;

/// `scp FILE... HOST:FOLDER/`.
const SCP: &str = r#"#!/bin/bash
set -euo pipefail
target=${@: -1}
host=${target%%:*}
folder=${target#*:}
pid=$(cat "/run/hosts/$host")
for file in "${@:1:$#-1}"; do
    tar -C "$(dirname "$file")" -c "$(basename "$file")" | nsenter --target "$pid" --mount tar -C "$folder" -x
done
"#;

/// `ssh HOST WORD...`.
const SSH: &str = r#"#!/bin/bash
set -euo pipefail
exec nsenter --target "$(cat "/run/hosts/$1")" --mount --net -- bash -c "${*:2}"
"#;

/// A host as the guides expect it.
struct Furnished {
    name: String,
    host: Host,
    /// Its `/run/host`, seen from outside.
    run: PathBuf,
    init: Option<Init>,
}

/// Several hosts on one bridge.
pub struct Hosts {
    folder: tempfile::TempDir,
    bridge: String,
    hosts: Vec<Furnished>,
}

fn executable(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
    let mode = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(path, mode).with_context(|| format!("cannot change {}", path.display()))
}

impl Hosts {
    /// Makes hosts with the addresses given, all in one /24.
    pub fn create(hosts: &[(&str, &str)], programs: &Path) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("ashlar-hosts-").tempdir().context("cannot make a directory")?;
        // `cargo test` runs several tests in one process.
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let bridge = format!("ashin{}n{}", std::process::id() % 100_000, COUNT.fetch_add(1, Ordering::Relaxed));
        let mut made = Self { folder, bridge, hosts: Vec::new() };
        let stand_ins = made.folder.path().join("bin");
        std::fs::create_dir_all(&stand_ins).context("cannot make a folder")?;
        std::fs::create_dir_all(made.folder.path().join("hosts")).context("cannot make a folder")?;
        executable(&stand_ins.join("systemctl"), SYSTEMCTL)?;
        executable(&stand_ins.join("scp"), SCP)?;
        executable(&stand_ins.join("ssh"), SSH)?;
        ip(&["link", "add", &made.bridge, "type", "bridge"])?;
        ip(&["link", "set", &made.bridge, "up"])?;
        for (index, (name, address)) in hosts.iter().enumerate() {
            made.add(index, name, address, programs)?;
        }
        Ok(made)
    }

    fn add(&mut self, index: usize, name: &str, address: &str, programs: &Path) -> anyhow::Result<()> {
        let namespace = format!("{}-{name}", self.bridge);
        let port = format!("{}v{index}", self.bridge.trim_start_matches("ash"));
        let home = self.folder.path().join(name);
        let run = home.join("run");
        std::fs::create_dir_all(&run).context("cannot make a folder")?;
        let link = Link { namespace: namespace.clone(), port };
        link.create(&self.bridge, address)?;
        let host = Host::create(name, Some(link), Mounts::Private)?;
        let pid = host.pid();
        self.hosts.push(Furnished { name: name.to_owned(), host, run, init: None });
        std::fs::write(self.folder.path().join("hosts").join(name), pid.to_string()).context("cannot note a host")?;
        self.furnish(name, &home, programs)?;
        if let Some(host) = self.hosts.last_mut() {
            host.init = Init::boot(&namespace, pid, &host.run)?;
        }
        Ok(())
    }

    /// Lays the host's own folders over this machine's, and the stand-ins and the programs where they are found.
    fn furnish(&self, name: &str, home: &Path, programs: &Path) -> anyhow::Result<()> {
        let home = home.display();
        let all = self.folder.path().display();
        let mut script =
            String::from("mount -t tmpfs tmpfs /run\nmkdir -p /run/host /run/hosts /run/stand-ins /run/home\n");
        // A layer cannot lie on a layer: the uppers are on a file system of their own.
        script.push_str(&format!("mkdir -p {home}/layers\nmount -t tmpfs tmpfs {home}/layers\n"));
        for (index, folder) in OWN_FOLDERS.iter().enumerate() {
            // A device of this number hides what the lower layer has of this name: Ashlar may be installed on this machine.
            script.push_str(&format!(
                "mkdir -p {home}/layers/{index}/upper {home}/layers/{index}/work\n\
                 mknod {home}/layers/{index}/upper/ashlar c 0 0\n\
                 mount -t overlay overlay -o lowerdir={folder},upperdir={home}/layers/{index}/upper,workdir={home}/layers/{index}/work {folder}\n"
            ));
        }
        // Devices of the guide are files of some size: they lie on this machine's disk, not in memory.
        script.push_str(&format!("mkdir -p {home}/data /var/lib/ashlar\nmount --bind {home}/data /var/lib/ashlar\n"));
        script.push_str(&format!("mount --bind {home}/run /run/host\nmount --bind {all}/hosts /run/hosts\n"));
        script.push_str(&format!("mount --bind {all}/bin /run/stand-ins\n"));
        script.push_str(&format!(
            "mkdir -p /usr/local/bin\nmkdir -p /run/programs\nmount --bind {} /run/programs\n",
            programs.display()
        ));
        let root = crate::programs::root().canonicalize().context("cannot find the source tree")?;
        script.push_str(&format!("mkdir -p {SOURCE_TREE}\nmount --bind -o ro {} {SOURCE_TREE}\n", root.display()));
        script.push_str("mkdir -p /etc/systemd/system\n");
        script.push_str(&format!("echo {name} >/run/host/name\n"));
        self.type_on(name, &script).map(drop)
    }

    fn host(&self, name: &str) -> anyhow::Result<&Furnished> {
        self.hosts.iter().find(|host| host.name == name).with_context(|| format!("there is no host {name}"))
    }

    /// Types lines on a host, in the folder that holds the programs, as `bash -e` takes them.
    pub fn type_on(&self, name: &str, lines: &str) -> anyhow::Result<String> {
        let host = self.host(name)?;
        let script = format!("set -euo pipefail\nif [ -d /run/programs ]; then cd /run/programs; fi\n{lines}");
        let mut command = host.host.inside("bash");
        command.args(["-c", &script]);
        let path = std::env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("/run/stand-ins:/usr/local/bin:{path}")).env("HOME", "/run/home");
        // The caller's variables may lead to a real system.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ASHLAR_")) {
            command.env_remove(name);
        }
        shell::run(&mut command)
    }

    /// Starts all units that are enabled, on every host at once, as after a power cut.
    pub fn boot(&self) -> anyhow::Result<()> {
        let lines = "cd /etc/systemd/system/multi-user.target.wants; systemctl start *";
        std::thread::scope(|scope| {
            let boots: Vec<_> =
                self.hosts.iter().map(|host| scope.spawn(|| self.type_on(&host.name, lines).map(drop))).collect();
            boots.into_iter().try_for_each(|boot| boot.join().map_err(|_| anyhow::anyhow!("a boot panicked"))?)
        })
    }

    /// Carries a step out; the error names its line.
    pub fn carry_out(&self, step: &Step) -> anyhow::Result<()> {
        let names: Vec<&str> = match step.host.as_str() {
            EVERY_HOST => self.hosts.iter().map(|host| host.name.as_str()).collect(),
            one => vec![one],
        };
        for name in names {
            let lines = match &step.action {
                Action::Type(lines) => lines.clone(),
                Action::Write { path, text } => {
                    let (how, path) = path.strip_prefix(">>").map_or((">", path.as_str()), |path| (">>", path));
                    if text.lines().any(|line| line == "END-OF-FILE") || path.contains('\'') {
                        bail!("line {}: cannot write this file", step.line);
                    }
                    format!("mkdir -p \"$(dirname '{path}')\"\ncat {how}'{path}' <<'END-OF-FILE'\n{text}END-OF-FILE\n")
                }
            };
            self.type_on(name, &lines).with_context(|| format!("on {name}, the block of line {}", step.line))?;
        }
        Ok(())
    }

    /// The last words of every daemon, on the standard error.
    pub fn complain(&self) {
        for host in &self.hosts {
            let Ok(entries) = std::fs::read_dir(&host.run) else { continue };
            for path in entries.flatten().map(|entry| entry.path()) {
                if path.extension().is_some_and(|extension| extension == "log") {
                    let text = std::fs::read(&path).unwrap_or_default();
                    let text = String::from_utf8_lossy(&text);
                    let lines: Vec<&str> = text.lines().collect();
                    eprintln!("---- {}: {} ----", host.name, path.display());
                    lines[lines.len().saturating_sub(20)..].iter().for_each(|line| eprintln!("{line}"));
                }
            }
        }
    }

    fn take_down(&mut self) {
        self.hosts.iter_mut().for_each(|host| drop(host.init.take()));
        end_processes(|| self.hosts.iter().flat_map(|host| host.host.processes(None)).collect());
        self.hosts.iter_mut().for_each(|host| host.host.remove());
        ip(&["link", "del", &self.bridge]).unwrap_or_else(complain);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.take_down();
    }
}
