//! The certificate that browsers and REST clients see: the operator's, or one of the system's authority for the names of this
//! host. It is reloaded when it changes, so renewing the file needs no restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use mdm_api::limits::CERTIFICATE_S;
use mdm_client::pki::{self, Authority};
use mdm_net::small_file;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_rustls::TlsAcceptor;

use crate::event_loop::Input;

/// How often it is looked whether there is a new one.
const PERIOD: Duration = Duration::from_secs(60);
/// How often a member that has no state yet is asked for the authority.
const PAUSE: Duration = Duration::from_millis(200);

/// Where the certificate comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Files of the operator: the certificate with its chain, and its key.
    Files(PathBuf, PathBuf),
    /// The system's authority, for these names and addresses.
    Authority(Vec<String>),
}

/// What is shown, and what it was made of.
#[derive(PartialEq)]
struct Shown {
    /// The certificate, or the authority that signed it.
    from_pem: String,
    key_pem: String,
    until_s: u64,
}

/// Shows a certificate to callers for as long as this member runs. Until there is one, callers are hung up on.
pub(crate) async fn keep(
    source: Source,
    inbox: mpsc::Sender<Input>,
    acceptor: Arc<watch::Sender<Option<TlsAcceptor>>>,
    authority_pem: watch::Sender<String>,
) {
    let mut shown: Option<Shown> = None;
    loop {
        let Some((authority, now_s)) = authority(&inbox).await else { return };
        authority_pem.send_if_modified(|known| {
            let is_new = *known != authority.certificate_pem;
            known.clone_from(&authority.certificate_pem);
            is_new
        });
        match renew(&source, &authority, now_s, shown.as_ref()) {
            Ok(None) => {}
            Ok(Some((newer, tls))) => {
                acceptor.send_replace(Some(tls));
                shown = Some(newer);
            }
            Err(error) if shown.is_none() => {
                tracing::error!(error = %format!("{error:#}"), "no usable certificate: REST API and console are down");
            }
            Err(error) => {
                tracing::warn!(error = %format!("{error:#}"), "cannot update the certificate; keeping the old one")
            }
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// The system's authority, once this member knows it, and what time it is; `None` if it has stopped.
async fn authority(inbox: &mpsc::Sender<Input>) -> Option<(Authority, u64)> {
    loop {
        let (answer, answered) = oneshot::channel();
        inbox.send(Input::Authority { answer }).await.ok()?;
        if let Some(authority) = answered.await.ok()? {
            return Some(authority);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A new certificate, if it is time for one.
fn renew(
    source: &Source,
    authority: &Authority,
    now_s: u64,
    shown: Option<&Shown>,
) -> anyhow::Result<Option<(Shown, TlsAcceptor)>> {
    let (newer, chain_pem) = match source {
        Source::Files(certificate, key) => {
            let read = |path: &Path| {
                small_file::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
            };
            let (from_pem, key_pem) = (read(certificate)?, read(key)?);
            let chain_pem = from_pem.clone();
            (Shown { from_pem, key_pem, until_s: u64::MAX }, chain_pem)
        }
        Source::Authority(names) => {
            let is_young = |shown: &&Shown| {
                shown.from_pem == authority.certificate_pem && shown.until_s > now_s.saturating_add(CERTIFICATE_S / 2)
            };
            if shown.filter(is_young).is_some() {
                return Ok(None);
            }
            let (key_pem, request) = pki::new_request()?;
            let until_s = now_s.saturating_add(CERTIFICATE_S);
            let chain_pem = authority.sign_for_names(names, until_s, &request)?;
            (Shown { from_pem: authority.certificate_pem.clone(), key_pem, until_s }, chain_pem)
        }
    };
    if shown == Some(&newer) {
        return Ok(None);
    }
    let tls = pki::web_config(&chain_pem, &newer.key_pem).context("the gateway's certificate cannot be used")?;
    Ok(Some((newer, TlsAcceptor::from(tls))))
}
