//! `mdm rescue`: the manager of this host goes on alone, after most or all managers were lost for good.
//!
//! It listens where the manager does, so that the data servers find it, and asks them what they know and have. What follows
//! from that is decided in [`mdm_core::rescue`]. Nothing is written before everything is known; then a new log is made in a
//! folder of its own, and one file names it in place of the old one. So an attempt that breaks off has changed nothing.

mod confirm;
mod from_map;
mod listen;
mod others;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use mdm_api::command::ObjectRef;
use mdm_core::State;
use mdm_core::rescue::{Obstacle, Rescue};
use mdm_node::{Node, own_log};
use mdm_raft::{FileName, StoreId};

use crate::args::{self, Output};
use crate::config::Config;
use crate::create::write_log;
use crate::directory::{Directory, MemberFile};
use crate::{clock, run};
use confirm::confirm;
use from_map::Source;
use listen::Servers;

/// How long the manager of this host may take to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// How often it is looked at what is still missing.
const LOOK: Duration = Duration::from_millis(250);

/// What has not passed by itself after so long is shown.
const SHOWN_AFTER: Duration = Duration::from_secs(5);

/// What came of it.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Rescued {
    /// The system's name.
    pub system: String,
    /// This manager's name.
    pub mdm: String,
    /// Managers that do not belong to the system any more.
    pub former: Vec<String>,
    /// Volumes that may lack their newest writes, because of what was given up.
    pub doubtful_volumes: Vec<String>,
    /// What is lost, and what to do about it.
    pub losses: Vec<String>,
}

/// Recovers the system. `confirmed`: its name, or it is asked for; `given_up`: data servers and devices that are not waited for.
pub fn rescue(config_path: &Path, confirmed: Option<&str>, given_up: Vec<String>) -> anyhow::Result<Rescued> {
    run(&args::Rescue {
        config: config_path.to_owned(),
        system: confirmed.map(str::to_owned),
        without: given_up,
        accept_loss: Vec::new(),
        map: None,
        admin_password_file: None,
        output: Output::Text,
    })
}

/// Recovers the system, with all options of the command.
pub fn run(arguments: &args::Rescue) -> anyhow::Result<Rescued> {
    let (config, confirmed) = (Config::read(&arguments.config)?, arguments.system.as_deref());
    let files = arguments.map.as_deref().zip(arguments.admin_password_file.as_deref());
    let source = files.map(|(map, password_file)| Source::read(map, password_file)).transpose()?;
    let directory = Directory::open(&config.data_directory, source.is_some(), LOCK_TIMEOUT)?;
    if let Some(source) = &source {
        demand_name(confirmed, &source.system.name)?;
        source.create_manager(&config, &directory)?;
    }
    let member = directory.member()?;
    // What it would write and send is for nobody.
    let files = directory.log(&member)?.read().context("cannot read the log")?;
    let (read, of) = (files.clone(), member.clone());
    let log = own_log::read(move |index| open_through(&read, &of, index))?;
    let old = open_through(&files, &member, u64::MAX)?;
    let (id, own) = (old.id(), old.state().clone());
    let Some(name) = own.system().map(|record| record.system.name.clone()) else {
        bail!("this manager has not received the state of the system yet: run the rescue on another surviving manager");
    };
    let mdm = own.mdms().get(&id).map(|mdm| mdm.name.clone()).unwrap_or_else(|| config.name.clone());
    if source.is_none() && own.mdms().len() == 1 && old.is_alone() {
        anyhow::ensure!(
            !own.sds().is_empty(),
            "this manager knows no data servers. If all managers are lost, run the command again with --map FILE"
        );
        return Ok(Rescued { system: name, mdm, former: Vec::new(), doubtful_volumes: Vec::new(), losses: Vec::new() });
    }
    demand_name(confirmed, &name)?;

    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().context("cannot start")?;
    let given_up = arguments.without.iter().cloned().map(ObjectRef).collect();
    let (mut rescue, joining) = match source {
        Some(source) => source.begin(id, &own, given_up).map(|(rescue, joining)| (rescue, Some(joining)))?,
        None => (Rescue::new(mdm_net::clock::now(), id, log, given_up), None),
    };
    let state = runtime.block_on(async {
        others::demand_silence(&config, rescue.newest(), id).await?;
        let token = joining.as_ref().map(from_map::Joining::token).transpose()?;
        let mut servers = Servers::listen(&config, &directory, &member, &own, joining).await?;
        if let Some(token) = token {
            eprintln!("Stop each data server, run `sds join` with this token, and start it again:\n{token}");
        }
        let state = gather(&mut rescue, &mut servers).await?;
        // Its own port is closed before others are looked for: it may have several names.
        servers.close().await;
        anyhow::Ok(state)
    })?;
    let managers = rescue.newest().mdms().values();
    let former = managers.filter(|other| other.id != id).map(|other| other.name.clone()).collect();
    let rescued =
        Rescued { system: name, mdm, former, doubtful_volumes: rescue.doubtful_volumes(), losses: rescue.losses() };
    confirm(&rescued, &rescue, confirmed.map(|_| &arguments.accept_loss[..]))?;
    // Managers may have joined that this one never heard of.
    runtime.block_on(others::demand_silence(&config, rescue.newest(), id))?;
    runtime.shutdown_background();
    go_on(&directory, &member, &old, state)?;
    Ok(rescued)
}

fn demand_name(typed: Option<&str>, name: &str) -> anyhow::Result<()> {
    match typed {
        Some(typed) if typed != name => bail!("this manager belongs to the system '{name}', not to '{typed}'"),
        _ => Ok(()),
    }
}

/// The member as its log has it through an index.
fn open_through(files: &BTreeMap<FileName, Bytes>, member: &MemberFile, index: u64) -> anyhow::Result<Node> {
    run::open(files, member, |log| log.committed_through(index), &mut Vec::new())
}

/// Waits until nothing stands in the way, and says what does.
async fn gather(rescue: &mut Rescue, servers: &mut Servers) -> anyhow::Result<State> {
    let (mut shown, mut since) = (BTreeSet::new(), BTreeMap::new());
    let mut look = tokio::time::interval(LOOK);
    loop {
        tokio::select! {
            told = servers.next(rescue.newest()) => {
                let (told, serial) = told?;
                rescue.hear_certified(mdm_net::clock::now(), told, serial);
            }
            _ = look.tick() => {
                let now = mdm_net::clock::now();
                let obstacles = match rescue.finish(now, mdm_net::clock::wall_s(), &mdm_net::clock::random()?) {
                    Ok(state) => return Ok(state),
                    Err(obstacles) => obstacles,
                };
                if let Some(obstacle) = obstacles.iter().find(|obstacle| obstacle.is_final()) {
                    bail!("{obstacle}. Nothing was changed");
                }
                show(&obstacles, &mut since, &mut shown);
            }
        }
    }
}

/// `since`: when each obstacle began. A server that has just started cannot use its devices for a moment, and that is no news.
fn show(obstacles: &[Obstacle], since: &mut BTreeMap<String, Instant>, shown: &mut BTreeSet<String>) {
    let before = std::mem::take(since);
    for obstacle in obstacles {
        // Of one that counts down one line is enough.
        let key = match obstacle {
            Obstacle::WasLed { by, .. } => by.clone(),
            other => other.to_string(),
        };
        let began = before.get(&key).copied().unwrap_or_else(Instant::now);
        since.insert(key.clone(), began);
        if began.elapsed() >= SHOWN_AFTER && shown.insert(key) {
            let remedy = obstacle.remedy().map(|remedy| format!(" {remedy}")).unwrap_or_default();
            eprintln!("mdm: waiting. {obstacle}.{remedy}");
        }
    }
}

/// The system goes on: from the moment on at which the new log is named.
fn go_on(directory: &Directory, member: &MemberFile, old: &Node, state: State) -> anyhow::Result<()> {
    let store = mdm_net::clock::random_id()?;
    let member = MemberFile { peers: Vec::new(), is_being_rescued: false, ..member.with_log(store) };
    directory.remove_other_logs()?;
    let mut actions = Vec::new();
    let settings = run::settings(&member)?;
    let mut node = Node::go_on_alone(settings, StoreId(store), old, state, clock::now()?, &mut actions)?;
    write_log(&mut node, directory.log(&member)?, actions)?;
    directory.name_log(&member)?;
    directory.remove_other_logs()
}
