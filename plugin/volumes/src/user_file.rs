//! The file in which a front end keeps the users of its volumes for its next start. Its failures are only logged.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// One such file, in JSON.
#[derive(Clone, Debug)]
pub struct UserFile {
    path: PathBuf,
    what: &'static str,
}

impl UserFile {
    /// `what` names its content in the log.
    pub fn new(path: PathBuf, what: &'static str) -> Self {
        Self { path, what }
    }

    /// Gives the default if the file is missing or cannot be read.
    pub fn load<T: DeserializeOwned + Default>(&self) -> T {
        let read = std::fs::read(&self.path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        read.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(path = %self.path.display(), %error, "cannot read {}", self.what);
            }
            T::default()
        })
    }

    /// Replaces the file as a whole.
    pub async fn save(&self, users: &impl Serialize) {
        let (path, text) = (self.path.clone(), serde_json::to_vec(users));
        let saved = tokio::task::spawn_blocking(move || daemon::files::replace(&path, &text?)).await;
        if let Err(error) = saved.unwrap_or_else(|error| Err(io::Error::from(error))) {
            tracing::warn!(path = %self.path.display(), %error, "cannot save {}", self.what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn saved_users_are_loaded_and_a_missing_or_damaged_file_has_none() {
        let folder = tempfile::tempdir().unwrap();
        let file = UserFile::new(folder.path().join("users.json"), "the users");
        assert!(file.load::<Vec<String>>().is_empty());
        file.save(&["web"]).await;
        assert_eq!(file.load::<Vec<String>>(), ["web"]);
        std::fs::write(&file.path, "[\"we").unwrap();
        assert!(file.load::<Vec<String>>().is_empty());
    }
}
