//! One call at a time for each volume or name.
//!
//! Always true: calls get their turn in the order of their arrival. A call whose caller hangs up while it waits never runs, and one
//! that has begun runs to its end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::time::Instant;
use tonic::Status;

/// The volumes and names that are being worked on.
#[derive(Default)]
pub struct Turns {
    locks: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Turns {
    /// Runs `work` when no earlier call for `key` runs any more, unless that takes until the deadline.
    pub async fn run<T: Send + 'static>(
        &self,
        key: &str,
        until: Instant,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        let busy = |_| Status::aborted(format!("an earlier call for {key} is still running: try again"));
        let turn = tokio::time::timeout_at(until, self.lock(key).lock_owned()).await.map_err(busy)?;
        let task = tokio::spawn(async move {
            let result = work.await;
            drop(turn);
            result
        });
        task.await.map_err(|error| Status::unavailable(format!("the call failed inside the driver: {error}")))?
    }

    fn lock(&self, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_call_keeps_its_turn_after_its_caller_has_hung_up() {
        let (turns, soon) = (Turns::default(), || Instant::now() + Duration::from_millis(20));
        let (finish, finished) = oneshot::channel::<()>();
        let first = turns.run("v", soon(), async { Ok(finished.await) });
        assert!(tokio::time::timeout_at(soon(), first).await.is_err());
        assert_eq!(turns.run("v", soon(), async { Ok(()) }).await.unwrap_err().code(), tonic::Code::Aborted);
        assert!(turns.run("other", soon(), async { Ok(()) }).await.is_ok());
        finish.send(()).expect("it still runs");
        assert!(turns.run("v", soon() + Duration::from_secs(60), async { Ok(()) }).await.is_ok());
    }
}
