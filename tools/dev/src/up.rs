//! `dev up` and `dev down`.

use std::io::{IsTerminal, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use daemon::printing::print;
use mdm_api::coding::{CODE_AFTER_S_MAX, CodingChoice, CodingCommand, Scheme};
use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef};
use mdm_api::copies::DECIDE_LATER;
use mdm_api::invite::Invited;
use mdm_api::limits::{PG_COUNT_DEFAULT, PG_COUNT_MAX};
use mdm_api::model::{AccessMode, Limits};
use mdm_api::nvme::{DISCOVERY_PORT, IpRole, NVME_PORT, NvmeCommand, TargetState, TargetView};

use crate::admin::Admin;
use crate::progress::Progress;
use crate::state::{MadeVolume, Node, Role, Saved, State, sockets};
use crate::{build, docker, needs, network, node, status, volume};

/// What to start.
#[derive(Args)]
pub struct UpArguments {
    /// Metadata managers: 1, 3 or 5.
    #[arg(long, default_value_t = 3, value_parser = odd)]
    mdm: usize,
    /// Data servers.
    #[arg(long, default_value_t = 3)]
    sds: usize,
    /// Devices of each data server.
    #[arg(long, default_value_t = 2)]
    devices: usize,
    /// Data clients; the volumes are mapped to the first.
    #[arg(long, default_value_t = 1)]
    sdc: usize,
    /// NVMe/TCP targets; two if no number is given.
    #[arg(long, value_name = "COUNT", default_value_t = 0, num_args = 0..=1, default_missing_value = "2", value_parser = clap::value_parser!(u8).range(..=8))]
    nvme: u8,
    /// Replicators, for `dev peer`; one if no number is given.
    #[arg(long, value_name = "COUNT", default_value_t = 0, num_args = 0..=1, default_missing_value = "1", value_parser = clap::value_parser!(u8).range(..=4))]
    replicators: u8,
    /// Start the volume plugin for the Docker Engine of this machine (as root).
    #[arg(long)]
    docker: bool,
    /// Size of each device; devices are sparse files, and only their journals take space at once.
    #[arg(long, default_value = "4GiB", value_parser = size)]
    device_size: u64,
    /// Blank block device to use instead of a file; give one for each device of each data server, in that order. It is
    /// formatted, and `down --wipe` does not erase it: use `blkdiscard` before you give it again.
    #[arg(long, value_name = "PATH", conflicts_with = "device_size")]
    device_path: Vec<PathBuf>,
    /// Do not discard the free space of the devices.
    #[arg(long)]
    no_discards: bool,
    /// Copies of every block: 2, 3 or 4. The default is the variable ASHLAR_DEV_COPIES, or else 3, and 2 with two data servers.
    #[arg(long, value_parser = copy_count)]
    copies: Option<u8>,
    /// Encode cold data with this scheme, such as 2+1. It needs a data server for each shard, and the pool keeps one
    /// more copy than the scheme has parity shards.
    #[arg(long, value_name = "SCHEME")]
    erasure_coding: Option<Scheme>,
    /// Seconds for which data must not change before it is encoded.
    #[arg(long, value_name = "SECONDS", default_value_t = 5, requires = "erasure_coding", value_parser = clap::value_parser!(u64).range(1..=CODE_AFTER_S_MAX))]
    code_after: u64,
    /// Placement groups of the pool, a power of two; fewer need less CPU time. The default is 1024. In an unoptimised
    /// build it is 128, or more for many devices.
    #[arg(long, value_parser = power_of_two)]
    placement_groups: Option<u32>,
    /// Milliseconds of silence after which a data server counts as dead, from 1200 to 10000. Raise it on a busy machine.
    /// The default is 1200. A killed server always fails over at once.
    #[arg(long, value_name = "MS", value_parser = dead_after_ms)]
    dead_after_ms: Option<u64>,
    /// Volume to create, as name:size; may be repeated.
    #[arg(long, default_value = "demo:1GiB", value_parser = volume::parse)]
    volume: Vec<(String, u64)>,
    /// Do not attach and mount the volumes.
    #[arg(long)]
    no_attach: bool,
    /// Return when the system is up, instead of continuing to show its health on a terminal.
    #[arg(long)]
    detach: bool,
    /// Give each node a network namespace of its own (as root), so that `cut` works.
    #[arg(long)]
    isolate: bool,
    /// Run sdc1 and sdt1 on the host of sds1, and so on, so that they reach its disks without the network.
    #[arg(long, requires = "isolate")]
    share_hosts: bool,
}

impl UpArguments {
    /// The copies of the pool. The options count before `variable`, the value of [`COPIES_VARIABLE`].
    fn copies(&self, variable: Option<&str>) -> anyhow::Result<u8> {
        let variable = variable.filter(|text| !text.is_empty()).map(copy_count).transpose();
        let variable = variable.map_err(|why| anyhow!("{COPIES_VARIABLE} is invalid: {why}"))?;
        let of_scheme = self.erasure_coding.map(|scheme| scheme.parity() as u8 + 1);
        let copies = self.copies.or(of_scheme).or(variable).unwrap_or(DECIDE_LATER);
        if let Some(needed) = of_scheme.filter(|needed| *needed != copies) {
            bail!("this scheme needs {needed} copies: leave --copies out");
        }
        if usize::from(copies) > self.sds {
            bail!("{copies} copies need {copies} data servers: raise --sds");
        }
        Ok(copies)
    }

    /// The role of each node.
    fn roles(&self) -> impl Iterator<Item = Role> {
        std::iter::repeat_n(Role::Mdm, self.mdm)
            .chain(std::iter::repeat_n(Role::Sds, self.sds))
            .chain(std::iter::repeat_n(Role::Sdc, self.sdc))
            .chain(std::iter::repeat_n(Role::Sdt, self.nvme.into()))
            .chain(std::iter::repeat_n(Role::Replicator, self.replicators.into()))
    }
}

/// A group of metadata managers needs an odd number of members.
fn odd(text: &str) -> Result<usize, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("choose 1, 3 or 5".to_owned()),
    }
}

/// On a busy machine, unoptimised data servers with hundreds of groups each miss their heartbeats.
fn default_pg_count(is_optimised: bool, devices: u32) -> u32 {
    // This many fill the devices evenly.
    const GROUPS_PER_DEVICE: u32 = 8;
    let least = if is_optimised { PG_COUNT_DEFAULT } else { 128 };
    (devices * GROUPS_PER_DEVICE).next_power_of_two().clamp(least, PG_COUNT_DEFAULT)
}

fn copy_count(text: &str) -> Result<u8, String> {
    text.parse().ok().filter(|count| (2..=4).contains(count)).ok_or_else(|| "choose 2, 3 or 4".to_owned())
}

fn power_of_two(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count: &u32| count.is_power_of_two() && *count <= PG_COUNT_MAX);
    count.ok_or_else(|| format!("choose a power of two up to {PG_COUNT_MAX}"))
}

fn dead_after_ms(text: &str) -> Result<u64, String> {
    let ms = text.parse().map_err(|_| "give a whole number of milliseconds".to_owned())?;
    mdm_api::timing::Timing::with_dead_after_ms(ms).map(|_| ms).map_err(|error| error.to_string())
}

fn size(text: &str) -> Result<u64, String> {
    mdm_api::verbs::parse_size(text).map_err(|error| error.to_string())
}

const SPEED_NOTICE: &str =
    "This system is not built for speed. For one that is, use: cargo run --release --bin dev -- up";
const COPIES_VARIABLE: &str = "ASHLAR_DEV_COPIES";
const POOL: &str = "pool1";
const DOMAIN: &str = "domain1";

/// `dev up`.
pub fn up(directory: &Path, arguments: &UpArguments) -> anyhow::Result<()> {
    if arguments.docker && State::exists(directory) {
        return docker::add(&mut State::lock(directory)?);
    }
    if State::exists(directory) {
        bail!(
            "there is a system in {} already: inspect it with '{dev} status', remove it with '{dev} down --wipe', or choose another directory with --dir",
            directory.display(),
            dev = build::called()
        );
    }
    if arguments.sds == 0 || arguments.devices == 0 || arguments.sds > 60 || arguments.devices > 16 {
        bail!("a system has 1 to 60 data servers with 1 to 16 devices each");
    }
    let (given, needed) = (arguments.device_path.len(), arguments.sds * arguments.devices);
    if given != 0 && given != needed {
        bail!("give --device-path once for each device: --sds and --devices make {needed}, not {given}");
    }
    if arguments.sdc == 0 || arguments.sdc > 16 {
        bail!("a system of 'dev' has 1 to 16 data clients");
    }
    let copies =
        arguments.copies(std::env::var_os(COPIES_VARIABLE).as_ref().map(|text| text.to_string_lossy()).as_deref())?;
    let root = rustix::process::geteuid().is_root();
    if arguments.isolate && !root {
        bail!("--isolate creates network namespaces, which needs root: run it as root, or leave the option out");
    }
    if arguments.isolate
        && let Some(why) = needs::missing(needs::TO_ISOLATE)
    {
        bail!("--isolate cannot create network namespaces: {why}");
    }
    if arguments.docker {
        docker::check_machine()?;
    }
    build::build(arguments.roles().chain(arguments.docker.then_some(Role::Docker)))?;
    State::begin(directory)?;
    let mut state = State::create(directory, plan(directory, arguments)?)?;
    match bring_up(&mut state, arguments, copies) {
        Ok(up) => report(&state, &up)?,
        Err(error) => {
            eprintln!("{}: the system did not come up; its logs are in {}", build::name(), directory.display());
            if let Err(second) = node::stop_all(&state) {
                eprintln!("{}: {second:#}", build::name());
            }
            return Err(error.context(format!("remove the system with '{dev} down --wipe'", dev = build::called())));
        }
    }
    // From here on it is only looked at: commands in other terminals may change it.
    drop(state);
    if !arguments.detach && std::io::stdout().is_terminal() {
        follow(directory)?;
    }
    Ok(())
}

/// Follows the health until the user leaves, after which the system goes on, or until somebody ends the system.
fn follow(directory: &Path) -> anyhow::Result<()> {
    print("Following the health of the system. Press Ctrl-C to leave; the system keeps running.\n")?;
    let mut last = None;
    loop {
        let state = match State::load(directory) {
            Err(_) if !State::exists(directory) => break,
            state => state?,
        };
        if state.saved.nodes.iter().all(|node| node.process.is_none()) {
            break;
        }
        let healthy = status::fetch(&state).healthy(&state);
        if last != Some(healthy) {
            let not_healthy = format!("not healthy: see '{} status'\n", build::called());
            print(if healthy { "all healthy\n" } else { &not_healthy })?;
            last = Some(healthy);
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(print("The system was stopped.\n")?)
}

/// A port that is free now; two are never given twice because all are held until all are chosen.
struct Ports {
    held: Vec<TcpListener>,
}

impl Ports {
    fn next(&mut self) -> anyhow::Result<u16> {
        let listener = TcpListener::bind("127.0.0.1:0").context("no free port on 127.0.0.1")?;
        let port = listener.local_addr()?.port();
        self.held.push(listener);
        Ok(port)
    }
}

/// Why the volumes are served only, if they are.
fn why_no_device(arguments: &UpArguments) -> Option<String> {
    if arguments.no_attach { Some("--no-attach".to_owned()) } else { volume::why_no_device() }
}

/// Decides names, addresses and places, and writes the configurations.
fn plan(directory: &Path, arguments: &UpArguments) -> anyhow::Result<Saved> {
    std::fs::create_dir_all(directory)
        .with_context(|| format!("cannot create {}: choose another directory with --dir", directory.display()))?;
    let sockets = sockets(directory)?;
    std::fs::create_dir_all(&sockets).with_context(|| format!("cannot create {}", sockets.display()))?;
    let network = arguments.isolate.then(network::create).transpose()?;
    let mut saved = Saved { sockets: sockets.clone(), nodes: vec![], volumes: vec![], ready: false, network };
    let why_no_device = why_no_device(arguments);
    let mut ports = Ports { held: vec![] };
    let mut counts = [0; 5];
    let mut texts = Vec::new();
    for (index, role) in arguments.roles().enumerate() {
        counts[role as usize] += 1;
        let name = format!("{}{}", role.program(), counts[role as usize]);
        let home = directory.join(&name);
        std::fs::create_dir_all(&home).with_context(|| format!("cannot create {}", home.display()))?;
        // A replicator stays in this machine's network, which reaches both systems.
        let shares_host = arguments.share_hosts && matches!(role, Role::Sdc | Role::Sdt);
        let host =
            saved.nodes.iter().filter(|node| shares_host && node.role == Role::Sds).nth(counts[role as usize] - 1);
        let (namespace, ip) = match (host, saved.network.as_ref().filter(|_| role != Role::Replicator)) {
            (Some(server), _) => (server.namespace.clone(), server.ip.clone()),
            (None, Some(network)) => {
                let (namespace, ip) = network::add_node(network, index + 1)?;
                (Some(namespace), Some(ip))
            }
            (None, None) => (None, None),
        };
        let mut address = |fixed: u16| match &ip {
            Some(ip) => Ok::<_, anyhow::Error>(format!("{ip}:{fixed}")),
            None => Ok(format!("127.0.0.1:{}", ports.next()?)),
        };
        let (address, text) = match role {
            Role::Mdm => {
                let (control, peer, metrics, gateway) = (address(6611)?, address(9011)?, address(9611)?, address(443)?);
                let text = format!(
                    "listen = {control:?}\npeer_listen = {peer:?}\nmetrics_listen = {metrics:?}\n\
                     gateway_listen = {gateway:?}\n"
                );
                (control, text)
            }
            Role::Sds => {
                let (data, metrics) = (address(7072)?, address(9612)?);
                (data.clone(), format!("listen = {data:?}\nmetrics_listen = {metrics:?}\n"))
            }
            Role::Replicator => {
                let (line, metrics) = (address(11088)?, address(9615)?);
                (line.clone(), format!("listen = {line:?}\nmetrics_listen = {metrics:?}\n"))
            }
            Role::Docker => unreachable!("the plugin is added when the system is up"),
            Role::Sdt => (address(NVME_PORT)?, format!("metrics_listen = {:?}\n", address(9614)?)),
            Role::Sdc => {
                let metrics = address(9613)?;
                let control = sockets.join(format!("{name}.sock"));
                let nbd = sockets.join(format!("{name}-nbd.sock"));
                let attach = if why_no_device.is_some() { "none" } else { "all" };
                let text = format!(
                    "control_socket = {control:?}\nnbd_socket = {nbd:?}\nmetrics_listen = {metrics:?}\nattach = {attach:?}\n"
                );
                (control.display().to_string(), text)
            }
        };
        let silence = arguments.dead_after_ms.filter(|_| matches!(role, Role::Mdm | Role::Sds));
        let silence = silence.map(|ms| format!("dead_after_ms = {ms}\n")).unwrap_or_default();
        texts.push(format!("name = {name:?}\ndata_directory = {:?}\n{text}{silence}", home.display().to_string()));
        let config = directory.join(format!("{name}.toml"));
        let log = directory.join(format!("{name}.log"));
        saved.nodes.push(Node { name, role, process: None, address, config, log, namespace, ip });
    }
    let managers: Vec<&str> =
        saved.nodes.iter().filter(|node| node.role == Role::Mdm).map(|node| node.address.as_str()).collect();
    for (Node { config, .. }, text) in saved.nodes.iter().zip(texts) {
        std::fs::write(config, format!("{text}managers = {managers:?}\n"))
            .with_context(|| format!("cannot write {}", config.display()))?;
    }
    Ok(saved)
}

/// What came up.
struct Up {
    /// Volumes: name, URI, mount point.
    made: Vec<(String, String, Option<PathBuf>)>,
    why_no_device: Option<String>,
    seconds: f64,
}

fn bring_up(state: &mut State, arguments: &UpArguments, copies: u8) -> anyhow::Result<Up> {
    let steps = arguments.mdm
        + arguments.sds * (1 + arguments.devices)
        + arguments.sdc
        + usize::from(arguments.nvme + arguments.replicators)
        + usize::from(arguments.docker)
        + 2
        + 2 * arguments.volume.len();
    let progress = Progress::new(steps as u64);
    let names = |state: &State, role| -> Vec<String> {
        state.saved.nodes.iter().filter(|n| n.role == role).map(|n| n.name.clone()).collect()
    };
    let mdms = names(state, Role::Mdm);
    progress.step("creating the system");
    create_system(state, &mdms[0])?;
    node::spawn(state, &mdms[0])?;
    let admin = wait_admin(state, &mdms[0])?;
    for name in &mdms[1..] {
        progress.step(format!("{name} joins"));
        node::join(state.node(name)?, &admin.join_token(Invited::Mdm)?)?;
        node::spawn(state, name)?;
    }
    let count = mdms.len();
    admin.wait_until("all metadata managers vote", Duration::from_secs(60), |view| {
        view.cluster.members.iter().filter(|m| m.mdm.voter && m.connected).count() == count
    })?;
    progress.step("creating a protection domain and a storage pool");
    admin.change(AdminCommand::AddProtectionDomain { name: DOMAIN.to_owned() })?;
    let protection_domain = Some(ObjectRef::from(DOMAIN));
    let default_count = default_pg_count(build::is_optimised()?, u32::try_from(arguments.sds * arguments.devices)?);
    let pg_count = arguments.placement_groups.unwrap_or(default_count);
    let pool = AdminCommand::AddStoragePool { name: POOL.to_owned(), protection_domain, copies, min_isr: 0, pg_count };
    admin.change(pool)?;
    if arguments.no_discards {
        let (storage_pool, discard) = (ObjectRef::from(POOL), Some(false));
        admin.change(AdminCommand::ConfigureStoragePool {
            storage_pool,
            copies: 0,
            min_isr: 0,
            rebuild: None,
            media: None,
            discard,
            compress: None,
            pack_after_s: None,
            layout: None,
            accepts_no_spare: false,
        })?;
    }
    let mut given = arguments.device_path.iter();
    for name in names(state, Role::Sds) {
        add_sds(state, &admin, &progress, &name, arguments, &mut given)?;
    }
    if let Some(scheme) = arguments.erasure_coding {
        admin.change(AdminCommand::Coding(CodingCommand::Set {
            storage_pool: ObjectRef::from(POOL),
            choice: Some(CodingChoice::Scheme(scheme)),
            code_after_s: Some(arguments.code_after),
            accepts_no_spare: true,
        }))?;
    }
    for name in names(state, Role::Sdc) {
        progress.step(format!("{name} joins"));
        node::join(state.node(&name)?, &admin.join_token(Invited::Sdc(None))?)?;
        node::spawn(state, &name)?;
    }
    for name in names(state, Role::Sdt) {
        progress.step(format!("{name} joins"));
        add_sdt(state, &admin, &name)?;
    }
    for name in names(state, Role::Replicator) {
        progress.step(format!("{name} joins"));
        node::join(state.node(&name)?, &admin.join_token(Invited::Replicator)?)?;
        node::spawn(state, &name)?;
    }
    let view = admin.wait_until("the data clients are connected", Duration::from_secs(30), |view| {
        view.sdcs.iter().filter(|c| c.connected).count() == arguments.sdc + usize::from(arguments.replicators)
    })?;
    let first =
        view.sdcs.iter().find(|c| c.sdc.name.as_deref() == Some("sdc1")).context("no data client is called sdc1")?;
    let sdc = ObjectRef(first.sdc.id.to_string());
    let mut made = Vec::new();
    for (name, size_bytes) in &arguments.volume {
        made.push(make_volume(state, &admin, &progress, name, *size_bytes, &sdc, arguments)?);
    }
    progress.step("waiting for all copies");
    admin.wait_until("all placement groups have their copies", Duration::from_secs(60), |view| {
        view.storage_pools.iter().all(|p| p.degraded_pgs == 0 && p.unavailable_pgs == 0)
    })?;
    keep_session(state)?;
    if arguments.docker {
        progress.step("starting the Docker plugin");
        docker::start(state, &admin)?;
    }
    state.saved.ready = true;
    state.save()?;
    Ok(Up { made, why_no_device: why_no_device(arguments), seconds: progress.finish() })
}

fn create_system(state: &State, first: &str) -> anyhow::Result<()> {
    let mut random = [0; 12];
    getrandom::fill(&mut random)?;
    let password: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
    let path = state.password_file();
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.create_new(true).write(true).mode(0o600).open(&path).context("cannot save the password")?;
    writeln!(file, "{password}")?;
    let path = path.display().to_string();
    let arguments = ["create-system", "--name", "dev", "--admin-password-file", &path];
    node::run(state.node(first)?, &arguments).map(drop)
}

/// Logs in as soon as the first MDM leads.
fn wait_admin(state: &State, first: &str) -> anyhow::Result<Admin> {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        match Admin::login(state, Duration::from_secs(5)) {
            Ok(admin) => return Ok(admin),
            Err(error) => {
                let node = state.node(first)?;
                if Instant::now() > deadline || node::life(node) == node::Life::Dead {
                    return Err(error.context(format!(
                        "{first} did not become leader; the end of its log:\n{}",
                        node::log_tail(&node.log)
                    )));
                }
            }
        }
    }
}

fn add_sds(
    state: &mut State,
    admin: &Admin,
    progress: &Progress,
    name: &str,
    arguments: &UpArguments,
    given: &mut std::slice::Iter<'_, PathBuf>,
) -> anyhow::Result<()> {
    progress.step(format!("{name} joins"));
    let addresses = vec![state.node(name)?.address.clone()];
    let protection_domain = Some(ObjectRef::from(DOMAIN));
    admin.change(AdminCommand::AddSds { name: name.to_owned(), protection_domain, fault_set: None, addresses })?;
    node::join(state.node(name)?, &admin.join_token(Invited::Sds(ObjectRef::from(name)))?)?;
    node::spawn(state, name)?;
    let what = format!("{name} is connected");
    admin.wait_until(&what, Duration::from_secs(30), |view| view.sds.iter().any(|s| s.name == name && s.connected))?;
    for index in 1..=arguments.devices {
        progress.step(format!("formatting device {index} of {name}"));
        let path = match given.next() {
            Some(path) => std::path::absolute(path).with_context(|| format!("cannot use {}", path.display()))?,
            None => {
                create_device_file(state.directory.join(name).join(format!("device{index}")), arguments.device_size)?
            }
        };
        admin.change(AdminCommand::AddDevice {
            name: Some(format!("{name}-device{index}")),
            sds: ObjectRef::from(name),
            storage_pool: Some(ObjectRef::from(POOL)),
            path: path.display().to_string(),
        })?;
    }
    Ok(())
}

fn add_sdt(state: &mut State, admin: &Admin, name: &str) -> anyhow::Result<()> {
    let node = state.node(name)?;
    let address: SocketAddr = node.address.parse()?;
    admin.change(AdminCommand::Nvme(NvmeCommand::AddTarget {
        name: name.to_owned(),
        protection_domain: None,
        ips: vec![(address.ip(), IpRole::default())],
        nvme_port: address.port(),
        // Nodes that share an address cannot all have this port. The port for I/O answers discovery too.
        discovery_port: if node.ip.is_some() { DISCOVERY_PORT } else { 0 },
    }))?;
    node::join(node, &admin.join_token(Invited::Sdt(ObjectRef::from(name)))?)?;
    node::spawn(state, name)?;
    let is_up = |shown: &TargetView| shown.target.name == name && shown.state == TargetState::Normal;
    admin
        .wait_until(&format!("{name} listens"), Duration::from_secs(30), |view| view.nvme.targets.iter().any(is_up))
        .map(drop)
}

fn create_device_file(path: PathBuf, size_bytes: u64) -> anyhow::Result<PathBuf> {
    let file = std::fs::OpenOptions::new().create_new(true).write(true).mode(0o600).open(&path);
    let file = file.with_context(|| format!("cannot create {}", path.display()))?;
    file.set_len(size_bytes).with_context(|| format!("cannot set the size of {}", path.display()))?;
    Ok(path)
}

fn make_volume(
    state: &mut State,
    admin: &Admin,
    progress: &Progress,
    name: &str,
    size_bytes: u64,
    sdc: &ObjectRef,
    arguments: &UpArguments,
) -> anyhow::Result<(String, String, Option<PathBuf>)> {
    progress.step(format!("creating volume {name}"));
    let storage_pool = Some(ObjectRef::from(POOL));
    let answer = admin.change(AdminCommand::AddVolume {
        name: name.to_owned(),
        storage_pool,
        size_bytes,
        labels: Default::default(),
    })?;
    let CommandAnswer::Volume { .. } = answer else { bail!("unexpected answer: {answer:?}") };
    let limits = Limits::default();
    let (volume_ref, access) = (ObjectRef::from(name), AccessMode::ReadWrite);
    admin.change(AdminCommand::MapVolume {
        volume: volume_ref,
        sdc: sdc.clone(),
        access,
        limits,
        allow_multiple: false,
    })?;
    state.saved.volumes.push(MadeVolume { name: name.to_owned(), mount: None });
    state.save()?;
    let attach = why_no_device(arguments).is_none();
    progress.step(if attach { format!("attaching and mounting {name}") } else { format!("serving {name}") });
    let socket = PathBuf::from(&state.node("sdc1")?.address);
    let served = volume::wait_served(&socket, name, attach, Duration::from_secs(60))?;
    let mut mounted = None;
    if attach && let Some(device) = &served.device {
        mounted = Some(volume::mount(state, name, device)?);
        if let Some(made) = state.saved.volumes.iter_mut().find(|v| v.name == name) {
            made.mount.clone_from(&mounted);
        }
        state.save()?;
    }
    Ok((name.to_owned(), served.nbd_uri, mounted))
}

/// Logs `scli` in, so that `dev env` is all it needs.
fn keep_session(state: &State) -> anyhow::Result<()> {
    let output = std::process::Command::new(build::program("scli")?)
        .arg("login")
        .arg("--mdm")
        .arg(state.mdm_addresses().join(","))
        .arg("--ca")
        .arg(state.authority_file())
        .arg("--session")
        .arg(state.session_file())
        .arg("--password-file")
        .arg(state.password_file())
        .output()
        .context("cannot run scli")?;
    if !output.status.success() {
        bail!("scli login: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

fn report(state: &State, up: &Up) -> anyhow::Result<()> {
    let mut lines = vec![format!(
        "A system of {} nodes is up after {:.1} s, in {}.",
        state.saved.nodes.len(),
        up.seconds,
        state.directory.display()
    )];
    lines.extend(up.made.iter().map(|(name, uri, mounted)| match mounted {
        Some(path) => format!("Volume {name} is mounted on {} (and served at {uri}).", path.display()),
        None => format!("Volume {name} is served at {uri}"),
    }));
    lines.extend(up.why_no_device.as_ref().map(|why| format!("Nothing is attached or mounted: {why}")));
    if !build::is_optimised()? {
        lines.push(SPEED_NOTICE.to_owned());
    }
    lines.push("\nTry next:".to_owned());
    let dev = build::called();
    let mut hint = |command: &str, what: &str| lines.push(format!("  {command:<32}  {what}"));
    if docker::node(state).is_some() {
        hint("docker run --rm -it --volume-driver ashlar -v first:/data busybox", "a container with a volume");
    }
    hint(&format!("{dev} status"), "nodes, volumes and health");
    hint(&format!("{dev} kill sds1"), &format!("the volume keeps working; then {dev} start sds1"));
    hint(&format!("eval \"$({dev} env)\""), "then: scli volume list; scli --query_all");
    if let Some((_, uri, None)) = up.made.first() {
        hint(&format!("nbdinfo '{uri}'"), "(from libnbd-bin)");
    }
    if let Some(target) = state.saved.nodes.iter().find(|node| node.role == Role::Sdt) {
        let (ip, port) = target.address.rsplit_once(':').unwrap_or_default();
        hint(
            &format!("nvme connect-all -t tcp -a {ip} -s {port}"),
            "after scli nvme-host add; see docs/guides/connect-an-nvme-host.md",
        );
    }
    if let Some(address) = console(state)? {
        let password = state.password_file();
        hint(&format!("https://{address}/"), &format!("in a browser: user admin, password in {}", password.display()));
    }
    hint(&format!("{dev} down --wipe"), "stop the system and delete its data");
    Ok(print(&format!("{}\n", lines.join("\n")))?)
}

/// Where a manager serves browsers.
fn console(state: &State) -> anyhow::Result<Option<String>> {
    let Some(manager) = state.saved.nodes.iter().find(|node| node.role == Role::Mdm) else { return Ok(None) };
    let text = std::fs::read_to_string(&manager.config);
    let text = text.with_context(|| format!("cannot read {}", manager.config.display()))?;
    let address = text.lines().find_map(|line| line.strip_prefix("gateway_listen = "));
    Ok(address.map(|address| address.trim_matches('"').to_owned()))
}

/// `dev down`.
pub fn down(directory: &Path, wipe: bool) -> anyhow::Result<()> {
    if State::exists(directory) {
        let state = State::lock(directory)?;
        docker::release(&state, wipe)?;
        volume::release_all(&state);
        node::stop_all(&state)?;
        docker::remove_socket(&state)?;
        network::remove(&state);
        if state.saved.sockets != state.directory.join("run") {
            remove(&state.saved.sockets)?;
        }
        if !wipe {
            let mut state = state;
            state.saved.network = None;
            for node in &mut state.saved.nodes {
                node.process = None;
            }
            state.save()?;
            print(&format!(
                "Stopped. The data is kept in {}; '{dev} start all' starts it again, '{dev} down --wipe' deletes it.\n",
                directory.display(),
                dev = build::called()
            ))?;
            for MadeVolume { name, mount } in &state.saved.volumes {
                let Some(path) = mount else { continue };
                print(&format!("After a start, mount {name} again: mount /dev/ashlar/{name} '{}'\n", path.display()))?;
            }
        }
    } else if !wipe || directory.exists() && !State::was_begun(directory) {
        bail!("there is no system in {}", directory.display());
    }
    if wipe {
        remove(directory)?;
    }
    Ok(())
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_dir_all(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot remove {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unoptimised_system_gets_few_placement_groups_but_enough_for_its_devices() {
        assert_eq!([6, 30, 960].map(|devices| default_pg_count(false, devices)), [128, 256, 1024]);
        assert_eq!([6, 960].map(|devices| default_pg_count(true, devices)), [1024, 1024]);
    }

    #[test]
    fn the_options_choose_the_copies_before_the_variable_and_else_the_pool_decides() {
        let copies = |options: &str, variable| {
            let command = UpArguments::augment_args(clap::Command::new("up").no_binary_name(true));
            let matches = command.try_get_matches_from(options.split_whitespace()).ok()?;
            <UpArguments as clap::FromArgMatches>::from_arg_matches(&matches).unwrap().copies(variable).ok()
        };
        assert_eq!([None, Some(""), Some("2")].map(|variable| copies("", variable)), [Some(0), Some(0), Some(2)]);
        assert_eq!(copies("--copies 3", Some("2")), Some(3));
        assert_eq!(copies("--sds 4 --erasure-coding 2+2", Some("2")), Some(3));
        assert_eq!(copies("", Some("4")), None);
        for wrong in ["--copies 1", "--copies 3 --sds 2", "--copies 3 --erasure-coding 2+1"] {
            assert_eq!(copies(wrong, None), None, "{wrong}");
        }
    }

    #[test]
    fn a_folder_in_which_no_system_was_made_is_not_wiped() {
        let folder = std::env::temp_dir().join(format!("dev-wipe-{}", std::process::id()));
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("thesis"), "years of work").unwrap();
        assert!(down(&folder, true).unwrap_err().to_string().contains("there is no system"));
        assert!(folder.join("thesis").exists());
        // One that did not get far.
        State::begin(&folder).unwrap();
        down(&folder, true).unwrap();
        assert!(!folder.exists());
        down(&folder, true).unwrap();
    }
}
