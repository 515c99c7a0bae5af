//! What each node has, and which roles it can take.

use super::facts::Node;
use super::plan::Planner;
use super::role::{Label, Role, STATE_DIRECTORY, digest};
use super::task::{Survey, Task};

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

    fn survey_task(&self, node: &Node) -> (Task, String) {
        let settings = &self.facts.settings;
        let task = Task::Survey {
            disks: node.disks.clone().unwrap_or_else(|| settings.disks.clone()),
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
        for node in self.own_nodes() {
            if let Some(survey) = self.current_survey(node) {
                self.report(node, survey);
                continue;
            }
            let (task, key) = self.survey_task(node);
            match self.task(node, task).map(serde_json::from_str::<Survey>) {
                Some(Ok(survey)) => self.save(|state| {
                    let known = state.node(&node.name);
                    (known.survey, known.survey_key) = (Some(survey), key);
                    known.added.clear();
                }),
                Some(Err(error)) => {
                    self.notice(Some(&node.name), "TaskFailed", format!("Its survey is unreadable: {error}"))
                }
                None => {}
            }
        }
    }

    fn report(&mut self, node: &Node, survey: &Survey) {
        let name = Some(node.name.as_str());
        if let Some(other) = self.other_system(survey) {
            let remedy = format!("if its data is no longer needed, empty {STATE_DIRECTORY} there and reboot the node");
            self.notice(
                name,
                "OldIdentity",
                format!("The node is left out. It belongs to the system {other}: {remedy}"),
            );
            return;
        }
        let is_open = |role: Role| {
            matches!(node.label(role), None | Some(Label::Yes)) && !self.known(&node.name).daemons.contains_key(&role)
        };
        let obstacles = survey.obstacles.iter().filter(|(role, _)| **role != Role::SecondServer && is_open(**role));
        let texts: Vec<String> =
            obstacles.map(|(role, why)| format!("It cannot be a {}: {why}.", role.word())).collect();
        if !texts.is_empty() {
            self.notice(name, "NodeUnfit", texts.join(" "));
        }
        if !survey.warnings.is_empty() {
            self.notice(name, "NodeLimited", survey.warnings.join(" "));
        }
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
        let is_fit = |survey: &Survey| !survey.obstacles.contains_key(&role) && !survey.packaged.contains(&role);
        is_allowed
            && (self.known(&node.name).daemons.contains_key(&role) || self.usable_survey(node).is_some_and(is_fit))
    }
}
