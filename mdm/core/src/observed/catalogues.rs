//! The backups in stores, as data clients and `scli` have last read them. Of each store, the newest reading counts.
//!
//! Bounded: [`STORES_MAX`] stores, and [`BACKUPS_MAX`] backups in all.

use std::collections::BTreeMap;

use mdm_api::catalogue::{CatalogueHead, CataloguePage, LISTED_MAX, ListedBackup, StoreCatalogue};
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::SdcId;
use mdm_api::job::is_url;

use super::Observed;

const STORES_MAX: usize = 256;
/// Complete catalogues and those that are arriving.
const BACKUPS_MAX: usize = 4 * LISTED_MAX;

/// One reading of a store.
#[derive(Clone, Debug)]
pub(crate) struct Catalogue {
    digest: u64,
    /// It has every backup that was recorded up to this revision, unless the store has lost it.
    pub(crate) revision: Revision,
    /// When it was read, by this member's clock. That may be before the clock began.
    read_at_ms: i128,
    pub(crate) backups: Vec<ListedBackup>,
}

impl Catalogue {
    fn begin(head: CatalogueHead, now: Nanos) -> Self {
        let read_at_ms = i128::from(now.ms_since(Nanos(0))) - i128::from(head.age_ms);
        Self { digest: head.digest, revision: head.revision, read_at_ms, backups: Vec::new() }
    }

    /// Notes that a later reading has found the same. True if that says something of more backups.
    fn confirm(&mut self, later: &Self) -> bool {
        self.read_at_ms = self.read_at_ms.max(later.read_at_ms);
        let is_news = self.revision < later.revision;
        self.revision = self.revision.max(later.revision);
        is_news
    }
}

#[derive(Clone, Debug, Default)]
struct Store {
    complete: Option<Catalogue>,
    arriving: Option<Catalogue>,
    /// The records of the volumes have not been compared with the complete catalogue.
    is_news: bool,
}

impl Store {
    /// The position from which it wants more.
    fn take(&mut self, page: CataloguePage, now: Nanos) -> Option<u32> {
        let offered = Catalogue::begin(page.head, now);
        if let Some(known) = self.complete.as_mut().filter(|known| known.digest == offered.digest) {
            self.is_news |= known.confirm(&offered);
            self.arriving.take_if(|arriving| arriving.read_at_ms <= known.read_at_ms);
            return None;
        }
        match &mut self.arriving {
            Some(arriving) if arriving.digest == offered.digest => _ = arriving.confirm(&offered),
            other if other.iter().chain(&self.complete).any(|known| known.read_at_ms > offered.read_at_ms) => {
                return None;
            }
            other => *other = Some(offered),
        }
        let arriving = &mut self.arriving.as_mut()?.backups;
        if page.first as usize == arriving.len() {
            arriving.extend(page.backups);
        }
        if arriving.len() < page.head.count as usize {
            return Some(arriving.len() as u32);
        }
        (self.complete, self.is_news) = (self.arriving.take(), true);
        None
    }

    fn count(&self) -> usize {
        self.complete.iter().chain(&self.arriving).map(|catalogue| catalogue.backups.len()).sum()
    }
}

/// See the module. The keys are names and URLs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Catalogues(BTreeMap<String, Store>);

impl Catalogues {
    /// Takes a page, which may be empty. Returns the position from which more backups are wanted.
    pub(crate) fn take(&mut self, page: CataloguePage, now: Nanos) -> Option<u32> {
        let has_room = (self.0.len() < STORES_MAX || self.0.contains_key(&page.store))
            && self.0.values().map(Store::count).sum::<usize>() < BACKUPS_MAX;
        if !has_room || page.head.count as usize > LISTED_MAX || !page.backups.iter().all(ListedBackup::fits) {
            return None;
        }
        self.0.entry(page.store.clone()).or_default().take(page, now)
    }

    /// The complete catalogues of the named stores.
    pub(crate) fn named(&self) -> impl Iterator<Item = (&String, &[ListedBackup])> {
        let named = self.0.iter().filter(|(name, _)| !is_url(name));
        named.filter_map(|(name, store)| Some((name, store.complete.as_ref()?.backups.as_slice())))
    }

    /// A catalogue with which the records of the volumes must be compared.
    pub(crate) fn news(&self) -> Option<(&String, &Catalogue)> {
        self.0
            .iter()
            .filter(|(_, store)| store.is_news)
            .find_map(|(name, store)| Some((name, store.complete.as_ref()?)))
    }

    /// The records agree with the store's catalogue. That of a URL is not needed for anything else.
    pub(crate) fn note_compared(&mut self, name: &str) {
        self.0.entry(name.to_owned()).and_modify(|store| store.is_news = false);
        if is_url(name) {
            self.0.remove(name);
        }
    }

    /// Forgets the named stores that no client has any more.
    pub(crate) fn retain(&mut self, is_offered: impl Fn(&String) -> bool) {
        self.0.retain(|name, store| is_url(name) || store.is_news || is_offered(name));
    }
}

/// Takes a page from a data client, or from `scli`. A client speaks of its own stores, and `scli` of URLs. Returns the position from
/// which more backups are wanted.
pub fn report(observed: &mut Observed, client: Option<SdcId>, page: CataloguePage, now: Nanos) -> Option<u32> {
    let may_speak = match client {
        Some(sdc) => observed.runners.stores(sdc).contains(&page.store),
        None => is_url(&page.store),
    };
    if may_speak { observed.catalogues.take(page, now) } else { None }
}

/// The backups of all named stores.
pub fn views(observed: &Observed) -> Vec<StoreCatalogue> {
    let view = |(store, backups): (&String, &[ListedBackup])| StoreCatalogue {
        store: store.clone(),
        backups: backups.to_vec(),
    };
    observed.catalogues.named().map(view).collect()
}
