//! Keeps a busy thread awake for a moment after its last work, because waking a thread can take longer than a request.
//!
//! [`runtime`] builds a runtime that polls its sockets before it sleeps, and the event loop on it calls [`note_work`] in each turn.
//! Between two polls, the thread offers its processor to others. `policy` decides how long that goes on.

mod policy;
mod quota;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use std::time::Duration;

use mdm_api::epoch::Nanos;
use tokio::runtime::{Builder, Runtime};

use self::policy::Policy;
use crate::clock;

thread_local! {
    /// Set once this thread has been idle in a runtime that polls.
    static POLICY: RefCell<Option<Policy>> = const { RefCell::new(None) };
}

/// Builds a runtime of one thread, which polls for at most `span_max` before it sleeps. With a span of zero it never polls.
pub fn runtime(builder: &mut Builder, span_max: Duration) -> io::Result<Runtime> {
    if span_max.is_zero() {
        return builder.build();
    }
    // While a task is ready, the runtime looks at its sockets without sleeping. This one does nothing else.
    let idle_task = Arc::new(OnceLock::<Waker>::new());
    let waker = Arc::clone(&idle_task);
    builder.on_thread_park(move || {
        if let Some(waker) = waker.get().filter(|_| polls_again(span_max)) {
            std::thread::yield_now();
            waker.wake_by_ref();
        }
    });
    let runtime = builder.build()?;
    runtime.spawn(poll_fn(move |cx| {
        idle_task.get_or_init(|| cx.waker().clone());
        Poll::<()>::Pending
    }));
    Ok(runtime)
}

/// The event loop of this thread has found work. This has no effect on a thread that does not poll.
pub fn note_work(now: Nanos) {
    POLICY.with_borrow_mut(|policy| policy.iter_mut().for_each(|policy| policy.note_work(now)));
}

fn polls_again(span_max: Duration) -> bool {
    POLICY.with_borrow_mut(|policy| {
        policy.get_or_insert_with(|| Policy::new(span_max)).polls_again(clock::now(), quota::times_throttled)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn a_thread_without_work_sleeps_until_its_timer() {
        let wakes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&wakes);
        let mut builder = Builder::new_current_thread();
        builder.enable_all().on_thread_unpark(move || _ = counter.fetch_add(1, Ordering::Relaxed));
        let runtime = runtime(&mut builder, Duration::from_millis(1)).unwrap();
        runtime.block_on(async { tokio::time::sleep(Duration::from_millis(50)).await });
        // The timer's wheel has six levels, and each can wake the thread once.
        assert!(wakes.load(Ordering::Relaxed) <= 6, "{wakes:?}");
    }
}
