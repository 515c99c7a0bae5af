//! NFS-Ganesha: whether it is installed, its configuration, and whether it answers.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use mdm_api::ids::VolumeId;
use mdm_api::text::printable;
use mdm_net::version;
use sdc_filesystem::tools::DATA;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::watch;
use tokio::time::timeout;

use super::RECORDS;
use super::file_system::MOUNT_POINT;
use crate::shares::namespace::{self, NFS_ADDRESS};
use crate::shares::rpc;

const PROGRAM: &str = "ganesha.nfsd";
/// Earlier versions ignore where the records of clients are to be kept, and lose locks at a handover.
const VERSION_MIN: [u32; 2] = [4, 0];
/// The newest version that the tests run.
const VERSION_TESTED: [u32; 2] = [6, 5];
const CONFIG_FILE: &str = "/run/ganesha.conf";
/// Marks of routine lines in its log, and of complaints about D-Bus, Kerberos and rpcbind, which are not used.
const NOISE: [&str; 8] = [":EVENT ", ":NULL ", ":DBUS ", ":NFS CB ", "RADOS", "krb5", "keytab", "Register_program"];
/// Marks of errors in its log, the worst last. The text follows the mark.
const ERRORS: [&str; 3] = [":CRIT :", ":MAJ :", ":FATAL :"];
/// How long its last words may take to arrive.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Where Ganesha and the tools for ext4 are looked for.
pub(crate) fn search_path() -> String {
    format!("{}:/usr/sbin:/sbin", std::env::var("PATH").as_deref().unwrap_or("/usr/bin:/bin"))
}

/// Why this host cannot run it.
pub(crate) fn obstacle() -> Option<String> {
    match installed_version() {
        Some(text) => version::refusal("NFS-Ganesha", &text, VERSION_MIN),
        None => Some("NFS-Ganesha is missing: install the package ashlar-shares".to_owned()),
    }
}

/// What does not work with the version of this host.
pub(crate) fn limitation() -> Option<String> {
    limitation_of(version::parse(&installed_version()?)?)
}

fn limitation_of(version @ [major, minor]: [u32; 2]) -> Option<String> {
    let what = match version {
        // Its issue 1219: a second open checks the rights of the first one again.
        [6, 4 | 5] => {
            "does not let a user other than root open a read-only file again while it is writing it, so `git clone` fails"
        }
        _ if version > VERSION_TESTED => "is newer than any that Ashlar is tested with",
        _ => return None,
    };
    Some(format!("NFS-Ganesha {major}.{minor} {what}"))
}

/// What it prints as its version. It is asked again only when its file has changed.
fn installed_version() -> Option<String> {
    static KNOWN: Mutex<Option<((u64, i64), String)>> = Mutex::new(None);
    let path = search_path();
    let mut files = std::env::split_paths(&path).map(|folder| folder.join(PROGRAM));
    let (file, identity) =
        files.find_map(|file| file.metadata().ok().map(|about| (file, (about.ino(), about.ctime()))))?;
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if known.as_ref().is_none_or(|(asked, _)| *asked != identity) {
        // If it cannot run, its start reports why.
        let output = std::process::Command::new(file).arg("-v").stdin(Stdio::null()).output();
        *known = Some((
            identity,
            output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default(),
        ));
    }
    known.as_ref().map(|(_, text)| text.clone())
}

/// Every owner gives the same names and file handles, so users take it for one server that has restarted. NFS 4.0 is
/// for the probe.
fn config(volume: VolumeId, version: Option<[u32; 2]>) -> String {
    // From version 6 on, it ends at its start without CAP_SYS_RESOURCE, unless it has this key.
    let flusher = if version >= Some([6, 0]) { "Allow_Set_Io_Flusher_Fail = true;" } else { "" };
    format!(
        r#"NFS_CORE_PARAM {{
    Protocols = 4; Enable_UDP = false; Enable_NLM = false; Enable_RQUOTA = false; Clustered = false; {flusher}
}}
NFS_KRB5 {{ Active_krb5 = false; }}
NFSv4 {{
    Minor_Versions = 0, 1; Lease_Lifetime = 30; Grace_Period = 30; Delegations = false;
    RecoveryBackend = fs; RecoveryRoot = "{RECORDS}"; Server_Scope = "{volume}"; Server_Owner = "{volume}";
    Only_Numeric_Owners = true; UseGetpwnam = true;
}}
EXPORT {{
    Export_Id = 1; Path = "{MOUNT_POINT}/{DATA}"; Pseudo = "/{DATA}"; Filesystem_Id = 1.1;
    Protocols = 4; Transports = TCP; SecType = sys; Squash = No_Root_Squash; Access_Type = RO;
    CLIENT {{ Clients = 127.0.0.1; Protocols = 4; Access_Type = RW; }}
    FSAL {{ Name = VFS; }}
}}
"#
    )
}

/// The first error of each rank in its log. Later ones mostly follow from it.
type Complaints = BTreeMap<usize, String>;

/// The process, and what it has complained of.
pub(super) struct Ganesha {
    child: Child,
    complaints: watch::Receiver<Complaints>,
}

impl Ganesha {
    /// The epoch is the verifier of writes. If it repeated, users would not send their uncommitted writes again.
    pub(super) fn start(volume: VolumeId, epoch: u64) -> anyhow::Result<Self> {
        std::fs::write(CONFIG_FILE, config(volume, installed_version().and_then(|text| version::parse(&text))))?;
        if let Err(error) = forbid_sockets_and_devices() {
            eprintln!("share {volume}: cannot keep sockets out of the share, because seccomp does not work: {error:#}");
        }
        let mut command = Command::new(PROGRAM);
        command.args(["-F", "-L", "STDERR", "-f", CONFIG_FILE, "-p", "/run/ganesha.pid"]);
        command.arg("-E").arg(epoch.to_string()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        namespace::end_with_caller(&mut command);
        let mut child = command.spawn().with_context(|| format!("cannot run {PROGRAM}"))?;
        let (sender, complaints) = watch::channel(Complaints::new());
        tokio::spawn(forward_log(volume, child.stderr.take().context("it has no log")?, sender));
        Ok(Self { child, complaints })
    }

    /// Does something that needs it to run. An error includes its own reason.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let error = tokio::select! {
            status = self.child.wait() => anyhow!("NFS-Ganesha has ended ({})", status?),
            done = work => match done {
                Ok(done) => return Ok(done),
                Err(error) => error,
            },
        };
        let _still_runs = timeout(LOG_TIMEOUT, async { while self.complaints.changed().await.is_ok() {} }).await;
        let logged = Vec::from_iter(self.complaints.borrow().values().cloned()).join("; ");
        Err(if logged.is_empty() { error } else { anyhow!("{error:#}. It has logged: {logged}") })
    }

    pub(super) async fn kill(mut self) -> std::io::Result<()> {
        if self.child.id().is_some() { self.child.kill().await } else { Ok(()) }
    }
}

/// Ganesha cannot open these from their handles. After its next start, their directories could not be listed.
///
/// This holds for the calling thread, and for the programs that it starts.
fn forbid_sockets_and_devices() -> anyhow::Result<()> {
    let rule = |kind: libc::mode_t| {
        let is_kind = SeccompCmpOp::MaskedEq(libc::S_IFMT.into());
        SeccompRule::new(vec![SeccompCondition::new(2, SeccompCmpArgLen::Dword, is_kind, kind.into())?])
    };
    let rules = [libc::S_IFSOCK, libc::S_IFCHR, libc::S_IFBLK].into_iter().map(rule).collect::<Result<_, _>>()?;
    let (refusal, machine) = (SeccompAction::Errno(libc::EPERM.cast_unsigned()), std::env::consts::ARCH.try_into()?);
    let filter = SeccompFilter::new([(libc::SYS_mknodat, rules)].into(), SeccompAction::Allow, refusal, machine)?;
    Ok(seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?)
}

async fn forward_log(volume: VolumeId, log: ChildStderr, complaints: watch::Sender<Complaints>) {
    let mut lines = BufReader::new(log).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        if line.contains("IN GRACE") || !NOISE.iter().any(|mark| line.contains(mark)) {
            eprintln!("share {volume}: {line}");
            if let Some((rank, text)) = complaint(&line) {
                complaints.send_modify(|all| _ = all.entry(rank).or_insert(text));
            }
        }
    }
}

/// How bad a line of the log is, and its text. One without a header comes from the loader, or from before the log.
fn complaint(line: &str) -> Option<(usize, String)> {
    let marked = (1..).zip(ERRORS).find_map(|(rank, mark)| Some((rank, line.split_once(mark)?.1)));
    let bare = (!line.contains(" : epoch ") && !line.trim().is_empty()).then_some((0, line));
    marked.or(bare).map(|(rank, text)| (rank, printable(text.trim()).into_owned()))
}

/// Waits until it serves the volume.
pub(super) async fn connect() -> anyhow::Result<TcpStream> {
    let connected = async {
        loop {
            if let Ok(mut connection) = TcpStream::connect(NFS_ADDRESS).await {
                return probe(&mut connection).await.map(|()| connection);
            }
            tokio::time::sleep(CONNECT_PAUSE).await;
        }
    };
    timeout(START_TIMEOUT, connected).await.ok().context("NFS-Ganesha does not answer after its start")?
}

pub(super) async fn probe(connection: &mut TcpStream) -> anyhow::Result<()> {
    connection.write_all(&rpc::look_up_export()).await?;
    let mut scanner = rpc::Scanner::new(rpc::REPLY);
    let mut reply = Vec::new();
    while scanner.count == 0 {
        let known = reply.len();
        ensure!(connection.read_buf(&mut reply).await? > 0, "NFS-Ganesha has closed its connection");
        scanner.count_in(&reply[known..]);
    }
    ensure!(rpc::is_success(&reply), "NFS-Ganesha does not export the volume: is nfs-ganesha-vfs installed?");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_faults_and_untested_versions_are_named() {
        assert_eq!([[4, 3], [5, 9], [6, 2]].map(limitation_of), [None, None, None]);
        assert!(limitation_of([6, 5]).unwrap().contains("git clone"));
        assert!(limitation_of([7, 0]).unwrap().starts_with("NFS-Ganesha 7.0 is newer"));
    }

    #[test]
    fn errors_are_found_in_the_log_and_warnings_are_none() {
        let line =
            |rest: &str| complaint(&format!("04/01/2027 09:00:00 : epoch 1 : host : ganesha.nfsd-7[main] main {rest}"));
        assert_eq!(line(":MAIN :FATAL :No memory "), Some((3, "No memory".to_owned())));
        assert_eq!(line(":CONFIG :WARN :Unknown key"), None);
        assert_eq!(complaint("libntirpc.so: not found"), Some((0, "libntirpc.so: not found".to_owned())));
    }
}
