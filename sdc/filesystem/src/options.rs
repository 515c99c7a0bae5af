//! The options of `docker volume create -o`, which are also the parameters of a CSI storage class. One table drives both validation and the list of options in error messages.
//! Options stored as labels are validated again when read, since any user who may label a volume could have changed them.
//!
//! Always true: a value that passed is in its canonical form, so that two creations can be compared as texts; nothing that
//! passed can name a file or another device to the programs that it is handed to.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::layout::LayoutKind;
use mdm_api::verbs::{parse_rate, parse_size};

/// An option.
struct Known {
    name: &'static str,
    kind: Kind,
    /// What a volume without it has; none where that depends on the configuration.
    default: Option<&'static str>,
    /// Kept as a label of the volume.
    is_kept: bool,
    help: &'static str,
}

#[derive(Clone, Copy)]
enum Kind {
    Size,
    /// A size that is kept as a label, with its unit.
    MaxSize,
    Name,
    Copies,
    Access,
    FileSystem,
    MakeArguments,
    MountOptions,
    Number,
    Rate,
    Id,
    Mode,
    Flag,
    Key,
    Policies,
    /// A flag that the system records itself.
    Provisioning,
    Layout,
}

const fn known(name: &'static str, kind: Kind, default: Option<&'static str>, help: &'static str) -> Known {
    let is_kept = !matches!(kind, Kind::Size | Kind::Name | Kind::Copies | Kind::Provisioning | Kind::Layout);
    Known { name, kind, default, is_kept, help }
}

const KNOWN: &[Known] = &[
    known("size", Kind::Size, None, "a size such as 512MiB, 20GiB or 2TiB; a bare number is GiB"),
    known("max-size", Kind::MaxSize, Some(""), "the size up to which it grows by itself, such as 100GiB"),
    known("pool", Kind::Name, None, "name or id of a storage pool"),
    known("protection-domain", Kind::Name, None, "name or id of a protection domain"),
    known("from-volume", Kind::Name, None, "volume to clone, by its name in Docker or in the system"),
    known("from-snapshot", Kind::Name, None, "snapshot to clone"),
    known("copies", Kind::Copies, None, "2, 3 or 4: selects a pool with this many copies"),
    known("thick", Kind::Provisioning, None, "true: reserve the whole size, so that writes never wait for space"),
    known(
        "layout",
        Kind::Layout,
        None,
        "striped, or local: its data is kept on the host that uses it; default: that of the pool",
    ),
    known("fstype", Kind::FileSystem, None, "ext4 or xfs"),
    known("mkfs-opts", Kind::MakeArguments, Some(""), "extra arguments for mkfs, such as '-m 0'"),
    known("mount-opts", Kind::MountOptions, Some(""), "mount options such as noatime,nodiratime"),
    known("iops", Kind::Number, Some("0"), "maximum IOPS; 0: no limit"),
    known("bandwidth", Kind::Rate, Some("0"), "maximum bytes per second, 1KiB or more, such as 100MiB; 0: no limit"),
    known("uid", Kind::Id, Some("0"), "numeric user id of the root directory"),
    known("gid", Kind::Id, Some("0"), "numeric group id of the root directory"),
    known("mode", Kind::Mode, Some("0755"), "permissions of the root directory, octal"),
    known("read-only", Kind::Flag, Some("false"), "true or false"),
    known("access", Kind::Access, Some("one"), "one, or many: containers on several hosts use its files at once"),
    known("shared", Kind::Flag, Some("false"), "true: several hosts may mount it at once; needs a cluster file system"),
    known(
        "encryption-key",
        Kind::Key,
        Some(""),
        "name of a key in the data clients' configuration; default: not encrypted",
    ),
    known("policy", Kind::Policies, Some(""), "names of snapshot or backup policies, with commas between them"),
];

/// What `mkfs.xfs` wants at least.
pub const XFS_BYTES_MIN: u64 = 300 << 20;

/// Options of other systems.
const REFUSED: &[(&str, &str)] =
    &[("thin", "volumes are thin unless they have the option thick=true; omit the option")];

/// Why options were refused, for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadOption(pub String);

/// Options that were given and are right.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Given {
    values: BTreeMap<&'static str, String>,
}

/// Checks what was given.
pub fn parse(options: &BTreeMap<String, String>) -> Result<Given, BadOption> {
    parse_except(options, &[])
}

/// The same for a front end that lacks some options; each is given with what to do instead.
pub fn parse_except(options: &BTreeMap<String, String>, except: &[(&str, &str)]) -> Result<Given, BadOption> {
    let mut values = BTreeMap::new();
    for (name, value) in options {
        if let Some((_, why)) = REFUSED.iter().chain(except).find(|(refused, _)| refused == name) {
            return Err(BadOption(format!("option '{name}' is not supported: {why}")));
        }
        let Some(option) = KNOWN.iter().find(|option| option.name == name) else {
            return Err(BadOption(format!("there is no option '{}'; valid options: {}", clip(name), list(except))));
        };
        values.insert(option.name, option.check(value)?);
    }
    let given = Given { values };
    let is_fixed = |name: &&str| given.get(name) == Some("true");
    if let Some(name) = ["read-only", "shared"].into_iter().find(is_fixed).filter(|_| given.max_size_bytes().is_some())
    {
        return Err(BadOption(format!("a volume with {name}=true cannot grow by itself: omit max-size")));
    }
    if given.is_thick() == Some(true) && given.layout() == Some(LayoutKind::Local) {
        return Err(BadOption("only striped volumes can be thick: omit thick=true or layout=local".to_owned()));
    }
    let conflict = [("fstype", "xfs"), ("shared", "true")].into_iter().find(|(name, own)| given.get(name) == Some(own));
    match conflict.filter(|_| given.is_share()) {
        Some((name, value)) => Err(BadOption(format!("access=many serves ext4 over NFS: omit {name}={value}"))),
        None => Ok(given),
    }
}

fn list(except: &[(&str, &str)]) -> String {
    let offered = KNOWN.iter().filter(|option| except.iter().all(|(name, _)| *name != option.name));
    let lines: Vec<String> = offered.map(|option| format!("{} ({})", option.name, option.help)).collect();
    lines.join(", ")
}

/// What a stranger sent, short enough for a message.
fn clip(text: &str) -> String {
    let short: String = text.chars().take(64).collect();
    short.escape_debug().to_string()
}

impl Known {
    fn check(&self, value: &str) -> Result<String, BadOption> {
        let canonical = self.kind.canonical(value.trim());
        canonical.ok_or_else(|| {
            BadOption(format!("option {}={} is invalid; expected: {}", self.name, clip(value), self.help))
        })
    }
}

impl Kind {
    fn canonical(self, value: &str) -> Option<String> {
        let number = |max: u64| value.parse::<u64>().ok().filter(|number| *number <= max).map(|n| n.to_string());
        match self {
            Self::Size => parse_size(value).ok().filter(|bytes| *bytes > 0).map(|bytes| bytes.to_string()),
            Self::MaxSize => {
                let mib = parse_size(value).ok().filter(|bytes| *bytes > 0)?.div_ceil(1 << 20);
                Some(if mib.is_multiple_of(1024) { format!("{}GiB", mib / 1024) } else { format!("{mib}MiB") })
            }
            // A small bare number is GiB, as for sizes. Nobody limits a volume to 1024 GiB/s or more.
            Self::Rate if value.parse::<u64>().is_ok_and(|bytes| bytes == 0 || bytes >= 1024) => number(u64::MAX),
            Self::Rate => {
                parse_rate(value).ok().filter(|bytes| *bytes == 0 || *bytes >= 1024).map(|bytes| bytes.to_string())
            }
            Self::Name => (!value.is_empty() && value.len() <= 64).then(|| value.to_owned()),
            Self::Key => {
                let is_plain = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
                (!value.is_empty() && value.len() <= 64 && is_plain).then(|| value.to_owned())
            }
            Self::Policies => {
                let names: BTreeSet<&str> = value.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
                let is_valid = names.iter().all(|name| mdm_api::name::check(name).is_ok());
                Some(Vec::from_iter(names).join(",")).filter(|names| is_valid && names.len() <= 200)
            }
            Self::Access => Some(value.to_ascii_lowercase()).filter(|word| word == "one" || word == "many"),
            Self::Layout => Some(value.to_ascii_lowercase()).filter(|word| LayoutKind::from_word(word).is_some()),
            Self::Copies => matches!(value, "2" | "3" | "4").then(|| value.to_owned()),
            Self::FileSystem => matches!(value, "ext4" | "xfs").then(|| value.to_owned()),
            Self::MakeArguments => make_arguments(value),
            Self::MountOptions => mount_options(value),
            Self::Number => number(u64::MAX),
            Self::Id => number(u64::from(u32::MAX - 1)),
            Self::Mode => {
                let bits = u32::from_str_radix(value, 8).ok().filter(|bits| *bits <= 0o7777);
                bits.map(|bits| format!("{bits:04o}"))
            }
            Self::Flag | Self::Provisioning => match value {
                "true" | "1" | "yes" | "" => Some("true".to_owned()),
                "false" | "0" | "no" => Some("false".to_owned()),
                _ => None,
            },
        }
    }
}

/// Flags of `mkfs`, each with at most one argument of its own; nothing that either `mkfs` could take for a device or a file.
fn make_arguments(value: &str) -> Option<String> {
    let plain = |word: &str| word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_=,.^:".contains(&byte));
    let words: Vec<&str> = value.split_whitespace().collect();
    let mut open = None;
    // Without an argument these only show what would be made.
    let is_rehearsal = |open: Option<char>| matches!(open, Some('n' | 'N'));
    for word in &words {
        let is_right = match (word.strip_prefix('-'), open.take()) {
            (Some(_), last) if is_rehearsal(last) => false,
            (Some(flag), _) => {
                let mut signs = flag.chars();
                let (letter, rest) = (signs.next()?, signs.as_str());
                open = rest.is_empty().then_some(letter);
                is_make_flag(letter, rest)
            }
            (None, Some(letter)) => is_make_argument(letter, word),
            (None, None) => false,
        };
        if !plain(word) || !is_right {
            return None;
        }
    }
    let text = words.join(" ");
    (text.len() <= 200 && !is_rehearsal(open)).then_some(text)
}

/// One flag, alone or with its argument in the same word. Several flags in one word could hide one that is refused.
fn is_make_flag(letter: char, rest: &str) -> bool {
    // With both programs these take an argument or are none.
    let takes_one = "bCeEgGiIJLmMoORstTU".contains(letter);
    let is_number = !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit());
    // A prototype of files to copy; a file of what was there before.
    letter.is_ascii_alphabetic()
        && !"pz".contains(letter)
        && (rest.is_empty() || (letter == 'N' && is_number) || (takes_one && is_make_argument(letter, rest)))
}

/// Files, folders and other devices are named by `-d` and `-l` of ext4 as such, and by keys of others.
fn is_make_argument(letter: char, text: &str) -> bool {
    text.split(',').all(|part| {
        let (key, value) = part.split_once('=').map_or((part, None), |(key, value)| (key, Some(value)));
        let names_one = ["device", "file", "logdev", "name", "options", "rtdev"].contains(&key);
        let is_name = "dl".contains(letter) && value.is_none() && !["internal", "noalign"].contains(&key);
        !names_one && !is_name
    })
}

fn mount_options(value: &str) -> Option<String> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"=_.-".contains(&byte);
    // Other devices and files, other kinds of mounts, and programs to call.
    const REFUSED: [&str; 13] = [
        "bind",
        "helper",
        "journal_dev",
        "journal_path",
        "logdev",
        "loop",
        "move",
        "offset",
        "rbind",
        "remount",
        "rtdev",
        "sizelimit",
        "uhelper",
    ];
    let good = |word: &str| {
        let key = word.split('=').next().unwrap_or(word).to_ascii_lowercase();
        let is_refused = REFUSED.iter().any(|refused| key == *refused) || key.starts_with("x-mount.");
        !word.is_empty() && word.bytes().all(plain) && !is_refused
    };
    (value.len() <= 200 && (value.is_empty() || value.split(',').all(good))).then(|| value.to_owned())
}

/// Checks what a label has of an option.
pub fn of_label(name: &str, value: &str) -> Result<String, BadOption> {
    let Some(option) = KNOWN.iter().find(|option| option.name == name) else { return Ok(value.to_owned()) };
    option.check(value)
}

/// Options that are kept as labels.
pub fn kept_names() -> impl Iterator<Item = &'static str> {
    KNOWN.iter().filter(|known| known.is_kept).map(|known| known.name)
}

/// Refuses a size that the file system cannot have.
pub fn check_size(filesystem: &str, size_bytes: u64) -> Result<(), BadOption> {
    if filesystem == "xfs" && size_bytes < XFS_BYTES_MIN {
        let (least, size) = (XFS_BYTES_MIN >> 20, size_bytes >> 20);
        return Err(BadOption(format!(
            "an xfs file system needs at least {least} MiB, not {size}: use size={least}MiB or fstype=ext4"
        )));
    }
    Ok(())
}

impl Given {
    /// A value in its canonical form.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// The size in bytes.
    pub fn size_bytes(&self) -> Option<u64> {
        self.get("size").and_then(|text| text.parse().ok())
    }

    /// The size up to which it grows by itself.
    pub fn max_size_bytes(&self) -> Option<u64> {
        self.get("max-size").and_then(|text| parse_size(text).ok())
    }

    /// The volume or snapshot whose content it is to begin with.
    pub fn source(&self) -> Result<Option<&str>, BadOption> {
        match (self.get("from-volume"), self.get("from-snapshot")) {
            (Some(_), Some(_)) => Err(BadOption("use either from-volume or from-snapshot, not both".to_owned())),
            (volume, snapshot) => Ok(volume.or(snapshot)),
        }
    }

    /// Whether the volume is to be thick, if that is said.
    pub fn is_thick(&self) -> Option<bool> {
        self.get("thick").map(|flag| flag == "true")
    }

    /// The layout, unless it is left to the pool. A volume that many hosts are to use has no home.
    pub fn layout(&self) -> Option<LayoutKind> {
        let is_for_many = ["read-only", "shared"].into_iter().any(|name| self.get(name) == Some("true"));
        self.get("layout").and_then(LayoutKind::from_word).or(is_for_many.then_some(LayoutKind::Striped))
    }

    pub fn is_share(&self) -> bool {
        self.get("access") == Some("many")
    }

    /// The number of copies.
    pub fn copies(&self) -> Option<u8> {
        self.get("copies").and_then(|text| text.parse().ok())
    }

    /// Those that are kept with the volume.
    pub fn kept(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let kept =
            self.values.iter().filter(|(name, _)| KNOWN.iter().any(|known| known.name == **name && known.is_kept));
        kept.map(|(name, value)| (*name, value.as_str()))
    }
}

/// What a volume has that was made without this option.
pub fn default_of(name: &str) -> Option<&'static str> {
    KNOWN.iter().find(|known| known.name == name).and_then(|known| known.default)
}

/// What must never pass, whichever way it comes.
#[cfg(test)]
pub(super) const BAD: &[(&str, &str)] = &[
    ("mkfs-opts", "/dev/sda"),
    ("mkfs-opts", "-q sda sdb"),
    ("mkfs-opts", "-d /etc"),
    ("mkfs-opts", "-d self"),
    ("mkfs-opts", "-d1"),
    ("mkfs-opts", "-qd1"),
    ("mkfs-opts", "-qFd self"),
    ("mkfs-opts", "-l badblocks"),
    ("mkfs-opts", "-l logdev=sdb"),
    ("mkfs-opts", "-l size=64m,logdev=sdb"),
    ("mkfs-opts", "-d name=sdb"),
    ("mkfs-opts", "-J device=LABEL=other"),
    ("mkfs-opts", "-Jdevice=UUID=0"),
    ("mkfs-opts", "-r rtdev=sdb"),
    ("mkfs-opts", "-p files"),
    ("mkfs-opts", "-z undo"),
    ("mkfs-opts", "-c options=file"),
    ("mkfs-opts", "-n"),
    ("mkfs-opts", "-N -K"),
    ("mkfs-opts", "--help"),
    ("mkfs-opts", "-"),
    ("mkfs-opts", "-m 0; reboot"),
    ("mount-opts", "ro,bind /etc"),
    ("mount-opts", "loop=/dev/sda"),
    ("mount-opts", "noatime,loop"),
    ("mount-opts", "bind"),
    ("mount-opts", "journal_dev=2049"),
    ("mount-opts", "uhelper=prog"),
    ("mount-opts", "X-mount.subdir=x"),
    ("mount-opts", "noatime,,ro"),
    ("size", "0"),
    ("size", "much"),
    ("max-size", "0"),
    ("max-size", "much"),
    ("mode", "99"),
    ("mode", "17777"),
    ("uid", "-1"),
    ("uid", "4294967295"),
    ("access", "all"),
    ("copies", "1"),
    ("fstype", "ext3"),
    ("read-only", "maybe"),
    ("encryption-key", "../main"),
    ("encryption-key", "a b"),
    ("policy", "hourly daily"),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn given(options: &[(&str, &str)]) -> Result<Given, BadOption> {
        parse(&options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn right_options_have_one_form() {
        let options = given(&[("size", "20GiB"), ("mode", "750"), ("read-only", "yes"), ("mkfs-opts", " -m  0 ")]);
        let options = options.expect("right");
        assert_eq!(options.size_bytes(), Some(20 << 30));
        assert_eq!(options.get("mode"), Some("0750"));
        assert_eq!(options.get("read-only"), Some("true"));
        assert_eq!(options.get("mkfs-opts"), Some("-m 0"));
        assert_eq!(options.kept().count(), 3, "the size is not kept");
        assert_eq!(given(&[("policy", "hourly, daily,")]).expect("right").get("policy"), Some("daily,hourly"));
    }

    #[test]
    fn a_copy_is_of_a_volume_or_of_a_snapshot() {
        let source =
            |options: &[(&str, &str)]| given(options).and_then(|given| given.source().map(|s| s.map(str::to_owned)));
        assert_eq!(source(&[("from-volume", "db")]), Ok(Some("db".to_owned())));
        assert_eq!(source(&[("from-snapshot", "db-1")]), Ok(Some("db-1".to_owned())));
        assert_eq!(source(&[]), Ok(None));
        assert!(source(&[("from-volume", "db"), ("from-snapshot", "db-1")]).is_err());
    }

    #[test]
    fn an_unknown_option_is_answered_with_the_right_ones() {
        let error = given(&[("sise", "1")]).unwrap_err().to_string();
        assert!(error.contains("'sise'") && error.contains("size (") && error.contains("mount-opts ("), "{error}");
    }

    #[test]
    fn what_the_system_cannot_do_is_refused_by_name() {
        let error = given(&[("thin", "x")]).unwrap_err().to_string();
        assert!(error.contains("'thin' is not supported") && error.contains("thick=true"), "{error}");
    }

    #[test]
    fn the_option_thick_is_no_label_because_the_volume_can_change() {
        let thick = given(&[("thick", "yes")]).unwrap();
        assert_eq!((thick.is_thick(), thick.kept().count()), (Some(true), 0));
    }

    #[test]
    fn a_layout_is_no_label_and_a_local_one_cannot_be_thick() {
        let local = given(&[("layout", "Local")]).expect("right");
        assert_eq!((local.layout(), local.kept().count()), (Some(LayoutKind::Local), 0));
        let layout = |options| given(options).expect("right").layout();
        assert_eq!((layout(&[]), layout(&[("shared", "yes")])), (None, Some(LayoutKind::Striped)));
        assert_eq!(layout(&[("read-only", "yes"), ("layout", "local")]), Some(LayoutKind::Local));
        assert!(given(&[("layout", "near")]).is_err());
        assert!(given(&[("layout", "local"), ("thick", "true")]).is_err());
    }

    #[test]
    fn nothing_smuggles_a_device_or_a_second_option_in() {
        for (name, value) in BAD {
            let error = given(&[(name, value)]).expect_err(value).to_string();
            assert!(error.contains(name), "{error}");
        }
    }

    #[test]
    fn what_tools_take_is_taken() {
        for good in [
            "-m 0",
            "-m0 -N 1000",
            "-N1000 -i 65536",
            "-E lazy_itable_init=0,discard -O ^has_journal,bigalloc -C65536",
            "-J size=64",
            "-d agcount=8,su=64k,sw=4 -l size=64m,lazy-count=1 -n ftype=1 -i size=512",
            "-d noalign -K",
            "-L data -T largefile",
        ] {
            assert!(given(&[("mkfs-opts", good)]).is_ok(), "{good}");
        }
        for good in ["noatime,nodiratime", "data=journal,commit=30", "discard", "logbsize=256k,nouuid", ""] {
            assert!(given(&[("mount-opts", good)]).is_ok(), "{good}");
        }
    }

    #[test]
    fn a_file_system_has_the_room_that_it_needs() {
        let error = check_size("xfs", 100 << 20).unwrap_err().to_string();
        assert!(error.contains("300 MiB") && error.contains("ext4"), "{error}");
        assert_eq!(check_size("xfs", 300 << 20), Ok(()));
        assert_eq!(check_size("ext4", 1 << 20), Ok(()));
    }
}
