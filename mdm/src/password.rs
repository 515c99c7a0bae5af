//! Passwords: argon2id in PHC form, checked on threads for blocking work, few at a time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use argon2::{Argon2, PasswordHash, PasswordVerifier};
use mdm_core::admit::is_password_hash;
use mdm_node::PASSWORD_CHECKS_MAX;
use tokio::sync::Semaphore;

pub use daemon::password::hash;
pub use mdm_api::password::CHARS_MIN as PASSWORD_CHARS_MIN;

/// Refuses a password that nobody should set.
pub fn demand_strong(password: &str) -> anyhow::Result<()> {
    Ok(mdm_api::password::check(password)?)
}

/// For so long a password that was right is known again at once. Some clients log in for each call.
const KNOWN: Duration = Duration::from_secs(600);
/// Passwords that are known at a time.
const KNOWN_MAX: usize = 1024;

/// Passwords that were right lately: digests of them with the hash of the account, under a key that no other process has.
struct Recent {
    key: [u8; 32],
    right: Mutex<BTreeMap<[u8; 32], Instant>>,
}

impl Recent {
    fn new() -> anyhow::Result<Self> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|error| anyhow!("cannot get random numbers: {error}"))?;
        Ok(Self { key, right: Mutex::default() })
    }

    fn right(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], Instant>> {
        self.right.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn digest(&self, hash: &str, password: &str) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&(hash.len() as u64).to_le_bytes()).update(hash.as_bytes()).update(password.as_bytes());
        *hasher.finalize().as_bytes()
    }

    fn knows(&self, digest: &[u8; 32]) -> bool {
        self.right().get(digest).is_some_and(|since| since.elapsed() < KNOWN)
    }

    fn keep(&self, digest: [u8; 32]) {
        let mut right = self.right();
        right.retain(|_, since| since.elapsed() < KNOWN);
        if right.len() < KNOWN_MAX {
            right.insert(digest, Instant::now());
        }
    }
}

/// Checks passwords, a few at a time.
#[derive(Clone)]
pub struct Checker {
    permits: Arc<Semaphore>,
    recent: Arc<Recent>,
    /// Checked in place of an account that does not exist, so that time does not tell which names do.
    nobody: Arc<str>,
}

impl Checker {
    /// Ready to check.
    pub fn new() -> anyhow::Result<Self> {
        let nobody = hash("nobody has this password").context("password check")?;
        let permits = Arc::new(Semaphore::new(PASSWORD_CHECKS_MAX));
        Ok(Self { permits, recent: Arc::new(Recent::new()?), nobody: nobody.into() })
    }

    /// True if the password is that of the hash.
    pub async fn check(&self, hash: Option<String>, password: String) -> bool {
        let digest = hash.as_ref().map(|hash| self.recent.digest(hash, &password));
        if digest.as_ref().is_some_and(|digest| self.recent.knows(digest)) {
            return true;
        }
        let Ok(_permit) = self.permits.acquire().await else { return false };
        // A record of an earlier release may name any costs.
        let hash = hash.filter(|hash| is_password_hash(hash));
        let exists = hash.is_some();
        let hash = hash.unwrap_or_else(|| self.nobody.to_string());
        let checked = tokio::task::spawn_blocking(move || {
            PasswordHash::new(&hash)
                .is_ok_and(|hash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok())
        });
        let is_right = checked.await.unwrap_or(false) && exists;
        if let Some(digest) = digest.filter(|_| is_right) {
            self.recent.keep(digest);
        }
        is_right
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_right_password_of_an_account_that_exists_passes() {
        let checker = Checker::new().unwrap();
        let hashed = hash("correct horse").unwrap();
        assert!(is_password_hash(&hashed), "{hashed}");
        assert!(checker.check(Some(hashed.clone()), "correct horse".to_owned()).await);
        assert!(!checker.check(Some(hashed.clone()), "battery staple".to_owned()).await);
        // Known again without a check, but not under another hash: the password was changed.
        let mut costly = checker.clone();
        costly.permits = Arc::new(Semaphore::new(0));
        costly.permits.close();
        assert!(costly.check(Some(hashed), "correct horse".to_owned()).await);
        assert!(!costly.check(Some(hash("battery staple").unwrap()), "correct horse".to_owned()).await);
        assert!(!checker.check(None, "nobody has this password".to_owned()).await);
        assert!(!checker.check(Some("not a hash".to_owned()), "x".to_owned()).await);
        let costly = hash("x").unwrap().replace("m=19456,t=2", "m=4194304,t=4000000");
        let checked =
            tokio::time::timeout(std::time::Duration::from_secs(5), checker.check(Some(costly), "x".to_owned()));
        assert!(!checked.await.unwrap(), "a hash with other costs is nobody's");
    }
}
