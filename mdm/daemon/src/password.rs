//! New passwords of accounts.

use anyhow::anyhow;
use argon2::PasswordHasher;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// A password for a program.
pub fn random() -> anyhow::Result<String> {
    Ok(URL_SAFE_NO_PAD.encode(mdm_net::clock::random::<16>()?))
}

/// What the managers store of a password.
pub fn hash(password: &str) -> anyhow::Result<String> {
    let hash = argon2::Argon2::default().hash_password(password.as_bytes());
    Ok(hash.map_err(|error| anyhow!("hashing the password: {error}"))?.to_string())
}
