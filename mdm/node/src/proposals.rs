//! Proposals that are not decided yet, and what follows when they are.
//!
//! A proposal has a token until Raft gives it a place in the log, then the place; it took effect only if the entry that is
//! applied at that place is of the same term. What a deposed leader proposed has an unknown outcome: the asker is sent to
//! the new leader, where the same request id gives the same answer.

use std::collections::BTreeMap;

use mdm_api::control::{JoinRole, PeerRole};

use crate::event::RequestKey;
use crate::leadership::Slot;
use crate::session::Session;

/// Why something was proposed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A request, to be answered with the command's result.
    Request(RequestKey),
    /// A change that the leader itself proposes.
    Leader(Slot),
    /// Something that the leader has noticed and nobody waits for.
    Unasked,
    /// The session of a long task.
    Task { key: RequestKey, session: Session },
    /// A new join token.
    JoinToken { key: RequestKey, secret: String },
    /// The record of a joining daemon; then its certificate is signed.
    Join { key: RequestKey, csr_pem: String, kind: JoinKind },
    /// The number of a certificate; then it is signed.
    Certificate { key: RequestKey, csr_pem: String, role: PeerRole },
    /// A daemon holds a certificate.
    CertificateHeld(RequestKey),
}

/// The kind of daemon that joins, which turns the new record's id into a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinKind {
    Mdm,
    Sds,
    Sdc,
    Sdt,
}

impl JoinKind {
    pub(crate) fn of(role: &JoinRole) -> Self {
        match role {
            JoinRole::Mdm { .. } => Self::Mdm,
            JoinRole::Sds { .. } => Self::Sds,
            JoinRole::Sdc { .. } | JoinRole::Replicator { .. } => Self::Sdc,
            JoinRole::Sdt { .. } => Self::Sdt,
        }
    }

    pub(crate) fn role(self, id: u64) -> PeerRole {
        match self {
            Self::Mdm => PeerRole::Mdm(mdm_api::ids::MdmId(id)),
            Self::Sds => PeerRole::Sds(mdm_api::ids::SdsId(id)),
            Self::Sdc => PeerRole::Sdc(mdm_api::ids::SdcId(id)),
            Self::Sdt => PeerRole::Sdt(mdm_api::ids::SdtId(id)),
        }
    }
}

impl Purpose {
    /// The request that waits for it.
    pub(crate) fn key(&self) -> Option<RequestKey> {
        match self {
            Self::Request(key) | Self::CertificateHeld(key) => Some(*key),
            Self::Task { key, .. }
            | Self::JoinToken { key, .. }
            | Self::Join { key, .. }
            | Self::Certificate { key, .. } => Some(*key),
            Self::Leader(_) | Self::Unasked => None,
        }
    }
}

/// All that is undecided. Bounded by the requests that the shell lets in and by one of each kind of the leader itself.
#[derive(Default)]
pub(crate) struct Proposals {
    next_token: u64,
    asked: BTreeMap<u64, Purpose>,
    logged: BTreeMap<u64, (u64, Purpose)>,
}

impl Proposals {
    /// A number that was never used before.
    pub(crate) fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Something is about to be proposed.
    pub(crate) fn asked(&mut self, purpose: Purpose) -> u64 {
        let token = self.token();
        self.asked.insert(token, purpose);
        token
    }

    /// It has its place in the log.
    pub(crate) fn placed(&mut self, token: u64, index: u64, term: u64) -> Option<Purpose> {
        let purpose = self.asked.remove(&token)?;
        // A place that is taken again belonged to an earlier term: what stood there is lost.
        self.logged.insert(index, (term, purpose)).map(|(_, lost)| lost)
    }

    /// It was not taken.
    pub(crate) fn dropped(&mut self, token: u64) -> Option<Purpose> {
        self.asked.remove(&token)
    }

    /// An entry was applied: what was proposed there and is now decided, and what is lost because the place, or one
    /// before it, went to another entry.
    pub(crate) fn applied(&mut self, index: u64, term: u64) -> (Option<Purpose>, Vec<Purpose>) {
        let later = self.logged.split_off(&(index + 1));
        let mut passed = std::mem::replace(&mut self.logged, later);
        let decided = match passed.remove(&index) {
            Some((proposed, purpose)) if proposed == term => Some(purpose),
            Some((_, purpose)) => return (None, passed.into_values().map(|(_, p)| p).chain([purpose]).collect()),
            None => None,
        };
        (decided, passed.into_values().map(|(_, purpose)| purpose).collect())
    }

    /// This member does not lead any more: the outcome of all is unknown.
    pub(crate) fn take_all(&mut self) -> Vec<Purpose> {
        let asked = std::mem::take(&mut self.asked).into_values();
        let logged = std::mem::take(&mut self.logged).into_values().map(|(_, purpose)| purpose);
        asked.chain(logged).collect()
    }

    /// How many are undecided.
    pub(crate) fn len(&self) -> usize {
        self.asked.len() + self.logged.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::ConnectionId;

    fn request(id: u64) -> Purpose {
        Purpose::Request(RequestKey { connection: ConnectionId(1), id })
    }

    #[test]
    fn only_an_entry_of_the_same_term_at_the_same_place_decides_a_proposal() {
        let mut proposals = Proposals::default();
        for id in 1..=3 {
            let token = proposals.asked(request(id));
            assert!(proposals.placed(token, 10 + id, 4).is_none());
        }
        let (decided, lost) = proposals.applied(11, 4);
        assert!(decided == Some(request(1)) && lost.is_empty());
        // 12 was passed over by an entry of the group itself, 13 is another leader's.
        let (decided, lost) = proposals.applied(13, 5);
        assert!(decided.is_none() && lost == [request(2), request(3)]);
        assert_eq!(proposals.len(), 0);
    }
}
