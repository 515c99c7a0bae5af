//! The login page, and where it returns the user to: a page, or a form that was submitted after the session had ended.

use maud::{Html, html};
use mdm_api::verbs::Verb;

use crate::form::Typed;
use crate::frame::{document, mark};
use crate::manual::ManualFile;
use crate::page::Page;
use crate::widgets::{Tone, notice};

/// Before the names of a form's fields, which may be called as those of the login.
const TYPED: &str = "typed-";

/// What was asked for without a session.
#[derive(Default)]
pub struct Wanted {
    /// Path and query below the console's own.
    to: String,
    /// What was typed into the form at that path, if it was sent.
    typed: Option<Typed>,
    /// The account of the last attempt.
    user: String,
}

impl Wanted {
    /// A form that was sent. Its passwords are not kept.
    pub fn form(verb: &Verb, typed: &Typed) -> Self {
        Self { to: format!("/do/{}/{}", verb.noun, verb.verb), typed: Some(typed.kept(verb)), user: String::new() }
    }

    /// What the address of the login page or its form says.
    pub fn read(login: &Typed) -> Self {
        let field = |(name, value): &(String, String)| Some((name.strip_prefix(TYPED)?.to_owned(), value.clone()));
        let typed = login.text("sent").map(|_| Typed(login.0.iter().filter_map(field).collect()));
        let text = |name| login.text(name).unwrap_or_default().to_owned();
        Self { to: text("to"), typed, user: text("user") }
    }

    /// The URL of the login page that then returns to the given page.
    pub fn login_for(path: &str, query: &str) -> String {
        if path.is_empty() {
            return "/console/login".to_owned();
        }
        let to = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
        format!("/console/login?{}", form_urlencoded::Serializer::new(String::new()).append_pair("to", &to).finish())
    }

    fn page(&self) -> Option<Page> {
        let (path, query) = self.to.split_once('?').unwrap_or((&self.to, ""));
        Page::of(path, query)
    }

    /// The form that was sent, and what was typed into it.
    pub fn sent(self) -> Result<(&'static Verb, Typed), Self> {
        match (self.page(), self.typed) {
            (Some(Page::Form { verb, .. }), Some(typed)) => Ok((verb, typed)),
            (_, typed) => Err(Self { to: self.to, typed, user: self.user }),
        }
    }

    /// The address of the page that was wanted; the console's own if there is none.
    pub fn address(&self) -> String {
        let exists = self.page().is_some() || ManualFile::at(&self.to).is_some();
        format!("/console{}", if exists { self.to.as_str() } else { "" })
    }

    fn fields(&self) -> Html {
        html! {
            @if !self.to.is_empty() { input type="hidden" name="to" value=(self.to); }
            @if let Some(typed) = &self.typed {
                input type="hidden" name="sent" value="true";
                @for (name, value) in &typed.0 { input type="hidden" name={ (TYPED) (name) } value=(value); }
            }
        }
    }
}

/// The login page. `why`: what was wrong with the last attempt.
pub fn login(why: Option<&str>, wanted: &Wanted) -> String {
    let body = html! {
        main #content {
            div.row { (mark()) h1 { "Ashlar" } }
            @if let Some(why) = why { (notice(Tone::Bad, &html! { (why) })) }
            @if wanted.typed.is_some() {
                p role="status" { "Your session has expired. Log in to continue: the form keeps what you typed, except passwords." }
            }
            form.form.panel method="post" action="/console/login" {
                (wanted.fields())
                div.field { label for="user" { "Account" } input #user name="user" value=(wanted.user) autocomplete="username" required autofocus[wanted.user.is_empty()]; }
                div.field {
                    label for="password" { "Password" }
                    input #password name="password" type="password" autocomplete="current-password" required autofocus[!wanted.user.is_empty()];
                }
                button.main { "Log in" }
            }
        }
    };
    document("Ashlar: log in", "alone", &body)
}

#[cfg(test)]
mod tests {
    use mdm_api::verbs;

    use super::*;
    use crate::form::typed;

    /// The login form of a page, sent as a browser would.
    fn send(page: &str) -> Typed {
        let value = |input: &str, name: &str| {
            let text = input.split_once(&format!("{name}=\""))?.1.split_once('"')?.0;
            Some(text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&"))
        };
        let inputs = page.split("<input ").skip(1).filter(|input| input.contains("hidden"));
        Typed(inputs.filter_map(|input| Some((value(input, "name")?, value(input, "value")?))).collect())
    }

    #[test]
    fn a_form_outlives_the_login_with_all_that_was_typed_but_passwords() {
        let verb = verbs::find("user", "add").unwrap();
        let sent = typed(b"name=%22eve%22+%3Cb%3E&role=monitor&password=s3cret-s3cret");
        let page = login(None, &Wanted::form(verb, &sent));
        assert!(!page.contains("s3cret"), "{page}");
        // A wrong password first.
        let page = login(Some("wrong"), &Wanted::read(&send(&page)));
        let Ok((again, kept)) = Wanted::read(&send(&page)).sent() else { panic!("{page}") };
        assert_eq!((again.noun, again.verb), ("user", "add"));
        assert_eq!((kept.text("name"), kept.text("role"), kept.0.len()), (Some("\"eve\" <b>"), Some("monitor"), 2));
    }

    #[test]
    fn a_login_leads_to_the_page_that_was_wanted_and_never_out_of_the_console() {
        let address = Wanted::login_for("/list/volume", "find=a%26b&page=2");
        let wanted = Wanted::read(&typed(address.split_once('?').unwrap().1.as_bytes()));
        let Err(wanted) = wanted.sent() else { panic!("nothing was sent") };
        assert_eq!(wanted.address(), "/console/list/volume?find=a%26b&page=2");
        for to in ["", "//evil.example", "https://evil.example", ".evil.example", "/logout"] {
            assert_eq!(Wanted { to: to.to_owned(), ..Wanted::default() }.address(), "/console", "{to}");
        }
    }
}
