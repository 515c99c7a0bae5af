//! Which objects are needed: by the catalogue's backups, by those that are being read, and by those that were broken off and may go on.

use std::collections::{BTreeMap, HashSet};

use anyhow::bail;
use blake3::Hash;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::catalogue;
use crate::claim::{self, Claim};
use crate::clean::UNFINISHED;
use crate::damage::{note, readable};
use crate::list::List;
use crate::target::{Target, ZEROS, parse_names};

/// Lists that are read, and objects that are looked for, at once.
const AT_ONCE: usize = 32;

/// The names in use, by their first 8 bytes: enough to keep all of them, and hardly ever one too many.
#[derive(Default)]
pub(crate) struct Used {
    names: Vec<u64>,
    /// Which of them were seen.
    seen: Vec<bool>,
    lists: Vec<Hash>,
}

fn short(name: &Hash) -> u64 {
    u64::from_le_bytes(*name.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

impl Used {
    pub(crate) async fn find(target: &Target, claim: &Claim) -> anyhow::Result<Self> {
        let mut used = Self::default();
        // By whom a list is needed: an unfinished backup, if nobody else.
        let mut lists: BTreeMap<[u8; 32], Option<String>> = BTreeMap::new();
        for (root, is_listed) in roots(target, claim).await? {
            match readable(target, target.content(&root).await).await? {
                Some(content) => lists.extend(parse_names(&content).iter().map(|list| (*list.as_bytes(), None))),
                None if is_listed => return unknown(target, root).await,
                None => {}
            }
            used.add(&[root]);
            claim.renew(target).await?;
        }
        for (name, object) in target.list("unfinished").await? {
            let place = format!("unfinished/{name}");
            let age = claim.object().last_modified.signed_duration_since(object.last_modified).abs();
            if age.to_std()? > UNFINISHED {
                target.remove(&place).await?;
            } else if let Some(begun) = target.fetch(&place).await? {
                for list in parse_names(&begun) {
                    lists.entry(*list.as_bytes()).or_insert_with(|| Some(place.clone()));
                }
            }
        }
        lists.remove(ZEROS.as_bytes());
        let read = |(list, unfinished)| async move {
            let list = Hash::from_bytes(list);
            (list, unfinished, List::read(target, &list).await)
        };
        let mut read = stream::iter(lists).map(read).buffered(AT_ONCE);
        while let Some((list, unfinished, content)) = read.next().await {
            match (readable(target, content).await?, unfinished) {
                (Some(content), _) => {
                    used.add(&[list]);
                    used.add(&Vec::from_iter(content.objects()));
                    used.lists.push(list);
                }
                // That backup restarts from the beginning, and reuses most of its blocks.
                (None, Some(unfinished)) => target.remove(&unfinished).await?,
                (None, None) => return unknown(target, list).await,
            }
            claim.renew(target).await?;
        }
        used.close();
        Ok(used)
    }

    /// Ends the additions, and returns how many names there are.
    pub(crate) fn close(&mut self) -> usize {
        self.sort();
        self.seen = vec![false; self.names.len()];
        self.names.len()
    }

    pub(crate) fn was_seen(&self, name: &Hash) -> bool {
        self.names.binary_search(&short(name)).is_ok_and(|at| self.seen[at])
    }

    pub(crate) fn add(&mut self, names: &[Hash]) {
        // Lists of one volume have most of their names in common.
        if self.names.len() + names.len() > self.names.capacity() {
            self.sort();
            self.names.reserve(self.names.len() + names.len());
        }
        self.names.extend(names.iter().map(short));
    }

    fn sort(&mut self) {
        self.names.sort_unstable();
        self.names.dedup();
    }

    /// True if the object is needed.
    pub(crate) fn has(&self, name: &Hash) -> bool {
        self.names.binary_search(&short(name)).is_ok()
    }

    /// The same of an object that is there.
    pub(crate) fn see(&mut self, name: &Hash, is_whole: bool) -> bool {
        let found = self.names.binary_search(&short(name));
        found.is_ok_and(|at| {
            self.seen[at] |= is_whole;
            true
        })
    }

    /// What is needed and was not seen.
    pub(crate) async fn missing(&self, target: &Target, claim: &Claim) -> anyhow::Result<HashSet<Hash>> {
        let mut missing = HashSet::new();
        if self.seen.iter().all(|seen| *seen) {
            return Ok(missing);
        }

        for list in &self.lists {
            let names: HashSet<Hash> = List::read(target, list).await?.objects().collect();
            // A directory that changes while it is listed may leave something out.
            let unseen = names.into_iter().filter(|name| !self.was_seen(name));
            let look = unseen.map(|name| async move { anyhow::Ok((!target.has(&name).await?).then_some(name)) });
            let mut looked = stream::iter(look).buffer_unordered(AT_ONCE);
            while let Some(found) = looked.try_next().await? {
                missing.extend(found);
                claim.renew(target).await?;
            }
        }
        Ok(missing)
    }
}

/// The lists of lists that are needed, and whether the catalogue has them.
async fn roots(target: &Target, claim: &Claim) -> anyhow::Result<Vec<(Hash, bool)>> {
    let catalogue = catalogue::all(target, None).await?;
    if let Some(damaged) = catalogue.damaged.first() {
        bail!(
            "the catalogue entry of backup {damaged} is damaged, so unused data cannot be identified. Remove this backup"
        );
    }
    // Read after the catalogue: a reader of a backup that was removed meanwhile wrote its claim before the removal.
    let reads = claim::reads(target, claim.object()).await?;
    let mut roots = BTreeMap::new();
    for (lists, is_listed) in reads
        .iter()
        .map(|read| (&read.lists, false))
        .chain(catalogue.backups.iter().map(|backup| (&backup.lists, true)))
    {
        roots.insert(*Hash::from_hex(lists)?.as_bytes(), is_listed);
    }
    roots.remove(ZEROS.as_bytes());
    Ok(roots.into_iter().map(|(root, is_listed)| (Hash::from_bytes(root), is_listed)).collect())
}

/// A list that cannot be read may name any object.
async fn unknown<T>(target: &Target, list: Hash) -> anyhow::Result<T> {
    note(target, [list]).await?;
    bail!(
        "{}/{} is damaged or missing, so unused data cannot be identified: find the affected backups with 'scli backup verify', and remove them if \
         the next backup of their volume does not repair them",
        target.url(),
        Target::object(&list)
    )
}
