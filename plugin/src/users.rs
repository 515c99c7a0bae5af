//! Asks this host's engines which containers use which volumes, for the reports to the leader.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use mdm_api::file_system::{LONG_SILENT_MS, REPORT_MS, Users};
use plugin_volumes::reporter::HostUsers;
use plugin_volumes::user_file::UserFile;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::core::show;
use crate::core::users::{self, ByName};
use crate::engine::{Engine, Process};
use crate::volume_task::TaskContext;

/// The pause between two questions to an engine.
const PAUSE: Duration = Duration::from_millis(REPORT_MS);
/// The same after a call of the engine. It changes its list just after the call has ended.
const PAUSE_AFTER_CALL: Duration = Duration::from_millis(300);

/// How engines find this driver.
pub(crate) struct Driver {
    pub(crate) socket: PathBuf,
    /// Those of its socket and its discovery file.
    pub(crate) names: Vec<String>,
}

/// The engines that use this driver.
#[derive(Default)]
struct Engines {
    found: Vec<Engine>,
    /// They run this daemon as a managed plugin, which is not told its name.
    is_managed: bool,
}

impl Engines {
    async fn find(context: &TaskContext, driver: &Driver) -> anyhow::Result<Self> {
        let mut processes = Process::all_at(&driver.socket);
        let is_managed = processes.is_empty();
        processes.extend(context.host.engine().filter(|_| is_managed));
        let mut found = Vec::new();
        for process in processes {
            found.push(Engine::find(process).await?.context("the Docker Engine has no unix socket")?);
        }
        ensure!(!found.is_empty(), "no Docker Engine runs");
        Ok(Self { found, is_managed })
    }

    async fn users(&self, driver: &Driver) -> anyhow::Result<ByName> {
        // Only the names of managed plugins have a tag.
        let is_own = |name: &str| driver.names.iter().any(|own| own == name) || (self.is_managed && name.contains(':'));
        let mut users = ByName::new();
        for engine in &self.found {
            users::add(&mut users, &engine.containers().await?, is_own);
        }
        Ok(users)
    }
}

/// Runs for ever. `called` is notified when an engine has called the driver about a container.
///
/// The last list is kept in `file`, so that it protects the volumes while the engine has not started after a reboot.
pub(crate) async fn run(
    context: Arc<TaskContext>,
    driver: Driver,
    file: PathBuf,
    called: Arc<Notify>,
    out: watch::Sender<HostUsers>,
) {
    let file = UserFile::new(file, "the list of containers");
    let (mut engines, mut by_name, mut answered_at) = (None, remembered(&file), Instant::now());
    loop {
        let asked = async {
            let found = match engines.take() {
                Some(found) => found,
                None => Engines::find(&context, &driver).await?,
            };
            anyhow::Ok((found.users(&driver).await?, found))
        };
        match asked.await {
            Ok((users, found)) => {
                if users != by_name {
                    file.save(&users).await;
                }
                (by_name, engines, answered_at) = (users, Some(found), Instant::now());
            }
            // The containers of an engine that restarts still exist.
            Err(error) if answered_at.elapsed() < Duration::from_millis(LONG_SILENT_MS) => {
                tracing::debug!(%error, "cannot list the containers");
            }
            Err(_) => by_name.clear(),
        }
        let by_volume = by_volume(&context, &by_name);
        out.send_if_modified(|known| std::mem::replace(known, by_volume) != *known);
        if timeout(PAUSE, called.notified()).await.is_ok() {
            sleep(PAUSE_AFTER_CALL).await;
        }
    }
}

/// None of them runs, as far as is known.
fn remembered(file: &UserFile) -> ByName {
    let mut users: ByName = file.load();
    users.values_mut().flatten().for_each(|user| user.is_stopped = true);
    users
}

fn by_volume(context: &TaskContext, by_name: &ByName) -> HostUsers {
    let Some(view) = context.system.last_view().filter(|_| !by_name.is_empty()) else { return HostUsers::new() };
    let mut used = Vec::from_iter(show::named(&view).filter(|(name, _)| by_name.contains_key(*name)));
    // Of two volumes with one name, the plugin serves the one without a project. That one is entered last.
    used.sort_by_key(|(_, volume)| volume.project.is_none());
    let ids = BTreeMap::from_iter(used.into_iter().map(|(name, volume)| (name, volume.id)));
    ids.into_iter().map(|(name, id)| (id, Users::of(by_name[name].clone()))).collect()
}
