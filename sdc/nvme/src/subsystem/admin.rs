//! Admin commands: Identify, log pages, features, event requests and Keep Alive.

use bytes::Bytes;
use mdm_api::nvme::NSID_MAX;

use super::paths::PathKey;
use super::{Answer, Step, Target, pages};
use crate::command::{Command, Fields, Status, feature, log, opcode};
use crate::limits::{LOG_BYTES_MAX, QUEUES_MAX};
use crate::page::window;

impl Target {
    pub(super) fn admin_command(&mut self, step: &mut Step<'_>, id: u16, command: &Command) -> Result<Answer, Status> {
        let controller = self.controllers.get_mut(&id).filter(|own| own.is_ready()).ok_or(Status::OUT_OF_SEQUENCE)?;
        // Without Keep Alive, any command is a sign of life.
        if controller.keep_alive_ms == 0 {
            controller.alive_at = step.now;
        }
        match command.opcode() {
            opcode::IDENTIFY => self.identify(step, id, command).map(Answer::Data),
            opcode::GET_LOG_PAGE => self.get_log(id, command).map(Answer::Data),
            opcode::SET_FEATURES => self.set_feature(step, id, command).map(Answer::Value),
            opcode::GET_FEATURES => self.get_feature(id, command),
            // Not aborted.
            opcode::ABORT => Ok(Answer::Value(1)),
            opcode::EVENT_REQUEST => {
                controller.events.take_request(command.id())?;
                self.wake_unproven(id);
                Ok(Answer::Later)
            }
            opcode::KEEP_ALIVE => {
                controller.alive_at = step.now;
                controller.events.keep_alive();
                self.wake_unproven(id);
                Ok(Answer::Value(0))
            }
            _ => Err(Status::INVALID_OPCODE),
        }
    }

    fn identify(&self, step: &Step<'_>, id: u16, command: &Command) -> Result<Bytes, Status> {
        let (controller, nsid, system) =
            (&self.controllers[&id], command.nsid(), step.map.system().unwrap_or_default());
        let path = match nsid {
            1..=NSID_MAX => Ok(self.paths.get(&PathKey { controller: id, nsid })),
            _ => Err(Status::INVALID_NAMESPACE),
        };
        let is_nvm_set = command.0[47] == 0;
        let page = match command.0[40] {
            _ if command.data_bytes() != pages::IDENTIFY_BYTES => return Err(Status::INVALID_DATA_LENGTH),
            1 => pages::controller(system, id, controller),
            _ if controller.is_discovery => return Err(Status::INVALID_FIELD),
            0 => path?.map(|path| pages::namespace(system, nsid, path)).unwrap_or_default(),
            2 => self
                .paths_of(id)
                .filter(|(key, _)| key.nsid > nsid)
                .flat_map(|(key, _)| key.nsid.to_le_bytes())
                .collect(),
            3 => pages::namespace_ids(system, path?.ok_or(Status::INVALID_NAMESPACE)?),
            5 if is_nvm_set => path.map(|_| Vec::new())?,
            6 if is_nvm_set => pages::command_limits(),
            _ => return Err(Status::INVALID_FIELD),
        };
        Ok(window(page, 0, pages::IDENTIFY_BYTES))
    }

    fn get_log(&mut self, id: u16, command: &Command) -> Result<Bytes, Status> {
        let dwords = u64::from(command.0.u16_at(42)) | u64::from(command.0.u16_at(44)) << 16;
        let (page, length, offset) = (command.0[40], command.data_bytes(), command.0.u64_at(48));
        if length as u64 != 4 * (dwords + 1) || length > LOG_BYTES_MAX || offset > LOG_BYTES_MAX as u64 {
            return Err(Status::INVALID_FIELD);
        }
        let (controller, keeps_mask) = (&self.controllers[&id], command.0[41] & 0x80 != 0);
        let content = match page {
            log::DISCOVERY if controller.is_discovery => pages::discovery_log(controller),
            _ if controller.is_discovery => return Err(Status::INVALID_LOG_PAGE),
            log::ERRORS | log::RESERVATIONS => Vec::new(),
            log::HEALTH => pages::health(),
            log::FIRMWARE => pages::firmware(),
            log::CHANGED_NAMESPACES => pages::changed_namespaces(controller),
            log::EFFECTS => pages::effects(),
            log::ANA => pages::ana_log(controller, self.paths_of(id), command.0[41] & 1 != 0),
            _ => return Err(Status::INVALID_LOG_PAGE),
        };
        if let Some(controller) = self.controllers.get_mut(&id) {
            // A second discovery event is harmless, and a missing one hides a target.
            controller.events.log_read(page, keeps_mask && page != log::DISCOVERY);
            match page {
                log::CHANGED_NAMESPACES if !keeps_mask => controller.changed_namespaces.clear(),
                log::ANA => {
                    controller.log_generation_read = controller.log_generation;
                    controller.has_read_ana_log = true;
                }
                _ => {}
            }
        }
        Ok(window(content, offset as usize, length))
    }

    fn set_feature(&mut self, step: &Step<'_>, id: u16, command: &Command) -> Result<u64, Status> {
        let (controller, value) = (self.controllers.get_mut(&id).ok_or(Status::OUT_OF_SEQUENCE)?, command.dword(11));
        match command.0[40] {
            feature::EVENTS => controller.events.enabled = value,
            feature::KEEP_ALIVE => (controller.keep_alive_ms, controller.alive_at) = (value, step.now),
            feature::QUEUES if !controller.is_discovery && controller.queues.is_empty() => {
                controller.queues_granted = (value as u16).min((value >> 16) as u16).min(QUEUES_MAX - 1) + 1;
                return Ok(queue_counts(controller.queues_granted));
            }
            feature::QUEUES | feature::HOST_ID => return Err(Status::OUT_OF_SEQUENCE),
            feature::RESERVATION_PERSISTENCE | feature::WRITE_CACHE if value & 1 == 1 => {}
            _ => return Err(Status::INVALID_FIELD),
        }
        Ok(0)
    }

    fn get_feature(&self, id: u16, command: &Command) -> Result<Answer, Status> {
        let controller = &self.controllers[&id];
        Ok(Answer::Value(match command.0[40] {
            feature::EVENTS => controller.events.enabled.into(),
            feature::KEEP_ALIVE => controller.keep_alive_ms.into(),
            _ if controller.is_discovery => return Err(Status::INVALID_FIELD),
            // Bursts have no limit.
            feature::ARBITRATION => 7,
            // The upper threshold, in kelvins. The lower one is 0.
            feature::TEMPERATURE if command.dword(11) >> 20 & 3 == 0 => 0xffff,
            feature::POWER | feature::TEMPERATURE | feature::ERROR_RECOVERY | feature::WRITE_ATOMICITY => 0,
            // No notice of a reservation is sent.
            feature::RESERVATION_MASK => 0b1110,
            feature::QUEUES => queue_counts(controller.queues_granted),
            feature::RESERVATION_PERSISTENCE | feature::WRITE_CACHE => 1,
            feature::HOST_ID if command.data_bytes() == 16 => {
                return Ok(Answer::Data(controller.host_id.to_vec().into()));
            }
            _ => return Err(Status::INVALID_FIELD),
        }))
    }
}

/// Of submission and completion queues, each counted from 0.
fn queue_counts(queues: u16) -> u64 {
    u64::from(queues - 1) * 0x1_0001
}
