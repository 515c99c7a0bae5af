//! A model of Kubernetes and of the system. It asserts that nothing is stopped that the system cannot do without.
//!
//! Any two data servers with devices share data, so only one may be away or behind at a time.

use std::collections::{BTreeMap, BTreeSet};

use kubernetes::core::facts::{Daemon, Device, Facts, Link, Node, Pod, PodKind, Run, System, Template, Workload};
use kubernetes::core::plan::{Action, Notice, Plan};
use kubernetes::core::role::{EXIT_NO_IDENTITY, Role};
use kubernetes::core::settings::{Disks, Settings};
use kubernetes::core::task::{Identity, Survey, Task};
use mdm_api::advice::{Advice, Plan as Intent, Question};
use mdm_api::coding::{CodingChoice, CodingCommand, Scheme};
use mdm_api::command::AdminCommand;
use mdm_api::policy::PolicyChange;
use mdm_api::share::ShareCommand;
use mdm_api::zone::ZoneCommand;
use random::Random;

/// What a node keeps on its disk.
#[derive(Default)]
pub struct Host {
    pub identities: BTreeMap<Role, Identity>,
    pub files: BTreeSet<Role>,
    pub obstacles: BTreeMap<Role, String>,
    pub blank_disks: Vec<String>,
}

pub struct World {
    pub random: Random,
    pub facts: Facts,
    pub hosts: BTreeMap<String, Host>,
    pub system: Option<System>,
    /// The servers whose copies are incomplete, by their ids.
    pub behind: BTreeSet<String>,
    /// The nodes whose drain has begun, and whether it has returned.
    pub drains: BTreeMap<String, bool>,
    pub notices: Vec<Notice>,
    /// The pods of daemons that the operator has deleted while they were ready.
    pub restarted: Vec<Role>,
    /// Each with its node.
    pub workloads: Vec<(String, Workload)>,
    pub fenced: BTreeSet<String>,
    /// The copies with which the pool was created.
    pub copies: Option<u8>,
    pub layout: Option<mdm_api::layout::LayoutKind>,
    /// The transport with which the domain was created.
    pub transport: Option<mdm_api::model::Transport>,
    tasks: BTreeMap<String, Task>,
    next_id: u64,
}

impl World {
    pub fn new(seed: u64, nodes: usize) -> Self {
        let json =
            r#"{ "copies": 0, "managers": 3, "nodes": { "removeAfter": "1m" }, "drain": { "maintenance": "1h" } }"#;
        let settings: Settings = serde_json::from_str(json).expect("valid settings");
        let mut world = Self {
            random: Random(seed),
            facts: Facts { settings, ..Facts::default() },
            hosts: BTreeMap::new(),
            system: None,
            behind: BTreeSet::new(),
            drains: BTreeMap::new(),
            notices: Vec::new(),
            restarted: Vec::new(),
            workloads: Vec::new(),
            fenced: BTreeSet::new(),
            copies: None,
            layout: None,
            transport: None,
            tasks: BTreeMap::new(),
            next_id: 0,
        };
        world.set_image("1");
        (0..nodes).for_each(|_| world.add_node());
        world
    }

    fn id(&mut self) -> String {
        self.next_id += 1;
        format!("id{}", self.next_id)
    }

    pub fn add_node(&mut self) {
        let name = format!("node{}", self.hosts.len() + 1);
        let labels = [("kubernetes.io/os".to_owned(), "linux".to_owned())].into();
        self.hosts.insert(name.clone(), Host::default());
        self.facts.nodes.push(Node { ip: name.clone(), name, labels, is_ready: true, ..Node::default() });
    }

    /// The image's name is its version.
    pub fn set_image(&mut self, image: &str) {
        image.clone_into(&mut self.facts.settings.image);
        self.facts.templates =
            Role::ALL.map(|role| (role, Template { image: image.to_owned(), revision: image.to_owned() })).into();
    }

    pub fn node(&mut self, name: &str) -> &mut Node {
        self.facts.nodes.iter_mut().find(|node| node.name == name).expect("a node of that name")
    }

    pub fn daemons(&self, role: Role) -> Vec<&Daemon> {
        self.system
            .iter()
            .flat_map(|system| &system.daemons)
            .filter(|daemon| daemon.program == role.program())
            .collect()
    }

    fn daemon(&mut self, id: &str) -> Option<&mut Daemon> {
        self.system.as_mut()?.daemons.iter_mut().find(|daemon| daemon.id == id)
    }

    /// Turns a node on or off.
    pub fn power(&mut self, name: &str, is_on: bool) {
        let boot = self.id();
        let node = self.node(name);
        if is_on && !node.is_ready {
            node.boot = boot;
        }
        node.is_ready = is_on;
        for pod in self.facts.pods.iter_mut().filter(|pod| !is_on && pod.node == name && !pod.is_finished) {
            (pod.run, pod.is_ready) = (Run::Starting, false);
        }
        self.connect();
    }

    fn can_stop(&self, ids: &[String]) -> bool {
        let is_away =
            |daemon: &&&Daemon| !daemon.is_connected || ids.contains(&daemon.id) || self.behind.contains(&daemon.id);
        let (managers, mut servers) = (self.daemons(Role::Manager), self.daemons(Role::Server));
        servers.retain(|server| !server.devices.is_empty());
        let is_asked = |all: &[&Daemon]| all.iter().any(|daemon| ids.contains(&daemon.id));
        (!is_asked(&managers) || 2 * managers.iter().filter(is_away).count() < managers.len())
            && (!is_asked(&servers) || servers.iter().filter(is_away).count() <= 1)
    }

    fn can_remove(&self, id: &str) -> bool {
        self.daemons(Role::Server)
            .iter()
            .filter(|other| other.id != id && other.is_connected && !other.devices.is_empty())
            .count()
            >= 2
    }

    fn answer(&self, question: &Question) -> Advice {
        let ids: Vec<String> = question.objects.iter().map(|object| object.0.clone()).collect();
        let may = if question.plan == Intent::Stop { self.can_stop(&ids) } else { self.can_remove(&ids[0]) };
        Advice { may, message: format!("{question:?}: {may}"), findings: Vec::new() }
    }

    /// What is stopped once this node is, if all drained nodes are stopped too.
    fn with_drained(&self, node: &str, roles: &[Role]) -> Vec<String> {
        let drained = self
            .drains
            .iter()
            .filter(|(_, has_returned)| **has_returned)
            .map(|(name, _)| (name.as_str(), &Role::ALL[..]));
        let of = |(name, roles): (&str, &[Role])| -> Vec<String> {
            roles.iter().filter_map(|role| Some(self.hosts[name].identities.get(role)?.id.clone())).collect()
        };
        drained.chain([(node, roles)]).flat_map(of).collect()
    }

    /// One pass of the operator. It may pick a later step, as after a failure, and be killed within it.
    pub fn pass(&mut self, decide: impl Fn(&Facts) -> Plan, is_unlucky: bool) -> Plan {
        self.facts.now_s += 2;
        self.facts.answers.clear();
        for daemon in self.system.iter_mut().flat_map(|system| &mut system.daemons) {
            daemon.silent_s = if daemon.is_connected { 0 } else { daemon.silent_s + 2 };
        }
        let on = |node: &Node| {
            Vec::from_iter(self.workloads.iter().filter(|(own, _)| *own == node.name).map(|(_, pod)| pod.clone()))
        };
        let watched = self.facts.nodes.iter().filter(|node| self.facts.may_fail_over(node));
        self.facts.workloads = watched.map(|node| (node.name.clone(), on(node))).collect();

        self.facts.link = self.link();
        let mut plan = decide(&self.facts);
        while !plan.questions.is_empty() {
            let answers: Vec<_> =
                plan.questions.iter().map(|question| (question.clone(), self.answer(question))).collect();
            self.facts.answers.extend(answers);
            plan = decide(&self.facts);
        }
        self.notices.clone_from(&plan.notices);
        if !plan.steps.is_empty() {
            let mut step = plan.steps[if is_unlucky { self.random.index(plan.steps.len()) } else { 0 }].clone();
            step.truncate(if is_unlucky { 1 + self.random.index(step.len()) } else { usize::MAX });
            step.into_iter().for_each(|action| self.act(action));
        }
        self.advance();
        plan
    }

    fn link(&self) -> Link {
        let (Some(system), Some(_)) = (&self.system, &self.facts.state.system) else { return Link::None };
        let (managers, servers) = (self.daemons(Role::Manager), self.daemons(Role::Server));
        if 2 * managers.iter().filter(|manager| manager.is_connected).count() <= managers.len() {
            return Link::Down("no majority".to_owned());
        }
        let is_missing = managers.iter().chain(&servers).any(|daemon| !daemon.is_connected || daemon.is_in_maintenance);
        let unfinished = (is_missing || !self.behind.is_empty()).then(|| "unfinished".to_owned());
        let is_serving = servers.iter().filter(|server| !server.devices.is_empty()).count() >= 2;
        Link::Up(System { unfinished, is_serving, ..system.clone() })
    }

    fn add_pod(&mut self, name: String, node: String, kind: PodKind) {
        assert!(self.facts.pods.iter().all(|pod| pod.name != name), "{name} exists");
        let (uid, revision, created_s) = (self.id(), self.facts.settings.image.clone(), self.facts.now_s);
        let (is_ready, is_finished, is_terminating, has_finalizer) = (false, false, false, kind == PodKind::Guard);
        let run = Run::Starting;
        self.facts.pods.push(Pod {
            name,
            uid,
            node,
            kind,
            revision,
            created_s,
            run,
            is_ready,
            started_s: None,
            keeps_failing: true,
            is_finished,
            is_terminating,
            has_finalizer,
        });
    }

    fn pod(&mut self, name: &str) -> &mut Pod {
        self.facts.pods.iter_mut().find(|pod| pod.name == name).expect("a pod of that name")
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Save(state) => self.facts.state = *state,
            Action::StorePasswords => self.facts.passwords = Some("digest".to_owned()),
            Action::SetAccounts => {}
            Action::Publish(published) => self.facts.published = Some(published),
            Action::Command(command) => self.apply(command),
            Action::IssueToken { node, role, .. } => {
                self.facts.tokens.extend([(role.token_key(&node), self.facts.now_s)])
            }
            Action::DropToken { key } => assert!(self.facts.tokens.remove(&key).is_some()),
            Action::Label { node, role, label } => {
                drop(self.node(&node).labels.insert(role.label(), label.word().to_owned()))
            }
            Action::Unlabel { node, keys } => self.node(&node).labels.retain(|key, _| !keys.contains(key)),
            Action::StartTask { name, node, task } => {
                self.tasks.insert(name.clone(), task);
                self.add_pod(name, node, PodKind::Task);
            }
            Action::DeletePod { name, .. } => {
                let pod = self.pod(&name).clone();
                if let (PodKind::Daemon(role), true) = (pod.kind, pod.is_ready) {
                    let may = role == Role::Client || self.can_stop(&self.with_drained(&pod.node, &[role]));
                    assert!(may || self.facts.settings.upgrade.allow_pause, "{name} was stopped after a no");
                    self.restarted.push(role);
                }
                let pod = self.pod(&name);
                (pod.is_terminating, pod.is_ready) = (true, false);
            }
            Action::CreateGuard { node } => self.add_pod(format!("guard-{node}"), node, PodKind::Guard),
            Action::ReleaseGuard { name } => {
                self.pod(&name).has_finalizer = false;
                let node = self.pod(&name).node.clone();
                if self.drains.contains_key(&node) && self.facts.nodes.iter().any(|one| one.name == node) {
                    assert!(
                        self.can_stop(&self.with_drained(&node, &Role::ALL)),
                        "the drain of {node} returned after a no"
                    );
                    self.drains.insert(node, true);
                }
            }
            Action::Fence { volume, .. } => self.fenced.extend([volume]),
            Action::DeleteWorkload(pod) => {
                assert!(pod.volumes.is_subset(&self.fenced), "{pod:?} was deleted before its fence");
                self.workloads.retain(|(_, other)| *other != pod);
            }
            Action::ReleaseVolume { node, volume } => {
                assert!(self.fenced.contains(&volume) && self.node(&node).volumes_in_use.remove(&volume));
            }
            Action::CreateBudget { node } => assert!(self.facts.budgets.insert(node)),
            Action::DeleteBudget { node } => assert!(self.facts.budgets.remove(&node)),
        }
        self.connect();
    }

    fn add_daemon(&mut self, role: Role, name: String) -> String {
        let id = self.id();
        let daemon = Daemon { program: role.program(), id: id.clone(), name, ..Daemon::default() };
        self.system.get_or_insert_default().daemons.push(daemon);
        id
    }

    fn apply(&mut self, command: AdminCommand) {
        let new_id = self.id();
        let system = self.system.as_mut().expect("a system");
        match command {
            AdminCommand::AddProtectionDomainWith { transport, .. } => {
                (system.domain, self.transport) = (Some(new_id), Some(transport));
            }
            AdminCommand::AddStoragePoolOfMedia { copies, layout, .. } => {
                (system.pool, self.copies, self.layout) = (Some(new_id), Some(copies), Some(layout));
            }
            AdminCommand::Coding(CodingCommand::Set { choice, code_after_s, .. }) => {
                let servers = system.daemons.iter().filter(|daemon| !daemon.devices.is_empty()).count();
                system.scheme = match choice {
                    None => system.scheme,
                    Some(CodingChoice::Scheme(scheme)) => Some(scheme),
                    Some(CodingChoice::Auto) => Scheme::new(servers.min(6) as u8 - 2, 1),
                    Some(_) => None,
                };
                system.code_after_s = code_after_s.unwrap_or(system.code_after_s);
            }
            AdminCommand::Zone(ZoneCommand::Set { zone, hosts }) => {
                hosts.iter().for_each(|id| self.daemon(&id.0).expect("a daemon").zone = Some(zone.clone()));
            }
            AdminCommand::AddFaultSet { name, .. } => assert!(system.fault_sets.insert(name)),
            AdminCommand::SetFaultSet { sds, fault_set } => {
                self.daemon(&sds.0).expect("a server").fault_set = fault_set.map(|set| set.0)
            }
            AdminCommand::AddSds { name, fault_set, .. } => {
                let id = self.add_daemon(Role::Server, name);
                self.daemon(&id).expect("a server").fault_set = fault_set.map(|set| set.0);
            }
            AdminCommand::AddDevice { sds, path, .. } => {
                let devices = &mut self.daemon(&sds.0).expect("a server").devices;
                assert!(devices.iter().all(|device| device.path != path), "{path} was added twice");
                devices.push(Device { id: new_id, path, is_working: true, is_leaving: false });
            }
            AdminCommand::ReplaceDevice { device, .. } => {
                let mut devices = system.daemons.iter_mut().flat_map(|daemon| &mut daemon.devices);
                let old = devices.find(|old| old.id == device.0).expect("a device");
                assert!(!std::mem::replace(&mut old.is_working, true), "a working device was replaced");
            }
            AdminCommand::MaintainSds { sds, .. } => self.daemon(&sds.0).expect("a server").is_in_maintenance = true,
            AdminCommand::EndMaintenance { sds } => self.daemon(&sds.0).expect("a server").is_in_maintenance = false,
            AdminCommand::RemoveSds { sds: id, force: false, .. }
            | AdminCommand::RemoveMdm { mdm: id }
            | AdminCommand::RemoveSdc { sdc: id } => {
                system.daemons.retain(|daemon| daemon.id != id.0);
                self.behind.remove(&id.0);
            }
            AdminCommand::AddPolicy { name, settings, .. } => assert!(system.policies.insert(name, settings).is_none()),
            AdminCommand::ChangePolicy { policy, change: PolicyChange::Update(update) } => {
                update.apply(system.policies.get_mut(&policy.0).expect("a policy"))
            }
            AdminCommand::ChangePolicy { policy, change: PolicyChange::Remove } => {
                assert!(system.policies.remove(&policy.0).is_some())
            }
            AdminCommand::Share(ShareCommand::HandOver { volume, sdc: Some(next) }) => {
                let share = system.hosted_shares.iter_mut().find(|share| share.volume == volume.0).expect("a share");
                let standby = share.standbys.iter_mut().find(|standby| **standby == next.0).expect("a standby");
                std::mem::swap(&mut share.owner, standby);
            }
            other => panic!("the operator must never send {other:?}"),
        }
    }

    /// What kubelets, controllers and `kubectl drain` do. Each pod takes its time.
    fn advance(&mut self) {
        for node in self.facts.nodes.clone() {
            for role in Role::ALL {
                let name = format!("{}-{}", role.word(), node.name);
                match self.facts.pods.iter_mut().find(|pod| pod.name == name) {
                    None if node.runs(role) => self.add_pod(name, node.name.clone(), PodKind::Daemon(role)),
                    Some(pod) if !node.runs(role) => (pod.is_terminating, pod.is_ready) = (true, false),
                    _ => {}
                }
            }
        }
        for mut pod in std::mem::take(&mut self.facts.pods) {
            let is_on = self.facts.nodes.iter().find(|node| node.name == pod.node).map(|node| node.is_ready);
            let is_evicted = pod.kind == PodKind::Guard
                && self.drains.contains_key(&pod.node)
                && !self.facts.budgets.contains(&pod.node);
            pod.is_terminating |= is_on.is_none() || is_evicted;
            pod.is_ready &= !pod.is_terminating;
            let is_due = is_on != Some(false) && self.random.chance(50);
            if is_due && !pod.is_terminating && !pod.is_finished && !pod.is_ready {
                self.run(&mut pod);
            }
            if !(is_due && pod.is_terminating && !pod.has_finalizer) {
                self.facts.pods.push(pod);
            }
        }
        self.connect();
        let is_back = |server: &&Daemon| {
            server.is_connected && !server.is_in_maintenance && server.devices.iter().all(|one| one.is_working)
        };
        let back: Vec<String> =
            self.daemons(Role::Server).into_iter().filter(is_back).map(|server| server.id.clone()).collect();
        self.behind.retain(|id| !back.contains(id) || !self.random.chance(30));
    }

    fn run(&mut self, pod: &mut Pod) {
        (pod.run, pod.is_ready, pod.is_finished) = match pod.kind {
            PodKind::Task => (Run::Ended { code: 0, message: self.carry_out(pod) }, false, true),
            PodKind::Daemon(role) if !self.has_identity(&pod.node, role) => {
                (Run::Ended { code: EXIT_NO_IDENTITY.into(), message: "no token".to_owned() }, false, false)
            }
            PodKind::Daemon(_) | PodKind::Guard | PodKind::Driver => (Run::Running, true, false),
        };
    }

    /// Joins if it has a token.
    fn has_identity(&mut self, node: &str, role: Role) -> bool {
        if !self.hosts[node].identities.contains_key(&role) && self.facts.tokens.contains_key(&role.token_key(node)) {
            let name = role.daemon_name(node);
            let id = match self.daemons(role).iter().find(|daemon| daemon.name == name) {
                Some(_) if !role.is_server() => return false,
                Some(daemon) => daemon.id.clone(),
                None if role.is_server() => return false,
                None => self.add_daemon(role, name),
            };
            self.host(node).identities.insert(role, Identity { system: "system".to_owned(), id });
        }
        self.hosts[node].identities.contains_key(&role)
    }

    pub fn host(&mut self, node: &str) -> &mut Host {
        self.hosts.get_mut(node).expect("a host of that name")
    }

    /// The node loses /var/lib/ashlar.
    pub fn wipe(&mut self, node: &str) {
        for identity in std::mem::take(self.host(node)).identities.into_values() {
            self.daemon(&identity.id)
                .into_iter()
                .flat_map(|daemon| &mut daemon.devices)
                .for_each(|device| device.is_working = false);
        }
    }

    fn carry_out(&mut self, pod: &Pod) -> String {
        let (node, identities) = (&pod.node, self.hosts[&pod.node].identities.clone());
        match self.tasks[&pod.name].clone() {
            Task::Survey { files, disks, .. } => {
                let authority_pem = identities.get(&Role::Manager).map(|_| "authority".to_owned());
                let is_in_use = |role: &Role| {
                    let own = self
                        .daemons(*role)
                        .into_iter()
                        .filter(|server| identities.get(role).is_some_and(|own| own.id == server.id));
                    own.flat_map(|server| &server.devices).any(|device| device.is_working)
                };
                let blank = Role::SERVERS.into_iter().take(files as usize).filter(|role| !is_in_use(role));
                let files = blank.filter(|_| disks == Disks::File).map(|role| (role, 1 << 30)).collect();
                let obstacles = self.hosts[node].obstacles.clone();
                let survey = Survey {
                    version: pod.revision.clone(),
                    obstacles,
                    identities,
                    authority_pem,
                    files,
                    disks: self.hosts[node].blank_disks.clone(),
                    ..Survey::default()
                };
                return serde_json::to_string(&survey).expect("JSON");
            }
            Task::CreateSystem if !identities.contains_key(&Role::Manager) => {
                assert!(self.system.is_none(), "a second system");
                let id = self.add_daemon(Role::Manager, node.clone());
                self.host(node).identities.insert(Role::Manager, Identity { system: "system".to_owned(), id });
            }
            Task::CreateFile { role, .. } => self.host(node).files.extend([role]),
            Task::Forget { role } => {
                assert!(
                    identities.get(&role).is_none_or(|own| self.daemon(&own.id).is_none()),
                    "a member lost its identity"
                );
                self.host(node).identities.remove(&role);
                self.host(node).files.remove(&role);
            }
            Task::Erase { .. } => *self.host(node) = Host::default(),
            Task::CreateSystem | Task::SetPassword => {}
        }
        String::new()
    }

    /// A daemon is connected while its pod is ready. A server that is away misses writes.
    fn connect(&mut self) {
        let running = self.facts.pods.iter().filter(|pod| pod.is_ready).filter_map(|pod| {
            let PodKind::Daemon(role) = pod.kind else { return None };
            Some((self.hosts[&pod.node].identities.get(&role)?.id.clone(), pod.revision.clone()))
        });
        let running: BTreeMap<String, String> = running.collect();
        for daemon in self.system.iter_mut().flat_map(|system| &mut system.daemons) {
            daemon.is_connected = running.contains_key(&daemon.id);
            daemon.version = running.get(&daemon.id).cloned().or(daemon.version.take());
            if (!daemon.is_connected || daemon.is_in_maintenance) && !daemon.devices.is_empty() {
                self.behind.insert(daemon.id.clone());
            }
        }
    }
}
