//! What the tasks of the scenario can do: wait, give commands, and have hosts make requests.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use futures_util::future::{Either, select};
use mdm_api::command::{AdminCommand, CommandAnswer};
use mdm_api::control::{Request, Response};
use mdm_api::error::{CommandError, ErrorCode};
use sdc_client::io::{IoError, IoOutput, IoRequest};

use super::{Site, Sites};
use crate::clock::Time;
use crate::host::Host;
use crate::host::sdc::mailbox::{Mailbox, Mapped};
use crate::net::NodeId;

/// A data client's host.
pub(super) type Place = (Site, NodeId);

#[derive(Clone)]
pub(super) struct Env(pub(super) Rc<RefCell<Sites>>);

impl Env {
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Sites) -> T) -> T {
        work(&mut self.0.borrow_mut())
    }

    pub(super) fn now(&self) -> Time {
        self.with(|sites| sites.now())
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.with(|sites| sites.rng.below(bound))
    }

    /// Waits until `check`, which is called after each tick, has a result.
    pub(super) async fn until<T>(&self, mut check: impl FnMut(&mut Sites) -> Option<T>) -> T {
        poll_fn(|context| {
            self.with(|sites| {
                check(sites).map(Poll::Ready).unwrap_or_else(|| {
                    sites.wakers.push(context.waker().clone());
                    Poll::Pending
                })
            })
        })
        .await
    }

    pub(super) async fn sleep(&self, time: Time) {
        let end = self.now() + time;
        self.until(|sites| (sites.now() >= end).then_some(())).await;
    }

    /// Sleeps for a random time with this mean.
    pub(super) async fn linger(&self, mean: Time) {
        self.sleep(self.with(|sites| sites.rng.around(mean)) + 1).await;
    }

    pub(super) async fn within<T>(&self, time: Time, work: impl Future<Output = T>) -> Option<T> {
        match select(pin!(work), pin!(self.sleep(time))).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    pub(super) async fn command(&self, site: Site, command: AdminCommand) -> Result<CommandAnswer, CommandError> {
        let number = self.with(|sites| sites.worlds[site].operator().command(command));
        let answer = self.until(|sites| sites.worlds[site].take_answer(number)).await;
        answer.unwrap_or_else(|| Err(CommandError::new(ErrorCode::TimedOut, "No answer", "")))
    }

    /// `None` unless the leader has done it.
    pub(super) async fn ask(&self, place: Place, request: Request) -> Option<Response> {
        let key = self.post(place, |mailbox| mailbox.ask(request));
        self.until(|sites| mailbox(sites, place).answers.remove(&key)).await?.ok()
    }

    pub(super) async fn io(&self, place: Place, mapped: Mapped, request: IoRequest) -> Result<IoOutput, IoError> {
        let key = self.post(place, |mailbox| mailbox.submit(mapped, request));
        self.until(|sites| mailbox(sites, place).results.remove(&key)).await
    }

    fn post(&self, (site, node): Place, post: impl FnOnce(&mut Mailbox) -> u64) -> u64 {
        self.with(|sites| {
            let core = &mut sites.worlds[site].core;
            core.arm(node, core.local(node));
            post(mailbox(sites, (site, node)))
        })
    }
}

fn mailbox(sites: &mut Sites, (site, node): Place) -> &mut Mailbox {
    match &mut sites.worlds[site].hosts[node] {
        Host::Sdc(host) => &mut host.mailbox,
        _ => unreachable!("tasks run on the hosts of data clients"),
    }
}
