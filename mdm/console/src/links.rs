//! Addresses of pages, and names of objects as links to them.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::ids::{DeviceId, SdcId, SdsId, StoragePoolId, VolumeId};
use mdm_api::model::Volume;
use mdm_api::verbs::Verb;
use mdm_view::hosts::hosts;
use mdm_view::nvme;

/// The page of an object.
pub fn show(noun: &str, id: impl ToString) -> String {
    format!("/console/show/{noun}/{}", id.to_string())
}

pub fn list(noun: &str) -> String {
    format!("/console/list/{noun}")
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

/// The ids and names of all objects of a kind.
pub fn names<'a>(view: &'a SystemView, noun: &str) -> Box<dyn Iterator<Item = (u64, &'a str)> + 'a> {
    match noun {
        "volume" | "snapshot" => Box::new(view.volumes.iter().map(|one| (one.id.0, one.name.as_str()))),
        "sdc" => {
            Box::new(view.sdcs.iter().map(|one| (one.sdc.id.0, one.sdc.name.as_deref().unwrap_or(&one.sdc.address))))
        }
        "nvme-host" => {
            Box::new(nvme::hosts(view).map(|(one, host)| (one.sdc.id.0, one.sdc.name.as_deref().unwrap_or(&host.nqn))))
        }
        "sdt" => Box::new(view.nvme.targets.iter().map(|one| (one.target.id.0, one.target.name.as_str()))),
        "sds" => Box::new(view.sds.iter().map(|one| (one.id.0, one.name.as_str()))),
        "host" => Box::new(hosts(view).into_iter().map(|host| (host.first().id.0, host.name()))),
        "device" => Box::new(view.devices.iter().map(|one| (one.device.id.0, one.device.name.as_str()))),
        "storage-pool" => Box::new(view.storage_pools.iter().map(|one| (one.pool.id.0, one.pool.name.as_str()))),
        "protection-domain" => Box::new(view.protection_domains.iter().map(|one| (one.id.0, one.name.as_str()))),
        "fault-set" => Box::new(view.fault_sets.iter().map(|one| (one.id.0, one.name.as_str()))),
        "zone" => Box::new(view.system.zones.names.iter().map(|(id, name)| (id.0, name.as_str()))),
        "mdm" => Box::new(view.cluster.members.iter().map(|one| (one.mdm.id.0, one.mdm.name.as_str()))),
        "policy" => Box::new(view.policies.iter().map(|one| (one.policy.id.0, one.policy.name.as_str()))),
        "replication" => Box::new(view.replication.groups.iter().map(|one| (one.group.id.0, one.group.name.as_str()))),
        "peer" => Box::new(view.replication.peers.iter().map(|one| (one.peer.id.0, one.peer.name.as_str()))),
        "share" => {
            Box::new(view.volumes.iter().filter(|one| one.share().is_some()).map(|one| (one.id.0, one.name.as_str())))
        }
        "trash" => Box::new(view.trash().iter().map(|one| (one.id.0, one.name.as_str()))),
        "project" => Box::new(view.projects.iter().map(|one| (one.id.0, one.name.as_str()))),
        "job" => Box::new(view.jobs.iter().map(|one| (one.id.0, one.kind.word()))),
        _ => Box::new(std::iter::empty()),
    }
}

/// The id and name of an object that is named by either.
pub fn find<'a>(view: &'a SystemView, noun: &str, text: &str) -> Option<(u64, &'a str)> {
    let id = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    names(view, noun).find(|(own, name)| Some(*own) == id || *name == text)
}

/// A link to an object, with its name.
pub fn to(noun: &str, id: u64, name: &str) -> Html {
    html! { a href=(show(noun, format!("{id:016x}"))) { (name) } }
}

/// A link to the object that has this id or name; the bare text if there is none.
pub fn named(view: &SystemView, noun: &str, text: &str) -> Html {
    find(view, noun, text).map_or_else(|| html! { (text) }, |(id, name)| to(noun, id, name))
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

/// A volume of a view, which has them in the order of their ids.
pub fn record(view: &SystemView, id: VolumeId) -> Option<&Volume> {
    view.volumes.binary_search_by_key(&id, |volume| volume.id).ok().map(|at| &view.volumes[at])
}

pub fn volume(view: &SystemView, id: VolumeId) -> Html {
    record(view, id).map_or_else(|| html! { "a removed volume" }, |volume| to("volume", id.0, &volume.name))
}

/// The words of a text, each with the object that it names after a word such as "SDS" or "pool".
fn objects<'a>(
    view: &'a SystemView,
    text: &'a str,
) -> impl Iterator<Item = (&'a str, Option<(&'static str, u64, &'a str)>)> {
    let words = text.split(' ');
    words.clone().zip([""].into_iter().chain(words)).map(move |(word, before)| {
        let noun = match before.to_ascii_lowercase().as_str() {
            "sds" | "server" => "sds",
            "sdc" | "client" => "sdc",
            "sdt" | "target" => "sdt",
            "host" => "nvme-host",
            "mdm" | "manager" => "mdm",
            "device" | "disk" => "device",
            "pool" | "storage-pool" => "storage-pool",
            "volume" | "snapshot" => "volume",
            "policy" => "policy",
            "zone" => "zone",
            "group" => "replication",
            "job" if word.len() >= 16 => "job",
            _ => return (word, None),
        };
        let name = word.trim_end_matches([',', '.', ':', ';']).trim_matches('\'');
        (word, find(view, noun, name).map(|(id, _)| (noun, id, name)))
    })
}

/// True if a text names this object.
pub fn mentions(view: &SystemView, text: &str, id: u64) -> bool {
    objects(view, text).any(|(_, object)| object.is_some_and(|(_, own, _)| own == id))
}

/// A message of the system, with links for the objects that it names, and commands as code.
pub fn linked(view: &SystemView, text: &str) -> Html {
    html! {
        @for (place, piece) in text.split('`').enumerate() {
            @if place % 2 == 1 { code { (piece) } } @else {
                @for (place, (word, object)) in objects(view, piece).enumerate() {
                    @if place > 0 { " " }
                    @match object {
                        Some((noun, id, name)) => { (to(noun, id, name)) (word.replacen(name, "", 1).replace('\'', "")) }
                        None => (word),
                    }
                }
            }
        }
    }
}
