//! Finds the backups that have expired after a new one. [`mdm_api::backup_set`] decides which of them their sets keep.

use std::collections::BTreeMap;

use mdm_api::backup_set::{Retained, partners, removable};
use mdm_api::calendar::Calendar;
use mdm_api::policy::POLICY_BACKUP_LABEL;
use mdm_api::protection::LOSSES_LABEL;

use crate::catalogue::{self, Backup, SPARED_LABEL};
use crate::target::Target;

/// The backups of one volume that are counted together, the newest first.
struct Series {
    backups: Vec<Backup>,
    /// The same, as retention sees them.
    retained: Vec<Retained>,
}

/// The sets that may be removed, the oldest first. A backup that was made alone is a set of one.
pub(crate) async fn expired_sets(
    target: &Target,
    made: &Backup,
    keep: usize,
    calendar: &Calendar,
) -> anyhow::Result<Vec<Vec<Backup>>> {
    let own = Series::read(target, &made.volume, made, keep, calendar).await?;
    let (mut others, mut retained) = (Vec::new(), BTreeMap::new());
    // The jobs of a set run in its order. So for all but the last, one more volume shows that nothing can go yet.
    for volume in partners(&made.volume, made.set(), &own.retained, policy_of(made).is_some()).into_iter().rev() {
        if removable(&own.retained, &retained).is_empty() {
            return Ok(Vec::new());
        }
        let series = Series::read(target, &volume, made, keep, calendar).await?;
        retained.insert(volume, series.retained);
        others.extend(series.backups);
    }
    let with_set = |at: usize| {
        let id = own.retained[at].set.as_ref().map(|set| &set.id);
        let rest = others.iter().filter(|other| other.set().is_some_and(|set| Some(&set.id) == id));
        rest.chain([&own.backups[at]]).cloned().collect()
    };
    Ok(removable(&own.retained, &retained).into_iter().rev().map(with_set).collect())
}

fn policy_of(backup: &Backup) -> Option<&str> {
    backup.labels.get(POLICY_BACKUP_LABEL).map(|both| both.split_once('/').map_or(&**both, |(policy, _)| policy))
}

impl Series {
    /// The backups of the volume that the same policy, or the same system's commands, have made as `made`.
    async fn read(
        target: &Target,
        volume: &str,
        made: &Backup,
        keep: usize,
        calendar: &Calendar,
    ) -> anyhow::Result<Self> {
        let mut backups = catalogue::list(target, Some(volume)).await?;
        backups.retain(|own| own.system == made.system && policy_of(own) == policy_of(made));
        backups.reverse();
        let agree = |one: &Backup, other: &Backup, label| one.labels.get(label) == other.labels.get(label);
        // An earlier volume of the same name keeps its backups.
        let latest = if volume == made.volume { Some(made) } else { backups.first() }.cloned();
        let Some(latest) = latest else { return Ok(Self { backups, retained: Vec::new() }) };
        backups.retain(|own| own.is_of_same_volume(&latest) && agree(own, &latest, POLICY_BACKUP_LABEL));
        let is_kept = calendar.kept(&Vec::from_iter(backups.iter().map(|backup| backup.taken_s)));
        let first_old =
            backups.iter().position(|backup| *backup == latest).map_or(backups.len(), |at| at + 1).max(keep);
        let precedes_loss = |at: usize| {
            backups[at].labels.contains_key(SPARED_LABEL) || !agree(&backups[at], &backups[at - 1], LOSSES_LABEL)
        };
        let retained = |at: usize| Retained {
            set: backups[at].set(),
            has_expired: at >= first_old && !is_kept[at] && !precedes_loss(at),
        };
        Ok(Self { retained: (0..backups.len()).map(retained).collect(), backups })
    }
}
