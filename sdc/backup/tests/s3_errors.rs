//! An S3 server that refuses requests, and settings that lead to none.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use backup::codec::Codec;
use backup::target::Target;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

/// Looks for backups on a server that answers each request with the status and the error code for its number.
/// Its bucket is empty.
async fn find(answer: impl Fn(u32) -> (u16, &'static str) + Copy + Send + 'static) -> anyhow::Result<(Target, bool)> {
    let (listener, count) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicU32::new(0)));
    let endpoint = format!("http://user:password@{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let count = count.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let (status, code) = answer(count.fetch_add(1, Ordering::Relaxed));
                let (status, body) = if code == "NoSuchKey" && request.uri().query().is_some() {
                    (200, "<ListBucketResult></ListBucketResult>".to_owned())
                } else {
                    (
                        status,
                        format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>Words</Message></Error>"),
                    )
                };
                std::future::ready(Ok::<_, Infallible>(Response::builder().status(status).body(body).unwrap()))
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    let variables = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key"), ("AWS_ENDPOINT_URL", &endpoint)];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Target::find("s3://bucket/prefix", variables, Codec::new(None).unwrap()).await
}

#[tokio::test]
async fn a_refusal_names_its_cause_and_no_password() {
    assert!(!find(|_| (404, "NoSuchKey")).await.unwrap().1, "the store is empty");
    for (status, code, advice) in [
        (404, "NoSuchBucket", "the bucket does not exist; check its name and AWS_ENDPOINT_URL, or create it"),
        (403, "SignatureDoesNotMatch", "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
        (400, "Other", "Words"),
    ] {
        let error = find(move |_| (status, code)).await.err().unwrap();
        assert_eq!(
            format!("{error:#}"),
            format!("cannot read s3://bucket/prefix/format: the S3 server answers {code}: {advice}")
        );
    }
}

#[tokio::test]
async fn a_server_that_has_answered_once_is_tried_more_than_ten_times() {
    let answer = |number| if (4..=14).contains(&number) { (503, "ServiceUnavailable") } else { (404, "NoSuchKey") };
    assert_eq!(find(answer).await.unwrap().0.fetch("file").await.unwrap(), None);
}

#[tokio::test]
async fn a_malformed_setting_is_refused_by_its_name() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let endpoint = format!("http://{address}");
    let valid = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key"), ("AWS_ENDPOINT_URL", &endpoint)];
    let refusal = async |url: &str, wrong: Option<(&str, &str)>| {
        let variables = valid.into_iter().chain(wrong).map(|(name, value)| (name.to_owned(), value.to_owned()));
        Target::find(url, variables, Codec::new(None).unwrap()).await.err().unwrap().to_string()
    };
    for (name, value) in [
        ("AWS_ENDPOINT_URL", &*address),
        ("AWS_ENDPOINT_URL", &format!("{endpoint} ")),
        ("AWS_ENDPOINT_URL_S3", &format!("\"{endpoint}\"")),
        ("AWS_ENDPOINT_URL", "http://user:password@127.0.0.1:99999"),
        ("AWS_ACCESS_KEY_ID", "id\r"),
        ("AWS_SECRET_ACCESS_KEY", "key\r"),
        ("AWS_SESSION_TOKEN", "\u{feff}token"),
        ("AWS_REGION", "us east"),
    ] {
        let said = refusal("s3://bucket", Some((name, value))).await;
        assert!(said.starts_with(&format!("{name} ")) && !said.contains(value), "{said}");
    }
    assert!(refusal("s3://my bucket/prefix", None).await.contains("a bucket's name has only"));
}
