//! HTTPS: connections and requests, all bounded in size and time.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use mdm_gateway::{Credentials, Method, Refusal};
use mdm_net::admission::{MustGo, Stranger, next_caller};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsAcceptor;

use super::{Answer, Asked, Gateway, console};
use crate::places::Places;

/// The longest body: a list of all volumes' ids.
const BODY_BYTES_MAX: usize = 4 << 20;
/// How long the body of a request may take to come.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may stay without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Clients log in again after a refusal of just this type.
const JSON: HeaderValue = HeaderValue::from_static("application/json;charset=UTF-8");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain;charset=UTF-8");
const SCHEME: HeaderValue = HeaderValue::from_static("Bearer");
const METHODS: HeaderValue = HeaderValue::from_static("GET, HEAD, POST, OPTIONS");

/// Serves callers for ever.
pub(crate) async fn serve(
    listener: TcpListener,
    acceptor: watch::Receiver<Option<TlsAcceptor>>,
    places: Places,
    gateway: Arc<Gateway>,
) {
    loop {
        let (stream, address) = next_caller(|| listener.accept()).await;
        let stranger = places.strangers.enter(address.ip()).await;
        let (acceptor, places, gateway) = (acceptor.borrow().clone(), places.clone(), gateway.clone());
        tokio::spawn(async move {
            let (strangers, people) = (places.strangers, places.people);
            if let Err(error) = converse(stream, address, acceptor, (stranger, &people), gateway).await
                && strangers.may_log()
            {
                tracing::debug!(%address, error = %format!("{error:#}"), "a connection to the gateway has ended");
            }
        });
    }
}

/// Callers may be far away or stalled, and not all of them try again. So they get more time than the 3 s of a daemon.
fn tune(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(IDLE_TIMEOUT))
}

async fn converse(
    stream: TcpStream,
    address: SocketAddr,
    acceptor: Option<TlsAcceptor>,
    (stranger, people): (Stranger, &tokio::sync::Semaphore),
    gateway: Arc<Gateway>,
) -> anyhow::Result<()> {
    let Some(acceptor) = acceptor else { return Ok(()) };
    tune(&stream)?;
    let stream = stranger.during(acceptor.accept(stream)).await??;
    let is_known = Arc::new(Notify::new());
    let (host, known) = (address.ip().to_canonical().to_string(), is_known.clone());
    let service = service_fn(move |request| {
        let (gateway, host, known) = (gateway.clone(), host.clone(), known.clone());
        async move { Ok::<_, Infallible>(respond(&gateway, host, request, || known.notify_one()).await) }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(64 << 10);
    tokio::select! {
        served = server.serve_connection(TokioIo::new(stream), service) => Ok(served?),
        why = stranger.stays(&is_known, people) => Err(MustGo::into(why)),
    }
}

async fn respond(
    gateway: &Arc<Gateway>,
    address: String,
    request: Request<Incoming>,
    is_known: impl FnOnce(),
) -> Response<Full<Bytes>> {
    if request.method() == hyper::Method::OPTIONS {
        // Load balancers ask so whether anybody is there.
        let mut response = Response::new(Full::default());
        *response.status_mut() = StatusCode::NO_CONTENT;
        response.headers_mut().insert(ALLOW, METHODS);
        return response;
    }
    let answered = match read(address, request).await {
        Ok(asked) => match console::path_of(&asked.path) {
            Some(path) => return for_browser(gateway.console(path, &asked, is_known).await),
            None => gateway.answer(asked, is_known).await,
        },
        Err(refusal) => Err(refusal),
    };
    let (status, kind, body) = match answered {
        Ok(Answer::Json(value)) => (200, JSON, value.to_string()),
        Ok(Answer::Text(text)) => (200, TEXT, text),
        Ok(Answer::Empty) => (204, JSON, String::new()),
        Err(refusal) => (refusal.status, JSON, refusal.body().to_string()),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, kind);
    match status {
        401 => _ = response.headers_mut().insert(WWW_AUTHENTICATE, SCHEME),
        405 => _ = response.headers_mut().insert(ALLOW, METHODS),
        _ => {}
    }
    response
}

fn for_browser(reply: console::Reply) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(reply.body));
    *response.status_mut() = StatusCode::from_u16(reply.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().extend(reply.headers);
    response
}

/// The whole request.
async fn read(address: String, request: Request<Incoming>) -> Result<Asked, Refusal> {
    let method = match *request.method() {
        // The answer to HEAD is that to GET, without its body.
        hyper::Method::GET | hyper::Method::HEAD => Method::Get,
        hyper::Method::POST => Method::Post,
        _ => return Err(Refusal { status: 405, ..Refusal::malformed("Only GET and POST are supported") }),
    };
    let credentials = request.headers().get(AUTHORIZATION).and_then(|header| Credentials::of(header.to_str().ok()?));
    let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let cookies = header("cookie").unwrap_or_default().to_owned();
    let cookie = console::token_of(&cookies);
    let is_from_elsewhere = header("sec-fetch-site").is_some_and(|site| !matches!(site, "same-origin" | "none"));
    let (path, query) = (request.uri().path().to_owned(), request.uri().query().unwrap_or_default().to_owned());
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect();
    let body = match tokio::time::timeout(REQUEST_TIMEOUT, body).await {
        Ok(Ok(body)) => body.to_bytes().to_vec(),
        Ok(Err(error)) => return Err(Refusal::malformed(format!("The body cannot be read: {error}"))),
        Err(_) => return Err(Refusal::malformed("Timed out reading the request body")),
    };
    Ok(Asked { address, method, path, query, credentials, cookie, cookies, is_from_elsewhere, body })
}
