//! Finds the backup that the name of a volume means. A store does not know which site is the source, so a name with
//! two possible meanings is refused (I48). Several systems may share a store, and each may have a volume of the name.

use std::collections::BTreeMap;

use anyhow::{Context, bail};

use crate::catalogue::Backup;

/// The backup that the name means to a user of `system`. `all`: the oldest first.
pub(crate) fn newest_for(mut all: Vec<Backup>, name: &str, system: Option<&str>) -> anyhow::Result<Backup> {
    let has_alias = |backup: &Backup| [backup.claim(), backup.container_name()].contains(&Some(name));
    let is_alias = all.iter().all(|backup| backup.volume != name);
    let named = newest_of_each(all.iter().filter(|own| own.volume == name || is_alias && has_alias(own)));
    let mut of_system = all.iter().filter(|backup| Some(backup.system.as_str()) == system);
    // A replica may have another name than its source.
    let own = (of_system.clone().rfind(|backup| backup.volume == name))
        .or_else(|| of_system.clone().rfind(|backup| has_alias(backup)))
        .or_else(|| of_system.rfind(|backup| named.iter().any(|other| backup.is_of_same_volume(other))));
    match own.map(|own| (own.system.clone(), own.origin().to_owned())) {
        Some((system, origin)) => all.retain(|backup| backup.system == system || backup.origin() == origin),
        None if named.iter().any(|backup| backup.origin() != named[0].origin()) => {
            bail!("several systems have a volume {name}: name a backup by its id; their newest are {}", listed(named))
        }
        None => {}
    }
    newest(&all, name).cloned()
}

fn listed(backups: Vec<&Backup>) -> String {
    Vec::from_iter(backups.into_iter().map(|own| format!("{} of system {}", own.id(), own.system))).join(", ")
}

/// The same among the backups of one system and its peers.
fn newest<'a>(all: &'a [Backup], name: &str) -> anyhow::Result<&'a Backup> {
    let is_alias = all.iter().all(|backup| backup.volume != name);
    let has_name = |own: &&Backup| {
        if is_alias { [own.claim(), own.container_name()].contains(&Some(name)) } else { own.volume == name }
    };
    let named = newest_of_each(all.iter().filter(has_name));
    let last = all
        .iter()
        .rfind(has_name)
        .with_context(|| format!("there is no backup {name}: 'scli backup list' shows them"))?;
    let related = Vec::from_iter(all.iter().filter(|own| named.iter().any(|other| own.is_of_same_volume(other))));
    let found = if last.era().is_some() { in_group(last, &related) } else { outside_groups(last, &related) };
    let Some(found) = found else {
        let ids = listed(newest_of_each(related.into_iter()));
        bail!("two systems have their own version of {name}: name a backup by its id; their newest are {ids}");
    };
    // A backup from before 0.4.0 has no identity, but a later one of its volume may.
    let is_superseded = |old: &Backup| {
        old.identity().is_none() && named.iter().any(|new| new.identity().is_some() && new.is_of_same_volume(old))
    };
    // A claim that was deleted and created again has a new, empty volume.
    if is_alias && !named.iter().all(|other| is_superseded(other) || other.is_of_same_volume(last)) {
        let ids = Vec::from_iter(named.into_iter().map(Backup::id)).join(", ");
        bail!("several volumes were called {name}: name a backup by its id; their newest are {ids}");
    }
    Ok(found)
}

/// One for each volume in each system.
fn newest_of_each<'a>(backups: impl Iterator<Item = &'a Backup>) -> Vec<&'a Backup> {
    BTreeMap::from_iter(backups.map(|own| ((&own.system, own.identity(), &own.volume), own))).into_values().collect()
}

/// The latest backup of the group must be of its highest era. If not, a former source has made it. That one is out of
/// date, unless the failover was taken back.
fn in_group<'a>(last: &'a Backup, related: &[&'a Backup]) -> Option<&'a Backup> {
    let group = |own: &'a Backup| own.era().map(|(group, _)| group);
    let mut of_group = related.iter().copied().filter(|own| own.is_of_same_volume(last) && group(own) == group(last));
    let latest = of_group.next_back()?;
    of_group.all(|other| other.era() <= latest.era()).then_some(if latest.era() == last.era() { last } else { latest })
}

/// A replica that has left its group goes its own way. `last` counts only if its system was the last source.
fn outside_groups<'a>(last: &'a Backup, related: &[&Backup]) -> Option<&'a Backup> {
    let mut rivals = related.iter().filter(|other| last.is_of_replica() || other.is_of_same_volume(last));
    let decisive = rivals.rfind(|other| other.system != last.system || other.era().is_some());
    // A replica that was in use when its volume joined again has a successor with another name.
    let is_own =
        |other: &&Backup| other.system == last.system && (other.volume == last.volume || !last.is_of_replica());
    decisive.is_none_or(is_own).then_some(last)
}

#[cfg(test)]
mod tests {
    use mdm_api::model::DOCKER_NAME_LABEL;
    use mdm_api::protection::{ERA_LABEL, IDENTITY_LABEL};

    use super::*;

    fn meaning(backups: &[&str]) -> Result<u64, String> {
        meaning_for(None, backups)
    }

    /// What `db` means. Each backup is `SYSTEM NAME IDENTITY [ERA]`, and its time is its place.
    fn meaning_for(system: Option<&str>, backups: &[&str]) -> Result<u64, String> {
        let backup = |(taken_s, text): (u64, &&str)| {
            let mut words = text.split(' ').map(str::to_owned);
            Backup {
                system: words.next().unwrap(),
                volume: words.next().unwrap(),
                labels: [IDENTITY_LABEL, ERA_LABEL]
                    .map(str::to_owned)
                    .into_iter()
                    .zip(words)
                    .chain([(DOCKER_NAME_LABEL.to_owned(), "db".to_owned())])
                    .collect(),
                taken_s,
                snapshot: String::new(),
                size_bytes: 0,
                volume_bytes: 0,
                written_bytes: 0,
                lists: String::new(),
            }
        };
        let all = Vec::from_iter((0..).zip(backups).map(backup));
        newest_for(all, "db", system).map(|found| found.taken_s).map_err(|error| error.to_string())
    }

    #[test]
    fn a_name_follows_its_volume_through_a_failover_and_into_a_new_system() {
        assert_eq!(meaning(&["a db a-1 g/0", "b db-a a-1 g/1"]), Ok(1));
        assert_eq!(meaning(&["a db a-1 g/0", "b db a-1 g/1", "b db a-1"]), Ok(2));
        assert_eq!(meaning(&["b db a-1 g/1", "a db a-1 g/0", "a db a-1 g/2"]), Ok(2));
        assert_eq!(meaning_for(Some("c"), &["a db a-1"]), Ok(0));
        assert_eq!(meaning_for(Some("c"), &["a db a-1", "c db c-1"]), Ok(1));
        assert_eq!(meaning_for(Some("a"), &["a db a-1 g/0", "b db-a a-1 g/1", "c db c-1"]), Ok(1));
        assert_eq!(meaning_for(Some("b"), &["a db a-1 g/0", "b db-a a-1 g/1", "c db c-1"]), Ok(1));
    }

    #[test]
    fn a_name_that_several_systems_have_means_the_users_own_volume_or_is_refused() {
        for backups in [["a db a-1", "b db b-1"], ["a db", "b db"], ["a v a-1", "b db b-1"]] {
            assert_eq!(["a", "b"].map(|system| meaning_for(Some(system), &backups)), [Ok(0), Ok(1)]);
        }
        assert_eq!(meaning_for(Some("b"), &["b db b-7", "b db-a a-1 g/1", "a db a-1 g/2"]), Ok(0));
        for system in [None, Some("c")] {
            let refusal = meaning_for(system, &["a db a-1", "b db b-1"]).unwrap_err();
            assert!(refusal.starts_with("several systems") && refusal.matches(" of system ").count() == 2, "{refusal}");
        }
    }

    #[test]
    fn a_container_name_is_refused_if_its_volume_was_created_again() {
        assert!(meaning(&["a v a-1", "a v a-2"]).unwrap_err().starts_with("several volumes"));
        assert_eq!(meaning(&["a v", "a v a-1 g/0", "b v a-1 g/1"]), Ok(2));
    }

    #[test]
    fn a_name_with_two_meanings_is_refused_with_every_candidate() {
        for backups in [
            &["b db a-1 g/1", "a db a-1 g/0"][..],
            &["a db a-2 g/0", "b db a-1"],
            &["a db a-1 g/0", "a db a-2", "b db a-1"],
            &["a db a-1 g/0", "b db-a a-1 g/1", "b db a-1"],
        ] {
            let refusal = meaning(backups).unwrap_err();
            assert_eq!(refusal.matches(" of system ").count(), backups.len(), "{refusal}");
        }
    }
}
