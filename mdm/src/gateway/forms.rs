//! Forms of the console that were sent: confirmed, carried out, or shown again with what was typed.

use std::sync::Arc;

use futures_util::future::join_all;
use mdm_api::advice::{Advice, Question};
use mdm_api::command::{AdminCommand, CommandAnswer, Query, QueryAnswer, SystemView};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::error::ErrorCode;
use mdm_api::feature::Feature;
use mdm_api::ids::SdcId;
use mdm_api::nvme::{NvmeCommand, Secret};
use mdm_api::verbs::{Call, Verb};
use mdm_client::ClientError;
use mdm_console::{Answers, Page, Seen, Stage, Typed, Why};
use mdm_gateway::Refusal;
use mdm_view::hosts;

use super::console::{ROOT, Reply, words};
use super::{Gateway, QUERY_TIMEOUT, Session, random, unanswered, unexpected, with_password};

/// What came of a form.
#[derive(Clone)]
pub(super) enum Outcome {
    Changed(CommandAnswer),
    /// A title, and a text that is shown only once.
    Secret(&'static str, String),
    Advice(Advice),
    /// The form is shown again, with these values and this status.
    Form(Typed, Stage, u16),
}

impl Outcome {
    fn has_effect(&self) -> bool {
        matches!(self, Self::Changed(_) | Self::Secret(..) | Self::Form(_, Stage::UnderWay(_), _))
    }
}

/// Why a form was not carried out, and the status of its page.
struct Stopped(Why, u16);

impl From<Refusal> for Stopped {
    fn from(refusal: Refusal) -> Self {
        // 500 is how PowerFlex refuses a command. To a browser, it means a fault of the server.
        Self(Why::general(words(&refusal)), if refusal.status == 500 { 409 } else { refusal.status })
    }
}

/// A form that was sent.
struct Sent {
    gateway: Arc<Gateway>,
    session: Session,
    verb: &'static Verb,
    typed: Typed,
    /// Its commands have this id and the following ones.
    id: u128,
}

impl Sent {
    fn stopped(&self, error: impl Into<ClientError>) -> Stopped {
        match error.into() {
            ClientError::Refused(error) => Stopped(
                Why::refused(self.verb, &error, 0),
                match error.code {
                    ErrorCode::InvalidArgument => 400,
                    ErrorCode::PermissionDenied => 403,
                    _ => 409,
                },
            ),
            error => unanswered(error).into(),
        }
    }

    async fn ask(&self, request: Request) -> Result<Response, Stopped> {
        self.gateway.pass_on(&self.session, request, QUERY_TIMEOUT).await.map_err(|error| self.stopped(error))
    }

    async fn advice(&self, question: Question) -> Result<Advice, Stopped> {
        match self.ask(Request::Query(Query::May(question))).await? {
            Response::Query(QueryAnswer::May(advice)) => Ok(advice),
            _ => Err(unexpected().into()),
        }
    }

    async fn perform(&self) -> Result<Outcome, Stopped> {
        let (verb, typed, view) = (self.verb, &self.typed, self.gateway.view(&self.session).await?);
        if let Some(stopped) = typed
            .objection(verb, &view)
            .map(|why| Stopped(why, 409))
            .or_else(|| Some(Stopped(typed.mistake(verb)?, 400)))
        {
            return Err(stopped);
        }
        let mut commands = Vec::new();
        for call in typed.calls(verb, &view).map_err(|error| self.stopped(error))? {
            match call {
                Call::Change(command) => commands.push(command),
                Call::Account(change) => {
                    commands.push(with_password(change, typed.text("password").unwrap_or_default().to_owned()).await?)
                }
                Call::MaintainHost(host, change) => {
                    let host = hosts::find(&view, &host).map_err(|error| self.stopped(error))?;
                    if let Some(question) = host.check(change) {
                        host.demand(&question, &self.advice(question.clone()).await?)
                            .map_err(|error| self.stopped(error))?;
                    }
                    commands.extend(host.commands(change));
                }
                other => return self.perform_other(&view, other).await,
            }
        }
        if commands.len() > 1 || typed.awaits_confirmation(verb) {
            self.try_all(&view, &commands).await?;
        }
        if typed.awaits_confirmation(verb) {
            return Ok(Outcome::Form(typed.clone(), Stage::Confirm, 200));
        }
        self.gateway.demand_majority(&self.session).await?;
        let send = |(command, at)| self.gateway.change_as(&self.session, self.id.wrapping_add(at), command);
        Ok(self.outcome_of(join_all(commands.into_iter().zip(0..).map(send)).await))
    }

    /// Refuses all commands if one would be refused. A leader of release 0.5.0 cannot tell.
    async fn try_all(&self, view: &SystemView, commands: &[AdminCommand]) -> Result<(), Stopped> {
        let version = view.cluster.leader.and_then(|leader| view.version_of(PeerRole::Mdm(leader)));
        if version.is_some_and(|version| Feature::Trials.is_missing_in(version)) {
            return Ok(());
        }
        self.ask(Request::Query(Query::Trial(commands.to_vec()))).await.map(drop)
    }

    /// A lost answer matters most, then a refusal, then a wait that is not over.
    fn outcome_of(&self, answers: Vec<Result<CommandAnswer, ClientError>>) -> Outcome {
        let errors = || answers.iter().filter_map(|answer| answer.as_ref().err());
        let is_refused = |error: &ClientError| matches!(error, ClientError::Refused(own) if !own.is_under_way);
        let worst = errors().min_by_key(|error| (matches!(error, ClientError::Refused(_)), !is_refused(error)));
        match worst {
            None => Outcome::Changed(answers.into_iter().flatten().next_back().unwrap_or(CommandAnswer::Done)),
            Some(ClientError::Unavailable(text)) => {
                Outcome::Form(self.typed.clone(), Stage::Refused(Why::unanswered(text)), 503)
            }
            Some(ClientError::Refused(error)) if error.is_under_way => {
                Outcome::Form(self.typed.clone(), Stage::UnderWay(format!("{error}.")), 202)
            }
            Some(ClientError::Refused(error)) => {
                let done = answers.len() - errors().filter(|error| is_refused(error)).count();
                // The data servers of one host have a command each.
                let left = self
                    .typed
                    .only(self.verb, |at| self.verb.noun == "host" || answers[at].as_ref().is_err_and(is_refused));
                Outcome::Form(left, Stage::Refused(Why::refused(self.verb, error, done)), self.stopped(error.clone()).1)
            }
        }
    }

    /// The calls that are no plain commands.
    async fn perform_other(&self, view: &SystemView, call: Call) -> Result<Outcome, Stopped> {
        match call {
            Call::AddHostWithSecret(add) => self.add_host_with_secret(add).await,
            Call::May(question) => self.advice(question).await.map(Outcome::Advice),
            Call::MayStopHost(host) => {
                let question = hosts::find(view, &host).map_err(|error| self.stopped(error))?.stop_question();
                self.advice(question).await.map(Outcome::Advice)
            }
            Call::JoinToken(order) => match self.ask(Request::NewJoinToken(order)).await? {
                Response::JoinToken { token } => Ok(Outcome::Secret("Join token", token)),
                _ => Err(unexpected().into()),
            },
            _ => Err(Refusal::unknown("There is no such form").into()),
        }
    }

    async fn add_host_with_secret(&self, add: NvmeCommand) -> Result<Outcome, Stopped> {
        let (gateway, session) = (&self.gateway, &self.session);
        let secret =
            Secret::from_random(mdm_net::clock::random().map_err(|error| Refusal::unsupported(error.to_string()))?);
        gateway.demand_majority(session).await?;
        let added = gateway.change_as(session, self.id, AdminCommand::Nvme(add)).await;
        let Ok(CommandAnswer::Object { id }) = added else { return Ok(self.outcome_of(vec![added])) };
        let text = secret.to_text();
        let set = gateway.change(session, AdminCommand::Nvme(NvmeCommand::first_secret(SdcId(id), secret))).await;
        let lacks = |refusal| {
            format!("The host was added, but did not get its secret: remove it, and add it again. {}", words(&refusal))
        };
        set.map_err(|refusal| Stopped(Why::general(&lacks(refusal)), 409))?;
        Ok(Outcome::Secret("Secret of the NVMe host", text))
    }
}

impl Gateway {
    /// Does what a form says, once, and for all of its objects or for none.
    pub(super) async fn carry_out(self: &Arc<Self>, session: &Session, verb: &'static Verb, body: &[u8]) -> Reply {
        let typed = mdm_console::typed(body);
        let id = match typed.identity(verb, &session.account.name).map_or_else(random, Ok) {
            Ok(id) => id,
            Err(refusal) => return Reply::refused(&refusal),
        };
        let sent = Sent { gateway: self.clone(), session: session.clone(), verb, typed: typed.clone(), id };
        let work = async move {
            sent.perform()
                .await
                .unwrap_or_else(|Stopped(why, status)| Outcome::Form(sent.typed.clone(), Stage::Refused(why), status))
        };
        match self.sent.once(id, work, Outcome::has_effect).await {
            Some(Outcome::Changed(answer)) => Reply::to(&format!("{ROOT}{}", typed.leads_to(verb, &answer))),
            Some(Outcome::Secret(title, text)) => {
                self.show(session, 200, None, move |seen| mdm_console::secret(seen, title, &text)).await
            }
            Some(Outcome::Advice(advice)) => {
                self.show(session, 200, None, move |seen| mdm_console::advice(seen, &advice)).await
            }
            Some(Outcome::Form(typed, stage, status)) => self.form_page(session, verb, typed, stage, status).await,
            None => Reply::refused(&unexpected()),
        }
    }

    /// A form that was sent, with what was typed.
    pub(super) async fn form_page(
        &self,
        session: &Session,
        verb: &'static Verb,
        given: Typed,
        stage: Stage,
        status: u16,
    ) -> Reply {
        let page = Page::Form { verb, given, stage };
        self.show(session, status, Some(&page.clone()), move |seen| mdm_console::show(&page, seen)).await
    }

    /// The page after a form. Nobody is to lose a token or type twice: if no manager leads, the system is shown as it was seen last.
    async fn show(
        &self,
        session: &Session,
        status: u16,
        page: Option<&Page>,
        show: impl FnOnce(&Seen<'_>) -> String + Send + 'static,
    ) -> Reply {
        let now = async {
            let view = self.view(session).await?;
            let answers =
                if let Some(page) = page { self.answers(session, page, &view).await? } else { Answers::default() };
            Ok((view, answers))
        };
        let known = match now.await {
            // A confirmation is of no use without its facts.
            Err(refusal) if matches!(page, Some(Page::Form { stage: Stage::Confirm, .. })) => Err(refusal),
            Err(refusal) => self.last_view(session).await.map(|view| (view, Answers::default())).ok_or(refusal),
            known => known,
        };
        let written = match known {
            Ok((view, answers)) => self.write(view, session, answers, String::new(), show).await,
            Err(refusal) => Err(refusal),
        };
        written.map_or_else(|refusal| Reply::refused(&refusal), |body| Reply::page(status, body))
    }
}
