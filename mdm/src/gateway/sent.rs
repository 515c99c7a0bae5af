//! The forms that were sent lately. A second click must get the outcome of the first, and a browser that leaves must not stop the work.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, FutureExt, Shared};

/// For how long an outcome is kept, from the first click. It can hold a secret.
const KEPT: Duration = Duration::from_secs(300);
/// Beyond this, the oldest is forgotten. The leader still knows its commands.
const FORMS_MAX: usize = 1024;

type Running<T> = Shared<BoxFuture<'static, Option<T>>>;

pub(super) struct SentForms<T>(Mutex<BTreeMap<u128, (Instant, Running<T>)>>);

impl<T> Default for SentForms<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone + Send + Sync + 'static> SentForms<T> {
    /// The outcome of the first work with this id; `None` if that has panicked. One that is not `is_final` lets the next click try again.
    pub(super) async fn once(
        &self,
        id: u128,
        work: impl Future<Output = T> + Send + 'static,
        is_final: fn(&T) -> bool,
    ) -> Option<T> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let running = {
            let mut known = lock();
            known.retain(|_, (since, _)| since.elapsed() < KEPT);
            if known.len() >= FORMS_MAX && !known.contains_key(&id) {
                let oldest = known.iter().min_by_key(|(_, (since, _))| *since).map(|(id, _)| *id);
                oldest.map(|id| known.remove(&id));
            }
            known
                .entry(id)
                .or_insert_with(|| (Instant::now(), tokio::spawn(work).map(Result::ok).boxed().shared()))
                .1
                .clone()
        };
        let outcome = running.await;
        if !outcome.as_ref().is_some_and(is_final) {
            lock().remove(&id);
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_second_click_gets_the_outcome_of_the_first_although_that_has_left() {
        let (forms, (go, held)) = (SentForms::default(), tokio::sync::oneshot::channel());
        let is_final = |outcome: &&str| *outcome != "refused";
        assert_eq!(forms.once(1, async { held.await.unwrap() }, is_final).now_or_never(), None);
        go.send("first").unwrap();
        assert_eq!(forms.once(1, async { "second" }, is_final).await, Some("first"));
        assert_eq!(forms.once(2, async { "refused" }, is_final).await, Some("refused"));
        assert_eq!(forms.once(2, async { "done" }, is_final).await, Some("done"));
    }
}
