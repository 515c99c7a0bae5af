//! Hands one mail to an SMTP server.
//!
//! `lettre` speaks the protocol. TLS is set up here, so that certificates are verified as for the other receivers.
//!
//! Always true: the password is sent only over verified TLS, and no error contains it.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{self, Poll};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use daemon::printing::printable;
use lettre::Address;
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt, Starttls};
use lettre::transport::smtp::extension::ClientId;
use mdm_net::resolve;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::DnsName;

use super::message::Message;
use super::{MailConfig, Security};
use crate::events::send::encrypt;
use crate::events::{EventsConfig, host_name};

/// For the connection, the greeting and the login. Some servers delay their greeting on purpose.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// For the mail. A server may scan it before it responds, and giving up then would send it twice.
const SEND_TIMEOUT: Duration = Duration::from_secs(300);
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A recipient that has not got a mail.
pub(super) struct Refusal {
    pub(super) to: Address,
    pub(super) reason: String,
    pub(super) is_permanent: bool,
}

/// Succeeds if the server has accepted the mail for all these recipients but those that are returned.
pub(super) async fn send(
    mail: &MailConfig,
    config: &EventsConfig,
    message: &Message,
    recipients: &[Address],
) -> anyhow::Result<Vec<Refusal>> {
    let text = message.encode(&mail.from, &mail.to)?;
    let opened = timeout(OPEN_TIMEOUT, open(mail, config)).await;
    let mut connection = opened.context("it does not respond: check host, port and security")??;
    let sent =
        timeout(SEND_TIMEOUT, submit(&mut connection, mail, recipients, &text)).await.context("it does not respond")?;
    if timeout(QUIT_TIMEOUT, connection.abort()).await.is_err() {
        tracing::debug!("the mail server did not respond to QUIT");
    }
    sent
}

pub(super) fn reasons(refusals: &[Refusal]) -> String {
    Vec::from_iter(refusals.iter().map(|refusal| refusal.reason.as_str())).join("; ")
}

/// Connects, encrypts and logs in.
async fn open(mail: &MailConfig, config: &EventsConfig) -> anyhow::Result<AsyncSmtpConnection> {
    let (host, port) = (&mail.host, mail.port());
    let address = host.parse().map_or_else(|_| format!("{host}:{port}"), |ip| SocketAddr::new(ip, port).to_string());
    let socket = resolve::connect(&address).await.with_context(|| format!("cannot connect to port {port}"))?;
    let name = client_name(host_name(), socket.local_addr()?.ip());
    let greeting: &[u8] = match mail.security {
        Security::None => return handshake(socket, &name).await,
        Security::Tls => b"",
        Security::StartTls => {
            // This session ends here, with all that it has read without encryption.
            let mut plain = handshake(TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?, &name).await?;
            ensure!(plain.can_starttls(), "it does not offer STARTTLS");
            plain.command(Starttls).await.map_err(failed("STARTTLS failed"))?;
            b"220 ready\r\n"
        }
    };
    let mut connection = handshake(Encrypted { greeting, stream: encrypt(socket, host, config).await? }, &name).await?;
    if let Some(credentials) = mail.credentials()? {
        log_in(&mut connection, &credentials).await?;
    }
    Ok(connection)
}

/// The name for EHLO. Strict servers accept only a fully qualified name or an address.
fn client_name(host: String, ip: IpAddr) -> ClientId {
    match ip {
        _ if host.contains('.') && DnsName::try_from(host.as_str()).is_ok() => ClientId::Domain(host),
        IpAddr::V4(ip) => ClientId::Ipv4(ip),
        IpAddr::V6(ip) => ClientId::Ipv6(ip),
    }
}

async fn handshake(stream: impl AsyncTokioStream + 'static, name: &ClientId) -> anyhow::Result<AsyncSmtpConnection> {
    AsyncSmtpConnection::connect_with_transport(Box::new(stream), name)
        .await
        .map_err(failed("the SMTP greeting failed"))
}

async fn log_in(connection: &mut AsyncSmtpConnection, credentials: &Credentials) -> anyhow::Result<()> {
    let mechanism = connection.server_info().get_auth_mechanism(DEFAULT_MECHANISMS);
    let mechanism = mechanism.context("it offers no login by PLAIN or LOGIN")?;
    // Only the code is reported: the text of a response can quote the command, and with it the password.
    connection.auth(&[mechanism], credentials).await.map(drop).map_err(|error| match error.status() {
        Some(code) if error.is_permanent() => {
            anyhow!("it rejected the login ({code}): {}", login_advice(&error.to_string()))
        }
        Some(code) => anyhow!("it cannot check the login at present ({code})"),
        None => anyhow!("it gave no valid response to the login"),
    })
}

/// By the enhanced status code in a response.
fn login_advice(response: &str) -> &'static str {
    let has = |code| response.split_whitespace().any(|word| word == code);
    if has("5.7.139") || has("5.7.30") {
        "Microsoft 365 may allow no password for this account. Check it, or use a relay that needs no login"
    } else if has("5.7.9") || has("5.7.14") {
        "the account allows no login with its usual password. Create an app password, or use a relay"
    } else {
        "check user and password_file"
    }
}

/// Unlike the library's `send`, this goes on after a rejected recipient: one closed mailbox must not stop the alerts for all.
async fn submit(
    connection: &mut AsyncSmtpConnection,
    mail: &MailConfig,
    recipients: &[Address],
    text: &str,
) -> anyhow::Result<Vec<Refusal>> {
    let sender = Mail::new(Some(mail.from.clone()), Vec::new());
    connection.command(sender).await.map_err(failed("it did not accept the sender"))?;
    let mut rejected = Vec::new();
    for to in recipients {
        match connection.command(Rcpt::new(to.clone(), Vec::new())).await {
            Ok(_) => {}
            Err(error) if error.status().is_some() => {
                let is_permanent = error.is_permanent();
                let verb = if is_permanent { "rejected" } else { "deferred" };
                let reason = failed(&format!("it {verb} {to}"))(error).to_string();
                rejected.push(Refusal { to: to.clone(), reason, is_permanent });
            }
            Err(error) => return Err(failed("the connection failed")(error)),
        }
    }
    ensure!(rejected.len() < mail.to.len(), "{}", reasons(&rejected));
    if rejected.len() == recipients.len() {
        return Ok(rejected);
    }
    let refused = failed("it did not accept the mail");
    let response = connection.command(Data).await.map_err(&refused)?;
    ensure!(response.has_code(354), "it responded to DATA with {}", response.code());
    let response = connection.message(text.as_bytes()).await.map_err(&refused)?;
    ensure!(response.has_code(250), "it responded to the mail with {}", response.code());
    Ok(rejected)
}

/// One line. The library's errors already include their causes.
fn failed(what: &str) -> impl Fn(Error) -> anyhow::Error {
    move |error| anyhow!("{what}: {}", printable(&error.to_string()))
}

/// A TLS connection as the library takes it.
#[derive(Debug)]
struct Encrypted {
    /// Read before the stream. The library expects a greeting in each session, and a server sends none after STARTTLS.
    greeting: &'static [u8],
    stream: TlsStream<TcpStream>,
}

impl AsyncTokioStream for Encrypted {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.stream.get_ref().0.peer_addr()
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.greeting.is_empty() {
            Pin::new(&mut self.stream).poll_read(cx, buf)
        } else {
            Pin::new(&mut self.greeting).poll_read(cx, buf)
        }
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
