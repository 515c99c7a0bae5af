//! How texts name objects.

use mdm_api::model::Sdc;

/// Objects that one text names.
pub(crate) const NAMED_MAX: usize = 4;

/// `a, b and 3 more`.
pub(crate) fn named(names: impl IntoIterator<Item = impl Into<String>>) -> String {
    let mut names = names.into_iter();
    let shown = names.by_ref().take(NAMED_MAX).map(Into::into).collect::<Vec<String>>().join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

pub(crate) fn client_name(sdc: &Sdc) -> String {
    sdc.name.clone().unwrap_or_else(|| sdc.id.to_string())
}
