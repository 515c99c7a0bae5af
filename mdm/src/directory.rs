//! The data directory: one process at a time, secrets that nobody else can read, and the files of the log.
//!
//! ```text
//! lock              held exclusively while a process uses the directory
//! member.toml       who this member is
//! key.pem  certificate.pem  authority.pem
//! joining           identity of the log to be, while a join is under way
//! raft/             the log; see `mdm_raft::files`. After `mdm rescue` its folder is `raft-` with the log's identity
//! ```
//!
//! `member.toml` is written last: a directory without it holds no member, whatever else a broken attempt left there.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use mdm_api::ids::{MdmId, SystemId};
use mdm_client::pki::Identity;
use mdm_net::lock_within;
use mdm_net::whole_file::{leftover_of, replace};
use mdm_raft::{FileName, FileOp, is_ours};
use serde::{Deserialize, Serialize};

const MEMBER: &str = "member.toml";
/// The folder of the log.
const LOG: &str = "raft";
/// The identity that a joining member's log will have; kept so that an attempt that broke off is the same member again.
const JOINING: &str = "joining";

/// The identity of the member that owns a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberFile {
    /// The system, as 16 hex digits.
    pub system: String,
    /// The member, as 16 hex digits.
    pub mdm: String,
    /// Identity of its log, as 16 hex digits.
    pub store: String,
    /// Where the others were when it joined: `id`, `address` of each. The log says it better once it has been received.
    pub peers: Vec<(String, String)>,
    /// The folder of its log, if `mdm rescue` has made a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// Its log holds the empty system with which `mdm rescue --map` begins, and must not be served.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_being_rescued: bool,
}

impl MemberFile {
    pub fn system(&self) -> anyhow::Result<SystemId> {
        self.system.parse().context("member.toml: system")
    }

    /// The member.
    pub fn mdm(&self) -> anyhow::Result<MdmId> {
        self.mdm.parse().context("member.toml: mdm")
    }

    /// Identity of its log.
    pub fn store(&self) -> anyhow::Result<u64> {
        u64::from_str_radix(&self.store, 16).context("member.toml: store")
    }

    /// The same member with a new log, in a folder of its own.
    #[must_use]
    pub fn with_log(&self, store: u64) -> Self {
        let store = format!("{store:016x}");
        Self { log: Some(format!("{LOG}-{store}")), store, ..self.clone() }
    }

    /// The folder of its log.
    fn log(&self) -> &str {
        self.log.as_deref().unwrap_or(LOG)
    }

    /// The others, when it joined.
    pub fn peers(&self) -> anyhow::Result<Vec<(MdmId, Vec<String>)>> {
        let one = |(id, address): &(String, String)| {
            Ok((id.parse::<MdmId>().context("member.toml: peers")?, vec![address.clone()]))
        };
        self.peers.iter().map(one).collect()
    }
}

/// A data directory, mostly held by this process.
pub struct Directory {
    path: PathBuf,
    _lock: Option<File>,
}

impl Directory {
    /// Takes the directory for this process, within `timeout`; makes it if `create`.
    pub fn open(path: &Path, create: bool, timeout: Duration) -> anyhow::Result<Self> {
        if create {
            daemon::files::make_private(path).with_context(|| {
                format!(
                    "cannot create the data directory {}: create it, owned by the user that runs mdm",
                    path.display()
                )
            })?;
        }
        let lock_path = path.join("lock");
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&lock_path)
            .map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => anyhow!(
                    "there is no data directory {}: create a system with `mdm create-system`, or join one with `mdm join`",
                    path.display()
                ),
                _ => anyhow!(
                    "cannot write in the data directory {}: {error}: change its owner to the user that runs mdm",
                    path.display()
                ),
            })?;
        let lock =
            lock_within(lock, timeout).with_context(|| format!("cannot lock {}", lock_path.display()))?.ok_or_else(
                || anyhow!("the data directory {} is in use by another mdm: stop that one first", path.display()),
            )?;
        Ok(Self { path: path.to_owned(), _lock: Some(lock) })
    }

    /// Opens the directory without locking it, to read the identity of a member that may be running.
    pub fn beside(path: &Path) -> Self {
        Self { path: path.to_owned(), _lock: None }
    }

    /// True if a member lives here.
    pub fn has_member(&self) -> bool {
        self.path.join(MEMBER).exists()
    }

    /// Refuses a directory in which a member lives, or in which there is a log of one.
    pub fn demand_empty(&self) -> anyhow::Result<()> {
        if self.has_member() {
            bail!(
                "a metadata manager was already created in {}: start it with `mdm run`, or use another data_directory",
                self.path.display()
            );
        }
        Ok(())
    }

    /// Reads the member's identity.
    pub fn member(&self) -> anyhow::Result<MemberFile> {
        let path = self.path.join(MEMBER);
        let text = fs::read_to_string(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => anyhow!(
                "no metadata manager was created in {}: run `mdm create-system` or `mdm join` first",
                self.path.display()
            ),
            _ => anyhow!("cannot read {}: {error}", path.display()),
        })?;
        toml::from_str(&text).map_err(|error| anyhow!("{} is damaged: {}", path.display(), error.message()))
    }

    /// Key, certificate and authority of the member.
    pub fn identity(&self) -> anyhow::Result<Identity> {
        let read = |name: &str| {
            let path = self.path.join(name);
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
        };
        let certificate_pem = read("certificate.pem")?;
        // A renewed one has its key before it: the two are replaced in one step.
        let key_bytes = certificate_pem.find("-----BEGIN CERTIFICATE-----").unwrap_or_default();
        let (key, certificate) = certificate_pem.split_at(key_bytes);
        Ok(Identity {
            certificate_pem: certificate.to_owned(),
            key_pem: if key.is_empty() { read("key.pem")? } else { key.to_owned() },
            authority_pem: read("authority.pem")?,
        })
    }

    /// Where the authority's certificate is: people's tools need it.
    pub fn authority_path(&self) -> PathBuf {
        self.path.join("authority.pem")
    }

    /// Writes the member's identity, its secrets first.
    pub fn write_member(&self, member: &MemberFile, identity: &Identity) -> anyhow::Result<()> {
        self.write_secret("key.pem", &identity.key_pem)?;
        self.write_secret("certificate.pem", &identity.certificate_pem)?;
        self.write_secret("authority.pem", &identity.authority_pem)?;
        self.write_secret(MEMBER, &toml::to_string(member).context("member.toml")?)?;
        match fs::remove_file(self.path.join(JOINING)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context("cannot remove a file"),
            _ => Ok(()),
        }
    }

    fn write_secret(&self, name: &str, text: &str) -> anyhow::Result<()> {
        replace(&self.path.join(name), text.as_bytes())
            .with_context(|| format!("cannot write {}", self.path.join(name).display()))
    }

    /// Names the log that counts from now on, in one step.
    pub fn name_log(&self, member: &MemberFile) -> anyhow::Result<()> {
        self.write_secret(MEMBER, &toml::to_string(member).context("member.toml")?)
    }

    /// Removes all logs but the one that counts.
    pub fn remove_other_logs(&self) -> anyhow::Result<()> {
        let member = self.member()?;
        for entry in fs::read_dir(&self.path).with_context(|| format!("cannot read {}", self.path.display()))? {
            let path = entry.context("cannot read the data directory")?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let is_log = name == LOG || name.strip_prefix(LOG).is_some_and(|rest| rest.starts_with('-'));
            if is_log && name != member.log() {
                fs::remove_dir_all(&path).with_context(|| format!("cannot remove {}", path.display()))?;
            }
        }
        Ok(())
    }

    /// Opens the directory of a member's log, making it if need be.
    pub fn log(&self, member: &MemberFile) -> anyhow::Result<LogDirectory> {
        let path = self.path.join(member.log());
        daemon::files::make_private(&path).with_context(|| format!("cannot create {}", path.display()))?;
        File::open(&self.path)
            .and_then(|directory| directory.sync_all())
            .with_context(|| format!("cannot flush {}", self.path.display()))?;
        Ok(LogDirectory { path, open: BTreeMap::new() })
    }

    /// The identity of the log of a member that joins: the one of an attempt that was not completed, or a fresh one.
    pub fn joining_store(&self, fresh: u64) -> anyhow::Result<u64> {
        let path = self.path.join(JOINING);
        match fs::read_to_string(&path) {
            Ok(text) => u64::from_str_radix(text.trim(), 16)
                .with_context(|| format!("{} is damaged: remove it and join again", path.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.write_secret(JOINING, &format!("{fresh:016x}\n"))?;
                Ok(fresh)
            }
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Throws away the log of an attempt to create or join that was not completed: nobody knows of it.
    pub fn clear_log(&self) -> anyhow::Result<()> {
        self.demand_empty()?;
        match fs::remove_dir_all(self.path.join(LOG)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).context("cannot remove an unfinished log")
            }
            _ => Ok(()),
        }
    }
}

/// The files of the log, as `mdm_raft` asks for them.
pub struct LogDirectory {
    path: PathBuf,
    /// Segments that are being appended to.
    open: BTreeMap<FileName, File>,
}

impl LogDirectory {
    /// All that is there, for [`mdm_raft::recover`]. What a crash has left of a replacement is removed.
    pub fn read(&self) -> io::Result<BTreeMap<FileName, Bytes>> {
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if leftover_of(&name).is_some_and(is_ours) {
                fs::remove_file(entry.path())?;
            } else if is_ours(&name) {
                files.insert(name, Bytes::from(fs::read(entry.path())?));
            }
        }
        Ok(files)
    }

    /// Carries out operations in order, each complete before the next.
    pub fn execute(&mut self, ops: &[FileOp]) -> io::Result<()> {
        ops.iter().try_for_each(|op| self.execute_one(op))
    }

    fn execute_one(&mut self, op: &FileOp) -> io::Result<()> {
        match op {
            FileOp::Append { file, bytes } => self.segment(file)?.write_all(bytes),
            FileOp::Sync { file } => self.segment(file)?.sync_data(),
            FileOp::Replace { file, bytes } => {
                self.open.remove(file);
                replace(&self.path.join(file), bytes)
            }
            FileOp::ReplaceWithParts { file, parts } => {
                self.open.remove(file);
                replace(&self.path.join(file), &parts.concat())
            }
            FileOp::Remove { file } => {
                self.open.remove(file);
                match fs::remove_file(self.path.join(file)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                    _ => Ok(()),
                }
            }
        }
    }

    /// The open segment; a few stay open at the most, since a new one replaces the use of the old.
    fn segment(&mut self, name: &FileName) -> io::Result<&mut File> {
        if !self.open.contains_key(name) {
            if self.open.len() >= 4 {
                self.open.pop_first();
            }
            let file = OpenOptions::new().append(true).open(self.path.join(name))?;
            self.open.insert(name.clone(), file);
        }
        self.open.get_mut(name).ok_or_else(|| io::Error::other("the segment was just opened"))
    }
}

/// Keeps a renewed identity of the member that lives in this directory.
pub(crate) fn keep_identity(directory: &Path, identity: &Identity) -> anyhow::Result<()> {
    let both = identity.key_pem.clone() + &identity.certificate_pem;
    for (name, text) in
        [("certificate.pem", &both), ("key.pem", &identity.key_pem), ("authority.pem", &identity.authority_pem)]
    {
        replace(&directory.join(name), text.as_bytes())
            .with_context(|| format!("cannot write {}", directory.join(name).display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn op(file: &str, bytes: &'static [u8]) -> FileOp {
        FileOp::Append { file: file.to_owned(), bytes: Bytes::from_static(bytes) }
    }

    #[test]
    fn operations_are_carried_out_in_order_and_nobody_else_reads_the_files() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::open(&temporary.path().join("d"), true, Duration::ZERO).unwrap();
        let member = MemberFile {
            system: String::new(),
            mdm: String::new(),
            store: String::new(),
            peers: Vec::new(),
            log: None,
            is_being_rescued: false,
        };
        let mut log = directory.log(&member).unwrap();
        let segment = "log-0000000000000001".to_owned();
        let replace = FileOp::Replace { file: segment.clone(), bytes: Bytes::from_static(b"head") };
        log.execute(&[replace, op(&segment, b" one"), op(&segment, b" two"), FileOp::Sync { file: segment.clone() }])
            .unwrap();
        assert_eq!(log.read().unwrap().get(&segment).unwrap().as_ref(), b"head one two");
        let mode = fs::metadata(temporary.path().join("d/raft").join(&segment)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let remove = FileOp::Remove { file: segment.clone() };
        log.execute(&[remove.clone(), remove]).unwrap();
        assert!(log.read().unwrap().is_empty());
        assert!(log.execute(&[op(&segment, b"x")]).is_err(), "an append makes no file");
    }

    #[test]
    fn a_renewed_identity_is_whole_after_its_first_file() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::open(temporary.path(), true, Duration::ZERO).unwrap();
        let of = |number: u32| Identity {
            certificate_pem: format!("-----BEGIN CERTIFICATE-----\n{number}\n"),
            key_pem: format!("-----BEGIN PRIVATE KEY-----\n{number}\n"),
            authority_pem: "authority".to_owned(),
        };
        keep_identity(temporary.path(), &of(2)).unwrap();
        // What a crash after the first file leaves.
        fs::write(temporary.path().join("key.pem"), &of(1).key_pem).unwrap();
        let found = directory.identity().unwrap();
        assert_eq!((found.key_pem, found.certificate_pem), (of(2).key_pem, of(2).certificate_pem));
    }

    #[test]
    fn two_processes_do_not_share_a_directory() {
        let temporary = tempfile::tempdir().unwrap();
        let first = Directory::open(temporary.path(), true, Duration::ZERO).unwrap();
        let error = Directory::open(temporary.path(), true, Duration::ZERO).err().unwrap().to_string();
        assert!(error.contains("in use by another mdm"), "{error}");
        drop(first);
        Directory::open(temporary.path(), true, Duration::ZERO).unwrap();
    }
}
