//! Works on many hosts at once.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Each takes a thread and a process of ssh.
const AT_ONCE_MAX: usize = 64;

/// The results, in the order of the items.
pub fn map<I: Sync, T: Send>(items: &[I], work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let take = || {
        let index = next.fetch_add(1, Ordering::Relaxed);
        Some((index, work(items.get(index)?)))
    };
    let mut results: Vec<(usize, T)> = std::thread::scope(|scope| {
        let threads =
            (0..items.len().min(AT_ONCE_MAX)).map(|_| scope.spawn(|| Vec::from_iter(std::iter::from_fn(&take))));
        let joined = Vec::from_iter(threads).into_iter().map(|thread| thread.join());
        joined.flat_map(|done| done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_item_is_done_once_and_the_order_stays() {
        let items = Vec::from_iter(0..10 * AT_ONCE_MAX);
        assert_eq!(map(&items, |item| *item), items);
    }
}
