//! Handles interrupts (Ctrl-C, the end of a terminal or session) during work that needs cleanup.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::progress::remark;

/// How many signals have come. See [`ends_at_once`] for those that end the process as they always do.
static COUNT: OnceLock<watch::Sender<u32>> = OnceLock::new();

/// When the first one came.
static FIRST_AT: OnceLock<Instant> = OnceLock::new();
/// Signals within this time are one request. `timeout` sends one to the command, and then one to its process group.
const SAME_REQUEST: Duration = Duration::from_secs(1);

/// Runs `work` until it finishes or is interrupted. After an interrupt the caller cleans up and exits.
pub async fn unless_interrupted<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    // The work may be large, and each layer of an unoptimised build has copies of it on the stack.
    Interrupt::listen().unless(Box::pin(work)).await.unwrap_or_else(|| Err(anyhow!("interrupted")))
}

/// While it exists, the first signal does not end the process, but is kept. So steps that must not be cut short can finish.
pub struct Interrupt(watch::Receiver<u32>);

impl Interrupt {
    pub fn listen() -> Self {
        Self(COUNT.get_or_init(watch_signals).subscribe())
    }

    /// Runs `work` until it finishes. `None` if a signal comes first, or has come before.
    pub async fn unless<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut count = self.0.clone();
        tokio::select! {
            biased;
            Ok(()) = count.changed() => None,
            done = work => Some(done),
        }
    }
}

/// From now on, Ctrl-Z prints this reason instead of suspending the process.
pub fn refuse_suspension(reason: &'static str) -> std::io::Result<()> {
    let mut suspension = signal(SignalKind::from_raw(rustix::process::Signal::TSTP.as_raw()))?;
    tokio::spawn(async move {
        while suspension.recv().await.is_some() {
            remark(reason);
        }
    });
    Ok(())
}

fn watch_signals() -> watch::Sender<u32> {
    let sender = watch::Sender::new(0);
    let ignored = mdm_net::process::status("self").ok().flatten().map_or(0, |status| status.sigign);
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let number = kind.as_raw_value();
        // As under `nohup`, and in the background of a script.
        if ignored & (1 << (number - 1)) != 0 {
            continue;
        }
        if let Ok(signal) = signal(kind) {
            tokio::spawn(count_signals(signal, number, sender.clone()));
        }
    }
    sender
}

async fn count_signals(mut signal: Signal, number: i32, count: watch::Sender<u32>) {
    while signal.recv().await.is_some() {
        if ends_at_once(number, FIRST_AT.get_or_init(Instant::now).elapsed(), count.receiver_count()) {
            std::process::exit(128 + number);
        }
        count.send_modify(|count| *count += 1);
    }
}

/// A terminal that closes sends two hangups, one through its shell. The second one is no request to skip the cleanup.
fn ends_at_once(number: i32, since_first: Duration, listeners: usize) -> bool {
    listeners == 0 || since_first >= SAME_REQUEST && number != SignalKind::hangup().as_raw_value()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_signal_skips_the_cleanup_unless_it_is_a_hangup_or_follows_at_once() {
        let [interrupt, hangup] = [SignalKind::interrupt(), SignalKind::hangup()].map(|kind| kind.as_raw_value());
        assert!(!ends_at_once(interrupt, SAME_REQUEST / 10, 1) && ends_at_once(interrupt, SAME_REQUEST, 1));
        assert!(!ends_at_once(hangup, SAME_REQUEST, 1) && ends_at_once(hangup, Duration::ZERO, 0));
    }
}
