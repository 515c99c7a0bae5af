//! Buckets with rules. The S3 server lacks them, so a layer in front of it applies them as Amazon describes them.

use std::collections::BTreeSet;

use backup::retention::apply;
use s3s::Body;

use super::*;

#[derive(Default)]
pub struct Rules {
    has_object_lock: bool,
    denies_deletion: bool,
    /// It announces an expiry in a header.
    expires: bool,
    /// What its one lifecycle rule does, if it tells.
    lifecycle: Option<&'static str>,
    lacks_conditional_writes: bool,
    /// The next uploads of so many objects stall.
    stalls: u32,
    /// By their paths.
    archived: BTreeSet<String>,
    requests: u64,
}

impl Rules {
    pub fn refusal(&mut self, request: &Request<Incoming>) -> Option<Response<Body>> {
        let path = request.uri().path();
        let has_checksum = request.headers().keys().any(|name| name.as_str().starts_with("x-amz-checksum-"));
        self.requests += 1;
        if let Some(action) =
            self.lifecycle.filter(|_| request.uri().query().is_some_and(|own| own.contains("lifecycle")))
        {
            let rule = format!("<Rule><ID>old</ID><Status>Enabled</Status>{action}</Rule>");
            return Some(Response::new(format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>").into()));
        }
        let is_conditional = request.headers().contains_key("if-none-match");
        let (status, code) = match *request.method() {
            Method::POST => (501, "NotImplemented"),
            Method::PUT if is_conditional && self.lacks_conditional_writes => (501, "NotImplemented"),
            Method::DELETE if self.denies_deletion => (403, "AccessDenied"),
            Method::GET if self.archived.contains(path) => (403, "InvalidObjectState"),
            Method::PUT if self.has_object_lock && !has_checksum => (400, "InvalidRequest"),
            Method::PUT if self.stalls > 0 && path.contains("/objects/") => {
                self.stalls -= 1;
                (400, "RequestTimeout")
            }
            Method::PUT => {
                self.archived.remove(path);
                return None;
            }
            _ => return None,
        };
        Some(Response::builder().status(status).body(format!("<Error><Code>{code}</Code></Error>").into()).unwrap())
    }

    pub fn describe(&self, path: &str, response: &mut Response<Body>) {
        if self.expires {
            let value = r#"expiry-date="Fri, 01 Jan 2100 00:00:00 GMT", rule-id="old""#;
            response.headers_mut().insert("x-amz-expiration", value.parse().unwrap());
        }
        if self.archived.contains(path) {
            response.headers_mut().insert("x-amz-storage-class", "GLACIER".parse().unwrap());
        }
        if path == "/bucket" {
            let mut listing = String::from_utf8(response.body().bytes().unwrap().to_vec()).unwrap();
            for key in self.archived.iter().map(|path| format!("{}</Key>", &path["/bucket/".len()..])) {
                listing = listing.replace(&key, &format!("{key}<StorageClass>GLACIER</StorageClass>"));
            }
            *response.body_mut() = listing.into();
        }
    }
}

struct Bucket {
    directory: TempDir,
    variables: Vec<(String, String)>,
    rules: Arc<Mutex<Rules>>,
    disk: Disk,
    newest: Option<Backup>,
}

impl Bucket {
    async fn new(rules: Rules, blocks: u64) -> Self {
        let directory = TempDir::new().unwrap();
        let rules = Arc::new(Mutex::new(rules));
        let variables = serve_s3(&directory, rules.clone()).await;
        let disk = Disk { blocks: (1..=blocks).map(Some).collect(), ..Disk::default() };
        Self { directory, variables, rules, disk, newest: None }
    }

    async fn open(&self) -> Target {
        Target::open("s3://bucket", self.variables.clone(), Codec::new(None).unwrap(), true).await.unwrap()
    }

    /// Changes a block, backs up with `--keep 1`, restores, and returns the notes.
    async fn back_up(&mut self, number: u64) -> String {
        let target = self.open().await;
        let progress = Arc::default();
        self.disk.blocks[0] = Some(1000 + number);
        let source = Arc::new(self.disk.clone());
        let new = save(&target, source, backup(number, &self.disk), self.newest.as_ref(), &progress).await.unwrap();
        apply(&target, &new, Some(1), &progress).await.unwrap();
        holds(&target, &new, &self.disk).await;
        (self.disk.former, self.newest) = (Some(self.disk.blocks.clone()), Some(new));
        progress.notes().join("\n")
    }
}

#[tokio::test]
async fn a_locked_bucket_and_stalled_uploads_take_backups() {
    let mut bucket = Bucket::new(Rules { has_object_lock: true, stalls: 2, ..Rules::default() }, 2).await;
    bucket.back_up(1).await;
    assert!(bucket.back_up(2).await.starts_with("removed 1 older"));
}

#[tokio::test]
async fn a_key_that_may_not_delete_backs_up_and_another_key_cleans() {
    let mut bucket = Bucket::new(Rules { denies_deletion: true, ..Rules::default() }, 2).await;
    for number in 1..4 {
        assert!(bucket.back_up(number).await.starts_with("this key may not delete"));
    }
    bucket.rules.lock().unwrap().denies_deletion = false;
    assert!(bucket.back_up(4).await.starts_with("removed 3 older backups, "));
    assert_eq!(files(&bucket.directory.path().join("bucket/claims")), 0);
}

#[tokio::test]
async fn a_bucket_that_expires_objects_is_refused_before_any_data_is_read() {
    let bucket = Bucket::new(Rules { expires: true, ..Rules::default() }, 2).await;
    let refusal = saved(&bucket.open().await, 1, &bucket.disk, None).await.unwrap_err().to_string();
    assert!(refusal.starts_with("a lifecycle rule") && bucket.disk.reads.load(Ordering::Relaxed) == 0, "{refusal}");
}

#[tokio::test]
async fn the_lifecycle_rules_count_and_not_what_a_header_announces() {
    let noncurrent =
        Some("<NoncurrentVersionExpiration><NoncurrentDays>30</NoncurrentDays></NoncurrentVersionExpiration>");
    Bucket::new(Rules { expires: true, lifecycle: noncurrent, ..Rules::default() }, 2).await.back_up(1).await;
    let current = Some("<Expiration><Days>30</Days></Expiration>");
    let bucket = Bucket::new(Rules { lifecycle: current, ..Rules::default() }, 2).await;
    let refusal = saved(&bucket.open().await, 1, &bucket.disk, None).await.unwrap_err().to_string();
    assert!(refusal.starts_with("a lifecycle rule 'old'"), "{refusal}");
}

#[tokio::test]
async fn a_request_that_the_server_does_not_implement_is_not_repeated() {
    let bucket = Bucket::new(Rules { lacks_conditional_writes: true, ..Rules::default() }, 2).await;
    let target = bucket.open().await;
    bucket.rules.lock().unwrap().requests = 0;
    assert!(target.create("file", vec![1]).await.unwrap());
    assert_eq!(bucket.rules.lock().unwrap().requests, 2);
}

#[tokio::test]
async fn archived_blocks_are_stored_again_and_the_check_needs_no_request_for_each() {
    let mut bucket = Bucket::new(Rules::default(), 40).await;
    bucket.back_up(1).await;
    let target = bucket.open().await;
    let lists = bucket.newest.as_ref().unwrap().lists(&target).await.unwrap();
    let old = target.names(&lists[0], 5).await.unwrap();
    bucket.rules.lock().unwrap().archived.extend(old.iter().map(|name| format!("/bucket/{}", Target::object(name))));
    assert!(bucket.back_up(2).await.starts_with("5 objects of the previous backup were"));
    bucket.rules.lock().unwrap().requests = 0;
    save(
        &target,
        Arc::new(bucket.disk.clone()),
        unread(backup(3, &bucket.disk)),
        bucket.newest.as_ref(),
        &Arc::default(),
    )
    .await
    .unwrap();
    assert!(bucket.rules.lock().unwrap().requests < 30);
}
