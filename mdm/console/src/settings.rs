//! What is set up once, and actions that are rare or dangerous.

use maud::html;
use mdm_api::verbs;

use crate::frame::Content;
use crate::seen::Seen;
use crate::widgets::{actions, button, fact, plain_panel};
use crate::{links, words};

const LISTS: [(&str, &str); 6] = [
    ("user", "Who may log in, and with which role."),
    ("project", "Sets of volumes with a quota. An account can be limited to one."),
    ("join-token", "With a token, a new server or client joins the system."),
    ("protection-domain", "Groups of servers. Copies of data never leave their domain."),
    ("audit", "Who has changed what, and when."),
    ("fault-set", "Servers that fail together, such as a rack. Each holds one copy at most."),
];

pub fn content(seen: &Seen<'_>) -> Content {
    let lists = html! {
        ul.actions {
            @for (noun, about) in LISTS.into_iter().filter(|(noun, _)| seen.may(noun, "list").is_some()) {
                li { div { h3 { a href=(links::list(noun)) { (words::several(noun)) } } p.quiet { (about) } } }
            }
        }
    };
    let password = seen.account.id.zip(verbs::find("user", "set-password"));
    let account = html! {
        dl.facts {
            (fact("Name", &seen.account.name))
            (fact("Role", format!("{:?}", seen.role)))
            @if let Some(project) = &seen.view.scope { (fact("Project", project)) }
        }
        @if let Some((id, verb)) = password { p { (button(verb, &links::form_for(verb, id), "")) } }
    };
    let certificates = html! {
        dl.facts {
            (fact("Daemons", "Servers, clients and managers renew their certificates automatically."))
            (fact("This page", html! {
                "If your browser warns about it, " a href="/api/authority.pem" download { "download the authority's certificate" }
                " and import it."
            }))
        }
    };
    let rare =
        ["rename", "rotate-authority", "drop-former-authority"].into_iter().filter_map(|verb| seen.may("system", verb));
    let rare: Vec<_> = rare.map(|verb| (verb, links::form(verb))).collect();
    let rare = html! { @if !rare.is_empty() { (plain_panel("Rare actions", &actions(seen, rare))) } };
    Content::new(
        "Settings",
        vec![
            plain_panel("Your account", &account),
            plain_panel("Access and layout", &lists),
            plain_panel("Certificates", &certificates),
            rare,
        ],
    )
}
