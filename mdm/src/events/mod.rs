//! Events and lines of the audit on their way to a log server, a web service and a mail server.
//!
//! The leading member sends them, in order, and then records how far each receiver has got, so that the next leader goes on
//! from there. What was sent just before a leader is lost comes twice, under the same number.

mod formats;
mod mail;
mod pending;
mod rejections;
mod send;
mod tester;
mod text;
mod throttling;
mod webhook;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use daemon::config::HIDDEN;
use hyper::Uri;
use mdm_core::events::Receiver;
use mdm_net::clock;
use mdm_node::Event;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_rustls::rustls::ClientConfig;

use crate::event_loop::Input;
pub use formats::{EntryKind, Format, MinSeverity};
pub(crate) use mail::Backlog;
pub use mail::{MailConfig, Security};
pub(crate) use pending::Pending;
use rejections::{Rejected, Rejections};
use send::Address;
pub(crate) use tester::Tester;
use throttling::Throttled;

/// Pauses after failures: each twice as long as the one before, until something is taken.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Alertmanager ends an alert that is not repeated, by default after five minutes.
const REPEAT: Duration = Duration::from_secs(60);

/// The section `[events]` of the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct EventsConfig {
    /// `tcp://HOST:PORT` or `tls://HOST:PORT` of a log server that reads RFC 5424.
    #[serde(default, deserialize_with = "syslog", serialize_with = "without_secrets")]
    pub syslog: Option<Uri>,
    /// `http://..` or `https://..` of a web service. Often a secret.
    #[serde(default, deserialize_with = "webhook", serialize_with = "without_secrets")]
    pub webhook: Option<Uri>,
    /// What it takes; by default Ashlar's own JSON.
    pub webhook_format: Option<Format>,
    /// It gets the alerts from this severity on; by default all.
    pub webhook_severity: Option<MinSeverity>,
    /// It gets the entries of these kinds; by default all.
    pub webhook_kinds: Option<Vec<EntryKind>>,
    /// File with the certificates of the authorities that theirs may come from; otherwise those that this host trusts.
    pub authority: Option<PathBuf>,
    /// File with the certificate that is shown to them, and its chain.
    pub certificate: Option<PathBuf>,
    /// File with its key.
    pub key: Option<PathBuf>,
    /// The mail server, and the recipients of alerts.
    pub mail: Option<MailConfig>,
}

fn syslog<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Uri>, D::Error> {
    let uri = Uri::try_from(String::deserialize(deserializer)?).ok();
    let is_good = |uri: &Uri| matches!(uri.scheme_str(), Some("tcp" | "tls")) && uri.port_u16().is_some();
    let error = || de::Error::custom("syslog must be tcp://HOST:PORT or tls://HOST:PORT");
    uri.filter(is_good).map(Some).ok_or_else(error)
}

fn webhook<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Uri>, D::Error> {
    let uri = Uri::try_from(String::deserialize(deserializer)?).ok();
    let is_good = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some();
    // The address may hold a secret: it is not repeated.
    uri.filter(is_good).map(Some).ok_or_else(|| de::Error::custom("webhook must be http://HOST/.. or https://HOST/.."))
}

/// Writes the scheme, the host and the port of an address.
fn without_secrets<S: Serializer>(uri: &Option<Uri>, serializer: S) -> Result<S::Ok, S::Error> {
    let Some(uri) = uri else { return serializer.serialize_none() };
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    let host = authority.rsplit_once('@').map_or_else(|| authority.to_owned(), |(_, host)| format!("{HIDDEN}@{host}"));
    let path = if uri.path().len() > 1 || uri.query().is_some() { format!("/{HIDDEN}") } else { String::new() };
    serializer.serialize_some(&format!("{}://{host}{path}", uri.scheme_str().unwrap_or_default()))
}

impl EventsConfig {
    /// Refuses settings of the webhook that would have no effect.
    pub(crate) fn check_webhook(&self) -> anyhow::Result<()> {
        let has_settings =
            self.webhook_format.is_some() || self.webhook_severity.is_some() || self.webhook_kinds.is_some();
        anyhow::ensure!(
            self.webhook.is_some() || !has_settings,
            "the format and the filter of a webhook need `webhook`"
        );
        let Some(kinds) = &self.webhook_kinds else { return Ok(()) };
        anyhow::ensure!(!kinds.is_empty(), "webhook_kinds is empty: name alert, change or both");
        let takes_changes = self.webhook_format != Some(Format::Alertmanager);
        anyhow::ensure!(takes_changes || !kinds.contains(&EntryKind::Change), "Alertmanager takes only the kind alert");
        Ok(())
    }

    /// The certificate that is shown, and its key.
    pub(crate) fn identity(&self) -> Option<(&Path, &Path)> {
        self.certificate.as_deref().zip(self.key.as_deref())
    }

    /// The receivers that are configured.
    pub(crate) fn receivers(&self) -> Vec<Receiver> {
        self.addresses().map(|address| address.to).chain(self.mail.as_ref().map(|_| Receiver::Mail)).collect()
    }

    /// The receivers that get each entry by itself.
    fn addresses(&self) -> impl Iterator<Item = Address> {
        let all = [(Receiver::Syslog, self.syslog.clone()), (Receiver::Webhook, self.webhook.clone())];
        all.into_iter().filter_map(|(to, uri)| Some(Address { to, uri: uri?, config: self.clone() }))
    }

    /// True if a receiver is reached over TLS.
    pub(crate) fn uses_tls(&self) -> bool {
        self.addresses().any(|address| matches!(address.uri.scheme_str(), Some("tls" | "https")))
            || self.mail.as_ref().is_some_and(|mail| mail.security != Security::None)
    }

    /// The TLS settings for all receivers, read from their files.
    pub(crate) fn tls(&self) -> anyhow::Result<Arc<ClientConfig>> {
        crate::tls::trusting(self.authority.as_deref(), self.identity())
    }
}

/// What the event loop is asked.
pub(crate) struct EntriesRequest {
    pub(crate) to: Receiver,
    /// Up to which number the receiver has got all, as far as is known here.
    pub(crate) got: u64,
    pub(crate) wants_open: bool,
    pub(crate) answer: oneshot::Sender<Pending>,
}

/// Starts a task for each receiver. `newest`: the number of the newest entry while this member leads.
pub(crate) fn start(config: &EventsConfig, inbox: &mpsc::Sender<Input>, newest: &watch::Sender<u64>) {
    for address in config.addresses() {
        tokio::spawn(pass_on(address, inbox.clone(), newest.subscribe()));
    }
    if let Some(mail) = &config.mail {
        tokio::spawn(mail::pass_on(mail.clone(), config.clone(), inbox.clone()));
    }
}

/// The name of this host.
fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Sends for ever.
async fn pass_on(receiver: Address, inbox: mpsc::Sender<Input>, mut newest: watch::Receiver<u64>) {
    let (to, host) = (receiver.to, receiver.uri.host().unwrap_or_default());
    let (mut got, mut pause, mut is_refused) = (0, PAUSE, false);
    let mut rejections = Rejections::default();
    let repeats = to == Receiver::Webhook && receiver.config.webhook_format == Some(Format::Alertmanager);
    let (mut next_repeat, mut was_leaderless) = (Instant::now(), false);
    loop {
        newest.mark_unchanged();
        if let Some(reason) = rejections.take_change(clock::now())
            && inbox.send(Input::Event(Event::Rejected { to, reason })).await.is_err()
        {
            return;
        }
        let wants_open = repeats && next_repeat <= Instant::now();
        let (answer, pending) = oneshot::channel();
        if inbox.send(Input::Entries(EntriesRequest { to, got, wants_open, answer })).await.is_err() {
            return;
        }
        let Ok(pending) = pending.await else { return };
        if pending.entries.is_empty() {
            // Without a leader, Alertmanager would resolve all alerts. A member that has just started may know old ones.
            if (was_leaderless || !pending.is_leaderless)
                && let Err(error) = receiver.repeat(&pending).await
            {
                tracing::warn!(host, "cannot repeat the open alerts: {error:#}");
            }
            if wants_open || !repeats {
                was_leaderless = pending.is_leaderless;
                next_repeat = Instant::now() + REPEAT;
            }
            if let Ok(Err(_)) = tokio::time::timeout_at(next_repeat, newest.changed()).await {
                return;
            }
            continue;
        }
        let before = got;
        let sent = receiver.send(&pending, &mut got).await;
        if pending.wanted(&receiver.config).any(|entry| entry.number() <= got) {
            rejections.note_accepted();
        }
        if let Some(rejected) = sent.as_ref().err().and_then(|error| error.downcast_ref::<Rejected>())
            && rejections.gives_up(clock::now(), rejected)
        {
            tracing::warn!(host, error = %rejected, "the web service rejected an event; it is not sent again");
            got = rejected.number;
        }

        if got > before && inbox.send(Input::Event(Event::EntriesSent { to, through: got })).await.is_err() {
            return;
        }
        if got > before {
            pause = PAUSE;
        }
        match sent {
            Ok(()) if std::mem::take(&mut is_refused) => tracing::info!(host, "events are delivered again"),
            Ok(()) => {}
            // Some take one for each connection.
            Err(error) if got > before && !error.is::<Throttled>() => {}
            Err(error) => {
                let reason = format!("{error:#}");
                if !std::mem::replace(&mut is_refused, true) {
                    tracing::warn!(host, error = reason, "cannot deliver events; trying again");
                }
                if inbox.send(Input::Event(Event::NotDelivered { to, reason })).await.is_err() {
                    return;
                }
                let asked = error.downcast_ref::<Throttled>().map(|throttled| throttled.pause);
                tokio::time::sleep(pause.max(asked.unwrap_or_default())).await;
                pause = (2 * pause).min(PAUSE_MAX);
            }
        }
    }
}
