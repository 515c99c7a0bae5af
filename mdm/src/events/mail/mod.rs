//! Alerts by mail: the task that asks the [`Outbox`] what is due, and sends it.

mod config;
mod message;
mod outbox;
mod smtp;

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::ensure;
use lettre::Address;
use mdm_api::epoch::Nanos;
use mdm_core::events::Receiver;
use mdm_net::clock;
use mdm_node::Event;
use smtp::{Refusal, reasons};
use tokio::sync::{mpsc, oneshot};

use super::EventsConfig;
use super::text::TestMessage;
use crate::event_loop::Input;
pub use config::{MailConfig, Security};
use message::Message;
pub(crate) use outbox::Backlog;
use outbox::{OUTAGE_MS, Outbox, retry_pause_ms};

/// How often the outbox is asked. Events have their times in seconds.
const TICK: Duration = Duration::from_secs(1);
/// A mail for a recipient whom the server defers is given up after a day, or behind so many others.
const DEFERRED_MS_MAX: u64 = 24 * 3_600_000;
const DEFERRED_MAX: usize = 32;

/// Sends until the member stops.
pub(super) async fn pass_on(mail: MailConfig, config: EventsConfig, inbox: mpsc::Sender<Input>) {
    let mut sender =
        Sender { outbox: Outbox::new(mail.delay_s), mail, config, deferred: VecDeque::new(), events: Vec::new() };
    loop {
        tokio::time::sleep(TICK).await;
        let (answer, backlog) = oneshot::channel();
        if inbox.send(Input::MailBacklog { got: sender.outbox.got(), answer }).await.is_err() {
            return;
        }
        let Ok(backlog) = backlog.await else { return };
        sender.retry_deferred().await;
        if let Some(backlog) = sender.outbox.due(clock::now(), backlog) {
            sender.send_new(&backlog).await;
        }
        for event in std::mem::take(&mut sender.events) {
            if inbox.send(Input::Event(event)).await.is_err() {
                return;
            }
        }
    }
}

/// A mail that some recipients have still to get. Until then its events count as unsent, for a new leader.
struct Deferred {
    message: Message,
    recipients: Vec<Address>,
    since: Nanos,
    tried_at: Nanos,
}

struct Sender {
    mail: MailConfig,
    config: EventsConfig,
    outbox: Outbox,
    deferred: VecDeque<Deferred>,
    /// For the member.
    events: Vec<Event>,
}

impl Sender {
    async fn send_new(&mut self, backlog: &Backlog) {
        let host = self.mail.host.as_str();
        let message = Message::of_alerts(backlog);
        match smtp::send(&self.mail, &self.config, &message, &self.mail.to).await {
            Ok(refusals) => {
                if self.outbox.is_failing() {
                    tracing::info!(host, "events are delivered again");
                }
                self.outbox.sent(backlog);
                self.events.extend(refusals.is_empty().then_some(Event::Rejected { to: Receiver::Mail, reason: None }));
                self.settle(message, refusals, clock::now());
            }
            Err(error) => {
                let reason = format!("{error:#}");
                if !self.outbox.is_failing() {
                    tracing::warn!(host, error = reason, "cannot deliver events; trying again");
                }
                if self.outbox.failed(clock::now()) {
                    self.events.push(Event::NotDelivered { to: Receiver::Mail, reason });
                }
            }
        }
    }

    async fn retry_deferred(&mut self) {
        let is_due = |mail: &mut Deferred| {
            clock::now().ms_since(mail.tried_at) >= retry_pause_ms(mail.tried_at.ms_since(mail.since))
        };
        let Some(Deferred { message, recipients, since, .. }) = self.deferred.pop_front_if(is_due) else { return };
        let refusals = smtp::send(&self.mail, &self.config, &message, &recipients).await.unwrap_or_else(|error| {
            recipients.into_iter().map(|to| Refusal { to, reason: format!("{error:#}"), is_permanent: false }).collect()
        });
        self.settle(message, refusals, since);
    }

    fn settle(&mut self, message: Message, refusals: Vec<Refusal>, since: Nanos) {
        let to = Receiver::Mail;
        let tried_at = clock::now();
        let gives_up = tried_at.ms_since(since) >= DEFERRED_MS_MAX || self.deferred.len() >= DEFERRED_MAX;
        let (lost, waiting): (Vec<_>, Vec<_>) = refusals.into_iter().partition(|one| one.is_permanent || gives_up);
        if !lost.is_empty() {
            tracing::warn!(host = self.mail.host, error = reasons(&lost), "cannot deliver events to some recipients");
            self.events.push(Event::Rejected { to, reason: Some(reasons(&lost)) });
        }
        if !waiting.is_empty() {
            let is_late = tried_at.ms_since(since) >= OUTAGE_MS;
            self.events.extend(is_late.then(|| Event::NotDelivered { to, reason: reasons(&waiting) }));
            self.deferred.push_back(Deferred {
                message,
                recipients: waiting.into_iter().map(|one| one.to).collect(),
                since,
                tried_at,
            });
        }
        self.events.extend(self.deferred.is_empty().then_some(Event::EntriesSent { to, through: self.outbox.got() }));
    }
}

/// Sends a test mail. It fails unless the server accepts all recipients.
pub(super) async fn test(mail: &MailConfig, config: &EventsConfig, message: &TestMessage) -> anyhow::Result<()> {
    let rejected = smtp::send(mail, config, &Message::of_test(message, clock::random_id()?), &mail.to).await?;
    ensure!(rejected.is_empty(), "{}; it accepted the other recipients", reasons(&rejected));
    Ok(())
}
