//! NVMe reservations: hosts that share a volume decide among themselves who may use it.
//!
//! A host has one registration for all its paths. Reservations always survive a loss of power.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::SdcId;

/// The six types, in the order of their numbers in NVMe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // NVMe's names
pub enum ReservationType {
    WriteExclusive = 1,
    ExclusiveAccess,
    WriteExclusiveRegistrantsOnly,
    ExclusiveAccessRegistrantsOnly,
    WriteExclusiveAllRegistrants,
    ExclusiveAccessAllRegistrants,
}

impl ReservationType {
    /// The type with this number in NVMe.
    pub fn from_number(number: u8) -> Option<Self> {
        let all = [
            Self::WriteExclusive,
            Self::ExclusiveAccess,
            Self::WriteExclusiveRegistrantsOnly,
            Self::ExclusiveAccessRegistrantsOnly,
            Self::WriteExclusiveAllRegistrants,
            Self::ExclusiveAccessAllRegistrants,
        ];
        all.into_iter().find(|kind| *kind as u8 == number)
    }

    fn admits_registrants(self) -> bool {
        !matches!(self, Self::WriteExclusive | Self::ExclusiveAccess)
    }

    fn is_held_by_all(self) -> bool {
        matches!(self, Self::WriteExclusiveAllRegistrants | Self::ExclusiveAccessAllRegistrants)
    }

    fn rights_of_others(self) -> Rights {
        match self {
            Self::WriteExclusive | Self::WriteExclusiveRegistrantsOnly | Self::WriteExclusiveAllRegistrants => {
                Rights::Read
            }
            _ => Rights::None,
        }
    }
}

/// What a reservation leaves to a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Rights {
    None,
    Read,
    ReadWrite,
}

/// A registered host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registrant {
    /// Its reservation key.
    pub key: u64,
    /// The host id that it gave when it connected.
    pub host_id: [u8; 16],
}

/// The reservation state of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// Counts changes of the registrations.
    pub generation: u32,
    /// The registered hosts.
    pub registrants: BTreeMap<SdcId, Registrant>,
    /// The type, and the host that acquired it.
    pub held: Option<(ReservationType, SdcId)>,
}

/// A change that a host asks for. `key` is its present key; `None`: it asks that the key be ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // NVMe's names
pub enum ReservationAction {
    Register(Registrant),
    Unregister { key: Option<u64> },
    Replace { key: Option<u64>, new_key: u64 },
    Acquire { key: u64, kind: ReservationType },
    Preempt { key: u64, kind: ReservationType, other_key: u64 },
    Release { key: u64, kind: ReservationType },
    Clear { key: u64 },
}

/// Why a change is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The host has no right to it.
    Conflict,
    /// A field does not fit the present reservation.
    InvalidField,
}

impl Reservation {
    /// What a host may do.
    pub fn rights(&self, host: SdcId) -> Rights {
        match self.held {
            Some((kind, _)) if kind.admits_registrants() && self.registrants.contains_key(&host) => Rights::ReadWrite,
            Some((kind, _)) if !self.is_holder(host) => kind.rights_of_others(),
            _ => Rights::ReadWrite,
        }
    }

    /// True if the host holds the reservation, alone or with others.
    pub fn is_holder(&self, host: SdcId) -> bool {
        let holds = |(kind, holder): (ReservationType, SdcId)| holder == host || kind.is_held_by_all();
        self.registrants.contains_key(&host) && self.held.is_some_and(holds)
    }

    /// The state after a host's action.
    pub fn after(&self, host: SdcId, action: ReservationAction) -> Result<Self, Refusal> {
        use ReservationAction as A;
        let own = self.registrants.get(&host).copied();
        let with_key =
            |key: Option<u64>| own.filter(|own| key.is_none_or(|key| key == own.key)).ok_or(Refusal::Conflict);
        let mut next = self.clone();
        match action {
            A::Register(new) if own.is_some_and(|own| own.key != new.key) => return Err(Refusal::Conflict),
            A::Register(new) => _ = next.registrants.insert(host, new),
            A::Unregister { key } => with_key(key).map(|_| next.unregister(host))?,
            A::Replace { key, new_key } => {
                _ = next.registrants.insert(host, Registrant { key: new_key, ..with_key(key)? })
            }
            A::Acquire { key, kind } => {
                with_key(Some(key))?;
                if self.held.is_some_and(|(held, _)| held != kind || !self.is_holder(host)) {
                    return Err(Refusal::Conflict);
                }
                next.held = Some((kind, host));
                return Ok(next);
            }
            A::Preempt { key, kind, other_key } => {
                with_key(Some(key)).and_then(|_| next.preempt(host, kind, other_key))?
            }
            A::Release { key, kind } => {
                with_key(Some(key))?;
                if self.is_holder(host) && next.held.take().is_some_and(|(held, _)| held != kind) {
                    return Err(Refusal::InvalidField);
                }
                return Ok(next);
            }
            A::Clear { key } => with_key(Some(key)).map(|_| next = Self::default())?,
        }
        next.generation = self.generation.wrapping_add(1);
        Ok(next)
    }

    /// Removes a host's registration. The reservation ends with its last holder.
    pub fn unregister(&mut self, host: SdcId) {
        self.registrants.remove(&host);
        if !self.registrants.keys().any(|other| self.is_holder(*other)) {
            self.held = None;
        }
    }

    fn preempt(&mut self, host: SdcId, kind: ReservationType, other_key: u64) -> Result<(), Refusal> {
        let is_shared = self.held.is_some_and(|(held, _)| held.is_held_by_all());
        let holder_key = self.held.and_then(|(_, holder)| self.registrants.get(&holder)).map(|holder| holder.key);
        let takes_over = if is_shared { other_key == 0 } else { holder_key == Some(other_key) };
        if !takes_over && other_key == 0 && self.held.is_some() {
            return Err(Refusal::InvalidField);
        }
        if !takes_over && self.registrants.values().all(|other| other.key != other_key) {
            return Err(Refusal::Conflict);
        }
        self.registrants.retain(|id, other| *id == host || other.key != other_key && !(takes_over && is_shared));
        if takes_over {
            self.held = Some((kind, host));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::ReservationAction::{Acquire, Clear, Preempt, Register, Release, Unregister};
    use super::ReservationType::{ExclusiveAccess, WriteExclusive, WriteExclusiveAllRegistrants};
    use super::*;

    const HOSTS: [SdcId; 3] = [SdcId(1), SdcId(2), SdcId(3)];

    /// The first two hosts are registered with their ids as keys, and the first has acquired the reservation.
    fn held(kind: ReservationType) -> Reservation {
        let register = |state: Reservation, host: &SdcId| {
            state.after(*host, Register(Registrant { key: host.0, host_id: [0; 16] })).unwrap()
        };
        HOSTS[..2].iter().fold(Reservation::default(), register).after(HOSTS[0], Acquire { key: 1, kind }).unwrap()
    }

    fn rights(state: &Reservation) -> [Rights; 3] {
        HOSTS.map(|host| state.rights(host))
    }

    #[test]
    fn each_type_leaves_holder_registrant_and_stranger_the_rights_that_nvme_defines() {
        use Rights::{None, Read, ReadWrite as All};
        let expected = [
            [All, Read, Read],
            [All, None, None],
            [All, All, Read],
            [All, All, None],
            [All, All, Read],
            [All, All, None],
        ];
        for (number, expected) in (1..).zip(expected) {
            assert_eq!(rights(&held(ReservationType::from_number(number).unwrap())), expected, "type {number}");
        }
    }

    #[test]
    fn a_preempted_host_loses_its_registration_and_cannot_preempt_back() {
        let state = held(WriteExclusive);
        assert_eq!(state.after(HOSTS[1], Acquire { key: 2, kind: WriteExclusive }), Err(Refusal::Conflict));
        let state = state.after(HOSTS[1], Preempt { key: 2, kind: ExclusiveAccess, other_key: 1 }).unwrap();
        assert_eq!(rights(&state), [Rights::None, Rights::ReadWrite, Rights::None]);
        let back = Preempt { key: 1, kind: WriteExclusive, other_key: 2 };
        assert_eq!(state.after(HOSTS[0], back), Err(Refusal::Conflict));
        assert_eq!(state.after(HOSTS[0], Clear { key: 1 }), Err(Refusal::Conflict));
    }

    #[test]
    fn a_reservation_ends_with_its_last_holder() {
        let leave = |state: Reservation, host| state.after(host, Unregister { key: None }).unwrap();
        assert_eq!(leave(held(WriteExclusive), HOSTS[0]).held, None);
        let shared = leave(held(WriteExclusiveAllRegistrants), HOSTS[0]);
        assert_eq!(rights(&shared), [Rights::Read, Rights::ReadWrite, Rights::Read]);
        assert_eq!(leave(shared, HOSTS[1]).held, None);
    }

    #[test]
    fn only_the_holder_releases_and_only_the_type_that_it_holds() {
        let state = held(WriteExclusive);
        assert_eq!(state.after(HOSTS[1], Release { key: 2, kind: WriteExclusive }).as_ref(), Ok(&state));
        assert_eq!(state.after(HOSTS[0], Release { key: 1, kind: ExclusiveAccess }), Err(Refusal::InvalidField));
        assert_eq!(state.after(HOSTS[0], Release { key: 1, kind: WriteExclusive }).unwrap().held, None);
    }
}
