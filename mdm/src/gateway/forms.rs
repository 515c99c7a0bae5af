//! Forms of the console that were sent: carried out, or shown again with what was typed.

use futures_util::future::join_all;
use mdm_api::advice::{Advice, Question};
use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef, Query, QueryAnswer};
use mdm_api::control::{Request, Response};
use mdm_api::error::ErrorCode;
use mdm_api::ids::SdcId;
use mdm_api::nvme::{NvmeCommand, Secret};
use mdm_api::verbs::{Call, HostMaintenance, Verb};
use mdm_console::{Answers, Seen, Typed, Why};
use mdm_gateway::Refusal;
use mdm_view::hosts;

use super::console::{ROOT, Reply, words};
use super::{Gateway, QUERY_TIMEOUT, Session, unanswered, unexpected, with_password};

/// What came of a form.
enum Outcome {
    Changed(CommandAnswer),
    /// A title, and a text that is shown only once.
    Secret(&'static str, String),
    Advice(Advice),
}

impl Gateway {
    /// Does what a form says, for each of its objects. At the first refusal it comes back with the objects that are left.
    pub(super) async fn carry_out(&self, session: &Session, verb: &'static Verb, body: &[u8]) -> Reply {
        let typed = mdm_console::typed(body);
        let changed = match self.view(session).await {
            Ok(view) => typed.objection(verb, &view).map(|why| (why, 409)),
            Err(refusal) => Some((Why::general(words(&refusal)), refusal.status)),
        };
        if let Some((why, status)) = changed.or_else(|| typed.mistake(verb).map(|why| (why, 400))) {
            return self.form_again(session, verb, typed, why, status).await;
        }
        let (each, mut last) = (typed.each(verb), CommandAnswer::Done);
        for (done, one) in each.iter().enumerate() {
            let outcome = match self.perform_form(session, verb, one).await {
                Ok(outcome) => outcome,
                Err(refusal) => {
                    let why = Why::refused(verb, refusal.code, words(&refusal), done);
                    // 500 is how PowerFlex refuses a command. To a browser, it means a fault of the server.
                    let status = if refusal.status == 500 { 409 } else { refusal.status };
                    return self.form_again(session, verb, typed.without_first(verb, done), why, status).await;
                }
            };
            match outcome {
                Outcome::Changed(answer) => last = answer,
                Outcome::Secret(title, text) => {
                    return self.show(session, 200, move |seen| mdm_console::secret(seen, title, &text)).await;
                }
                Outcome::Advice(advice) => {
                    return self.show(session, 200, move |seen| mdm_console::advice(seen, &advice)).await;
                }
            }
        }
        Reply::to(&format!("{ROOT}{}", typed.leads_to(verb, &last)))
    }

    /// A form that was sent, with what was typed, and why it is shown again.
    pub(super) async fn form_again(
        &self,
        session: &Session,
        verb: &'static Verb,
        typed: Typed,
        why: Why,
        status: u16,
    ) -> Reply {
        self.show(session, status, move |seen| mdm_console::refused(verb, &typed, &why, seen)).await
    }

    /// The page after a form. Nobody is to lose a token or type twice: if no manager leads, the system is shown as it was seen last.
    async fn show(
        &self,
        session: &Session,
        status: u16,
        show: impl FnOnce(&Seen<'_>) -> String + Send + 'static,
    ) -> Reply {
        let ask = |request| self.pass_on(session, request, QUERY_TIMEOUT);
        let view = match self.cache.fetch(ask).await {
            Ok(view) => Ok(view),
            Err(error) => self.last_view(session).await.ok_or_else(|| unanswered(error)),
        };
        let written = match view {
            Ok(view) => self.write(view, session, Answers::default(), String::new(), show).await,
            Err(refusal) => Err(refusal),
        };
        written.map_or_else(|refusal| Reply::refused(&refusal), |body| Reply::page(status, body))
    }

    async fn perform_form(&self, session: &Session, verb: &Verb, typed: &Typed) -> Result<Outcome, Refusal> {
        let request = match (verb.make)(&typed.values(verb)?)? {
            Call::Change(command) => return self.change(session, command).await.map(Outcome::Changed),
            Call::Account(change) => {
                let command = with_password(change, typed.text("password").unwrap_or_default().to_owned()).await?;
                return self.change(session, command).await.map(Outcome::Changed);
            }
            Call::AddHostWithSecret(add) => return self.add_host_with_secret(session, add).await,
            Call::JoinToken(order) => Request::NewJoinToken(order),
            Call::May(question) => return self.advice(session, question).await.map(Outcome::Advice),
            Call::MaintainHost(host, change) => return self.maintain_host(session, &host, change).await,
            Call::MayStopHost(host) => {
                let question = hosts::find(&*self.view(session).await?, &host)?.stop_question();
                return self.advice(session, question).await.map(Outcome::Advice);
            }
            _ => return Err(Refusal::unknown("There is no such form")),
        };
        match self.ask(session, request, QUERY_TIMEOUT).await? {
            Response::JoinToken { token } => Ok(Outcome::Secret("Join token", token)),
            _ => Err(unexpected()),
        }
    }

    async fn add_host_with_secret(&self, session: &Session, add: NvmeCommand) -> Result<Outcome, Refusal> {
        let secret =
            Secret::from_random(mdm_net::clock::random().map_err(|error| Refusal::unsupported(error.to_string()))?);
        let CommandAnswer::Object { id } = self.change(session, AdminCommand::Nvme(add)).await? else {
            return Err(unexpected());
        };
        let text = secret.to_text();
        let set = self.change(session, AdminCommand::Nvme(NvmeCommand::first_secret(SdcId(id), secret))).await;
        let message = "The host was added, but did not get its secret: remove it, and add it again".to_owned();
        set.map_err(|refusal| Refusal { detail: refusal.message, message, ..refusal })?;
        Ok(Outcome::Secret("Secret of the NVMe host", text))
    }

    async fn advice(&self, session: &Session, question: Question) -> Result<Advice, Refusal> {
        match self.ask(session, Request::Query(Query::May(question)), QUERY_TIMEOUT).await? {
            Response::Query(QueryAnswer::May(advice)) => Ok(advice),
            _ => Err(unexpected()),
        }
    }

    /// Succeeds only if it does for every data server of the host.
    async fn maintain_host(
        &self,
        session: &Session,
        host: &ObjectRef,
        change: HostMaintenance,
    ) -> Result<Outcome, Refusal> {
        let view = self.view(session).await?;
        let host = hosts::find(&view, host)?;
        if let Some(question) = host.check(change) {
            host.demand(&question, &self.advice(session, question.clone()).await?)?;
        }
        let answers = join_all(host.commands(change).map(|command| self.change(session, command))).await;
        // A refusal matters more than a wait that is not over.
        let refusals = answers.into_iter().filter_map(Result::err);
        let worst = refusals.min_by_key(|refusal| refusal.code == ErrorCode::TimedOut.number());
        worst.map_or(Ok(Outcome::Changed(CommandAnswer::Done)), Err)
    }
}
