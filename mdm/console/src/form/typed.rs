//! What was typed into a form: its values, its mistakes, the calls that it makes, and the page that follows it.

use mdm_api::command::{AdminCommand, CommandAnswer, SystemView, TRIED_MAX};
use mdm_api::error::CommandError;
use mdm_api::verbs::{Argument, Call, Kind, Values, Verb, parse_rate, parse_size, parse_span};

use super::{Why, noun_of, present, target};
use crate::{links, words};

/// A random number, by which a form that is sent twice is known.
pub const ONCE: &str = "once";
/// The [fingerprint](present::fingerprint) of the objects that the form names.
pub const SEEN: &str = "seen";
/// The user has read what is lost.
pub const CONFIRMED: &str = "confirmed";
/// Before the name of a field: the value that the object had when the form was shown.
pub const WAS: &str = "was-";

/// A form as it came back: fields and their texts.
#[derive(Clone, Default)]
pub struct Typed(pub Vec<(String, String)>);

/// Reads the body of a form.
pub fn typed(body: &[u8]) -> Typed {
    Typed(form_urlencoded::parse(body).into_owned().collect())
}

/// A number, a size or a span, so that texts can be compared.
fn amount(kind: Kind, text: &str) -> Option<u64> {
    match kind {
        Kind::Size => parse_size(text).ok(),
        Kind::Rate => parse_rate(text).ok(),
        Kind::Span => parse_span(text).ok(),
        Kind::Number { .. } => text.parse().ok(),
        _ => None,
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

    /// True if the field is filled in, or ticked.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.text(name).is_some_and(|text| !["", "false"].contains(&text.trim()))
    }

    /// False for what only a link has filled in.
    pub(crate) fn was_shown(&self) -> bool {
        self.text(ONCE).is_some()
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
    fn each(&self, verb: &Verb) -> Vec<Self> {
        match &self.targets(verb)[..] {
            all @ [_, _, ..] if target(verb).is_some_and(|argument| !argument.repeated) => {
                all.iter().map(|one| self.with_targets(verb, &[one])).collect()
            }
            all => vec![self.with_targets(verb, all)],
        }
    }

    /// The form with only the objects of these calls.
    pub fn only(&self, verb: &Verb, is_kept: impl Fn(usize) -> bool) -> Self {
        let each = self.each(verb);
        let kept = each.iter().enumerate().filter(|(at, _)| is_kept(*at)).flat_map(|(_, one)| one.targets(verb));
        self.with_targets(verb, &Vec::from_iter(kept))
    }

    /// The fields of these arguments, with their units and their former values.
    pub(crate) fn of_fields<'a>(&'a self, arguments: &'a [&Argument]) -> impl Iterator<Item = (&'a str, &'a str)> {
        let is_meant =
            |key: &str| arguments.iter().any(|own| own.name == key.trim_start_matches(WAS).trim_end_matches("-unit"));
        self.0.iter().filter(move |(key, _)| is_meant(key)).map(|(key, text)| (key.as_str(), text.as_str()))
    }

    /// What a form keeps while its user logs in again. Passwords are no arguments of its verb.
    pub(crate) fn kept(&self, verb: &Verb) -> Self {
        let (arguments, marks) = (Vec::from_iter(verb.arguments), [ONCE, SEEN].map(|key| Some((key, self.text(key)?))));
        let all = self.of_fields(&arguments).chain(marks.into_iter().flatten());
        Self(all.map(|(key, text)| (key.to_owned(), text.to_owned())).collect())
    }

    /// What stands in an argument's field, as `scli` would take it.
    pub(crate) fn lines(&self, argument: &Argument) -> Vec<String> {
        let texts = self
            .texts(argument.name)
            .flat_map(|text| if argument.repeated { text.lines().collect() } else { vec![text] });
        let unit =
            self.text(&format!("{}-unit", argument.name)).filter(|_| matches!(argument.kind, Kind::Size | Kind::Rate));
        texts.map(str::trim).filter(|text| !text.is_empty()).map(|text| with_unit(text, unit)).collect()
    }

    fn former(&self, argument: &Argument) -> Option<Vec<&str>> {
        Some(self.text(&format!("{WAS}{}", argument.name))?.lines().collect())
    }

    /// True if the field still has the value that the object had.
    pub(crate) fn is_unchanged(&self, argument: &Argument) -> bool {
        let is_same = |(now, was): (&String, &&str)| {
            now == was || amount(argument.kind, now).is_some_and(|own| Some(own) == amount(argument.kind, was))
        };
        let now = self.lines(argument);
        self.former(argument).is_some_and(|was| was.len() == now.len() && now.iter().zip(&was).all(is_same))
    }

    /// What was given for an argument. What was left blank or as it was is not given.
    pub(crate) fn given(&self, argument: &Argument) -> Vec<String> {
        match self.lines(argument) {
            _ if !argument.required && self.is_unchanged(argument) => Vec::new(),
            lines if lines.is_empty() && self.former(argument).is_some() => {
                Vec::from_iter(when_emptied(argument).map(str::to_owned))
            }
            lines => lines,
        }
    }

    /// The values of a verb's arguments, checked.
    pub(crate) fn values(&self, verb: &Verb) -> Result<Values, CommandError> {
        let mut values = Values::default();
        for argument in verb.arguments {
            let is_implied = match argument.name {
                "yes" => true,
                "no-label" => self.is_set("was-label") && !self.is_set("label"),
                _ => false,
            };
            let texts = if is_implied { vec!["true".to_owned()] } else { self.given(argument) };
            texts.into_iter().for_each(|text| values.set(argument.name, text));
        }
        values.check(verb)?;
        Ok(values)
    }

    /// What the form asks of the system: one call for each object, or one for all.
    pub fn calls(&self, verb: &Verb, view: &SystemView) -> Result<Vec<Call>, CommandError> {
        let mut calls =
            self.each(verb).iter().map(|one| (verb.make)(&one.values(verb)?)).collect::<Result<Vec<_>, _>>()?;
        // The names of snapshots end in their volumes as these were given, and a form gives ids.
        if let [Call::Change(AdminCommand::AddSnapshots { snapshots, .. })] = &mut calls[..] {
            for own in snapshots {
                let found = own.name.strip_suffix(&own.volume.0).zip(links::find(view, "volume", &own.volume.0));
                own.name = found.map_or(own.name.clone(), |(start, (_, name))| format!("{start}{name}"));
            }
        }
        Ok(calls)
    }

    /// True if this argument's value loses data or protection.
    pub(crate) fn loses_by(&self, verb: &Verb, argument: &Argument) -> bool {
        let (now, is_new) = (self.given(argument), verb.verb == "add" && verb.noun != "snapshot");
        let is_lower = |was: Vec<&str>| {
            was.iter()
                .enumerate()
                .any(|(at, was)| now.get(at).and_then(|own| amount(argument.kind, own)) < amount(argument.kind, was))
        };
        !now.is_empty()
            && match argument.name {
                "erase" | "replace" | "force" | "remove-snapshots" | "drop-cuts" | "at-once" | "allow-multiple"
                | "new-store" => self.is_set(argument.name),
                "end" => verb.verb == "test",
                "copies" | "min-in-sync" => !is_new,
                "keep" | "keep-daily" | "keep-weekly" | "keep-monthly" | "keep-for" => {
                    !is_new && self.former(argument).is_none_or(is_lower)
                }
                _ => false,
            }
    }

    /// True if the user must see what these values do before they are sent.
    pub(crate) fn needs_confirmation(&self, verb: &Verb) -> bool {
        words::is_destructive(verb) || verb.arguments.iter().any(|argument| self.loses_by(verb, argument))
    }

    /// True if that has yet to happen.
    pub fn awaits_confirmation(&self, verb: &Verb) -> bool {
        self.needs_confirmation(verb) && !self.is_set(CONFIRMED)
    }

    /// The same for a form that an account sends again, and for no other. `None` if it was not sent from a page.
    pub fn identity(&self, verb: &Verb, account: &str) -> Option<u128> {
        let fields = Vec::from_iter(self.0.iter().filter(|(key, _)| key != SEEN));
        // The random number is never stored, so the result tells nothing of a password.
        let digest = blake3::hash(format!("{:?}", (account, verb.noun, verb.verb, fields)).as_bytes());
        digest.as_bytes().first_chunk().map(|bytes| u128::from_le_bytes(*bytes)).filter(|_| self.is_set(ONCE))
    }

    /// The first field whose text cannot be right, or that nothing was changed.
    pub fn mistake(&self, verb: &'static Verb) -> Option<Why> {
        if self.targets(verb).len() > TRIED_MAX {
            return Some(Why::general(&format!("Select {TRIED_MAX} objects at most.")));
        }
        let first = self.each(verb).into_iter().next()?;
        let wrong = verb
            .arguments
            .iter()
            .find_map(|argument| Some(Why::of_field(argument.name, &first.mistake_in(verb, argument)?)));
        let mut settings = verb.arguments.iter().filter(|argument| self.former(argument).is_some()).peekable();
        let is_same = settings.peek().is_some() && settings.all(|argument| self.is_unchanged(argument));
        wrong.or(is_same.then(|| Why::general("The form has the present values, so there is nothing to change.")))
    }

    fn mistake_in(&self, verb: &Verb, argument: &'static Argument) -> Option<String> {
        let (name, now) = (argument.name, self.lines(argument));
        if now.is_empty() {
            let had_value = name != "label"
                && when_emptied(argument).is_none()
                && self.former(argument).is_some_and(|was| !was.is_empty());
            return (argument.required || had_value).then(|| "This needs a value.".to_owned());
        }
        let error = self.values(&Verb { arguments: std::slice::from_ref(argument), ..*verb }).err()?;
        let message = match error.message.strip_prefix(&format!("--{name} ")) {
            Some(value) if now.iter().any(|own| own == value) => format!("\u{201c}{value}\u{201d} is not valid"),
            _ => error.message.clone(),
        };
        Some(format!("{}.", CommandError { message, ..error }.to_string().trim_end_matches('.')))
    }

    /// Objects to the form if somebody else has changed its objects since it was shown.
    pub fn objection(&self, verb: &Verb, view: &SystemView) -> Option<Why> {
        let targets = self.targets(verb);
        if self.text(SEEN)? == present::fingerprint(view, verb, &targets) {
            return None;
        }
        let id =
            targets.first().and_then(|text| links::find(view, noun_of(verb, target(verb)?), text)).map(|(id, _)| id);
        let change = |argument: &Argument| {
            let now = present::value(view, verb, argument.name, id, self)?;
            (!now.lines().eq(self.former(argument)?))
                .then(|| format!(" --{} is now {}.", argument.name, now.replace('\n', ", ")))
        };
        let changes = String::from_iter(verb.arguments.iter().filter_map(change));
        Some(Why::general(&format!(
            "Somebody else has changed it since you opened this form.{changes} Check it, then send the form again."
        )))
    }

    /// The page to show afterwards, below the console's own path.
    pub fn leads_to(&self, verb: &Verb, answer: &CommandAnswer) -> String {
        let is_told = |own: &&Argument| {
            (own.kind == Kind::Flag || verb.verb == "estimate" && !own.positional) && self.is_set(own.name)
        };
        let told = verb
            .arguments
            .iter()
            .filter(is_told)
            .filter_map(|own| Some((format!("with-{}", own.name), self.text(own.name)?.to_owned())));
        let done = links::query([("done".to_owned(), format!("{}.{}", verb.noun, verb.verb))].into_iter().chain(told));
        let made = match answer {
            CommandAnswer::Object { id }
                if matches!((verb.noun, verb.verb), ("volume", "move" | "flatten" | "backup") | ("backup", _)) =>
            {
                return format!("/show/job/{id:016x}?{done}");
            }
            CommandAnswer::Object { id }
                if verb.verb == "add" && verb.noun != "user" || (verb.noun, verb.verb) == ("zone", "set") =>
            {
                Some(*id)
            }
            CommandAnswer::Volume { id, .. } => Some(id.0),
            CommandAnswer::DeviceRecorded { id, .. } => Some(id.0),
            CommandAnswer::Snapshots { volumes, .. } if verb.verb == "clone" => volumes.first().map(|id| id.0),
            _ => None,
        };
        let targets = self.targets(verb);
        let has_page = !matches!(verb.verb, "remove" | "empty" | "leave" | "free-orphan");
        let stays = targets.first().filter(|_| has_page).and_then(|id| links::id_of(id));
        let noun = if matches!(verb.noun, "snapshot" | "trash") { "volume" } else { verb.noun };
        let page = match made.or(stays).filter(|_| targets.len() <= 1) {
            Some(id) => format!("/show/{noun}/{id:016x}"),
            None => home(verb),
        };
        format!("{page}?{done}")
    }
}

/// What a setting of a schedule goes back to if the user empties its field.
fn when_emptied(argument: &Argument) -> Option<&'static str> {
    match (argument.kind, argument.name) {
        (Kind::Weekdays, _) => Some("all"),
        (Kind::TimeZone, _) => Some("UTC"),
        (Kind::TimeOfDay, _) => Some("00:00"),
        (_, "keep-daily" | "keep-weekly" | "keep-monthly") => Some("0"),
        _ => None,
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
        (Ok(_), Some(_)) if !text.contains(['.', ',']) => format!("{text}{unit}"),
        (Ok(number), Some(shift)) if is_plain => {
            present::exact_size(((number * 1024_f64.powi(shift as i32)).ceil() as u64).saturating_mul(1024))
        }
        _ => format!("{text} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::verbs;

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
    fn an_emptied_field_of_a_schedule_goes_back_to_its_default() {
        let verb = verbs::find("policy", "set").unwrap();
        let sent =
            typed(b"policy=p&on=&was-on=mon&time-zone=&was-time-zone=Europe/Berlin&keep-daily=&was-keep-daily=7");
        assert!(sent.mistake(verb).is_none());
        let values = sent.values(verb).unwrap();
        assert_eq!(["on", "time-zone", "keep-daily"].map(|name| values.text(name)), ["all", "UTC", "0"]);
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
    fn several_objects_get_a_call_each_and_those_that_are_left_come_back() {
        let (remove, sent) = (verbs::find("volume", "remove").unwrap(), typed(b"volume=a&volume=b&volume=c"));
        assert!(sent.mistake(remove).is_none());
        assert_eq!(
            sent.each(remove).iter().map(|one| one.targets(remove).concat()).collect::<Vec<_>>(),
            ["a", "b", "c"]
        );
        assert_eq!(sent.only(remove, |at| at > 0).targets(remove), ["b", "c"]);
        assert_eq!(sent.each(verbs::find("snapshot", "add").unwrap()).len(), 1, "they are taken at one moment");
    }

    #[test]
    fn a_form_sends_only_what_was_changed() {
        let (set, view) = (verbs::find("storage-pool", "set").unwrap(), crate::testing::system());
        let form =
            |more: &str| typed(format!("storage-pool=p&was-copies=2&copies=2&was-code-after=3d&{more}").as_bytes());
        assert!(form("code-after=72h").mistake(set).is_some_and(|why| why.text.contains("nothing to change")));
        assert_eq!(form("code-after=").mistake(set).and_then(|why| why.field), Some("code-after"));
        assert!(matches!(
            form("code-after=1d").calls(set, &view).unwrap()[..],
            [Call::Change(AdminCommand::Coding(_))]
        ));
    }

    #[test]
    fn a_value_that_loses_something_is_confirmed_first() {
        for (noun, verb, sent, is_confirmed_first) in [
            ("device", "add", "path=/dev/sdb", false),
            ("device", "add", "path=/dev/sdb&erase=true", true),
            ("device", "add", "path=/dev/sdb&erase=true&confirmed=true", false),
            ("policy", "add", "keep=3", false),
            ("policy", "set", "was-keep=7&keep=9", false),
            ("policy", "set", "was-keep=7&keep=3", true),
            ("policy", "set", "was-keep=7%0A4&keep=7", true),
            ("storage-pool", "set-trash", "was-keep-for=1d&keep-for=1h", true),
            ("volume", "remove", "trash=true", true),
        ] {
            assert_eq!(
                typed(sent.as_bytes()).awaits_confirmation(verbs::find(noun, verb).unwrap()),
                is_confirmed_first,
                "{sent}"
            );
        }
    }

    #[test]
    fn a_form_is_the_same_only_with_the_same_account_and_values() {
        let identity =
            |account, sent: &str| typed(sent.as_bytes()).identity(verbs::find("volume", "add").unwrap(), account);
        let first = identity("ann", "once=1&name=a&seen=x");
        assert!(
            first.is_some() && first == identity("ann", "once=1&name=a&seen=y") && identity("ann", "name=a").is_none()
        );
        assert!(
            ![identity("bob", "once=1&name=a"), identity("ann", "once=1&name=b"), identity("ann", "once=2&name=a")]
                .contains(&first)
        );
    }
}
