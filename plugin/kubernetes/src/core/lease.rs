//! Which replica of the operator decides. Only the clock of each replica counts, so the clocks of nodes may differ.

/// For how long a lease must have been unchanged before another replica takes it.
pub const DURATION_S: u64 = 30;
/// For how long after a renewal its holder may begin an action. The rest of the duration is for that action.
pub const SAFE_S: u64 = 15;

/// What one replica has seen of the lease.
#[derive(Default)]
pub struct Watcher {
    version: String,
    unchanged_since_s: u64,
}

impl Watcher {
    /// True if this replica may write its name into the lease. `version` changes with each renewal.
    pub fn may_take(&mut self, own: &str, holder: &str, version: &str, now_s: u64) -> bool {
        if self.version != version {
            *self = Self { version: version.to_owned(), unchanged_since_s: now_s };
        }
        holder.is_empty() || holder == own || now_s >= self.unchanged_since_s + DURATION_S
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_taken_only_after_its_holder_has_stopped_renewing_it() {
        let mut watcher = Watcher::default();
        assert!(!watcher.may_take("b", "a", "1", 100) && !watcher.may_take("b", "a", "2", 200));
        assert!(!watcher.may_take("b", "a", "2", 229) && watcher.may_take("b", "a", "2", 230));
        assert!(watcher.may_take("b", "", "3", 231) && watcher.may_take("b", "b", "4", 231));
    }
}
