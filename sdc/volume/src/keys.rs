//! The sources of this host's keys for encrypted volumes, and which volume has which.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use daemon::config::HIDDEN;
use daemon::files::small_file;
use mdm_api::model::{KEY_LABEL, Volume};
use mdm_api::task::KEY_BYTES_MAX;
use sdc_client::cipher::VolumeCipher;
use serde::{Deserialize, Serialize, Serializer};

/// How long a command may take to give a key.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Longest key source that is read.
const SOURCE_BYTES_MAX: u64 = 64 << 10;
/// In `volumes`: not encrypted, whatever is said elsewhere.
const NONE: &str = "none";

/// `[encryption]` of the configuration.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Encryption {
    /// Key sources by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    keys: BTreeMap<String, KeySource>,
    /// Each file in it is a key of that name, also one that is added later.
    key_directory: Option<PathBuf>,
    /// The key of volumes for which nobody names one; left out: these are not encrypted.
    default: Option<String>,
    /// Keys of single volumes, by the volumes' names; "none": not encrypted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    volumes: BTreeMap<String, String>,
}

/// Where the bytes of a key come from.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct KeySource {
    /// A file that only this daemon's user reads.
    file: Option<PathBuf>,
    /// A program with its arguments, which prints it.
    #[serde(serialize_with = "without_arguments")]
    command: Option<Vec<String>>,
}

/// Writes only the program of a command: its arguments can hold a token, or the key itself.
fn without_arguments<S: Serializer>(command: &Option<Vec<String>>, serializer: S) -> Result<S::Ok, S::Error> {
    match command.as_deref() {
        Some([program, _, ..]) => serializer.serialize_some(&[program, HIDDEN]),
        command => command.serialize(serializer),
    }
}

/// A program that gives a key has failed: it may work another time.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub struct CommandFailed(anyhow::Error);

impl Encryption {
    /// Refuses what names a key that is not there, and sources that are none or two.
    pub fn check(&self) -> anyhow::Result<()> {
        for (name, source) in &self.keys {
            let is_one = match &source.command {
                Some(command) => source.file.is_none() && !command.is_empty(),
                None => source.file.is_some(),
            };
            if !is_one {
                bail!("encryption.keys.{name} needs either file = \"..\" or command = [\"..\"]");
            }
        }
        let named = self.volumes.values().filter(|name| *name != NONE).chain(&self.default);
        for name in named {
            if !self.sources().contains_key(name) {
                bail!("encryption names the key '{name}', which is not in encryption.keys");
            }
        }
        Ok(())
    }

    /// True if only the labels of volumes choose their keys, among [`Self::all_key_names`].
    pub fn follows_labels(&self) -> bool {
        self.default.is_none() && self.volumes.is_empty() && self.key_directory.is_none()
    }

    pub fn all_key_names(&self) -> impl Iterator<Item = &String> {
        self.keys.keys()
    }

    /// The names of its keys, as many as a report to the leader can hold.
    pub fn key_names(&self) -> Vec<String> {
        let fitting = self.sources().into_keys().scan(KEY_BYTES_MAX, |room, name| {
            *room = room.checked_sub(name.len() + 4)?;
            Some(name)
        });
        fitting.collect()
    }

    /// Tries to read the key files. Runs no command.
    pub fn unusable_files(&self) -> Vec<anyhow::Error> {
        let files = self.sources().into_iter().filter_map(|(name, source)| Some((name, source.file?)));
        let unusable = files.filter_map(|(name, file)| read_file(&file).with_context(|| format!("key '{name}'")).err());
        let unlisted = self.key_directory.iter().filter_map(|path| path.read_dir().context("key_directory").err());
        unusable.chain(unlisted).collect()
    }

    /// A directory that cannot be read has no keys. Kubelet keeps entries of its own under names with dots in front.
    fn sources(&self) -> BTreeMap<String, KeySource> {
        let entries = self.key_directory.iter().flat_map(std::fs::read_dir).flatten().flatten();
        let files = entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok().filter(|name| !name.starts_with(".."))?;
            Some((name, KeySource { file: Some(entry.path()), command: None }))
        });
        files.chain(self.keys.clone()).collect()
    }

    /// The name of a volume's key. This host's setting for the volume overrides its label. A label can select another key, but
    /// cannot select "no key".
    fn key_of<'a>(&'a self, volume: &'a Volume) -> Option<&'a str> {
        let own = self.volumes.get(&volume.name).map(String::as_str);
        let named = own.or_else(|| volume.labels.get(KEY_LABEL).map(String::as_str)).or(self.default.as_deref());
        named.filter(|name| own.is_none() || *name != NONE)
    }

    /// The keys of a volume; `None`: it is not encrypted.
    pub async fn cipher(&self, volume: &Volume) -> anyhow::Result<Option<VolumeCipher>> {
        let Some(name) = self.key_of(volume) else { return Ok(None) };
        let Some(source) = self.sources().remove(name) else {
            bail!(
                "the volume is encrypted with the key '{name}', which this host does not have: add \
                 encryption.keys.{name}"
            );
        };
        let bytes = source.read(volume).await.with_context(|| format!("key '{name}'"))?;
        Ok(Some(VolumeCipher::new(&bytes, volume.key_root()).with_context(|| format!("key '{name}'"))?))
    }
}

impl KeySource {
    async fn read(&self, volume: &Volume) -> anyhow::Result<Vec<u8>> {
        match (&self.file, &self.command) {
            (Some(path), _) => read_file(path),
            (None, Some(command)) => Ok(run(command, volume).await.map_err(CommandFailed)?),
            (None, None) => bail!("neither a file nor a command is configured"),
        }
    }
}

/// Reads a small file that only its owner can read.
pub fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    let context = || format!("cannot read {}", path.display());
    let about = std::fs::metadata(path).with_context(context)?;
    if about.permissions().mode() & 0o077 != 0 {
        bail!("{} is accessible to other users: chmod 600 {}", path.display(), path.display());
    }
    if about.len() > SOURCE_BYTES_MAX {
        bail!("{} is longer than {} KiB: it is not a key file", path.display(), SOURCE_BYTES_MAX >> 10);
    }
    small_file::read(path).with_context(context)
}

async fn run(command: &[String], volume: &Volume) -> anyhow::Result<Vec<u8>> {
    let Some((program, arguments)) = command.split_first() else { bail!("the command is empty") };
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).env("ASHLAR_VOLUME", &volume.name).env("ASHLAR_VOLUME_ID", volume.key_root().to_string());
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output())
        .await
        .with_context(|| format!("{program} did not finish within {} s", TIMEOUT.as_secs()))?
        .with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        bail!("{program} ended with {}: {}", output.status, errors.lines().last().unwrap_or("no error message"));
    }
    Ok(output.stdout)
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::SnapSeq;
    use mdm_api::ids::{StoragePoolId, VolumeId, VtreeId};

    use super::*;

    fn volume(name: &str, label: Option<&str>) -> Volume {
        Volume {
            id: VolumeId(5),
            name: name.to_owned(),
            pool: StoragePoolId(1),
            vtree: VtreeId(2),
            size_bytes: 1 << 30,
            snap_seq: SnapSeq(0),
            ancestors: Vec::new(),
            origin: None,
            cut: None,
            created_s: 0,
            removing: false,
            is_limited: false,
            last_snapshot: 0,
            job: None,
            project: None,
            labels: label.into_iter().map(|label| (KEY_LABEL.to_owned(), label.to_owned())).collect(),
            content_root: None,
            replica: None,
            is_thick: false,
            first_group: None,
            extra: Default::default(),
        }
    }

    fn parsed(text: &str) -> anyhow::Result<Encryption> {
        let encryption: Encryption = toml::from_str(text)?;
        encryption.check()?;
        Ok(encryption)
    }

    #[test]
    fn a_label_chooses_a_key_but_only_this_host_chooses_none() {
        let text = "default = 'a'\nvolumes = { own = 'b', open = 'none' }\nkeys.a.file = '/a'\nkeys.b.file = '/b'";
        let encryption = parsed(text).unwrap();
        for (name, label, key) in [
            ("v", None, Some("a")),
            ("v", Some("b"), Some("b")),
            ("v", Some("none"), Some("none")), // a key that is not there: refused
            ("own", Some("a"), Some("b")),
            ("open", Some("a"), None),
        ] {
            assert_eq!(encryption.key_of(&volume(name, label)), key, "{name} {label:?}");
        }
        assert_eq!(Encryption::default().key_of(&volume("v", None)), None);
    }

    #[test]
    fn a_configuration_that_cannot_work_is_refused() {
        for (bad, names) in [
            ("default = 'a'", "'a'"),
            ("volumes = { v = 'b' }", "'b'"),
            ("keys.c = {}", "keys.c"),
            ("keys.c = { file = '/a', command = ['b'] }", "keys.c"),
            ("keys.c = { command = [] }", "keys.c"),
            ("keys.c = { path = '/a' }", "path"),
        ] {
            let error = format!("{:#}", parsed(bad).unwrap_err());
            assert!(error.contains(names), "{bad}: {error}");
        }
    }

    #[test]
    fn tools_without_a_key_know_an_encrypted_volume_by_its_beginning() {
        let cipher = VolumeCipher::new(&[7; 32], VolumeId(5)).unwrap();
        assert!(cipher.header().starts_with(sdc_api::ENCRYPTED));
    }

    #[tokio::test]
    async fn a_file_and_a_command_with_the_same_bytes_give_the_same_key_and_open_files_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        std::fs::write(&path, "0123456789abcdef0123456789abcdef\n").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        let of_file = KeySource { file: Some(path.clone()), command: None };
        let command =
            |line: &str| KeySource { file: None, command: Some(["sh", "-c", line].map(str::to_owned).into()) };
        let volume = volume("v", None);
        let header = |bytes: Vec<u8>| VolumeCipher::new(&bytes, volume.key_root()).unwrap().header();
        let printed = command("printf 0123456789abcdef0123456789abcdef").read(&volume).await.unwrap();
        assert_eq!(header(printed), header(of_file.read(&volume).await.unwrap()));
        assert_eq!(command("printf $ASHLAR_VOLUME").read(&volume).await.unwrap(), b"v");
        let error = format!("{:#}", command("echo sealed >&2; exit 3").read(&volume).await.unwrap_err());
        assert!(error.contains("3") && error.contains("sealed"), "{error}");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        assert!(of_file.read(&volume).await.unwrap_err().to_string().contains("chmod 600"));
    }

    #[test]
    fn a_key_that_is_added_to_the_directory_needs_no_restart() {
        let folder = tempfile::tempdir().unwrap();
        let encryption = Encryption { key_directory: Some(folder.path().into()), ..Encryption::default() };
        assert!(encryption.key_names().is_empty());
        ["tenant", "..data"].iter().for_each(|name| std::fs::write(folder.path().join(name), "key").unwrap());
        assert_eq!(encryption.key_names(), ["tenant"]);
    }
}
