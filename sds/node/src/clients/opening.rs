//! The opening of a volume: its ticket is checked against the map, and waits for a map that is new enough.

use mdm_api::epoch::Revision;
use mdm_api::map::{MapDelta, MapKey};
use mdm_api::ticket::{Ticket, TicketError, client_proof, equal, server_proof};
use sds_api::open::OpenRefusal;

use super::Clients;
use super::handle::Handle;
use crate::action::{Action, Severity};
use crate::event::ClientOpen;
use crate::limits::{CLIENTS_MAX, HANDLES_MAX, OPEN_TIMEOUT_MS, TICKET_SKEW_S, TICKET_WARNING_MS, WAITING_OPENS_MAX};
use crate::process::Process;

/// What is wrong with an opening.
type Refused = (OpenRefusal, String);

impl Clients {
    pub(crate) fn open(&mut self, process: &Process, open: ClientOpen, out: &mut Vec<Action>) {
        match check_open(process, &open) {
            Ok((ticket, proof)) => self.opened(&open, &ticket, proof, out),
            Err(Some(refused)) => self.refuse_and_log(process, &open, refused, out),
            // The map is older than the ticket: its mapping may be newer than what is known here.
            Err(None) if self.waiting.len() < WAITING_OPENS_MAX => {
                self.waiting.push((process.now().plus_ms(OPEN_TIMEOUT_MS), open));
            }
            Err(None) => refuse(
                &open,
                (OpenRefusal::Retry, "too many requests to open a volume are waiting for the cluster map".to_owned()),
                out,
            ),
        }
    }

    /// Refuses an opening, and tells whoever runs this server if the ticket was at fault.
    fn refuse_and_log(&mut self, process: &Process, open: &ClientOpen, refused: Refused, out: &mut Vec<Action>) {
        if refused.0 == OpenRefusal::Ticket && process.now() >= self.next_warning {
            self.next_warning = process.now().plus_ms(TICKET_WARNING_MS);
            let text = format!("client {} could not open a volume: {}", open.sdc, refused.1);
            out.push(Action::notice(Severity::Warning, text));
        }
        refuse(open, refused, out);
    }

    fn opened(&mut self, open: &ClientOpen, ticket: &Ticket, proof: [u8; 32], out: &mut Vec<Action>) {
        let is_new = !self.all.contains_key(&open.connection);
        if is_new && self.all.len() >= CLIENTS_MAX {
            return refuse(open, (OpenRefusal::Other, "this server has too many clients".to_owned()), out);
        }
        let client = self.all.entry(open.connection).or_default();
        if client.handles.len() >= HANDLES_MAX || client.next_handle == u32::MAX {
            return refuse(open, (OpenRefusal::Other, "too many volumes on one connection".to_owned()), out);
        }
        client.next_handle += 1;
        let (connection, request, handle) = (open.connection, open.request, client.next_handle);
        let (volume, sdc) = (ticket.volume, ticket.sdc);
        client.handles.insert(
            handle,
            Handle {
                volume,
                sdc,
                generation: ticket.generation,
                access: ticket.access,
                key: ticket.key,
                last_rights: None,
            },
        );
        out.push(Action::Opened { connection, request, handle, proof });
    }

    /// Keys were removed: volumes opened under them must be reopened. The client already has a new ticket, or fetches one.
    pub(crate) fn close_invalid_openings(&mut self, process: &Process, delta: &MapDelta, out: &mut Vec<Action>) {
        if !delta.removed.iter().any(|key| matches!(key, MapKey::DomainKey(_))) && delta.from != Revision(0) {
            return;
        }
        let is_invalid = |handle: &Handle| process.map().domain_key(handle.key).is_none();
        let invalid = self.all.iter().filter(|(_, client)| client.handles.values().any(is_invalid));
        let text = "a volume was opened with a key that is no longer valid: the client must open it again";
        out.extend(
            invalid.map(|(connection, _)| Action::CloseClient { connection: *connection, text: text.to_owned() }),
        );
    }

    /// The map has moved: openings that waited for it.
    pub(crate) fn retry_opens(&mut self, process: &Process, out: &mut Vec<Action>) {
        for (deadline, open) in std::mem::take(&mut self.waiting) {
            match check_open(process, &open) {
                Ok((ticket, proof)) => self.opened(&open, &ticket, proof, out),
                Err(Some(refused)) => self.refuse_and_log(process, &open, refused, out),
                Err(None) => self.waiting.push((deadline, open)),
            }
        }
    }

    pub(crate) fn expire_opens(&mut self, process: &Process, out: &mut Vec<Action>) {
        let (now, revision) = (process.now(), process.map().revision());
        self.waiting.retain(|(deadline, open)| {
            let is_late = *deadline <= now;
            if is_late {
                refuse(open, (OpenRefusal::Retry, behind(revision)), out);
            }
            !is_late
        });
    }
}

/// The ticket and this server's proof, or what is wrong; `None`: the map must catch up first.
fn check_open(process: &Process, open: &ClientOpen) -> Result<(Ticket, [u8; 32]), Option<Refused>> {
    let other = |text: String| Some((OpenRefusal::Other, text));
    if !process.is_in_service() {
        return Err(Some((OpenRefusal::Retry, "this server is still starting".to_owned())));
    }
    let key = |id| process.map().domain_key(id).cloned();
    // Its times are looked at below, by the clock that set them.
    let checked = Ticket::check(&open.ticket, process.settings().system, open.now_s, u64::MAX, key);
    let (ticket, secret) = checked.map_err(|error| Some((code(error), error.to_string())))?;
    let bearer = ticket.bearer(&open.ticket);
    if bearer != open.sdc {
        return Err(other(format!("the ticket belongs to client {bearer}, not to {}", open.sdc)));
    }
    let nonces = (&open.server_nonce, &open.client_nonce);
    let proof = client_proof(&secret, &open.ticket, process.sds(), nonces.0, nonces.1);
    if !equal(&proof, &open.proof) {
        return Err(other(TicketError::BadProof.to_string()));
    }
    check_times(process, &ticket, open.now_s).map_err(Some)?;
    if process.map().revision() < ticket.revision {
        return Err(None);
    }
    check_rights(process, &ticket).map_err(Some)?;
    Ok((ticket.clone(), server_proof(&secret, &open.ticket, process.sds(), nonces.0, nonces.1)))
}

/// The metadata manager dates tickets, and its clock is what counts: that of this host need not agree with it.
fn check_times(process: &Process, ticket: &Ticket, own_s: u64) -> Result<(), Refused> {
    let (now_s, whose) = match process.manager_time_s() {
        Some(wall_s) => (wall_s, "the metadata manager's clock"),
        None => (own_s, "this server's clock (no metadata manager has sent its time yet)"),
    };
    let (early_s, late_s) = (ticket.not_before_s.saturating_sub(now_s), now_s.saturating_sub(ticket.expires_s));
    let text = if early_s > TICKET_SKEW_S {
        format!("the ticket is not valid before {early_s} s from now by {whose}")
    } else if late_s > TICKET_SKEW_S {
        format!("the ticket expired {late_s} s ago by {whose}")
    } else {
        return Ok(());
    };
    let remedy = "the client requests a new one; if that does not help, correct the clocks of the metadata managers";
    Err((OpenRefusal::Ticket, format!("{text}: {remedy}")))
}

fn check_rights(process: &Process, ticket: &Ticket) -> Result<(), Refused> {
    let fenced = |text: &str| Err((OpenRefusal::Fenced, text.to_owned()));
    let Some(volume) = process.map().volume(ticket.volume).filter(|volume| !volume.removing) else {
        return fenced("the volume was removed");
    };
    if volume.pool != ticket.pool {
        return Err((OpenRefusal::Ticket, "the ticket is for another storage pool".to_owned()));
    }
    match process.map().mapping(ticket.volume, ticket.sdc) {
        None => fenced("the volume is not mapped to this client"),
        Some(mapping) if mapping.revoked || mapping.generation > ticket.generation => {
            fenced("the mapping was revoked, or the volume was opened again")
        }
        // A generation is the revision that created it: this map would contain it, unless the MDMs that issued it were lost.
        Some(mapping)
            if mapping.generation < ticket.generation && process.map().revision().0 >= ticket.generation.0 =>
        {
            fenced("the volume was opened through metadata managers that have since been lost")
        }
        Some(mapping) if mapping.generation < ticket.generation => {
            Err((OpenRefusal::Retry, "the mapping is newer than this server's cluster map".to_owned()))
        }
        Some(_) => Ok(()),
    }
}

fn behind(revision: Revision) -> String {
    format!("this server's map, at revision {revision}, is older than the ticket")
}

fn refuse(open: &ClientOpen, (code, text): Refused, out: &mut Vec<Action>) {
    out.push(Action::OpenRefused { connection: open.connection, request: open.request, code, text });
}

pub(super) fn code(error: TicketError) -> OpenRefusal {
    match error {
        TicketError::Expired | TicketError::UnknownKey(_) => OpenRefusal::Ticket,
        TicketError::Malformed | TicketError::BadSignature | TicketError::BadProof | TicketError::OtherSystem(_) => {
            OpenRefusal::Other
        }
    }
}
