//! Muted alerts, as a view of the system shows them.

use serde::{Deserialize, Serialize};

use crate::command::{Alert, Severity, SystemView};

/// The longest mute, in seconds: no alert is forgotten for good.
pub const MUTE_S_MAX: u64 = 30 * 24 * 3600;

/// The mute of one alert. The alert itself may have ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mute {
    /// The alert's code.
    pub code: String,
    /// The alert's object.
    pub object: String,
    /// The highest severity that is muted.
    pub severity: Severity,
    /// When the mute ends: seconds since 1970.
    pub until_s: u64,
}

impl SystemView {
    /// True if the alert is muted. That says nothing about the safety of the data.
    pub fn is_muted(&self, alert: &Alert) -> bool {
        self.muted_until_s(alert).is_some()
    }

    /// When the alert's mute ends, if it has one: seconds since 1970.
    pub fn muted_until_s(&self, alert: &Alert) -> Option<u64> {
        let own = self.mutes.iter().filter(|mute| mute.code == alert.code && mute.object == alert.object);
        own.filter(|mute| alert.severity <= mute.severity).map(|mute| mute.until_s).max()
    }
}
