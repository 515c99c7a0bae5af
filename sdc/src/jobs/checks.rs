//! Checks the backup stores in this host's configuration, and reports their state and their backups to the leader.
//!
//! Each store has its own thread, so one that hangs delays no other.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
use backup::check::Checker;
use backup::inventory::{Inventory, head_of};
use backup::target::Target;
use mdm_api::backup_store::{DAMAGED_NAMED_MAX, REPORT_MS, StoreCheck};
use mdm_api::catalogue::{CatalogueHead, CataloguePage, ListedBackup};
use mdm_api::command::{Query, QueryAnswer};
use mdm_api::control::{Request, Response};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use super::stores::{StoreConfig, open};
use super::task::{clip, describe};
use sdc_client::runtime::Cluster;
use sdc_volume::link::SystemLink;

/// The time between two checks of a store that is in order.
const PAUSE: Duration = Duration::from_secs(15 * 60);
/// The same while it cannot be used or is full, and while a count or a cleanup is put off.
const SHORT_PAUSE: Duration = Duration::from_secs(60);
/// A store that has not answered for so long is reported as unreachable.
const SILENT_MAX: Duration = Duration::from_secs(60);

/// What has happened to a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// A backup or a command may have changed it.
    Changed,
    /// The same, but more backups follow.
    Changing,
    BackupFailed,
}

/// The checks of one store.
pub(super) struct Watch {
    name: String,
    config: StoreConfig,
    state: Mutex<State>,
    has_news: Notify,
    has_result: Notify,
}

#[derive(Default)]
struct State {
    /// `None`: at once.
    due: Option<Instant>,
    may_be_full: bool,
    /// The leader has said that the store must not be empty. The next check counts.
    must_have_backups: bool,
    running: Option<Running>,
    last: Option<StoreCheck>,
    /// What the last check has read, unless it failed.
    catalogue: Option<Arc<Catalogue>>,
}

/// The backups of a store.
struct Catalogue {
    head: CatalogueHead,
    read_at: Instant,
    backups: Vec<ListedBackup>,
}

impl Catalogue {
    fn head(&self) -> CatalogueHead {
        CatalogueHead { age_ms: self.read_at.elapsed().as_millis() as u64, ..self.head }
    }
}

/// A check in progress.
struct Running {
    /// `None` until it is open.
    target: Option<Target>,
    /// The number of its answers, and when that last changed.
    answers: (u64, Instant),
}

impl Watch {
    pub(super) fn new(name: String, config: StoreConfig) -> Self {
        Self { name, config, state: Mutex::default(), has_news: Notify::new(), has_result: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Brings the next check forward.
    pub(super) fn note(&self, news: News) {
        let mut state = self.state();
        state.due = state.due.filter(|_| news == News::Changing).map(|due| due.min(Instant::now() + SHORT_PAUSE));
        state.may_be_full |= news == News::BackupFailed;
        self.has_news.notify_one();
    }

    /// Starts the checks and their reports.
    pub(super) fn start(self: Arc<Self>, link: Arc<SystemLink>) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().thread_name("store").build()?;
        let (own, own_link) = (self.clone(), link.clone());
        let thread = std::thread::Builder::new().name("store".to_owned());
        thread.spawn(move || runtime.block_on(own.keep_checking(&own_link))).context("cannot start a thread")?;
        tokio::spawn(async move { self.keep_reporting(&link).await });
        Ok(())
    }

    async fn keep_checking(&self, link: &SystemLink) {
        let (mut checker, mut inventory) = (Checker::default(), Inventory::default());
        loop {
            let due = self.state().due.filter(|due| *due > Instant::now());
            match due {
                Some(due) => tokio::select! {
                    () = sleep_until(due) => {}
                    () = self.has_news.notified() => {}
                },
                None => self.check(&mut checker, &mut inventory, link).await,
            }
        }
    }

    async fn check(&self, checker: &mut Checker, inventory: &mut Inventory, link: &SystemLink) {
        let must_have_backups = {
            let mut state = self.state();
            if std::mem::take(&mut state.may_be_full) {
                checker.suspect_full();
            }
            state.due = Some(Instant::now() + PAUSE);
            state.running = Some(Running { target: None, answers: (0, Instant::now()) });
            state.must_have_backups
        };
        let checked = async {
            let (target, is_begun) = open(self.config.read(&self.name)?).await?;
            self.state().running = Some(Running { target: Some(target.clone()), answers: (0, Instant::now()) });
            let mut check = checker.check(&target, is_begun).await?;
            if check.is_empty && must_have_backups {
                check.problem = Some(super::backups::lost_store(&target));
            }
            // An empty store may only be unmounted.
            if !is_begun {
                return Ok((check, None));
            }
            let damaged = check.contents.as_ref().map_or(&[][..], |contents| &contents.damaged);
            let (revision, read_at) = (link.map().borrow().revision(), Instant::now());
            let backups = inventory.read(&target, damaged).await?;
            anyhow::Ok((check, Some(Arc::new(Catalogue { head: head_of(&backups, revision), read_at, backups }))))
        };
        let checked = checked.await;
        let mut state = self.state();
        let (check, catalogue) = checked.unwrap_or_else(|error| (state.with_problem(describe(&error)), None));
        state.catalogue = catalogue;
        if check.problem.is_some() || check.lacks_space() || checker.is_behind() {
            state.due = state.due.map(|due| due.min(Instant::now() + SHORT_PAUSE));
        }
        (state.running, state.last) = (None, Some(clipped(check)));
        self.has_result.notify_one();
    }

    async fn keep_reporting(&self, link: &SystemLink) {
        loop {
            let (check, catalogue) = {
                let mut state = self.state();
                (state.report(Instant::now()), state.catalogue.clone())
            };
            if let Some(check) = check {
                self.send(link, check, catalogue.as_deref()).await;
            }
            // Without a new result, the last one is repeated.
            let _no_result = timeout(Duration::from_millis(REPORT_MS), self.has_result.notified()).await;
        }
    }

    /// Sends the check, and as much of the catalogue as the leader then asks for.
    async fn send(&self, link: &SystemLink, mut check: StoreCheck, catalogue: Option<&Catalogue>) {
        check.catalogue = catalogue.map(Catalogue::head);
        let mut answer = link.ask_once(Request::Query(Query::BackupStore(self.name.clone(), Box::new(check)))).await;
        while let (Ok(Response::Query(QueryAnswer::CatalogueFrom(first))), Some(own)) = (&answer, catalogue) {
            let page = CataloguePage::of(&self.name, own.head(), &own.backups, *first);
            answer = link.ask_once(Request::Query(Query::Catalogue(page))).await;
        }
        match answer {
            Ok(Response::Query(QueryAnswer::BackupStore(is_lost))) => {
                if std::mem::replace(&mut self.state().must_have_backups, is_lost) != is_lost {
                    self.note(News::Changed);
                }
            }
            Ok(Response::Noted) => {}
            other => tracing::debug!(store = self.name, ?other, "cannot report the state of a backup store"),
        }
    }
}

impl State {
    /// The last result, unless the present check hangs.
    fn report(&mut self, now: Instant) -> Option<StoreCheck> {
        if let Some(Running { target, answers }) = &mut self.running {
            let count = target.as_ref().map_or(0, Target::answer_count);
            if count != answers.0 {
                *answers = (count, now);
            } else if now - answers.1 >= SILENT_MAX {
                return Some(self.with_problem("it has not answered for more than a minute".to_owned()));
            }
        }
        self.last.clone()
    }

    /// What was last counted stays.
    fn with_problem(&self, problem: String) -> StoreCheck {
        let mut check =
            StoreCheck { contents: self.last.as_ref().and_then(|last| last.contents.clone()), ..StoreCheck::default() };
        (check.checked_s, check.problem) = (mdm_net::clock::wall_s(), Some(problem));
        clipped(check)
    }
}

/// Its texts come from the store, and must fit a message.
fn clipped(mut check: StoreCheck) -> StoreCheck {
    check.contents.iter_mut().for_each(|own| own.damaged.truncate(DAMAGED_NAMED_MAX));
    let of_contents = check.contents.iter_mut().flat_map(|own| own.damaged.iter_mut().chain(&mut own.cleanup_problem));
    check.problem.iter_mut().chain(of_contents).for_each(|text| *text = clip(std::mem::take(text)));
    check
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_hangs_is_reported_after_a_minute() {
        let begun = Instant::now();
        let mut state = State { running: Some(Running { target: None, answers: (0, begun) }), ..State::default() };
        assert_eq!(state.report(begun + SILENT_MAX / 2), None);
        assert!(state.report(begun + SILENT_MAX).is_some_and(|check| check.problem.is_some()));
    }
}
