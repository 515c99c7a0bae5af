//! Errors of a store in few words. The library's own text repeats each cause, quotes whole responses, and has the URL with its password.

use std::error::Error;
use std::fmt;

use object_store::client::HttpError;
use rustix::io::Errno;

/// The part of a response that is quoted, in characters.
const QUOTED_MAX: usize = 160;
/// How Ceph, MinIO and others say that a bucket is full.
const FULL_CODES: [&str; 5] = [
    "QuotaExceeded",
    "InsufficientCapacity",
    "InsufficientStorage",
    "XMinioStorageFull",
    "XMinioAdminBucketQuotaExceeded",
];

/// The failures that have a remedy of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The disk cannot read this file.
    BadSector,
    /// The object is in an archive class.
    Archived,
    /// The key or the user may not do this.
    Denied,
    /// There is no space, or a quota is used up.
    Full,
    /// A bucket with Object Lock answers so to an upload without a checksum.
    InvalidRequest,
    Other,
}

impl Cause {
    pub(crate) fn of(error: &anyhow::Error) -> Self {
        error.downcast_ref::<StoreError>().map_or(Self::Other, |error| error.cause)
    }
}

/// A request to the store has failed.
#[derive(Debug)]
pub(crate) struct StoreError {
    text: String,
    pub(crate) cause: Cause,
}

impl StoreError {
    pub(crate) fn new(error: &object_store::Error) -> Self {
        let causes = Vec::from_iter(std::iter::successors(Some(error as &dyn Error), |error| (*error).source()));
        let cause = causes.last().map(ToString::to_string).unwrap_or_default();
        let quote = |text: &str| String::from_iter(text.lines().next().unwrap_or_default().chars().take(QUOTED_MAX));
        let code = element(&cause, "Code");
        let text = match code {
            Some(code) => {
                let advice = advice(code).or_else(|| element(&cause, "Message")).unwrap_or("no reason given");
                format!("the S3 server answers {}: {}", quote(code), quote(advice))
            }
            None if causes.iter().any(|cause| cause.is::<HttpError>()) => {
                format!("no answer from the S3 server: {}; check the server and AWS_ENDPOINT_URL", quote(&cause))
            }
            None => quote(&cause),
        };
        let errno = causes.iter().find_map(|cause| Errno::from_io_error(cause.downcast_ref()?));
        let cause = match (code, errno) {
            (_, Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN)) => Cause::BadSector,
            (_, Some(Errno::NOSPC | Errno::DQUOT)) => Cause::Full,
            (Some(code), _) if FULL_CODES.contains(&code) => Cause::Full,
            (Some("InvalidObjectState"), _) => Cause::Archived,
            (Some("AccessDenied"), _) | (_, Some(Errno::PERM)) => Cause::Denied,
            (Some("InvalidRequest" | "MissingContentMD5"), _) => Cause::InvalidRequest,
            _ => Cause::Other,
        };
        Self { text, cause }
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for StoreError {}

/// True if only the file is missing, and not its whole bucket.
pub(crate) fn is_missing_file(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { source, .. } if element(&source.to_string(), "Code") != Some("NoSuchBucket"))
}

/// The text of an element in an S3 error response, which the library gives only as a part of its message.
pub(crate) fn element<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    Some(message.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

fn advice(code: &str) -> Option<&'static str> {
    Some(match code {
        "NoSuchBucket" => "the bucket does not exist; check its name and AWS_ENDPOINT_URL, or create it",
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        "AccessDenied" => "check that this key may list, read, write and delete the objects of the bucket",
        "InvalidObjectState" => "the object is archived; restore it with the tools of your S3 service first",
        "RequestTimeTooSkewed" => "set the clock of this host",
        _ if FULL_CODES.contains(&code) => "the bucket is full; give it more space, or remove backups",
        _ => return None,
    })
}
