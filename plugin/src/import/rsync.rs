//! Copies and compares trees with rsync, and shows how far it is. Long files, and the comparison of content, are left to `content`.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use mdm_api::text::size;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::say;
use super::tree::SHORT_BYTES_MAX;

/// What is kept. Times are compared to the nanosecond. With only one `--xattrs`, rsync leaves out the attributes of `--fake-super`.
const KEEP: [&str; 8] =
    ["--archive", "--hard-links", "--acls", "--xattrs", "--xattrs", "--numeric-ids", "--delete", "--modify-window=-1"];
/// Other attributes belong to the old file system, such as `btrfs.compression`, and the new one would refuse them.
pub const ATTRIBUTE_PREFIXES: [&str; 3] = ["user.", "trusted.", "security."];
/// XFS shows each ACL a second time under such a name.
pub const XFS_PREFIX: &str = "trusted.SGI_";
/// The exit code for files that could not be copied. A file that shrinks meanwhile can cause it too.
const FAILED_FILES: i32 = 23;
const VANISHED_FILES: i32 = 24;
pub const PROGRESS_PERIOD: Duration = Duration::from_secs(5);

/// What a pass has done.
pub struct Pass {
    /// What the copy did not have yet.
    pub new_bytes: u64,
    pub is_complete: bool,
    pub has_failed_files: bool,
}

/// Starts rsync, so that it ends with this process. Both paths are absolute, so it takes neither for an option or a host.
fn start(options: &[&str], from: &Path, to: &Path) -> anyhow::Result<Child> {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "rsync"]).args(KEEP).arg(format!("--filter=-x {XFS_PREFIX}*"));
    command.args(ATTRIBUTE_PREFIXES.map(|prefix| format!("--filter=+x {prefix}*"))).arg("--filter=-x *");
    command.args(options).arg("--");
    command.arg(from.join("")).arg(to.join("")).env("LC_ALL", "C");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn().context("cannot run rsync")
}

/// The number that follows these words in rsync's output.
fn number_after(text: &str, words: &str) -> Option<u64> {
    text.split_once(words)?.1.split_whitespace().next()?.parse().ok()
}

/// Makes `to` like `from`, except for long files.
pub async fn copy(from: &Path, to: &Path, source_bytes: u64) -> anyhow::Result<Pass> {
    let short = format!("--max-size={SHORT_BYTES_MAX}");
    let options = ["--sparse", &short, "--info=progress2,stats2", "--no-human-readable"];
    let mut child = start(&options, from, to)?;
    let mut reports = BufReader::new(child.stdout.take().context("rsync has no output")?).split(b'\r');
    let (mut last, mut shown) = (String::new(), Instant::now());
    while let Some(report) = reports.next_segment().await? {
        last = String::from_utf8_lossy(&report).into_owned();
        if let Some(bytes) = number_after(&last, "").filter(|_| shown.elapsed() >= PROGRESS_PERIOD) {
            say(&format!("  {} read; the source holds {}", size(bytes), size(source_bytes)))?;
            shown = Instant::now();
        }
    }
    let status = child.wait().await?;
    if !matches!(status.code(), Some(0 | FAILED_FILES | VANISHED_FILES)) {
        bail!("rsync failed ({status})");
    }
    let new_bytes = number_after(&last, "Literal data:").context("rsync did not report what it has copied")?;
    Ok(Pass { new_bytes, is_complete: status.success(), has_failed_files: status.code() == Some(FAILED_FILES) })
}

/// Compares all but the content of the files, and returns the first difference in rsync's words.
pub async fn difference(from: &Path, to: &Path) -> anyhow::Result<Option<String>> {
    let mut child = start(&["--dry-run", "--itemize-changes"], from, to)?;
    let mut lines = BufReader::new(child.stdout.take().context("rsync has no output")?).split(b'\n');
    let (mut first, started) = (None, Instant::now());
    loop {
        match tokio::time::timeout(PROGRESS_PERIOD, lines.next_segment()).await {
            Err(_) => say(&format!("  still comparing after {} s", started.elapsed().as_secs()))?,
            Ok(line) => match line? {
                Some(line) => first = first.or_else(|| Some(String::from_utf8_lossy(&line).into_owned())),
                None => break,
            },
        }
    }
    let status = child.wait().await?;
    Ok(first.or_else(|| (!status.success()).then(|| format!("rsync could not compare all files ({status})"))))
}
