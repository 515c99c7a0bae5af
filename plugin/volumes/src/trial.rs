//! Options of tools, tried before a volume is made with them: `mkfs` rehearses on an empty file, and the kernel is asked what
//! options its file systems have.

use std::io;
use std::path::Path;

use rustix::mount::{FsOpenFlags, fsconfig_set_flag, fsconfig_set_string, fsopen};

use crate::core::labels::{FileSystem, Spec};
use crate::core::machine::Failure;
use crate::tools::{blocking, definite, portable_arguments, succeed};

/// The longest file that every file system of a host can have.
const FILE_BYTES_MAX: u64 = 1 << 40;
/// How the names of files begin on which `mkfs` rehearses.
const PREFIX: &str = "trial-";
/// Options that `mount` takes itself, and file systems do not know.
const OF_MOUNT: &[&str] = &[
    "_netdev",
    "async",
    "atime",
    "auto",
    "defaults",
    "dev",
    "diratime",
    "exec",
    "group",
    "iversion",
    "loud",
    "noatime",
    "noauto",
    "nodev",
    "nodiratime",
    "noexec",
    "nofail",
    "noiversion",
    "norelatime",
    "nostrictatime",
    "nosuid",
    "nosymfollow",
    "nouser",
    "nousers",
    "owner",
    "private",
    "relatime",
    "rprivate",
    "rshared",
    "rslave",
    "shared",
    "silent",
    "slave",
    "strictatime",
    "suid",
    "symfollow",
    "unbindable",
    "user",
    "users",
];

/// Removes what a killed daemon left of its trials.
pub fn clean(directory: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Refuses what would keep every container from its volume. `directory` is one of ours.
pub async fn check(spec: &Spec, size_bytes: u64, directory: &Path) -> Result<(), Failure> {
    // A cluster's file system is made by others, and nobody knows which.
    if spec.shared {
        return Ok(());
    }
    let (filesystem, options) = (spec.filesystem, spec.mount_options.clone());
    blocking(move || check_mount(filesystem, &options)).await?;
    if spec.make_arguments.is_empty() { Ok(()) } else { rehearse(spec, size_bytes, directory).await }
}

async fn rehearse(spec: &Spec, size_bytes: u64, directory: &Path) -> Result<(), Failure> {
    let given = spec.make_arguments.join(" ");
    // A rehearsal does not look for the files that these name.
    if spec.filesystem == FileSystem::Ext4
        && spec.make_arguments.iter().any(|word| matches!(word.as_str(), "-d" | "-l"))
    {
        return Err(definite(format!(
            "option mkfs-opts={given}: -d and -l are allowed only for mkfs.xfs, not for mkfs.ext4"
        )));
    }
    let directory = directory.to_owned();
    let file = blocking(move || {
        let failed = |error: io::Error| definite(format!("cannot test mkfs-opts in {}: {error}", directory.display()));
        let file = tempfile::Builder::new().prefix(PREFIX).tempfile_in(&directory).map_err(failed)?;
        file.as_file().set_len(size_bytes.min(FILE_BYTES_MAX)).map_err(failed)?;
        Ok(file)
    })
    .await?;
    let mut arguments = portable_arguments(spec, size_bytes).await?;
    arguments.push(if spec.filesystem == FileSystem::Xfs { "-N" } else { "-n" }.to_owned());
    arguments.push(file.path().display().to_string());
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let tried = succeed(&format!("mkfs.{}", spec.filesystem.name()), &arguments).await;
    tried.map_err(|failure| definite(format!("option mkfs-opts={given}: {}", failure.text)))
}

/// Older kernels look at options only when they mount, and some hosts do not let us ask: then nothing is said.
fn check_mount(filesystem: FileSystem, options: &str) -> Result<(), Failure> {
    for option in options.split(',').filter(|option| !option.is_empty() && !OF_MOUNT.contains(option)) {
        if option.starts_with("x-") || option.starts_with("comment=") {
            continue;
        }
        let Ok(context) = fsopen(filesystem.name(), FsOpenFlags::FSOPEN_CLOEXEC) else { return Ok(()) };
        let asked = match option.split_once('=') {
            Some((key, value)) => fsconfig_set_string(&context, key, value),
            None => fsconfig_set_flag(&context, option),
        };
        if asked == Err(rustix::io::Errno::INVAL) {
            let name = filesystem.name();
            return Err(definite(format!(
                "option mount-opts={options}: {name} has no option {option}, or its value is invalid"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    async fn tried(options: &[(&str, &str)], size_bytes: u64) -> Result<(), String> {
        let folder = tempfile::tempdir().expect("directory");
        let labels: BTreeMap<String, String> =
            options.iter().map(|(name, value)| (format!("docker.{name}"), (*value).to_owned())).collect();
        let spec = Spec::of(&labels);
        assert_eq!(spec.refusal, None);
        let result = check(&spec, size_bytes, folder.path()).await.map_err(|failure| failure.text);
        assert_eq!(std::fs::read_dir(folder.path()).expect("directory").count(), 0, "a file was left");
        result
    }

    #[tokio::test]
    async fn options_that_mkfs_refuses_are_refused_before_a_volume_is_made() {
        for (filesystem, options) in
            [("ext4", "-O nonsense"), ("ext4", "-d agcount=4"), ("xfs", "-m 0"), ("xfs", "-i size=7")]
        {
            let refused = tried(&[("fstype", filesystem), ("mkfs-opts", options)], 512 << 20).await.expect_err(options);
            assert!(refused.contains(options) && refused.contains("mkfs."), "{refused}");
        }
        for (filesystem, options) in [
            ("ext4", "-m 0 -E stride=8"),
            ("ext4", "-O ^has_journal,quota"),
            ("ext4", "-O bigalloc"),
            ("xfs", "-d agcount=8 -n ftype=1"),
            ("xfs", "-m rmapbt=1"),
            ("xfs", "-m crc=0"),
        ] {
            assert_eq!(tried(&[("fstype", filesystem), ("mkfs-opts", options)], 2 << 30).await, Ok(()), "{options}");
        }
    }

    #[test]
    fn what_a_killed_trial_left_is_removed_and_nothing_else() {
        let folder = tempfile::tempdir().expect("directory");
        for name in ["trial-x7", "seen.json"] {
            std::fs::write(folder.path().join(name), "").expect("a file");
        }
        clean(folder.path()).expect("cleaned");
        let left: Vec<_> =
            std::fs::read_dir(folder.path()).expect("directory").flatten().map(|e| e.file_name()).collect();
        assert_eq!(left, ["seen.json"]);
    }

    #[tokio::test]
    async fn options_that_mount_takes_are_taken() {
        let options = "noatime,nodev,commit=30,x-systemd.automount,_netdev";
        assert_eq!(tried(&[("mount-opts", options)], 64 << 20).await, Ok(()));
        // Only where the kernel can be asked.
        if fsopen("ext4", FsOpenFlags::FSOPEN_CLOEXEC)
            .is_ok_and(|context| fsconfig_set_flag(&context, "no-such").is_err())
        {
            let refused = tried(&[("mount-opts", "noatime,no-such")], 64 << 20).await.unwrap_err();
            assert!(refused.contains("no-such"), "{refused}");
        }
    }
}
