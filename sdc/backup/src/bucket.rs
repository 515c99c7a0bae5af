//! Reads from a bucket's responses what `object_store` leaves out: storage classes, expiry, and stalled uploads.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use blake3::Hash;
use http::{Method, StatusCode};
use object_store::ClientOptions;
use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer};
use tokio::sync::OnceCell;

use crate::failure::element;
use crate::lifecycle::Lifecycle;

/// Objects of these classes are listed, but cannot be read.
const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];
/// How long the signature of a request for the lifecycle rules holds.
const SIGNED_FOR: Duration = Duration::from_secs(900);

/// What the responses of a store have shown.
#[derive(Debug, Default)]
pub(crate) struct BucketRules {
    /// Archived objects that nobody has asked about yet.
    archived: Mutex<HashSet<Hash>>,
    /// For the request that the library lacks.
    client: OnceLock<HttpClient>,
    lifecycle: OnceCell<Option<Lifecycle>>,
    /// A response has announced an expiry. Ceph also does that for rules that delete only noncurrent versions.
    pub(crate) expires: AtomicBool,
    /// Uploads need a checksum.
    pub(crate) needs_checksums: AtomicBool,
    /// This key may not delete.
    pub(crate) denies_deletion: AtomicBool,
}

impl BucketRules {
    /// True if the response that has just named this object called it archived.
    pub(crate) fn take_archived(&self, name: &Hash) -> bool {
        self.archived().remove(name)
    }

    /// The bucket's lifecycle rules. `None` if the server does not tell them, or not to this key.
    pub(crate) async fn lifecycle(&self, bucket: &AmazonS3) -> Option<&Lifecycle> {
        let read = async {
            let options = SignedUrlOptions::default().with_query([("lifecycle", "")]);
            let url = bucket.signed_url_opts(Method::GET, &Path::default(), SIGNED_FOR, &options).await.ok()?;
            let request = http::Request::get(url.as_str()).body(Vec::new().into()).ok()?;
            let body = self.client.get()?.execute(request).await.ok()?.into_body().bytes().await.ok()?;
            let text = String::from_utf8_lossy(&body);
            let has_none = element(&text, "Code") == Some("NoSuchLifecycleConfiguration");
            if has_none { Some(Lifecycle::default()) } else { Lifecycle::parse(&text) }
        };
        self.lifecycle.get_or_init(|| read).await.as_ref()
    }

    fn archived(&self) -> MutexGuard<'_, HashSet<Hash>> {
        self.archived.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note_listing(&self, text: &str) {
        let archived = text.split("<Contents>").filter(|entry| is_archive(element(entry, "StorageClass")));
        self.archived().extend(archived.filter_map(|entry| object_at(element(entry, "Key")?)));
    }
}

fn is_archive(class: Option<&str>) -> bool {
    class.is_some_and(|class| ARCHIVE_CLASSES.contains(&class))
}

fn object_at(path: &str) -> Option<Hash> {
    Hash::from_hex(path.rsplit_once("objects/")?.1.replace('/', "")).ok()
}

/// A connector or a client whose responses update the rules.
#[derive(Debug)]
pub(crate) struct Watched<T>(pub(crate) T, pub(crate) Arc<BucketRules>);

impl<T: HttpConnector> HttpConnector for Watched<T> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.0.connect(options)?;
        self.1.client.get_or_init(|| client.clone());
        Ok(HttpClient::new(Watched(client, self.1.clone())))
    }
}

#[async_trait]
impl HttpService for Watched<HttpClient> {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Self(client, rules) = self;
        let object = object_at(request.uri().path());
        let must_last = object.is_some() || request.uri().path().ends_with("/format");
        let is_head = request.method() == Method::HEAD;
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let mut response = client.execute(request).await?;
        // The library would repeat these for minutes, as it does after every status from 500 on.
        if matches!(response.status(), StatusCode::NOT_IMPLEMENTED | StatusCode::INSUFFICIENT_STORAGE) {
            *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
        }
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        if must_last && header("x-amz-expiration").is_some_and(|value| value.contains("expiry-date")) {
            rules.expires.store(true, Ordering::Relaxed);
        }
        if is_head && (is_archive(header("x-amz-storage-class")) || header("x-amz-archive-status").is_some()) {
            rules.archived().extend(object);
        }
        if !is_listing && response.status() != StatusCode::BAD_REQUEST {
            return Ok(response);
        }
        let (mut head, body) = response.into_parts();
        let body = body.bytes().await?;
        let text = String::from_utf8_lossy(&body);
        rules.note_listing(&text);
        // The library repeats a request after this status, but S3 says it with 400.
        if element(&text, "Code") == Some("RequestTimeout") {
            head.status = StatusCode::REQUEST_TIMEOUT;
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}
