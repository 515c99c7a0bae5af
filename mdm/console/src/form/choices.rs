//! What a field offers: the objects for which its verb can succeed.

use std::collections::BTreeSet;

use mdm_api::coding::Scheme;
use mdm_api::command::SystemView;
use mdm_api::ids::{SdcId, StoragePoolId, VolumeId};
use mdm_api::model::{SdcKind, Volume};
use mdm_api::project::NO_PROJECT;
use mdm_api::restore::members_of;
use mdm_api::verbs::{Argument, Kind};
use mdm_view::rows::{moment, size};

use super::{Form, noun_of, present};
use crate::links;

/// A field offers at most so many. Beyond that a name is typed.
pub const OFFERED: usize = 2048;

pub struct Choice {
    /// What the form sends.
    pub value: String,
    pub name: String,
    /// What one needs to know to choose.
    pub about: String,
}

impl Choice {
    fn of(text: impl ToString) -> Self {
        Self { value: text.to_string(), name: text.to_string(), about: String::new() }
    }

    fn about(self, about: impl ToString) -> Self {
        Self { about: about.to_string(), ..self }
    }
}

/// False for an optional field with nothing to choose, or one that the object lacks.
pub fn has_use(form: &Form<'_>, argument: &Argument) -> bool {
    match (form.verb.noun, form.verb.verb, argument.name) {
        ("policy", "set", "store" | "verify") => {
            present::value(form.seen.view, form.verb, "store", form.subject(), form.given).is_some()
        }
        ("volume", "move", "storage-pool") => form.seen.view.scope.is_none(),
        _ => {
            argument.required
                || form.given.is_set(argument.name)
                || of(form, argument).is_none_or(|all| !all.is_empty())
        }
    }
}

/// Those of an argument's words that can be chosen. An estimate also takes a scheme that needs more servers or fault sets.
pub fn words(form: &Form<'_>, words: &[&str]) -> Vec<Choice> {
    let view = form.seen.view;
    let pool = view.storage_pools.iter().map(|own| &own.pool).find(|pool| Some(pool.id.0) == form.subject());
    let is_possible = |word: &&&str| {
        let Some((pool, scheme)) = pool.zip(word.parse::<Scheme>().ok()) else { return true };
        let fits_copies = pool.undecided.is_some() || scheme.parity() + 1 == usize::from(pool.copies);
        pool.scheme() == Some(scheme)
            || fits_copies && (form.verb.verb == "estimate" || scheme.width() <= fault_units(view, pool.id))
    };
    words.iter().filter(is_possible).map(Choice::of).collect()
}

/// The number of fault sets, and of servers outside of any, that have devices of a pool.
fn fault_units(view: &SystemView, pool: StoragePoolId) -> usize {
    let devices = view.devices.iter().map(|own| &own.device).filter(|device| device.pool == pool);
    let with_devices = BTreeSet::from_iter(devices.map(|device| device.sds));
    let servers = view.sds.iter().filter(|sds| with_devices.contains(&sds.id));
    BTreeSet::from_iter(servers.map(|sds| sds.fault_set.ok_or(sds.id))).len()
}

/// `None` if the value is typed.
pub fn of(form: &Form<'_>, argument: &Argument) -> Option<Vec<Choice>> {
    let (view, verb, subject) = (form.seen.view, form.verb, form.subject());
    let all: Vec<Choice> = match (verb.noun, verb.verb, argument.name) {
        (.., "store") => stores(view),
        ("backup", _, "from") => backups(form).map(|(store, ..)| Choice::of(store)).collect(),
        ("backup", _, "only") => {
            let members = backups(form).next().map(|(_, named, all)| members_of(named, all)).unwrap_or_default();
            members.iter().filter(|_| members.len() > 1).map(|own| Choice::of(own.volume())).collect()
        }
        ("sds", "set-address" | "remove-address", "address") => {
            view.sds.iter().find(|sds| Some(sds.id.0) == subject)?.addresses.iter().map(Choice::of).collect()
        }
        ("sdt", "remove-ip", "ip") => {
            let own = view.nvme.targets.iter().find(|own| Some(own.target.id.0) == subject)?;
            own.target.ips.iter().map(|(ip, _)| Choice::of(ip)).collect()
        }
        ("replication", _, "cut") => {
            let own = view.replication.groups.iter().find(|own| Some(own.group.id.0) == subject)?;
            own.group.cuts.iter().rev().map(|cut| Choice::of(cut.id.number).about(moment(cut.taken_s))).collect()
        }
        ("zone", _, "hosts") => parts(view, &["host", "mdm", "sdc"]),
        ("can", "stop", _) => parts(view, &["zone", "host", "mdm", "sdc"]),
        ("can", "remove", _) => parts(view, &["sds", "device", "mdm"]),
        ("can", ..) => parts(view, &["zone", "host", "device"]),
        _ if argument.kind == Kind::Object => objects(form, noun_of(verb, argument))?,
        _ => return None,
    };
    (all.len() <= OFFERED).then_some(all)
}

/// The backup of a restore in each store that has it, with all backups there.
pub fn backups<'a>(
    form: &'a Form<'a>,
) -> impl Iterator<Item = (&'a str, &'a mdm_api::catalogue::ListedBackup, &'a [mdm_api::catalogue::ListedBackup])> {
    let store = form.given.text("from").filter(|store| !store.is_empty());
    let stores = form.seen.answers.catalogues.iter().filter(move |own| store.is_none_or(|store| own.store == store));
    stores.filter_map(|own| {
        let named = own.backups.iter().find(|backup| form.targets.contains(&backup.id.as_str()))?;
        Some((own.store.as_str(), named, &own.backups[..]))
    })
}

/// A policy can name a store that no client has.
fn stores(view: &SystemView) -> Vec<Choice> {
    let known = view.extra.backup_stores.iter().filter(|store| !store.clients.is_empty());
    known.map(|store| Choice::of(&store.name).about(store.check.state().word())).collect()
}

/// Objects of several kinds, each with its kind.
fn parts(view: &SystemView, nouns: &[&str]) -> Vec<Choice> {
    let is_nvme_host = |id| view.sdcs.iter().any(|own| own.sdc.id.0 == id && own.sdc.kind() == SdcKind::NvmeHost);
    let of = |noun: &&str| {
        let all = links::all(view, noun).into_iter().flatten().filter(|(id, _)| !is_nvme_host(*id)).take(OFFERED + 1);
        let about = crate::words::one(noun);
        Vec::from_iter(all.map(|(id, name)| Choice { value: links::id_text(id), ..Choice::of(name).about(about) }))
    };
    nouns.iter().flat_map(of).collect()
}

fn objects(form: &Form<'_>, noun: &str) -> Option<Vec<Choice>> {
    let view = form.seen.view;
    let fitting = links::all(view, noun)?.filter(|(id, _)| fits(form, noun, *id)).take(OFFERED + 1);
    let choice = |(id, name)| Choice {
        value: links::id_text(id),
        ..Choice::of(name).about(about(view, noun, id).unwrap_or_default())
    };
    let mut all = Vec::from_iter(fitting.map(choice));
    all.sort_by(|one, other| one.name.cmp(&other.name));
    if form.verb.verb == "set-project" && noun == "project" {
        all.push(Choice { value: NO_PROJECT.to_owned(), ..Choice::of("No project") });
    }
    Some(all)
}

fn about(view: &SystemView, noun: &str, id: u64) -> Option<String> {
    match noun {
        "storage-pool" => {
            let own = view.storage_pools.iter().find(|own| own.pool.id.0 == id)?;
            Some(format!("{} free, {} copies", size(own.free_for_data()), own.pool.copies))
        }
        "sdc" => {
            let own = view.sdcs.iter().find(|own| own.sdc.id.0 == id)?;
            Some(format!(
                "{}{}",
                own.sdc.ip.as_deref().unwrap_or(&own.sdc.address),
                if own.connected { "" } else { ", disconnected" }
            ))
        }
        _ => None,
    }
}

fn fits(form: &Form<'_>, noun: &str, id: u64) -> bool {
    let (view, verb) = (form.seen.view, form.verb);
    let volume = || view.volume(VolumeId(form.subject()?));
    let domain_of =
        |pool| view.storage_pools.iter().find(|own| own.pool.id.0 == pool).map(|own| own.pool.protection_domain);
    match (noun, verb.verb) {
        ("volume", _) => view.volume(VolumeId(id)).is_some_and(|own| fits_volume(form, own)),
        ("sdc", _) => fits_client(form, SdcId(id)),
        ("storage-pool", "move") => volume().is_none_or(|own| domain_of(own.pool.0) == domain_of(id)),
        ("fault-set", "set-fault-set") => {
            let domain = view.sds.iter().find(|sds| Some(sds.id.0) == form.subject()).map(|sds| sds.protection_domain);
            view.fault_sets
                .iter()
                .any(|set| set.id.0 == id && domain.is_none_or(|domain| domain == set.protection_domain))
        }
        ("policy", "attach") => {
            let chosen = form.given.text("volume").and_then(links::id_of).and_then(|id| view.volume(VolumeId(id)));
            view.policies
                .iter()
                .any(|own| own.policy.id.0 == id && chosen.is_none_or(|volume| !own.policy.covers(volume)))
        }
        _ => true,
    }
}

fn fits_volume(form: &Form<'_>, volume: &Volume) -> bool {
    let (view, verb, subject) = (form.seen.view, form.verb, form.subject());
    let policy = || view.policies.iter().map(|own| &own.policy).find(|policy| Some(policy.id.0) == subject);
    let group = || mdm_view::replication::group_of(view, volume).map(|own| own.group.id.0);
    let is_plain = volume.snapshot_origin().is_none() && volume.job.is_none();
    !volume.removing
        && match (verb.noun, verb.verb) {
            ("snapshot", "restore") => {
                let snapshot = subject.and_then(|id| view.volume(VolumeId(id)));
                is_plain
                    && !volume.is_read_only()
                    && snapshot.is_none_or(|own| own.vtree == volume.vtree && own.id != volume.id)
            }
            ("policy", "detach") => policy().is_some_and(|policy| policy.attached.contains(&volume.id)),
            ("policy", _) => is_plain && policy().is_none_or(|policy| !policy.covers(volume)),
            ("replication", "remove-volume") => is_plain && group() == subject,
            ("replication", _) => is_plain && group().is_none(),
            ("device", _) => {
                form.targets.len() > 1
                    || form.seen.answers.places.iter().any(|own| own.volume == volume.id && own.only_here_bytes > 0)
            }
            ("sds", _) => is_plain && view.unavailable_volumes.contains(&volume.id),
            _ => volume.job.is_none(),
        }
}

fn fits_client(form: &Form<'_>, sdc: SdcId) -> bool {
    let view = form.seen.view;
    let volumes =
        || form.targets.iter().filter_map(|text| links::find(view, "volume", text)).map(|(id, _)| VolumeId(id));
    let has = |volume| view.mappings.iter().any(|own| (own.volume, own.sdc) == (volume, sdc) && !own.revoked);
    let linked = form.given.text("sdc").and_then(links::id_of);
    match form.verb.verb {
        "map" => {
            !volumes().any(has)
                && view.sdcs.iter().any(|own| own.sdc.id == sdc && own.sdc.kind() != SdcKind::Replicator)
        }
        "hand-over" => volumes().all(|volume| view.share(volume).is_some_and(|share| share.standbys.contains(&sdc))),
        // The other fields show the present values of that client.
        "limit" | "set-access" if linked.is_some() => linked == Some(sdc.0),
        _ => form.targets.is_empty() || volumes().any(has),
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::FaultSetId;

    use super::*;
    use crate::testing::system;

    #[test]
    fn the_servers_of_a_fault_set_hold_one_shard_together() {
        let mut view = system();
        assert_eq!(fault_units(&view, StoragePoolId(8)), 2);
        view.sds.iter_mut().for_each(|sds| sds.fault_set = Some(FaultSetId(5)));
        assert_eq!(fault_units(&view, StoragePoolId(8)), 1);
    }
}
