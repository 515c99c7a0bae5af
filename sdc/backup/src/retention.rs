//! Removes old and abandoned backups, and frees their space.

use std::sync::Arc;

use mdm_api::calendar::Calendar;
use mdm_api::text::size;

use crate::catalogue::{self, Backup, Retired};
use crate::clean::{Cleaned, clean, is_due};
use crate::failure::{Cause, StoreError};
use crate::progress::Progress;
use crate::save::{Source, save};
use crate::target::Target;

/// Gives up the unfinished backups of the new one's system, except those of later snapshots and of the `needed` ones.
///
/// Their data stays until the next cleanup, so the new backup can still use it.
pub async fn give_up_unfinished(target: &Target, new: &Backup, needed: &[String]) -> anyhow::Result<()> {
    let is_abandoned = |name: &String| {
        name.split_once('-').is_some_and(|(system, snapshot)| {
            let is_older = system == new.system && catalogue::number_of(snapshot) < new.number();
            is_older && !needed.iter().any(|own| own == snapshot)
        })
    };
    let abandoned =
        Vec::from_iter(target.list("unfinished").await?.into_iter().map(|(name, _)| name).filter(is_abandoned));
    if !abandoned.is_empty() {
        catalogue::note_removal(target).await?;
    }
    for name in abandoned {
        target.remove(&format!("unfinished/{name}")).await?;
    }
    Ok(())
}

/// Like [`save`], but if the store fails while a cleanup is due, it cleans up and tries again: the store may be full.
pub async fn save_making_room(
    target: &Target,
    source: Arc<dyn Source>,
    backup: Backup,
    former: Option<&Backup>,
    progress: &Arc<Progress>,
) -> anyhow::Result<Backup> {
    match save(target, source.clone(), backup.clone(), former, progress).await {
        Err(error) if error.is::<StoreError>() && is_due(target).await.is_ok_and(|is_due| is_due) => {
            progress.note(format!("tried again after a cleanup{}", free_space(target, progress).await));
            save(target, source, backup, former, progress).await
        }
        saved => saved,
    }
}

/// Keeps only so many backups of the new one's volume, and completes earlier removals. What it does is in the notes of `progress`.
pub async fn apply(target: &Target, new: &Backup, keep: Option<usize>, progress: &Progress) -> anyhow::Result<()> {
    apply_by_date(target, new, keep, &Calendar::default(), progress).await
}

/// The same, but the backups that the calendar keeps stay too.
pub async fn apply_by_date(
    target: &Target,
    new: &Backup,
    keep: Option<usize>,
    calendar: &Calendar,
    progress: &Progress,
) -> anyhow::Result<()> {
    apply_and_clean(target, new, (keep, calendar), true, progress).await
}

/// The same, but without `cleans` the space is left to a later cleanup.
pub async fn apply_and_clean(
    target: &Target,
    new: &Backup,
    (keep, calendar): (Option<usize>, &Calendar),
    cleans: bool,
    progress: &Progress,
) -> anyhow::Result<()> {
    let applied =
        if target.denies_deletion() { Ok(()) } else { remove_old(target, new, keep, calendar, cleans, progress).await };
    let has_other_failure = applied.as_ref().is_err_and(|error| Cause::of(error) != Cause::Denied);
    if has_other_failure || !target.denies_deletion() {
        return applied;
    }
    if keep.is_some() {
        progress.note("this key may not delete, so older backups stay: remove them with another key".to_owned());
    }
    Ok(())
}

async fn remove_old(
    target: &Target,
    new: &Backup,
    keep: Option<usize>,
    calendar: &Calendar,
    cleans: bool,
    progress: &Progress,
) -> anyhow::Result<()> {
    let retired = match keep {
        Some(keep) => catalogue::retire_by_date(target, new, keep, calendar).await?,
        None => Retired::default(),
    };
    if retired.read > 0 {
        progress
            .note(format!("kept {} older backups that are being restored or verified, or are mounted", retired.read));
    }
    if retired.removed > 0 {
        let freed = if cleans { free_space(target, progress).await } else { "; the space is freed later".to_owned() };
        progress.note(format!("removed {} older backups{freed}", retired.removed));
    } else if cleans && is_due(target).await? {
        progress.note(format!("completed an earlier removal{}", free_space(target, progress).await));
    }
    Ok(())
}

/// Frees the space of removed backups, and returns the end of a sentence about that. During a backup, it is left to a later call.
pub async fn free_space(target: &Target, progress: &Progress) -> String {
    match clean(target, progress).await {
        Ok(Cleaned { bytes, missing: 0, .. }) => format!(", {} freed", size(bytes)),
        Ok(Cleaned { bytes, missing, .. }) => format!(
            ", {} freed. Backups need objects that are missing or archived ({missing}): 'scli backup check' finds these backups. The next \
             backup of their volume rewrites the objects if the volume still has the data",
            size(bytes)
        ),
        Err(error) => format!("; a later backup or removal will free the space: {error:#}"),
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::policy::POLICY_BACKUP_LABEL;

    use super::*;
    use crate::codec::Codec;

    fn backup(system: &str, taken_s: u64, policy: Option<&str>) -> Backup {
        Backup {
            volume: "db".to_owned(),
            system: system.to_owned(),
            snapshot: taken_s.to_string(),
            taken_s,
            size_bytes: 0,
            volume_bytes: 0,
            labels: policy.iter().map(|policy| (POLICY_BACKUP_LABEL.to_owned(), (*policy).to_owned())).collect(),
            written_bytes: 0,
            lists: "0".repeat(64),
        }
    }

    #[tokio::test]
    async fn only_older_unfinished_backups_that_no_job_needs_are_given_up() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("file://{}", folder.path().display());
        let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
        for name in ["a-1", "a-2", "a-3", "a-4", "b-1"] {
            target.store(&format!("unfinished/{name}"), Vec::new()).await.unwrap();
        }
        give_up_unfinished(&target, &backup("a", 3, None), &["2".to_owned()]).await.unwrap();
        let mut left = Vec::from_iter(target.list("unfinished").await.unwrap().into_iter().map(|(name, _)| name));
        left.sort();
        assert_eq!(left, ["a-2", "a-3", "a-4", "b-1"]);
        assert!(is_due(&target).await.unwrap());
    }

    /// The backups that stay if the last of these keeps one. Each is given by its system and policy.
    async fn kept(backups: &[(&str, Option<&str>)]) -> Vec<u64> {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("file://{}", folder.path().display());
        let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
        let mut last = None;
        for (taken_s, (system, policy)) in (0..).zip(backups) {
            let backup = backup(system, taken_s, *policy);
            last = Some(catalogue::add(&target, backup).await.unwrap().0);
        }
        apply(&target, &last.unwrap(), Some(1), &Progress::default()).await.unwrap();
        catalogue::list(&target, None).await.unwrap().iter().map(|left| left.taken_s).collect()
    }

    #[tokio::test]
    async fn the_backups_of_another_systems_volume_are_not_counted() {
        assert_eq!(kept(&[("a", None), ("b", None)].repeat(3)).await, [0, 2, 4, 5]);
    }

    #[tokio::test]
    async fn a_policy_removes_only_its_own_backups() {
        let all = [("a", None), ("a", Some("hourly")), ("a", Some("daily")), ("a", Some("hourly"))];
        assert_eq!(kept(&all).await, [0, 2, 3]);
        assert_eq!(kept(&[&all[..], &[("a", None)]].concat()).await, [1, 2, 3, 4]);
    }
}
