//! `scli backup mount`. It needs only the store, where a claim keeps the backup from being removed.

use std::sync::Arc;
use std::time::Duration;

use ::backup::catalogue::Backup;
use ::backup::claim::reading;
use ::backup::progress::Progress;
use ::backup::reader::Reader;
use ::backup::target::Target;
use clap::ArgMatches;
use tokio::sync::Notify;

use super::disk::Content;
use super::{Request, Subject, interrupted};
use crate::output::Format;
use crate::progress::{SHOWN_EVERY, remark};

/// How long an ended command waits for a store that does not respond.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Carries it out.
pub async fn run(target: &Target, backup: &Backup, given: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let (request, progress) = (Request::new(given, format)?, Arc::<Progress>::default());
    let subject = Subject { title: format!("backup {}", backup.id()), id: backup.id(), labels: &backup.labels };
    let print_notes = || progress.notes().iter().for_each(|note| remark(note));
    let show = async {
        print_notes();
        let reader = request.interrupt.unless(Reader::open(target, backup, &progress)).await;
        request.show(&subject, Content::Backup(reader.ok_or_else(interrupted)??)).await
    };
    let (is_showing, has_ended, mut shown) = (std::cell::Cell::new(false), Notify::new(), None);
    let claimed = reading(target, backup, &progress, async {
        is_showing.set(true);
        shown = Some(show.await);
        is_showing.set(false);
        has_ended.notify_one();
        Ok(())
    });
    // Taking the claim and removing it may wait for the store for minutes. Neither holds up the end of the command.
    let overdue = async {
        request.interrupt.unless(has_ended.notified()).await;
        if is_showing.get() {
            has_ended.notified().await;
        }
        tokio::time::sleep(TIMEOUT).await;
    };
    let notes = async {
        loop {
            tokio::time::sleep(SHOWN_EVERY).await;
            print_notes();
        }
    };
    tokio::select! {
        claimed = claimed => claimed?,
        () = overdue => remark("the store does not respond: for up to an hour, other hosts may see the backup as mounted"),
        () = notes => {}
    }
    print_notes();
    shown.unwrap_or_else(|| Err(interrupted()))
}
