//! The console's part of the daemon: a cookie identifies the session, and submitted forms are forwarded to the leader.

use std::sync::Arc;

use hyper::body::Bytes;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, SET_COOKIE,
};
use hyper::header::{REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use mdm_api::command::{Query, SystemView};
use mdm_api::control::{Request, Response};
use mdm_console::{Answers, ManualFile, Page, Seen, Stage, Wanted};
use mdm_gateway::{Method, Refusal};
use mdm_net::clock;

use super::{Asked, Gateway, QUERY_TIMEOUT, Session, manual, unexpected};

/// Where the console is.
pub(super) const ROOT: &str = "/console";
/// The cookie that holds the token of a session.
const COOKIE: &str = "ashlar-session";
/// Pages load resources only from this MDM, and cannot be embedded in a frame.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// An answer for a browser.
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) body: Bytes,
}

impl Reply {
    pub(super) fn new(status: u16, kind: &'static str, body: impl Into<Bytes>) -> Self {
        let headers = [
            (CONTENT_TYPE, kind),
            (CONTENT_SECURITY_POLICY, POLICY),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (REFERRER_POLICY, "same-origin"),
            (CACHE_CONTROL, "no-store"),
        ];
        let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value))).into();
        Self { status, headers, body: body.into() }
    }

    pub(super) fn page(status: u16, body: String) -> Self {
        Self::new(status, "text/html;charset=UTF-8", body)
    }

    /// A file that pages name with its digest, so that browsers may keep it for ever.
    fn lasting(kind: &'static str, body: &'static str) -> Self {
        Self::new(200, kind, body).with_header(CACHE_CONTROL, "max-age=31536000, immutable")
    }

    /// Replaces a header.
    pub(super) fn with_header(mut self, name: HeaderName, value: &'static str) -> Self {
        self.headers.retain(|(other, _)| *other != name);
        self.headers.push((name, HeaderValue::from_static(value)));
        self
    }

    /// Has the browser ask for another page.
    pub(super) fn to(path: &str) -> Self {
        let mut reply = Self::page(303, String::new());
        let path = HeaderValue::from_str(path).unwrap_or(HeaderValue::from_static(ROOT));
        reply.headers.push((LOCATION, path));
        reply
    }

    /// Sets the session cookie; an empty token clears it. The browser also sends it when following a link from elsewhere, such as a mail,
    /// but not with forms posted from other sites.
    fn with_token(mut self, token: &str) -> Self {
        let ends = if token.is_empty() { "; Max-Age=0" } else { "" };
        let cookie = format!("{COOKIE}={token}; Path={ROOT}; Secure; HttpOnly; SameSite=Lax{ends}");
        self.headers.extend(HeaderValue::from_str(&cookie).map(|cookie| (SET_COOKIE, cookie)));
        self
    }

    pub(super) fn refused(refusal: &Refusal) -> Self {
        if refusal.status == 503 {
            return Self::page(503, mdm_console::waiting(words(refusal)));
        }
        Self::page(refusal.status, mdm_console::message("Action failed", words(refusal)))
    }
}

pub(super) fn words(refusal: &Refusal) -> &str {
    if refusal.detail.is_empty() { &refusal.message } else { &refusal.detail }
}

/// The token among the cookies of a request.
pub(super) fn token_of(cookies: &str) -> Option<String> {
    let mut cookies = cookies.split(';').filter_map(|cookie| cookie.trim().split_once('='));
    cookies.find(|(name, _)| *name == COOKIE).map(|(_, token)| token.to_owned())
}

/// The path below the console's own, if it is one; the bare address of a manager leads there too.
pub(super) fn path_of(path: &str) -> Option<&str> {
    let below = if path == "/" { "" } else { path.strip_prefix(ROOT)? };
    (below.is_empty() || below.starts_with('/')).then(|| below.trim_end_matches('/'))
}

/// Sends a user without a session to the login page, keeping any submitted form data.
fn without_session(path: &str, asked: &Asked) -> Reply {
    if asked.method != Method::Post {
        return Reply::to(&Wanted::login_for(path, &asked.query));
    }
    match Page::of(path, &asked.query) {
        Some(Page::Form { verb, .. }) => {
            let wanted = Wanted::form(verb, &mdm_console::typed(&asked.body));
            Reply::page(401, mdm_console::login(None, &wanted))
        }
        _ => Reply::to("/console/login"),
    }
}

impl Gateway {
    /// Responds to a browser. `is_known`: called once the caller is authenticated.
    pub(super) async fn console(self: &Arc<Self>, path: &str, asked: &Asked, is_known: impl FnOnce()) -> Reply {
        let is_post = asked.method == Method::Post;
        if is_post && asked.is_from_elsewhere {
            return Reply::refused(&Refusal {
                status: 403,
                ..Refusal::malformed("Request rejected: it came from another website")
            });
        }
        if asked.path == "/" {
            return Reply::to(ROOT); // Where the cookie is shown.
        }
        match (path, is_post) {
            ("/style.css", _) => return Reply::lasting("text/css;charset=UTF-8", mdm_console::STYLE),
            ("/live.js", _) => return Reply::lasting("text/javascript;charset=UTF-8", mdm_console::SCRIPT),
            ("/login", false) => {
                let wanted = Wanted::read(&mdm_console::typed(asked.query.as_bytes()));
                return Reply::page(200, mdm_console::login(None, &wanted));
            }
            ("/login", true) => return self.log_in(asked, is_known).await,
            _ => {}
        }
        let Some(token) = &asked.cookie else { return without_session(path, asked) };
        let session = match self.enter(asked.address.clone(), token, path == "/logout").await {
            Ok(session) => session,
            Err(refusal) if refusal.status == 401 => return without_session(path, asked).with_token(""),
            Err(refusal) => return Reply::refused(&refusal),
        };
        is_known();
        if path == "/logout" && is_post {
            let reply = match self.logout(&session, token).await {
                Ok(()) => Reply::to("/console/login"),
                Err(refusal) => {
                    Reply::page(refusal.status, mdm_console::login(Some(words(&refusal)), &Wanted::default()))
                }
            };
            return reply.with_token("");
        }
        if path == "/manual" {
            return Reply::to(&format!("{ROOT}{}", ManualFile::FIRST_PAGE));
        }
        if let Some(file) = ManualFile::at(path) {
            return manual::serve(file).await;
        }
        match Page::of(path, &asked.query) {
            None => Reply::refused(&Refusal::unknown("There is no such page")),
            Some(Page::Form { verb, .. }) if is_post => self.carry_out(&session, verb, &asked.body).await,
            Some(page) => self.render(&session, page, asked).await.unwrap_or_else(|refusal| Reply::refused(&refusal)),
        }
    }

    /// Logs a user in and returns to the requested page. A submitted form is shown again, not executed, because a different user may have
    /// logged in.
    async fn log_in(&self, asked: &Asked, is_known: impl FnOnce()) -> Reply {
        let typed = mdm_console::typed(&asked.body);
        let text = |name: &str| typed.text(name).unwrap_or_default().to_owned();
        let wanted = Wanted::read(&typed);
        let token = match self.login(asked.address.clone(), text("user"), text("password")).await {
            Ok(token) => token,
            Err(refusal) => {
                let is_wrong = refusal.status == 401;
                let why = if is_wrong { "Wrong user name or password." } else { words(&refusal) };
                return Reply::page(refusal.status, mdm_console::login(Some(why), &wanted));
            }
        };
        is_known();
        let reply = match wanted.sent() {
            Err(wanted) => Reply::to(&wanted.address()),
            Ok((verb, sent)) => match self.enter(asked.address.clone(), &token, false).await {
                Ok(session) => {
                    let why = mdm_console::Why::general("Check the fields and send the form again.");
                    self.form_page(&session, verb, sent, Stage::Refused(why), 200).await
                }
                Err(refusal) => Reply::refused(&refusal),
            },
        };
        reply.with_token(&token)
    }

    /// A page of the system as it is now.
    async fn render(&self, session: &Session, mut page: Page, asked: &Asked) -> Result<Reply, Refusal> {
        let view =
            if page.needs_volumes() { self.view(session).await? } else { self.view_without_volumes(session).await? };
        let columns = page.remember_columns(&asked.cookies);
        let mut answers = self.answers(session, &page, &view).await?;
        answers.series = page.chart_in(&view).map(|(object, range)| self.recorder.series(object, range));
        let query = asked.query.clone();
        let mut reply = Reply::page(
            200,
            self.write(view, session, answers, query, move |seen| mdm_console::show(&page, seen)).await?,
        );
        let cookie =
            columns.map(|cookie| format!("{cookie}; Path={ROOT}; Secure; HttpOnly; SameSite=Lax; Max-Age=31536000"));
        reply
            .headers
            .extend(cookie.and_then(|cookie| HeaderValue::from_str(&cookie).ok()).map(|cookie| (SET_COOKIE, cookie)));
        Ok(reply)
    }

    /// What a page needs of the leader beside the view.
    pub(super) async fn answers(&self, session: &Session, page: &Page, view: &SystemView) -> Result<Answers, Refusal> {
        let mut answers = Answers::default();
        for query in page.queries(view, session.role) {
            let is_list =
                !matches!(query, Query::May(_) | Query::Places(_) | Query::WhySlow(_) | Query::RoleChange(..));
            match self.ask(session, Request::Query(query), QUERY_TIMEOUT).await {
                Ok(Response::Query(answer)) => answers.add(answer),
                Ok(_) => return Err(unexpected()),
                Err(refusal) if is_list || refusal.status == 503 => return Err(refusal),
                // The object has just gone. The page does without.
                Err(refusal) => tracing::debug!(reason = refusal.message, "a page lacks some details"),
            }
        }
        Ok(answers)
    }

    pub(super) async fn view(&self, session: &Session) -> Result<Arc<SystemView>, Refusal> {
        let ask = |request| self.pass_on(session, request, QUERY_TIMEOUT);
        self.led(session, self.cache.fetch(ask)).await
    }

    async fn view_without_volumes(&self, session: &Session) -> Result<Arc<SystemView>, Refusal> {
        match self.led(session, self.pass_on(session, Request::Query(Query::WITHOUT_VOLUMES), QUERY_TIMEOUT)).await? {
            Response::Query(answer) => answer.into_view().map(Arc::new).ok_or_else(unexpected),
            _ => Err(unexpected()),
        }
    }

    /// Writes a page. Thousands of volumes take a while.
    pub(super) async fn write(
        &self,
        view: Arc<SystemView>,
        session: &Session,
        answers: Answers,
        query: String,
        show: impl FnOnce(&Seen<'_>) -> String + Send + 'static,
    ) -> Result<String, Refusal> {
        let (role, own, consoles) = (session.role, self.own, self.recorder.consoles());
        let (account, random) = (session.account.clone(), super::random()?);
        let written = tokio::task::spawn_blocking(move || {
            let query = mdm_console::typed(query.as_bytes());
            show(&Seen {
                view: &view,
                role,
                account: &account,
                random,
                answers: &answers,
                query: &query,
                own,
                consoles: &consoles,
                now_s: clock::wall_s(),
            })
        });
        written.await.map_err(|error| Refusal::unsupported(format!("the page cannot be written: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_found_among_other_cookies() {
        assert_eq!(token_of("a=b; ashlar-session=x=y; c=d").as_deref(), Some("x=y"));
        assert_eq!(token_of("xashlar-session=1; ashlar-sessio=2"), None);
    }

    #[test]
    fn the_console_has_its_own_paths_and_no_others() {
        assert_eq!(path_of("/"), Some(""));
        assert_eq!(path_of("/console/list/volume/"), Some("/list/volume"));
        assert_eq!(path_of("/consoles"), None);
        assert_eq!(path_of("/api/login"), None);
    }
}
