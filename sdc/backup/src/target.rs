//! The backup location and its layout.
//!
//! ```text
//! format                     says that these are backups, of which version, and whether encrypted
//! backups/VOLUME/MOMENT      one backup: its size, and the hash of its list of lists
//! objects/ab/cdef..          blocks, patches and lists, by hash
//! unfinished/SNAPSHOT        the lists that a backup has written so far
//! checkpoints/SNAPSHOT       the blocks that it has written since
//! claims/KIND-NUMBER         somebody writes, reads, or cleans
//! damaged/NUMBER             names of objects that have to be written anew
//! removed/NUMBER             a removal after which there was no whole cleaning
//! state/summary              what the last count has found
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use anyhow::{Context, bail, ensure};
use blake3::Hash;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use mdm_api::text::printable;
use object_store::aws::AmazonS3;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload, RetryConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::bucket::BucketRules;
use crate::catalogue::{self, Catalogue};
use crate::clock::{Clock, HostClock};
use crate::codec::{CONTENT_BYTES_MAX, Codec};
use crate::evidence::Witnesses;
use crate::failure::{Cause, StoreError, is_missing_file};
use crate::list::List;
use crate::pace::Pace;
use crate::s3;
use crate::{damage, directory};

/// The layout above. Format 1 has no patches.
const FORMAT: u32 = 2;
/// The store has backups, but has lost the file that names its format.
const FORMAT_UNKNOWN: u32 = 0;
/// The name of a block that has only zeros, and of a list that has only such blocks: nothing is stored for it.
pub const ZEROS: Hash = Hash::from_bytes([0; 32]);

/// Says what is there.
const FORMAT_FILE: &str = "format";

/// The folders with records of work. Where a key may not delete, a tombstone takes the place of such a file.
pub(crate) const RECORD_FOLDERS: [&str; 5] = ["unfinished", "checkpoints", "claims", "damaged", "removed"];
/// No record has this length.
const TOMBSTONE: &[u8] = b"-";

fn is_record(name: &str) -> bool {
    RECORD_FOLDERS.iter().any(|folder| name.starts_with(folder))
}

fn is_tombstone(name: &str, bytes: u64) -> bool {
    bytes == TOMBSTONE.len() as u64 && is_record(name)
}

/// No file of this name is larger.
fn bytes_max(name: &str) -> u64 {
    match name.split('/').next() {
        Some(FORMAT_FILE | catalogue::FOLDER | "claims") => catalogue::ENTRY_BYTES_MAX,
        // One name for each block of 32 TiB.
        Some(damage::FOLDER) => 1 << 30,
        _ => CONTENT_BYTES_MAX as u64,
    }
}

/// True for a file among the records that some other program has left, such as `.DS_Store`.
fn is_foreign(folder: &str, name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase() || byte == b'-');
    is_record(folder) && !is_plain || folder == "claims" && !name.contains('-')
}

/// Its content.
#[derive(Serialize, Deserialize)]
struct Marker {
    ashlar_backups: u32,
    /// Of nothing: another key gives another name.
    check: String,
}

/// An open target.
#[derive(Clone)]
pub struct Target {
    store: Arc<dyn ObjectStore>,
    /// The same, with a checksum in each upload.
    checked_store: Arc<dyn ObjectStore>,
    /// The first again, unless it is a directory.
    bucket: Option<Arc<AmazonS3>>,
    rules: Arc<BucketRules>,
    witnesses: Arc<Witnesses>,
    answers: Arc<AtomicU64>,
    format: Arc<AtomicU32>,
    root: Path,
    url: String,
    codec: Codec,
    clock: Arc<dyn Clock>,
    pace: Arc<Pace>,
}

/// An object that is damaged or missing.
#[derive(Debug)]
pub struct Damaged(String, pub(crate) Hash);

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Damaged {}

impl Target {
    /// Opens `file:///directory` or `s3://bucket/prefix`. Where there is nothing yet, backups may begin if `is_new` allows it.
    /// A bucket's keys, region and address come from variables that other tools for S3 know, as in the environment.
    pub async fn open(
        url: &str,
        variables: impl IntoIterator<Item = (String, String)>,
        codec: Codec,
        is_new: bool,
    ) -> anyhow::Result<Self> {
        let (target, is_begun) = Self::find(url, variables, codec).await?;
        if !is_begun {
            ensure!(is_new, "{url} has no backups");
            target.begin().await?;
        }
        Ok(target)
    }

    /// The same without changing anything: `false` if no backup was begun there.
    pub async fn find(
        url: &str,
        variables: impl IntoIterator<Item = (String, String)>,
        codec: Codec,
    ) -> anyhow::Result<(Self, bool)> {
        let variables = variables.into_iter().collect();
        // A wrong address fails soon. A server that has answered once may be restarting.
        let rules = Arc::default();
        let Connected { stores: [store, _], bucket, root } = connect(url, &variables, RetryConfig::default(), &rules)?;
        let mut target = Self { rules, bucket, ..Self::over(store, root, url, codec, Arc::new(HostClock)) };
        let is_begun = target.check_format().await?;
        [target.store, target.checked_store] =
            connect(url, &variables, s3::retries_during_outage(), &target.rules)?.stores;
        Ok((target, is_begun))
    }

    /// Lets backups begin there.
    pub async fn begin(&self) -> anyhow::Result<()> {
        // Somebody else may begin at the same time, perhaps with another key: the first one counts.
        self.create(FORMAT_FILE, serde_json::to_vec(&self.marker())?).await?;
        ensure!(self.check_format().await?, "cannot read back a file that was just written to {}", self.url);
        Ok(())
    }

    /// False for a store that releases before 0.4.0 can use too. A change of one page then costs a whole block.
    pub fn takes_patches(&self) -> bool {
        self.format.load(Ordering::Relaxed) >= FORMAT
    }

    /// Lets the store take patches. Its backups stay as they are, but older releases refuse it from now on.
    pub async fn upgrade(&self) -> anyhow::Result<()> {
        self.store(FORMAT_FILE, serde_json::to_vec(&self.marker())?).await?;
        self.check_format().await.map(drop)
    }

    fn marker(&self) -> Marker {
        Marker { ashlar_backups: FORMAT, check: self.codec.name(b"").to_string() }
    }

    /// Fails if what is there is not for this software or this key; `false`: nothing is there.
    async fn check_format(&self) -> anyhow::Result<bool> {
        let Some(found) = self.fetch_surely(FORMAT_FILE).await? else { return self.check_without_format().await };
        let url = &self.url;
        let found: Marker = serde_json::from_slice(&found).with_context(|| format!("{url}/format is damaged"))?;
        ensure!(
            (1..=FORMAT).contains(&found.ashlar_backups),
            "{url} has backups of format {}, but this release supports only formats up to {FORMAT}: upgrade this host",
            found.ashlar_backups
        );
        let of_the_key = if self.codec.encrypts() {
            "with another key, or without a key: use the same key file, or an empty store. Every byte of that file counts, also a line end"
        } else {
            "with a key: add --key-file, or key_file to a named store"
        };
        ensure!(found.check == self.marker().check, "the backups at {url} were written {of_the_key}");
        self.format.store(found.ashlar_backups, Ordering::Relaxed);
        Ok(true)
    }

    /// The same if the file that tells is missing. The entries of the catalogue then show whether the key is right.
    async fn check_without_format(&self) -> anyhow::Result<bool> {
        let Catalogue { backups, damaged, .. } = catalogue::all(self, None).await?;
        ensure!(
            !backups.is_empty() || damaged.is_empty(),
            "{} has lost its file '{FORMAT_FILE}', and its backups cannot be read with this key: use the key that they \
             were written with, or an empty store",
            self.url
        );
        if !backups.is_empty() {
            self.format.store(FORMAT_UNKNOWN, Ordering::Relaxed);
        }
        Ok(!backups.is_empty())
    }

    /// Writes that file again if it is missing.
    pub(crate) async fn restore_format(&self) -> anyhow::Result<()> {
        if self.format.load(Ordering::Relaxed) == FORMAT_UNKNOWN { self.begin().await } else { Ok(()) }
    }

    /// A target at a store that is connected already, and that is not looked at.
    pub fn over(store: Arc<dyn ObjectStore>, root: Path, url: &str, codec: Codec, clock: Arc<dyn Clock>) -> Self {
        Self {
            checked_store: store.clone(),
            store,
            bucket: None,
            rules: Arc::default(),
            witnesses: Arc::default(),
            answers: Arc::default(),
            format: Arc::new(FORMAT.into()),
            root,
            url: url.trim_end_matches('/').to_owned(),
            codec,
            clock,
            pace: Arc::default(),
        }
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// How objects are written.
    pub fn codec(&self) -> &Codec {
        &self.codec
    }

    /// By which claims are judged.
    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Names are generated by this crate and need no escaping: any user text in them is already encoded.
    fn path(&self, name: &str) -> Path {
        let own = Path::parse(name).unwrap_or_else(|_| Path::from(name));
        self.root.parts().chain(own.parts()).collect()
    }

    fn failure(&self, what: &str, name: &str, error: &Error) -> anyhow::Error {
        anyhow::Error::new(StoreError::new(error)).context(format!("cannot {what} {}/{name}", self.url))
    }

    /// What stands there, if something does. What cannot be a file of a store reads as empty, and so counts as damaged.
    pub async fn fetch(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        if let Some(root) = self.directory()
            && directory::is_special(root.join(name)).await?
        {
            return Ok(Some(Bytes::new()));
        }
        let got = match self.store.get(&self.path(name)).await {
            Ok(got) if got.meta.size > bytes_max(name) => Ok(Bytes::new()),
            Ok(got) => got.bytes().await,
            Err(error) => Err(error),
        };
        match self.answered(got) {
            Ok(bytes) => Ok((!is_tombstone(name, bytes.len() as u64)).then_some(bytes)),
            Err(error) if is_missing_file(&error) => Ok(None),
            Err(error) => Err(self.failure("read", name, &error)),
        }
    }

    /// Writes what is to stand there, as a whole or not at all.
    pub async fn store(&self, name: &str, bytes: impl Into<PutPayload>) -> anyhow::Result<()> {
        self.put(name, bytes.into(), PutMode::Overwrite).await.map_err(|error| self.failure("write", name, &error))
    }

    /// The directory, unless it is a bucket.
    pub(crate) fn directory(&self) -> Option<&std::path::Path> {
        self.url.strip_prefix("file://").map(AsRef::as_ref)
    }

    async fn put(&self, name: &str, bytes: PutPayload, mode: PutMode) -> Result<(), Error> {
        self.upload(name, bytes, mode).await?;
        let Some(root) = self.directory() else { return Ok(()) };
        let closed = crate::private::close_file(root, name).await;
        closed.map_err(|error| Error::Generic { store: "LocalFileSystem", source: error.into() })
    }

    async fn upload(&self, name: &str, bytes: PutPayload, mode: PutMode) -> Result<(), Error> {
        let path = self.path(name);
        if !self.rules.needs_checksums.load(Ordering::Relaxed) {
            match self.store.put_opts(&path, bytes.clone(), mode.clone().into()).await {
                Err(error) if StoreError::new(&error).cause == Cause::InvalidRequest => {}
                stored => return stored.map(drop),
            }
        }
        self.checked_store.put_opts(&path, bytes, mode.into()).await?;
        self.rules.needs_checksums.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Refuses a bucket that deletes data by its age. New backups share the objects of old ones.
    pub(crate) async fn check_no_expiry(&self) -> anyhow::Result<()> {
        let Some(bucket) = &self.bucket else { return Ok(()) };
        let (rule, hint) = match self.rules.lifecycle(bucket).await {
            Some(rules) => (rules.expiring_rule(self.root.as_ref()).map(|id| format!(" '{}'", printable(id))), ""),
            None => (
                self.rules.expires.load(Ordering::Relaxed).then(String::new),
                ". If it deletes only noncurrent versions, allow this key s3:GetLifecycleConfiguration",
            ),
        };
        let Some(rule) = rule else { return Ok(()) };
        bail!(
            "a lifecycle rule{rule} of {} deletes old objects, which new backups still need: remove the rule, and let \
             --keep remove old backups{hint}",
            self.url
        )
    }

    pub(crate) fn witnesses(&self) -> &Witnesses {
        &self.witnesses
    }

    /// Grows whenever the store answers a request, or lists a file.
    pub fn answer_count(&self) -> u64 {
        self.answers.load(Ordering::Relaxed)
    }

    fn answered<T>(&self, answer: T) -> T {
        self.answers.fetch_add(1, Ordering::Relaxed);
        answer
    }

    /// Without a key, people can read such a file too.
    pub(crate) fn encode_json(&self, value: &impl Serialize) -> anyhow::Result<Vec<u8>> {
        let text = serde_json::to_vec_pretty(value)?;
        if self.codec.encrypts() { self.codec.encode(&text) } else { Ok(text) }
    }

    pub(crate) fn decode_json<T: DeserializeOwned>(&self, stored: &[u8]) -> anyhow::Result<T> {
        let text = if self.codec.encrypts() { self.codec.decode(stored)? } else { stored.to_vec() };
        Ok(serde_json::from_slice(&text)?)
    }

    /// True if the store has refused a deletion.
    pub(crate) fn denies_deletion(&self) -> bool {
        self.rules.denies_deletion.load(Ordering::Relaxed)
    }

    /// The same unless something stands there: false. Where the store cannot tell, the last one to write wins.
    pub async fn create(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<bool> {
        match self.put(name, bytes.clone().into(), PutMode::Create).await {
            Ok(()) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            // Some servers and file systems do not know how. Whatever else is wrong is wrong of this, too.
            Err(_) => self.store(name, bytes).await.map(|()| true),
        }
    }

    /// Removes it; done if it is not there.
    pub async fn remove(&self, name: &str) -> anyhow::Result<()> {
        let error = match self.answered(self.store.delete(&self.path(name)).await) {
            Err(error) if !is_missing_file(&error) => self.failure("remove", name, &error),
            _ => return Ok(()),
        };
        let is_denied = Cause::of(&error) == Cause::Denied;
        self.rules.denies_deletion.fetch_or(is_denied, Ordering::Relaxed);
        if is_denied && is_record(name) { self.store(name, TOMBSTONE).await } else { Err(error) }
    }

    /// Removes what a key without the right to delete has left.
    pub(crate) async fn remove_tombstones(&self) -> anyhow::Result<()> {
        for folder in RECORD_FOLDERS {
            let all: Vec<_> = self.stream(folder).try_collect().await?;
            for (name, _) in all.iter().filter(|(_, file)| is_tombstone(folder, file.size)) {
                self.remove(&format!("{folder}/{name}")).await?;
            }
        }
        Ok(())
    }

    /// Everything under a folder: what follows the folder's name, and when it was written.
    pub async fn list(&self, folder: &str) -> anyhow::Result<Vec<(String, ObjectMeta)>> {
        self.stream(folder).try_filter(|(_, file)| ready(!is_tombstone(folder, file.size))).try_collect().await
    }

    /// The same of a folder that may hold millions of files.
    pub fn stream(&self, folder: &str) -> impl Stream<Item = anyhow::Result<(String, ObjectMeta)>> {
        let prefix = self.path(folder);
        let named = move |found: object_store::Result<ObjectMeta>| {
            let object = match self.answered(found) {
                Ok(object) => object,
                Err(error) => return Some(Err(self.failure("list", folder, &error))),
            };
            let rest: Vec<_> = object.location.prefix_match(&prefix)?.map(|part| part.as_ref().to_owned()).collect();
            Some(rest.join("/")).filter(|name| !is_foreign(folder, name)).map(|name| Ok((name, object)))
        };
        self.store.list(Some(&self.path(folder))).filter_map(move |found| ready(named(found)))
    }

    /// All objects, each with its size and whether it seems readable.
    pub(crate) fn objects(&self) -> impl Stream<Item = anyhow::Result<(Hash, u64, bool)>> {
        self.stream("objects").try_filter_map(|(name, file)| {
            let name = Hash::from_hex(name.replace('/', "")).ok();
            ready(Ok(name.map(|name| (name, file.size, self.seems_readable(&name, &file)))))
        })
    }

    fn seems_readable(&self, name: &Hash, file: &ObjectMeta) -> bool {
        // A disk may have a name and nothing more of what was written when its power failed.
        !self.rules.take_archived(name) && file.size > 0
    }

    /// Where an object stands.
    pub fn object(name: &Hash) -> String {
        let hex = name.to_hex();
        format!("objects/{}/{}", &hex[..2], &hex[2..])
    }

    /// True if the object is there, and is not archived.
    pub async fn has(&self, name: &Hash) -> anyhow::Result<bool> {
        let place = Self::object(name);
        match self.answered(self.store.head(&self.path(&place)).await) {
            Ok(file) => Ok(self.seems_readable(name, &file)),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failure("look for", &place, &error)),
        }
    }

    /// The content of an object, which is what its name says.
    pub async fn content(&self, name: &Hash) -> anyhow::Result<Vec<u8>> {
        let place = Self::object(name);
        let damaged = |how| Damaged(format!("{}/{place} is {how}", self.url), *name);
        let stored = self.pace.request(self.clock(), || self.fetch(&place)).await?;
        let content = self.codec.decode(&stored.context(damaged("missing"))?).context(damaged("damaged"))?;
        ensure!(self.codec.name(&content) == *name, damaged("damaged"));
        Ok(content)
    }

    /// Writes an object, as the codec has made it.
    pub async fn store_object(&self, name: &Hash, stored: Vec<u8>) -> anyhow::Result<()> {
        let (place, stored) = (Self::object(name), Bytes::from(stored));
        self.pace.request(self.clock(), || self.store(&place, stored.clone())).await?;
        let Some(root) = self.directory() else { return Ok(()) };
        directory::drop_cache(root.join(&place)).await.with_context(|| format!("cannot open {}/{place}", self.url))
    }

    /// The first `length` names of a list. Earlier releases took lists of volumes that had another size then: what these lack is zeros.
    pub async fn names(&self, list: &Hash, length: usize) -> anyhow::Result<Vec<Hash>> {
        Ok(List::read(self, list).await?.with_length(length).blocks)
    }
}

/// Names as a list has them.
pub fn parse_names(content: &[u8]) -> Vec<Hash> {
    content.as_chunks::<32>().0.iter().map(|name| Hash::from_bytes(*name)).collect()
}

struct Connected {
    /// The second sends a checksum with each upload.
    stores: [Arc<dyn ObjectStore>; 2],
    bucket: Option<Arc<AmazonS3>>,
    root: Path,
}

fn connect(
    url: &str,
    variables: &BTreeMap<String, String>,
    retries: RetryConfig,
    rules: &Arc<BucketRules>,
) -> anyhow::Result<Connected> {
    if let Some(directory) = url.strip_prefix("file://") {
        ensure!(directory.starts_with('/'), "{url}: use file:// with an absolute path, such as file:///mnt/backups");
        // Not made: where nothing is mounted, a backup would fill the host's own disk.
        let refusal = || format!("cannot open {directory}, which must exist and be mounted");
        // The library's message for this is hard to read.
        std::fs::metadata(directory).with_context(refusal)?;
        let found = LocalFileSystem::new_with_prefix(directory).with_context(refusal)?;
        let store = Arc::new(found.with_fsync(true));
        return Ok(Connected { stores: [store.clone(), store], bucket: None, root: Path::default() });
    }
    let Some(place) = url.strip_prefix("s3://") else {
        bail!("{url}: the backup location must be file:///directory or s3://bucket/prefix");
    };
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    let [plain, checked] = s3::open(url, bucket, variables, retries, rules)?.map(Arc::new);
    Ok(Connected {
        stores: [plain.clone(), checked],
        bucket: Some(plain),
        root: Path::parse(prefix.trim_matches('/'))?,
    })
}
