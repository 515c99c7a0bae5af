//! The port where Prometheus asks a daemon for its metrics.
//!
//! Connections to it are unauthenticated ([`admission`](mdm_net::admission)): at most [`SCRAPES_MAX`] connections
//! are held, and a scrape is answered however many of them stand idle.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use mdm_net::admission::Strangers;
use mdm_net::admission::next_caller;
use tokio::net::{TcpListener, TcpStream};

use crate::listen;

/// The buckets for the times of a daemon's steps, in seconds. An alert rule names 0.2.
pub const STEP_BUCKETS_S: [f64; 8] = [0.0001, 0.001, 0.005, 0.02, 0.05, 0.2, 0.5, 2.0];
/// Connections at a time.
pub const SCRAPES_MAX: usize = 16;
/// From connecting to the end of the request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// From connecting to the last byte of the answer: longer than Prometheus waits.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(30);
/// Prometheus 3 refuses an answer without it.
const TEXT_FORMAT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4");

/// Gives the metrics of the moment, in Prometheus' text format.
pub trait Text: Fn() -> anyhow::Result<Vec<u8>> + Clone + Send + Sync + 'static {}
impl<F: Fn() -> anyhow::Result<Vec<u8>> + Clone + Send + Sync + 'static> Text for F {}

/// Says whether the daemon is a working part of its system.
pub trait Readiness: Fn() -> bool + Clone + Send + Sync + 'static {}
impl<F: Fn() -> bool + Clone + Send + Sync + 'static> Readiness for F {}

fn answer(text: &impl Text, is_ready: &impl Readiness, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    let (status, body) = match (request.method(), request.uri().path()) {
        (&Method::GET, "/ready") if is_ready() => (StatusCode::OK, b"ready\n".to_vec()),
        (&Method::GET, "/ready") => (StatusCode::SERVICE_UNAVAILABLE, b"not ready\n".to_vec()),
        (&Method::GET, "/metrics") => match text() {
            Ok(text) => (StatusCode::OK, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}\n").into_bytes()),
        },
        (_, "/metrics" | "/ready") => (StatusCode::METHOD_NOT_ALLOWED, b"only GET\n".to_vec()),
        _ => (StatusCode::NOT_FOUND, b"see /metrics\n".to_vec()),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, TEXT_FORMAT);
    response
}

async fn converse(stream: TcpStream, text: impl Text, is_ready: impl Readiness, head_timeout: Duration) {
    let service = service_fn(move |request| {
        let response = answer(&text, &is_ready, &request);
        async move { Ok::<_, Infallible>(response) }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(head_timeout).keep_alive(false);
    if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "scrape failed");
    }
}

/// Serves `/metrics` for ever.
pub async fn serve(listener: TcpListener, text: impl Text) {
    serve_within(HEAD_TIMEOUT, listener, text, || true).await;
}

async fn serve_within(head_timeout: Duration, listener: TcpListener, text: impl Text, is_ready: impl Readiness) {
    let strangers = Strangers::new(SCRAPES_MAX, SCRAPE_TIMEOUT);
    loop {
        let (stream, peer) = next_caller(|| listener.accept()).await;
        let (stranger, text, is_ready) = (strangers.enter(peer.ip()).await, text.clone(), is_ready.clone());
        tokio::spawn(async move {
            if let Err(why) = stranger.during(converse(stream, text, is_ready, head_timeout)).await {
                tracing::debug!(%peer, %why, "a scrape was ended");
            }
        });
    }
}

/// As [`serve`], on an address that this host may get later, or that another program may still have: what the daemon is
/// there for does not wait for its metrics.
pub async fn serve_at(address: SocketAddr, text: impl Text) {
    serve_with_readiness(address, text, || true).await;
}

/// As [`serve_at`]. `/ready` answers 503 while `is_ready` is false.
pub async fn serve_with_readiness(address: SocketAddr, text: impl Text, is_ready: impl Readiness) {
    let listener = listen::when_free(address, "metrics_listen").await;
    serve_within(HEAD_TIMEOUT, listener, text, is_ready).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    async fn start(head_timeout: Duration) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let text = || Ok(b"ashlar_up 1\n".to_vec());
        tokio::spawn(serve_within(head_timeout, listener, text, || false));
        address
    }

    async fn ask(address: SocketAddr, line: &str) -> String {
        let exchange = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(format!("{line} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await?;
            std::io::Result::Ok(answer)
        };
        tokio::time::timeout(LONG, exchange).await.expect("an answer in time").expect("an answer")
    }

    #[tokio::test]
    async fn an_answer_says_what_it_is_as_prometheus_3_demands() {
        let address = start(LONG).await;
        let answer = ask(address, "GET /metrics").await;
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        assert!(head.to_lowercase().contains("\r\ncontent-type: text/plain; version=0.0.4\r\n"), "{head}");
        assert_eq!(body, "ashlar_up 1\n");
        assert!(ask(address, "POST /metrics").await.starts_with("HTTP/1.1 405"));
        assert!(ask(address, "GET /").await.starts_with("HTTP/1.1 404"));
    }

    #[tokio::test]
    async fn a_daemon_that_is_not_ready_says_so() {
        assert!(ask(start(LONG).await, "GET /ready").await.starts_with("HTTP/1.1 503"));
    }

    #[tokio::test]
    async fn idle_connections_hold_no_more_than_their_places_and_no_scrape_back() {
        let address = start(Duration::from_secs(3600)).await;
        let mut idle = Vec::new();
        for _ in 0..50 {
            idle.push(TcpStream::connect(address).await.expect("connected"));
        }
        assert!(ask(address, "GET /metrics").await.ends_with("ashlar_up 1\n"));
        // The scrape took the place of one more, and all before it are gone.
        for stream in idle.iter_mut().take(50 - SCRAPES_MAX + 1) {
            let end = tokio::time::timeout(LONG, stream.read(&mut [0; 1])).await.expect("hung up on");
            assert!(matches!(end, Ok(0) | Err(_)));
        }
    }

    #[tokio::test]
    async fn whoever_sends_no_head_in_time_is_hung_up_on() {
        let address = start(Duration::from_millis(50)).await;
        let mut silent = TcpStream::connect(address).await.expect("connected");
        silent.write_all(b"GET /metr").await.expect("sent");
        let mut answer = Vec::new();
        let end = tokio::time::timeout(LONG, silent.read_to_end(&mut answer)).await;
        assert!(end.is_ok(), "still connected");
    }

    #[tokio::test]
    async fn a_port_that_comes_free_later_is_used_then() {
        let before = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = before.local_addr().expect("bound");
        tokio::spawn(serve_at(address, || Ok(b"late 1\n".to_vec())));
        tokio::task::yield_now().await;
        drop(before);
        let scrape = async {
            while TcpStream::connect(address).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(LONG, scrape).await.expect("served");
        assert!(ask(address, "GET /metrics").await.ends_with("late 1\n"));
        assert!(ask(address, "GET /ready").await.starts_with("HTTP/1.1 200"));
    }
}
