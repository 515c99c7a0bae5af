//! What is printed on a disk, and where it is, so that people pull the right one.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The longest text, in bytes.
const TEXT_BYTES_MAX: usize = 64;

/// What a server knows of a disk. Empty: not known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskLabel {
    /// Its model.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub model: String,
    /// Its serial number.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub serial_number: String,
    /// Its place in an enclosure, or the connector that it hangs on.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub slot: String,
    /// Its worldwide name, which is the same on every path to it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub wwn: String,
}

fn clean(text: &str) -> String {
    let printable: String = text.chars().filter(|letter| matches!(letter, ' '..='~')).take(TEXT_BYTES_MAX).collect();
    printable.trim().to_owned()
}

impl DiskLabel {
    /// From what the kernel and the disk say, which may have blanks around it and anything in it.
    pub fn new(model: &str, serial_number: &str, slot: &str) -> Self {
        Self { model: clean(model), serial_number: clean(serial_number), slot: clean(slot), wwn: String::new() }
    }

    /// The same with a worldwide name.
    #[must_use]
    pub fn with_wwn(self, wwn: &str) -> Self {
        Self { wwn: clean(wwn), ..self }
    }

    /// True if nothing is known.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The size of a device on a disk that has grown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceGrowth {
    /// The size of the disk.
    pub disk_bytes: u64,
    /// The device's space for data on it.
    pub size_bytes: u64,
}

/// The blank disks that one server reports at most.
pub const BLANK_DISKS_MAX: usize = 64;

/// A disk that nothing uses and whose ends are zeros, which could become a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlankDisk {
    /// Its path on its server's host.
    pub path: String,
    /// Its size.
    pub size_bytes: u64,
    /// Its model, serial number and slot.
    pub label: DiskLabel,
}

impl fmt::Display for DiskLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = |title: &str, text: &str| (!text.is_empty()).then(|| format!("{title}{text}"));
        let parts = [named("", &self.model), named("serial number ", &self.serial_number), named("slot ", &self.slot)];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_what_is_known_and_nothing_that_steers_a_terminal() {
        let label = DiskLabel::new("  PM9A3\u{1b}[2J ", "S64\n", "");
        assert_eq!(label.to_string(), "PM9A3[2J, serial number S64");
        assert_eq!(DiskLabel::new(&"x".repeat(1000), "", "").model.len(), TEXT_BYTES_MAX);
        assert!(DiskLabel::new(" ", "\0", "").is_empty());
    }
}
