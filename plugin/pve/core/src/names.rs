//! The names of Proxmox's volumes, and their names in Ashlar, which has only 31 characters.

use std::fmt;
use std::str::FromStr;

use mdm_api::ids::VolumeId;
use mdm_api::limits::LABEL_VALUE_BYTES_MAX;
use mdm_api::model::Volume;

use crate::labels;

const PREFIX_BYTES_MAX: usize = 6;
/// 80 bits. With the longest prefix, that leaves room for the `-1` of an automatic snapshot name.
const DIGEST_DIGITS: usize = 20;

/// Proxmox's name of a volume: `vm-ID-*`, or `base-ID-*` for the disk of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    text: String,
    guest: u32,
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > LABEL_VALUE_BYTES_MAX {
            return Err(format!("a volume's name can have at most {LABEL_VALUE_BYTES_MAX} characters"));
        }
        if !text.is_ascii() {
            return Err("a volume's name can have only ASCII characters".to_owned());
        }
        let guest = || {
            let (id, rest) = text.strip_prefix("vm-").or(text.strip_prefix("base-"))?.split_once('-')?;
            let is_plain = !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
            let guest = id.parse::<u32>().ok().filter(|guest| guest.to_string() == id);
            guest.filter(|_| is_plain)
        };
        let guest = guest().ok_or("a volume's name must be vm-ID-* or base-ID-*, without blanks and slashes")?;
        Ok(Self { text: text.to_owned(), guest })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Name {
    pub(crate) fn disk(guest: u32, number: u32) -> Self {
        Self { text: format!("vm-{guest}-disk-{number}"), guest }
    }

    /// The id of the VM or container that owns it.
    pub fn guest(&self) -> u32 {
        self.guest
    }

    pub fn is_template(&self) -> bool {
        self.text.starts_with("base-")
    }

    /// The name that it gets when its guest becomes a template.
    pub fn as_template(&self) -> Self {
        Self { text: format!("base-{}-{}", self.guest, self.purpose()), guest: self.guest }
    }

    /// True for saved RAM, the scratch disk of a backup, and cloud-init data. They need no policy and no trash.
    pub(crate) fn is_scratch(&self) -> bool {
        let purpose = self.purpose();
        purpose == "cloudinit" || purpose.starts_with("state-") || purpose.starts_with("fleece-")
    }

    /// Refuses a new name whose ending promises another format than raw.
    pub(crate) fn check_raw(&self) -> Result<(), String> {
        match self.text.rsplit_once('.') {
            Some((_, format @ ("qcow2" | "vmdk"))) => {
                Err(format!("the name '{self}' ends in .{format}, but all disks are raw: leave that ending out"))
            }
            _ => Ok(()),
        }
    }

    fn purpose(&self) -> &str {
        self.text.splitn(3, '-').nth(2).unwrap_or_default()
    }
}

/// What the names of one storage's volumes begin with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefix(String);

impl FromStr for Prefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        if is_plain && (1..=PREFIX_BYTES_MAX).contains(&text.len()) {
            Ok(Self(text.to_owned()))
        } else {
            Err(format!("ashlar-prefix must have 1 to {PREFIX_BYTES_MAX} small letters and digits"))
        }
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Prefix {
    /// A volume's name in Ashlar.
    pub fn volume(&self, name: &Name) -> String {
        let plain = format!("{self}.{name}");
        if mdm_api::name::check(&plain).is_ok() { plain } else { format!("{self}.x-{}", digest(&name.text)) }
    }

    /// The label that holds a name which does not fit. Its key has the digest, so an inherited label does no harm.
    pub(crate) fn name_label(&self, name: &Name) -> Option<(String, String)> {
        let volume = self.volume(name);
        Some((format!("{}{}", labels::NAME, self.rest(&volume)?.strip_prefix("x-")?), name.text.clone()))
    }

    /// A snapshot's name in Ashlar. It follows its volume through a rename.
    pub(crate) fn snapshot(&self, volume: VolumeId, snapshot: &str) -> String {
        format!("{self}.s-{}", digest(&format!("{volume} {snapshot}")))
    }

    /// Proxmox's name of a volume, if its name in Ashlar belongs to this storage.
    pub(crate) fn name_of(&self, volume: &Volume) -> Option<Name> {
        let rest = self.rest(&volume.name)?;
        let text = match rest.strip_prefix("x-") {
            Some(digest) => volume.labels.get(&format!("{}{digest}", labels::NAME))?,
            None => rest,
        };
        text.parse().ok().filter(|name| self.volume(name) == volume.name)
    }

    /// The volume of a snapshot that this storage has created.
    pub(crate) fn source_of(&self, snapshot: &Volume) -> Option<VolumeId> {
        let source = snapshot.snapshot_origin()?.volume;
        (self.snapshot(source, snapshot.labels.get(labels::SNAPSHOT)?) == snapshot.name).then_some(source)
    }

    fn rest<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.strip_prefix(&self.0)?.strip_prefix('.')
    }
}

/// The link to the block device of the volume with this name in Ashlar.
pub fn device_path(volume: &str) -> String {
    format!("/dev/ashlar/{volume}")
}

fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..DIGEST_DIGITS].to_owned()
}
