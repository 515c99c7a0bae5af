//! The values that an object has now. A form begins with them, sends only those that were changed, and notices when others change them.

use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_api::layout::LayoutKind;
use mdm_api::model::{AccessMode, StoragePool, Volume};
use mdm_api::nvme::HostIps;
use mdm_api::policy::PolicySettings;
use mdm_api::project::NO_PROJECT;
use mdm_api::replication::Settings;
use mdm_api::verbs::Verb;
use mdm_view::rows::access;

use super::{Typed, noun_of, target};
use crate::links;
use crate::seen::digest;

/// A size in the largest unit that a form has and that loses nothing.
pub fn exact_size(bytes: u64) -> String {
    let unit = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)]
        .into_iter()
        .find(|(_, shift)| bytes.trailing_zeros() >= *shift);
    unit.filter(|_| bytes > 0).map_or(if bytes == 0 { "0".to_owned() } else { format!("{bytes}B") }, |(unit, shift)| {
        format!("{}{unit}", bytes >> shift)
    })
}

fn exact_span(seconds: u64) -> String {
    let mut units = [("d", 86_400), ("h", 3600), ("min", 60)].into_iter();
    let (unit, length) = units.find(|(_, length)| seconds > 0 && seconds.is_multiple_of(*length)).unwrap_or(("s", 1));
    format!("{}{unit}", seconds / length)
}

fn on_or_off(is_on: bool) -> String {
    if is_on { "on" } else { "off" }.to_owned()
}

fn lines<T: ToString>(all: impl IntoIterator<Item = T>) -> String {
    Vec::from_iter(all.into_iter().map(|one| one.to_string())).join("\n")
}

/// What the field `name` would say of the object as it is. `None` if the field sets nothing that an object has.
pub fn value(view: &SystemView, verb: &Verb, name: &str, id: Option<u64>, given: &Typed) -> Option<String> {
    if (verb.noun, name) == ("system", "new-name") {
        return Some(view.system.name.clone());
    }
    let id = id?;
    match (verb.noun, verb.verb, name) {
        ("device", "rename", "new-name") => {
            Some(view.devices.iter().find(|own| own.device.id.0 == id)?.device.name.clone())
        }
        (noun, "rename", "new-name") => Some(links::find(view, noun, &links::id_text(id))?.1.into_owned()),
        ("volume", ..) => of_volume(view, view.volume(VolumeId(id))?, (verb.verb, name), given),
        ("storage-pool", "set" | "set-trash", _) => {
            of_pool(&view.storage_pools.iter().find(|own| own.pool.id.0 == id)?.pool, name)
        }
        ("policy", "set", _) => {
            of_policy(&view.policies.iter().find(|own| own.policy.id.0 == id)?.policy.settings, name)
        }
        ("replication", "set", _) => {
            of_group(&view.replication.groups.iter().find(|own| own.group.id.0 == id)?.group.settings, name)
        }
        ("protection-domain", _, "transport") => {
            Some(view.protection_domains.iter().find(|own| own.id.0 == id)?.transport.word().to_owned())
        }
        ("sds", "set-fault-set", "fault-set") => {
            Some(view.sds.iter().find(|own| own.id.0 == id)?.fault_set?.to_string())
        }
        ("project", "set", _) => {
            let quota = view.projects.iter().find(|own| own.id.0 == id)?.quota;
            [("max-size", exact_size(quota.bytes)), ("max-volumes", quota.volumes.to_string())]
                .into_iter()
                .find(|own| own.0 == name)
                .map(|own| own.1)
        }
        ("sdt", "set", "port" | "discovery-port") => {
            let own = &view.nvme.targets.iter().find(|own| own.target.id.0 == id)?.target;
            Some(if name == "port" { own.nvme_port } else { own.discovery_port }.to_string())
        }
        ("nvme-host", "set" | "set-ips", _) => {
            match (name, mdm_view::nvme::hosts(view).find(|(own, _)| own.sdc.id.0 == id)?.1) {
                ("max-targets", host) => Some(host.targets_max.to_string()),
                ("max-addresses", host) => Some(host.addresses_max.to_string()),
                ("ip", host) => {
                    if let HostIps::Listed(ips) = &host.ips {
                        Some(lines(ips))
                    } else {
                        None
                    }
                }
                _ => None,
            }
        }
        _ => None,
    }
}

fn of_volume(view: &SystemView, volume: &Volume, field: (&str, &str), given: &Typed) -> Option<String> {
    let client = given.text("sdc").and_then(|text| links::find(view, "sdc", text)).map(|(id, _)| id);
    let mapping =
        || view.mappings.iter().find(|own| own.volume == volume.id && Some(own.sdc.0) == client && !own.revoked);
    Some(match field {
        ("resize", "size") => exact_size(volume.size_bytes),
        ("move", "storage-pool") => volume.pool.to_string(),
        ("move", "layout") => LayoutKind::of(volume).word().to_owned(),
        (_, "provisioning") => if volume.is_thick { "thick" } else { "thin" }.to_owned(),
        (_, "coding") => on_or_off(!volume.extra.stays_mirrored),
        (_, "project") => {
            let own = view.projects.iter().find(|own| Some(&own.name) == volume.project.as_ref());
            own.map_or(NO_PROJECT.to_owned(), |own| own.id.to_string())
        }
        ("set-access-limit", "access") => {
            access(if volume.is_read_only() { AccessMode::ReadOnly } else { AccessMode::ReadWrite }).to_owned()
        }
        ("set-access", "access") => access(mapping()?.access).to_owned(),
        ("limit", "iops") => mapping()?.limits.iops.to_string(),
        ("limit", "bandwidth") => exact_size(mapping()?.limits.bandwidth_bytes_per_s),
        _ => return None,
    })
}

fn of_pool(pool: &StoragePool, name: &str) -> Option<String> {
    Some(match name {
        "copies" => pool.copies.to_string(),
        "min-in-sync" => pool.min_isr.to_string(),
        "rebuild" => pool.rebuild_speed().word().to_owned(),
        "layout" => pool.layout.word().to_owned(),
        "media" => pool.media.word().to_owned(),
        "discard" => on_or_off(!pool.discard_off),
        "compress" => pool.compression.compress.word().to_owned(),
        "pack-after" => exact_span(pool.compression.pack_after_s),
        "erasure-coding" => pool.scheme().map_or("off".to_owned(), |scheme| scheme.to_string()),
        "code-after" => exact_span(pool.extra.coding.unwrap_or_default().code_after_s),
        "keep-for" => exact_span(pool.trash_keep_s()),
        _ => return None,
    })
}

fn of_policy(settings: &PolicySettings, name: &str) -> Option<String> {
    let calendar = &settings.calendar;
    Some(match name {
        "every" => exact_span(settings.every_s),
        "keep" => lines(&settings.keep),
        "at" => format!("{:02}:{:02}", settings.at_s / 3600, settings.at_s / 60 % 60),
        "store" => settings.store.clone()?,
        "label" => settings.label.clone().unwrap_or_default(),
        "on" => calendar.weekdays.names().join(","),
        "time-zone" => calendar.time_zone.clone().unwrap_or("UTC".to_owned()),
        "keep-daily" => calendar.keep[0].to_string(),
        "keep-weekly" => calendar.keep[1].to_string(),
        "keep-monthly" => calendar.keep[2].to_string(),
        "verify" => settings.store.as_ref().map(|_| settings.verification().word().to_owned())?,
        _ => return None,
    })
}

fn of_group(settings: &Settings, name: &str) -> Option<String> {
    Some(match name {
        "period" => exact_span(settings.period_s),
        "rpo" => exact_span(settings.rpo_s),
        "keep" => settings.keep.to_string(),
        "bandwidth" => exact_size(settings.bandwidth_bytes_per_s),
        "guard" => on_or_off(settings.has_guard),
        _ => return None,
    })
}

/// Differs when people have changed one of these objects in a way that matters to the verb.
pub fn fingerprint(view: &SystemView, verb: &Verb, targets: &[&str]) -> String {
    let of = |(id, name): links::Named<'_>| {
        let values =
            verb.arguments.iter().map(|argument| value(view, verb, argument.name, Some(id), &Typed::default()));
        let volume = view.volume(VolumeId(id)).map(|one| (one.size_bytes, &one.labels, one.is_read_only()));
        let mappings = view.mappings.iter().filter(|one| one.volume.0 == id && !one.revoked);
        let mappings = Vec::from_iter(mappings.map(|one| (one.sdc, one.access, one.limits)));
        let disk = view.devices.iter().find(|one| one.device.id.0 == id).map(|one| one.device.state);
        let server = view.sds.iter().find(|one| one.id.0 == id).map(|one| one.maintenance.is_some());
        format!("{:?}", (name, Vec::from_iter(values), volume, mappings, disk, server))
    };
    let noun = target(verb).map_or("", |argument| noun_of(verb, argument));
    let found = targets.iter().take(mdm_api::command::TRIED_MAX).filter_map(|text| links::find(view, noun, text));
    digest(&String::from_iter(found.map(of)))
}
