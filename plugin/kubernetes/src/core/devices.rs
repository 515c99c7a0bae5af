//! The pool, its fault sets, its devices and its erasure coding. The data server checks again that a disk is blank before it formats it.

use daemon::host_name::shortened;
use std::collections::BTreeSet;

use mdm_api::coding::{CodingChoice, CodingCommand};
use mdm_api::command::AdminCommand;
use mdm_api::copies::DECIDE_LATER;
use mdm_api::layout::LayoutKind;
use mdm_api::model::Transport;

use super::facts::{Daemon, Node, System};
use super::plan::{Action, Planner, reference};
use super::role::{Label, Role};
use super::task::Task;

const DOMAIN: &str = "domain1";
const POOL: &str = "pool1";

impl Planner<'_> {
    /// The fault set that the node's label names.
    pub(super) fn labelled_fault_set(&self, node: &Node) -> Option<String> {
        node.labels.get(&self.facts.settings.fault_set_label).map(|value| shortened(value))
    }

    /// The node's labelled fault set, or else its name.
    pub(super) fn fault_unit(&self, node: &Node) -> String {
        self.labelled_fault_set(node).unwrap_or(node.name.clone())
    }

    /// How many nodes or labelled fault sets can have a data server.
    pub(super) fn fault_units(&self) -> usize {
        let servers = self.own_nodes().into_iter().filter(|node| self.can_take(node, Role::Server));
        servers.map(|node| self.fault_unit(node)).collect::<BTreeSet<_>>().len()
    }

    /// A claim can get its volume before all nodes have joined. So a pool that is to have a third node does not decide by itself.
    pub(super) fn new_pool_copies(&self) -> u8 {
        let settings = &self.facts.settings;
        match (settings.copies, settings.erasure_coding.scheme) {
            (0, Some(CodingChoice::Scheme(scheme))) => <(u8, u8)>::from(scheme).1 + 1,
            (0, _) if self.has_two_rooms() => 4,
            (0, _) if self.fault_units() >= 3 => 3,
            (0, _) => DECIDE_LATER,
            (copies, _) => copies,
        }
    }

    /// Local, if every node that uses volumes gives solid-state disks, and nothing is to be encoded.
    fn new_pool_layout(&self) -> LayoutKind {
        let is_coded = self.facts.settings.erasure_coding.scheme.is_some_and(|choice| choice != CodingChoice::Off);
        let gains = |node: &&Node| {
            let has_hard_disks = self.current_survey(node).is_some_and(|survey| survey.has_hard_disks);
            !has_hard_disks && (self.can_take(node, Role::Server) || !self.can_take(node, Role::Client))
        };
        if !is_coded && self.own_nodes().iter().all(gains) { LayoutKind::Local } else { LayoutKind::Striped }
    }

    /// The fault set of the node's servers. Two servers on one node get one as soon as another node can hold a copy.
    fn fault_set(&self, node: &Node) -> Option<String> {
        if !node.runs(Role::SecondServer) && !self.needs_second_server() {
            return self.labelled_fault_set(node);
        }
        let has_devices = |other: &Node| self.servers(&other.name).iter().any(|server| !server.devices.is_empty());
        let is_alone = self.facts.nodes.iter().all(|other| other.name == node.name || !has_devices(other));
        (!is_alone).then(|| self.labelled_fault_set(node).unwrap_or_else(|| shortened(&node.name)))
    }

    /// True if the system has this fault set. Otherwise it is added.
    fn has_fault_set(&mut self, system: &System, name: &str) -> bool {
        let exists = system.fault_sets.contains(name);
        if !exists {
            let protection_domain = system.domain.as_deref().map(reference);
            self.command(AdminCommand::AddFaultSet { name: name.to_owned(), protection_domain });
        }
        exists
    }

    pub(super) fn add_server(&mut self, system: &System, node: &Node, role: Role) {
        let (Some(domain), fault_set) = (&system.domain, self.fault_set(node)) else { return };
        if fault_set.as_ref().is_none_or(|name| self.has_fault_set(system, name)) {
            self.command(AdminCommand::AddSds {
                name: role.daemon_name(&node.name),
                protection_domain: Some(reference(domain)),
                fault_set: fault_set.as_deref().map(reference),
                addresses: vec![node.address_of(role)],
            });
        }
    }

    pub(super) fn provide_devices(&mut self, system: &System) {
        let settings = &self.facts.settings;
        let Some(domain) = &system.domain else {
            let transport = settings.transport.unwrap_or(Transport::OF_NEW_DOMAINS);
            return self.command(AdminCommand::AddProtectionDomainWith { name: DOMAIN.to_owned(), transport });
        };
        let Some(pool) = &system.pool else {
            let (name, protection_domain) = (POOL.to_owned(), Some(reference(domain)));
            let (copies, pg_count) = (self.new_pool_copies(), settings.placement_groups);
            return self.command(AdminCommand::AddStoragePoolOfMedia {
                name,
                protection_domain,
                copies,
                min_isr: 0,
                pg_count,
                media: Default::default(),
                layout: self.new_pool_layout(),
            });
        };
        for node in self.own_nodes() {
            for role in Role::SERVERS.into_iter().filter(|role| node.label(*role) == Some(Label::Yes)) {
                let is_ready = |server: &&Daemon| server.is_connected && self.has_its_zone(node, server);
                let Some(server) = self.daemon(&node.name, role).filter(is_ready) else { continue };
                match self.fault_set(node).filter(|wanted| server.fault_set.as_ref() != Some(wanted)) {
                    Some(wanted) if self.has_fault_set(system, &wanted) => {
                        self.command(AdminCommand::SetFaultSet {
                            sds: reference(&server.id),
                            fault_set: Some(reference(&wanted)),
                        });
                    }
                    _ => self.add_devices(pool, node, role, server),
                }
            }
        }
    }

    /// `auto` chooses once. So a new node does not make the pool encode all its data again.
    pub(super) fn provide_coding(&mut self, system: &System) {
        let (wanted, Some(pool)) = (&self.facts.settings.erasure_coding, &system.pool) else { return };
        let choice = wanted.scheme.filter(|choice| match choice {
            CodingChoice::Auto => system.scheme.is_none(),
            CodingChoice::Scheme(scheme) => system.scheme != Some(*scheme),
            _ => system.scheme.is_some(),
        });
        let code_after_s = wanted.code_after.filter(|seconds| *seconds != system.code_after_s);
        if choice.is_some() || code_after_s.is_some() {
            let (storage_pool, accepts_no_spare) = (reference(pool), wanted.accept_no_spare);
            self.command(AdminCommand::Coding(CodingCommand::Set {
                storage_pool,
                choice,
                code_after_s,
                accepts_no_spare,
            }));
        }
    }

    fn add_devices(&mut self, pool: &str, node: &Node, role: Role, server: &Daemon) {
        let Some(survey) = self.current_survey(node) else { return };
        // Two servers take the disks in turn.
        let count = if node.runs(Role::SecondServer) || self.needs_second_server() { 2 } else { 1 };
        let disks = survey.disks.iter().skip(usize::from(role == Role::SecondServer)).step_by(count);
        let file = survey.files.get(&role).map(|bytes| (role.device_file(), Some(*bytes)));
        for (path, file_bytes) in disks.map(|path| (path.clone(), None)).chain(file) {
            if self.known(&node.name).added.contains(&path) {
                continue;
            }
            let same: Vec<_> = server.devices.iter().filter(|device| device.path == path).collect();
            let record = self.saving(|state| {
                let known = state.node(&node.name);
                known.first_disks.remove(&path);
                known.added.insert(path.clone());
            });
            if same.iter().any(|device| device.is_working) {
                self.step([record]);
            } else if file_bytes.is_none_or(|bytes| self.task(node, Task::CreateFile { role, bytes }).is_some()) {
                let command = match same.first() {
                    // The node has lost the file, or has a new disk in the same slot.
                    Some(lost) => AdminCommand::ReplaceDevice { device: reference(&lost.id), path, erase_old: true },
                    None => {
                        let (sds, storage_pool) = (reference(&server.id), Some(reference(pool)));
                        AdminCommand::AddDevice { name: None, sds, storage_pool, path }
                    }
                };
                self.step([Action::Command(command), record]);
            }
        }
    }
}
