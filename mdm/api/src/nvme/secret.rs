//! Secrets for DH-HMAC-CHAP, by which a host and the targets authenticate each other.

use serde::{Deserialize, Serialize};

use crate::error::{CommandError, ErrorCode};
use crate::ids::SdcId;

/// One key, as `nvme gen-dhchap-key` makes it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    /// The hash that transforms it before use: 1 to 3 for SHA-256, SHA-384 and SHA-512; 0: none.
    pub hash: u8,
    /// 32, 48 or 64 bytes.
    #[serde(with = "serde_bytes")]
    pub key: Vec<u8>,
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret { .. }") // Secrets are never in logs.
    }
}

impl Secret {
    /// Refuses a length or a hash that NVMe does not have.
    pub fn check(&self) -> Result<(), CommandError> {
        match (self.hash, self.key.len()) {
            (0..=3, 32 | 48 | 64) => Ok(()),
            _ => Err(CommandError::new(
                ErrorCode::InvalidArgument,
                "The secret has an unknown hash, or is not 32, 48 or 64 bytes long",
                "create one with `nvme gen-dhchap-key`",
            )),
        }
    }
}

/// The secrets of one host. Only targets get them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSecrets {
    /// The host.
    pub host: SdcId,
    /// The host proves that it has this one.
    pub of_host: Secret,
    /// Targets prove that they have this one, if the host asks.
    pub of_targets: Option<Secret>,
}
