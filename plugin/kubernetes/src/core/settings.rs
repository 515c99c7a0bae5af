//! The values of the chart that the operator reads. An operator also reads those of the next release, so unknown fields are ignored.

use std::collections::BTreeMap;

use mdm_api::coding::CodingChoice;
use mdm_api::model::Transport;
use mdm_api::verbs::{parse_size, parse_span};
use serde::{Deserialize, Deserializer, Serialize, de};

/// `values.yaml` explains the fields.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Settings {
    /// Helm's number of this release.
    pub revision: u64,
    pub image: String,
    pub image_pull_secrets: Vec<BTreeMap<String, String>>,
    pub nodes: Nodes,
    pub disks: Disks,
    #[serde(deserialize_with = "size")]
    pub file_size: Option<u64>,
    /// 0: the default.
    pub copies: u8,
    pub placement_groups: u32,
    /// `None`: the default.
    #[serde(deserialize_with = "transport")]
    pub transport: Option<Transport>,
    pub erasure_coding: ErasureCoding,
    pub managers: usize,
    pub single_node: bool,
    pub fault_set_label: String,
    pub zone_label: String,
    pub console_port: u16,
    pub drain: Drain,
    pub upgrade: Upgrade,
    pub delete_data: String,
    pub force_uninstall: bool,
    pub state_directory: Option<String>,
    pub failover: Failover,
    pub has_backup_stores: bool,
    pub policies: BTreeMap<String, BTreeMap<String, serde_json::Value>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Nodes {
    pub selector: BTreeMap<String, String>,
    /// In seconds.
    #[serde(deserialize_with = "span")]
    pub remove_after: u64,
}

/// `None`: the pool keeps what it has.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ErasureCoding {
    #[serde(deserialize_with = "choice")]
    pub scheme: Option<CodingChoice>,
    /// In seconds.
    #[serde(deserialize_with = "optional_span")]
    pub code_after: Option<u64>,
    pub accept_no_spare: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Drain {
    /// In seconds.
    #[serde(deserialize_with = "span")]
    pub maintenance: u64,
    pub allow_pause: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Upgrade {
    pub allow_pause: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Failover {
    pub enabled: bool,
}

/// What a node stores data on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Disks {
    #[default]
    File,
    Blank,
    /// The blank disks whose links in /dev/disk/by-id match one of these patterns.
    Matching(Vec<String>),
}

impl From<String> for Disks {
    fn from(text: String) -> Self {
        let patterns =
            text.split([',', ';', ' ', '\n']).map(|pattern| pattern.trim().trim_start_matches("/dev/disk/by-id/"));
        match text.trim().to_ascii_lowercase().as_str() {
            "file" => Self::File,
            "blank" => Self::Blank,
            _ => Self::Matching(patterns.filter(|pattern| !pattern.is_empty()).map(str::to_owned).collect()),
        }
    }
}

impl From<Disks> for String {
    fn from(disks: Disks) -> Self {
        match disks {
            Disks::File => "file".to_owned(),
            Disks::Blank => "blank".to_owned(),
            Disks::Matching(patterns) => patterns.join(","),
        }
    }
}

fn span<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    parse_span(&String::deserialize(from)?).map_err(de::Error::custom)
}

fn optional_span<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let text = String::deserialize(from)?;
    (!text.is_empty()).then(|| parse_span(&text).map_err(de::Error::custom)).transpose()
}

fn choice<'de, D: Deserializer<'de>>(from: D) -> Result<Option<CodingChoice>, D::Error> {
    match serde_json::Value::deserialize(from)? {
        // YAML reads `off` without quotes as false.
        serde_json::Value::Bool(false) => Ok(Some(CodingChoice::Off)),
        serde_json::Value::String(text) if text.is_empty() => Ok(None),
        other => other.as_str().unwrap_or_default().parse().map(Some).map_err(de::Error::custom),
    }
}

fn transport<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Transport>, D::Error> {
    let word = String::deserialize(from)?;
    Transport::from_word(&word).map(Some).ok_or_else(|| de::Error::unknown_variant(&word, Transport::WORDS))
}

fn size<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let text = String::deserialize(from)?;
    (!text.is_empty()).then(|| parse_size(&text).map_err(de::Error::custom)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_are_read_as_people_write_them() {
        let read = |text: &str| Disks::from(text.to_owned());
        assert_eq!((read(" Blank\n"), read("FILE")), (Disks::Blank, Disks::File));
        assert_eq!(
            read("/dev/disk/by-id/nvme-*, wwn-0x5?;"),
            Disks::Matching(vec!["nvme-*".into(), "wwn-0x5?".into()])
        );
        assert_eq!(read(""), Disks::Matching(Vec::new()), "an empty annotation must not mean all disks");
    }
}
