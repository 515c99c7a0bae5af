//! What each node has, and which roles it can take.

use super::facts::Node;
use super::plan::Planner;
use super::role::{Label, Role, STATE_DIRECTORY, digest};
use super::settings::Disks;
use super::state::NodeState;
use super::task::{Survey, Task};

/// How often a node that is left out is surveyed again.
const REPEAT_S: u64 = 120;

/// A blank disk that appears later may be a new volume of another driver. In a cloud, that looks like a local disk.
fn keep_first_disks(node: &Node, known: &mut NodeState, survey: &mut Survey) {
    let has_server = survey.identities.contains_key(&Role::Server);
    let is_first = known.disks.as_ref().map_or(!has_server, |last| *last != Disks::Blank);
    if is_first {
        known.first_disks = survey.disks.iter().filter(|_| !node.has_other_volumes).cloned().collect();
    }
    let later = Vec::from_iter(survey.disks.extract_if(.., |disk| !known.first_disks.contains(disk)));
    if later.is_empty() {
        return;
    }
    let remedy = "To use them, name them in the node's annotation ashlar.csi/disks";
    survey
        .warnings
        .push(format!("Blank disks may be of another driver, and are left alone: {}. {remedy}.", later.join(", ")));
    for role in
        Role::SERVERS.into_iter().filter(|role| survey.disks.is_empty() && !survey.identities.contains_key(role))
    {
        survey.obstacles.entry(role).or_insert_with(|| "its blank disks are left alone".to_owned());
    }
}

impl<'a> Planner<'a> {
    /// The nodes that are selected, labelled by hand, or have daemons.
    pub(super) fn own_nodes(&self) -> Vec<&'a Node> {
        let is_own = |node: &&Node| {
            node.is_selected(&self.facts.settings)
                || Role::ALL.into_iter().any(|role| node.runs(role))
                || !self.known(&node.name).daemons.is_empty()
        };
        self.facts.nodes.iter().filter(is_own).collect()
    }

    /// True if a node needs a second data server, because there is no other node for the second copy.
    pub(super) fn needs_second_server(&self) -> bool {
        self.facts.settings.single_node && self.own_nodes().len() == 1
    }

    fn disks_of(&self, node: &Node) -> Disks {
        node.disks.clone().unwrap_or_else(|| self.facts.settings.disks.clone())
    }

    fn survey_task(&self, node: &Node) -> (Task, String) {
        let settings = &self.facts.settings;
        let task = Task::Survey {
            disks: self.disks_of(node),
            file_size: settings.file_size,
            files: if settings.single_node { 2 } else { 1 },
            console_port: settings.console_port,
        };
        let key = digest(&format!("{} {} {task:?}", node.boot, settings.image));
        (task, key)
    }

    /// The node's survey, if it was made since its boot, with the present image and settings.
    pub(super) fn current_survey(&self, node: &Node) -> Option<&'a Survey> {
        let known = self.known(&node.name);
        known.survey.as_ref().filter(|_| known.survey_key == self.survey_task(node).1)
    }

    pub(super) fn survey_nodes(&mut self) {
        let now_s = self.facts.now_s;
        for node in self.own_nodes() {
            if let Some(survey) = self.current_survey(node) {
                let is_left_out = self.report(node, survey);
                if !is_left_out || now_s < self.known(&node.name).surveyed_s + REPEAT_S {
                    continue;
                }
            }
            let (task, key) = self.survey_task(node);
            let disks = self.disks_of(node);
            match self.task(node, task).map(serde_json::from_str::<Survey>) {
                Some(Ok(mut survey)) => self.save(|state| {
                    let known = state.node(&node.name);
                    if disks == Disks::Blank {
                        keep_first_disks(node, known, &mut survey);
                    }
                    known.disks = Some(disks);
                    (known.survey, known.survey_key, known.surveyed_s) = (Some(survey), key, now_s);
                    known.added.clear();
                }),
                Some(Err(error)) => {
                    self.notice(Some(&node.name), "TaskFailed", format!("Its survey is unreadable: {error}"))
                }
                None => {}
            }
        }
    }

    /// True if the node cannot take a role that it should have.
    fn report(&mut self, node: &Node, survey: &Survey) -> bool {
        let name = Some(node.name.as_str());
        if let Some(other) = self.other_system(survey) {
            let remedy = format!("if its data is no longer needed, empty {STATE_DIRECTORY} there");
            self.notice(
                name,
                "OldIdentity",
                format!("The node is left out. It belongs to the system {other}: {remedy}"),
            );
            return true;
        }
        if !survey.warnings.is_empty() {
            self.notice(name, "NodeLimited", survey.warnings.join(" "));
        }
        let is_open = |role: Role| {
            matches!(node.label(role), None | Some(Label::Yes)) && !self.known(&node.name).daemons.contains_key(&role)
        };
        let is_wanted = |role: Role| {
            is_open(role) && !self.can_take(node, role) && (role != Role::SecondServer || self.needs_second_server())
        };
        let obstacles = survey.obstacles.iter().filter(|(role, _)| is_wanted(**role));
        let texts: Vec<String> =
            obstacles.map(|(role, why)| format!("It cannot be a {}: {why}.", role.word())).collect();
        if !texts.is_empty() {
            self.notice(name, "NodeUnfit", texts.join(" "));
        }
        !texts.is_empty()
    }

    /// The id of another system than ours that the node belongs to.
    fn other_system<'s>(&self, survey: &'s Survey) -> Option<&'s str> {
        let own = &self.facts.state.system.as_ref()?.id;
        survey.identities.values().map(|identity| identity.system.as_str()).find(|system| system != own)
    }

    /// The node's last survey, unless it belongs to another system.
    pub(super) fn usable_survey(&self, node: &Node) -> Option<&'a Survey> {
        self.known(&node.name).survey.as_ref().filter(|survey| self.other_system(survey).is_none())
    }

    /// True if the node has this role or could get it.
    pub(super) fn can_take(&self, node: &Node, role: Role) -> bool {
        let is_allowed = match node.label(role) {
            Some(label) => label == Label::Yes,
            None => node.is_selected(&self.facts.settings),
        };
        // A server that has lost only its identity needs no blank disk.
        let has_devices = self.joining_daemon(&node.name, role).is_some_and(|daemon| !daemon.devices.is_empty());
        let is_fit = |survey: &Survey| {
            (has_devices || !survey.obstacles.contains_key(&role)) && !survey.packaged.contains(&role)
        };
        is_allowed
            && (self.known(&node.name).daemons.contains_key(&role) || self.usable_survey(node).is_some_and(is_fit))
    }
}
