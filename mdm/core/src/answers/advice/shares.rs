//! What the stop of data clients means for shares.

use mdm_api::advice::Finding;
use mdm_api::error::CommandError;

use super::Asked;
use crate::observed::shares::ShareFacts;
use crate::replicated::names::named;

impl Asked<'_> {
    /// The shares that lose their owner, or the one who is about to be that, while other hosts use them.
    fn displaced_shares(&self) -> impl Iterator<Item = ShareFacts<'_>> {
        let clients = &self.parts.clients;
        self.facts.shares().filter(move |own| {
            let owner = own.share.owner.filter(|owner| !own.share.is_stopping && !own.is_silent(*owner));
            let is_displaced =
                owner.or_else(|| own.standbys().first().copied()).is_some_and(|sdc| clients.contains(&sdc));
            is_displaced && own.live_users().any(|user| !clients.contains(&user))
        })
    }

    /// Each of them needs a standby.
    pub(super) fn check_shares(&self) -> Result<(), CommandError> {
        let is_stranded = |own: &ShareFacts<'_>| {
            own.standbys().iter().all(|standby| self.parts.clients.contains(standby) || own.has_failed(*standby))
        };
        let stranded = Vec::from_iter(self.displaced_shares().filter(is_stranded));
        let Some(first) = stranded.first() else { return Ok(()) };
        let names = named(stranded.iter().map(|own| &own.volume.name));
        Err(first.lacks_standby(format!("No other host can serve the shares {names}")))
    }

    pub(super) fn moving_shares(&self) -> Option<Finding> {
        let names = named(self.displaced_shares().map(|own| &own.volume.name));
        let text = format!("Other hosts take over the shares {names}, whose users see a pause.");
        (!names.is_empty()).then(|| Finding::new("Shares", text))
    }
}
