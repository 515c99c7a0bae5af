//! The endpoints.
//!
//! Always true: `Get` and `List` report the system's state or, if it is unreachable, the last known state, even after a
//! restart. They never report a known volume as missing without asking the system: dockerd would forget it.
//!
//! dockerd asks every driver about every new name, takes any error for "no such volume", and then creates an empty
//! local volume. So a plugin that cannot ask the system claims the name, and the mount says what is wrong. Only with
//! evidence that its list is complete does it answer from that, so that containers with new local volumes start in an outage.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mdm_api::command::SystemView;
use mdm_api::file_system::is_anonymous;
use mdm_api::model::Volume;
use mdm_api::text::moment;
use mdm_client::ClientError;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::core::known::{Known, KnownVolume};
use crate::core::labels::{self, MakeState};
use crate::core::machine::{Answer, Event, Reason, Refusal};
use crate::core::{mounts, names, show};
use crate::create::{self, NewVolume};
use crate::tools::{self, DATA};
use crate::volumes::Volumes;
use crate::wire::{Caller, Endpoint, Named, Reply};
use crate::{memory, ownership, removal};

/// How long a call takes at most that makes or removes a volume. Engines wait 120 and 60 s, and 30 s for a managed plugin that
/// was enabled since they started.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(25);
/// How much of it a volume may take to be free before it is removed.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest id of a mount: Docker's have 64 digits.
const ID_BYTES_MAX: usize = 256;

/// How long callers wait.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For a mount.
    pub mount: Duration,
    /// For an unmount.
    pub unmount: Duration,
    /// For a question to the system.
    pub hold: Duration,
}

/// Answers requests.
pub struct Api {
    volumes: Arc<Volumes>,
    defaults: NewVolume,
    timeout: Timeouts,
    directory: PathBuf,
    /// Notified after each call that may have changed the engine's containers.
    pub(crate) called: Arc<Notify>,
}

impl Api {
    /// Over the tasks. `directory` is one of ours, for files of a moment.
    pub fn new(volumes: Arc<Volumes>, defaults: NewVolume, timeout: Timeouts, directory: PathBuf) -> Self {
        Self { volumes, defaults, timeout, directory, called: Arc::default() }
    }

    /// An engine asks for a mount: its process tells how it runs containers.
    pub fn serve_engine(&self, pid: i32) {
        self.volumes.context().host.serve_engine(pid);
    }

    /// Answers one request.
    pub async fn answer(&self, caller: Caller, endpoint: Endpoint, named: Named) -> Reply {
        // Escaped and cut: whatever a stranger sends stays one line.
        let shown = |text: &str| text.chars().take(64).collect::<String>();
        tracing::debug!(?endpoint, name = ?shown(&named.name), id = ?shown(&named.id), "request received");
        let named_right = names::check(&named.name);
        if endpoint.is_named()
            && let Err(error) = named_right
        {
            return Reply::Refused(error.to_string());
        }
        let reply = match endpoint {
            Endpoint::Activate => {
                self.volumes.notify_all(&Event::EngineStarted);
                Reply::Object(json!({ "Implements": ["VolumeDriver"] }))
            }
            Endpoint::Capabilities => Reply::Object(json!({ "Capabilities": { "Scope": "global" } })),
            Endpoint::Create => self.create(caller, &named).await,
            Endpoint::Remove => self.remove(caller, &named.name).await,
            Endpoint::Mount => self.mount(caller, &named).await,
            Endpoint::Unmount => self.unmount(&named).await,
            Endpoint::Release => self.release(&named).await,
            Endpoint::Path => self.path(&named.name).await,
            Endpoint::Get => self.get(caller, &named.name).await,
            Endpoint::List => self.list().await,
        };
        // An engine asks for a volume when it creates a container with it.
        if endpoint.is_named() {
            self.called.notify_one();
        }
        reply
    }

    async fn create(&self, caller: Caller, named: &Named) -> Reply {
        let options = named.opts.clone().unwrap_or_default();
        let context = self.volumes.context();
        let until = Instant::now() + CHANGE_TIMEOUT;
        match create::create(context, &self.defaults, caller, &named.name, &options, &self.directory, until).await {
            Ok(()) => {
                memory::keep_volume(context, &named.name).await;
                Reply::done()
            }
            Err(why) => Reply::Refused(why),
        }
    }

    async fn remove(&self, caller: Caller, name: &str) -> Reply {
        let until = Instant::now() + CHANGE_TIMEOUT;
        let cleared =
            self.volumes.request(name, CLEAR_TIMEOUT, |token, deadline| Event::Clear { token, deadline }).await;
        if let Err(why) = cleared {
            return self.refuse(name, why);
        }
        let context = self.volumes.context();
        if let Err(why) = removal::clear_other_hosts(context, self.volumes.policy().preempt, caller, name, until).await
        {
            return Reply::Refused(why);
        }
        match create::remove(&context.system, name, until).await {
            Ok(()) => Reply::done(),
            Err(why) => Reply::Refused(why),
        }
    }

    async fn mount(&self, caller: Caller, named: &Named) -> Reply {
        let id = match mount_id(&named.id) {
            Ok(id) => id,
            Err(refused) => return refused,
        };
        let event = |token, deadline| Event::Mount { token, id, deadline };
        match self.volumes.ask(&named.name, self.timeout.mount, event).await {
            Ok(Answer::Mounted { in_data }) => {
                if let Err(why) = removal::note_use(self.volumes.context(), caller, &named.name).await {
                    // The engine does not unmount what it was refused.
                    if let Reply::Refused(why) = self.unmount(named).await {
                        tracing::warn!(volume = %named.name, %why, "cannot undo a mount");
                    }
                    return self.refuse_mount(&named.name, Refusal::new(Reason::Late, why));
                }
                memory::keep_volume(self.volumes.context(), &named.name).await;
                if in_data {
                    ownership::keep(self.volumes.context(), &named.name).await;
                }
                Reply::Object(json!({ "Mountpoint": self.given(&named.name, in_data), "Err": "" }))
            }
            Ok(Answer::Done | Answer::Staged(_)) => {
                Reply::Refused("internal error: unexpected result of a mount request".to_owned())
            }
            Err(refusal) => self.refuse_mount(&named.name, refusal),
        }
    }

    fn refuse_mount(&self, name: &str, refusal: Refusal) -> Reply {
        let context = self.volumes.context();
        if let Some(engine) = context.host.engine().filter(|_| refusal.reason == Reason::Late) {
            context.restarts.failed(engine);
        }
        self.refuse(name, refusal.text)
    }

    async fn unmount(&self, named: &Named) -> Reply {
        let id = match mount_id(&named.id) {
            Ok(id) => id,
            Err(refused) => return refused,
        };
        let event = |token, deadline| Event::Unmount { token, id, deadline };
        match self.volumes.request(&named.name, self.timeout.unmount, event).await {
            Ok(_) => Reply::done(),
            Err(why) => Reply::Refused(why),
        }
    }

    /// For a step on this host that has failed or is late.
    fn refuse(&self, name: &str, why: String) -> Reply {
        Reply::Refused(match self.volumes.context().system.last_view() {
            Some(view) => show::with_cause(&view, name, why),
            None => why,
        })
    }

    /// Forgets one mount, or all, by hand.
    async fn release(&self, named: &Named) -> Reply {
        let id = (!named.id.is_empty()).then(|| named.id.clone());
        let event = |token, deadline| Event::Release { token, id, deadline };
        match self.volumes.request(&named.name, self.timeout.unmount, event).await {
            Ok(_) => Reply::done(),
            Err(why) => Reply::Refused(why),
        }
    }

    /// What a container is given of a mounted volume.
    fn given(&self, name: &str, in_data: bool) -> String {
        let point = self.volumes.context().host.mount_point(name);
        let path = if in_data { point.join(DATA) } else { point };
        path.display().to_string()
    }

    /// Where the volume is mounted on this host; empty if it is not.
    fn mountpoint(&self, name: &str, is_made: bool) -> String {
        let point = self.volumes.context().host.mount_point(name).display().to_string();
        let table = tools::own_mounts().unwrap_or_default();
        let in_data = is_made && !mounts::is_share_at(&table, &point);
        if mounts::at(&table, &point).is_some() { self.given(name, in_data) } else { String::new() }
    }

    /// The system as it is.
    async fn view(&self) -> Result<Arc<SystemView>, ClientError> {
        self.volumes.context().system.view_unless_silent(self.timeout.hold).await
    }

    /// The answer for a name that is not in the last known list, while the system cannot be asked.
    async fn unknown(&self, caller: Caller, name: &str, error: &ClientError) -> Reply {
        let why = unknown_reason(error);
        let is_outage = matches!(error, ClientError::Unavailable(_));
        // Podman asks only the driver that it was given, and would skip the creation of a volume that is claimed.
        let needs_no_claim = caller == Caller::Podman || is_anonymous(name);
        if needs_no_claim || (is_outage && memory::is_list_complete(self.volumes.context()).await) {
            return Reply::Refused(format!("cannot tell whether there is a volume '{name}': {why}"));
        }
        let status = json!({ "health": format!("unknown, it may not exist: {why}") });
        Reply::Object(json!({ "Volume": { "Name": name, "Mountpoint": "", "Status": status }, "Err": "" }))
    }

    async fn path(&self, name: &str) -> Reply {
        let is_made = match self.view().await {
            Ok(view) => find(&view, name).map(is_made),
            Err(error) => match self.volumes.context().memory.known().get(name) {
                Some(volume) => Some(volume.is_made),
                None => return Reply::Refused(unknown_reason(&error)),
            },
        };
        match is_made {
            Some(is_made) => Reply::Object(json!({ "Mountpoint": self.mountpoint(name, is_made), "Err": "" })),
            None => missing(name),
        }
    }

    async fn get(&self, caller: Caller, name: &str) -> Reply {
        let fresh = self.view().await;
        let view = fresh.clone().ok().or_else(|| self.volumes.context().system.last_view());
        let mut volume = match (view.as_ref().and_then(|view| Some((view, find(view, name)?))), &fresh) {
            (Some((view, volume)), _) => self.shown(view, volume, name).await,
            (None, Ok(_)) => return missing(name),
            (None, Err(error)) => match self.volumes.context().memory.known().get(name) {
                Some(volume) => self.known_volume(name, volume),
                None => return self.unknown(caller, name, error).await,
            },
        };
        if let Err(error @ ClientError::Refused(_)) = &fresh {
            volume["Status"]["health"] = format!("unknown: {}", unknown_reason(error)).into();
        }
        Reply::Object(json!({ "Volume": volume, "Err": "" }))
    }

    /// What can be said of a volume that was seen before the plugin was started, while nobody answers.
    fn known_volume(&self, name: &str, volume: KnownVolume) -> Value {
        json!({
            "Name": name,
            "Mountpoint": self.mountpoint(name, volume.is_made),
            "CreatedAt": moment(volume.created_s),
            "Status": { "health": "unknown: no metadata manager answers" },
        })
    }

    async fn shown(&self, view: &SystemView, volume: &Volume, name: &str) -> Value {
        let mountpoint = self.mountpoint(name, is_made(volume));
        let point = self.volumes.context().host.mount_point(name);
        let may_hang = tools::own_mounts().is_ok_and(|table| mounts::is_share_at(&table, &point.to_string_lossy()));
        let usage = if mountpoint.is_empty() || may_hang { None } else { tools::usage(&point).ok() };
        let mounts = self.volumes.count(name).await;
        json!({
            "Name": name,
            "Mountpoint": mountpoint,
            "CreatedAt": moment(volume.created_s),
            "Status": show::status(view, volume, usage, mounts),
        })
    }

    async fn list(&self) -> Reply {
        let view = self.view().await.ok().or_else(|| self.volumes.context().system.last_view());
        let known = match view {
            Some(view) => Arc::new(Known::of(&view)),
            None => self.volumes.context().memory.known(),
        };
        let table = tools::own_mounts().unwrap_or_default();
        let is_share = BTreeMap::from_iter(mounts::parse(&table).map(|own| (own.point.clone(), own.share().is_some())));
        let volumes: Vec<Value> = known
            .iter()
            .map(|(name, volume)| {
                let point = self.volumes.context().host.mount_point(name).display().to_string();
                let mountpoint = is_share
                    .get(&point)
                    .map_or_else(String::new, |is_share| self.given(name, volume.is_made && !is_share));
                json!({ "Name": name, "Mountpoint": mountpoint, "CreatedAt": moment(volume.created_s) })
            })
            .collect();
        Reply::Object(json!({ "Volumes": volumes, "Err": "" }))
    }
}

fn find<'a>(view: &'a SystemView, name: &str) -> Option<&'a Volume> {
    labels::Owner::Docker.find(view, name)
}

fn is_made(volume: &Volume) -> bool {
    MakeState::of_volume(volume) == MakeState::Made
}

fn missing(name: &str) -> Reply {
    Reply::Refused(format!("there is no volume '{name}'"))
}

fn unknown_reason(error: &ClientError) -> String {
    format!("{error}; run `ashlar-docker check`")
}

fn mount_id(id: &str) -> Result<String, Reply> {
    let plain = !id.is_empty() && id.len() <= ID_BYTES_MAX && id.bytes().all(|byte| byte.is_ascii_graphic());
    if plain { Ok(id.to_owned()) } else { Err(Reply::Refused("the mount id is missing or invalid".to_owned())) }
}
