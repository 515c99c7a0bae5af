//! Timeouts: of controllers, of commands, and of paths that make no progress.

use std::collections::BTreeSet;

use super::commands::State;
use super::controller::Controller;
use super::paths::{Path, PathKey};
use super::take_over::Stage;
use super::{Action, ConnectionId, Step, Target};
use crate::command::Status;
use crate::limits::{AVOID_MS, COMMAND_MS, DATA_MS, FUSED_MS, IDLE_MS, KEEP_ALIVE_GRACE_MS, STUCK_MS};
use crate::wire::Fatal;

impl Target {
    pub(super) fn tick(&mut self, step: &mut Step<'_>) {
        self.close_silent_controllers(step);
        self.time_commands_out(step);
        self.decay_credits();
        self.retry_confirmations(step);
        self.links.probe(step);
        self.troubles.expire(step.now);
        self.update_all_paths(step);
    }

    fn close_silent_controllers(&mut self, step: &mut Step<'_>) {
        let is_silent = |controller: &&Controller| {
            let timeout_ms = if controller.keep_alive_ms == 0 { IDLE_MS } else { controller.keep_alive_ms.into() };
            step.now.ms_since(controller.alive_at) >= timeout_ms + KEEP_ALIVE_GRACE_MS
        };
        let silent = self.controllers.values().filter(is_silent);
        for (admin, title) in silent.map(|one| (one.admin, one.title(step.map))).collect::<Vec<_>>() {
            step.out.push(Action::Warning(format!("{title} has sent no Keep Alive in time")));
            self.close(step, admin);
        }
    }

    fn time_commands_out(&mut self, step: &mut Step<'_>) {
        let (mut ended, mut stalled, mut stuck) =
            (Vec::new(), BTreeSet::<ConnectionId>::new(), BTreeSet::<PathKey>::new());
        for (id, io) in &self.commands {
            let age_ms = step.now.ms_since(io.arrived_at);
            match io.state {
                State::Receiving(_, asked_at, _) if step.now.ms_since(asked_at) >= DATA_MS => {
                    _ = stalled.insert(io.connection)
                }
                State::Receiving(..) => {}
                State::Fused if io.partner.is_none() && age_ms >= FUSED_MS => ended.push((*id, Status::FUSED_MISSING)),
                _ if age_ms >= COMMAND_MS => ended.push((*id, Status::PATH_ERROR)),
                _ if age_ms >= STUCK_MS => _ = stuck.insert(io.path),
                _ => {}
            }
        }
        stalled.into_iter().for_each(|connection| self.terminate(step, connection, Fatal::OutOfSequence));
        ended.into_iter().for_each(|(id, status)| self.give_up(step, id, status));
        stuck.retain(|key| self.paths.get(key).is_some_and(|path| self.may_be_cut_off(step, path)));
        for key in stuck {
            let servers = self.paths[&key].waiting.iter().flat_map(|waiting| &waiting.unreachable);
            servers.for_each(|sds| self.links.note_unreachable(*sds));
            self.paths
                .entry(key)
                .and_modify(|path| (path.avoided_until, path.is_doubted) = (step.now.plus_ms(AVOID_MS), true));
        }
    }

    /// False if the commands would wait on every path, as in a full pool.
    fn may_be_cut_off(&self, step: &Step<'_>, path: &Path) -> bool {
        let mut unreachable = path.waiting.iter().flat_map(|waiting| &waiting.unreachable);
        !matches!(path.stage, Stage::Serving(..))
            || !self.has_contact
            || unreachable.any(|sds| step.map.sds(*sds).is_some_and(|sds| sds.connected))
    }
}
