//! Client connections, the volumes open on them, and the opening of a volume.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::{AttachGeneration, Nanos, Revision};
use mdm_api::ids::{DeviceId, KeyId, PgId, SdcId, VolumeId};
use mdm_api::map::{MapDelta, MapKey};
use mdm_api::model::AccessMode;
use mdm_api::ticket::{Ticket, TicketError, client_proof, equal, server_proof};
use sds_api::id_table::IdTable;
use sds_api::open::OpenRefusal;
use sds_replica::Event as ReplicaEvent;

use crate::action::{Action, Severity};
use crate::event::ClientOpen;
use crate::limits::{CLIENTS_MAX, HANDLES_MAX, OPEN_TIMEOUT_MS, TICKET_SKEW_S, TICKET_WARNING_MS, WAITING_OPENS_MAX};
use crate::node::{Node, Work};
use crate::report::OperationKind;
use crate::rights::Rights;

/// A volume that is open on a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Handle {
    pub(crate) volume: VolumeId,
    pub(crate) sdc: SdcId,
    pub(crate) generation: AttachGeneration,
    pub(crate) access: AccessMode,
    /// The key that its ticket was signed under.
    key: KeyId,
    /// What the map allowed at its last request.
    pub(crate) last_rights: Option<Rights>,
}

/// A request that a replica has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InFlight {
    pub(crate) volume: VolumeId,
    pub(crate) pg: PgId,
    pub(crate) device: DeviceId,
    pub(crate) kind: OperationKind,
    pub(crate) bytes: u32,
    pub(crate) since: Nanos,
    pub(crate) is_at_secondary: bool,
}

#[derive(Default)]
pub(crate) struct Client {
    pub(crate) handles: BTreeMap<u32, Handle>,
    next_handle: u32,
    pub(crate) in_flight: IdTable<InFlight>,
}

#[derive(Default)]
pub(crate) struct Clients {
    all: BTreeMap<u64, Client>,
    waiting: Vec<(Nanos, ClientOpen)>,
    requests: usize,
    /// What the clock that dates tickets showed, and when that came.
    pub(crate) manager_time: Option<(u64, Nanos)>,
    /// A refused ticket is not logged again before this.
    next_warning: Nanos,
}

impl Clients {
    pub(crate) fn get(&self, connection: u64) -> Option<&Client> {
        self.all.get(&connection)
    }

    pub(crate) fn get_mut(&mut self, connection: u64) -> Option<&mut Client> {
        self.all.get_mut(&connection)
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn handles(&self) -> usize {
        self.all.values().map(|client| client.handles.len()).sum()
    }

    /// Requests that replicas have.
    pub(crate) fn requests(&self) -> usize {
        self.requests
    }

    pub(crate) fn close_handle(&mut self, connection: u64, handle: u32) {
        if let Some(client) = self.all.get_mut(&connection) {
            client.handles.remove(&handle);
        }
    }

    /// Forgets a connection. Gives the replicas that have requests of it.
    fn gone(&mut self, connection: u64) -> BTreeSet<(PgId, DeviceId)> {
        self.waiting.retain(|(_, open)| open.connection != connection);
        let Some(client) = self.all.remove(&connection) else { return BTreeSet::new() };
        self.requests -= client.in_flight.len();
        client.in_flight.values().map(|request| (request.pg, request.device)).collect()
    }

    /// A replica gets the request. `false`: its tag is in use.
    pub(crate) fn began(&mut self, connection: u64, tag: u64, request: InFlight) -> bool {
        let Some(client) = self.all.get_mut(&connection) else { return false };
        if client.in_flight.get(tag).is_some() {
            return false;
        }
        client.in_flight.insert(tag, request);
        self.requests += 1;
        true
    }

    /// A replica has answered. `None`: nobody waits for it any more.
    pub(crate) fn ended(&mut self, connection: u64, tag: u64) -> Option<InFlight> {
        let request = self.all.get_mut(&connection)?.in_flight.remove(tag)?;
        self.requests -= 1;
        Some(request)
    }

    /// The requests that a replica has: connection and tag.
    pub(crate) fn held_by(&self, pg: PgId, device: DeviceId) -> Vec<(u64, u64)> {
        let of = |request: &InFlight| request.pg == pg && request.device == device;
        let tags = |(connection, client): (&u64, &Client)| -> Vec<(u64, u64)> {
            client.in_flight.iter().filter(|(_, r)| of(r)).map(|(tag, _)| (*connection, tag)).collect()
        };
        self.all.iter().flat_map(tags).collect()
    }
}

/// What is wrong with an opening.
type Refused = (OpenRefusal, String);

impl Node {
    pub(crate) fn client_gone(&mut self, connection: u64) {
        for (pg, device) in self.clients.gone(connection) {
            self.work.push_back(Work::Replica { pg, device, event: ReplicaEvent::ClientGone { connection } });
        }
    }

    pub(crate) fn client_open(&mut self, open: ClientOpen, out: &mut Vec<Action>) {
        match self.check_open(&open) {
            Ok((ticket, proof)) => self.opened(&open, &ticket, proof, out),
            Err(Some(refused)) => self.refuse_and_log(&open, refused, out),
            // The map is older than the ticket: its mapping may be newer than what is known here.
            Err(None) if self.clients.waiting.len() < WAITING_OPENS_MAX => {
                self.clients.waiting.push((self.now.plus_ms(OPEN_TIMEOUT_MS), open));
            }
            Err(None) => refuse(
                &open,
                (OpenRefusal::Retry, "too many requests to open a volume are waiting for the cluster map".to_owned()),
                out,
            ),
        }
    }

    /// The ticket and this server's proof, or what is wrong; `None`: the map must catch up first.
    fn check_open(&self, open: &ClientOpen) -> Result<(Ticket, [u8; 32]), Option<Refused>> {
        let other = |text: String| Some((OpenRefusal::Other, text));
        if self.context.is_none() || !self.is_current() {
            return Err(Some((OpenRefusal::Retry, "this server is still starting".to_owned())));
        }
        let key = |id| self.map.domain_key(id).cloned();
        // Its times are looked at below, by the clock that set them.
        let checked = Ticket::check(&open.ticket, self.settings.system, open.now_s, u64::MAX, key);
        let (ticket, secret) = checked.map_err(|error| Some((code(error), error.to_string())))?;
        let bearer = ticket.bearer(&open.ticket);
        if bearer != open.sdc {
            return Err(other(format!("the ticket belongs to client {bearer}, not to {}", open.sdc)));
        }
        let nonces = (&open.server_nonce, &open.client_nonce);
        let proof = client_proof(&secret, &open.ticket, self.settings.sds, nonces.0, nonces.1);
        if !equal(&proof, &open.proof) {
            return Err(other(TicketError::BadProof.to_string()));
        }
        self.check_times(&ticket, open.now_s).map_err(Some)?;
        if self.map.revision() < ticket.revision {
            return Err(None);
        }
        self.check_rights(&ticket).map_err(Some)?;
        Ok((ticket.clone(), server_proof(&secret, &open.ticket, self.settings.sds, nonces.0, nonces.1)))
    }

    /// The metadata manager dates tickets, and its clock is what counts: that of this host need not agree with it.
    fn check_times(&self, ticket: &Ticket, own_s: u64) -> Result<(), Refused> {
        let (now_s, whose) = match self.clients.manager_time {
            Some((wall_s, received)) => (wall_s + self.now.ms_since(received) / 1000, "the metadata manager's clock"),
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
        let remedy =
            "the client requests a new one; if that does not help, correct the clocks of the metadata managers";
        Err((OpenRefusal::Ticket, format!("{text}: {remedy}")))
    }

    /// Refuses an opening, and tells whoever runs this server if the ticket was at fault.
    fn refuse_and_log(&mut self, open: &ClientOpen, refused: Refused, out: &mut Vec<Action>) {
        if refused.0 == OpenRefusal::Ticket && self.now >= self.clients.next_warning {
            self.clients.next_warning = self.now.plus_ms(TICKET_WARNING_MS);
            let text = format!("client {} could not open a volume: {}", open.sdc, refused.1);
            out.push(Action::notice(Severity::Warning, text));
        }
        refuse(open, refused, out);
    }

    fn check_rights(&self, ticket: &Ticket) -> Result<(), Refused> {
        let fenced = |text: &str| Err((OpenRefusal::Fenced, text.to_owned()));
        let Some(volume) = self.map.volume(ticket.volume).filter(|volume| !volume.removing) else {
            return fenced("the volume was removed");
        };
        if volume.pool != ticket.pool {
            return Err((OpenRefusal::Ticket, "the ticket is for another storage pool".to_owned()));
        }
        match self.map.mapping(ticket.volume, ticket.sdc) {
            None => fenced("the volume is not mapped to this client"),
            Some(mapping) if mapping.revoked || mapping.generation > ticket.generation => {
                fenced("the mapping was revoked, or the volume was opened again")
            }
            // A generation is the revision that created it: this map would contain it, unless the MDMs that issued it were lost.
            Some(mapping) if mapping.generation < ticket.generation && self.map.revision().0 >= ticket.generation.0 => {
                fenced("the volume was opened through metadata managers that have since been lost")
            }
            Some(mapping) if mapping.generation < ticket.generation => {
                Err((OpenRefusal::Retry, "the mapping is newer than this server's cluster map".to_owned()))
            }
            Some(_) => Ok(()),
        }
    }

    fn opened(&mut self, open: &ClientOpen, ticket: &Ticket, proof: [u8; 32], out: &mut Vec<Action>) {
        let is_new = !self.clients.all.contains_key(&open.connection);
        if is_new && self.clients.all.len() >= CLIENTS_MAX {
            return refuse(open, (OpenRefusal::Other, "this server has too many clients".to_owned()), out);
        }
        let client = self.clients.all.entry(open.connection).or_default();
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
    pub(crate) fn close_invalid_openings(&mut self, delta: &MapDelta, out: &mut Vec<Action>) {
        if !delta.removed.iter().any(|key| matches!(key, MapKey::DomainKey(_))) && delta.from != Revision(0) {
            return;
        }
        let is_invalid = |handle: &Handle| self.map.domain_key(handle.key).is_none();
        let invalid = self.clients.all.iter().filter(|(_, client)| client.handles.values().any(is_invalid));
        let text = "a volume was opened with a key that is no longer valid: the client must open it again";
        out.extend(
            invalid.map(|(connection, _)| Action::CloseClient { connection: *connection, text: text.to_owned() }),
        );
    }

    /// The map has moved: openings that waited for it.
    pub(crate) fn retry_opens(&mut self, out: &mut Vec<Action>) {
        for (deadline, open) in std::mem::take(&mut self.clients.waiting) {
            match self.check_open(&open) {
                Ok((ticket, proof)) => self.opened(&open, &ticket, proof, out),
                Err(Some(refused)) => self.refuse_and_log(&open, refused, out),
                Err(None) => self.clients.waiting.push((deadline, open)),
            }
        }
    }

    pub(crate) fn expire_opens(&mut self, out: &mut Vec<Action>) {
        let (now, revision) = (self.now, self.map.revision());
        self.clients.waiting.retain(|(deadline, open)| {
            let is_late = *deadline <= now;
            if is_late {
                refuse(open, (OpenRefusal::Retry, behind(revision)), out);
            }
            !is_late
        });
    }
}

fn behind(revision: Revision) -> String {
    format!("this server's map, at revision {revision}, is older than the ticket")
}

fn refuse(open: &ClientOpen, (code, text): Refused, out: &mut Vec<Action>) {
    out.push(Action::OpenRefused { connection: open.connection, request: open.request, code, text });
}

pub(crate) fn code(error: TicketError) -> OpenRefusal {
    match error {
        TicketError::Expired | TicketError::UnknownKey(_) => OpenRefusal::Ticket,
        TicketError::Malformed | TicketError::BadSignature | TicketError::BadProof | TicketError::OtherSystem(_) => {
            OpenRefusal::Other
        }
    }
}
