//! Runs the work of opening devices on other threads, so that it uses all processors and the event loop never waits for it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Poll};

use sds_node::{Node, OpeningTask};
use tokio::sync::mpsc;

/// A task that has run, or its panic.
pub(super) type Ended = std::thread::Result<OpeningTask>;

/// The tasks under way. The node bounds their number, and so that of the threads and the length of the queue.
pub(super) struct OpeningTasks {
    sender: mpsc::UnboundedSender<Ended>,
    ended: mpsc::UnboundedReceiver<Ended>,
}

impl OpeningTasks {
    pub(super) fn new() -> Self {
        let (sender, ended) = mpsc::unbounded_channel();
        Self { sender, ended }
    }

    /// Starts all tasks that the node has.
    pub(super) fn start(&self, node: &mut Node) {
        while let Some(mut task) = node.take_opening_task() {
            let sender = self.sender.clone();
            tokio::task::spawn_blocking(move || {
                let ended = catch_unwind(AssertUnwindSafe(|| task.run())).map(|()| task);
                if sender.send(ended).is_err() {
                    tracing::debug!("a device was being opened while the server was shutting down");
                }
            });
        }
    }

    pub(super) fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Option<Ended>> {
        self.ended.poll_recv(cx)
    }
}
