//! A release folder on a web server or a disk. Its signed list of checksums says what it holds.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use daemon::files::small_file;
use tempfile::TempDir;

/// Where `install.sh` leaves the repository, the text before its address there, and the text after it.
const SOURCES: [(&str, &str, &str); 2] = [
    ("/etc/apt/sources.list.d/ashlar.sources", "URIs: ", "/apt"),
    ("/etc/yum.repos.d/ashlar.repo", "baseurl=", "/rpm/$basearch"),
];
/// Where it leaves the key.
const KEYS: [&str; 2] = ["/etc/apt/keyrings/ashlar.asc", "/etc/pki/rpm-gpg/RPM-GPG-KEY-ashlar"];
const LIST: &str = "SHA256SUMS";
const PACKAGE_BYTES_MAX: u64 = 1 << 30;

pub struct Repository {
    url: String,
    /// By the path of each file.
    checksums: BTreeMap<String, String>,
    downloads: TempDir,
}

/// The repository that `install.sh` has added to this machine.
pub fn configured() -> Option<String> {
    SOURCES.into_iter().find_map(|(file, before, after)| {
        let text = small_file::read_to_string(file).ok()?;
        text.lines().find_map(|line| Some(line.strip_prefix(before)?.strip_suffix(after)?.to_owned()))
    })
}

impl Repository {
    /// Reads the list of files, and verifies its signature.
    pub fn open(url: &str, key: Option<&Path>) -> anyhow::Result<Self> {
        let is_url = ["https://", "http://", "file://"].iter().any(|scheme| url.starts_with(scheme));
        ensure!(is_url, "the repository's address must begin with https://, http:// or file://");
        let key = key.or_else(|| KEYS.into_iter().map(Path::new).find(|key| key.exists()));
        let key = key.context("the repository's key is unknown: run its install.sh here, or give --repository-key")?;
        let keyring = small_file::read(key).map_err(anyhow::Error::from).and_then(dearmor);
        let keyring = keyring.with_context(|| format!("cannot read the key {}", key.display()))?;
        let downloads = crate::private_directory("ashlar-")?;
        let mut repository = Self { url: url.trim_end_matches('/').to_owned(), checksums: BTreeMap::new(), downloads };
        let list = repository.download(LIST, small_file::BYTES_MAX)?;
        let signature = repository.download(&format!("{LIST}.asc"), small_file::BYTES_MAX)?;
        let keyring_file = repository.downloads.path().join("keyring.gpg");
        std::fs::write(&keyring_file, keyring)?;
        run(Command::new("gpgv").arg("--keyring").args([&keyring_file, &signature, &list])).with_context(|| {
            format!("the repository's {LIST} was changed, or is not signed by the key {}", key.display())
        })?;
        let text = small_file::read_to_string(list)?;
        let lines = text.lines().filter_map(|line| line.split_once("  "));
        repository.checksums = lines.map(|(checksum, path)| (path.to_owned(), checksum.to_owned())).collect();
        Ok(repository)
    }

    /// Its address, without a user name and a password.
    pub fn address(&self) -> String {
        let (scheme, rest) = self.url.split_once("://").unwrap_or_default();
        let login_end = rest.split('/').next().and_then(|host| host.rfind('@')).map_or(0, |at| at + 1);
        format!("{scheme}://{}", &rest[login_end..])
    }

    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.checksums.keys().map(String::as_str)
    }

    /// Downloads one of [`Self::paths`], and verifies it.
    pub fn fetch(&self, path: &str) -> anyhow::Result<PathBuf> {
        let file = self.download(path, PACKAGE_BYTES_MAX)?;
        let said = run(Command::new("sha256sum").stdin(std::fs::File::open(&file)?))?;
        ensure!(
            said.split(' ').next() == self.checksums.get(path).map(String::as_str),
            "{path} in the repository does not match its signed checksum: it was changed, or its download was cut off"
        );
        Ok(file)
    }

    fn download(&self, path: &str, bytes_max: u64) -> anyhow::Result<PathBuf> {
        let file = self.downloads.path().join(path.replace('/', "-"));
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail", "--location", "--globoff", "--retry", "2"]);
        curl.args(["--connect-timeout", "20", "--speed-time", "60", "--speed-limit", "1000"]);
        curl.args(["--max-filesize", &bytes_max.to_string(), "--output"]).arg(&file);
        // S3 reads a plus sign as a blank.
        curl.arg(format!("{}/{}", self.url, path.replace('+', "%2B"))).stdin(Stdio::null());
        let folder = self.downloads.path().display();
        run(&mut curl).with_context(|| format!("cannot download {path} from {} to {folder}", self.address()))?;
        Ok(file)
    }
}

/// Gives what the program prints.
fn run(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or(&program));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// `gpgv` reads only binary keys, and people get them as text.
fn dearmor(key: Vec<u8>) -> anyhow::Result<Vec<u8>> {
    let text = String::from_utf8_lossy(&key);
    let Some((_, block)) = text.split_once("-----BEGIN PGP PUBLIC KEY BLOCK-----") else {
        // The first byte of a public key's packet, in the old and the new format.
        ensure!(
            matches!(key.first(), Some(0x98..=0x9a | 0xc6)),
            "it holds no public key: give the release's ashlar.asc"
        );
        return Ok(key);
    };
    // Headers come first, and a checksum or the end mark last.
    let lines = block.lines().map(str::trim).filter(|line| !line.contains(':'));
    let data: String = lines.take_while(|line| !line.starts_with(['=', '-'])).collect();
    STANDARD.decode(data).context("it is damaged")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_as_text_with_any_line_ends_or_as_bytes() {
        let text = "-----BEGIN PGP PUBLIC KEY BLOCK-----\nComment: x\n\nmQEC\nAw==\n=abcd\n-----END PGP PUBLIC KEY BLOCK-----\n";
        for file in [text.into(), text.replace('\n', "\r\n").into_bytes(), vec![0x99, 1, 2, 3]] {
            assert_eq!(dearmor(file).unwrap(), [0x99, 1, 2, 3]);
        }
        assert!(dearmor(b"IPs,MDM".to_vec()).is_err());
    }
}
