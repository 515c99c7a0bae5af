//! A model of the replicator's shell, around the production relay, sender and receiver.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use futures_util::future::{AbortHandle, LocalBoxFuture, abortable, join_all, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use mdm_api::command::DaemonCommand;
use mdm_api::control::{Request, Response};
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::{GroupId, SdcId};
use mdm_api::replication::{CutId, ReplicatorCommand, Transfer, TransferEvent, TransferId, TransferWork};
use mdm_api::task::TaskVolume;
use replicator_core::protocol::{Answer, Message, News, Question};
use replicator_core::receiver::{Line, Receiver};
use replicator_core::relay::{CHECKPOINT_MS, NEWS_MS, REPORT_MS, Relay, RelayAction};
use replicator_core::{Volumes, event_after, sender};
use sdc_client::io::{IoError, IoOutput, IoRequest};

use super::env::{Env, Place};
use super::line::{Call, call};
use super::{address, authority};
use crate::clock::{MS, SECOND};

pub(super) struct Process {
    env: Env,
    place: Place,
    sdc: SdcId,
    /// The hosts of the peer's replicators.
    peers: Vec<Place>,
    relay: RefCell<Relay>,
    /// The transfers that run, with the revision that has their mappings.
    transfers: RefCell<BTreeMap<TransferId, (Rc<Transfer>, Revision, AbortHandle)>>,
    /// Any of them may reach the leader again.
    commands: RefCell<Vec<ReplicatorCommand>>,
    spawned: RefCell<Vec<LocalBoxFuture<'static, ()>>>,
}

/// One process. It never returns.
pub(super) async fn run(env: Env, place: Place, sdc: SdcId) {
    let (process, peers) = env.with(|sites| {
        sites.line.inboxes.remove(&place);
        (sites.rng.word(), sites.replicators(1 - place.0))
    });
    let (relay, (transfers, commands, spawned)) = (Relay::new(process).into(), Default::default());
    let own = Rc::new(Process { env, place, sdc, peers, relay, transfers, commands, spawned });
    let mut tasks =
        FuturesUnordered::from_iter([own.clone().follow().boxed_local(), own.clone().serve().boxed_local()]);
    tasks.extend(own.peers.iter().map(|to| own.clone().deliver(*to).boxed_local()));
    poll_fn(|context| {
        loop {
            while tasks.poll_next_unpin(context).is_ready() {}
            let spawned = own.spawned.take();
            if spawned.is_empty() {
                return Poll::Pending;
            }
            tasks.extend(spawned);
        }
    })
    .await
}

impl Process {
    fn now(&self) -> Nanos {
        self.env.with(|sites| sites.worlds[self.place.0].core.local(self.place.1))
    }

    fn spawn(&self, task: impl Future + 'static) {
        self.spawned.borrow_mut().push(task.map(drop).boxed_local());
    }

    async fn follow(self: Rc<Self>) {
        loop {
            let report = self.relay.borrow().report(self.now(), Vec::new());
            if let Some(Response::Briefing(briefing)) = self.env.ask(self.place, Request::Replicator(report)).await {
                let revision = briefing.revision;
                let actions = self.relay.borrow_mut().brief(self.now(), briefing);
                actions.into_iter().for_each(|action| self.perform(action, revision));
            }
            let count = self.commands.borrow().len() as u64;
            if count > 0 && self.env.with(|sites| sites.has_faults && sites.rng.one_in(8)) {
                let (own, old) = (self.clone(), self.commands.borrow()[self.env.below(count) as usize].clone());
                self.spawn(async move { own.send(old).await });
            }
            self.env.sleep(REPORT_MS * MS).await;
        }
    }

    fn perform(self: &Rc<Self>, action: RelayAction, revision: Revision) {
        match action {
            RelayAction::Start(transfer) => {
                let transfer = Rc::new(transfer);
                let (task, handle) = abortable(self.clone().receive(transfer.clone(), revision));
                self.transfers.borrow_mut().insert(transfer.id, (transfer, revision, handle));
                self.spawn(task);
            }
            RelayAction::Stop(id) => self.transfers.borrow_mut().remove(&id).into_iter().for_each(|own| own.2.abort()),
        }
    }

    async fn send(&self, command: ReplicatorCommand) -> bool {
        let command = DaemonCommand::Replicator { sdc: self.sdc, command };
        self.env.ask(self.place, Request::Daemon { request_id: 0, command }).await.is_some()
    }

    async fn command(&self, command: ReplicatorCommand) {
        self.commands.borrow_mut().push(command.clone());
        while !self.send(command.clone()).await {
            self.env.sleep(SECOND).await;
        }
    }

    async fn deliver(self: Rc<Self>, to: Place) {
        let mut last: Option<(Nanos, News)> = None;
        loop {
            self.env.sleep(REPORT_MS * MS).await;
            let (now, peer) = (self.now(), self.relay.borrow().briefing().peers.first().map(|own| own.peer.id));
            let Some((peer, mut news)) = peer.and_then(|peer| Some((peer, self.relay.borrow().news(now, peer)?)))
            else {
                continue;
            };
            if last.as_ref().is_some_and(|(at, told)| now.ms_since(*at) < NEWS_MS && told.summaries == news.summaries) {
                continue;
            }
            news.authority_pem = authority(self.place.0);
            last = Some((now, news.clone()));
            let is_noted = matches!(call(&self.env, to, None, Message::News(news)).await, Some(Message::Noted));
            let result = if is_noted { Ok(()) } else { Err("it does not respond".to_owned()) };
            self.relay.borrow_mut().delivered(peer, &address(to), result);
        }
    }

    async fn serve(self: Rc<Self>) {
        loop {
            for Call { cut, message, reply } in self.env.until(|sites| sites.line.inboxes.remove(&self.place)).await {
                let own = self.clone();
                self.spawn(async move {
                    let answer = match (message, cut) {
                        (Message::News(news), _) => own.hear(news).await,
                        (Message::Question(question), Some(cut)) => own.answer(cut, question).await,
                        _ => None,
                    };
                    reply.set(Some(answer.unwrap_or_else(|| Message::Refused(String::new()))));
                });
            }
        }
    }

    async fn hear(&self, news: News) -> Option<Message> {
        let peer = self.relay.borrow().briefing().peers.first()?.peer.id;
        let commands = self.relay.borrow_mut().hear(self.now(), peer, news).ok()?;
        self.env.within(5 * SECOND, join_all(commands.into_iter().map(|command| self.command(command)))).await?;
        Some(Message::Noted)
    }

    async fn answer(&self, cut: (GroupId, CutId), question: Question) -> Option<Message> {
        let (transfer, revision, _) =
            self.transfers.borrow().values().find(|(own, ..)| (own.id.group, own.cut) == cut).cloned()?;
        let TransferWork::Send { volumes, .. } = &transfer.work else { return None };
        let has_others = volumes.iter().any(|volume| !volume.bases.is_empty());
        let slow_end = if let Question::List { base: None, chunk, .. } = question {
            has_others.then_some(chunk + 1)
        } else {
            None
        };
        let mut result = sender::answer(volumes, &Open(self, transfer.work.mappings(), revision), question).await;
        // The first copy of a new member takes several periods, as that of a large volume does.
        if let (Some(slow_end), Ok(Answer::List { chunks, end })) = (slow_end, &mut result) {
            chunks.retain(|chunk| chunk.0 < slow_end);
            *end = slow_end;
            self.env.sleep(self.env.below(8) * SECOND).await;
        }
        // A transfer that has been stopped answers nothing.
        self.transfers.borrow().get(&transfer.id)?;
        match result {
            Ok(answer) => Some(Message::Answer(answer)),
            Err(error) => {
                self.transfers.borrow_mut().remove(&transfer.id);
                self.command(ReplicatorCommand::Report { transfer: transfer.id, event: event_after(&error) }).await;
                None
            }
        }
    }

    async fn receive(self: Rc<Self>, transfer: Rc<Transfer>, revision: Revision) {
        let TransferWork::Receive { volumes, checkpoint } = &transfer.work else { return };
        let receiver = Receiver::new(volumes.clone(), checkpoint.clone());
        let report = |event| self.command(ReplicatorCommand::Report { transfer: transfer.id, event });
        let checkpoints = async {
            while self.transfers.borrow().contains_key(&transfer.id) {
                self.env.linger(CHECKPOINT_MS * MS / 4).await;
                report(TransferEvent::Progress(receiver.checkpoint())).await;
            }
            pending().await
        };
        let volumes = Open(&self, transfer.work.mappings(), revision);
        let line = Questions { process: &self, cut: (transfer.id.group, transfer.cut), turn: Cell::new(0) };
        let event = select(pin!(receiver.run(&volumes, &line)), pin!(checkpoints)).await.factor_first().0;
        report(event).await;
    }
}

struct Open<'a>(&'a Process, Vec<TaskVolume>, Revision);

impl Volumes for Open<'_> {
    async fn submit(&self, volume: usize, request: IoRequest) -> Result<IoOutput, IoError> {
        self.0.env.io(self.0.place, (self.1[volume], self.2), request).await
    }
}

struct Questions<'a> {
    process: &'a Process,
    cut: (GroupId, CutId),
    /// Which of the peer's replicators is asked.
    turn: Cell<usize>,
}

impl Line for Questions<'_> {
    async fn ask(&self, question: Question) -> Answer {
        let Process { env, peers, .. } = self.process;
        loop {
            let turn = self.turn.get();
            match call(env, peers[turn % peers.len()], Some(self.cut), Message::Question(question.clone())).await {
                Some(Message::Answer(answer)) => return answer,
                _ => self.turn.set(turn + 1),
            }
        }
    }
}
