//! What was typed into a form: its values, its mistakes, and the page that follows it.

use mdm_api::command::{CommandAnswer, SystemView};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::verbs::{Argument, Kind, Values, Verb};

use super::{noun_of, target};
use crate::links;
use crate::seen::digest;
use crate::words::sentence;

/// Objects that one form may act on.
const TARGETS_MAX: usize = 200;

/// A form as it came back: fields and their texts.
#[derive(Clone, Default)]
pub struct Typed(pub Vec<(String, String)>);

/// Reads the body of a form.
pub fn typed(body: &[u8]) -> Typed {
    Typed(form_urlencoded::parse(body).into_owned().collect())
}

/// Why a form is shown again.
pub struct Why {
    pub(crate) text: String,
    /// The field that is wrong.
    pub(crate) field: Option<&'static str>,
    /// For how many of its objects it was carried out before.
    done: usize,
}

impl Why {
    /// It is about no field.
    pub fn general(text: &str) -> Self {
        Self { text: text.to_owned(), field: None, done: 0 }
    }

    /// The system's refusal, by its number, after `done` objects were changed.
    pub fn refused(verb: &Verb, code: u32, text: &str, done: usize) -> Self {
        use ErrorCode as E;
        let is = |codes: &[E]| codes.iter().any(|one| one.number() == code);
        let is_meant = |argument: &&Argument| match (argument.kind, argument.name) {
            (Kind::Name, _) => is(&[E::NameInUse, E::VolumeNameInUse, E::NameInvalid, E::NameTooLong]),
            (Kind::Size, "size") => is(&[E::VolumeTooLarge, E::SizeIllegal, E::SizeCanOnlyGrow]),
            (Kind::Path, _) => is(&[E::DeviceUnusable]),
            (Kind::Object, "sdc") => !argument.positional && is(&[E::SdcNotFound, E::AlreadyMapped, E::NotMapped]),
            (Kind::Object, "storage-pool") => {
                !argument.positional && is(&[E::StoragePoolNotFound, E::TooFewFaultUnits])
            }
            _ => false,
        };
        Self { text: sentence(text), field: verb.arguments.iter().find(is_meant).map(|argument| argument.name), done }
    }

    pub(crate) fn outcome(&self) -> String {
        match self.done {
            0 => "This was not done.".to_owned(),
            done => format!("This was done for {done} of the objects, and not for those that are named below."),
        }
    }
}

impl Typed {
    /// A field's text.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// The texts of all fields with this name.
    pub fn texts<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// The objects that a verb is to act on: named by its argument, or selected in a list.
    pub(crate) fn targets(&self, verb: &Verb) -> Vec<&str> {
        let texts =
            target(verb).into_iter().flat_map(|argument| self.texts(argument.name).chain(self.texts("selected")));
        texts.flat_map(str::lines).map(str::trim).filter(|text| !text.is_empty()).collect()
    }

    fn with_targets(&self, verb: &Verb, targets: &[&str]) -> Self {
        let Some(name) = target(verb).map(|argument| argument.name) else { return self.clone() };
        let others = self.0.iter().filter(|(key, _)| key != name && key != "selected").cloned();
        Self(others.chain(targets.iter().map(|id| (name.to_owned(), (*id).to_owned()))).collect())
    }

    /// One form for each object, unless the verb takes several at once.
    pub fn each(&self, verb: &Verb) -> Vec<Self> {
        match &self.targets(verb)[..] {
            all @ [_, _, ..] if target(verb).is_some_and(|argument| !argument.repeated) => {
                all.iter().map(|one| self.with_targets(verb, &[one])).collect()
            }
            _ => vec![self.clone()],
        }
    }

    /// The form without its first `done` objects.
    pub fn without_first(&self, verb: &Verb, done: usize) -> Self {
        self.with_targets(verb, self.targets(verb).get(done..).unwrap_or_default())
    }

    /// What was given for an argument. What was left blank was not given.
    fn given(&self, argument: &Argument) -> Vec<String> {
        let texts = self
            .texts(argument.name)
            .flat_map(|text| if argument.repeated { text.lines().collect() } else { vec![text] });
        let unit =
            self.text(&format!("{}-unit", argument.name)).filter(|_| matches!(argument.kind, Kind::Size | Kind::Rate));
        texts.map(str::trim).filter(|text| !text.is_empty()).map(|text| with_unit(text, unit)).collect()
    }

    /// The values of a verb's arguments, checked.
    pub fn values(&self, verb: &Verb) -> Result<Values, CommandError> {
        let mut values = Values::default();
        for argument in verb.arguments {
            self.given(argument).into_iter().for_each(|text| values.set(argument.name, text));
        }
        values.check(verb)?;
        Ok(values)
    }

    /// The first field whose text cannot be right.
    pub fn mistake(&self, verb: &'static Verb) -> Option<Why> {
        if self.targets(verb).len() > TARGETS_MAX {
            return Some(Why::general(&format!("Select {TARGETS_MAX} objects at most.")));
        }
        let first = self.each(verb).into_iter().next()?;
        verb.arguments.iter().find_map(|argument| {
            let error = first.values(&Verb { arguments: std::slice::from_ref(argument), ..*verb }).err()?;
            let text = error
                .to_string()
                .replace(&format!("--{} ", argument.name), if error.message.contains(" is ") { "This " } else { "" });
            Some(Why { text: sentence(&text), field: Some(argument.name), done: 0 })
        })
    }

    /// Objects to the form if somebody else has changed its objects since it was shown.
    pub fn objection(&self, verb: &Verb, view: &SystemView) -> Option<Why> {
        let now = fingerprint(view, noun_of(verb, target(verb)?), &self.targets(verb));
        let text = "Somebody else has changed it since you opened this form. Check it, then send the form again.";
        (self.text("seen")? != now).then(|| Why::general(text))
    }

    /// The page to show afterwards, below the console's own path.
    pub fn leads_to(&self, verb: &Verb, answer: &CommandAnswer) -> String {
        let made = match answer {
            CommandAnswer::Object { id }
                if matches!((verb.noun, verb.verb), ("volume", "move" | "flatten" | "backup") | ("backup", _)) =>
            {
                return format!("/show/job/{id:016x}?done={}.{}", verb.noun, verb.verb);
            }
            CommandAnswer::Object { id } if verb.verb == "add" && verb.noun != "user" => Some(*id),
            CommandAnswer::Volume { id, .. } => Some(id.0),
            CommandAnswer::DeviceRecorded { id, .. } => Some(id.0),
            CommandAnswer::Snapshots { volumes, .. } if verb.verb == "clone" => volumes.first().map(|id| id.0),
            _ => None,
        };
        let targets = self.targets(verb);
        let stays = targets
            .first()
            .filter(|id| !matches!(verb.verb, "remove" | "empty") && id.len() == 16)
            .and_then(|id| u64::from_str_radix(id, 16).ok());
        let noun = if matches!(verb.noun, "snapshot" | "trash") { "volume" } else { verb.noun };
        let page = match made.or(stays).filter(|_| targets.len() <= 1) {
            Some(id) => format!("/show/{noun}/{id:016x}"),
            None => home(verb),
        };
        format!("{page}?done={}.{}", verb.noun, verb.verb)
    }
}

/// The page from which a verb is reached, below the console's own path.
pub fn home(verb: &Verb) -> String {
    match verb.noun {
        "system" => "/settings".to_owned(),
        "can" => "/storage".to_owned(),
        noun => format!("/list/{noun}"),
    }
}

/// A size as `scli` takes it, from a number such as `1.5` or `1,5` and a unit. A text that has its own unit stays.
fn with_unit(text: &str, unit: Option<&str>) -> String {
    let (Some(unit), true) = (unit, text.bytes().all(|byte| byte.is_ascii_digit() || b".,".contains(&byte))) else {
        return text.to_owned();
    };
    let shift = ["KiB", "MiB", "GiB", "TiB"].iter().position(|known| *known == unit);
    // "1,000" is a thousand in some countries and one in others.
    let is_plain = text.split_once(['.', ',']).is_none_or(|(_, fraction)| fraction.len() != 3);
    match (text.replace(',', ".").parse::<f64>(), shift) {
        (Ok(number), Some(shift)) if is_plain => format!("{}KiB", (number * 1024_f64.powi(shift as i32)).ceil()),
        _ => format!("{text} {unit}"),
    }
}

/// Differs when people have changed one of these objects.
pub fn fingerprint(view: &SystemView, noun: &str, targets: &[&str]) -> String {
    let of = |(id, name): (u64, &str)| {
        let volume =
            view.volumes.iter().find(|one| one.id.0 == id).map(|one| (one.size_bytes, &one.labels, one.is_read_only()));
        let mappings = view.mappings.iter().filter(|one| one.volume.0 == id && !one.revoked);
        let mappings: Vec<_> = mappings.map(|one| (one.sdc, one.access, one.limits)).collect();
        let pool = view
            .storage_pools
            .iter()
            .find(|one| one.pool.id.0 == id)
            .map(|one| (one.pool.copies, one.pool.min_isr, one.pool.speed));
        let disk = view.devices.iter().find(|one| one.device.id.0 == id).map(|one| one.device.state);
        let server = view.sds.iter().find(|one| one.id.0 == id).map(|one| one.maintenance.is_some());
        let domain = view.protection_domains.iter().find(|one| one.id.0 == id).map(|one| one.transport);
        format!("{:?}", (name, volume, mappings, pool, disk, server, domain))
    };
    digest(&targets.iter().take(TARGETS_MAX).filter_map(|id| links::find(view, noun, id)).map(of).collect::<String>())
}

#[cfg(test)]
mod tests {
    use mdm_api::verbs::{self, parse_size};

    use super::*;

    #[test]
    fn a_form_is_read_into_the_values_of_its_verb() {
        let verb = verbs::find("volume", "add").unwrap();
        let values = typed(b"name=+d%C3%A4ta+&size=8GiB&storage-pool=").values(verb).unwrap();
        assert_eq!((values.text("name"), values.text_opt("storage-pool")), ("däta".to_owned(), None));
        let snapshot = verbs::find("snapshot", "add").unwrap();
        assert_eq!(typed(b"volume=a%0D%0Ab%0D%0A&volume=c").values(snapshot).unwrap().texts("volume"), ["a", "b", "c"]);
        assert_eq!(typed(b"name=x").mistake(verb).and_then(|why| why.field), Some("size"));
    }

    #[test]
    fn sizes_are_read_as_people_write_them_or_refused() {
        let size = |text, unit| parse_size(&with_unit(text, Some(unit))).ok();
        assert_eq!(
            [size("1.5", "TiB"), size("1,5", "GiB"), size("64 MiB", "TiB")],
            [Some(3 << 39), Some(3 << 29), Some(64 << 20)]
        );
        assert_eq!([size("1,000", "GiB"), size("1.2.3", "GiB"), size("lots", "GiB"), size("2", "bits")], [None; 4]);
    }

    #[test]
    fn several_objects_are_changed_one_by_one_and_those_that_are_left_come_back() {
        let (remove, sent) = (verbs::find("volume", "remove").unwrap(), typed(b"volume=a&volume=b&volume=c"));
        assert!(sent.mistake(remove).is_none());
        assert_eq!(
            sent.each(remove).iter().map(|one| one.targets(remove).concat()).collect::<Vec<_>>(),
            ["a", "b", "c"]
        );
        assert_eq!(sent.without_first(remove, 1).targets(remove), ["b", "c"]);
        assert_eq!(sent.each(verbs::find("snapshot", "add").unwrap()).len(), 1, "they are taken at one moment");
    }
}
