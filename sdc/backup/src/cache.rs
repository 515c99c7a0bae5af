//! Keeps what was fetched last, up to a number of bytes. Callers that want the same thing at once share one fetch.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::OnceCell;

/// An entry counts as at least this much, which keeps the entries few enough for a linear search.
const ENTRY_BYTES_MIN: usize = 128 << 10;

type Entry<V> = Arc<OnceCell<Arc<V>>>;

pub(crate) struct Cache<K, V> {
    /// The most recently used first.
    entries: Mutex<VecDeque<(K, Entry<V>)>>,
    bytes_max: usize,
    bytes_of: fn(&V) -> usize,
}

impl<K: PartialEq, V> Cache<K, V> {
    pub(crate) fn new(bytes_max: usize, bytes_of: fn(&V) -> usize) -> Self {
        Self { entries: Mutex::default(), bytes_max, bytes_of }
    }

    /// The value of a key. `fetch` runs only if it is not kept. A failure is not kept.
    pub(crate) async fn get(&self, key: K, fetch: impl Future<Output = anyhow::Result<V>>) -> anyhow::Result<Arc<V>> {
        let entry = self.entry(key);
        if let Some(value) = entry.get() {
            return Ok(Arc::clone(value));
        }
        let value = entry.get_or_try_init(|| async { fetch.await.map(Arc::new) }).await.cloned();
        self.trim();
        value
    }

    fn entries(&self) -> MutexGuard<'_, VecDeque<(K, Entry<V>)>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn entry(&self, key: K) -> Entry<V> {
        let mut entries = self.entries();
        let known = entries.iter().position(|(own, _)| *own == key).and_then(|at| entries.remove(at));
        let entry = known.map_or_else(Entry::default, |(_, entry)| entry);
        entries.push_front((key, Arc::clone(&entry)));
        entry
    }

    fn trim(&self) {
        let mut bytes = 0;
        self.entries().retain(|(_, entry)| {
            bytes += entry.get().map_or(0, |value| (self.bytes_of)(value)).max(ENTRY_BYTES_MIN);
            bytes <= self.bytes_max
        });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn what_was_used_last_is_fetched_once_and_a_failure_is_tried_again() {
        let (cache, fetched) = (Cache::<u8, u8>::new(2 << 20, |_| 1 << 20), RefCell::new(Vec::new()));
        let get = async |key| {
            let fetch = async {
                tokio::task::yield_now().await;
                fetched.borrow_mut().push(key);
                Ok(key)
            };
            assert_eq!(*cache.get(key, fetch).await.unwrap(), key);
        };
        assert!(cache.get(1, async { anyhow::bail!("no answer") }).await.is_err());
        tokio::join!(get(1), get(1));
        for key in [2, 1, 3, 1, 2] {
            get(key).await;
        }
        assert_eq!(*fetched.borrow(), [1, 2, 3, 2]);
    }
}
