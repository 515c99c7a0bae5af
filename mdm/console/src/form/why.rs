//! Why a form is shown again.

use mdm_api::error::{CommandError, ErrorCode as E};
use mdm_api::verbs::{Argument, Kind, Verb};

use crate::widgets::Tone;

/// What is known of a form's effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    None,
    /// Somebody else got in the way after so many of its objects were changed.
    Partial(usize),
    /// The answer was lost.
    Unknown,
}

/// Why a form is shown again.
#[derive(Clone)]
pub struct Why {
    pub(crate) text: String,
    /// The field that is wrong.
    pub(crate) field: Option<&'static str>,
    effect: Effect,
}

impl Why {
    /// It is about no field.
    pub fn general(text: &str) -> Self {
        Self { text: text.to_owned(), field: None, effect: Effect::None }
    }

    pub(crate) fn of_field(name: &'static str, text: &str) -> Self {
        Self { field: Some(name), ..Self::general(text) }
    }

    /// No manager has answered a command that was sent.
    pub fn unanswered(text: &str) -> Self {
        let text = format!("Reason: {text}. You can send the form again: it takes effect only once.");
        Self { effect: Effect::Unknown, ..Self::general(&text) }
    }

    /// The system's refusal, after `done` objects were changed.
    pub fn refused(verb: &Verb, error: &CommandError, done: usize) -> Self {
        let is = |codes: &[E]| codes.contains(&error.code);
        let is_meant = |argument: &&Argument| match (argument.kind, argument.name) {
            _ if argument.positional => false,
            (Kind::Name, "name" | "new-name" | "keep-as") => {
                is(&[E::NameInUse, E::VolumeNameInUse, E::NameInvalid, E::NameTooLong])
            }
            (Kind::Size, "size") => is(&[E::VolumeTooLarge, E::SizeIllegal, E::SizeCanOnlyGrow]),
            (Kind::Path, _) => is(&[E::DeviceUnusable]),
            (Kind::Object, "sdc") => is(&[E::SdcNotFound, E::AlreadyMapped]),
            (Kind::Object, "storage-pool") => is(&[E::StoragePoolNotFound, E::TooFewFaultUnits]),
            _ => false,
        };
        Self {
            // It can begin with a name, so it gets no capital letter.
            text: format!("{}.", error.to_string().trim_end_matches('.')),
            field: verb.arguments.iter().find(is_meant).map(|argument| argument.name),
            effect: if done == 0 { Effect::None } else { Effect::Partial(done) },
        }
    }

    pub(crate) fn tone(&self) -> Tone {
        if self.effect == Effect::Unknown { Tone::Weak } else { Tone::Bad }
    }

    pub(crate) fn outcome(&self) -> String {
        match self.effect {
            Effect::None => "This was not done.".to_owned(),
            Effect::Partial(done) => {
                format!("This was done for {done} of the objects, and not for those that are named below.")
            }
            Effect::Unknown => "It is not known whether this was done.".to_owned(),
        }
    }
}
