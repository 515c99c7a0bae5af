//! The commands of reservations. The managers decide them, by [`mdm_api::nvme::Reservation`].

use bytes::Bytes;
use mdm_api::error::ErrorCode;
use mdm_api::nvme::{Registrant, Reservation, ReservationAction, ReservationType};
use sdc_client::io::IoId;

use super::{Step, Target};
use crate::command::{Command, Fields, Status, opcode};
use crate::host::NEW_CONTROLLER;
use crate::page::{Page, window};

/// What a Register, Acquire or Release command asks for. The length of its data was checked.
pub(super) fn action(command: &Command, data: &[u8], host_id: [u8; 16]) -> Result<ReservationAction, Status> {
    use ReservationAction as A;
    let (key, ignores_key) = (data.u64_at(0), command.0[40] & 8 != 0);
    let checked_key = (!ignores_key).then_some(key);
    let kind = || ReservationType::from_number(command.0[41]).ok_or(Status::INVALID_FIELD);
    // Linux sets "ignore the key" whenever the key is 0. Acquire and Release still check it.
    Ok(match (command.opcode(), command.0[40] & 7) {
        (opcode::RESERVATION_REGISTER, 0) => A::Register(Registrant { key: data.u64_at(8), host_id }),
        (opcode::RESERVATION_REGISTER, 1) => A::Unregister { key: checked_key },
        (opcode::RESERVATION_REGISTER, 2) => A::Replace { key: checked_key, new_key: data.u64_at(8) },
        (opcode::RESERVATION_ACQUIRE, 0) => A::Acquire { key, kind: kind()? },
        // The fence also aborts what the other host has under way.
        (opcode::RESERVATION_ACQUIRE, 1 | 2) => A::Preempt { key, kind: kind()?, other_key: data.u64_at(8) },
        (opcode::RESERVATION_RELEASE, 0) => A::Release { key, kind: kind()? },
        (opcode::RESERVATION_RELEASE, 1) => A::Clear { key },
        _ => return Err(Status::INVALID_FIELD),
    })
}

/// A registration belongs to a host, not to one of its controllers.
pub(super) fn report(command: &Command, reservation: &Reservation) -> Bytes {
    let is_extended = command.dword(11) & 1 != 0;
    let entry_bytes = if is_extended { 64 } else { 24 };
    let header =
        Page::new(entry_bytes).u32(0, reservation.generation).u8(4, reservation.held.map_or(0, |(kind, _)| kind as u8));
    let mut all = header.u16(5, reservation.registrants.len() as u16).u8(9, 1).finish();
    for (host, Registrant { key, host_id }) in &reservation.registrants {
        let entry = Page::new(entry_bytes).u16(0, NEW_CONTROLLER).u8(2, reservation.is_holder(*host).into());
        let entry = if is_extended {
            entry.u64(8, *key).bytes(16, host_id)
        } else {
            entry.bytes(8, &host_id[..8]).u64(16, *key)
        };
        all.extend(entry.finish());
    }
    window(all, 0, command.data_bytes())
}

impl Target {
    pub(super) fn reserved(&mut self, step: &mut Step<'_>, id: IoId, result: Result<(), ErrorCode>) {
        let status = match result {
            Ok(()) => Status::SUCCESS,
            Err(ErrorCode::WrongState) => Status::RESERVATION_CONFLICT,
            Err(ErrorCode::InvalidArgument) => Status::INVALID_FIELD,
            Err(_) => return self.give_up(step, id, Status::PATH_ERROR),
        };
        self.finish(step, id, status, Vec::new());
    }
}
