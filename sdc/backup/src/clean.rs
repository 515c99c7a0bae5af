//! Cleanup: deletes objects that no backup references, and leftovers of interrupted work.

use std::pin::pin;
use std::time::{Duration, SystemTime};

use anyhow::anyhow;
use blake3::Hash;
use futures_util::future::{Either, select};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::ObjectMeta;

use crate::catalogue;
use crate::checkpoint;
use crate::claim::{Claim, STOPS_WITHIN, Work};
use crate::damage::{Damage, note};
use crate::progress::Progress;
use crate::staged::remove_staged;
use crate::target::Target;
use crate::used::Used;

/// Objects that are removed at once, and before the claim is looked at again.
const AT_ONCE: usize = 32;
const BATCH: usize = 128;
/// A backup that was broken off and not begun again for so long is given up.
pub(crate) const UNFINISHED: Duration = Duration::from_secs(7 * 24 * 3600);

/// What a cleaning did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    /// Objects that are gone.
    pub objects: u64,
    pub bytes: u64,
    /// Objects that backups reference but that are missing. The next backup rewrites those that its volume still has.
    pub missing: u64,
}

/// Removes objects that no backup names.
pub async fn clean(target: &Target, progress: &Progress) -> anyhow::Result<Cleaned> {
    let claim = Claim::take(target, Work::Cleans, progress).await?;
    let cleaned = sweep(target, &claim, progress).await;
    claim.give_back(target, progress).await;
    cleaned
}

/// True if there is something to clean: after a removal whose cleaning did not come to its end, and after a backup that was given up.
pub async fn is_due(target: &Target) -> anyhow::Result<bool> {
    let now = SystemTime::now();
    let is_given_up = |object: &ObjectMeta| {
        let age = now.duration_since(object.last_modified.into());
        age.is_ok_and(|age| age > UNFINISHED)
    };
    Ok(!catalogue::removals(target).await?.is_empty()
        || target.list("unfinished").await?.iter().any(|(_, object)| is_given_up(object)))
}

async fn sweep(target: &Target, claim: &Claim, progress: &Progress) -> anyhow::Result<Cleaned> {
    let removals = catalogue::removals(target).await?;
    let mut used = Used::find(target, claim).await?;
    let mut sweep = Sweep { target, claim, left: Vec::new(), cleaned: Cleaned::default() };
    let mut objects = pin!(target.objects());
    while let Some((name, bytes, is_readable)) = objects.try_next().await? {
        claim.renew(target).await?;
        if !used.see(&name, is_readable) {
            sweep.left.push((name, bytes));
        }
        if sweep.left.len() >= BATCH {
            sweep.remove().await?;
        }
    }
    sweep.remove().await?;
    let missing = used.missing(target, claim).await?;
    sweep.cleaned.missing = missing.len() as u64;
    note(target, missing).await?;
    // A backup that has begun since may need what is noted there.
    claim.check(target).await?;
    Damage::read(target).await?.settle(target, |name| used.has(name)).await?;
    for removal in removals {
        target.remove(&removal).await?;
    }
    checkpoint::remove_unused(target).await?;
    if !target.denies_deletion() {
        target.remove_tombstones().await?;
    }
    // They may be somebody else's. They take little space, and the next cleaning tries again.
    if let Err(error) = remove_staged(target, claim).await {
        progress.note(format!("cannot remove some unfinished files at the backup location: {error:#}"));
    }
    Ok(sweep.cleaned)
}

/// Objects on their way out.
struct Sweep<'a> {
    target: &'a Target,
    claim: &'a Claim,
    left: Vec<(Hash, u64)>,
    cleaned: Cleaned,
}

impl Sweep<'_> {
    /// Removes what was found, unless a backup has begun.
    async fn remove(&mut self) -> anyhow::Result<()> {
        let (target, left) = (self.target, std::mem::take(&mut self.left));
        if left.is_empty() {
            return Ok(());
        }
        let begun = target.clock().now();
        self.claim.check(target).await?;
        let gone =
            stream::iter(left.clone()).map(|(name, _)| async move { target.remove(&Target::object(&name)).await });
        let gone = gone.buffer_unordered(AT_ONCE).collect::<Vec<_>>();
        // A backup that asks this cleanup to stop waits only this long before it starts.
        let time = (begun + STOPS_WITHIN).saturating_sub(target.clock().now());
        let gone = match select(pin!(gone), target.clock().sleep(time)).await {
            Either::Left((gone, _)) => gone.into_iter().collect::<anyhow::Result<()>>(),
            Either::Right(_) => Err(anyhow!("{} takes too long to remove objects", target.url())),
        };
        // The host may have stood still, and a backup have begun that counts on them.
        let may_be_missed = target.clock().now() > begun + STOPS_WITHIN || self.claim.is_gone(target).await?;
        if may_be_missed {
            note(target, left.iter().map(|(name, _)| *name)).await?;
        }
        gone?;
        self.cleaned.objects += left.len() as u64;
        self.cleaned.bytes += left.iter().map(|(_, size)| size).sum::<u64>();
        self.claim.check(target).await
    }
}
