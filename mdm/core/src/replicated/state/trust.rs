//! Certificates and keys that are valid at present.
//!
//! A daemon's certificate has a number. Once the system has given it one, only the numbers that stand here are accepted: the
//! one in use, and the next one until the daemon has shown it. So a copy of an older certificate opens nothing, and a lost
//! answer locks nobody out. A daemon without an entry has a certificate from a release that did not number them.

use std::collections::BTreeMap;

use mdm_api::ids::KeyId;
use mdm_api::limits::CERTIFICATE_S;
use mdm_api::model::Mdm;
use serde::{Deserialize, Serialize};

use super::State;
use crate::replicated::rules::NUMBERED_CERTIFICATES;

/// The number of a certificate that has none.
pub const UNNUMBERED: u64 = 0;

/// What a daemon was given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Given {
    /// Numbers of the certificates that are accepted: the one in use, then the next one if it was not shown yet. None: the
    /// daemon has to join.
    pub(crate) holds: Vec<u64>,
    /// When the newest was given: seconds since 1970.
    pub(crate) at_s: u64,
    /// The turn of [`Trust`] that it knows of.
    pub(crate) turn: u32,
}

/// Certificates of daemons, keys that were replaced, and an authority that was.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trust {
    /// By the daemon's id, which no two share, whatever they are.
    pub(crate) certificates: BTreeMap<u64, Given>,
    /// When keys of protection domains were replaced: seconds since 1970. They are held until the tickets have run out.
    pub(crate) replaced: BTreeMap<KeyId, u64>,
    /// How often it has changed whom daemons are to trust: each of them gets a new certificate for each turn.
    pub(crate) turn: u32,
    /// How many authorities the system has had, once it has had more than one.
    pub(crate) authorities: u32,
    /// The present authority's certificate, signed by the one before.
    pub(crate) cross_pem: String,
    /// The certificate of the authority before, while it is trusted.
    pub(crate) former_pem: Option<String>,
    /// After a rescue: lost managers may have renewed a daemon's certificate. So certificates that were issued from this value of the
    /// id counter on are accepted too, until the daemon has a known one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) accepted_from: BTreeMap<u64, u64>,
}

impl Trust {
    pub(crate) fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

impl State {
    /// True if an object ever had this id, as far as is known here: one that is not there any more was removed.
    pub fn was_given(&self, id: u64) -> bool {
        self.ids.was_allocated(id)
    }

    /// True once certificates get numbers: while members may go back to a release that knows none, they do not.
    pub fn numbers_certificates(&self) -> bool {
        self.log_rules >= NUMBERED_CERTIFICATES
    }

    /// True if the daemon's certificate of that number is one that it may show.
    pub fn accepts_certificate(&self, daemon: u64, serial: u64) -> bool {
        // The first manager signs its first certificate before the log exists, with its own id as the number.
        let serial = if serial == daemon { UNNUMBERED } else { serial };
        let is_newer = self.trust.accepted_from.get(&daemon).is_some_and(|from| serial.rotate_right(32) >= *from);
        is_newer || self.trust.certificates.get(&daemon).is_none_or(|given| given.holds.contains(&serial))
    }

    /// The numbers of all certificates that the daemon may show, if they are known.
    pub(crate) fn certificate_serials(&self, daemon: u64) -> Option<Vec<u64>> {
        let given = self.trust.certificates.get(&daemon).filter(|_| !self.trust.accepted_from.contains_key(&daemon));
        given.map(|given| given.holds.clone())
    }

    /// True if the daemon has yet to say that it holds the certificate of that number.
    pub fn is_certificate_new(&self, daemon: u64, serial: u64) -> bool {
        let given = self.trust.certificates.get(&daemon);
        given.is_some_and(|given| given.holds.len() > 1 && given.holds.last() == Some(&serial))
    }

    /// True if the daemon that shows that number is to get a new certificate. `wall_s`: what time it is.
    pub fn is_certificate_due(&self, daemon: u64, serial: u64, wall_s: u64) -> bool {
        let is_due = |given: &Given| {
            serial == UNNUMBERED
                || given.holds.last() != Some(&serial)
                || given.turn != self.trust.turn
                || wall_s.abs_diff(given.at_s) >= CERTIFICATE_S / 2
        };
        self.numbers_certificates() && self.trust.certificates.get(&daemon).is_none_or(is_due)
    }

    /// The certificates of all authorities that are trusted, the signing one first.
    pub fn trusted_authorities_pem(&self) -> String {
        let present = self.system.as_ref().map(|record| record.authority_certificate_pem.clone()).unwrap_or_default();
        present + self.trust.former_pem.as_deref().unwrap_or_default()
    }

    /// The signing authority's certificate as the one before it signed it; empty for the first.
    pub fn authority_cross_pem(&self) -> &str {
        &self.trust.cross_pem
    }

    /// How many authorities the system has had.
    pub fn authorities(&self) -> u32 {
        self.trust.authorities.max(1)
    }

    /// While a former authority is trusted: the daemons that have no certificate of the present one yet, as people call them.
    pub fn awaited_for_authority(&self) -> Option<Vec<String>> {
        self.trust.former_pem.as_ref()?;
        let lacks = |id: u64, has_run: bool| match self.trust.certificates.get(&id) {
            Some(given) if given.holds.is_empty() => false,
            Some(given) => given.turn != self.trust.turn || given.holds.len() > 1,
            None => has_run,
        };
        let mdms =
            self.mdms.values().filter(|mdm| lacks(mdm.id.0, true)).map(|mdm: &Mdm| format!("MDM '{}'", mdm.name));
        let sds = self.sds.values().filter(|sds| lacks(sds.id.0, sds.incarnation.is_some()));
        let sds = sds.map(|sds| format!("SDS '{}'", sds.name));
        let sdcs = self.sdcs.values().filter(|sdc| lacks(sdc.id.0, !sdc.address.is_empty()));
        let sdcs = sdcs.map(|sdc| format!("SDC '{}'", sdc.name.clone().unwrap_or_else(|| sdc.id.to_string())));
        let sdts = self.targets().values().filter(|sdt| lacks(sdt.id.0, sdt.has_joined));
        Some(mdms.chain(sds).chain(sdcs).chain(sdts.map(|sdt| format!("SDT '{}'", sdt.name))).collect())
    }
}
