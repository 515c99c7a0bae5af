//! Buttons for the remedies of an alert. Each opens a form that is filled in. A remedy that loses data gets no button.

use maud::{Html, html};
use mdm_api::command::Alert;
use mdm_api::remedy::Remedy;
use mdm_api::verbs;

use crate::links;
use crate::seen::Seen;

/// The buttons that the user's role allows.
pub fn buttons(seen: &Seen<'_>, alert: &Alert) -> Html {
    let at = seen.view.alerts.iter().position(|other| other == alert);
    let forms = at.into_iter().flat_map(|at| seen.view.remedies(at)).filter_map(|remedy| form(*remedy));
    let allowed: Vec<Form> = forms.filter(|form| seen.may(form.verb.noun, form.verb.verb).is_some()).collect();
    html! { @if !allowed.is_empty() { p { @for form in allowed { a.button href=(form.address) { (form.label) } " " } } } }
}

struct Form {
    label: &'static str,
    verb: &'static verbs::Verb,
    address: String,
}

fn form(remedy: Remedy) -> Option<Form> {
    let (label, verb, options) = match remedy {
        Remedy::EndMaintenance { .. } | Remedy::EndTargetMaintenance { .. } | Remedy::EndZoneMaintenance { .. } => {
            ("End maintenance", "maintenance", "&end=true")
        }
        Remedy::ResumeRebuild { .. } => ("Resume the rebuild", "set", "&rebuild=gentle"),
        Remedy::CancelReplacement { .. } => ("Cancel the replacement", "keep", ""),
        Remedy::ReplaceDisk { .. } => ("Replace the disk", "replace", ""),
        Remedy::ClearError { .. } => ("Use the disk again", "clear-error", ""),
        _ => return None,
    };
    let (noun, id) = *remedy.parts().1.first()?;
    let verb = verbs::find(noun, verb)?;
    Some(Form { label, verb, address: links::form_for(verb, format!("{id:016x}")) + options })
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::{DeviceId, SdsId, SdtId, StoragePoolId};

    use super::*;

    #[test]
    fn every_command_has_a_button_unless_it_loses_data() {
        let device = DeviceId(7);
        for remedy in [
            Remedy::EndMaintenance { sds: SdsId(7) },
            Remedy::EndTargetMaintenance { sdt: SdtId(7) },
            Remedy::ResumeRebuild { pool: StoragePoolId(7) },
            Remedy::CancelReplacement { device },
            Remedy::ClearError { device },
        ] {
            let form = form(remedy).unwrap();
            for (name, _) in form_urlencoded::parse(form.address.split_once('?').unwrap().1.as_bytes()) {
                assert!(form.verb.arguments.iter().any(|argument| argument.name == name), "{}", form.address);
            }
        }
        assert!(form(Remedy::AcceptLoss { device }).is_none());
    }
}
