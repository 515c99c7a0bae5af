//! Holds replies back until the server's records of its clients are on the volume.
//!
//! Ganesha keeps these records in memory, and changes one before it sends any reply that relies on the change.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;
use tokio::sync::watch;

use super::server::RECORD_FOLDERS;

/// Room for the event of one name.
const EVENT_BYTES_MAX: usize = 512;

pub(super) struct RecordWatch {
    events: Mutex<OwnedFd>,
    /// How often a change was noticed.
    changes: watch::Sender<u64>,
    /// How many of these are saved.
    saved: watch::Sender<u64>,
}

impl RecordWatch {
    /// Watches the records in this directory.
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        for folder in RECORD_FOLDERS {
            inotify::add_watch(&events, root.join(folder), WatchFlags::CREATE | WatchFlags::DELETE)?;
        }
        Ok(Self { events: Mutex::new(events), changes: watch::Sender::new(0), saved: watch::Sender::new(0) })
    }

    /// Waits until all changes so far are saved.
    pub(super) async fn until_saved(&self) -> anyhow::Result<()> {
        let changes = self.count_changes()?;
        if *self.saved.borrow() < changes {
            self.saved.subscribe().wait_for(|saved| *saved >= changes).await?;
        }
        Ok(())
    }

    /// With the lock, no caller misses an event that another one has just taken.
    fn count_changes(&self) -> io::Result<u64> {
        let events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            match rustix::io::read(&*events, &mut [0; EVENT_BYTES_MAX]) {
                Ok(_) => self.changes.send_modify(|count| *count += 1),
                Err(Errno::AGAIN) => return Ok(*self.changes.borrow()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits until a reply needs the records saved. Give the number to [`Self::note_saved`] afterwards.
    pub(super) async fn next_change(&self) -> anyhow::Result<u64> {
        let saved = *self.saved.borrow();
        Ok(*self.changes.subscribe().wait_for(|count| *count > saved).await?)
    }

    pub(super) fn note_saved(&self, changes: u64) {
        self.saved.send_replace(changes);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn every_reply_waits_for_the_changes_before_it() {
        let root = tempfile::tempdir().unwrap();
        RECORD_FOLDERS.iter().for_each(|folder| std::fs::create_dir(root.path().join(folder)).unwrap());
        let watch = RecordWatch::open(root.path()).unwrap();
        let may_pass = || watch.until_saved().now_or_never().is_some();
        assert!(may_pass());
        let record = root.path().join("v4recov").join("x".repeat(255));
        std::fs::create_dir(&record).unwrap();
        assert!(!may_pass() && !may_pass());
        let first = watch.next_change().await.unwrap();
        std::fs::remove_dir(&record).unwrap();
        watch.note_saved(first);
        assert!(!may_pass());
        watch.note_saved(watch.next_change().await.unwrap());
        assert!(may_pass());
    }
}
