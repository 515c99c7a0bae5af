//! NFS-Ganesha: whether it is installed, its configuration, and whether it answers.

use std::os::unix::fs::MetadataExt;
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, ensure};
use mdm_api::ids::VolumeId;
use mdm_net::version;
use plugin_volumes::tools::DATA;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStderr, Command};

use super::file_system::{CLIENTS, MOUNT_POINT};
use crate::shares::namespace::{self, NFS_ADDRESS};
use crate::shares::rpc;

const PROGRAM: &str = "ganesha.nfsd";
/// Earlier versions ignore where the records of clients are to be kept, and lose locks at a handover.
const VERSION_MIN: [u32; 2] = [4, 0];
const CONFIG_FILE: &str = "/run/ganesha.conf";
/// Marks of routine lines in its log, and of complaints about D-Bus, Kerberos and rpcbind, which are not used.
const NOISE: [&str; 8] = [":EVENT ", ":NULL ", ":DBUS ", ":NFS CB ", "RADOS", "krb5", "keytab", "Register_program"];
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
    RecoveryBackend = fs; RecoveryRoot = "{CLIENTS}"; Server_Scope = "{volume}"; Server_Owner = "{volume}";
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

/// The epoch is the verifier of writes. If it repeated, users would not send their uncommitted writes again.
pub(super) fn start(volume: VolumeId, epoch: u64) -> anyhow::Result<Child> {
    std::fs::write(CONFIG_FILE, config(volume, installed_version().and_then(|text| version::parse(&text))))?;
    let mut command = Command::new(PROGRAM);
    command.args(["-F", "-L", "STDERR", "-f", CONFIG_FILE, "-p", "/run/ganesha.pid"]);
    command.arg("-E").arg(epoch.to_string()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    namespace::end_with_caller(&mut command);
    let mut child = command.spawn().with_context(|| format!("cannot run {PROGRAM}"))?;
    tokio::spawn(forward_log(volume, child.stderr.take().context("it has no log")?));
    Ok(child)
}

async fn forward_log(volume: VolumeId, log: ChildStderr) {
    let mut lines = BufReader::new(log).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        if line.contains("IN GRACE") || !NOISE.iter().any(|mark| line.contains(mark)) {
            eprintln!("share {volume}: {line}");
        }
    }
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
    tokio::time::timeout(START_TIMEOUT, connected).await.ok().context("NFS-Ganesha does not answer after its start")?
}

pub(super) async fn probe(connection: &mut TcpStream) -> anyhow::Result<()> {
    connection.write_all(&rpc::look_up_export()).await?;
    let mut scanner = rpc::Scanner::new(rpc::REPLY);
    let mut reply = Vec::new();
    while scanner.count == 0 {
        let known = reply.len();
        ensure!(connection.read_buf(&mut reply).await? > 0, "NFS-Ganesha has closed its connection");
        scanner.scan(&reply[known..], drop);
    }
    ensure!(rpc::is_success(&reply), "NFS-Ganesha does not export the volume: is nfs-ganesha-vfs installed?");
    Ok(())
}
