//! Which objects are needed: by the catalogue's backups, by those that are being read, and by those that were broken off and may go on.

use std::collections::{BTreeMap, HashSet};
use std::time::SystemTime;

use anyhow::bail;
use blake3::Hash;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::catalogue::{self, Catalogue};
use crate::claim::{self, Claim};
use crate::clean::UNFINISHED;
use crate::damage::readable;
use crate::evidence::Listing;
use crate::list::List;
use crate::summary::Summary;
use crate::target::{Target, ZEROS, parse_names};
use crate::used::Used;

/// Lists that are read, and objects that are looked for, at once.
const AT_ONCE: usize = 32;

pub(crate) struct Needs {
    pub(crate) listing: Listing,
    pub(crate) catalogue: Catalogue,
    pub(crate) used: Used,
    /// Lists of backups that cannot be read. They may name any object.
    pub(crate) unreadable: HashSet<Hash>,
    /// The records of unfinished backups that cannot go on.
    pub(crate) given_up: Vec<String>,
    lists: Vec<Hash>,
}

impl Needs {
    /// It changes nothing in the store.
    pub(crate) async fn find(target: &Target, claim: &Claim) -> anyhow::Result<Self> {
        let witnesses = Summary::read(target).await?.unwrap_or_default().witnesses;
        target.witnesses().places().extend(witnesses);
        let listing = Listing::take(target).await?;
        let catalogue = catalogue::read_all(target, listing.0.clone()).await?;
        let (used, unreadable, given_up, lists) = Default::default();
        let mut needs = Self { listing, catalogue, used, unreadable, given_up, lists };
        // By whom a list is needed: an unfinished backup, if nobody else.
        let mut lists: BTreeMap<[u8; 32], Option<String>> = BTreeMap::new();
        for (root, is_listed) in needs.roots(target, claim).await? {
            match content(target, &root).await? {
                Some(content) => lists.extend(parse_names(&content).iter().map(|list| (*list.as_bytes(), None))),
                None if is_listed => drop(needs.unreadable.insert(root)),
                None => {}
            }
            needs.used.add(&[root]);
            claim.renew(target).await?;
        }
        for (name, object) in target.list("unfinished").await? {
            let place = format!("unfinished/{name}");
            if claim.is_written() && claim::between(claim.now(), SystemTime::from(object.last_modified)) > UNFINISHED {
                needs.given_up.push(place);
            } else if let Some(begun) = target.fetch(&place).await? {
                for list in parse_names(&begun) {
                    lists.entry(*list.as_bytes()).or_insert_with(|| Some(place.clone()));
                }
            }
        }
        lists.remove(ZEROS.as_bytes());
        let read = |(list, unfinished)| async move {
            let list = Hash::from_bytes(list);
            anyhow::Ok((list, unfinished, read_list(target, &list).await?))
        };
        let mut read = stream::iter(lists).map(read).buffered(AT_ONCE);
        while let Some((list, unfinished, content)) = read.try_next().await? {
            needs.used.add(&[list]);
            match (content, unfinished) {
                (Some(content), _) => {
                    needs.used.add(&Vec::from_iter(content.objects()));
                    needs.lists.push(list);
                }
                // That backup restarts from the beginning, and reuses most of its blocks.
                (None, Some(unfinished)) => needs.given_up.push(unfinished),
                (None, None) => drop(needs.unreadable.insert(list)),
            }
            claim.renew(target).await?;
        }
        needs.used.close();
        Ok(needs)
    }

    /// The lists of lists that are needed, and whether the catalogue has them.
    async fn roots(&self, target: &Target, claim: &Claim) -> anyhow::Result<Vec<(Hash, bool)>> {
        // Read after the catalogue: a reader of a backup that was removed meanwhile wrote its claim before the removal.
        let reads = claim::reads(target, claim.now()).await?;
        let listed = self.catalogue.backups.iter().map(|backup| (&backup.lists, true));
        let mut roots = BTreeMap::new();
        for (lists, is_listed) in reads.iter().map(|read| (&read.lists, false)).chain(listed) {
            roots.insert(*Hash::from_hex(lists)?.as_bytes(), is_listed);
        }
        roots.remove(ZEROS.as_bytes());
        Ok(roots.into_iter().map(|(root, is_listed)| (Hash::from_bytes(root), is_listed)).collect())
    }

    /// Fails unless all that is needed is known.
    pub(crate) fn demand_complete(&self, target: &Target) -> anyhow::Result<()> {
        if let Some(id) = self.catalogue.damaged.first() {
            bail!(
                "the catalogue entry of backup {id} is damaged, so unused data cannot be identified. Remove this backup"
            );
        }
        if let Some(list) = self.unreadable.iter().next() {
            bail!(
                "{}/{} is damaged or missing, so unused data cannot be identified: find the affected backups with \
                 'scli backup check', and remove them if the next backup of their volume does not repair them",
                target.url(),
                Target::object(list)
            );
        }
        Ok(())
    }

    /// What is needed and was not seen.
    pub(crate) async fn missing(&self, target: &Target, claim: &Claim) -> anyhow::Result<HashSet<Hash>> {
        let mut missing = HashSet::new();
        if self.used.are_all_seen() {
            return Ok(missing);
        }
        for list in &self.lists {
            let names: HashSet<Hash> = read_list(target, list).await?.unwrap_or_default().objects().collect();
            // A directory that changes while it is listed may leave something out.
            let unseen = names.into_iter().filter(|name| !self.used.was_seen(name) && !missing.contains(name));
            let look = |name| async move {
                anyhow::Ok((!target.has(&name).await? && !target.has(&name).await?).then_some(name))
            };
            let mut looked = stream::iter(Vec::from_iter(unseen)).map(look).buffer_unordered(AT_ONCE);
            while let Some(found) = looked.try_next().await? {
                missing.extend(found);
                claim.renew(target).await?;
            }
        }
        Ok(missing)
    }

    /// The ids of the backups that need one of these objects, or whose entry or lists cannot be read.
    pub(crate) async fn damaged_backups(
        &self,
        target: &Target,
        claim: &Claim,
        bad: &HashSet<Hash>,
    ) -> anyhow::Result<Vec<String>> {
        let mut damaged = self.catalogue.damaged.clone();
        let mut bad_lists = self.unreadable.clone();
        for list in self.lists.iter().filter(|_| !bad.is_empty()) {
            if read_list(target, list).await?.is_none_or(|own| own.objects().any(|name| bad.contains(&name))) {
                bad_lists.insert(*list);
            }
            claim.renew(target).await?;
        }
        for backup in self.catalogue.backups.iter().filter(|_| !bad_lists.is_empty()) {
            let lists = readable(target, backup.lists(target).await).await?;
            // One that was removed meanwhile has lost its objects with good reason.
            if lists.is_none_or(|lists| lists.iter().any(|list| bad_lists.contains(list)))
                && catalogue::has(target, backup).await?
            {
                damaged.push(backup.id());
            }
            claim.renew(target).await?;
        }
        Ok(damaged)
    }
}

/// `None` if two attempts find it damaged or missing.
pub(crate) async fn content(target: &Target, name: &Hash) -> anyhow::Result<Option<Vec<u8>>> {
    twice(target, || target.content(name)).await
}

async fn read_list(target: &Target, name: &Hash) -> anyhow::Result<Option<List>> {
    twice(target, || List::read(target, name)).await
}

async fn twice<T, F: Future<Output = anyhow::Result<T>>>(
    target: &Target,
    read: impl Fn() -> F,
) -> anyhow::Result<Option<T>> {
    match readable(target, read().await).await? {
        None => readable(target, read().await).await,
        found => Ok(found),
    }
}
