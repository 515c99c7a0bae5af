//! Addresses of pages, and names of objects as links to them.

use std::borrow::Cow;

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::ids::{DeviceId, SdcId, SdsId, StoragePoolId, VolumeId};
use mdm_api::model::Device;
use mdm_api::verbs::Verb;
use mdm_view::hosts::hosts;
use mdm_view::nvme;

/// The id of an object, and what pages call it.
pub type Named<'a> = (u64, Cow<'a, str>);

/// The page of an object.
pub fn show(noun: &str, id: impl ToString) -> String {
    format!("/console/show/{noun}/{}", id.to_string())
}

pub fn list(noun: &str) -> String {
    format!("/console/list/{noun}")
}

/// A list with one filter.
pub fn list_of(noun: &str, filter: &str, value: impl ToString) -> String {
    format!("{}?{}", list(noun), query([(filter, value.to_string())]))
}

/// A query string.
pub fn query<K: AsRef<str>, V: AsRef<str>>(pairs: impl IntoIterator<Item = (K, V)>) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
}

/// The form of a verb.
pub fn form(verb: &Verb) -> String {
    format!("/console/do/{}/{}", verb.noun, verb.verb)
}

/// The form of a verb for one object.
pub fn form_for(verb: &Verb, id: impl ToString) -> String {
    let target = verb.arguments.iter().find(|argument| argument.positional).map_or("", |argument| argument.name);
    format!("{}?{}", form(verb), query([(target, id.to_string())]))
}

/// An id as addresses and forms have it.
pub fn id_text(id: u64) -> String {
    format!("{id:016x}")
}

/// The id that a text is.
pub fn id_of(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16 && !text.starts_with('+'))
}

/// Several servers can have a disk of one name, so a disk is named with its server.
pub fn disk_title<'a>(view: &SystemView, disk: &'a Device) -> Cow<'a, str> {
    let server = view.sds.iter().find(|sds| sds.id == disk.sds).map_or("", |sds| &sds.name);
    let has_server = disk.name.strip_prefix(server).is_some_and(|rest| rest.starts_with('-'));
    if has_server { Cow::Borrowed(&disk.name) } else { Cow::Owned(format!("{} of {server}", disk.name)) }
}

/// All objects of a kind. `None` if the view has no such kind.
pub fn all<'a>(view: &'a SystemView, noun: &str) -> Option<Box<dyn Iterator<Item = Named<'a>> + 'a>> {
    fn plain<'a>(all: impl Iterator<Item = (u64, &'a String)> + 'a) -> Box<dyn Iterator<Item = Named<'a>> + 'a> {
        Box::new(all.map(|(id, name)| (id, Cow::Borrowed(name.as_str()))))
    }
    Some(match noun {
        "volume" | "snapshot" => plain(view.volumes.iter().map(|one| (one.id.0, &one.name))),
        "sdc" => plain(view.sdcs.iter().map(|one| (one.sdc.id.0, one.sdc.name.as_ref().unwrap_or(&one.sdc.address)))),
        "nvme-host" => {
            plain(nvme::hosts(view).map(|(one, host)| (one.sdc.id.0, one.sdc.name.as_ref().unwrap_or(&host.nqn))))
        }
        "sdt" => plain(view.nvme.targets.iter().map(|one| (one.target.id.0, &one.target.name))),
        "sds" => plain(view.sds.iter().map(|one| (one.id.0, &one.name))),
        "host" => plain(hosts(view).into_iter().map(|host| (host.first().id.0, &host.first().name))),
        "device" => Box::new(view.devices.iter().map(|one| (one.device.id.0, disk_title(view, &one.device)))),
        "storage-pool" => plain(view.storage_pools.iter().map(|one| (one.pool.id.0, &one.pool.name))),
        "protection-domain" => plain(view.protection_domains.iter().map(|one| (one.id.0, &one.name))),
        "fault-set" => plain(view.fault_sets.iter().map(|one| (one.id.0, &one.name))),
        "zone" => plain(view.system.zones.names.iter().map(|(id, name)| (id.0, name))),
        "mdm" => plain(view.cluster.members.iter().map(|one| (one.mdm.id.0, &one.mdm.name))),
        "policy" => plain(view.policies.iter().map(|one| (one.policy.id.0, &one.policy.name))),
        "replication" => plain(view.replication.groups.iter().map(|one| (one.group.id.0, &one.group.name))),
        "peer" => plain(view.replication.peers.iter().map(|one| (one.peer.id.0, &one.peer.name))),
        "share" => plain(view.volumes.iter().filter(|one| one.share().is_some()).map(|one| (one.id.0, &one.name))),
        "trash" => plain(view.trash().iter().map(|one| (one.id.0, &one.name))),
        "project" => plain(view.projects.iter().map(|one| (one.id.0, &one.name))),
        "job" => Box::new(view.jobs.iter().map(|one| (one.id.0, Cow::Owned(one.title())))),
        _ => return None,
    })
}

/// The object with this id, or the only one with this name.
pub fn find<'a>(view: &'a SystemView, noun: &str, text: &str) -> Option<Named<'a>> {
    if let Some(found) = id_of(text).and_then(|id| by_id(view, noun, id)) {
        return Some(found);
    }
    if noun == "device" {
        return disk_named(view, text, None);
    }
    only(all(view, noun)?.filter(|(_, name)| name == text))
}

fn by_id<'a>(view: &'a SystemView, noun: &str, id: u64) -> Option<Named<'a>> {
    match noun {
        "volume" | "snapshot" => view.volume(VolumeId(id)).map(|volume| (id, Cow::Borrowed(volume.name.as_str()))),
        "device" => {
            view.devices.iter().find(|one| one.device.id.0 == id).map(|one| (id, disk_title(view, &one.device)))
        }
        _ => all(view, noun)?.find(|(own, _)| *own == id),
    }
}

/// The only disk with this name, on this server or on any.
pub fn disk_named<'a>(view: &'a SystemView, name: &str, server: Option<&str>) -> Option<Named<'a>> {
    let is_there = |id| server.is_none_or(|server| view.sds.iter().any(|sds| sds.id == id && sds.name == server));
    let disk = only(view.devices.iter().map(|one| &one.device).filter(|disk| disk.name == name && is_there(disk.sds)))?;
    Some((disk.id.0, disk_title(view, disk)))
}

fn only<T>(mut all: impl Iterator<Item = T>) -> Option<T> {
    all.next().filter(|_| all.next().is_none())
}

/// The kind and the name of whatever has this id.
pub fn any(view: &SystemView, id: u64) -> Option<(&'static str, Named<'_>)> {
    const NOUNS: [&str; 15] = [
        "volume",
        "device",
        "sds",
        "sdc",
        "mdm",
        "sdt",
        "storage-pool",
        "zone",
        "fault-set",
        "protection-domain",
        "trash",
        "job",
        "policy",
        "replication",
        "peer",
    ];
    NOUNS.into_iter().find_map(|noun| Some((noun, by_id(view, noun, id)?)))
}

/// A link to an object, with its name.
pub fn to(noun: &str, id: u64, name: &str) -> Html {
    html! { a href=(show(noun, id_text(id))) { (name) } }
}

/// A link to the object that has this id or name. Without one, the name stays text, and an id says that its object is gone.
pub fn named(view: &SystemView, noun: &str, text: &str) -> Html {
    match find(view, noun, text) {
        Some((id, name)) => to(noun, id, &name),
        None if id_of(text).is_some() => html! { "one that was removed" },
        None => html! { (text) },
    }
}

pub fn pool(view: &SystemView, id: StoragePoolId) -> Html {
    named(view, "storage-pool", &id.to_string())
}

pub fn server(view: &SystemView, id: SdsId) -> Html {
    named(view, "sds", &id.to_string())
}

pub fn disk(view: &SystemView, id: DeviceId) -> Html {
    named(view, "device", &id.to_string())
}

pub fn client(view: &SystemView, id: SdcId) -> Html {
    named(view, "sdc", &id.to_string())
}

pub fn volume(view: &SystemView, id: VolumeId) -> Html {
    match (view.volume(id), view.trash().iter().find(|one| one.id == id)) {
        (Some(volume), _) => to("volume", id.0, &volume.name),
        (None, Some(removed)) => html! { (to("trash", id.0, &removed.name)) " (in the trash)" },
        (None, None) => html! { "a volume or snapshot that was removed" },
    }
}
