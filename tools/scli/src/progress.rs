//! Progress bars, on a terminal.

use std::io::Write;
use std::sync::atomic::Ordering;
use std::time::Duration;

use backup::progress::Progress;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use mdm_api::text::printable;
use mdm_view::rows::size;

/// How often the progress is shown.
pub const SHOWN_EVERY: Duration = Duration::from_millis(200);

/// It disappears when it is dropped.
pub fn bar() -> ProgressBar {
    let template = "{bar:30} {bytes} of {total_bytes}, {msg}, {binary_bytes_per_sec}, {eta} left ";
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(0).with_style(style).with_finish(ProgressFinish::AndClear)
}

pub fn show(bar: &ProgressBar, done_bytes: u64, all_bytes: u64, copied_bytes: u64) {
    bar.set_length(all_bytes);
    bar.set_position(done_bytes);
    bar.set_message(format!("{} copied", size(copied_bytes)));
}

/// Prints a remark, if the terminal is still there. A command that has lost it must still clean up.
pub fn remark(text: &str) {
    let _nobody_to_tell = writeln!(std::io::stderr(), "scli: {}", printable(text));
}

/// Shows the progress and the notes of work that this process does.
pub async fn shown<T>(progress: &Progress, work: impl Future<Output = T>) -> T {
    let (bar, mut work) = (bar(), std::pin::pin!(work));
    loop {
        let done = tokio::time::timeout(SHOWN_EVERY, &mut work).await;
        let [done_bytes, all_bytes, copied_bytes] = [&progress.done_bytes, &progress.all_bytes, &progress.moved_bytes]
            .map(|bytes| bytes.load(Ordering::Relaxed));
        show(&bar, done_bytes, all_bytes, copied_bytes);
        progress.notes().into_iter().for_each(|note| bar.suspend(|| remark(&note)));
        if let Ok(done) = done {
            return done;
        }
    }
}
