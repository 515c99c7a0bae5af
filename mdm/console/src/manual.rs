//! The manual in the console: links to it, and the addresses of its files. The package `ashlar-doc` has the files.

use maud::{Html, html};

/// Where the book is, below the console's own path.
const ROOT: &str = "/manual/";
/// The kinds of files that the book has.
const KINDS: [(&str, &str); 6] = [
    ("html", "text/html;charset=UTF-8"),
    ("css", "text/css;charset=UTF-8"),
    ("js", "text/javascript;charset=UTF-8"),
    ("svg", "image/svg+xml"),
    ("txt", "text/plain;charset=UTF-8"),
    ("png", "image/png"),
];

/// A file of the book that a browser may ask for. Its path never leaves the book's folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ManualFile<'a> {
    path: &'a str,
    media_type: &'static str,
}

impl<'a> ManualFile<'a> {
    /// The path of the first page, below the console's own.
    pub const FIRST_PAGE: &'static str = "/manual/index.html";

    /// The file at this path below the console's own, if the book can have one there.
    pub fn at(path: &'a str) -> Option<Self> {
        let path = path.strip_prefix(ROOT)?;
        let is_plain = |name: &str| {
            name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        };
        let (_, extension) = path.rsplit_once('.')?;
        let (_, media_type) = KINDS.into_iter().find(|(known, _)| *known == extension)?;
        path.split('/').all(is_plain).then_some(Self { path, media_type })
    }

    /// Relative to the book's folder.
    pub fn path(&self) -> &'a str {
        self.path
    }

    pub fn media_type(&self) -> &'static str {
        self.media_type
    }
}

/// The link to the first page.
pub fn first_page() -> Html {
    html! { a href={ "/console" (ManualFile::FIRST_PAGE) } { "Manual" } }
}

/// A link to a page of it.
pub fn page(path: &str, text: &str) -> Html {
    html! { a href={ "/console" (ROOT) (path) } { (text) } }
}

/// The link to the entry of an alert in docs/reference/alerts.md. `tests/tidy` checks that each code has a heading there.
pub fn alert(code: &str) -> Html {
    html! { a href={ "/console" (ROOT) "reference/alerts.html#" (code) } { "Help for " code { (code) } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_links_to_its_heading_in_a_file_that_is_served() {
        let link = alert("pool_full").into_string();
        assert!(link.contains(r#"href="/console/manual/reference/alerts.html#pool_full""#), "{link}");
        let file = ManualFile::at("/manual/reference/alerts.html").unwrap();
        assert_eq!((file.path(), file.media_type()), ("reference/alerts.html", "text/html;charset=UTF-8"));
    }

    #[test]
    fn no_path_leaves_the_book() {
        for path in
            ["../a.html", "a/../../b.html", "/etc/a.html", "a//b.html", "%2e%2e/a.html", ".a.html", "a.pem", "a"]
        {
            assert_eq!(ManualFile::at(&format!("/manual/{path}")), None, "{path}");
        }
        assert_eq!(ManualFile::at("/manuals/a.html"), None);
    }
}
