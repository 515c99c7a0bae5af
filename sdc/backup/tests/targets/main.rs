//! Backups in a directory, and on a server that speaks S3.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

mod buckets;
mod patches;
mod read_back;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use backup::catalogue::{self, Backup};
use backup::claim::{Claim, Work};
use backup::clean::clean;
use backup::codec::Codec;
use backup::progress::Progress;
use backup::restore::{Nowhere, Sink, restore};
use backup::save::{Source, State, save};
use backup::target::Target;
use backup::{BLOCK_BYTES, BLOCKS_PER_LIST};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const MIB: usize = BLOCK_BYTES as usize;
const KEY: [u8; 40] = [5; 40];

/// A volume in memory: the first bytes of each block that is not blank.
#[derive(Clone, Default)]
struct Disk {
    blocks: Vec<Option<u64>>,
    former: Option<Vec<Option<u64>>>,
    reads: Arc<AtomicU64>,
    breaks_at: Option<u64>,
}

impl Source for Disk {
    fn size_bytes(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK_BYTES
    }

    fn look(&self, first: usize, count: usize) -> anyhow::Result<Vec<State>> {
        let state = |at: usize| match (&self.former, self.blocks[at]) {
            (Some(former), now) if former.get(at).copied().flatten() == now => State::Same,
            (_, None) => State::Zeros,
            (_, Some(_)) => State::Unknown,
        };
        Ok((first..first + count).map(state).collect())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.breaks_at != Some(self.reads.fetch_add(1, Ordering::Relaxed)),
            "the host was switched off"
        );
        let value = self.blocks[(offset / BLOCK_BYTES) as usize].unwrap_or_default();
        into[..8].copy_from_slice(&value.to_le_bytes());
        Ok(())
    }
}

#[derive(Default)]
struct Restored(Mutex<Vec<(u64, u64)>>, AtomicBool);

impl Sink for Restored {
    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        assert!(bytes.len() == MIB && bytes[8..].iter().all(|byte| *byte == 0));
        self.0.lock().unwrap().push((offset / BLOCK_BYTES, u64::from_le_bytes(*bytes.first_chunk().unwrap())));
        Ok(())
    }

    fn finish(&self) -> anyhow::Result<()> {
        self.1.store(true, Ordering::Relaxed);
        Ok(())
    }
}

fn backup(number: u64, disk: &Disk) -> Backup {
    Backup {
        volume: "db / with \"signs\" + 100 %".to_owned(),
        system: "1".to_owned(),
        snapshot: number.to_string(),
        taken_s: 1_700_000_000 + number,
        size_bytes: disk.size_bytes(),
        volume_bytes: disk.size_bytes(),
        labels: [("docker.name".to_owned(), "db".to_owned())].into(),
        written_bytes: 0,
        lists: String::new(),
    }
}

/// The same backup, as a policy with `--verify off` makes it.
fn unread(mut backup: Backup) -> Backup {
    backup.labels.insert(catalogue::UNVERIFIED_LABEL.to_owned(), "yes".to_owned());
    backup
}

async fn saved(target: &Target, number: u64, disk: &Disk, former: Option<&Backup>) -> anyhow::Result<Backup> {
    save(target, Arc::new(disk.clone()), backup(number, disk), former, &Arc::default()).await
}

async fn holds(target: &Target, backup: &Backup, disk: &Disk) {
    let restored = Arc::new(Restored::default());
    restore(target, backup, restored.clone(), &Arc::default()).await.unwrap();
    assert!(restored.1.load(Ordering::Relaxed), "what is restored is durable");
    let mut found = restored.0.lock().unwrap().clone();
    found.sort_unstable();
    let expected = (0..).zip(&disk.blocks).filter_map(|(at, value)| Some((at, (*value)?)));
    assert!(found.iter().copied().eq(expected), "{found:?}");
}

/// A server with one bucket, and the variables by which clients find it. It shows a certificate as `openssl req -x509` makes it,
/// and removes one object at a time, as Google's does.
async fn serve_s3(directory: &TempDir, rules: Arc<Mutex<buckets::Rules>>) -> Vec<(String, String)> {
    std::fs::create_dir(directory.path().join("bucket")).unwrap();
    let mut service = S3ServiceBuilder::new(s3s_fs::FileSystem::new(directory.path()).unwrap());
    service.set_auth(SimpleAuth::from_single("somebody", "a secret"));
    let (service, listener) = (service.build(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let endpoint = format!("https://localhost:{}", listener.local_addr().unwrap().port());
    let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let bundle = directory.path().join("cert.pem");
    std::fs::write(&bundle, certificate.pem()).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let tls = ServerConfig::builder_with_provider(mdm_client::pki::provider());
    let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let tls = TlsAcceptor::from(Arc::new(tls.with_single_cert(vec![certificate.der().clone()], key).unwrap()));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (tls, service) = (tls.clone(), service.clone());
            let rules = rules.clone();
            tokio::spawn(async move {
                let Ok(stream) = tls.accept(stream).await else { return };
                let answer = service_fn(move |request: Request<Incoming>| {
                    let refusal = rules.lock().unwrap().refusal(&request);
                    let path = request.uri().path().to_owned();
                    let service = service.clone();
                    let rules = rules.clone();
                    async move {
                        if let Some(refusal) = refusal {
                            return Ok(refusal);
                        }
                        let mut response = Service::call(&service, request).await;
                        response.iter_mut().for_each(|response| rules.lock().unwrap().describe(&path, response));
                        response
                    }
                });
                // Clients go when they like.
                drop(http1::Builder::new().serve_connection(TokioIo::new(stream), answer).await);
            });
        }
    });
    let pairs = [
        ("AWS_ACCESS_KEY_ID", "somebody"),
        ("AWS_SECRET_ACCESS_KEY", "a secret"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        ("AWS_ENDPOINT_URL_S3", &*endpoint),
        ("AWS_CA_BUNDLE", bundle.to_str().unwrap()),
    ];
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// The life of some backups at a target.
async fn live(target: &Target, objects: impl Fn() -> usize) {
    let blocks =
        (0..BLOCKS_PER_LIST as u64 + 40).map(|at| (at % 5 == 0 && at < 90 || at > 4100).then_some(at % 50 + 1));
    let mut disk = Disk { blocks: blocks.collect(), ..Disk::default() };
    let first = saved(target, 1, &disk, None).await.unwrap();
    holds(target, &first, &disk).await;
    let count = objects();
    // Nothing has changed: nothing is read, and no object is added.
    disk.reads.store(0, Ordering::Relaxed);
    disk.former = Some(disk.blocks.clone());
    let second = saved(target, 2, &disk, Some(&first)).await.unwrap();
    assert_eq!((disk.reads.load(Ordering::Relaxed), objects(), second.written_bytes), (0, count, 0));
    // The same snapshot again is the same backup; another one of the same second is another.
    assert_eq!(saved(target, 2, &disk, Some(&first)).await.unwrap(), second);
    let twin = Backup { snapshot: "twin".to_owned(), ..second.clone() };
    let twin = save(target, Arc::new(disk.clone()), twin, Some(&first), &Arc::default()).await.unwrap();
    assert!(twin.id() > second.id(), "{}", twin.id());
    catalogue::remove(target, &twin).await.unwrap();
    // Some blocks are others now, one is blank, and the volume has grown.
    let before = disk.clone();
    disk.blocks[7] = Some(1000);
    disk.blocks[10] = None;
    disk.blocks.extend([None, Some(2000)]);
    let third = saved(target, 3, &disk, Some(&second)).await.unwrap();
    assert_eq!(disk.reads.load(Ordering::Relaxed), 2);
    for (backup, disk) in [(&first, &before), (&second, &before), (&third, &disk)] {
        holds(target, backup, disk).await;
    }
    let listed = catalogue::list(target, Some(&first.volume)).await.unwrap();
    assert_eq!(listed, [first.clone(), second.clone(), third.clone()]);
    assert_eq!(catalogue::find(target, &second.id(), None).await.unwrap(), second);
    assert_eq!(catalogue::find(target, &first.volume, None).await.unwrap(), third, "the newest one");
    assert!(catalogue::find(target, "d", None).await.is_err());
    // While somebody writes nothing is removed.
    let progress = Progress::default();
    let writes = Claim::take(target, Work::Saves, &progress).await.unwrap();
    assert!(clean(target, &progress).await.unwrap_err().to_string().contains("a backup is in progress"));
    writes.give_back(target, &progress).await;
    catalogue::remove(target, &third).await.unwrap();
    let cleaned = clean(target, &progress).await.unwrap();
    assert_eq!(progress.notes(), [""; 0]);
    assert_eq!(objects(), count, "{cleaned:?}");
    assert!(cleaned.objects > 0 && cleaned.bytes > 0);
    holds(target, &first, &before).await;
    holds(target, &second, &before).await;
}

fn files(directory: &std::path::Path) -> usize {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| if entry.path().is_dir() { files(&entry.path()) } else { 1 }).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_share_what_they_have_in_common_and_are_whole_by_themselves() {
    let directory = TempDir::new().unwrap();
    let url = format!("file://{}", directory.path().display());
    let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
    live(&target, || files(&directory.path().join("objects"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_keeps_encrypted_backups_as_a_directory_keeps_plain_ones() {
    let directory = TempDir::new().unwrap();
    let variables = serve_s3(&directory, Arc::default()).await;
    let open = |key: Option<&[u8]>, is_new| {
        Target::open("s3://bucket/some/prefix/", variables.clone(), Codec::new(key).unwrap(), is_new)
    };
    assert!(open(Some(&KEY), false).await.is_err(), "there is nothing yet");
    let target = open(Some(&KEY), true).await.unwrap();
    live(&target, || files(&directory.path().join("bucket/some/prefix/objects"))).await;
    for key in [None, Some(&[6; 32][..])] {
        let refused = open(key, true).await.err().unwrap().to_string();
        assert!(refused.contains("were written with"), "{refused}");
    }
    let with_line_end = [&KEY[..], b"\r\n"].concat();
    let refused = open(Some(&with_line_end), true).await.err().unwrap().to_string();
    assert!(refused.contains("Every byte of that file counts, also a line end"), "{refused}");
    let anybody = Target::open("s3://bucket", [], Codec::new(None).unwrap(), true).await.err().unwrap();
    assert!(anybody.to_string().contains("AWS_ACCESS_KEY_ID"), "{anybody}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_was_broken_off_is_none_and_writes_nothing_twice_when_it_is_begun_again() {
    let directory = TempDir::new().unwrap();
    let url = format!("file://{}", directory.path().display());
    let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
    let blocks = (1..=100).map(Some).collect();
    let mut disk = Disk { blocks, breaks_at: Some(60), ..Disk::default() };
    let broken = saved(&target, 1, &disk, None).await.unwrap_err();
    assert!(broken.to_string().contains("switched off"), "{broken:#}");
    assert_eq!(catalogue::list(&target, None).await.unwrap(), []);
    disk.breaks_at = None;
    let written = Arc::new(Progress::default());
    let whole = save(&target, Arc::new(disk.clone()), backup(1, &disk), None, &written).await.unwrap();
    let before = files(&directory.path().join("objects"));
    assert!(before > 100 && whole.written_bytes < 80 * 5000, "{before} {}", whole.written_bytes);
    holds(&target, &whole, &disk).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_of_a_killed_backup_goes_with_the_next_cleaning() {
    let directory = TempDir::new().unwrap();
    let url = format!("file://{}", directory.path().display());
    let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
    saved(&target, 1, &Disk { blocks: vec![Some(1)], ..Disk::default() }, None).await.unwrap();
    let left = directory.path().join("objects/ab/cdef#1");
    std::fs::create_dir_all(left.parent().unwrap()).unwrap();
    let file = std::fs::File::create_new(&left).unwrap();
    file.set_modified(std::time::SystemTime::now() - std::time::Duration::from_secs(7200)).unwrap();
    clean(&target, &Progress::default()).await.unwrap();
    assert!(!left.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_that_grew_or_shrank_comes_back_in_its_size_of_the_day() {
    let directory = TempDir::new().unwrap();
    let url = format!("file://{}", directory.path().display());
    let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
    let mut disk = Disk { blocks: (1..=90).map(|at| (at % 3 == 0).then_some(at)).collect(), ..Disk::default() };
    let mut former = saved(&target, 1, &disk, None).await.unwrap();
    for (number, blocks) in [(2, BLOCKS_PER_LIST + 100), (3, 50), (4, 60)] {
        disk.former = Some(disk.blocks.clone());
        disk.blocks.resize(blocks, None);
        former = saved(&target, number, &disk, Some(&former)).await.unwrap();
        holds(&target, &former, &disk).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_and_a_missing_object_are_named() {
    let directory = TempDir::new().unwrap();
    let url = format!("file://{}", directory.path().display());
    let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
    let disk = Disk { blocks: vec![Some(1), Some(2)], ..Disk::default() };
    let whole = saved(&target, 1, &disk, None).await.unwrap();
    let lists = whole.lists(&target).await.unwrap();
    let block = target.names(&lists[0], 2).await.unwrap()[1];
    let place = Target::object(&block);
    let path = directory.path().join(&place);
    let bytes = std::fs::read(&path).unwrap();
    for (content, says) in
        [(Some(&bytes[..bytes.len() - 1]), "is damaged"), (Some(&[][..]), "is damaged"), (None, "is missing")]
    {
        match content {
            Some(content) => std::fs::write(&path, content).unwrap(),
            None => std::fs::remove_file(&path).unwrap(),
        }
        let error = restore(&target, &whole, Arc::new(Nowhere), &Arc::default()).await.unwrap_err();
        let error = format!("{error:#}");
        assert!(error.contains(&place) && error.contains(says), "{error}");
    }
    std::fs::write(&path, &bytes).unwrap();
    restore(&target, &whole, Arc::new(Nowhere), &Arc::default()).await.unwrap();
    let nothing = Target::open("file:///nowhere/at/all", [], Codec::new(None).unwrap(), true).await;
    assert!(nothing.is_err(), "a directory that is not there is not made");
}

/// A volume that an interrupted restore has left; after so many writes the process ends.
struct Left {
    content: Mutex<Vec<u8>>,
    writes: AtomicU64,
    ends_after: u64,
}

impl Sink for Left {
    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        let is_last = self.writes.fetch_add(1, Ordering::Relaxed) >= self.ends_after;
        let mut content = self.content.lock().unwrap();
        let there = &mut content[offset as usize..][..bytes.len()];
        if is_last {
            there[..99].fill(0xee); // What was on its way then is torn.
        } else {
            there.copy_from_slice(bytes);
        }
        anyhow::ensure!(!is_last, "killed");
        Ok(())
    }

    fn finish(&self) -> anyhow::Result<()> {
        Ok(())
    }

    fn holds(&self, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        let content = self.content.lock().unwrap();
        let blocks = content.chunks(MIB).skip(first).take(count);
        Ok(blocks.map(|block| block.iter().any(|byte| *byte != 0)).collect())
    }

    fn read_back(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        into.copy_from_slice(&self.content.lock().unwrap()[offset as usize..][..into.len()]);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_is_killed_at_every_write_continues_and_is_complete_in_the_end() {
    let directory = TempDir::new().unwrap();
    let url = format!("file://{}", directory.path().display());
    let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
    let disk = Disk { blocks: (1..=40).map(|at| (at % 4 != 0).then_some(at)).collect(), ..Disk::default() };
    let whole = saved(&target, 1, &disk, None).await.unwrap();
    // There may also be something of another backup.
    let mut content = vec![0; disk.size_bytes() as usize];
    content[3 * MIB..3 * MIB + 9].fill(7);
    let (mut attempts, mut moved) = (0, 0);
    loop {
        let left = Arc::new(Left { content: Mutex::new(content), writes: AtomicU64::new(0), ends_after: attempts % 3 });
        let progress = Arc::default();
        let restored = restore(&target, &whole, left.clone(), &progress).await;
        moved += progress.moved_bytes.load(Ordering::Relaxed) / BLOCK_BYTES;
        content = left.content.lock().unwrap().clone();
        attempts += 1;
        if restored.is_ok() {
            break;
        }
        assert!(attempts < 100, "{restored:?}");
    }
    for (block, value) in content.chunks(MIB).zip(&disk.blocks) {
        assert!(block[..8] == value.unwrap_or_default().to_le_bytes() && block[8..].iter().all(|byte| *byte == 0));
    }
    assert!(attempts > 10, "{attempts} attempts");
    let again = Arc::new(Left { content: Mutex::new(content), writes: AtomicU64::new(0), ends_after: 0 });
    let progress = Arc::default();
    restore(&target, &whole, again, &progress).await.unwrap();
    assert_eq!(progress.moved_bytes.load(Ordering::Relaxed), 0, "nothing is read twice, after {moved} blocks");
}

#[tokio::test]
async fn a_store_without_its_format_file_opens_with_its_own_key_only() {
    let directory = tempfile::tempdir().unwrap();
    let (url, format) = (format!("file://{}", directory.path().display()), directory.path().join("format"));
    let open = |key: [u8; 40], is_new| Target::open(&url, [], Codec::new(Some(&key)).unwrap(), is_new);
    let disk = Disk { blocks: vec![Some(1)], ..Disk::default() };
    let first = saved(&open(KEY, true).await.unwrap(), 1, &disk, None).await.unwrap();
    std::fs::remove_file(&format).unwrap();
    assert!(open([6; 40], true).await.is_err_and(|error| error.to_string().contains("has lost its file")));
    let target = open(KEY, false).await.unwrap();
    holds(&target, &first, &disk).await;
    assert!(!format.exists(), "reading changes nothing");
    saved(&target, 2, &disk, None).await.unwrap();
    assert!(format.exists());
}
