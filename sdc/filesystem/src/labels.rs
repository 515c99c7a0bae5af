//! The labels that the system keeps of a volume for containers. Docker's begin with `docker.`, the CSI driver's with `csi.`.
//!
//! `docker.name` says that the volume is Docker's at all: Docker neither shows nor touches other volumes. `docker.state` or
//! `csi.state` says how far the creation of the file system is, and keeps it from being created twice. A volume has only one of the
//! two, and both front ends use whichever it has.

use std::collections::BTreeMap;

use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_api::labels::{FORMAT_BEGUN, FORMAT_DONE, FORMAT_STATE_LABELS, FORMATTED_LABEL};
use mdm_api::model::{AccessMode, CSI_NAME_LABEL, KEY_LABEL, Limits, Volume};
use serde::{Deserialize, Serialize};

use super::options::{self, Given, default_of};

/// Label of the full name.
pub const NAME: &str = mdm_api::model::DOCKER_NAME_LABEL;
/// Label of the file system's state.
pub const STATE: &str = FORMAT_STATE_LABELS[0];
/// The same label of a volume that the CSI driver created or formatted.
pub const CSI_STATE: &str = FORMAT_STATE_LABELS[1];
/// Set after the state has become `made`, and never changed. A host that was cut off can deliver its `making` after another host has
/// created the file system and stored data in it; without this label the next mount would then format the volume again.
pub const FORMATTED: &str = FORMATTED_LABEL;
const PREFIX: &str = "docker.";

/// The front end that a volume is used through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// Names volumes by the label [`NAME`].
    Docker,
    /// Names volumes by their ids.
    Csi,
}

impl Owner {
    /// The label that keeps an option.
    pub fn label(self, option: &str) -> String {
        match self {
            Self::Docker => format!("{PREFIX}{option}"),
            Self::Csi => format!("csi.{option}"),
        }
    }

    /// The label that keeps the state of this volume's file system.
    pub fn state_label(self, labels: &BTreeMap<String, String>) -> &'static str {
        let own = if self == Self::Docker { STATE } else { CSI_STATE };
        [STATE, CSI_STATE].into_iter().find(|key| labels.contains_key(*key)).unwrap_or(own)
    }

    /// The id of a volume, if the front end's name for it says it.
    pub fn id_of(self, name: &str) -> Option<VolumeId> {
        name.parse().ok().filter(|_| self == Self::Csi)
    }

    /// A volume by the front end's name for it.
    pub fn find<'a>(self, view: &'a SystemView, name: &str) -> Option<&'a Volume> {
        match self {
            // An account without a project sees all volumes, and any project can give this name to one of its own.
            Self::Docker => view
                .volumes
                .iter()
                .filter(|volume| is_named(volume, name))
                .min_by_key(|volume| volume.project.is_some()),
            Self::Csi => {
                let id = self.id_of(name)?;
                view.volumes.iter().find(|volume| volume.id == id && !volume.removing)
            }
        }
    }

    /// The labels of a new volume.
    pub fn labels_of_new(self, name: &str, given: &Given, default_filesystem: &str) -> BTreeMap<String, String> {
        let default_filesystem = if given.is_share() { FileSystem::Ext4.name() } else { default_filesystem };
        let name_label = if self == Self::Docker { NAME } else { CSI_NAME_LABEL };
        let mut labels = BTreeMap::from([
            (name_label.to_owned(), name.to_owned()),
            (self.label("state"), MakeState::New.word().to_owned()),
            (self.label("fstype"), default_filesystem.to_owned()),
        ]);
        // An empty value is no label.
        let kept = given.kept().filter(|(_, value)| !value.is_empty());
        labels.extend(kept.map(|(name, value)| (self.label(name), value.to_owned())));
        // Data clients read this label, and they know nothing of containers.
        labels.extend(given.get("encryption-key").map(|key| (KEY_LABEL.to_owned(), key.to_owned())));
        labels
    }

    /// A given option that the volume does not have, if there is one: its name, and what the volume has.
    pub fn difference<'a>(self, volume: &'a Volume, given: &'a Given) -> Option<(&'static str, &'a str)> {
        let has = |name: &str| {
            volume.labels.get(&self.label(name)).map(String::as_str).or_else(|| default_of(name)).unwrap_or_default()
        };
        given.kept().find(|(name, value)| has(name) != *value).map(|(name, _)| (name, has(name)))
    }
}

/// How far the making of the file system is.
///
/// ```text
///   Given   nobody of us has made the volume: a file system is made only where it is blank
///   New     made for containers, never mounted: likewise
///   Making  a host has begun to make a file system, and nobody has mounted it: may be made anew over what is there
///   Made    the file system is there, and may hold data: never made again
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MakeState {
    /// No label.
    Given,
    /// Fresh.
    New,
    /// Begun.
    Making,
    /// Done.
    Made,
}

impl MakeState {
    /// As the label says it.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Given => "",
            Self::New => "new",
            Self::Making => FORMAT_BEGUN,
            Self::Made => FORMAT_DONE,
        }
    }

    /// As a volume's label has it.
    pub fn of_volume(volume: &Volume) -> Self {
        Self::of(&volume.labels)
    }

    fn of(labels: &BTreeMap<String, String>) -> Self {
        match labels.get(STATE).or_else(|| labels.get(CSI_STATE)).map(String::as_str) {
            Some("new") => Self::New,
            Some(FORMAT_BEGUN) if !labels.contains_key(FORMATTED) => Self::Making,
            // A word of a later version: whatever it means, nothing is made over what is there.
            Some(_) => Self::Made,
            None => Self::Given,
        }
    }
}

/// A file system that is made here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileSystem {
    Ext4,
    Xfs,
}

impl FileSystem {
    /// As `mount` and `mkfs` call it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

/// What a volume is to be for containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    /// The file system to make.
    pub filesystem: FileSystem,
    /// Further arguments of `mkfs`.
    pub make_arguments: Vec<String>,
    /// The size up to which the volume grows by itself.
    pub max_size_bytes: Option<u64>,
    /// Further options of `mount`.
    pub mount_options: String,
    /// Limits of the mapping.
    pub limits: Limits,
    /// Owner of the root directory; none: root, as containers of this host's engine know it.
    pub uid: Option<u32>,
    /// Its group.
    pub gid: Option<u32>,
    /// Its permissions.
    pub mode: u32,
    /// Nothing is written.
    pub read_only: bool,
    /// Several hosts may have it at once.
    pub shared: bool,
    /// Hosts use its files over NFS, as a share.
    pub is_share: bool,
    /// How far the file system is.
    pub state: MakeState,
    /// It is the copy of a disk, so it holds data even if both its ends are blank.
    pub is_imported: bool,
    /// Why the volume cannot be mounted: a label is none that an option could have left. All else is then as if no
    /// label were there.
    pub refusal: Option<String>,
}

impl Spec {
    /// Reads Docker's labels.
    pub fn of(labels: &BTreeMap<String, String>) -> Self {
        Self::for_owner(Owner::Docker, labels)
    }

    /// The same with the mount option by which deleted files free their space, unless the user has decided that.
    pub fn with_discard(self) -> Self {
        let is_decided = self.mount_options.split(',').any(|option| matches!(option, "discard" | "nodiscard"));
        if is_decided || self.read_only { self } else { self.with_mount_option("discard") }
    }

    /// The same with an SELinux context for files that have none.
    pub fn with_default_context(self, context: Option<&str>) -> Self {
        match context {
            Some(context) => self.with_mount_option(&format!("defcontext={context}")),
            None => self,
        }
    }

    fn with_mount_option(mut self, option: &str) -> Self {
        if !self.mount_options.is_empty() {
            self.mount_options.push(',');
        }
        self.mount_options += option;
        self
    }

    /// Reads labels, through the checks of the options that they were.
    pub fn for_owner(owner: Owner, labels: &BTreeMap<String, String>) -> Self {
        let state = MakeState::of(labels);
        let mut values = BTreeMap::new();
        let mut refusal = None;
        for name in options::kept_names() {
            let key = owner.label(name);
            // A file system that is there was made with them.
            let is_over = name == "mkfs-opts" && state == MakeState::Made;
            let Some(value) = labels.get(&key).filter(|_| !is_over) else { continue };
            match options::of_label(name, value) {
                Ok(value) => {
                    values.insert(name, value);
                }
                Err(error) => refusal = Some(format!("its label {key} is invalid: {error}")),
            }
        }
        if refusal.is_some() {
            values.clear();
        }
        let given = |name: &str| values.get(name).map(String::as_str);
        let text = |name: &str| given(name).or_else(|| default_of(name)).unwrap_or_default();
        let number = |name: &str| text(name).parse().unwrap_or(0);
        let id = |name: &str| given(name).and_then(|text| text.parse().ok());
        Self {
            filesystem: if text("fstype") == "xfs" { FileSystem::Xfs } else { FileSystem::Ext4 },
            make_arguments: text("mkfs-opts").split_whitespace().map(str::to_owned).collect(),
            max_size_bytes: given("max-size").and_then(|text| mdm_api::verbs::parse_size(text).ok()),
            mount_options: text("mount-opts").to_owned(),
            limits: Limits { iops: number("iops"), bandwidth_bytes_per_s: number("bandwidth") },
            uid: id("uid"),
            gid: id("gid"),
            mode: u32::from_str_radix(text("mode"), 8).unwrap_or(0o755),
            read_only: text("read-only") == "true",
            shared: text("shared") == "true",
            is_share: text("access") == "many",
            state,
            is_imported: labels.contains_key(mdm_api::labels::IMPORT_SOURCE_LABEL),
            refusal,
        }
    }

    /// The limits of the mapping. They are for containers: creating the file system must not take longer because of them.
    pub fn mapping_limits(&self) -> Limits {
        if matches!(self.state, MakeState::New | MakeState::Making) { Limits::default() } else { self.limits }
    }

    /// What the mapping has to allow.
    pub fn access(&self) -> AccessMode {
        if self.read_only { AccessMode::ReadOnly } else { AccessMode::ReadWrite }
    }
}

/// The labels of a new Docker volume.
pub fn of_new(name: &str, given: &Given, default_filesystem: &str) -> BTreeMap<String, String> {
    Owner::Docker.labels_of_new(name, given, default_filesystem)
}

/// The labels of a volume that begins with the content of another one: what is there already stays as it was made.
pub fn of_copy(name: &str, given: &Given, source: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    // A clone is often made for a test, or to get a file back. Nobody wants backups of it then.
    let policy = Owner::Docker.label("policy");
    let own = source.iter().filter(|(key, _)| (key.starts_with(PREFIX) && **key != policy) || *key == KEY_LABEL);
    let mut labels: BTreeMap<String, String> = own.map(|(key, value)| (key.clone(), value.clone())).collect();
    labels.extend(given.kept().map(|(name, value)| (format!("{PREFIX}{name}"), value.to_owned())));
    let options = format!("{PREFIX}mount-opts");
    let has = labels.get(&options).cloned().unwrap_or_default();
    if labels.get(&format!("{PREFIX}fstype")).is_some_and(|kind| kind == "xfs") && !has.contains("nouuid") {
        // A host mounts no two XFS file systems that call themselves alike, unless told to.
        labels.insert(
            options,
            [has.as_str(), "nouuid"].into_iter().filter(|o| !o.is_empty()).collect::<Vec<_>>().join(","),
        );
    }
    labels.retain(|_, value| !value.is_empty());
    labels.insert(NAME.to_owned(), name.to_owned());
    labels
}

/// True if the volume is Docker's, under this name.
pub fn is_named(volume: &Volume, name: &str) -> bool {
    !volume.removing && volume.labels.get(NAME).is_some_and(|own| own == name)
}

/// [`Owner::difference`] for Docker.
pub fn difference<'a>(volume: &'a Volume, given: &'a Given) -> Option<(&'static str, &'a str)> {
    Owner::Docker.difference(volume, given)
}

#[cfg(test)]
mod tests {
    use mdm_api::file_system::MAX_SIZE_LABEL;

    use super::*;

    #[test]
    fn every_limit_is_read_from_its_label_as_it_was_given() {
        let with_units = [("100MiB", 100 << 20), ("100Mi", 100 << 20), ("20GiB", 20 << 30), ("4KiB", 4096)];
        for (text, bytes) in with_units.into_iter().chain([("2", 2 << 30), ("10485760", 10 << 20), ("0", 0)]) {
            let given = options::parse(&BTreeMap::from([("bandwidth".to_owned(), text.to_owned())])).expect(text);
            let spec = Spec::of(&of_new("db", &given, "ext4"));
            assert_eq!((spec.limits.bandwidth_bytes_per_s, spec.refusal), (bytes, None), "{text}");
        }
    }

    #[test]
    fn a_late_label_of_a_host_that_was_cut_off_does_not_allow_formatting_again() {
        for key in [STATE, CSI_STATE] {
            let mut labels = BTreeMap::from([(key.to_owned(), "making".to_owned())]);
            assert_eq!(Spec::of(&labels).state, MakeState::Making);
            labels.insert(FORMATTED.to_owned(), "true".to_owned());
            assert_eq!(Spec::of(&labels).state, MakeState::Made);
        }
    }
    use crate::options::parse;

    fn given(options: &[(&str, &str)]) -> Given {
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        parse(&options).expect("right options")
    }

    #[test]
    fn a_volume_is_what_it_was_made_as() {
        let options =
            given(&[("fstype", "xfs"), ("mount-opts", "noatime"), ("iops", "500"), ("mode", "700"), ("uid", "999")]);
        let spec = Spec::of(&of_new("db", &options, "ext4"));
        assert_eq!(spec.filesystem, FileSystem::Xfs);
        assert_eq!((spec.uid, spec.gid, spec.mode), (Some(999), None, 0o700));
        assert_eq!(spec.limits.iops, 500);
        assert_eq!(spec.state, MakeState::New);
        assert!(!spec.read_only && !spec.shared);
    }

    #[test]
    fn data_clients_are_told_which_key_a_volume_has() {
        let labels = of_new("db", &given(&[("encryption-key", "main")]), "ext4");
        assert_eq!(labels.get(KEY_LABEL).map(String::as_str), Some("main"));
        assert!(!of_new("db", &given(&[]), "ext4").contains_key(KEY_LABEL));
    }

    #[test]
    fn a_copy_has_the_file_system_and_the_key_of_its_volume_and_a_name_of_its_own() {
        let options =
            given(&[("fstype", "xfs"), ("mount-opts", "noatime"), ("encryption-key", "main"), ("mode", "700")]);
        let source = of_new("db", &options, "ext4");
        let labels = of_copy("test", &given(&[("from-volume", "db"), ("mode", "750")]), &source);
        let spec = Spec::of(&labels);
        assert_eq!((spec.filesystem, spec.mode), (FileSystem::Xfs, 0o750));
        assert_eq!(labels.get(NAME).map(String::as_str), Some("test"));
        assert_eq!(labels.get(KEY_LABEL).map(String::as_str), Some("main"));
        let options = labels.get("docker.mount-opts").map(String::as_str);
        assert_eq!(options, Some("noatime,nouuid"), "both can be mounted on one host");
    }

    #[test]
    fn a_clone_has_only_the_policies_that_it_is_given() {
        let source = of_new("db", &given(&[("policy", "nightly")]), "ext4");
        let policy = |options| of_copy("test", &given(options), &source).remove("docker.policy");
        assert_eq!((policy(&[]), policy(&[("policy", "hourly")])), (None, Some("hourly".to_owned())));
    }

    #[test]
    fn a_maximum_size_is_kept_in_a_form_that_the_managers_read_as_it_was_given() {
        for (text, kept) in [("100", "100GiB"), ("1,5 gb", "1536MiB"), ("2TiB", "2048GiB"), ("1048577B", "2MiB")] {
            let labels = of_new("db", &given(&[("max-size", text)]), "ext4");
            assert_eq!((labels[MAX_SIZE_LABEL].as_str(), Spec::of(&labels).refusal), (kept, None));
        }
    }

    #[test]
    fn labels_pass_no_further_than_options() {
        for (name, value) in options::BAD.iter().filter(|(name, _)| options::kept_names().any(|kept| kept == *name)) {
            let labels = BTreeMap::from([
                (format!("{PREFIX}{name}"), (*value).to_owned()),
                (format!("{PREFIX}mount-opts-of-later"), "x".to_owned()),
            ]);
            let spec = Spec::of(&labels);
            let refusal = spec.refusal.clone().unwrap_or_else(|| panic!("{name}={value} passed"));
            assert!(refusal.contains(&format!("docker.{name}")), "{refusal}");
            assert_eq!(Spec { refusal: None, ..spec }, Spec::of(&BTreeMap::new()), "nothing of it is handed on");
        }
    }

    #[test]
    fn a_file_system_that_was_made_stays_usable_however_it_was_made() {
        let labels = |state: &str| {
            BTreeMap::from([("docker.mkfs-opts", "-qF"), (STATE, state)].map(|(k, v)| (k.to_owned(), v.to_owned())))
        };
        assert_eq!(Spec::of(&labels("made")).refusal, None);
        assert!(Spec::of(&labels("making")).refusal.is_some());
    }

    #[test]
    fn an_unknown_state_is_never_made_over() {
        assert_eq!(MakeState::of(&BTreeMap::from([(STATE.to_owned(), "frozen".to_owned())])), MakeState::Made);
        for state in [MakeState::New, MakeState::Making, MakeState::Made] {
            assert_eq!(MakeState::of(&BTreeMap::from([(STATE.to_owned(), state.word().to_owned())])), state);
        }
    }
}
