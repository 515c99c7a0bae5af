//! One real data server that follows the manager's map. It has no devices, so it shows what the rest of the system costs it.

use anyhow::{Context, ensure};
use mdm_api::command::{CommandAnswer, DaemonCommand};
use mdm_api::epoch::Revision;
use mdm_api::map::MapView;
use rig_mdm::SYSTEM;
use sds_node::{Action, Event, Node};

use super::meter::Cost;
use super::world::World;

pub struct Bystander {
    node: Node,
    view: MapView,
}

impl Bystander {
    /// As the last server of the system, with the whole map.
    pub fn start(world: &World) -> anyhow::Result<Self> {
        let server = world.servers.last().context("there is no server")?;
        let mut node = Node::new(rig_sds::settings(SYSTEM, server.id, server.starts));
        let (now, mut actions) = (world.manager.now, Vec::new());
        node.step(now, Event::Boot { devices: Vec::new() }, &mut actions);
        let registration = actions.iter().find_map(|action| match action {
            Action::Command { id, command: DaemonCommand::RegisterSds { .. } } => Some(*id),
            _ => None,
        });
        let (incarnation, revision) = (server.incarnation, Revision(1));
        let result = Ok(CommandAnswer::SdsRegistered { incarnation, revision, refused: Vec::new() });
        node.step(
            now,
            Event::CommandDone { id: registration.context("the server does not register")?, result },
            &mut actions,
        );
        let mut bystander = Self { node, view: MapView::Sds(server.id) };
        bystander.follow(world)?;
        Ok(bystander)
    }

    /// Takes the delta to the manager's present map.
    pub fn follow(&mut self, world: &World) -> anyhow::Result<Cost> {
        let (delta, mut cost, mut actions) =
            (world.state().delta(self.view, self.node.map().revision()), Cost::default(), Vec::new());
        cost.steps([Event::Delta(delta)], |event| self.node.step(world.manager.now, event, &mut actions));
        ensure!(
            self.node.is_current() && !actions.iter().any(|action| matches!(action, Action::Stop { .. })),
            "the server is not in service"
        );
        Ok(cost)
    }
}
